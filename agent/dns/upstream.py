"""Asks the machine's resolvers what the cluster does not know. Nothing is cached here."""

from __future__ import annotations

import math
import secrets
from collections.abc import Collection, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import trio

from agent.dns.wire import MESSAGE_BYTES_MAX, Code, Query, code_of, is_reply_to
from agent.host.resolv_conf import RESOLVER, nameservers

PORT = 53
ASK_S_MAX = 2.0
"""For each resolver: the second one is heard before a client's usual 5 s are over."""
READ_AGAIN_S = 5.0

Address = tuple[str, int]


class Upstream:
    """The resolvers that were ``told``, else those of ``file``; never the server's ``own`` addresses."""

    def __init__(self, told: Sequence[Address], own: Collection[Address], file: Path = RESOLVER) -> None:
        self._own = own
        self._file = file
        self._servers = list(told)
        self._read_at = math.inf if told else -math.inf
        self._answered: Address | None = None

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
                    self._answered = server
                    return data[:2] + reply[2:]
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
