"""State shared by all of a node's gRPC handlers: the node, limits, error counters and the shutdown signal.

Handlers are asyncio coroutines in the node's own thread (guest mode), so they call the
node's methods directly and its callbacks resolve asyncio futures directly.

A handler deliberately raises only ``journal.errors``, which the dispatcher converts to the
call's status and trailing metadata. Any other exception is a bug: it is logged with its
traceback and the caller sees INTERNAL.
"""

import asyncio
from collections.abc import Callable
from dataclasses import fields
from functools import partial
from typing import Any, Protocol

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
from journal.model.witness import read_witness
from journal.rpc import methods
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.held_runs import HeldRuns
from journal.rpc.server.reply_pacing import LARGE_REPLY_BYTES, ReplyPacing
from journal.rpc.server.send_budget import BUDGET_DIVISOR, SendBudget, SlowReaders
from journal.rpc.server.shares import ReaderShares, SmallReads
from journal.security.audit import Audit
from journal.security.policy import Caller
from journal.status import Counters
from journal.types import Revision
from journal.util.lazy import dataclass
lazy from journal.node import Node

Guard = Callable[[Caller, Method, Any], None]
"""Authorizes a decoded request before it is served. Raises ``PermissionDenied``."""


class Writer(Protocol):
    """The sending side of a streamed response."""

    @property
    def caller(self) -> Caller:
        """The client that made the call."""

    async def write(self, message: Any, /) -> None:
        """Send a message or its encoding; return when flow control allows the next one."""


class BidiStream(Writer, Protocol):
    """A bidirectional streaming call."""

    async def read(self) -> Any:
        """Return the next decoded message, or ``grpc.aio.EOF`` at the end of the stream."""

    async def send_initial_metadata(self, metadata: Any, /) -> None:
        """Tell the client that the stream is accepted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EdgeLimits:
    """Limits of the RPC server, in addition to the node's own ``Limits``."""

    streams_per_connection_max: int = 1_024
    """Calls that one TCP connection may have open, at either port; more wait at the client."""
    submit_streams_max: int = 4_096
    """Submit and LeaseKeepAlive streams of all clients together. Applications may have half."""
    stream_requests_max: int = 1_024
    """Requests of one stream that are in flight or whose replies are not yet read by the
    client; at the limit, the node stops reading the stream."""
    stream_unsent_offers_max: int = 65_536
    """Unread verdicts of one stream; at the limit, the node stops reading the stream."""
    unsent_offers_max: int = 1_000_000
    """Unread verdicts on all streams together. Above this, streams that hold more than
    their share are failed."""
    reply_bytes_max: int = 256 * 1024
    """Replies that are ready together travel in one message of about this size."""
    get_bytes_max: int = 2 * 1024 * 1024
    """Total size of the keys and values in one Get."""
    direct_connections_max: int = 10_000
    """Connections to ``--listen`` and ``--direct-listen`` together. A further one replaces an idle one; if
    all are busy its calls are refused. Peers and operators have reserved capacity, and applications may have
    half."""
    direct_calls_max: int = 49_152
    """Open calls on all connections, including abandoned calls that the node still works on.
    Applications may have a third."""
    direct_request_bytes_max: int = 64 * 1024 * 1024
    """Partly received requests on all connections."""
    open_request_bytes_max: int = 64 * 1024 * 1024
    """Requests of all open calls, beyond 2 KiB each. Past it, half as much again is kept for callers that
    have at most a sixteenth; the others' large requests are refused."""
    tail_filter_bytes_max: int = 128 * 1024 * 1024
    """The same for the filters of all tails, in which a key or prefix counts twice, plus 500 bytes."""
    direct_unread_bytes_max: int = 128 * 1024 * 1024
    """Unread replies on all connections; past it the slowest reader is disconnected."""
    direct_stream_bytes_max: int = 64 * 1024 * 1024
    """Buffered stream messages: tails and scans to clients, and submissions to the node. Past it, a client
    loses its largest stream: of those that hold much, the one that has stalled longest."""
    etcd_response_bytes_max: int = 64 * 1024 * 1024
    """One response of etcd's KV service; a Range with a limit ends its page at half of this. Keep
    ``direct_unread_bytes_max`` at twice this or more, as ``--etcd-response-mib`` does."""
    progress_ms: int = 1_000
    """The default interval of an idle tail's progress messages."""

    @classmethod
    def for_etcd_responses(cls, bytes_max: int) -> EdgeLimits:
        """Return the default limits, with room for responses of ``bytes_max``. One that is partly written
        counts twice as unread."""
        unread_bytes_max = max(cls().direct_unread_bytes_max, 2 * bytes_max)
        return cls(etcd_response_bytes_max=bytes_max, direct_unread_bytes_max=unread_bytes_max)

    def validate(self) -> None:
        """Raise ``ValueError`` if a limit is not positive, or cannot be met."""
        for field in fields(self):
            if getattr(self, field.name) <= 0:
                raise ValueError(f"{field.name} must be positive, not {getattr(self, field.name)}")
        if self.etcd_response_bytes_max >= 2**31:
            raise ValueError("--etcd-response-mib must be under 2 GiB, the limit of a protobuf message")


_CONSISTENCIES = {
    pb.CONSISTENCY_LINEARIZABLE: "linearizable",
    pb.CONSISTENCY_AT_LEAST: "at_least",
    pb.CONSISTENCY_LOCAL: "local",
}


def decoded(request: Any) -> Any:
    """Return a decoded request, or raise the error that its decoder returned instead."""
    if isinstance(request, JournalError):
        raise request
    return request


class Edge:
    """The context shared by the RPC handlers of one node."""

    def __init__(self, node: Node, limits: EdgeLimits, log: FilteringBoundLogger) -> None:
        limits.validate()
        self.node = node
        self.limits = limits
        self.log = log
        self.loop = asyncio.get_running_loop()
        self.closing: asyncio.Future[None] = self.loop.create_future()
        """Resolved when the node has stopped and all streams must end."""
        self.counters: Counters = node.counters
        self.shares = ReaderShares(self.loop, lambda: node.holds_up_writes)
        self.slow_readers = SlowReaders(self.loop)
        self.send_budgets = {
            share: SendBudget(self.loop, limits.direct_stream_bytes_max // BUDGET_DIVISOR, self.slow_readers)
            for share in (self.shares.current, self.shares.catch_up)
        }
        """Separate, so that readers that keep up do not wait for lagging ones whose clients have stalled."""
        self.streams = self._applications_streams = 0
        self.unsent_offers = 0
        self.unsent_bytes: Callable[[], int] = lambda: 0
        """Returns the bytes of responses and stream messages buffered on all connections."""
        self.replies = ReplyPacing()
        self.held_runs = HeldRuns(self.loop.time, limits.direct_stream_bytes_max)
        self.direct_port = 0
        """The port of ``--direct-listen``, or 0. Released clients read it from the status."""
        self.audit = Audit(None)
        self.note_certificate: Callable[[Caller, bytes], None] = lambda _caller, _pem: None
        """Gets the certificate of each admitted connection."""
        self.snapshot_readers = set[str]()
        """The hosts of readers that have fetched a whole snapshot, until that is recorded."""
        self.guard: Guard | None = None
        """The authorization check; None allows everything."""

    # -- calls ---------------------------------------------------------------------------

    def check_cluster_id(self, expected: str | bytes | None) -> None:
        """Raise ``WrongCluster`` if the caller expects another cluster id. None matches any."""
        cluster = self.node.config.cluster
        if expected is not None and expected != cluster:
            raise WrongCluster(
                f"this node belongs to cluster {cluster}, but the caller expects {_printable(expected)}"
            )

    def check_history(self, history: str | bytes | None) -> None:
        """Raise ``WrongCluster`` if the caller's saved ``history`` id (``journal.model.witness``) is from
        another cluster or predates a restore, and ``InvalidRequest`` if it is malformed. Empty passes."""
        if history:
            text = history if isinstance(history, str) else history.decode("utf-8", "replace")
            self.node.check_history(read_witness(text))

    def check_allowed(self, caller: Caller, method: Method, request: Any) -> None:
        """Authorize a request. Every client request passes through here, including each message
        of a stream. Raises ``PermissionDenied`` and ``NotLeader``."""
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
    async def read(context: BidiStream) -> Any:
        """Return a stream's next message, or None at its end. Raises ``InvalidRequest`` if it is
        malformed."""
        request = await context.read()
        return None if request is grpc.aio.EOF else decoded(request)

    async def accept(self, context: BidiStream, more: tuple[tuple[str, str], ...] = ()) -> None:
        """Send the initial metadata, extended by ``more``, which tells the client that it may write."""
        await context.send_initial_metadata(((methods.MD_NODE, str(self.node.config.node)), *more))

    def opened_stream(self, caller: Caller) -> None:
        """Count a new stream against ``submit_streams_max``. Raises ``Overloaded``."""
        if self.streams >= self.limits.submit_streams_max:
            raise Overloaded("submit_streams_max", self.limits.submit_streams_max, 1_000)
        if caller.grant:
            if self._applications_streams >= (shared_max := max(1, self.limits.submit_streams_max // 2)):
                raise Overloaded("application_streams_max", shared_max, 1_000)
            self._applications_streams += 1
        self.streams += 1

    def closed_stream(self, caller: Caller) -> None:
        self.streams -= 1
        self._applications_streams -= caller.grant is not None

    def close(self) -> None:
        """End all streams with ``Unavailable``. Idempotent."""
        if not self.closing.done():
            self.closing.set_result(None)

    @staticmethod
    def stopping() -> Unavailable:
        return Unavailable("the node is stopping")

    # -- the node's callbacks as futures ------------------------------------------------

    async def answer[T](self, ask: Callable[[Callable[[T | JournalError], None]], None]) -> T:
        """Call ``ask`` with a callback and await the callback's argument; raise it if it is an error."""
        answered: asyncio.Future[T | JournalError] = self.loop.create_future()

        def reply(result: T | JournalError) -> None:
            if not answered.done():  # done: the caller was cancelled
                answered.set_result(result)

        ask(reply)
        result = await answered
        if isinstance(result, JournalError):
            raise result
        return result

    def read_in_share[T](self, steps_taken: int, step: Callable[[], T]) -> asyncio.Future[T]:
        """Run the next step of a large read, within the slice of loop time that all large reads share."""

        def checked() -> T:
            self.node.check_readable()  # it may have begun to install a snapshot
            return step()

        return self.shares.scans.submit(-steps_taken, checked)

    async def barrier(self, consistency: pb.Consistency, at_least: int) -> None:
        """Wait until ``node.space`` satisfies ``consistency``. Raises ``Unavailable``, ``Overloaded``."""
        self.counters.reads[_CONSISTENCIES.get(consistency, "unknown")] += 1
        if consistency == pb.CONSISTENCY_LINEARIZABLE:
            _read: Revision = await self.answer(lambda reply: self.node.read_barrier(reply))
        elif consistency in (pb.CONSISTENCY_LOCAL, pb.CONSISTENCY_AT_LEAST):
            revision = Revision(at_least if consistency == pb.CONSISTENCY_AT_LEAST else 0)
            if self.node.space.revision < revision or self.node.is_fold_deferred:
                _reached: Revision = await self.answer(
                    lambda reply: self.node.read_barrier(reply, at_least=revision, linearizable=False)
                )
        else:
            raise InvalidRequest("consistency", f"{consistency} is not a known value")

    async def read_paced[T](
        self, caller: Caller, step: Callable[[], T], small: SmallReads | None = None
    ) -> T:
        """Run a read's ``step``, in the scans' slice or as a ``small`` one, once its client has taken the
        large responses before it. That is checked as it begins, since those may have been queued with it."""
        must_wait = self.replies.must_wait

        def unless_unread() -> tuple[T] | None:
            return None if must_wait(caller) else (step(),)

        result = await (small.run(caller, unless_unread) if small else self.read_in_share(0, unless_unread))
        if result is not None:
            return result[0]
        async with self.replies.turn(caller):
            return await self.read_in_share(0, step)

    def note_built(self, size: int) -> None:
        """Count a response that a read's step has built. None of a slice's is sent before the slice ends."""
        if size > LARGE_REPLY_BYTES:
            self.shares.scans.charge_sending(size)

    async def finish_deferred_fold(self) -> None:
        """Wait until this node has folded the entries that it has learned but set aside, if any."""
        if self.node.is_fold_deferred:
            _folded: Revision = await self.answer(partial(self.node.read_barrier, linearizable=False))


def _printable(value: str | bytes) -> str:
    text = value.decode("utf-8", "replace") if isinstance(value, bytes) else value
    return repr(text[:100])
