"""What all of a node's gRPC handlers share: the node, the limits, errors, and the way down.

Handlers are asyncio coroutines in the node's own thread (guest mode), so they call the
node's methods directly and its callbacks resolve asyncio futures directly.

A handler raises ``journal.errors`` and nothing else on purpose; the listener turns them into
the call's status and trailing metadata. Everything else that a handler raises is a bug of
this project: it is logged with its traceback and the caller sees INTERNAL.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import fields
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

import grpc.aio
from structlog.typing import FilteringBoundLogger

from journal.errors import (
    InvalidRequest,
    JournalError,
    Overloaded,
    RecordDamaged,
    SpaceFull,
    Unavailable,
    WrongCluster,
)
from journal.lazy import dataclass
from journal.rpc import methods
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.shares import ReaderShares
from journal.security.audit import Audit
from journal.security.policy import Caller
from journal.status import Counters
from journal.types import Revision
from journal.witness import read_witness

if TYPE_CHECKING:
    from journal.node import Node

CONNECTIONS_MAX = 10_000

T = TypeVar("T")
Guard = Callable[[Caller, Method, Any], None]
"""Judges a request, decoded, before it is served. Raises ``PermissionDenied``."""


class Writer(Protocol):
    """Where the messages of a reply go that is a stream."""

    @property
    def caller(self) -> Caller:
        """Who made the call."""
        ...

    async def write(self, message: Any, /) -> None:
        """Send a message, or its bytes; return when there is room for the next one."""
        ...


class Conversation(Writer, Protocol):
    """A call whose request is a stream as well."""

    async def read(self) -> Any:
        """Return the next message as it was decoded, ``grpc.aio.EOF`` at the end."""
        ...

    async def send_initial_metadata(self, metadata: Any, /) -> None:
        """Tell the client that the stream is accepted."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class EdgeLimits:
    """What the edge itself takes, beside the node's own ``Limits``."""

    streams_per_connection_max: int = 1_024
    """Calls that one TCP connection may have open, at either port; more wait at the client."""
    submit_streams_max: int = 4_096
    """Submit and LeaseKeepAlive streams of all clients together."""
    stream_requests_max: int = 1_024
    """Requests of one stream that are in flight or whose replies are not yet read by the
    client; at the limit, the node stops reading the stream."""
    stream_unsent_offers_max: int = 65_536
    """The same limit, counted in unread verdicts."""
    unsent_offers_max: int = 1_000_000
    """Verdicts that wait to be read on all streams together; past it the streams that hold
    more than their share are ended."""
    reply_bytes_max: int = 256 * 1024
    """Replies that are ready together travel in one message of about this size."""
    get_bytes_max: int = 2 * 1024 * 1024
    """Keys and values of one Get."""
    grpc_connections_max: int = CONNECTIONS_MAX
    """Another name of the next limit. If both are set, the lower applies."""
    direct_connections_max: int = CONNECTIONS_MAX
    """Connections to the main port and the direct port together. A further one replaces an idle one; if all
    are busy its calls are refused. Peers and operators have places of their own."""
    direct_calls_max: int = 49_152
    """Open calls on all those connections, including abandoned calls that the node still works on."""
    direct_request_bytes_max: int = 64 * 1024 * 1024
    """Partly received requests on all those connections."""
    direct_unread_bytes_max: int = 64 * 1024 * 1024
    """Unread replies on all those connections; past it the slowest reader is disconnected."""
    direct_stream_bytes_max: int = 64 * 1024 * 1024
    """Buffered stream messages: tails and scans to clients, and submissions to the node. Past it, the client
    that holds the most loses its largest stream."""
    progress_ms: int = 1_000
    """The default interval of an idle tail's progress messages."""

    @property
    def connections_max(self) -> int:
        """The limit of connections: the one that was set, or the lower if both were."""
        named = {self.grpc_connections_max, self.direct_connections_max} - {CONNECTIONS_MAX}
        return min(named, default=CONNECTIONS_MAX)

    def validate(self) -> None:
        """Raise ``ValueError`` where a limit is not positive."""
        for field in fields(self):
            if getattr(self, field.name) <= 0:
                raise ValueError(f"{field.name} must be positive, not {getattr(self, field.name)}")


_CONSISTENCIES = {
    pb.CONSISTENCY_LINEARIZABLE: "linearizable",
    pb.CONSISTENCY_AT_LEAST: "at_least",
    pb.CONSISTENCY_LOCAL: "local",
}


def decoded(request: Any) -> Any:
    """Return a request as it was decoded; raise what stands in its place (``Method.decode_request``)."""
    if isinstance(request, InvalidRequest):
        raise request
    return request


class Edge:
    """One node's side of the edge."""

    def __init__(self, node: Node, limits: EdgeLimits, log: FilteringBoundLogger) -> None:
        limits.validate()
        self.node = node
        self.limits = limits
        self.log = log
        self.loop = asyncio.get_running_loop()
        self.closing: asyncio.Future[None] = self.loop.create_future()
        """Done when the streams are to end, because the node has stopped."""
        self.counters: Counters = node.counters
        self.shares = ReaderShares(self.loop)
        self.streams = 0
        self.unsent_offers = 0
        self.unsent_bytes: Callable[[], int] = lambda: 0
        """Of the replies and streams on all connections."""
        self.direct_port = 0
        """Of this node; 0: it has none."""
        self.audit = Audit(None)
        self.guard: Guard | None = None
        """None: everybody may do everything."""

    # -- calls ---------------------------------------------------------------------------

    def check_cluster_named(self, expected: str | bytes | None) -> None:
        """Raise ``WrongCluster`` where the caller expects another cluster; None: it expects nothing."""
        cluster = self.node.config.cluster
        if expected is not None and expected != cluster:
            raise WrongCluster(
                f"this node belongs to cluster {cluster}, but the caller expects {_printable(expected)}"
            )

    def check_history(self, said: str | bytes | None) -> None:
        """Raise ``WrongCluster`` where what the caller knows is of another history than this node's; None, or
        nothing: it knows nothing. Raises ``InvalidRequest``."""
        if said:
            self.node.check_history(
                read_witness(said if isinstance(said, str) else said.decode("utf-8", "replace"))
            )

    def check_allowed(self, caller: Caller, method: Method, request: Any) -> None:
        """Have the guard judge a request. All that clients ask for passes here, each message of a
        stream as well. Raises ``PermissionDenied`` and ``NotLeader``."""
        if self.guard is not None:
            self.guard(caller, method, request)
        if method.name in methods.WITH_DATA:
            self.node.check_following()

    def refused(self, error: JournalError) -> None:
        """Count a request that is answered with ``error``."""
        self.counters.requests_refused[type(error).__name__] += 1
        if isinstance(error, Overloaded):
            self.counters.limits_hit[error.limit] += 1
        elif isinstance(error, SpaceFull):
            self.counters.limits_hit["disk_reserve_bytes"] += 1
        elif isinstance(error, RecordDamaged):
            self.node.damaged(error)

    @staticmethod
    async def read(context: Conversation) -> Any:
        """Return the next message of a stream, None at its end. Raises ``InvalidRequest`` for
        bytes that are no message."""
        request = await context.read()
        return None if request is grpc.aio.EOF else decoded(request)

    async def accept(self, context: Conversation, more: tuple[tuple[str, str], ...] = ()) -> None:
        """Tell a stream's client that it may write now; ``more``: what else its metadata says."""
        await context.send_initial_metadata(((methods.MD_NODE, str(self.node.config.node)), *more))

    def opened_stream(self) -> None:
        """Count a stream in. Raises ``Overloaded``."""
        if self.streams >= self.limits.submit_streams_max:
            raise Overloaded("submit_streams_max", self.limits.submit_streams_max, 1_000)
        self.streams += 1

    def closed_stream(self) -> None:
        self.streams -= 1

    def close(self) -> None:
        """End all streams with ``Unavailable``. Idempotent."""
        if not self.closing.done():
            self.closing.set_result(None)

    @staticmethod
    def stopping() -> Unavailable:
        return Unavailable("the node is stopping")

    # -- the node's callbacks as futures ------------------------------------------------

    async def answer(self, ask: Callable[[Callable[[T | JournalError], None]], None]) -> T:
        """Call ``ask`` with a callback and wait for what that is given; raise it if it is an error."""
        answered: asyncio.Future[T | JournalError] = self.loop.create_future()

        def reply(result: T | JournalError) -> None:
            if not answered.done():  # done: the caller was cancelled
                answered.set_result(result)

        ask(reply)
        result = await answered
        if isinstance(result, JournalError):
            raise result
        return result

    def read_in_share(self, steps_taken: int, step: Callable[[], T]) -> asyncio.Future[T]:
        """Run the next step of a read of many keys, within the time that all such reads share."""

        def checked() -> T:
            self.node.check_readable()  # it may have begun to install a snapshot
            return step()

        return self.shares.scans.submit(-steps_taken, checked)

    async def barrier(self, consistency: pb.Consistency, at_least: int) -> None:
        """Wait until ``node.space`` is as fresh as asked. Raises ``Unavailable``, ``Overloaded``."""
        self.counters.reads[_CONSISTENCIES.get(consistency, "unknown")] += 1
        if consistency == pb.CONSISTENCY_LOCAL:
            return
        if consistency == pb.CONSISTENCY_LINEARIZABLE:
            _read: Revision = await self.answer(lambda reply: self.node.read_barrier(reply))
        elif consistency == pb.CONSISTENCY_AT_LEAST:
            revision = Revision(at_least)
            if self.node.space.revision < revision:
                _reached: Revision = await self.answer(
                    lambda reply: self.node.read_barrier(reply, at_least=revision, linearizable=False)
                )
        else:
            raise InvalidRequest("consistency", f"{consistency} is not a known value")


def _printable(value: str | bytes) -> str:
    text = value.decode("utf-8", "replace") if isinstance(value, bytes) else value
    return repr(text[:100])
