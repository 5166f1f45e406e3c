"""Host ports: detects those in use, and picks free ones."""

import errno
import os
import random
import socket
import time
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path

from agent.decide.admission import Port
from cluster.records import Protocol

PICK_TRIES = 20
CLAIMS_MAX, CLAIM_S = 128, 120.0
EPHEMERAL = Path("/proc/sys/net/ipv4/ip_local_port_range")
RESERVED = EPHEMERAL.with_name("ip_local_reserved_ports")
EPHEMERAL_DEFAULT = 32_768, 60_999

_picked: deque[int] = deque(maxlen=512)
"""The latest ports that were given away: their tasks may not have bound them yet."""
_claims: deque[tuple[int, float]] = deque()
"""For the latest of those, a socket that keeps other agents here from picking it, and until when."""


def busy_ports(ports: Iterable[Port]) -> frozenset[Port]:
    """Return those of ``ports`` that cannot be bound at present, on IPv4 or IPv6."""
    return frozenset(port for port in ports if not is_free(port))


def is_free(port: Port) -> bool:
    """Say whether a program could bind a port on all addresses now."""
    protocol, number = port
    for family, address in ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")):
        try:
            with _socket(family, protocol) as probe:
                probe.bind((address, number))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return False
    return True


def pick_port(protocol: Protocol, taken: Iterable[int] = ()) -> int:
    """Return a port that nobody holds at present, other than ``taken``. Raises ``OSError``."""
    avoided = {*taken, *_picked}
    for number in _candidates(protocol):
        if number not in avoided and is_free((protocol, number)) and _claim(protocol, number):
            _picked.append(number)
            return number
    raise OSError(errno.EADDRINUSE, f"no free {protocol} port was found in {2 * PICK_TRIES} tries")


def _candidates(protocol: Protocol) -> Iterator[int]:
    """Yield first the ports that the kernel gives out last: a task may take seconds to bind its own.

    Linux gives outgoing TCP connections those with the parity of the range's first, and servers that ask for
    any port (with SO_REUSEADDR) the others, from the lower half.
    """
    low, high = _ephemeral()
    of_servers, reserved = range(low + 1, high + 1, 2), _reserved()
    quiet = of_servers[len(of_servers) // 2 :]
    for number in random.sample(quiet, min(len(quiet), PICK_TRIES)):
        if not any(number in span for span in reserved):
            yield number
    for _ in range(PICK_TRIES):
        with _socket(socket.AF_INET, protocol) as probe:
            probe.bind(("0.0.0.0", 0))
            number = int(probe.getsockname()[1])
        yield number


def _claim(protocol: Protocol, number: int) -> bool:
    """Say whether no other agent has just picked a port. Abstract names belong to a network, as ports do."""
    now = time.monotonic()
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as claim:
        try:
            claim.bind(f"\0synod-port-{protocol}-{number}")
        except OSError as error:
            return error.errno != errno.EADDRINUSE
        _claims.append((claim.detach(), now + CLAIM_S))
    while len(_claims) > CLAIMS_MAX or _claims[0][1] < now:
        os.close(_claims.popleft()[0])
    return True


def pick_range(protocol: Protocol, count: int, taken: Iterable[int] = ()) -> tuple[int, int]:
    """Return the first and the last of ``count`` ports in a row that nobody holds. Raises ``OSError``."""
    avoided = set(taken)
    low, high = _ephemeral()
    begin, looked_at = random.randint(low, high), 0
    while looked_at <= high - low:
        if begin + count - 1 > high:
            looked_at += high - begin + 1
            begin = low
        ports = range(begin, begin + count)
        busy = next((port for port in ports if port in avoided or not is_free((protocol, port))), None)
        if busy is None:
            return begin, begin + count - 1
        looked_at += busy + 1 - begin
        begin = busy + 1
    raise OSError(errno.EADDRINUSE, f"no range of {count} {protocol} ports is free")


def _ephemeral() -> tuple[int, int]:
    """Return the range from which the kernel takes ports that nobody named."""
    try:
        low, high = EPHEMERAL.read_text().split()
        return int(low), int(high)
    except OSError, ValueError:
        return EPHEMERAL_DEFAULT


def _reserved() -> list[range]:
    """Return the ports that the machine's administrator has taken out of that range."""
    try:
        spans = (text.split("-") for text in RESERVED.read_text().strip().split(",") if text)
        return [range(int(span[0]), int(span[-1]) + 1) for span in spans]
    except OSError, ValueError:
        return []


def _socket(family: socket.AddressFamily, protocol: Protocol) -> socket.socket:
    kind = socket.SOCK_STREAM if protocol is Protocol.TCP else socket.SOCK_DGRAM
    made = socket.socket(family, kind)
    if protocol is Protocol.TCP:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # what lingers of a closed one is no owner
    if family is socket.AF_INET6:
        made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    return made
