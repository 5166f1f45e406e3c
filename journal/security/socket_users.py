"""Asks the kernel which user opened the other end of a TCP connection over loopback.

``sock_diag`` finds one socket by its addresses in a few microseconds, without privileges. Kernels that lack
it, such as gVisor's, list the same in ``/proc/net/tcp``.

Only an open, connected socket has a user. The kernel reports uid 0 for one that was closed, and answers with
a listener when no connection matches.
"""

import socket
import struct
import sys
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from journal.util.loopback import ip_of

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 4, 20, 1
_ALL_STATES = _NO_COOKIE = 0xFFFF_FFFF
_REQUEST = struct.Struct("=IHHII BBxxI 36s III")
"""``nlmsghdr`` and ``inet_diag_req_v2``."""
_RESPONSE = struct.Struct("=4xH10x xB2x 48x 12xII")
"""From ``nlmsghdr`` and ``inet_diag_msg``: the message type, and the socket's state, uid and inode."""
_LISTEN = 10
_CONNECTED = frozenset({1, 4, 5})
"""ESTABLISHED, and FIN_WAIT1 and FIN_WAIT2 for a client that has only finished sending."""


class Connected(Protocol):
    """A connected socket of the standard library, asyncio or trio."""

    def getsockname(self) -> Any: ...

    def getpeername(self) -> Any: ...


class _End(NamedTuple):
    ip: IPv4Address | IPv6Address
    port: int


class _Socket(NamedTuple):
    state: int
    uid: int
    inode: int


def peer_uid(connection: Connected) -> int | None:
    """Return the user at the other end of a connection; None as for ``uid_at``, or if it has ended."""
    try:
        uid = uid_at(connection.getpeername(), connection.getsockname())
        connection.getpeername()  # after a reset, a new connection may have taken the same addresses
    except OSError:
        return None
    return uid


def uid_at(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return the user whose socket at ``client`` is connected to ``server``.

    None: there is no such open socket, or the client is not on loopback.
    """
    near, far = _End(ip_of(server[0]), server[1]), _End(ip_of(client[0]), client[1])
    if not far.ip.is_loopback or far.ip.version != near.ip.version:
        return None
    opened = _from_sock_diag(far, near)
    if opened is None and _from_sock_diag(near, far) is None:  # it does not even know our own socket
        opened = _from_proc(far, near)
    return opened.uid if opened is not None and opened.inode and opened.state in _CONNECTED else None


def listener_uid(address: tuple[str, int]) -> int | None:
    """Return the user who listens at a loopback IP address; None if unknown."""
    end = _End(ip_of(address[0]), address[1])
    listener = _from_sock_diag(end, end._replace(port=0)) if end.ip.is_loopback else None
    return listener.uid if listener is not None and listener.state == _LISTEN else None


def _from_sock_diag(local: _End, remote: _End) -> _Socket | None:
    family = socket.AF_INET if local.ip.version == 4 else socket.AF_INET6  # also finds IPv4-mapped sockets
    ends = struct.pack("!HH16s16s", local.port, remote.port, local.ip.packed, remote.ip.packed)
    header = _REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0
    request = _REQUEST.pack(*header, family, socket.IPPROTO_TCP, _ALL_STATES, ends, 0, _NO_COOKIE, _NO_COOKIE)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.send(request)
            response = kernel.recv(_RESPONSE.size, socket.MSG_DONTWAIT)  # it was queued during the send
        kind, *fields = _RESPONSE.unpack(response)
    except OSError, struct.error:
        return None
    return _Socket(*fields) if kind == _SOCK_DIAG_BY_FAMILY else None


def _from_proc(local: _End, remote: _End) -> _Socket | None:
    tables = [("tcp", b""), ("tcp6", bytes(10) + b"\xff\xff")] if local.ip.version == 4 else [("tcp6", b"")]
    for table, prefix in tables:
        ends = f" {_hex(prefix, local)} {_hex(prefix, remote)} "
        with suppress(OSError), Path("/proc/net", table).open(encoding="ascii") as lines:
            for line in lines:
                if ends in line:
                    fields = line.split()
                    return _Socket(int(fields[3], 16), int(fields[7]), int(fields[9]))
    return None


def _hex(prefix: bytes, end: _End) -> str:
    packed = prefix + end.ip.packed
    words = (int.from_bytes(packed[start : start + 4], sys.byteorder) for start in range(0, len(packed), 4))
    return "".join(f"{word:08X}" for word in words) + f":{end.port:04X}"
