"""Disk space management: measures free space and the size of the history, and reacts to both.

As free space shrinks, a node

1. asks the leader to compact when the history exceeds its permitted percentage of the disk;
2. below ``low_bytes``: keeps almost no log for lagging peers, reclaims all garbage at once, and asks for as
   much compaction as the retention allows. The leader grants that if no quorum has free space;
3. below ``disk_reserve_bytes``: is *full*. The other nodes continue without it if they can (``full_disks``);
   otherwise the leader admits only offers that free space (``intake.when_full``);
4. keeps in memory the old versions that a deletion adds to the history, if they do not fit (``Writer``).

Measuring may block, so it runs outside the node's loop.
"""

from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from journal.errors import JournalError, Overloaded, RecordDamaged, SpaceFull
from journal.intake.disk_pace import must_slow
from journal.intake.when_full import Allowance
from journal.model.retention import DISK_PERCENT, SET_COMMAND, Retention
from journal.node.config import Environment
from journal.node.disk.full_disks import Plan, compaction, plan
from journal.node.disk.resting import RestPolicy
from journal.node.disk.writer import Writer
from journal.node.fold.compaction import AutoCompactor
from journal.node.fold.retention import history_bytes_max, share_bytes
from journal.node.membership.leader_state import LeaderState
from journal.offers import RawBatch
from journal.paxos.config import PeerProgress
from journal.paxos.core import Paxos
from journal.repair.disk_repair import DiskRepair
from journal.snapshots.catchup import CatchUp
from journal.snapshots.records import FAMILIES
from journal.space import Space
from journal.status import READY_LAG_SLOTS_MAX
from journal.storage import Reader
from journal.storage.records import HISTORY, family_end
from journal.storage.sizing import low_bytes
from journal.storage.state import read_state
from journal.storage.usage import Disk, Range, Usage
from journal.types import NodeId

LOGGED_PARTS: Final = 16
"""Free space is measured whenever 1/N of ``disk_reserve_bytes`` has been logged. Each value is written about
four times: to the log, to the key space, and again when LevelDB builds tables and merges them."""
KEPT_FRACTION: Final = 0.875
"""An oversized history is cut to this fraction of its limit, so that the next compaction is not due soon."""
RETRYABLE_FOR_S: Final = 6.0
"""For this long after a disk fills, clients get a retryable error if the history is bounded (space is being
freed) or a quorum has space. It is below the CLI's timeout, so a command fails with the real cause."""
ABSENCE_S: Final = 600.0
"""How long a node with free space may be down (to reboot) before a peer's low disk forces a compaction."""
ABSENCE_WHEN_FULL_S: Final = 15.0
"""Replaces ``ABSENCE_S`` while full disks make the leader refuse offers: enough for a process restart."""
RETRY_AFTER_MS: Final = 200
HELD_BYTES_MAX: Final = 256 * 1024 * 1024
"""With more deleted values than this waiting in memory for disk space, deletes are refused too."""


class DiskUsage(NamedTuple):
    capacity_bytes: int = 0
    history_bytes: int = 0
    removed: tuple[Range, ...] = ()
    """Key ranges in which every record has been deleted."""
    garbage_bytes: int = 0
    """Disk space that the deleted ranges in ``removed`` occupy until LevelDB compacts them."""
    compact_to: int = 0
    """Revision to compact to, to bring the history within its limit; 0: no compaction is needed."""
    log_from: int = 0
    """First slot to keep for lagging peers; earlier ones exceed the log's retention limits."""
    snapshot_bytes: int = 0
    for_room: int = 0
    """How many of the revisions up to ``compact_to`` must go only because free space is low."""


class DiskSpace:
    """Tracks a node's free disk space. Only ``measure`` and ``survey`` may run outside the event loop."""

    def __init__(
        self,
        env: Environment,
        care: DiskRepair,
        core: Paxos,
        space: Space,
        leader_state: LeaderState,
        writer: Writer,
        history: AutoCompactor,
        catch_up: CatchUp,
        disk_free: Callable[[], int | None],
    ) -> None:
        """``disk_free``: overrides the storage's own measurement of free bytes, unless it returns None."""
        self._config = env.config
        self._reserve = env.config.limits.disk_reserve_bytes
        self._storage = env.storage
        self._disk = env.disk
        self._clock = env.clock
        self._disk_repair = care
        self._core = core
        self._space = space
        self._leader_state = leader_state
        self._writer = writer
        self._compactor = history
        self._catch_up = catch_up
        self._disk_free = disk_free
        self._counters = env.counters
        self.resting = RestPolicy(env, core, writer, catch_up)
        self._allowance = Allowance(space, env.config.workload, self._reserve)
        self._logged_at_measurement = 0
        self._full_since = inf
        self._moved_at_renewal = (space.compacted, 0)
        self.size_bytes = 0
        """Size of the data on disk, as last measured."""
        self.surveyed = DiskUsage()
        self.record_measurement(*self.measure())

    # -- measuring --------------------------------------------------------------------

    def is_measurement_due(self, now: float) -> bool:
        """Return whether to measure free space: periodically, and after heavy writing, because a fast journal
        writes more than ``disk_reserve_bytes`` in a second."""
        logged = self._taken_bytes - self._logged_at_measurement
        return self._disk_repair.is_space_due(now) or logged * LOGGED_PARTS > self._reserve

    def begin_measurement(self) -> None:
        self._logged_at_measurement = self._taken_bytes

    @property
    def _taken_bytes(self) -> int:
        fetched = 0 if self.free_bytes is None else self._counters.snapshot_received_bytes
        return self._writer.logged_bytes + fetched

    def measure(self) -> tuple[int | None, int]:
        """Return the free bytes, if known, and the size of the data."""
        free = self._disk_free()
        if free is None:
            free = self._disk.adjust_ballast(self._reserve) if self._disk else self._storage.free_bytes()
        return free, self._storage.size_bytes()

    def record_measurement(self, free_bytes: int | None, size_bytes: int) -> None:
        self.size_bytes = size_bytes
        self._disk_repair.watch_space(self._clock.now(), free_bytes)
        writer, compacted = self._writer, self._space.compacted
        if not self._disk_repair.is_full or compacted != self._moved_at_renewal[0]:
            self._moved_at_renewal = compacted, writer.moved_bytes
        # Always allow a few old versions: the deletions that free space are queued behind them.
        least = self._reserve // 8 - (writer.moved_bytes - self._moved_at_renewal[1])
        writer.set_space_left(
            inf if free_bytes is None else max((free_bytes - self._reserve // 2) // 2, least, 0)
        )
        self.update_core()

    def survey(self, view: Reader, disk: Disk, retention: Retention) -> DiskUsage:
        limits, capacity = self._config.limits, disk.capacity_bytes()
        try:
            state = read_state(view)
            if state is None:
                return DiskUsage(capacity)
            usage = Usage(view, disk, state)
            removed, history = tuple(usage.removed()), usage.history_bytes()
            garbage = sum(disk.bytes_in(*key_range) for key_range in removed)
            available = (capacity if self.free_bytes is None else self.free_bytes) + history + garbage
            most = history_bytes_max(retention, capacity=capacity, available=available, reserve=self._reserve)
            cut = 0 if most is None or history <= most else usage.revision_within(int(most * KEPT_FRACTION))
            share = share_bytes(retention, capacity)
            for_room = cut - (
                usage.revision_within(int(share * KEPT_FRACTION)) if cut and history > share else 0
            )
            log_bytes = min(limits.log_bytes_retained, self._reserve // 16 if self.is_low else inf)
            log_from = usage.slot_within(limits.log_slots_retained, int(log_bytes))
            rest = usage.unswept_bytes() + sum(
                disk.bytes_in(family, family_end(family)) for family in FAMILIES if family != HISTORY
            )
        except RecordDamaged:
            return DiskUsage(capacity)  # the scrub will also find the damage and trigger a repair
        return DiskUsage(capacity, history, removed, garbage, cut, log_from, max(1, rest + history), for_room)

    @property
    def free_bytes(self) -> int | None:
        """Free space on the file system, as last measured. None: unknown."""
        return self._disk_repair.free_bytes

    @property
    def snapshots_cleared(self) -> int:
        """Number of times that a fetched snapshot's temporary copy was deleted, leaving space to reclaim."""
        return self._catch_up.cleared

    @property
    def has_resting_peer(self) -> bool:
        return any(peer.rests for peer in self._core.peers_progress.values())

    @property
    def spare_bytes(self) -> float:
        """The free space beyond that at which the disk is low."""
        return inf if self.free_bytes is None else self.free_bytes - low_bytes(self._reserve)

    @property
    def is_low(self) -> bool:
        return self.spare_bytes < 0

    # -- reporting to the leader, and the leader's decisions ----------------------------

    def update_core(self) -> None:
        core, writer = self._core, self._writer
        if writer.is_holding_back and self._compactor.retention.disk_percent:
            compact_to: int = self._space.revision
        elif self.is_low or core.known_chosen - self._space.applied <= READY_LAG_SLOTS_MAX:
            compact_to = self.surveyed.compact_to
        else:
            compact_to = 0  # this node lags, so its retention policy may be outdated
        writer.pauses_moves = self._is_disk_behind()
        state = core.disk_state._replace(
            disk_is_behind=writer.pauses_moves or writer.is_filling_up,
            full=self._disk_repair.is_full or writer.is_holding_back or self.resting.lacks_room_for_snapshot,
            overfull=writer.is_holding_back and writer.held_bytes > HELD_BYTES_MAX,
            compact_to=compact_to,
            for_room=max(compact_to - (self.surveyed.compact_to - self.surveyed.for_room), 0),
        )
        core.note_disk_state(state)
        now = self._clock.now()
        self.resting.update(now, self.free_bytes, self.size_bytes)
        planned = self.plan(now)
        if planned.refuses_for is None or not self._leader_state.leads:
            self._full_since = inf
        core.excuse(planned.excused, self.surveyed.snapshot_bytes if self._disk else self.size_bytes)

    def _is_disk_behind(self) -> bool:
        return self._disk is not None and self._disk.is_behind()

    def are_disks_behind(self, now: float) -> bool:
        """As leader, return whether the parties that write much must be slowed down."""
        core, node = self._core, self._config.node
        peers = core.peers_progress
        are_behind = {peer: peers[peer].disk_is_behind for peer in self._leader_state.alive(now)}
        return must_slow(node, are_behind | {node: core.disk_state.disk_is_behind}, core.membership.voter_ids)

    def requested_compaction(self, now: float) -> int:
        """As leader, return the revision to which the members' disks need the history compacted."""
        core, compacted = self._core, self._space.compacted
        peers = core.peers_progress.values()
        if core.disk_state.compact_to <= compacted and all(peer.compact_to <= compacted for peer in peers):
            return 0
        members = self._expected(now)
        return compaction(members, core.membership.voter_ids, compacted, self._plan_with(members))

    def needs_space(self, now: float) -> bool:
        """Return whether full disks block offers until a compaction, even if briefly down nodes return."""
        return self.plan(now).needs_space and self._plan_with(self._expected(now)).needs_space

    def _expected(self, now: float) -> dict[NodeId, PeerProgress]:
        """Return live and recently seen members. Compaction is irreversible, and most absent nodes return."""
        absence_s = ABSENCE_WHEN_FULL_S if self.plan(now).needs_space else ABSENCE_S
        peers = self._core.peers_progress.items()
        return {node: peer for node, peer in peers if now - peer.last_heard < absence_s} | self._alive(now)

    def _alive(self, now: float) -> dict[NodeId, PeerProgress]:
        disk, progress = self._core.disk_state, self._core.peers_progress
        own = PeerProgress(self._core.chosen, now, disk.full, disk.compact_to, for_room=disk.for_room)
        return {**{peer: progress[peer] for peer in self._leader_state.alive(now)}, self._config.node: own}

    def plan(self, now: float) -> Plan:
        """Return the leader's response to full disks. A non-leader knows only about its own disk."""
        return self._plan_with(self._alive(now)) if self._core.has_full_disk else Plan()

    def _plan_with(self, members: dict[NodeId, PeerProgress]) -> Plan:
        config = self._config
        return plan(
            config.node, members, self._core.membership.voter_ids, config.paxos.accept_ahead_slots_max
        )

    def full(self, now: float) -> SpaceFull | None:
        """Return the error for offers that add data if a full disk makes the leader refuse them, or None."""
        node = self.plan(now).refuses_for
        if node is None:
            return None
        return SpaceFull(
            node, self._disk_repair.free_bytes if node == self._config.node else None, self._reserve
        )

    def refusal(self, batch: RawBatch, now: float) -> JournalError | None:
        """As leader, return the error if disk space does not allow ``batch``; otherwise None."""
        full = self.full(now) if self._core.has_full_disk else None
        if full is None:
            self._full_since = inf
            return None
        if self._full_since == inf:
            self._full_since = now
            self._allowance.renew()
        if self._allowance.admits(batch, deletes=not self._is_overfull(now)):
            return None
        is_temporary = self._compactor.retention.disk_percent or self.plan(now).is_temporary
        if (
            self._compactor.retention.disk_percent
            and self.plan(now).needs_space
            and not self.needs_space(now)
        ):
            self._full_since = now  # compaction has not begun: it waits for an absent node
        if is_temporary and now - self._full_since < RETRYABLE_FOR_S:
            return Overloaded("disk_reserve_bytes", self._reserve, RETRY_AFTER_MS)
        return full

    def _is_overfull(self, now: float) -> bool:
        progress = self._core.peers_progress
        alive = self._leader_state.alive(now).difference(self.plan(now).excused)
        return self._core.disk_state.overfull or any(progress[node].overfull for node in alive)

    # -- monitoring -------------------------------------------------------------------

    def unbounded_text(self) -> str:
        """Return the alarm if all history is kept because the retention is malformed or unset; else empty."""
        retention, survey = self._compactor.retention, self.surveyed
        if self._compactor.error:
            return f"all history is kept, because {self._compactor.error}: {SET_COMMAND} replaces it"
        is_large = survey.history_bytes * 100 > survey.capacity_bytes * DISK_PERCENT
        if retention.is_chosen or not (is_large or (self.is_low and survey.history_bytes)):
            return ""
        return f"all history is kept, and takes {survey.history_bytes >> 20} MiB: {SET_COMMAND} bounds it"
