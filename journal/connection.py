"""The port between the client and one node: what a connection can do, and nothing of how.

``journal.rpc.client.connection`` implements it over gRPC; ``journal.connection_local`` goes
straight to a ``journal.node.Node`` of the same thread, for tests and simulation. The
client (``journal.client``) knows only this port, so it runs the same over both.

What holds for every method of a connection:

* It runs under trio, may be called by many tasks at once, and may be cancelled at any
  checkpoint. A cancelled call may or may not have had its effect.
* It raises only ``journal.errors``. A lost connection, a refused one, a reply that does
  not come and a node that stops are all ``Unavailable``; then nobody knows whether the
  call had its effect, and the client's business is to ask again under the same offer id.
* No call waits for ever on a dead transport: the implementation notices within seconds
  (keep-alive) and raises ``Unavailable``. A node that is alive but cannot answer (no
  quorum) may keep a caller waiting: deadlines are the caller's, by cancellation.
* It does not retry, does not redirect and does not cache. All of that is the client's.
* It outlives failures: after ``Unavailable`` it may be used again, and then tries anew to
  reach its node. The client keeps one connection an endpoint for as long as it lives.

This module must not import grpc, asyncio or the node.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple, Protocol, runtime_checkable

from journal.errors import Unavailable, WrongCluster
from journal.lazy import dataclass
from journal.types import NodeId, Revision, Slot

if TYPE_CHECKING:
    from journal.commits import Commit
    from journal.heartbeats import Heartbeat
    from journal.offers import Verdict
    from journal.pages import Page
    from journal.paxos.changes import MemberChange
    from journal.snapshots.serve import SnapshotPart
    from journal.status import Activity, NodeMember, NodeStatus
    from journal.versions import Record


_REVISION_NONE = Revision(0)

OUT_OF_REACH_S = 2.0
"""A leader that is still named after it has not answered for this long is out of reach. Earlier it may
have died: to have an offer forwarded then would only turn a certain "not committed" into "unknown"."""


class NotSent(Unavailable):
    """The request certainly never reached the node (refused connection, closed client).

    An implementation that knows this may say so, and the caller of an offer then learns
    that it was not committed, in place of "perhaps". Where in doubt: ``Unavailable``.
    """


class NotAdmitted(NotSent):
    """The node's machine took the connection, but the node did not answer in time: it may be overrun."""


class Deferred(NotAdmitted):
    """The node is busy with other clients' handshakes, and expects this client again after ``delay_s``."""

    def __init__(self, message: str, delay_s: float) -> None:
        super().__init__(message)
        self.delay_s = delay_s


class NotTrusted(WrongCluster):
    """By its certificate, what answers is no node of this program's cluster; or the node does not accept the
    program's own. To ask again does not help: the text says who must do what."""


class Level(Enum):
    """How fresh a read must be."""

    LINEARIZABLE = "linearizable"
    """At or after every offer that was answered before the read began."""
    AT_LEAST = "at_least"
    """At the named revision or later; a node that is behind it waits until it is not."""
    LOCAL = "local"
    """Whatever the asked node has."""


@dataclass(frozen=True, slots=True)
class Consistency:
    """A level, and for ``AT_LEAST`` its revision (0 for the others)."""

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
    records: list[Record | None]


class ScanReply(NamedTuple):
    """One page of a range in key order."""

    revision: Revision
    """The revision that was read: pass it as ``at`` of the next page."""
    items: Page
    """Its keys, each with its record: a sequence of such pairs."""
    next_key: bytes | None
    """Where the next page starts; None after the last page."""


class TailMessage(NamedTuple):
    """What happened from ``first`` to ``last``, both included, without a gap.

    A progress message of an idle tail covers nothing: ``first == last + 1`` and no
    commits. The first message of a tail ``after`` has ``first == after + 1``, and each
    next one starts where the one before it ended: the receiver checks that.
    """

    first: Revision
    last: Revision
    commits: Sequence[Commit]
    """In revision order, only those that match the tail's prefixes or keys, with only the matching changes;
    all commits if the tail has no filter."""
    current: Revision
    """The node's revision when it sent this: ``current - last`` is how far the tail lags."""


class Connection(Protocol):
    """A connection to one node. See the module's docstring for what holds everywhere."""

    @property
    def endpoint(self) -> str:
        """The address it was connected to, such as ``127.0.0.1:7401``."""
        ...

    async def submit(self, data: bytes) -> list[Verdict]:
        """Submit one packed batch (``journal.offers.pack_batch``); return its verdicts in order.

        Raises ``NotLeader``, ``Overloaded``, ``OfferInvalid``, ``WrongCluster`` (nothing of the
        batch was proposed) or ``Unavailable`` (unknown). Many may be in flight at once; the
        node takes them in the order in which the calls were made.
        """
        ...

    async def get(self, keys: Sequence[bytes], *, at: Revision | None, consistency: Consistency) -> GetReply:
        """Read keys at one revision: ``at``, or the present one after the consistency's barrier.

        No keys at all is allowed: that asks for the revision only.

        Raises ``RevisionCompacted``, ``RevisionInFuture`` (``at`` is beyond the node after the
        barrier), ``InvalidRequest``, ``Overloaded``, ``Unavailable``.
        """
        ...

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        at: Revision | None,
        consistency: Consistency,
        limit_keys: int,
        limit_bytes: int = 0,
    ) -> ScanReply:
        """Read one page of start <= key < end (``end=b""``: no upper bound).

        A page ends at ``limit_keys``, ``limit_bytes`` (0: the node's own) or the node's limits,
        whichever comes first, but holds at least one key if there is one. Errors as ``get``.
        """
        ...

    def tail(
        self,
        after: Revision,
        prefixes: Sequence[bytes],
        *,
        keys: Sequence[bytes] = (),
        progress_interval_s: float = 1.0,
    ) -> AbstractAsyncContextManager[AsyncIterator[TailMessage]]:
        """Open a stream of messages that starts at revision ``after + 1``; leaving closes it.

        ``prefixes`` empty means all keys. Those of them that ``keys`` names too mean only the key itself; a
        node may be too old to know that, and send more. The node sends a progress message at once if there is
        nothing to send, and whenever it has sent nothing for ``progress_interval_s``: so a
        receiver that hears nothing for several times as long knows that the stream is dead.

        Entering or iterating raises ``RevisionCompacted`` (history after ``after`` is trimmed),
        ``RevisionInFuture`` (``after`` is beyond this node), ``Overloaded`` or ``Unavailable``.
        The stream never ends without an error: a node that stops raises ``Unavailable``.
        """
        ...

    async def lease_keep_alive(self, lease: int) -> int:
        """Give a lease a full term from now; return the term in ms.

        Raises ``LeaseNotFound`` (for certain: it is gone), ``NotLeader``, ``Unavailable``.
        Granting and revoking are offers (``LeaseGrant``, ``LeaseRevoke``), so that they are
        exactly once; there are no calls for them here.
        """
        ...

    async def outcome(self, client: bytes, sequence: int, base: int = 0) -> Verdict | None:
        """Return what became of an offer id, after a linearizable barrier; None: never applied so far.

        ``base``: as for ``Journal.outcome``. Raises ``Unavailable``, ``Overloaded``.
        """
        ...

    async def status(self) -> NodeStatus:
        """Return what this node says of itself."""
        ...

    async def heartbeat(self, heartbeat: Heartbeat) -> NodeStatus:
        """Report this process to the node, and return the node's status."""
        ...

    async def transfer_leadership(self, to: NodeId | None) -> None:
        """Hand leadership to ``to`` (None: whoever is most caught up). Returns once it is handed over.

        Raises ``NotLeader``, ``InvalidRequest`` (not a voter), ``Unavailable``.
        """
        ...

    async def compact(self, revision: Revision, *, force: bool = False) -> Revision:
        """Forget history below ``revision``, as ``Journal.compact`` does; return the oldest revision left.

        Raises ``NotLeader``, ``RevisionInFuture``, ``Unavailable``.
        """
        ...

    async def change_members(self, change: MemberChange) -> tuple[NodeMember, ...]:
        """Add, promote or remove one node; return the members after it, once it is chosen.

        Raises ``NotLeader``, ``InvalidRequest`` (it makes no sense), ``Unavailable`` (not now).
        """
        ...

    async def seal(self, name: bytes, data: bytes) -> bytes:
        """Return ``data`` sealed for the key ``name``. Raises ``VaultClosed``, ``Unavailable``."""
        ...

    async def open_sealed(self, name: bytes, sealed: bytes, reason: bytes) -> bytes:
        """Return what was sealed for the key ``name``. ``reason``: the key of what needs it, or nothing.

        Raises ``PermissionDenied``, ``InvalidRequest``, ``VaultClosed``, ``Unavailable``.
        """
        ...

    async def activity(self) -> Activity:
        """Return this node's latencies and last conflicts."""
        ...

    async def chain(self, slot: Slot) -> bytes | None:
        """Return the hash chain after folding ``slot``; None where the node has no record of it."""
        ...

    async def read_snapshot(self, view: int, after: bytes) -> SnapshotPart:
        """Return the records that follow the key ``after`` of the snapshot ``view``.

        ``view`` is a random number of the caller's; with an empty ``after`` it is opened, and shows every
        offer that was answered before. Raises ``Unavailable`` where it is not open any more, or not now.
        """
        ...

    async def aclose(self) -> None:
        """Close it. Calls in flight raise ``Unavailable``. Idempotent."""
        ...


@runtime_checkable
class CanForward(Protocol):
    """A connection whose node can be asked to pass offers and keep-alives on to the leader.

    The node may still raise ``NotLeader``: it knows no leader, or one of the two is of an earlier release.
    """

    forwards: bool


@runtime_checkable
class HasHandshake(Protocol):
    """A connection that is expensive to open."""

    def handshake_age_s(self) -> float:
        """Return the time since a handshake last advanced; 0 while this process is what delays it."""


@runtime_checkable
class SeesTransfers(Protocol):
    """A connection that sees the bytes of its replies arrive."""

    transfer_listeners: set[Callable[[float], None]]
    """Each is called with the seconds that replies have spent on the link since the last call."""


@runtime_checkable
class CanRenew(Protocol):
    """A connection for a quiet client (``journal.client.quiet``). Its ``tail`` also takes ``is_quiet``."""

    async def lease_renew(self, lease: int) -> tuple[int, int]:
        """As ``lease_keep_alive``, at any node; return the term and ``Node.generation``.

        A node of an earlier release raises ``WrongCluster``.
        """
        ...


class Connector(Protocol):
    """Makes connections. One per client; it owns whatever they share (a channel pool, a thread)."""

    async def connect(self, endpoint: str) -> Connection:
        """Return a connection to ``endpoint`` (``host:port``).

        It may connect lazily: then the first call raises. Raises ``Unavailable`` or
        ``WrongCluster`` (the node belongs to another cluster than the one expected).
        """
        ...

    async def aclose(self) -> None:
        """Release what the connections share, after all of them are closed. Idempotent."""
        ...
