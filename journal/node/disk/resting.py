"""Decides when a node with a full disk stops storing entries (*rests*) and resumes. See ``full_disks``."""

from math import inf
from typing import Final

from journal.node.config import Environment
from journal.node.disk.full_disks import EMERGENCY_FRACTION, EXCUSE_TIMEOUTS, is_spent, snapshot_makes_room
from journal.node.disk.writer import Writer
from journal.paxos.config import Role
from journal.paxos.core import Paxos
from journal.paxos.quorum import is_blocking
from journal.snapshots.catchup import CatchUp

UNSTORED_BYTES_MAX: Final = 256 * 1024 * 1024
"""While a deletion does not fit on disk, all later fold results stay in memory (``Writer``). After this many
bytes of them, the node stops storing entries if the quorum can do without it."""
SNAPSHOT_RETRY_TIMEOUTS: Final = 10
"""Election timeouts between attempts to fetch a snapshot onto a full disk."""


class RestPolicy:
    """Decides when a node with a full disk *rests*: stops storing entries and fetching snapshots."""

    def __init__(self, env: Environment, core: Paxos, writer: Writer, catch_up: CatchUp) -> None:
        self._config = env.config
        self._reserve = env.config.limits.disk_reserve_bytes
        self._log = env.log
        self._core = core
        self._writer = writer
        self._catch_up = catch_up
        self._is_spent = False
        self._unstored_from = inf
        self._is_making_room = False
        self._snapshot_at = -inf
        self.lacks_room_for_snapshot = False
        """True after abandoning a snapshot fetch for lack of space. That freed space, but the node counts as
        full until the snapshot fits; otherwise it would fill its disk repeatedly."""

    def is_excused(self, now: float) -> bool:
        """Return whether the leader has recently announced that this node need not store entries."""
        core = self._core
        if core.role is not Role.FOLLOWER or is_blocking({self._config.node}, core.membership.voter_ids):
            return False
        return now - core.excused_at < EXCUSE_TIMEOUTS * self._config.paxos.election_timeout_s

    def update(self, now: float, free_bytes: int | None, size_bytes: int) -> None:
        core = self._core
        self._is_spent = is_spent(free_bytes, self._reserve, was_spent=self._is_spent)
        is_nearly_out_of_space = free_bytes is not None and free_bytes < self._reserve * EMERGENCY_FRACTION
        is_far_behind = core.known_chosen - core.chosen > self._config.paxos.accept_ahead_slots_max
        if self.lacks_room_for_snapshot and now >= self._snapshot_at:
            left = None if free_bytes is None else free_bytes - core.leader_snapshot_bytes
            self.lacks_room_for_snapshot = self.is_excused(now) and is_spent(
                left, self._reserve, was_spent=True
            )
        lacks_room = self._holds_too_much() or self._is_spent or self.lacks_room_for_snapshot
        rests = lacks_room and self.is_excused(now)
        rests = rests or (is_nearly_out_of_space and is_far_behind and core.role is Role.FOLLOWER)
        if rests and not core.disk_state.rests:
            self._log.error("disk.resting", slot=core.chosen, action="no entry is stored until there is room")
        elif core.disk_state.rests and not rests:
            self._log.info("disk.following", slot=core.chosen, behind=core.known_chosen - core.chosen)
        core.note_disk_state(core.disk_state._replace(rests=rests))
        if self._catch_up.is_idle or not rests or is_nearly_out_of_space:
            self._is_making_room = False
        if rests and free_bytes is not None and not self._is_making_room:
            self._make_room(now, free_bytes, size_bytes)
        self._catch_up.is_paused = (rests or self.lacks_room_for_snapshot) and not self._is_making_room
        if self._catch_up.is_paused and self._catch_up.is_fetching:
            self.lacks_room_for_snapshot = True
            self._delay_snapshots(now)

    def _delay_snapshots(self, now: float) -> None:
        self._snapshot_at = now + SNAPSHOT_RETRY_TIMEOUTS * self._config.paxos.election_timeout_s

    def _holds_too_much(self) -> bool:
        writer = self._writer
        taken = writer.logged_bytes + writer.held_bytes
        self._unstored_from = min(self._unstored_from, taken) if writer.is_holding_back else inf
        return taken - self._unstored_from > UNSTORED_BYTES_MAX

    def _make_room(self, now: float, free_bytes: int, size_bytes: int) -> None:
        core = self._core
        if core.leader is None or core.known_chosen == core.chosen or now < self._snapshot_at:
            return
        sizes = {"free_bytes": free_bytes, "size_bytes": size_bytes, "reserve_bytes": self._reserve}
        if snapshot_makes_room(core.leader_snapshot_bytes, **sizes):
            self._delay_snapshots(now)
            self.lacks_room_for_snapshot = False
            self._is_making_room, self._catch_up.is_paused = True, False
            self._catch_up.fetch_from(core.leader, now)
