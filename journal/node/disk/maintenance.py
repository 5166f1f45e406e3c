"""Background maintenance: scrubbing (``DiskRepair``), space measurement (``DiskSpace``) and compaction.

Compacted records are deleted in small steps between other work; ``reclaim`` then frees their disk space. The
index of live keys and the summaries of the log are built in such steps too.
"""

from collections.abc import Callable
from contextlib import closing
from functools import partial

import trio

from journal.node.config import Environment
from journal.node.disk.capacity import DiskSpace
from journal.node.disk.reclaim import Reclaimer
from journal.node.disk.snapshots import SnapshotHost
from journal.node.disk.writer import Writer
from journal.node.fold.compaction import AutoCompactor
from journal.node.fold.summarizer import Summarizer
from journal.node.fold.tails import TailHub
from journal.node.membership.leader_state import LeaderState
from journal.node.requests.commands import CommandReply
from journal.paxos.core import Paxos
from journal.paxos.messages import Envelope
from journal.repair.disk_repair import DiskRepair
from journal.space import Space
from journal.space.live import LiveKeys
from journal.storage import Write
from journal.types import Revision, Slot

COMPACT_RECORDS_PER_STEP = 200
COMPACT_STEPS_PER_TURN = 5
SURVEY_QUIET_BYTES = 1024 * 1024
"""A node that logs at most this between two disk measurements is idle, and reclaims even a little garbage."""
QUIET_BYTES = 16 * 1024
"""A node that logs at most this per tick is idle, and copies values held only in the log to the key space, so
that the log can be trimmed. Under load that waits: most values are overwritten before it is necessary."""
COMPACT_TURN_S = 0.001
"""Time budget per tick for deleting compacted records. Deletion thus takes at most 4% of the loop's time, and
removes up to 40,000 records a second on an otherwise idle machine."""
INDEX_STEPS_PER_TURN = 100
INDEX_TURN_S = 0.01
"""Time budget per tick for the index of live keys. It is larger, because reads are slow meanwhile."""
SUMMARY_STEPS_PER_TURN = 100
SUMMARY_TURN_S = 0.005
"""Time budget per tick for summaries. Only a backlog needs all of it."""
SUMMARY_BACKLOG_SLOTS = 4_096
"""With more slots than this to summarize, even an idle node uses every tick for them, and logs it."""
COPY_ROUND_S = 2.0
"""A span of that index is copied (``space.copies``) at most once in this time, however often it changes."""
COPY_BYTES_PER_S = 4 * 1024 * 1024
COPIES_FREE_DIVISOR = 16
"""The copies take at most 1/N of the spare disk space that there would be without them."""


class Maintenance:
    """Scrubs a node's disk, measures its free space, and deletes compacted data."""

    def __init__(
        self,
        env: Environment,
        care: DiskRepair,
        core: Paxos,
        space: Space,
        leader_state: LeaderState,
        writer: Writer,
        snapshots: SnapshotHost,
        history: AutoCompactor,
        disk_space: DiskSpace,
        folded_log: TailHub,
    ) -> None:
        config = env.config
        self._config = config
        self._storage = env.storage
        self._disk_repair = care
        self._core = core
        self._space = space
        self._leader_state = leader_state
        self._writer = writer
        self._snapshots = snapshots
        self._clock = env.clock
        self._disk = env.disk
        self._compactor = history
        self._disk_space = disk_space
        self._reclaimer = None if env.disk is None else Reclaimer(env, env.disk, disk_space, writer, space)
        self._is_due = trio.Event()
        self._logged_at_survey = 0
        self._is_trimming = False
        self._deleted_at_batch = 0
        self._logged_at_tick = 0
        self._log = env.log
        self._loaded_index: LiveKeys | None = None
        self._building_since: float | None = None
        self._folded_log = folded_log
        folded_log.summaries.on_damage = care.notice
        self._summarizer = Summarizer(space, folded_log)
        self._summarizing_since: float | None = None
        self._copy_at = self._copy_round_at = 0.0
        self._copies_left = 0  # in this round

    # -- the disk ---------------------------------------------------------------------

    def check_disk(self, now: float, *, is_silent: bool) -> list[Envelope]:
        """Repair damage, schedule scrubs and space measurements, and return repair requests for peers, unless
        ``is_silent`` (the node may no longer send). Raises ``RecordDamaged`` if the node must stop."""
        disk_repair, core = self._disk_repair, self._core
        installing = self._snapshots.catch_up.is_installing
        self._writer.log(disk_repair.tick(now, core, self._space))
        if disk_repair.failure is not None:
            raise disk_repair.failure
        requests: list[Envelope] = []
        if disk_repair.repair.damaged and not is_silent:
            requests = disk_repair.ask(now, core.membership.nodes)
        self._compactor.tick(now)
        self._disk_space.update_core()
        if self._disk_space.is_measurement_due(now) or (disk_repair.is_scrub_due(now) and not installing):
            self._is_due.set()
        return requests

    async def run(self) -> None:
        """Measure and scrub the disk when due, outside the loop, because the file system may be slow."""
        async with trio.open_nursery() as nursery:
            if self._reclaimer is not None:
                nursery.start_soon(self._reclaimer.run)
            await self._measure_and_scrub()

    async def _measure_and_scrub(self) -> None:
        disk_repair, storage = self._disk_repair, self._storage
        while True:
            await self._is_due.wait()
            self._is_due = trio.Event()
            if self._disk_space.is_measurement_due(self._clock.now()):
                await self._measure()
            catch_up = self._snapshots.catch_up
            if disk_repair.is_scrub_due(self._clock.now()) and not catch_up.is_installing:
                # Open the view now: a moment later a snapshot may have partly replaced the key space.
                with closing(storage.view()) as view:
                    damaged = await storage.aside(partial(disk_repair.scrub_step, view))
                now, damaged = self._clock.now(), [] if catch_up.is_installing else damaged
                self._writer.space(disk_repair.scrubbed(damaged, self._disk_space.size_bytes, now), now)
                if disk_repair.is_scrub_due(now):  # a large store needs several steps in a tick
                    self._is_due.set()

    async def _measure(self) -> None:
        storage, disk_space, compactor = self._storage, self._disk_space, self._compactor
        disk_space.begin_measurement()
        disk_space.record_measurement(*await storage.aside(disk_space.measure))
        if self._snapshots.catch_up.is_installing:
            return
        retention = compactor.retention
        if self._disk is None and not compactor.needs_past_ages:
            return
        with closing(storage.view()) as view:
            if compactor.needs_past_ages:
                compactor.load_past(await storage.aside(partial(compactor.sample, view)))
            if self._disk is not None:
                disk_space.surveyed = await storage.aside(
                    partial(disk_space.survey, view, self._disk, retention)
                )
                disk_space.update_core()
        if self._reclaimer is not None and self._snapshots.catch_up.is_idle:
            logged, self._logged_at_survey = self._logged_at_survey, self._writer.logged_bytes
            is_quiet = self._logged_at_survey - logged <= SURVEY_QUIET_BYTES and not self.is_compacting
            self._reclaimer.surveyed(is_quiet=is_quiet)

    # -- compaction -------------------------------------------------------------------

    def propose_compaction(
        self, now: float, compact: Callable[[Revision, CommandReply], None], *, may_propose: bool
    ) -> None:
        """As leader, propose a compaction of the history that exceeds the retention limits."""
        if may_propose and self._leader_state.leads:
            disk_space = self._disk_space
            asked, is_full = disk_space.requested_compaction(now), disk_space.needs_space(now)
            self._compactor.propose(now, compact, asked=asked, is_full=is_full)

    def advance(self, now: float) -> None:
        """Delete a bounded amount of compacted history and of log entries that are no longer needed, and
        advance the index of live keys and the summaries."""
        is_quiet = self._writer.logged_bytes - self._logged_at_tick <= QUIET_BYTES or self._disk_space.is_low
        self._logged_at_tick = self._writer.logged_bytes
        if self._writer.is_holding_back:
            return
        if self._space.versions.live is not self._loaded_index:
            self._note_loaded(now)
        self._index(now)
        self._summarize(now)
        if self._writer.space_writes and self._writer.batches == self._deleted_at_batch:
            return  # the previous deletions have not been submitted to the disk yet
        self._copy_spans(now)
        self._deleted_at_batch, began = self._writer.batches, self._clock.now()
        for _ in range(COMPACT_STEPS_PER_TURN):
            removed = self._space.compact_step(COMPACT_RECORDS_PER_STEP, settles=is_quiet)
            self._writer.space(removed, now)
            if not removed or self._clock.now() - began > COMPACT_TURN_S:
                break
        if is_quiet and not self._disk_space.is_low:  # this takes space, and lets nothing be trimmed
            self._writer.space(self._space.shorten_replay(COMPACT_RECORDS_PER_STEP), now)
        trimmed = self._trim_step()
        self._writer.space(trimmed, now)
        self._is_trimming = bool(trimmed)

    def _note_loaded(self, now: float) -> None:
        """Begin anew with the key space that a start or a snapshot has loaded. Log only the build of the
        index that this leaves to do, not the small ones that deletions cause all the time."""
        self._loaded_index = self._space.versions.live
        self._summarizer = Summarizer(self._space, self._folded_log)
        if self._loaded_index.needs_reindex:
            self._building_since = now
            self._log.info("index.building", effect="range reads pay for deleted keys until it is built")

    def _index(self, now: float) -> None:
        index, began = self._space.versions.live, self._clock.now()
        for _ in range(INDEX_STEPS_PER_TURN):
            if not self._space.is_indexing or self._clock.now() - began > INDEX_TURN_S:
                break
            self._writer.space(self._space.index_step(), now)
        if self._building_since is not None and not index.needs_reindex:
            self._log.info("index.built", seconds=round(now - self._building_since, 1))
            self._building_since = None

    @property
    def _has_room_for_summaries(self) -> bool:
        """False shortly before the disk is low, because a low disk forces a compaction."""
        return self._disk_space.spare_bytes > self._config.limits.disk_reserve_bytes // 4

    def _summarize(self, now: float) -> None:
        while lost := self._disk_repair.lost_summaries:
            self._writer.space(self._summarizer.rewind(lost.pop()), now)
        if not self._has_room_for_summaries:
            return
        summarizer, flushed, began = self._summarizer, self._writer.flushed, self._clock.now()
        if self._summarizing_since is None and (slots := summarizer.lag(flushed)) > SUMMARY_BACKLOG_SLOTS:
            self._summarizing_since = now
            self._log.info("summaries.building", slots=slots, effect="filtered readers catch up more slowly")
        for _ in range(SUMMARY_STEPS_PER_TURN):
            if not summarizer.is_due(flushed) or self._clock.now() - began > SUMMARY_TURN_S:
                break
            self._writer.space(summarizer.step(flushed), now)
        if self._summarizing_since is not None and not summarizer.is_due(flushed):
            self._log.info("summaries.built", seconds=round(now - self._summarizing_since, 1))
            self._summarizing_since = None

    def _copy_spans(self, now: float) -> None:
        """Renew the copies of the index's spans, or drop some if disk space has shrunk."""
        index, began = self._space.versions.live, self._clock.now()
        if now >= self._copy_round_at and not self._copies_left:
            self._copy_round_at, self._copies_left = now + COPY_ROUND_S, len(index.copies.waiting)
        bytes_max = max(0, self._disk_space.spare_bytes + index.copies.size) / COPIES_FREE_DIVISOR
        if index.copies.size > bytes_max:
            self._writer.space(self._space.drop_copies(bytes_max), now)
        if index.needs_reindex:
            return
        self._copy_at = max(self._copy_at, now - self._config.tick_interval_s)
        while self._copies_left and self._copy_at <= now and self._clock.now() - began <= COMPACT_TURN_S:
            writes, size = self._space.copy_step(bytes_max)
            self._writer.space(writes, now)
            self._copies_left -= 1
            self._copy_at += size / COPY_BYTES_PER_S

    @property
    def is_compacting(self) -> bool:
        """True while compacted history or unneeded log entries are being deleted, live keys indexed, or a
        backlog summarized."""
        is_summarizing = self._summarizing_since is not None and self._has_room_for_summaries
        has_work = self._is_trimming or self._space.is_compacting or self._space.is_indexing or is_summarizing
        return has_work and not self._writer.is_holding_back

    def _trim_step(self) -> list[Write]:
        """Return deletions for a few log slots that are folded, stored, compacted and not kept for peers."""
        limits = self._config.limits
        retained = self._space.slots.retained_from(limits.log_slots_retained, limits.log_bytes_retained)
        keep_from = min(self._writer.flushed + 1, max(retained, self._disk_space.surveyed.log_from))
        view = self._snapshots.peers_views.oldest_slot
        if view is not None:  # the peer that installs this snapshot needs the slots after it
            keep_from = min(keep_from, view + 1)
        return self._space.slots.trim_step(Slot(keep_from), limits.log_trim_step_slots)
