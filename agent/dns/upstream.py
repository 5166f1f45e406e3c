"""Forwards queries for names outside the cluster to the machine's resolvers. Nothing is cached here."""

import math
import secrets
from collections.abc import Collection, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import trio

from agent.dns.wire import MESSAGE_BYTES_MAX, A, Code, Query, code_of, is_reply_to, read_query, write_query
from agent.host.resolv_conf import DNS_PORT, RESOLVER, nameservers

PORT = DNS_PORT
ASK_S_MAX = 2.0
"""For each resolver: the second one is heard before a client's usual 5 s are over."""
READ_AGAIN_S = 5.0
OUTSIDE = ("example", "com")
"""A name to try resolvers with (RFC 2606)."""

Address = tuple[str, int]


class Upstream:
    """The resolvers that were ``told``, else those of ``file``; never the server's ``own`` addresses."""

    def __init__(self, told: Sequence[Address], own: Collection[Address], file: Path = RESOLVER) -> None:
        self._own = own
        self._file = file
        self._servers = list(told)
        self._read_at = math.inf if told else -math.inf
        self._answered: Address | None = None
        self._has_failed = False

    def servers(self) -> list[Address]:
        """Return whom to ask; first the one that answered last."""
        if trio.current_time() >= self._read_at:
            self._read_at = trio.current_time() + READ_AGAIN_S
            with suppress(OSError):
                self._servers = [
                    (host, PORT) for host in nameservers(self._file.read_text("utf-8", "replace"))
                ]
        others = [each for each in self._servers if each not in self._own]
        return sorted(others, key=lambda each: each != self._answered)

    async def ask(self, query: Query, data: bytes, *, by_tcp: bool) -> bytes | None:
        """Return the reply to the query in ``data``; None where nobody gave one."""
        for server in self.servers():
            sent = secrets.token_bytes(2) + data[2:]  # with a new port each time: hard to forge a reply
            with trio.move_on_after(ASK_S_MAX), suppress(OSError, ValueError, trio.BrokenResourceError):
                reply = await _exchange(server, query, sent, by_tcp=by_tcp)
                if reply and code_of(reply) not in (Code.SERVFAIL, Code.REFUSED):
                    self._answered, self._has_failed = server, False
                    return data[:2] + reply[2:]
        self._has_failed = True
        return None

    async def problem(self) -> str:
        """Say why nothing can be forwarded. The resolvers are tried only after a query has failed, so
        a machine that has none, and needs none, has no problem."""
        if not self._has_failed:
            return ""
        servers = self.servers()
        for server in servers:
            if await probe(server, OUTSIDE, A, ASK_S_MAX) is not None:
                self._has_failed = False
                return ""
        if not servers:
            return f"{self._file} names no resolver"
        return f"no resolver responds ({', '.join(host for host, _ in servers)})"


async def probe(server: Address, labels: Sequence[str], kind: int, timeout_s: float) -> int | None:
    """Return the code of a server's reply; None if it gives none."""
    sent = write_query(secrets.randbits(16), labels, kind)
    with trio.move_on_after(timeout_s), suppress(OSError, ValueError):
        if (query := read_query(sent)) and (reply := await _exchange(server, query, sent, by_tcp=False)):
            return code_of(reply)
    return None


async def _exchange(server: Address, query: Query, sent: bytes, *, by_tcp: bool) -> bytes | None:
    family = trio.socket.AF_INET if ip_address(server[0]).version == 4 else trio.socket.AF_INET6
    with trio.socket.socket(family, trio.socket.SOCK_STREAM if by_tcp else trio.socket.SOCK_DGRAM) as made:
        await made.connect(server)
        if by_tcp:
            stream = trio.SocketStream(made)
            await send_message(stream, sent)
            reply = await receive_message(stream)
            return reply if is_reply_to(query, sent, reply) else None
        await made.send(sent)
        while not is_reply_to(query, sent, reply := await made.recv(MESSAGE_BYTES_MAX)):
            pass
        return reply


async def send_message(stream: trio.SocketStream, message: bytes) -> None:
    await stream.send_all(len(message).to_bytes(2) + message)


async def receive_message(stream: trio.SocketStream) -> bytes:
    """Return the next message of a connection. Raises ``trio.BrokenResourceError`` at its end."""
    return await _receive(stream, int.from_bytes(await _receive(stream, 2)))


async def _receive(stream: trio.SocketStream, count: int) -> bytes:
    data = bytearray()
    while len(data) < count:
        if not (part := await stream.receive_some(count - len(data))):
            raise trio.BrokenResourceError
        data += part
    return bytes(data)
