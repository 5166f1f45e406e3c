"""What a node does beside serving: it looks after its disk, and lets go of what is compacted.

``repair.care`` finds and repairs damage, ``room`` watches the space left, and ``history`` says what the
leader is to compact. What was compacted is removed in small steps, between other work; ``reclaim`` gives its
space back to the file system.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial

import trio

from journal.node.commands import CommandReply
from journal.node.config import Environment
from journal.node.history import History
from journal.node.reclaim import Reclaimer
from journal.node.room import Room
from journal.node.snapshots import SnapshotHost
from journal.node.standing import Standing
from journal.node.writer import Writer
from journal.paxos.core import Paxos
from journal.paxos.messages import Envelope
from journal.repair.care import DiskCare
from journal.space import Space
from journal.storage import Write
from journal.types import Revision, Slot

COMPACT_RECORDS_PER_STEP = 200
COMPACT_STEPS_PER_TURN = 5
SURVEY_QUIET_BYTES = 1024 * 1024
"""With no more logged between two looks at the disk, there is time to reclaim even a little garbage."""
QUIET_BYTES = 16 * 1024
"""With no more values logged since the tick before, there is time to store present versions that are late, so
that the log before compaction can go. Under load they wait: most are put again before they must be stored."""
COMPACT_TURN_S = 0.001
"""No further step is begun in a tick after this long. So letting go takes a twenty-fifth of the loop's time
at most, and lets go of up to 40,000 records a second where the machine has nothing else to do."""


class Upkeep:
    """Called at every tick of the node."""

    def __init__(
        self,
        env: Environment,
        care: DiskCare,
        core: Paxos,
        space: Space,
        standing: Standing,
        writer: Writer,
        snapshots: SnapshotHost,
        history: History,
        room: Room,
    ) -> None:
        config = env.config
        self._config = config
        self._storage = env.storage
        self._care = care
        self._core = core
        self._space = space
        self._standing = standing
        self._writer = writer
        self._snapshots = snapshots
        self._clock = env.clock
        self._disk = env.disk
        self._history = history
        self._room = room
        self._reclaimer = None if env.disk is None else Reclaimer(env, env.disk, room, writer)
        self._is_due = trio.Event()
        self._logged_at_survey = 0
        self._is_trimming = False
        self._let_go_at = 0
        self._logged_at_tick = 0

    # -- the disk ---------------------------------------------------------------------

    def tend_disk(self, now: float, *, is_silent: bool) -> list[Envelope]:
        """Look for damage, mend what was found, see how much space is left; return what to ask the peers.

        ``is_silent``: this node says nothing any more. Raises ``RecordDamaged`` where it cannot go on.
        """
        care, core = self._care, self._core
        installing = self._snapshots.catch_up.is_installing
        self._writer.log(care.tick(now, core, self._space))
        if care.failure is not None:
            raise care.failure
        asked: list[Envelope] = []
        if care.repair.damaged and not is_silent:
            asked = care.ask(now, core.membership.nodes)
        self._history.tick(now)
        self._room.tell_leader()
        if self._room.is_look_due(now) or (care.is_scrub_due(now) and not installing):
            self._is_due.set()
        return asked

    async def run(self) -> None:
        """Look at the disk when it is due, where it holds nobody up: a file system may take its time."""
        async with trio.open_nursery() as nursery:
            if self._reclaimer is not None:
                nursery.start_soon(self._reclaimer.run)
            await self._look_and_scrub()

    async def _look_and_scrub(self) -> None:
        care, storage = self._care, self._storage
        while True:
            await self._is_due.wait()
            self._is_due = trio.Event()
            if self._room.is_look_due(self._clock.now()):
                await self._look()
            catch_up = self._snapshots.catch_up
            if care.is_scrub_due(self._clock.now()) and not catch_up.is_installing:
                # The view is taken here: a moment later a snapshot may be half in the space's place.
                with closing(storage.view()) as view:
                    found = await storage.aside(partial(care.scrub_step, view))
                care.scrubbed([] if catch_up.is_installing else found, self._clock.now())

    async def _look(self) -> None:
        storage, room, history = self._storage, self._room, self._history
        room.begin_look()
        room.looked(*await storage.aside(room.look))
        if self._snapshots.catch_up.is_installing:
            return
        retention = history.retention
        if self._disk is None and not history.needs_recall:
            return
        with closing(storage.view()) as view:
            if history.needs_recall:
                history.recall(await storage.aside(partial(history.sample, view)))
            if self._disk is not None:
                room.surveyed = await storage.aside(partial(room.survey, view, self._disk, retention))
                room.tell_leader()
        if self._reclaimer is not None and self._snapshots.catch_up.is_idle:
            logged, self._logged_at_survey = self._logged_at_survey, self._writer.logged_bytes
            is_quiet = self._logged_at_survey - logged <= SURVEY_QUIET_BYTES and not self.is_compacting
            self._reclaimer.surveyed(is_quiet=is_quiet)

    # -- compaction -------------------------------------------------------------------

    def propose_compaction(
        self, now: float, compact: Callable[[Revision, CommandReply], None], *, may_propose: bool
    ) -> None:
        """Have the leader compact what the retention does not keep."""
        if may_propose and self._standing.leads:
            room = self._room
            asked, is_full = room.compaction_asked(now), room.needs_room(now)
            self._history.propose(now, compact, asked=asked, is_full=is_full)

    def let_go(self, now: float) -> None:
        """Remove a little of what is compacted: history, and the log from which nobody is served."""
        is_quiet = self._writer.logged_bytes - self._logged_at_tick <= QUIET_BYTES or self._room.is_low
        self._logged_at_tick = self._writer.logged_bytes
        if self._writer.is_holding_back:
            return
        if self._writer.space_writes and self._writer.batches == self._let_go_at:
            return  # what was let go of last is still on its way to the disk
        self._let_go_at, began = self._writer.batches, self._clock.now()
        for _ in range(COMPACT_STEPS_PER_TURN):
            removed = self._space.compact_step(COMPACT_RECORDS_PER_STEP, settles=is_quiet)
            self._writer.space(removed, now)
            if not removed or self._clock.now() - began > COMPACT_TURN_S:
                break
        trimmed = self._trim_step()
        self._writer.space(trimmed, now)
        self._is_trimming = bool(trimmed)

    @property
    def is_compacting(self) -> bool:
        """Whether history that is compacted, or a log from which nobody is served, is still being removed."""
        return (self._is_trimming or self._space.is_compacting) and not self._writer.is_holding_back

    def _trim_step(self) -> list[Write]:
        """Let a little of the log go: what is folded, on the disk, compacted, and needed by nobody."""
        limits = self._config.limits
        retained = self._space.slots.retained_from(limits.log_slots_retained, limits.log_bytes_retained)
        keep_from = min(self._writer.flushed + 1, max(retained, self._room.surveyed.log_from))
        view = self._snapshots.peers_views.oldest_slot
        if view is not None:  # who installs it goes on with the slots behind it
            keep_from = min(keep_from, view + 1)
        return self._space.slots.trim_step(Slot(keep_from), limits.log_trim_step_slots)
