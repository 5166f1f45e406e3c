"""Real peer transports and servers on fake nodes, for testing the connections between nodes."""

import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Any, cast

import trio
import trio.testing

from journal.errors import Disowned, JournalError
from journal.node import Node
from journal.paxos.messages import Envelope, Learn, Reached
from journal.rpc import bridge
from journal.rpc.peers.transport import GrpcTransport
from journal.rpc.server.server import Server
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import Credentials, Tls
from journal.types import NodeId, Slot
from tests.journal.rpc.harness import CLUSTER, FakeNode, Log, make_transport
from tests.journal.rpc.secure import made
from tests.support.waiting import eventually

_identities: Path | None = None

_authority = Authority.new(CLUSTER)


def access_of(node: int) -> Access | None:
    """Return a node's credentials if the test runs with TLS."""
    if _identities is None:
        return None
    folder = _identities / str(node)
    if not folder.exists():
        made(folder, _authority, "node", str(node))
    return Access(Credentials(folder), Tls.REQUIRE)


class Peer:
    """A fake node with a real peer transport and server. It records the messages that it receives."""

    def __init__(self, node: int, listen: str = "127.0.0.1:0", **options: Any) -> None:
        self.log = Log()
        access = options.pop("access", access_of(node))
        self.transport = make_transport(node, log=self.log, access=access, **options)
        self.server = Server(
            cast(Node, FakeNode()), self.transport, listen=listen, log=self.log.logger, access=access
        )
        self.got: list[Envelope] = []
        self.hung_up: list[NodeId] = []
        self.transport.start(self.got.append, self.hung_up.append)

    @property
    def endpoint(self) -> str:
        return f"127.0.0.1:{self.server.port}"

    async def start(self) -> Peer:
        await bridge.host().run(self.server.start)
        return self

    async def stop(self) -> None:
        with trio.CancelScope(shield=True):
            await bridge.host().run(self.server.aclose)


@contextlib.asynccontextmanager
async def peer(node: int, **options: Any) -> AsyncIterator[Peer]:
    started = await Peer(node, **options).start()
    try:
        yield started
    finally:
        await started.stop()


@contextlib.asynccontextmanager
async def connected_pair(**options: Any) -> AsyncIterator[tuple[Peer, Peer]]:
    """Yield nodes 1 and 2, once node 1 has a stream to node 2. ``options`` are for both."""
    async with peer(1, **options) as one, peer(2, **options) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        yield one, two


def send(transport: GrpcTransport, to: int, *messages: Any) -> None:
    transport.send([Envelope(NodeId(1), NodeId(to), message) for message in messages])


def learn(number: int) -> Learn:
    return Learn(Slot(number), Slot(number))


class FakeRegistry:
    """A fake peer registry. The test controls when it admits peers and which ones it refuses."""

    def __init__(self, incarnation: bytes = b"11111111") -> None:
        self.incarnation = incarnation
        self.asked: list[tuple[int, bytes]] = []
        self.replies: list[Callable[[NodeId | JournalError], None]] = []
        self.disowned: set[int] = set()
        self.refused: list[tuple[int, JournalError | None]] = []
        self.at_once = True
        self.member_endpoint = ""
        self.known: dict[int, tuple[Reached, ...]] = {}
        self.told: list[tuple[object, ...]] = []
        self.is_old_copy = False

    def admit_peer(
        self, peer: NodeId, incarnation: bytes, reply: Callable[[NodeId | JournalError], None]
    ) -> None:
        self.asked.append((peer, incarnation))
        if peer in self.disowned:
            raise Disowned(f"node {peer} lost its folder")
        if self.at_once:
            reply(peer)
        else:
            self.replies.append(reply)

    def peer_refused(self, peer: NodeId, error: JournalError | None) -> None:
        self.refused.append((peer, error))

    def known_of(self, peer: NodeId) -> tuple[Reached, ...]:
        return self.known.get(peer, ())

    def told_of_itself(self, by: NodeId, told: Sequence[Reached]) -> None:
        self.told.append((by, *told))
        if self.is_old_copy:
            self.disowned = {1, 2}  # it admits no peer from now on
