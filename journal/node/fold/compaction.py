"""Automatic compaction: tracks the retention policy and, as leader, proposes compactions.

The leader enforces the limits on age and revision count. Disks differ, so each node checks the size limit
itself, and requests a compaction in its heartbeat replies if its history is too large (``DiskSpace``).
"""

from collections.abc import Callable
from typing import Final

from journal.errors import JournalError, Overloaded, RecordDamaged
from journal.intake.admission import Admission
from journal.intake.gate import unpack_batch
from journal.model import retention
from journal.model.clocks import Bounds
from journal.model.retention import Retention
from journal.node.config import Environment
from journal.node.fold.retention import HistoryAges, expired, sample_times
from journal.node.requests.commands import CommandReply
from journal.offers import Offer, Put, pack_nameless
from journal.space import Space
from journal.storage import Reader
from journal.types import Revision

INTERVAL_S: Final = 1.0
"""Minimum interval between compactions by age or revision count."""
DEFAULTS_LABEL: Final = "bound the history"


class AutoCompactor:
    """Tracks the retention policy and the ages of revisions, and proposes compactions as leader."""

    def __init__(self, env: Environment, space: Space, admission: Admission) -> None:
        self._config = env.config
        self._log = env.log
        self._space = space
        self._admission = admission
        self._ages = HistoryAges(env.clock.now(), env.clock.wall_ms() / 1000)
        self._started_at_slot = space.applied
        self._has_past_ages = not space.applied
        self._is_proposing = False
        self._next_at = 0.0
        self._read_at = -1
        self._record: bytes | None = None
        self._retention = self._in_force(None)
        self.error = ""
        """Error message if the retention record is malformed. All history is kept until it is replaced."""

    @property
    def retention(self) -> Retention:
        space = self._space
        if space.revision != self._read_at:
            try:
                stored = space.get(retention.KEY)
            except RecordDamaged:
                return Retention()  # the fold or the scrub will also hit the damage and trigger a repair
            self._read_at = space.revision
            record = None if stored is None else stored.value
            if record != self._record:
                self._take(record)
        return self._retention

    def _take(self, record: bytes | None) -> None:
        self._record = record
        try:
            self._retention, self.error = self._in_force(record), ""
        except ValueError as error:
            self._retention, self.error = Retention(), f"{retention.KEY.decode()} is malformed: {error}"
            self._log.error("retention.malformed", reason=self.error)
        else:
            self._log.info("retention", keeps=str(self._retention))

    def _in_force(self, record: bytes | None) -> Retention:
        config = self._config
        hours = config.retain_s / 3600
        return retention.effective_retention(record, node_hours=hours, node_revisions=config.retain_revisions)

    def lead(self) -> None:
        """On election, give an empty journal the default retention, ahead of any client's offer."""
        if not self._config.bounds_history or self._space.revision:
            return
        # This node may not have folded all that was chosen: the condition holds only in an empty journal.
        put = Put(retention.KEY, retention.DEFAULTS)
        offer = Offer((put,), ranges=((b"", b""),), at=0, label=DEFAULTS_LABEL)
        try:
            self._admission.submit(unpack_batch(pack_nameless([offer], 0), self._config.limits), _ignore)
        except Overloaded:
            pass  # `synod status` says that the history is not bounded

    # -- ages -------------------------------------------------------------------------

    @property
    def needs_past_ages(self) -> bool:
        """True if retention is by age, and the ages of revisions from before startup are not loaded yet."""
        return not self._has_past_ages and bool(self._retention.hours)

    def sample(self, view: Reader) -> list[tuple[int, int]]:
        """Read the log timestamps that ``load_past`` needs. May run in another thread."""
        try:
            return sample_times(view, self._started_at_slot)
        except RecordDamaged:
            return []  # keeps history longer, as if all of it dated from startup

    def load_past(self, samples: list[tuple[int, int]]) -> None:
        self._has_past_ages = True
        self._ages.load_past(samples)

    def note_time(self, bounds: Bounds) -> None:
        """Take note of the time of day by a majority of the voters."""
        self._ages.note_time(bounds, self._space.revision)

    # -- compaction -------------------------------------------------------------------

    def unread_after(self) -> int:
        """Return the last revision that all known readers of the history, such as event rules, have read."""
        unread = self._config.workload.unread_after(self._space)
        return self._space.revision if unread is None else unread

    def tick(self, now: float) -> None:
        self._ages.note(now, self._space.revision)

    def propose(
        self, now: float, compact: Callable[[Revision, CommandReply], None], *, asked: int, is_full: bool
    ) -> None:
        """As leader, propose a compaction if one is due. ``asked``: the revision that the members' disks
        require. Lagging readers delay compaction by age or count, unless a disk is full."""
        space = self._space
        if self._is_proposing:
            return
        # A lagging node's request may be based on an outdated retention policy.
        target = min(asked, space.revision) if asked > space.compacted and self.retention.disk_percent else 0
        if now >= self._next_at:
            self._next_at = now + INTERVAL_S
            old = expired(self.retention, self._ages, now, space.revision, space.compacted)
            target = max(target, min(old, self.unread_after()) if old and not is_full else old)
        if target > space.compacted:
            self._is_proposing = True
            compact(Revision(target), self._proposed)

    def _proposed(self, _result: Revision | JournalError) -> None:
        self._is_proposing = False


def _ignore(_result: object) -> None:
    """Discard the verdict of the offer that sets the default retention: a new leader offers it again."""
