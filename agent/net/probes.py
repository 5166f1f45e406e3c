"""One HTTP, HTTPS or TCP health check. The caller gives the address; redirects are never followed."""

import os
import socket
import ssl
from collections.abc import Sequence
from functools import cache

import h11
import trio

from agent.net.namespaces import OpenNetwork, within
from cluster.records.health_checks import HTTPS, TCP, Probe
from journal.security.owner_ports import marked
from journal.util.endpoints import endpoint_of

LOOPBACK = "127.0.0.1"
HEALTHY = range(200, 400)
HEAD_BYTES_MAX = 65_536
"""No more of a response is read."""
USER_AGENT = "Synod-HealthChecker"


def of_machine(address: str) -> list[str]:
    """Return where a task in the machine's network may listen: Marathon's apps often bind to ``$HOST``."""
    return [LOOPBACK] if address in ("", LOOPBACK) else [LOOPBACK, address]


async def passes(
    probe: Probe, addresses: Sequence[str], port: int, timeout_s: float, inside: OpenNetwork | None = None
) -> bool:
    """Say whether a port takes a connection, or answers a GET with 200 to 399.

    The first of the addresses that does not refuse the connection is judged. With none, it fails.
    ``inside``: the network to connect from, for a task whose security groups may not admit its machine.
    No request goes to a port of Synod that would take it for its owner's.
    """
    await trio.lowlevel.checkpoint()
    if not addresses or (probe.protocol != TCP and LOOPBACK in addresses and port in marked()):
        return False
    address, *others = addresses
    try:
        with trio.move_on_after(timeout_s):
            async with await _connect(address, port, inside) as plain:
                # A connection to a free port of the loopback is now and then given that very port.
                if plain.socket.getsockname() == plain.socket.getpeername():
                    return False
                if probe.protocol == TCP:
                    return True
                stream = trio.SSLStream(plain, _any_certificate()) if probe.protocol == HTTPS else plain
                return await _status(stream, endpoint_of(address, port), probe.path) in HEALTHY
    except OSError:
        return await passes(probe, others, port, timeout_s, inside)
    except trio.BrokenResourceError, h11.RemoteProtocolError:
        pass
    return False


async def _connect(address: str, port: int, inside: OpenNetwork | None) -> trio.SocketStream:
    if inside is None or (namespace := await inside()) is None:
        return await trio.open_tcp_stream(address, port)
    try:
        client = trio.socket.from_stdlib_socket(await within(namespace, socket.socket))
    finally:
        os.close(namespace)
    try:
        await client.connect((address, port))
    except BaseException:
        client.close()
        raise
    return trio.SocketStream(client)


async def _status(stream: trio.abc.Stream, host: str, path: str) -> int:
    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
    headers = [("Host", host), ("User-Agent", USER_AGENT), ("Accept", "*/*"), ("Connection", "close")]
    await stream.send_all(http.send(h11.Request(method="GET", target=path, headers=headers)) or b"")
    left = HEAD_BYTES_MAX
    while not isinstance(event := http.next_event(), h11.Response):
        if event is h11.NEED_DATA:
            data = bytes(await stream.receive_some(left)) if left else b""
            if not data:
                return 0
            left -= len(data)
            http.receive_data(data)
    return event.status_code


@cache
def _any_certificate() -> ssl.SSLContext:
    """A task's certificate is not for the address at which it is probed."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context
