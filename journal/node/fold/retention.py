"""Computes how much history exceeds the retention limits on age, count and size. PURE.

A revision must be old by two measures. By a majority of the voters' wall clocks, so that no minority can
delete history. And by this node's monotonic clock, so that neither can a jump of all wall clocks while it
runs. Revisions from before startup are dated by the log's timestamps.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from math import inf
from typing import Final

from journal.entries import KIND_OFFERS, kind_of, time_ms_of
from journal.model.clocks import Bounds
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
STARTUP_WAIT_S_MAX: Final = 3 * 3_600
"""The longest that a node runs before it compacts by age. One that restarts daily must get to it too."""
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

    def add_earlier(self, samples: Sequence[tuple[float, int]]) -> None:
        """Add (time, revision) of revisions before those noted so far, in order. None of them is taken to be
        older than the one before it, or younger than the first that was noted."""
        times = accumulate((time for time, _revision in samples), max)
        first = self._samples[0][0] if self._samples else inf
        self._samples[:0] = [
            (min(time, first), revision) for time, (_, revision) in zip(times, samples, strict=True)
        ]

    def step_back(self, now: float) -> None:
        """Date the revisions that a clock has put into the future at ``now``."""
        index = bisect_right(self._samples, now, key=lambda note: note[0])
        if index < len(self._samples):
            self._samples[index:] = [(now, self._samples[-1][1])]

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


class HistoryAges:
    """The ages of revisions by this node's monotonic clock, and by the voters' wall clocks."""

    def __init__(self, started: float, started_wall_s: float) -> None:
        self._started, self._started_wall_s = started, started_wall_s
        self._by_uptime, self._by_voters = RevisionAges(), RevisionAges()
        self._reached_s = -inf
        """A time of day that a majority of the voters has reached."""

    def note(self, now: float, revision: int) -> None:
        """Record that the journal is at ``revision`` at the monotonic time ``now``. Call it on every tick."""
        self._by_uptime.note(now, revision)

    def note_time(self, bounds: Bounds, revision: int) -> None:
        """Record that the journal is at ``revision``, and the time by a majority of the voters."""
        self._reached_s = bounds.earliest
        self._by_voters.step_back(bounds.latest)
        self._by_voters.note(bounds.latest, revision)

    def load_past(self, samples: Sequence[tuple[int, int]]) -> None:
        """Add the log's samples for the time before startup: (wall clock in ms, revision), in order."""
        dated = [(time_ms / 1000, revision) for time_ms, revision in samples]
        if dated:
            self._by_voters.add_earlier(dated)
            last = min(dated[-1][0], self._started_wall_s)  # the time since then does not count as uptime
            self._by_uptime.add_earlier(
                [(self._started - max(0, last - time), revision) for time, revision in dated]
            )

    def older_than(self, age_s: float, now: float) -> int:
        """Return a revision that is at least ``age_s`` old; 0 if none is known.

        None is at first: if all clocks were wrong at startup, there is time to correct them.
        """
        if now - self._started < min(age_s / PRECISION, STARTUP_WAIT_S_MAX):
            return 0
        return min(
            self._by_uptime.revision_at(now - age_s), self._by_voters.revision_at(self._reached_s - age_s)
        )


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


def expired(retention: Retention, ages: HistoryAges, now: float, revision: int, compacted: int) -> int:
    """Return the revision to compact to under the age and count limits; 0 if no compaction is due."""
    targets = []
    if retention.revisions:
        targets.append(revision - retention.revisions)
    if retention.hours:
        targets.append(ages.older_than(retention.hours * 3600, now))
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
