"""Serves DNS by UDP and TCP.

Whoever reaches it is told the cluster's names. Only this machine and its containers have other queries
forwarded: it is no open resolver, wherever it listens.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from ipaddress import IPv4Interface, IPv6Interface, ip_address

import trio

from agent.decide.blocks import Block
from agent.dns.answers import answer_alias, answer_members, answer_name, members_called
from agent.dns.upstream import Address, Upstream, receive_message, send_message
from agent.dns.wire import Answer, Code, Query, code_of, read_query, write_reply
from cluster.state.names import NameTable
from journal.util.lazy import dataclass
from journal.util.open_files import allowed

FORWARDS_MAX = 256
CONNECTIONS_MAX = 128
"""At a time; one address gets half of either. Each takes a file, and the agent needs its files for tasks."""
IDLE_S_MAX = 10.0
QUERY_BYTES_MAX = 4096
STARTING_S_MAX, LOOK_AGAIN_S = 2.0, 0.02
"""How long a query waits for the address of a container that was placed: it may run already."""
DRAIN_S_MAX = 1.0
"""Datagrams that were read are still answered after a stop: a client would wait 5 s to ask again."""


class Shares:
    """So many places, of which no client gets more than half."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._held: Counter[str] = Counter()

    @contextmanager
    def take(self, client: str) -> Iterator[bool]:
        """Hold a place for the block; False where there is none."""
        self._held[client] += 1
        try:
            yield self._held[client] <= self._most // 2 and self._held.total() <= self._most
        finally:
            self._held[client] -= 1
            if not self._held[client]:
                del self._held[client]


@dataclass(eq=False)
class DnsServer:
    """``names`` returns None until the journal was heard. ``local``: see ``Listening``.

    ``gateways`` returns the same for containers' networks, which come and go, and ``blocks`` those
    among them whose names are answered here.
    """

    names: Callable[[], NameTable | None]
    cluster: str
    upstream: Upstream
    local: Sequence[IPv4Interface | IPv6Interface]
    gateways: Callable[[], Iterable[IPv4Interface]] = tuple
    blocks: Callable[[], Iterable[Block]] = tuple

    def __post_init__(self) -> None:
        self._rng = random.Random()
        self._forwards = Shares(allowed(FORWARDS_MAX, 0.2))
        self._connections = Shares(allowed(CONNECTIONS_MAX, 0.1))

    async def serve(self, sockets: Sequence[trio.socket.SocketType]) -> None:
        """Serve until cancelled. The sockets stay open."""
        async with trio.open_nursery() as nursery:
            for each in sockets:
                if each.type == trio.socket.SOCK_DGRAM:
                    nursery.start_soon(self._datagrams, each)
                else:  # serving a listener closes it
                    nursery.start_soon(
                        trio.serve_listeners, self._connection, [trio.SocketListener(each.dup())]
                    )

    async def _datagrams(self, socket: trio.socket.SocketType) -> None:
        pending: set[trio.CancelScope] = set()

        async def respond(data: bytes, client: Address, scope: trio.CancelScope) -> None:
            with scope:
                if reply := await self.reply(data, client[0], by_tcp=False):
                    with suppress(OSError), trio.move_on_after(1):
                        await socket.sendto(reply, client)
            pending.discard(scope)

        async with trio.open_nursery() as nursery:
            try:
                while True:
                    data, client = await socket.recvfrom(QUERY_BYTES_MAX)
                    pending.add(scope := trio.CancelScope(shield=True))
                    nursery.start_soon(respond, data, client, scope)
            finally:
                for scope in pending:
                    scope.deadline = trio.current_time() + DRAIN_S_MAX

    async def _connection(self, stream: trio.SocketStream) -> None:
        with suppress(OSError, trio.BrokenResourceError, trio.TooSlowError):
            client = stream.socket.getpeername()[0]
            with self._connections.take(client) as has_place:
                while has_place:
                    with trio.fail_after(IDLE_S_MAX):
                        data = await receive_message(stream)
                    if not (reply := await self.reply(data, client, by_tcp=True)):
                        return
                    with trio.fail_after(IDLE_S_MAX):
                        await send_message(stream, reply)

    async def _member(self, block: Block, query: Query, client: str) -> Answer | None:
        """Return what the client's networks say to a query; None if it is for somebody else here."""
        with self._forwards.take(client) as may_wait, trio.move_on_after(STARTING_S_MAX):
            while (names := self.names()) is not None:
                members = members_called(names, self.cluster, block.networks, query)
                if answer := answer_members(members, query, self._rng):
                    return answer
                if not (members and may_wait):
                    break
                await trio.sleep(LOOK_AGAIN_S)
        # After a refusal the engine asks the next resolver. A query that is passed on would be a way outside.
        return Answer(Code.REFUSED) if block.has_resolvers or block.is_cut_off else None

    async def reply(self, data: bytes, client: str, *, by_tcp: bool) -> bytes | None:
        """Return the reply to any message from the address ``client``; None where it gets none."""
        query = read_query(data)
        if query is None:
            return None
        names, address = self.names(), ip_address(client)
        own = next((each.ip for each in (*self.local, *self.gateways()) if address in each.network), None)
        is_local, here = own is not None, str(own) if own is not None and own.version == 4 else ""
        answer = Answer(query.problem) if query.problem else None
        if answer is None and (block := next((it for it in self.blocks() if address in it.subnet), None)):
            answer = await self._member(block, query, client)
        if answer is None and names is not None:
            if is_local:
                answer = answer_alias(names, self.cluster, query, on_loopback=address.is_loopback)
            answer = answer or answer_name(names, query, here, self._rng)
        if answer is None and is_local:
            with self._forwards.take(client) as has_place:
                reply = await self.upstream.ask(query, data, by_tcp=by_tcp) if has_place else None
            # Until the cluster's names are known, nobody may remember that one of them does not exist.
            if reply and (names is not None or code_of(reply) != Code.NXDOMAIN):
                return reply
            answer = Answer(Code.SERVFAIL)
        return write_reply(query, answer or Answer(Code.REFUSED), by_tcp=by_tcp, recurses=is_local)
