"""A node and its RPC server in the test's own thread, with trio as asyncio's guest as in production."""

import functools
import inspect
import logging
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, MutableMapping
from contextlib import asynccontextmanager, contextmanager
from types import SimpleNamespace
from typing import Any, cast

import grpc.aio
import pytest
import structlog
import trio
from google.protobuf.message import Message

from journal.connection import Connection, Connector
from journal.errors import JournalError
from journal.limits import Limits
from journal.node import Node, NodeConfig, TrioClock
from journal.offers import Mutation, Offer, Put, Verdict, pack_batch, pack_offer
from journal.paxos.config import PaxosConfig
from journal.paxos.membership import Member, Membership
from journal.rpc import bridge, methods
from journal.rpc.channels import channel_options
from journal.rpc.client.connection import GrpcConnector
from journal.rpc.client.http2_connection import Http2Connector
from journal.rpc.etcd.gateway import Etcd
from journal.rpc.methods import Method
from journal.rpc.peers.transport import GrpcTransport
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.server import Server
from journal.security.access import Access
from journal.status import Counters, NodeStatus
from journal.storage.memory import MemoryStorage
from journal.types import NodeId, Revision, Slot
from journal.util.transports import BUILTIN, GRPCIO
from tests.harness.sets import long
from tests.support.waiting import DEADLINE_S, eventually

CLUSTER = "test-cluster"
INCARNATION = b"folder-1"
DIRECT = "127.0.0.1:0"


class Default:
    """The transport of test nodes and their clients, unless a test names one. ``both_transports`` sets it."""

    transport = BUILTIN


on_both = pytest.mark.usefixtures("both_transports")
"""Runs a test once on each transport."""
builtin_in_ci = pytest.mark.parametrize("both_transports", [BUILTIN, long(GRPCIO)], indirect=True)
"""Marks a ``both_transports`` test that hardly depends on the transport: its grpcio variant is long."""


def connector_of(transport: str, cluster: str | None = CLUSTER, access: Access | None = None) -> Any:
    return GrpcConnector(cluster, access) if transport == GRPCIO else Http2Connector(access, cluster)


def guest[**P](test: Callable[P, Awaitable[None]]) -> Callable[P, None]:
    """Run a trio test on an asyncio loop, with a deadline; fail if a library logs a warning."""

    @functools.wraps(test)
    def run(*arguments: P.args, **named: P.kwargs) -> None:
        async def main() -> None:
            with trio.fail_after(DEADLINE_S):
                await test(*arguments, **named)

        with silence():
            bridge.run_guest(main)

    run.__signature__ = inspect.signature(test)  # type: ignore[attr-defined]  # pytest's fixtures
    del run.__wrapped__  # otherwise pytest-trio unwraps it and finds the async function
    return run


@contextmanager
def silence() -> Iterator[None]:
    """Raise AssertionError if grpcio, asyncio or the bridge logged a warning or an error."""
    messages: list[str] = []

    class Catch(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            messages.append(self.format(record))

    catch = Catch(logging.WARNING)
    logging.getLogger().addHandler(catch)
    try:
        yield
    finally:
        logging.getLogger().removeHandler(catch)
    if messages:
        raise AssertionError("logged by the way:\n" + "\n".join(messages))


class Counted(dict[int, Any]):
    """A dict that counts how often it is iterated."""

    walks = 0

    def __iter__(self) -> Iterator[int]:
        self.walks += 1
        return super().__iter__()

    def keys(self) -> Any:
        self.walks += 1
        return super().keys()

    def values(self) -> Any:
        self.walks += 1
        return super().values()

    def items(self) -> Any:
        self.walks += 1
        return super().items()


class Log:
    """A structured log that records its entries."""

    def __init__(self) -> None:
        self.entries: list[dict[str, Any]] = []
        self.logger = structlog.wrap_logger(
            cast(Any, None),
            processors=[self._keep],
            wrapper_class=structlog.make_filtering_bound_logger(0),
        )

    def _keep(self, _logger: object, level: str, event: MutableMapping[str, Any]) -> Any:
        self.entries.append({"level": level, **event})
        raise structlog.DropEvent

    def named(self, event: str) -> list[dict[str, Any]]:
        return [entry for entry in self.entries if entry["event"] == event]


def make_transport(
    node: int = 1,
    *,
    cluster: str = CLUSTER,
    window: int = 32,
    queue: int = 1 << 20,
    log: Log | None = None,
    access: Access | None = None,
    mark: str = "",
    transport: str = "",
) -> GrpcTransport:
    return GrpcTransport(
        cluster=cluster,
        node=NodeId(node),
        window_slots_max=window,
        queue_bytes_max=queue,
        log=(log or Log()).logger,
        access=access,
        mark=mark,
        implementation=transport or Default.transport,
    )


class Served(SimpleNamespace):
    """A running node and server, with connections to it."""

    node: Node
    server: Server
    endpoint: str
    connector: Connector
    connection: Connection
    channel: grpc.aio.Channel
    direct: grpc.aio.Channel
    """The grpcio channel to the direct port."""
    log: Log

    @property
    def direct_endpoint(self) -> str:
        """The address of the direct port, which is always on the built-in server."""
        return f"127.0.0.1:{self.server.direct_port}"

    async def call(
        self, method: Method, request: Message, metadata: Any = (), *, direct_port: bool = False
    ) -> Any:
        """Make a unary call with plain grpcio, like a client in any language."""

        return await bridge.host().run(self.call_here, method, request, metadata, direct_port)

    async def call_here(
        self, method: Method, request: Message, metadata: Any = (), direct_port: bool = False
    ) -> Any:
        """Like ``call``, for a caller that runs in asyncio."""
        channel = self.direct if direct_port else self.channel
        made = channel.unary_unary(
            method.path, request_serializer=methods.encode, response_deserializer=method.decode_reply
        )
        return await made(request, metadata=metadata)

    async def call_stream(self, method: Method, request: Message) -> list[Any]:
        """Make a call with a finite response stream, and return its messages."""

        async def ask() -> list[Any]:
            made = self.channel.unary_stream(
                method.path, request_serializer=methods.encode, response_deserializer=method.decode_reply
            )
            return [reply async for reply in made(request)]

        return await bridge.host().run(ask)

    async def put(self, key: bytes, value: bytes = b"v", lease: int = 0) -> int:
        verdicts = await self.offer(Put(key, value, lease))
        assert isinstance(verdicts[0], int), verdicts
        return verdicts[0]

    async def offer(self, *mutations: Mutation, **conditions: Any) -> list[Verdict]:
        offer = Offer(mutations=mutations, **conditions)
        return await self.connection.submit(pack_batch(b"", 0, 0, [pack_offer(0, offer)]))


@asynccontextmanager
async def served(
    *,
    limits: Limits | None = None,
    edge: EdgeLimits | None = None,
    transport: str = "",
    access: Access | None = None,
    etcd: bool = False,
    client: Access | None = None,
) -> AsyncIterator[Served]:
    """Serve a cluster of one real node over memory storage, and wait until it leads.

    ``transport`` is that of the main port and of ``Served.connection``, whose identity is ``client``."""
    log = Log()
    limits = limits or Limits()
    config = NodeConfig(
        node=NodeId(1),
        cluster=CLUSTER,
        endpoint="127.0.0.1:1",
        limits=limits,
        paxos=PaxosConfig(node=NodeId(1), window_slots_max=limits.window_slots_max),
        read_timeout_s=1.0,
    )
    peers = make_transport(log=log, transport=transport)
    node = Node(
        config,
        storage=MemoryStorage(),
        transport=peers,
        clock=TrioClock(lambda: time.time_ns() // 1_000_000),
        rng=random.Random(1),
        log=log.logger,
        membership=Membership(voters=(Member(NodeId(1), "127.0.0.1:1"),)),
        incarnation=INCARNATION,
    )
    server = Server(
        node,
        peers,
        listen="127.0.0.1:0",
        log=log.logger,
        limits=edge,
        direct_listen=DIRECT,
        access=access,
    )
    http1 = server.add_dialect(Etcd(server.edge)) if etcd else trio.sleep_forever
    async with trio.open_nursery() as beside:
        beside.start_soon(http1)
        async with trio.open_nursery() as nursery, reachable(server, node, log, client) as here:
            await nursery.start(node.run)
            node._on_timer()  # its first tick elects it
            await eventually(lambda: node.leader_endpoint[0] == 1)
            yield here
            node.stop()
        beside.cancel_scope.cancel()


@asynccontextmanager
async def reachable(
    server: Server, node: Any, log: Log, client: Access | None = None
) -> AsyncIterator[Served]:
    """Start a server, and connect to it with the journal's client and with plain grpcio channels."""
    side = bridge.host()
    await side.run(server.start)
    endpoint = f"127.0.0.1:{server.port}"
    transport, client_endpoint = server._transport.implementation, endpoint
    if transport == GRPCIO and server.tls != "off" and client is None:  # grpcio's server takes only TLS then
        transport, client_endpoint = BUILTIN, f"127.0.0.1:{server.direct_port}"
    connector = connector_of(transport, access=client)
    channel = grpc.aio.insecure_channel(endpoint, options=channel_options())
    direct = grpc.aio.insecure_channel(f"127.0.0.1:{server.direct_port}", options=channel_options())
    try:
        yield Served(
            node=node,
            server=server,
            endpoint=endpoint,
            connector=connector,
            connection=await connector.connect(client_endpoint),
            channel=channel,
            direct=direct,
            log=log,
        )
    finally:
        with trio.CancelScope(shield=True):
            await connector.aclose()
            await side.run(channel.close)
            await side.run(direct.close)
            await side.run(server.aclose)


class FakeNode:
    """The part of a node that the RPC server needs. The test decides when each request is answered."""

    def __init__(self, limits: Limits | None = None) -> None:
        self.config = SimpleNamespace(cluster=CLUSTER, node=NodeId(1), limits=limits or Limits())
        self.history = ""
        self.is_fold_deferred = self.holds_up_writes = False
        self.space = SimpleNamespace(revision=Revision(0), get=lambda key, at=None: None)
        self.tails = SimpleNamespace(mentions={})
        self.quotas = SimpleNamespace(usages=list)
        self.leader_endpoint = (NodeId(1), "127.0.0.1:1")
        self.counters = Counters()
        self.submitted: list[tuple[bytes, Callable[[list[Verdict] | JournalError], None]]] = []
        self.reads: list[Callable[[Revision | JournalError], None]] = []
        self.refuse: JournalError | None = None
        self.submitted_one = trio.Event()
        self.read_one = trio.Event()

    def status(self) -> NodeStatus:
        zero = Revision(0)
        return NodeStatus(
            NodeId(1),
            CLUSTER,
            "h:1",
            "leader",
            None,
            "",
            zero,
            Slot(0),
            Slot(0),
            0,
            "",
            zero,
            0,
            0,
            0,
            0,
            0.0,
            (),
            "ok",
        )

    def check_following(self) -> None:
        """Its disk is never full."""

    def check_readable(self) -> None:
        """Its history is never disputed."""

    def submit(
        self,
        data: bytes,
        reply: Callable[[list[Verdict] | JournalError], None],
        _caller: Any = None,
        **_how: Any,
    ) -> None:
        if self.refuse is not None:
            raise self.refuse
        self.submitted.append((data, reply))
        self.submitted_one.set()

    def read_barrier(self, reply: Callable[[Revision | JournalError], None], **_asked: Any) -> None:
        self.reads.append(reply)
        self.read_one.set()

    async def submissions(self, count: int) -> None:
        """Wait until ``count`` batches have been submitted."""
        while len(self.submitted) < count:
            self.submitted_one = trio.Event()
            await self.submitted_one.wait()


@asynccontextmanager
async def served_fake(
    *, edge: EdgeLimits | None = None, transport: str = ""
) -> AsyncIterator[tuple[FakeNode, Served]]:
    """Serve a ``FakeNode``, with ``transport`` on the main port and for ``Served.connection``."""
    log = Log()
    node = FakeNode()
    server = Server(
        cast(Node, node),
        make_transport(log=log, transport=transport),
        listen="127.0.0.1:0",
        log=log.logger,
        limits=edge,
        direct_listen=DIRECT,
    )
    async with reachable(server, node, log) as here:
        yield node, here


def batch(*offers: Offer, client: bytes = b"", acked: int = 0, base: int = 0) -> bytes:
    """Return offers as a msgpack batch, with sequence numbers that count up from ``acked``."""
    packed = [pack_offer(acked + number, offer) for number, offer in enumerate(offers)]
    return pack_batch(client, acked, base, packed)
