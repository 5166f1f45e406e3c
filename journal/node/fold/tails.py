"""Fan-out of commits to any number of tails (change streams), without a queue per tail.

A tail is a position: the last revision that it has sent. It *reads* the commits after its position and
*waits* if there are none. So a slow tail costs only its position, and memory is bounded by one shared buffer
of recent slots. A tail that falls behind that buffer is served from the log at its own pace. A lagging tail
with a key filter reads only the slots that changed its keys. It finds them through the keys' records if they
are few (``key_search``), and otherwise through an index of the log that all such tails share (``log_index``).

Commits are identical whether they come from the buffer or from the log: ``journal.commits.commits`` builds
both from the entry and the outcome that the fold recorded for it.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from operator import itemgetter
from typing import Any, NamedTuple

from journal.commits import Commit, Interest, accepted_offers, outcome_head
from journal.errors import InvalidRequest, Overloaded, RecordDamaged, RevisionCompacted, RevisionInFuture
from journal.limits import Limits
from journal.node.fold.key_search import CHANGE_COST, KeySearch
from journal.node.fold.log_index import LogIndex, Step
from journal.node.fold.summaries import Summaries, in_ranges
from journal.node.fold.summarizer import RUN_SLOTS_MAX
from journal.node.fold.watches import Ranges, Watch, Watches
from journal.offer_parts import MUTATIONS, OFFERS
from journal.paxos.messages import AcceptedValue
from journal.space import Folded, Space
from journal.space.passes import (
    CHANGE_BYTES,
    FoldedSlot,
    read_on,
    small_entries,
    stored_entry,
    stored_slot,
    stored_slots,
)
from journal.storage.log import LogStore
from journal.types import Revision, Slot
from journal.util.lru import LruCache

SLOT_BYTES = 400
"""Python's memory overhead for a slot in the buffer of recent slots."""
DECODED_FACTOR = 2
"""The decoded commits of recent slots may take this many times ``tail_recent_bytes_max``. Small changes grow
tenfold or more when they are decoded, so not all that are buffered stay decoded."""
LABELS_MAX = 50_000
"""Size of the cache of offer labels by revision, which rejections use to name the conflicting offer."""

LABEL_WORK = 10
"""CPU cost of reading a log slot to find an offer's label, in work units; each commit in it adds 1."""

OFFERS_READ_BYTES_MAX, SLOT_READ_BYTES = 16 * 1024 * 1024, 4096
"""Limit on log bytes decoded to check one batch for reused offer ids, and the overhead charged per entry."""

NEAR_BYTES_MAX = 32 * 1024
"""A filtered tail that lags by at most this much reads all commits, which costs less than indexing them."""
SEARCH_COST_MIN, SEARCH_COST_MAX = 256, 100_000
"""Bounds on what a tail may spend on its keys' records (``key_search``). Between them, all lagging tails
together may spend half the cost of a pass over the log, which they would share."""
SEARCH_STEP_COST = 1_000
SUMMARIZED_PER_KEY, FEW_KEYS_MIN = 256, 8
"""A tail has few keys if it has less than one for so many revisions of lag, or than this minimum."""
FEW_CHANGES_DIVISOR, FEW_RANGES_MAX = 32, 16
"""It has few changes if it has at most 1/N of those in the next summary."""
_MUTATIONS = itemgetter(MUTATIONS)


class TailChunk(NamedTuple):
    """All commits of revisions ``first`` to ``last``. If empty, ``last == first - 1``."""

    first: Revision
    last: Revision
    commits: list[Commit]
    readers: int = 1
    """The filtered readers that were catching up when this one took it."""


class TailHub:
    """Serves a node's commits to all of its tails."""

    def __init__(self, space: Space, log: LogStore, limits: Limits) -> None:
        self._space = space
        self._log = log
        self._limits = limits
        self._recent: deque[FoldedSlot] = deque()
        self._recent_by_slot: dict[int, FoldedSlot] = {}
        self._recent_bytes = 0
        self._changes: dict[int, int] = {}
        """For the recent slots that may have more changes than revisions: about how many."""
        self._decoded: LruCache[int, FoldedSlot] = LruCache(DECODED_FACTOR * limits.tail_recent_bytes_max)
        """Readers' copies of recent slots. A slot keeps its commits once it is decoded."""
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
        self.summaries = Summaries(space)
        self._index = LogIndex(self, self.summaries)
        self._lagging: dict[Watch, KeySearch | bool] = {}
        """The filtered tails that are catching up. Each has its search, or whether it may begin one."""
        self._searched = 0
        """What searches have spent on changes since one last gave way to the index. Tails that arrive one
        after another would otherwise each find a search cheaper, and together pay for many passes."""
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
        recent = FoldedSlot(folded.slot, folded.first_revision, folded.revision, entry.value, folded.outcome)
        recent.offset = recent.size + (self._recent[-1].offset if self._recent else 0)
        self._recent.append(recent)
        self._recent_by_slot[folded.slot] = recent
        self._recent_bytes += SLOT_BYTES + recent.size
        mutations = sum([sum(map(len, map(_MUTATIONS, batch[OFFERS]))) for batch in folded.batches])
        if (changes := max(mutations, len(self._space.changed.records))) > folded.revision - folded.before:
            self._changes[folded.slot] = changes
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
        self._recent_by_slot.clear()
        self._changes.clear()
        self._decoded = LruCache(DECODED_FACTOR * self._limits.tail_recent_bytes_max)
        self._index = LogIndex(self, self.summaries)
        self._lagging = dict.fromkeys(self._lagging, False)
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
            slot = recent.popleft().slot
            self._recent_bytes -= SLOT_BYTES + self._recent_by_slot.pop(slot).size
            self._changes.pop(slot, None)
            self._decoded.pop(slot)

    def _for_reader(self, slot: int) -> FoldedSlot:
        """Return a recent slot as a copy, which readers may decode."""
        if (copy := self._decoded.get(slot)) is None:
            recent = self._recent_by_slot[slot]
            copy = FoldedSlot(recent.slot, recent.first, recent.last, recent.entry, recent.outcome)
            changes = self._changes.get(slot, recent.last + 1 - recent.first)
            self._decoded.put(slot, copy, SLOT_BYTES + recent.size + CHANGE_BYTES * changes)
        return copy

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
        self._check_readable(after)
        return self._read(after, self._space.revision, bytes_max)

    def _check_readable(self, after: Revision) -> None:
        if after > self._space.revision:
            raise RevisionInFuture(after, self._space.revision)
        if after < self._space.compacted:
            raise RevisionCompacted(Revision(after + 1), Revision(self._space.compacted + 1))

    def is_within(self, first: int, bytes_max: int) -> bool:
        """Return whether a tail can read from revision ``first`` in memory, at most ``bytes_max`` behind."""
        recent = self._recent
        if not recent or first < recent[0].first:
            return first > self._space.revision
        if first >= recent[-1].first:
            return bytes_max >= 0
        return recent[-1].offset - recent[self._position_of(first)].offset <= bytes_max

    def take(
        self, watch: Watch, bytes_max: int, *, until: Revision | None = None, searches: bool = False
    ) -> TailChunk:
        """Return the next commits for ``watch``, which must have some pending, and move it past them.

        Changes outside its key ranges may be left out, and the chunk may be empty although more is pending.
        It goes no further than the slot of ``until``. With ``searches``, the deletion of a key that the same
        offer created may be left out too. Raises as ``read`` does.
        """
        assert watch.first is not None
        after, current = Revision(watch.first - 1), self._space.revision
        self._check_readable(after)
        until = current if until is None else min(until, current)
        if not watch.ranges or self.is_within(watch.first, NEAR_BYTES_MAX):
            chunk = self._read(after, until, bytes_max)
        else:
            self._lagging.setdefault(watch, True)
            step = Step(after, after, until, bytes_max, [], readers=len(self._lagging))
            if not (searches and self._search(watch, step)):
                self._index.select(watch.ranges, step)
            chunk = TailChunk(watch.first, step.last, step.commits, step.readers)
        self.advance(watch, chunk.last)
        return chunk

    def _search(self, watch: Watch, step: Step) -> bool:
        """Advance ``step`` by the records of the watched keys; return False if the log's index is cheaper."""
        search = self._lagging[watch]
        if not isinstance(search, KeySearch) or search.through <= step.after:
            if search is False or self._decide_to_pass(watch, Revision(step.after + 1)):
                return False
            search = KeySearch(self._space, watch.ranges, step.after)
        allowance = min((search.through - step.after) // 2 - self._searched, SEARCH_COST_MAX)
        cost_max = max(allowance // len(self._lagging), SEARCH_COST_MIN)
        self._lagging[watch] = False  # unless the search succeeds
        try:
            if not search.is_ready:
                search.scan(min(cost_max, search.cost + SEARCH_STEP_COST))
                if search.cost > cost_max:
                    self._searched = 0
                    return False
            if search.is_ready:
                self._visit(search, watch.interest, step)
        except RecordDamaged:  # perhaps an old version, which the reader does not need
            return step.last > step.after
        self._lagging[watch] = search
        return True

    def _decide_to_pass(self, watch: Watch, first: Revision) -> bool:
        """Return whether a tail at revision ``first`` should pass on without trying a search. If its ranges
        prove busy, note that in ``watch``, so that they are counted only once."""
        if self._index.covers(first):
            return True
        wide = [(start, end) for start, end in watch.ranges if end != start + b"\0"]
        if not wide:
            return False
        summary = self.summaries.reaching(first)
        # Less than a run without a summary, such as the newest slots, is not worth a search.
        if summary is None or summary.first - first > RUN_SLOTS_MAX:
            return watch.is_busy and self._space.revision - first <= RUN_SLOTS_MAX
        # Summaries are so cheap that only a search of few keys with few changes can beat them.
        watch.is_busy = (
            watch.is_busy
            or len(wide) > FEW_RANGES_MAX
            or len(in_ranges(summary.keys, summary.places, wide)) * FEW_CHANGES_DIVISOR > len(summary.keys)
            or self._has_many_keys(wide, first)
        )
        return watch.is_busy

    def _has_many_keys(self, ranges: Ranges, first: Revision) -> bool:
        share = (self._space.revision - first) // (SUMMARIZED_PER_KEY * len(self._lagging))
        search = KeySearch(self._space, ranges, self._space.revision)  # which finds no change
        try:
            search.scan(min(max(share, FEW_KEYS_MIN), SEARCH_STEP_COST))
        except RecordDamaged:
            return True
        return not search.is_ready

    def _visit(self, search: KeySearch, interest: Interest, step: Step) -> None:
        for revision in search.revisions(step.after):
            if revision > step.until:
                break
            commit = self._index.commit_at(revision, step)
            if commit is None:
                step.last = Revision(revision - 1)
                return
            step.add(*interest.of([commit]))
            step.work += CHANGE_COST
            self._searched += CHANGE_COST
            if step.is_over or not step.may_decode:
                return
        step.last = min(search.through, step.until)

    def advance(self, watch: Watch, last: Revision) -> None:
        """Record that the tail of ``watch`` has read up to revision ``last``."""
        watch.take()
        if last < self._space.revision:
            watch.note(Revision(last + 1))
        elif self._lagging:
            self._lagging.pop(watch, None)

    def rewind(self, watch: Watch, first: Revision) -> None:
        """Make ``watch`` read again from ``first``, a revision of the chunk that it took last."""
        watch.note(first)
        if watch.ranges:  # a new search could return nothing for many steps, and the tail would lose its turn
            self._lagging.setdefault(watch, False)

    def wait(self, after: Revision, wake: Callable[[], None]) -> Callable[[], None]:
        """Call ``wake`` once, when a revision later than ``after`` exists. Return a function that cancels."""
        if self._space.revision > after:
            wake()
            return lambda: None
        token = object()
        self._waiters[token] = wake
        return lambda: self._waiters.pop(token, None) and None

    def watch(
        self, interest: Interest, wake: Callable[[], None], after: Revision, ranges: Ranges = ()
    ) -> Watch:
        """Register the keys of interest to a tail that has read up to ``after``, until ``unwatch``. ``wake``
        is called whenever new commits may affect them. ``ranges``: the part of them that it needs."""
        watch = Watch(interest, wake, Revision(after + 1), ranges)
        self.watches.add(watch)
        if watch.ranges and after < self._space.revision:
            self._lagging[watch] = True
        return watch

    def unwatch(self, watch: Watch) -> None:
        self.watches.remove(watch)
        self._lagging.pop(watch, None)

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

    def _read(self, after: Revision, until: Revision, bytes_max: int) -> TailChunk:
        first, last = Revision(after + 1), after
        collected: list[Commit] = []
        if after < until:
            if self._recent and self._recent[0].first <= first:
                slot = self._recent[self._position_of(first)].slot
            else:
                slot = self._space.slots.of_revision(first)
            collected, last = read_on(self.slots_from(slot), (), until, bytes_max, 0)
            del collected[: first - collected[0].revision]
            assert last > after, (after, self._space.revision)
        return TailChunk(first, last, collected)

    # -- the index's side (``log_index.FoldedLog``) -----------------------------------

    def slot_of(self, revision: Revision) -> Slot:
        return self._space.slots.of_revision(revision)

    def slot_at(self, slot: int) -> FoldedSlot:
        """Return a slot that is known to have made revisions. Raises ``RecordDamaged``."""
        if slot in self._recent_by_slot:
            return self._for_reader(slot)
        return stored_slot(self._log, self._space.reader, slot)

    def entry_at(self, slot: int) -> bytes:
        recent = self._recent_by_slot.get(slot)
        return stored_entry(self._log, slot) if recent is None else recent.entry

    def small_entries(self, first: int, last: int) -> tuple[dict[int, bytes], int]:
        is_recent = self._recent and self._recent[0].slot <= first
        return ({}, 0) if is_recent else small_entries(self._log, first, last)

    def slots_from(self, first: Slot, last: Slot | None = None) -> Iterator[FoldedSlot]:
        """Yield the folded slots from ``first`` to ``last`` that made revisions. They end early at a damaged
        one, and raise ``RecordDamaged`` if there was none before it."""
        last = last or self._space.applied
        # In a later slot, storage may still hold a value that this node accepted and that was not chosen.
        stored = Slot(min(last, self._flushed, self._recent[0].slot - 1 if self._recent else last))
        if first <= stored and not (yield from stored_slots(self._log, self._space.reader, first, stored)):
            return
        for slot in range(max(first, stored + 1), last + 1):
            if slot in self._recent_by_slot:
                yield self._for_reader(slot)
