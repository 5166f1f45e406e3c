"""What a node says of itself: what it counted, how it stands, and what is wrong with it. PURE."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import field
from typing import TYPE_CHECKING, NamedTuple

from journal.lazy import dataclass
from journal.retention import Retention
from journal.types import NodeId, Revision, Slot

if TYPE_CHECKING:
    from journal.heartbeats import Heartbeat
    from journal.offers import Verdict

LATENCY_BOUNDS_S = (
    0.00005, 0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0
)  # fmt: skip
"""From a fold of one offer (tens of microseconds) to a disk that makes a leader step down."""

BATCH_BOUNDS = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096)


class Histogram:
    """How often values fell at or below each of ``bounds``, and their sum."""

    __slots__ = ("_counts", "bounds", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = bounds
        self.total = 0.0
        """Of the values."""
        self._counts = [0] * (len(bounds) + 1)

    def observe(self, value: float) -> None:
        self._counts[bisect_left(self.bounds, value)] += 1
        self.total += value

    @property
    def count(self) -> int:
        return sum(self._counts)

    def cumulative(self) -> list[tuple[float, int]]:
        """Return (bound, how many values are at or below it), infinity last."""
        found, so_far = [], 0
        for bound, count in zip((*self.bounds, float("inf")), self._counts, strict=True):
            so_far += count
            found.append((bound, so_far))
        return found


def _latencies() -> Histogram:
    return Histogram(LATENCY_BOUNDS_S)


@dataclass(slots=True)
class Counters:
    """Of one node, since it started. They only grow."""

    leader_changes: int = 0
    """How often another leader became known, this node included."""
    entries_proposed: int = 0
    """By this node as leader, of offers."""
    entries_committed: int = 0
    """Chosen, of all kinds, as far as this node knows."""
    entries_applied: int = 0
    offers_proposed: int = 0
    offers_applied: int = 0
    """Offers of the entries applied, with whatever verdict."""
    offers_accepted: int = 0
    offers_rejected: Counter[str] = field(default_factory=Counter)
    """By reason, in the fold."""
    requests_refused: Counter[str] = field(default_factory=Counter)
    """By the name of the error, at the gRPC edge."""
    limits_hit: Counter[str] = field(default_factory=Counter)
    """By the name of the limit."""
    reads: Counter[str] = field(default_factory=Counter)
    """By consistency."""
    leases_expired: int = 0
    snapshots_installed: int = 0
    snapshot_sent_bytes: int = 0
    """Records of snapshots, packed, that others fetched from this node."""
    snapshot_received_bytes: int = 0
    inbox_dropped: int = 0
    """Envelopes that found the inbox full."""
    entry_offers: Histogram = field(default_factory=lambda: Histogram(BATCH_BOUNDS))
    """Offers in an entry that this node proposed."""
    commit_s: Histogram = field(default_factory=_latencies)
    """On the leader: from the proposal of an entry to its fold here."""
    sync_s: Histogram = field(default_factory=_latencies)
    """A synced write of the log, as the node waits for it."""
    fold_s: Histogram = field(default_factory=_latencies)
    """Of one entry."""
    calls_forwarded: int = 0

    def verdicts(self, batches: Iterable[Iterable[Verdict]]) -> None:
        """Count the rejections among the verdicts of an entry that has some."""
        from journal.offers import Rejected  # who only reads a status needs no offers

        for batch in batches:
            for verdict in batch:
                if type(verdict) is not int:
                    rejected = verdict.reason.value.lower() if isinstance(verdict, Rejected) else "expired"
                    self.offers_rejected[rejected] += 1


CONFLICTS_KEPT = 100


class Conflict(NamedTuple):
    """An offer that was rejected while the journal stood at ``revision``."""

    revision: int
    client: bytes
    label: str
    lost_to: int
    """The revision that was in its way; 0: none was."""
    winner: str
    """The label of that revision."""
    why: str


class Activity(NamedTuple):
    """A node's latencies since it started, and the last offers that it rejected as leader."""

    bounds_s: Sequence[float]
    commits: Sequence[int]
    """How many took at most each of ``bounds_s``; then how many there were in all."""
    syncs: Sequence[int]
    conflicts: Sequence[Conflict]


READY_LAG_SLOTS_MAX = 100
"""Under load every follower is a little behind, and is ready all the same."""

DISK_FREE_BYTES_MIN = 512 * 1024 * 1024

WRITE_SLOW_S = 1.0
"""A write to the disk that takes longer than this is worth an alarm: elections are near."""

WRITE_STUCK_S = 30.0
"""A disk that has not answered for so long will not: the process had better be restarted elsewhere."""


class NodeMember(NamedTuple):
    """A member as the membership that rules now has it."""

    node: NodeId
    endpoint: str
    voter: bool


@dataclass(frozen=True, slots=True)
class LinkStatus:
    """The streams between this node and one peer, as the transport sees them."""

    connected: bool
    """The stream to it stands."""
    heard_ago_s: float | None
    """When it last said anything. None: never."""
    round_trip_s: float | None
    """Of the last ping that it answered. None: it answered none since the stream stands."""
    why: str = ""
    """Why the stream does not stand, where that is known."""
    queue_bytes: int = 0
    """What waits to be sent to it."""
    dropped: int = 0
    """Messages that did not fit the queue, since the start."""
    round_trips: Histogram | None = None
    """Of all pings that it answered."""
    is_refused: bool = False
    """The peer answers, but does not accept the stream."""


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """What a node knows of another member."""

    node: NodeId
    connected: bool
    """This node's stream to it stands."""
    heard_ago_s: float | None
    """Seconds since it last said anything to this node. None: never."""
    round_trip_s: float | None
    """There and back, of the last ping that it answered. None: none was answered."""
    chosen: Slot
    """How far it is known to have learned. 0: it never said."""
    lag: int
    """Slots that it is behind this node, as far as ``chosen`` tells; 0 where it never said."""
    why: str
    """Why there is no stream to it; empty where there is one, or where nobody knows."""


class Alarm(NamedTuple):
    """Something that a person should look at."""

    name: str
    text: str


ALARMS = (
    "stopping",
    "disowned",
    "removed",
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
"""Every alarm there is, the gravest first."""
_CANNOT_COMMIT = "cannot commit"
_HUNG_S = 3


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """What a node says of itself."""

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
    """Slots that a node known to this one is ahead of it."""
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
    """The process, where there is one of its own."""
    peers: tuple[PeerStatus, ...] = ()
    """What it knows of each other member."""
    disk_free_bytes: int | None = None
    """Where its data is. None: nobody can say (memory, a simulation)."""
    direct_port: int = 0
    """Of its direct port. 0: it has none."""
    http_port: int = 0
    """Where it serves ``/metrics``. 0: nowhere, or its version does not tell."""
    tls: str = ""
    """Whom it hears: ``off`` (all, plain), ``allow``, ``local`` or ``require``. Empty: nobody can say."""
    plain_callers: int = 0
    """Connections to it that are plain, where it hears both."""
    identity_ends_s: int = 0
    """When the certificate ends by which it speaks, in seconds since 1970. 0: it has none."""
    retention: Retention | None = None
    """How much history it keeps. None: its version does not tell, and knows only its own options."""
    history_bytes: int = 0
    """What the history that is not compacted takes on its disk, roughly."""
    time_ms: int = 0
    """Its wall clock. 0: its version reports neither this nor the next two."""
    processes: tuple[Heartbeat, ...] = ()
    """Schedulers and API processes that have reported to it lately, and others that have a problem."""
    followed_by_older_clients: tuple[bytes, ...] = ()
    """Key prefixes that are tailed by clients which predate heartbeats."""
    restored_from: str = ""
    """The cluster from whose snapshot its folder was restored; empty: none, or it is not known."""
    history: str = ""
    """Of which history its revisions are (``journal.witness``); empty: it has none yet, or does not say."""
    quiet_tails: int = 0
    """Those of ``tails`` that belong to quiet clients."""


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
    damaged: str = "",
    identity: str = "",
    unbounded: str = "",
    refused: str = "",
    stalled_s: float = 0.0,
) -> tuple[Alarm, ...]:
    """Return what is wrong, the gravest first. A node that is out of the cluster (``stopping``, ``disowned``
    and why, ``removed``) has no other alarms but its disk's. ``leaderless``: why there is no leader,
    empty where there is one. ``write_s``: how long a write to the disk has been under way by now.
    ``snapshot``: what it is about with one, where it needs one to catch up.
    ``disk_full``: whose disk stops offers; ``damaged``: which records are; ``identity``: what is wrong with
    its certificate; ``unbounded``: how its history grows; ``refused``: why the leader does not listen to it
    or, without a leader, which peers do not and why; empty where that is not so. ``stalled_s``: how long it
    has led without being able to commit."""
    found = []
    if stopping:
        found.append(Alarm("stopping", "stopping"))
    elif disowned:
        found.append(Alarm("disowned", f"no longer participates: {disowned}"))
    elif removed:
        found.append(Alarm("removed", "was removed from the cluster: stop it"))
    elif leaderless:
        found.append(Alarm("no_leader", leaderless))
        if refused:
            found.append(Alarm("refused", refused))
    elif refused:
        found.append(Alarm("refused", f"the leader refuses it, so it has no vote: {refused}"))
    elif stalled_s:
        found.append(
            Alarm("cannot_commit", f"{_CANNOT_COMMIT}: no majority has stored an entry for {stalled_s:.0f} s")
        )
    elif lag > lag_max or snapshot:
        found.append(Alarm("catching_up", f"catching up: {snapshot or f'{lag} slots behind'}"))
    if disk_full:
        found.append(Alarm("disk_full", disk_full))
    if damaged:
        found.append(Alarm("damaged", damaged))
    if disk_free_bytes is not None and disk_free_bytes < disk_free_bytes_min:
        free, least = disk_free_bytes >> 20, disk_free_bytes_min >> 20
        found.append(Alarm("disk_nearly_full", f"disk nearly full: {free} MiB free, alarm below {least} MiB"))
    if unbounded:
        found.append(Alarm("history_unbounded", unbounded))
    if write_s > WRITE_SLOW_S:
        found.append(Alarm("disk_slow", f"slow disk: a write has been under way for {write_s:.0f} s"))
    if identity:
        found.append(Alarm("identity_ends", identity))
    return tuple(found)


def health_of(alarms: tuple[Alarm, ...]) -> str:
    """Return ``ok``, or the alarms in words."""
    return "; ".join(alarm.text for alarm in alarms) or "ok"


def is_stalled(health: str) -> bool:
    """Say whether a node with this health cannot store or commit: then no other should be restarted."""
    write = re.search(r"a write has been under way for (\d+) s", health)  # 1.0.0 says that too
    return _CANNOT_COMMIT in health or (write is not None and int(write[1]) >= _HUNG_S)


_UNFIT = ("stopping", "disowned", "removed", "no_leader", "refused")


def not_ready(alarms: tuple[Alarm, ...], lag: int) -> str:
    """Return why a node should be sent no clients at present; empty where it is ready."""
    if unfit := tuple(alarm for alarm in alarms if alarm.name in _UNFIT):
        return health_of(unfit)
    if lag > READY_LAG_SLOTS_MAX:
        return f"{lag} slots behind, ready from {READY_LAG_SLOTS_MAX}"
    return ""
