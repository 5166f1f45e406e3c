"""Computes how much history exceeds the retention limits on age, count and size. PURE.

Ages come from the node's monotonic clock, so a jump of the wall clock while it runs deletes nothing. Only
revisions from before startup are dated by the log's timestamps, relative to the last of those.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

from journal.entries import KIND_OFFERS, kind_of, time_ms_of
from journal.model.retention import Retention
from journal.storage import Reader
from journal.storage.log import read_value, trimmed_slot
from journal.storage.sizing import low_bytes
from journal.storage.usage import revision_after
from journal.types import Slot

NOTE_INTERVAL_S: Final = 0.25
NOTES_MAX: Final = 2_048
PRECISION: Final = 32
"""Revision ages are sampled, so history may be kept up to 1/N longer than the configured age."""
SAMPLES: Final = 64
"""Number of log entries read to date the revisions from before startup."""
SLACK: Final = 16
"""Compaction waits until expired revisions number 1/N of the retained ones, so it does not run per commit."""


class RevisionAges:
    """Maps past times to revisions, for retention by age. Its samples are thinned out as they age."""

    def __init__(self) -> None:
        self._samples: list[tuple[float, int]] = []

    def note(self, now: float, revision: int) -> None:
        """Record that the journal is at ``revision`` at time ``now``. Call it on every tick."""
        notes = self._samples
        if not notes or (revision > notes[-1][1] and now - notes[-1][0] >= NOTE_INTERVAL_S):
            notes.append((now, revision))
            if len(notes) > NOTES_MAX:
                self._thin(now)

    def load_past(self, samples: Sequence[tuple[int, int]], started: float, started_wall_ms: int) -> None:
        """Add the log's samples for the time before ``started``: (wall clock in ms, revision), in order."""
        times = list(accumulate((time_ms for time_ms, _revision in samples), max))
        if times:
            last = min(samples[-1][0], started_wall_ms)
            earlier = [
                (started - max(0, last - time_ms) / 1000, revision)
                for time_ms, (_, revision) in zip(times, samples, strict=True)
            ]
            self._samples[:0] = earlier

    def revision_at(self, time: float) -> int:
        """Return a revision that the journal had reached at ``time``; 0 if none is known."""
        index = bisect_right(self._samples, time, key=lambda note: note[0])
        return self._samples[index - 1][1] if index else 0

    def _thin(self, now: float) -> None:
        kept = self._samples[:1]
        for note, (following, _revision) in zip(self._samples[1:], self._samples[2:], strict=False):
            if following - kept[-1][0] > (now - following) / PRECISION:
                kept.append(note)
        self._samples = [*kept, self._samples[-1]]


def sample_times(view: Reader, last: Slot) -> list[tuple[int, int]]:
    """Return (wall clock in ms, revision) of entries spread up to slot ``last``. Raises ``RecordDamaged``."""
    slots = range(trimmed_slot(view) + 1, last + 1)
    step = max(1, len(slots) // SAMPLES)
    samples = []
    for end in range(len(slots), 0, -step):
        for slot in reversed(slots[max(0, end - min(step, SAMPLES)) : end]):
            entry = read_value(view, Slot(slot))
            if kind_of(entry) == KIND_OFFERS:  # other entries carry no time
                samples.append((time_ms_of(entry), revision_after(view, slot)))
                break
    return samples[::-1]


def expired(retention: Retention, ages: RevisionAges, now: float, revision: int, compacted: int) -> int:
    """Return the revision to compact to under the age and count limits; 0 if no compaction is due."""
    targets = []
    if retention.revisions:
        targets.append(revision - retention.revisions)
    if retention.hours:
        targets.append(ages.revision_at(now - retention.hours * 3600))
    target = min(targets, default=0)
    return target if target > compacted + retention.revisions // SLACK else 0


def share_bytes(retention: Retention, capacity: int) -> int:
    return int(capacity * retention.disk_percent / 100)


def history_bytes_max(retention: Retention, *, capacity: int, available: int, reserve: int) -> int | None:
    """Return the history's size limit, or None: its percentage of the disk, or less if other files leave too
    little, so that it shrinks before writes are refused. ``available``: free space plus history size."""
    if not retention.disk_percent:
        return None
    return min(share_bytes(retention, capacity), max(available - low_bytes(reserve), reserve // 16))
