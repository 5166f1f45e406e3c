"""The transport-independent interface between the client and one node.

``journal.rpc.client.connection`` implements it over gRPC; ``journal.connection_local`` calls
a ``journal.node.Node`` in the same thread, for tests and simulation. The
client (``journal.client``) uses only this interface, so it behaves the same over both.

The contract of every connection method:

* It runs under trio, may be called by many tasks at once, and may be cancelled at any
  checkpoint. A cancelled call may or may not have taken effect.
* It raises only ``journal.errors``. A lost or refused connection, a missing response and
  a stopping node all raise ``Unavailable``. It is then unknown whether the call took
  effect, and the client must retry under the same offer id.
* No call blocks forever on a dead transport: the implementation detects that within seconds
  (keep-alive) and raises ``Unavailable``. A node that is alive but cannot respond (no
  quorum) may keep a caller waiting: the caller enforces deadlines by cancellation.
* It does not retry, follow redirects or cache. The client does that.
* The connection survives failures: after ``Unavailable`` it can be used again, and then
  reconnects. The client keeps one connection per endpoint for its whole lifetime.

This module must not import grpc, asyncio or the node.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from enum import Enum
from typing import NamedTuple, Protocol, runtime_checkable

from journal.errors import Unavailable, WrongCluster
from journal.types import NodeId, Revision, Slot
from journal.util.lazy import dataclass
lazy from journal.commits import Commit
lazy from journal.model.heartbeats import Heartbeat
lazy from journal.offers import Verdict
lazy from journal.pages import Page
lazy from journal.paxos.changes import MemberChange
lazy from journal.snapshots.serve import SnapshotPart
lazy from journal.status import Activity, NodeMember, NodeStatus
lazy from journal.versions import Record

_REVISION_NONE = Revision(0)

OUT_OF_REACH_S = 2.0
"""A client treats a leader as unreachable, and has followers forward to it, after this long without a
response. Any sooner, it may have crashed: forwarding would turn a definite "not committed" into "unknown"."""


class NotSent(Unavailable):
    """The request certainly never reached the node (refused connection, closed client).

    An implementation may raise this if it is sure; the caller then knows that its offer was
    not committed. If in doubt, it must raise plain ``Unavailable``.
    """


class NotAdmitted(NotSent):
    """The TCP connection was accepted, but the node did not respond in time. It may be overloaded."""


class Deferred(NotAdmitted):
    """The node is busy with other clients' handshakes, and asks this client to retry after ``delay_s``."""

    def __init__(self, message: str, delay_s: float) -> None:
        super().__init__(message)
        self.delay_s = delay_s


class NotTrusted(WrongCluster):
    """The server's certificate is not that of a node in this cluster, or the node rejects the client's
    certificate. Retrying does not help; the message explains the fix."""


class Level(Enum):
    """The consistency level of a read."""

    LINEARIZABLE = "linearizable"
    """Reflects every offer that was acknowledged before the read began."""
    AT_LEAST = "at_least"
    """At the given revision or later; a lagging node waits until it has caught up."""
    LOCAL = "local"
    """The contacted node's current state, which may be stale."""


@dataclass(frozen=True, slots=True)
class Consistency:
    """The consistency of a read: its level and, for ``AT_LEAST`` only, the minimum revision."""

    level: Level
    revision: Revision = _REVISION_NONE


LINEARIZABLE = Consistency(Level.LINEARIZABLE)
LOCAL = Consistency(Level.LOCAL)


def at_least(revision: int) -> Consistency:
    """Return the consistency "at ``revision`` or later"."""
    return Consistency(Level.AT_LEAST, Revision(revision))


class GetReply(NamedTuple):
    """Records of the requested keys, in the requested order; None if the key is absent."""

    revision: Revision
    """The revision that was read: ``at`` if it was given, else the node's current one."""
    records: "list[Record | None]"  # noqa: UP037


class ScanReply(NamedTuple):
    """One page of a range in key order: ascending, or descending in a reverse scan."""

    revision: Revision
    """The revision that was read: pass it as ``at`` of the next page."""
    items: "Page"  # noqa: UP037
    """The page's (key, record) pairs."""
    next_key: bytes | None
    """The start key of the next page, or in a reverse scan its exclusive end; None after the last page."""


class TailMessage(NamedTuple):
    """The commits from revision ``first`` to ``last`` inclusive, without gaps.

    A progress message of an idle tail is empty: ``first == last + 1`` and no commits.
    The first message of a tail has ``first == after + 1``, and each later one starts
    right after the previous one's ``last``. The receiver verifies this.
    """

    first: Revision
    last: Revision
    commits: "Sequence[Commit]"  # noqa: UP037
    """In revision order, only those that match the tail's prefixes or keys, with only the matching changes;
    all commits if the tail has no filter."""
    current: Revision
    """The node's revision when it sent this: ``current - last`` is how far the tail lags."""


class Connection(Protocol):
    """A connection to one node. The module docstring states the contract of all methods."""

    @property
    def endpoint(self) -> str:
        """The node's address, such as ``127.0.0.1:7401``."""

    async def submit(self, data: bytes) -> list[Verdict]:
        """Submit one packed batch (``journal.offers.pack_batch``); return its verdicts in order.

        Raises ``NotLeader``, ``Overloaded``, ``OfferInvalid``, ``WrongCluster`` (nothing of the
        batch was proposed) or ``Unavailable`` (outcome unknown). Many calls may be in flight at once;
        the node processes them in the order in which they were made.
        """

    async def get(self, keys: Sequence[bytes], *, at: Revision | None, consistency: Consistency) -> GetReply:
        """Read keys at one revision: ``at``, or the current one after the read barrier for ``consistency``.

        An empty ``keys`` is allowed, and returns only the revision.

        Raises ``RevisionCompacted``, ``RevisionInFuture`` (``at`` is beyond the node after the
        barrier), ``InvalidRequest``, ``Overloaded``, ``Unavailable``.
        """

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        at: Revision | None,
        consistency: Consistency,
        limit_keys: int,
        limit_bytes: int = 0,
        reverse: bool = False,
    ) -> ScanReply:
        """Read one page of start <= key < end (``end=b""``: no upper bound).

        A page ends at ``limit_keys``, ``limit_bytes`` (0: the node's own) or the node's limits,
        whichever comes first, but holds at least one key if there is one. Errors as ``get``.

        With ``reverse`` the keys descend, and the page covers next_key <= key < end. A node that is too old
        for that raises ``Unavailable``.
        """

    def tail(
        self,
        after: Revision,
        prefixes: Sequence[bytes],
        *,
        keys: Sequence[bytes] = (),
        progress_interval_s: float = 1.0,
    ) -> AbstractAsyncContextManager[AsyncIterator[TailMessage]]:
        """Open a stream of messages that starts at revision ``after + 1``; leaving the block closes it.

        Empty ``prefixes`` means all keys. A prefix that is also in ``keys`` matches only that exact key. The
        node sends a progress message immediately if there is nothing to send, and whenever it has sent
        nothing for ``progress_interval_s``. So a receiver that gets nothing
        for several such intervals knows that the stream is dead.

        Entering or iterating raises ``RevisionCompacted`` (history after ``after`` is trimmed),
        ``RevisionInFuture`` (``after`` is beyond this node), ``Overloaded`` or ``Unavailable``.
        The stream never ends without an error: a node that stops raises ``Unavailable``.
        """

    async def lease_keep_alive(self, lease: int) -> int:
        """Reset a lease's TTL from now; return the TTL in ms.

        Raises ``LeaseNotFound`` (the lease is definitely gone), ``NotLeader``, ``Unavailable``.
        There are no calls to grant or revoke a lease: those are offers (``LeaseGrant``,
        ``LeaseRevoke``), so that they take effect exactly once.
        """

    async def outcome(self, client: bytes, sequence: int, base: int = 0) -> Verdict | None:
        """Return the verdict of an offer id, after a linearizable barrier; None if not decided so far.

        ``base``: as for ``Journal.outcome``. Raises ``Unavailable``, ``Overloaded``.
        """

    async def status(self) -> NodeStatus:
        """Return the node's status."""

    async def heartbeat(self, heartbeat: Heartbeat) -> NodeStatus:
        """Tell the node that this process is alive, and return the node's status."""

    async def transfer_leadership(self, to: NodeId | None) -> None:
        """Transfer leadership to ``to`` (None: the most up-to-date voter). Returns once it is transferred.

        Raises ``NotLeader``, ``InvalidRequest`` (not a voter), ``Unavailable``.
        """

    async def compact(self, revision: Revision, *, force: bool = False) -> Revision:
        """Discard history below ``revision``, like ``Journal.compact``; return the oldest revision left.

        Raises ``NotLeader``, ``RevisionInFuture``, ``Unavailable``.
        """

    async def change_members(self, change: MemberChange) -> tuple[NodeMember, ...]:
        """Add, promote or remove one node; return the new members once the change is chosen.

        Raises ``NotLeader``, ``InvalidRequest`` (invalid change), ``Unavailable`` (not possible now).
        """

    async def seal(self, name: bytes, data: bytes) -> bytes:
        """Return ``data`` encrypted for the key ``name``. Raises ``VaultClosed``, ``Unavailable``."""

    async def open_sealed(self, name: bytes, sealed: bytes, reason: bytes) -> bytes:
        """Decrypt a value stored under ``name``. ``reason``: the key of the record that needs it, or empty.

        Raises ``PermissionDenied``, ``InvalidRequest``, ``VaultClosed``, ``Unavailable``.
        """

    async def activity(self) -> Activity:
        """Return the node's latency histograms and recent conflicts."""

    async def chain(self, slot: Slot) -> bytes | None:
        """Return the running hash of the log up to ``slot``; None if the node has no record of it."""

    async def read_snapshot(self, view: int, after: bytes) -> SnapshotPart:
        """Return the records that follow the key ``after`` of the snapshot ``view``.

        ``view`` is a random id chosen by the caller. An empty ``after`` opens the snapshot, which has all
        offers acknowledged before. Raises ``Unavailable`` if it is no longer open or cannot be served now.
        """

    async def aclose(self) -> None:
        """Close the connection. Calls in flight raise ``Unavailable``. Idempotent."""


@runtime_checkable
class CanForward(Protocol):
    """A connection whose node, if ``forwards`` is set, passes offers and keep-alives on to the leader.

    The node may still raise ``NotLeader`` if it knows no leader.
    """

    forwards: bool


@runtime_checkable
class HasHandshake(Protocol):
    """A connection that reports its handshake's progress, so that the client waits while it advances."""

    def handshake_age_s(self) -> float:
        """Return the time since the handshake last progressed; 0 while the delay is on this side."""


@runtime_checkable
class ReportsTransfers(Protocol):
    """A connection that reports progress while a response is being received."""

    transfer_listeners: set[Callable[[float], None]]
    """Callbacks that get the seconds spent receiving responses since they were last called."""


@runtime_checkable
class CanRenew(Protocol):
    """A connection that renews leases at any node, for low-traffic clients. ``tail`` takes ``is_quiet``."""

    async def lease_renew(self, lease: int) -> tuple[int, int]:
        """Like ``lease_keep_alive``, but on any node; return the TTL and ``Node.generation``."""


class Connector(Protocol):
    """A connection factory. One per client; it owns shared resources (a channel pool, a thread)."""

    async def connect(self, endpoint: str) -> Connection:
        """Return a connection to ``endpoint`` (``host:port``).

        It may connect lazily: then the first call raises. Raises ``Unavailable`` or
        ``WrongCluster`` (the node belongs to another cluster than the one expected).
        """

    async def aclose(self) -> None:
        """Release the shared resources, after all connections are closed. Idempotent."""
