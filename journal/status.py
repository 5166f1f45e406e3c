"""A node's self-reported state: counters, status and alarms. PURE."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import field
from typing import NamedTuple
lazy from bisect import bisect_left

from journal.model.retention import Retention
from journal.types import NodeId, Revision, Slot
from journal.util.lazy import dataclass
lazy from journal.model.heartbeats import Heartbeat, UnsafeSetting
lazy from journal.offers import Rejected, Verdict

LATENCY_BOUNDS_S = (
    0.00005, 0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0
)  # fmt: skip
"""Latency histogram buckets: from folding one offer, to a disk stall that costs a leader its role."""

BATCH_BOUNDS = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096)


class Histogram:
    """Counts of observed values, in buckets with the upper ``bounds``, and their sum (``total``)."""

    __slots__ = ("_counts", "bounds", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = bounds
        self.total = 0.0
        self._counts = [0] * (len(bounds) + 1)

    def observe(self, value: float) -> None:
        self._counts[bisect_left(self.bounds, value)] += 1
        self.total += value

    @property
    def count(self) -> int:
        return sum(self._counts)

    def cumulative(self) -> list[tuple[float, int]]:
        """Return (bound, how many values are at or below it), infinity last."""
        buckets, running = [], 0
        for bound, count in zip((*self.bounds, float("inf")), self._counts, strict=True):
            running += count
            buckets.append((bound, running))
        return buckets


def _latencies() -> Histogram:
    return Histogram(LATENCY_BOUNDS_S)


@dataclass(slots=True)
class Counters:
    """One node's monotonic counters since it started."""

    leader_changes: int = 0
    """Leader changes that this node observed, including its own elections."""
    entries_proposed: int = 0
    """Entries of offers that this node proposed as leader."""
    entries_committed: int = 0
    """Entries of any kind that this node knows to be chosen."""
    entries_applied: int = 0
    offers_proposed: int = 0
    offers_applied: int = 0
    """Offers in the applied entries, regardless of their verdict."""
    offers_accepted: int = 0
    offers_rejected: Counter[str] = field(default_factory=Counter)
    """Offers rejected by the fold, by reason."""
    requests_refused: Counter[str] = field(default_factory=Counter)
    """Requests refused by the gRPC server, by error name."""
    limits_hit: Counter[str] = field(default_factory=Counter)
    """How often each limit was reached, by the limit's name."""
    reads: Counter[str] = field(default_factory=Counter)
    """Reads served, by consistency level; ``past`` for those at an earlier revision."""
    leases_expired: int = 0
    snapshots_installed: int = 0
    snapshot_sent_bytes: int = 0
    """Bytes of snapshot records that peers and clients fetched from this node."""
    snapshot_received_bytes: int = 0
    inbox_dropped: int = 0
    entry_offers: Histogram = field(default_factory=lambda: Histogram(BATCH_BOUNDS))
    """The number of offers in each entry that this node proposed."""
    commit_s: Histogram = field(default_factory=_latencies)
    """Commit latency on the leader: from proposing an entry to folding it."""
    sync_s: Histogram = field(default_factory=_latencies)
    """Latency of an fsynced log write, as seen by the node."""
    fold_s: Histogram = field(default_factory=_latencies)
    """Time to fold one entry."""
    calls_forwarded: int = 0

    def verdicts(self, batches: Iterable[Iterable[Verdict]]) -> None:
        """Add the rejected and expired offers of one log entry to ``offers_rejected``."""
        for batch in batches:
            for verdict in batch:
                if type(verdict) is not int:
                    rejected = verdict.reason.value.lower() if isinstance(verdict, Rejected) else "expired"
                    self.offers_rejected[rejected] += 1


CONFLICTS_KEPT = 100


class Conflict(NamedTuple):
    """An offer that was rejected while the journal was at ``revision``."""

    revision: int
    client: bytes
    label: str
    lost_to: int
    """The revision of the conflicting write; 0 if there was none."""
    winner: str
    """The label of the offer that made the conflicting write."""
    why: str


class Activity(NamedTuple):
    """A node's latencies since it started, and the last offers that it rejected as leader."""

    bounds_s: Sequence[float]
    commits: Sequence[int]
    """Cumulative counts of commit latencies for each of ``bounds_s``, followed by the total count."""
    syncs: Sequence[int]
    conflicts: Sequence[Conflict]


READY_LAG_SLOTS_MAX = 100
"""A follower passes its readiness probe up to this lag, since every follower lags a little under load."""

DISK_FREE_BYTES_MIN = 512 * 1024 * 1024

WRITE_SLOW_S = 1.0
"""A disk write that takes longer than this raises an alarm, because it may soon cause an election."""

WRITE_STALLED_S = 3.0
"""A node whose disk write has taken this long counts as stalled."""

WRITE_STUCK_S = 30.0
"""A disk write that takes this long is considered hung; the process should be restarted elsewhere."""


class NodeMember(NamedTuple):
    """A member of the current configuration."""

    node: NodeId
    endpoint: str
    voter: bool


@dataclass(frozen=True, slots=True)
class LinkStatus:
    """The streams between this node and one peer, as the transport sees them."""

    connected: bool
    """True if the stream to the peer is established."""
    heard_ago_s: float | None
    """Seconds since the last message from the peer; None if there was none."""
    round_trip_s: float | None
    """Round-trip time of the last answered ping; None if none was answered on the current stream."""
    why: str = ""
    """The reason why the stream is down, if known."""
    queue_bytes: int = 0
    dropped: int = 0
    """Messages to the peer that were dropped because the send queue was full."""
    round_trips: Histogram | None = None
    """Round-trip times of all answered pings."""
    is_refused: bool = False
    """True if the peer is reachable but rejects this node's stream."""
    is_too_old: bool = False
    """True if this node rejects the peer's stream because of its release (``journal.rpc.releases``)."""
    clock_s: float | None = None
    """The peer's wall clock now, going by its last ping; None without a recent one, or from 1.1.0."""


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """A node's view of another member."""

    node: NodeId
    connected: bool
    """True if this node's stream to the peer is established."""
    heard_ago_s: float | None
    """Seconds since the last message from the peer; None if there was none."""
    round_trip_s: float | None
    """Round-trip time of the last answered ping; None if none was answered."""
    chosen: Slot
    """The slot up to which the peer is known to have learned; 0 if it never reported one."""
    lag: int
    """Slots by which the peer trails this node, according to ``chosen``; 0 unless this node leads."""
    why: str
    """The reason why the stream is down; empty if it is up or the reason is unknown."""


class Alarm(NamedTuple):
    """A condition that needs an operator's attention."""

    name: str
    """One of ``ALARMS``. Programs decide by this, never by the text."""
    text: str
    is_about_peer: bool = False
    """True if it is about another member, as when a leader reports a voter's full disk."""


ALARMS = (
    "stopping",
    "diverged",
    "disowned",
    "removed",
    "disputed",
    "no_leader",
    "refused",
    "cannot_commit",
    "catching_up",
    "disk_full",
    "damaged",
    "disk_nearly_full",
    "history_unbounded",
    "disk_slow",
    "identity_ends",
)
"""All alarm names, the most severe first."""


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A node's self-reported status."""

    node: NodeId
    cluster: str
    endpoint: str
    role: str
    leader: NodeId | None
    ballot: str
    revision: Revision
    applied: Slot
    chosen: Slot
    lag: int
    """Slots by which this node trails the most advanced node that it knows of."""
    chain: str
    """Hash of everything folded up to ``applied``, in hex."""
    compacted: Revision
    disk_bytes: int
    offers_inflight: int
    tails: int
    leases: int
    uptime_s: float
    members: tuple[NodeMember, ...]
    health: str
    """``ok``, or what is wrong: the texts of all alarms."""
    pid: int = 0
    """The process id, if the node runs in its own process."""
    peers: tuple[PeerStatus, ...] = ()
    """The node's view of each other member."""
    disk_free_bytes: int | None = None
    """Free space on the data directory's file system; None if unknown (in memory, or simulated)."""
    direct_port: int = 0
    """The node's second client port (``--direct-listen``); 0 if it has none."""
    http_port: int = 0
    """The port that serves ``/metrics``; 0 if there is none or the node is too old to report it."""
    tls: str = ""
    """The TLS mode: ``off`` (plaintext only), ``allow``, ``local`` or ``require``. Empty if unknown."""
    plain_callers: int = 0
    """The number of plaintext connections, if the node accepts both plaintext and TLS."""
    identity_ends_s: int = 0
    """The expiry time of the node's certificate, in Unix seconds; 0 if it has none."""
    retention: Retention | None = None
    """The node's history retention policy; None if unknown."""
    history_bytes: int = 0
    """The approximate disk usage of the uncompacted history."""
    time_ms: int = 0
    """The node's wall clock; 0 from a node in this process, which also lists no ``processes``."""
    processes: "tuple[Heartbeat, ...]" = ()  # noqa: UP037
    """Schedulers and API processes that recently sent the node a heartbeat, and any with a problem."""
    restored_from: str = ""
    """The cluster whose snapshot the node's data directory was restored from; empty if none or unknown."""
    history: str = ""
    """The id of the history that ``revision`` belongs to (``journal.model.witness``); empty if unknown."""
    quiet_tails: int = 0
    """The number of ``tails`` that belong to clients in low-traffic mode, such as agents."""
    transport: str = ""
    """The server of its main port: grpcio or builtin. Empty from a node in this process."""
    unsafe: "tuple[UnsafeSetting, ...]" = ()  # noqa: UP037
    """The unsafe settings of this node, and of the processes that send it heartbeats."""
    reports_unsafe: bool = False
    """False from a node of 1.1.0 or earlier."""
    alarms: tuple[Alarm, ...] = ()
    """What ``health`` says, by name."""
    is_stalled: bool = False
    """True if the node cannot store or commit. If so, restart no other node."""
    quota_warnings: tuple[tuple[str, str], ...] = ()
    """The applications that have nearly used up a quota: each one's name, and a text."""


def alarms_of(
    *,
    stopping: bool,
    disowned: str,
    removed: bool,
    leaderless: str,
    lag: int,
    lag_max: int,
    disk_free_bytes: int | None,
    disk_free_bytes_min: int,
    write_s: float,
    snapshot: str = "",
    disk_full: str = "",
    is_peer_full: bool = False,
    damaged: str = "",
    identity: str = "",
    unbounded: str = "",
    refused: str = "",
    stalled_s: float = 0.0,
    diverged: str = "",
    disputed: str = "",
) -> tuple[Alarm, ...]:
    """Return the active alarms, the most severe first. A node that is out of the cluster (``stopping``,
    ``removed``, or ``disowned`` by its peers for lost data) raises no alarms about leadership or lag.

    Each string describes a condition, and is empty if it does not apply. ``leaderless``: why there is no
    leader. ``snapshot``: progress of a snapshot needed to catch up. ``disk_full``: whose disk blocks offers.
    ``damaged``: corrupt records. ``identity``: a certificate problem. ``unbounded``: growth of the history.
    ``refused``: why the leader (or, without one, which peers) refuses this node. ``write_s``: the age of the
    disk write in progress. ``stalled_s``: how long the node has been leader without being able to commit.
    ``diverged``: a majority has another history. ``disputed``: a peer has, and no majority has this one."""
    alarms = []
    if stopping:
        alarms.append(Alarm("stopping", "stopping"))
    elif diverged:
        alarms.append(Alarm("diverged", f"has diverged, and serves nothing: {diverged}"))
    elif disowned:
        alarms.append(Alarm("disowned", f"no longer participates: {disowned}"))
    elif removed:
        alarms.append(Alarm("removed", "was removed from the cluster: stop it"))
    elif disputed:
        alarms.append(Alarm("disputed", f"serves nothing: {disputed}"))
    elif leaderless:
        alarms.append(Alarm("no_leader", leaderless))
        if refused:
            alarms.append(Alarm("refused", refused))
    elif refused:
        alarms.append(Alarm("refused", f"the leader refuses it, so it has no vote: {refused}"))
    elif stalled_s:
        alarms.append(
            Alarm("cannot_commit", f"cannot commit: no majority has stored an entry for {stalled_s:.0f} s")
        )
    elif lag > lag_max or snapshot:
        alarms.append(Alarm("catching_up", f"catching up: {snapshot or f'{lag} slots behind'}"))
    if disk_full:
        alarms.append(Alarm("disk_full", disk_full, is_peer_full))
    if damaged:
        alarms.append(Alarm("damaged", damaged))
    if disk_free_bytes is not None and disk_free_bytes < disk_free_bytes_min:
        free, least = disk_free_bytes >> 20, disk_free_bytes_min >> 20
        alarms.append(
            Alarm("disk_nearly_full", f"disk nearly full: {free} MiB free, alarm below {least} MiB")
        )
    if unbounded:
        alarms.append(Alarm("history_unbounded", unbounded))
    if write_s > WRITE_SLOW_S:
        alarms.append(Alarm("disk_slow", f"slow disk: a write has been under way for {write_s:.0f} s"))
    if identity:
        alarms.append(Alarm("identity_ends", identity))
    return tuple(alarms)


def health_of(alarms: tuple[Alarm, ...]) -> str:
    """Return ``NodeStatus.health``: the alarms' texts, or ``ok`` if there are none."""
    return "; ".join(alarm.text for alarm in alarms) or "ok"


def is_stalled(alarms: tuple[Alarm, ...], write_s: float) -> bool:
    """Return ``NodeStatus.is_stalled``. ``write_s``: the age of the disk write in progress."""
    return write_s >= WRITE_STALLED_S or any(alarm.name == "cannot_commit" for alarm in alarms)


_NOT_READY_ALARMS = ("stopping", "diverged", "disowned", "removed", "disputed", "no_leader", "refused")


def not_ready(alarms: tuple[Alarm, ...], lag: int) -> str:
    """Return the reason why a node should not receive clients now; empty if it is ready."""
    if blocking := tuple(alarm for alarm in alarms if alarm.name in _NOT_READY_ALARMS):
        return health_of(blocking)
    if lag > READY_LAG_SLOTS_MAX:
        return f"{lag} slots behind, ready from {READY_LAG_SLOTS_MAX}"
    return ""
