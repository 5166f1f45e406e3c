"""Fan-out of commits to any number of tails (change streams), without a queue per tail.

A tail is a position: the last revision that it has sent. It *reads* the commits after its position and
*waits* if there are none. So a slow tail costs only its position, and memory is bounded by one shared buffer
of recent slots. A tail that falls behind that buffer is served from the log at its own pace.

Commits are identical whether they come from the buffer or from the log: ``journal.commits.commits`` builds
both from the entry and the outcome that the fold recorded for it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from journal.commits import Commit, Interest, accepted_offers, commits, outcome_head
from journal.errors import InvalidRequest, Overloaded, RecordDamaged, RevisionCompacted, RevisionInFuture
from journal.limits import Limits
from journal.node.fold.watches import Watch, Watches
from journal.paxos.messages import AcceptedValue
from journal.space import Folded, Space
from journal.storage.log import LogStore
from journal.types import Revision, Slot
from journal.util.lazy import dataclass

LABELS_MAX = 50_000
"""Size of the cache of offer labels by revision, which rejections use to name the conflicting offer."""

LABEL_WORK = 10
"""CPU cost of reading a log slot to find an offer's label, in work units; each commit in it adds 1."""

OFFERS_READ_BYTES_MAX, SLOT_READ_BYTES = 16 * 1024 * 1024, 4096
"""Limit on log bytes decoded to check one batch for reused offer ids, and the overhead charged per entry."""

SKIP_CHANGES_MAX = 64
"""A tail with a key filter skips ahead to its keys' next change, if at most about this many are unread."""


class TailChunk(NamedTuple):
    """All commits of revisions ``first`` to ``last``. If empty, ``last == first - 1``."""

    first: Revision
    last: Revision
    commits: list[Commit]


@dataclass(slots=True)
class _Recent:
    """A recently folded slot, kept in memory for tails. Its commits are built on first use."""

    slot: Slot
    first: Revision
    last: Revision
    entry: bytes
    outcome: bytes
    size: int
    """Size of the entry plus its recorded results (``outcome``): a small entry may compute large values."""
    offset: int
    """The total size of all slots given to tails so far, including this one."""
    commits: list[Commit] | None = None


class TailHub:
    """Serves a node's commits to all of its tails."""

    def __init__(self, space: Space, log: LogStore, limits: Limits) -> None:
        self._space = space
        self._log = log
        self._limits = limits
        self._recent: deque[_Recent] = deque()
        self._recent_bytes = 0
        self._flushed = space.applied
        self._labels: dict[int, str] = {}
        self._offers: tuple[int, list[Any]] = 0, []
        """Cache for ``offers_at``: the revision before the slot read last, and its accepted offers."""
        self.label_work = 0
        """Work spent since the last tick on reading offers' labels from the log (``journal.space.work``)."""
        self._waiters: dict[object, Callable[[], None]] = {}
        self._published = space.revision
        """Revision up to which the watches have been notified."""
        self.watches = Watches()
        self.mentions: dict[bytes, Callable[[], None]] = {}
        """Callbacks to run when an entry contains the given bytes anywhere, or a snapshot is installed. For
        rarely written keys: unlike a watch, this adds no per-key cost to other offers."""
        self.open = self.quiet = 0
        """Numbers of open tails, and of those in low-traffic mode (``ClientConfig.is_quiet``)."""

    @property
    def revision(self) -> Revision:
        return self._space.revision

    @property
    def is_awaited(self) -> bool:
        """True if any tail or watch reads this node's commits."""
        return bool(self.open or self._waiters or self.watches)

    @property
    def lag(self) -> int:
        """Number of revisions not yet sent to the slowest tail that is registered with ``watch``."""
        unsent = self.watches.unsent
        return 0 if unsent is None else max(0, self._space.revision + 1 - unsent)

    # -- the node's side ----------------------------------------------------------

    def publish(self, entry: AcceptedValue, folded: Folded) -> int:
        """Publish the commits of the slot just folded; return the number of tails notified."""
        if folded.revision == folded.before:
            return 0
        size = len(entry.value) + len(folded.outcome)
        self._recent.append(
            _Recent(
                folded.slot,
                Revision(folded.before + 1),
                folded.revision,
                entry.value,
                folded.outcome,
                size,
                size + (self._recent[-1].offset if self._recent else 0),
            )
        )
        self._recent_bytes += size
        self._trim()
        self._published = folded.revision
        for text, wake in self.mentions.items():
            if text in entry.value:
                wake()
        notified = self.watches.committed(folded, self._space.changed.records) if self.watches else 0
        if self._waiters:
            notified += len(self._waiters)
            self._wake_all()
        return notified

    def flushed(self, slot: Slot) -> None:
        """Record that slots up to ``slot`` are in storage, so they may leave the buffer of recent slots."""
        self._flushed = slot
        self._trim()

    def read_from(self, log: LogStore) -> None:
        """Read from ``log`` from now on, for slots that are not in the buffer of recent slots."""
        self._log = log

    def reload(self, log: LogStore) -> None:
        """Reset after a snapshot was installed. ``log`` starts after the snapshot, so tails that are behind
        it will get ``RevisionCompacted``."""
        self._log = log
        self._recent.clear()
        self._recent_bytes = 0
        self._flushed = self._space.applied
        self._labels.clear()
        for wake in self.mentions.values():
            wake()
        self.watches.note_all(Revision(self._published + 1))
        self._published = self._space.revision
        self._wake_all()

    def _wake_all(self) -> None:
        waiters = list(self._waiters.values())
        self._waiters.clear()
        for wake in waiters:
            wake()

    def _trim(self) -> None:
        recent = self._recent
        while (
            recent
            and self._recent_bytes > self._limits.tail_recent_bytes_max
            and recent[0].slot <= self._flushed
        ):
            self._recent_bytes -= recent.popleft().size

    def label_of(self, revision: Revision) -> str:
        """Return the label of the offer that created ``revision``. Empty if the log no longer has it, or if
        this tick's budget for reading labels is spent."""
        label = self._labels.get(revision)
        if label is None:
            if self.label_work >= self._limits.turn_work_max:
                return ""
            try:
                slot_commits = self.read(Revision(revision - 1), 1).commits
            except RevisionCompacted:
                slot_commits = []
            except RecordDamaged as error:  # not worth stopping the node for a label; request a repair
                self._log.on_damage(error)
                return ""
            self.label_work += LABEL_WORK + len(slot_commits)
            if len(self._labels) > LABELS_MAX:
                self._labels.clear()
            self._labels.update((commit.revision, commit.label) for commit in slot_commits)
            label = self._labels.get(revision, "")
        return label

    def offers_at(self, revisions: Iterable[int]) -> dict[int, Any]:
        """Return the raw offers that created the given revisions, if the log still has them. Raises
        ``InvalidRequest`` if reading them would block the node for too long."""
        by_revision, budget = {}, OFFERS_READ_BYTES_MAX
        for revision in sorted(revisions):
            before, offers = self._offers
            if not before < revision <= before + len(offers):
                if budget < 0:
                    why = "they were decided in too many slots to compare: resend them in smaller batches"
                    raise InvalidRequest("offers", why)
                if (stored := self._slot_of(Revision(revision))) is None:
                    continue
                budget -= len(stored[0]) + SLOT_READ_BYTES
                before, offers = self._offers = outcome_head(stored[1]).before, accepted_offers(*stored)
            by_revision[revision] = offers[revision - before - 1]
        return by_revision

    def _slot_of(self, revision: Revision) -> tuple[bytes, bytes] | None:
        """Return the log entry that created ``revision`` and its recorded results; None if unavailable."""
        if self._recent and self._recent[0].first <= revision:
            recent = self._recent[self._position_of(revision)]
            return recent.entry, recent.outcome
        if revision <= self._space.slots.oldest_tail:
            return None
        try:
            slot = self._space.slots.of_revision(revision)
            entries, outcome = self._log.read(slot, slot, 1), self._space.slots.outcome(slot)
        except RecordDamaged as error:
            self._log.on_damage(error)
            return None
        return (entries[0].value, outcome) if entries and outcome is not None else None

    # -- a tail's side --------------------------------------------------------------

    def opened(self, *, is_quiet: bool = False) -> None:
        """Count a newly opened tail. Raises ``Overloaded`` past ``tails_max``."""
        if self.open >= self._limits.tails_max:
            raise Overloaded("tails_max", self._limits.tails_max, 1000)
        self.open += 1
        self.quiet += is_quiet

    def closed(self, *, is_quiet: bool = False) -> None:
        self.open -= 1
        self.quiet -= is_quiet

    def read(self, after: Revision, bytes_max: int) -> TailChunk:
        """Return commits from ``after + 1`` on: about ``bytes_max``, in whole slots and at least one. Raises
        ``RevisionCompacted``, ``RevisionInFuture`` or ``RecordDamaged``."""
        current = self._space.revision
        if after > current:
            raise RevisionInFuture(after, current)
        if after < self._space.compacted:
            raise RevisionCompacted(Revision(after + 1), Revision(self._space.compacted + 1))
        if after == current:
            return TailChunk(Revision(after + 1), after, [])
        if self._recent and self._recent[0].first <= after + 1:
            return self._from_recent(after, bytes_max)
        return self._from_log(after, bytes_max)

    def is_within(self, first: int, bytes_max: int) -> bool:
        """Return whether a tail can read from revision ``first`` in memory, at most ``bytes_max`` behind."""
        recent = self._recent
        if not recent or first < recent[0].first:
            return first > self._space.revision
        return recent[-1].offset - recent[self._position_of(first)].offset <= bytes_max

    def take(self, watch: Watch, bytes_max: int, only: Sequence[tuple[bytes, bytes]] = ()) -> TailChunk:
        """Return the next commits for ``watch``, which must have some pending, and move it past them.
        Revisions known to leave the key ranges ``only`` unchanged are skipped unread. Raises as ``read``
        does."""
        assert watch.first is not None
        after = Revision(watch.first - 1)
        if only:
            with suppress(RecordDamaged):  # perhaps an old version, which the reader does not need
                after = self._space.unchanged_until(only, after, SKIP_CHANGES_MAX)
        is_at_end = after == self._space.revision
        chunk = TailChunk(Revision(after + 1), after, []) if is_at_end else self.read(after, bytes_max)
        self.advance(watch, chunk.last)
        return chunk

    def advance(self, watch: Watch, last: Revision) -> None:
        """Record that the tail of ``watch`` has read up to revision ``last``."""
        watch.take()
        if last < self._space.revision:
            watch.note(Revision(last + 1))

    def wait(self, after: Revision, wake: Callable[[], None]) -> Callable[[], None]:
        """Call ``wake`` once, when a revision later than ``after`` exists. Return a function that cancels."""
        if self._space.revision > after:
            wake()
            return lambda: None
        token = object()
        self._waiters[token] = wake
        return lambda: self._waiters.pop(token, None) and None

    def watch(self, interest: Interest, wake: Callable[[], None], after: Revision) -> Watch:
        """Register the keys of interest to a tail that has read up to ``after``, until ``unwatch``. ``wake``
        is called whenever new commits may affect them."""
        watch = Watch(interest, wake, Revision(after + 1))
        self.watches.add(watch)
        return watch

    def unwatch(self, watch: Watch) -> None:
        self.watches.remove(watch)

    def _position_of(self, revision: int) -> int:
        """Return the buffer index of the slot that contains ``revision``."""
        recent = self._recent
        low, high = 0, len(recent) - 1
        # Most tails are up to date, so check the newest slots first.
        position = high
        while position > 0 and recent[position].first > revision and high - position < 8:
            position -= 1
        if recent[position].first > revision:
            while low < high:  # the last slot whose first revision is not beyond revision
                middle = (low + high + 1) // 2
                if recent[middle].first <= revision:
                    low = middle
                else:
                    high = middle - 1
            position = low
        return position

    def _from_recent(self, after: Revision, bytes_max: int) -> TailChunk:
        recent, position = self._recent, self._position_of(after + 1)
        collected: list[Commit] = []
        size = 0
        last = after
        while position < len(recent) and (not size or size < bytes_max):
            item = recent[position]
            if item.commits is None:
                item.commits = commits(item.slot, item.entry, item.outcome)
            collected.extend(item.commits if item.first > after else item.commits[after + 1 - item.first :])
            last = item.last
            size += item.size
            position += 1
        return TailChunk(Revision(after + 1), last, collected)

    def _from_log(self, after: Revision, bytes_max: int) -> TailChunk:
        collected: list[Commit] = []
        last, size = after, 0
        slot = self._space.slots.of_revision(Revision(after + 1))
        # In a later slot, storage may still hold a value that this node accepted and that was not chosen.
        while not collected and slot <= self._flushed:
            entries = self._log.read(slot, self._flushed, bytes_max)
            if not entries:
                raise self._log.missing(slot)
            for entry in entries:
                slot = Slot(entry.slot + 1)
                outcome = self._space.slots.outcome(entry.slot)
                if outcome is not None:
                    collected.extend(
                        commit
                        for commit in commits(entry.slot, entry.value, outcome)
                        if commit.revision > after
                    )
                    size += len(entry.value) + len(outcome)
                    if collected and size >= bytes_max:
                        break
        if collected:
            last = collected[-1].revision
        assert last > after, (after, self._space.revision)
        return TailChunk(Revision(after + 1), last, collected)
