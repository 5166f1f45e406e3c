"""The fan-out of commits: any number of tails, no queue for any of them.

A tail is a position: the last revision it has sent. It *reads* the commits after
its position and *waits* when there are none. So a slow tail costs nothing but its
position, and memory is bounded by one buffer of recent slots that all tails share;
a tail that is behind that buffer is served from the log at its own pace.

Commits are the same whether they come from the buffer or from the log: both are made
by ``journal.commits.commits`` from the entry and from what the fold recorded about it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from journal.commits import Commit, Interest, accepted_offers, commits, outcome_head
from journal.errors import InvalidRequest, Overloaded, RecordDamaged, RevisionCompacted, RevisionInFuture
from journal.lazy import dataclass
from journal.limits import Limits
from journal.node.watches import Watch, Watches
from journal.paxos.messages import AcceptedValue
from journal.space import Folded, Space
from journal.storage.log import LogStore
from journal.types import Revision, Slot

LABELS_MAX = 50_000
"""Labels of revisions remembered for receipts: a cache of what the log says."""

LABEL_WORK = 10
"""What it costs to read a slot for the label of an offer, beside its commits (``journal.work``)."""

OFFERS_READ_BYTES_MAX, SLOT_READ_BYTES = 16 * 1024 * 1024, 4096
"""Of the entries that are decoded to compare one batch with the log, and what each costs beside its size."""

SKIP_CHANGES_MAX = 64
"""A reader skips to its own next change if it has missed no more than about this many."""


class TailChunk(NamedTuple):
    """The commits of revisions ``first`` to ``last``, all of them. Empty: ``last == first - 1``."""

    first: Revision
    last: Revision
    commits: list[Commit]


@dataclass(slots=True)
class _Recent:
    """One folded slot, its commits made on first use."""

    slot: Slot
    first: Revision
    last: Revision
    entry: bytes
    outcome: bytes
    size: int
    """Of both: a small entry may compute large values."""
    offset: int
    """The sizes of all slots published so far, including this one."""
    commits: list[Commit] | None = None


class TailHub:
    """The commits of one node, for every tail on it."""

    def __init__(self, space: Space, log: LogStore, limits: Limits) -> None:
        self._space = space
        self._log = log
        self._limits = limits
        self._recent: deque[_Recent] = deque()
        self._recent_bytes = 0
        self._flushed = space.applied
        self._labels: dict[int, str] = {}
        self._offers: tuple[int, list[Any]] = 0, []
        """Those of the slot that ``offers_at`` has read last, behind the revision before it."""
        self.label_work = 0
        """What the labels of receipts have cost since the last tick (``journal.work``)."""
        self._waiters: dict[object, Callable[[], None]] = {}
        self._published = space.revision
        """Up to here the watches have been told of all that concerns them."""
        self.watches = Watches()
        self.mentions: dict[bytes, Callable[[], None]] = {}
        """Whom to wake when an entry holds some bytes anywhere, or a snapshot may. For keys that are rarely
        put: unlike a watch, it costs nothing for each key of other offers."""
        self.open = self.quiet = 0
        """Tails that are open now; the rpc edge counts them with ``opened`` and ``closed``."""

    @property
    def revision(self) -> Revision:
        return self._space.revision

    @property
    def lag(self) -> int:
        """Revisions that the watching tail which is furthest behind has still to be sent."""
        unsent = self.watches.unsent
        return 0 if unsent is None else max(0, self._space.revision + 1 - unsent)

    # -- the node's side ----------------------------------------------------------

    def publish(self, entry: AcceptedValue, folded: Folded) -> int:
        """Show the commits of the slot that was folded last to all tails; return how many they concern."""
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
        noted = self.watches.committed(folded, self._space.changed.records) if self.watches else 0
        if self._waiters:
            noted += len(self._waiters)
            self._wake_all()
        return noted

    def flushed(self, slot: Slot) -> None:
        """Slots up to ``slot`` can be read from storage now, so they may leave the buffer."""
        self._flushed = slot
        self._trim()

    def read_from(self, log: LogStore) -> None:
        """Read what is not in memory from ``log`` from now on."""
        self._log = log

    def reload(self, log: LogStore) -> None:
        """The space has become that of a snapshot, and ``log`` begins behind it: tails that are not there
        yet will be told that what they miss is compacted."""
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
        """Return the label of the offer that made ``revision``.

        Empty where the log does not reach back, or where enough of it was read for labels since the last
        tick.
        """
        label = self._labels.get(revision)
        if label is None:
            if self.label_work >= self._limits.turn_work_max:
                return ""
            try:
                found = self.read(Revision(revision - 1), 1).commits
            except RevisionCompacted:
                found = []
            except RecordDamaged as error:  # a label is not worth a node: it is mended, and told next time
                self._log.on_damage(error)
                return ""
            self.label_work += LABEL_WORK + len(found)
            if len(self._labels) > LABELS_MAX:
                self._labels.clear()
            self._labels.update((commit.revision, commit.label) for commit in found)
            label = self._labels.get(revision, "")
        return label

    def offers_at(self, revisions: Iterable[int]) -> dict[int, Any]:
        """Return the raw offers that made some revisions, as far as the log has them.

        Raises ``InvalidRequest`` if that would hold the node up.
        """
        by_revision, room = {}, OFFERS_READ_BYTES_MAX
        for revision in sorted(revisions):
            before, offers = self._offers
            if not before < revision <= before + len(offers):
                if room < 0:
                    why = "they were decided in too many slots to compare: resend them in smaller batches"
                    raise InvalidRequest("offers", why)
                if (stored := self._slot_of(Revision(revision))) is None:
                    continue
                room -= len(stored[0]) + SLOT_READ_BYTES
                before, offers = self._offers = outcome_head(stored[1]).before, accepted_offers(*stored)
            by_revision[revision] = offers[revision - before - 1]
        return by_revision

    def _slot_of(self, revision: Revision) -> tuple[bytes, bytes] | None:
        """Return the entry and the outcome."""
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
        """Count a tail in. Raises ``Overloaded`` past ``tails_max``."""
        if self.open >= self._limits.tails_max:
            raise Overloaded("tails_max", self._limits.tails_max, 1000)
        self.open += 1
        self.quiet += is_quiet

    def closed(self, *, is_quiet: bool = False) -> None:
        self.open -= 1
        self.quiet -= is_quiet

    def read(self, after: Revision, bytes_max: int) -> TailChunk:
        """Return commits from ``after + 1`` on: whole slots, about ``bytes_max`` of entries and outcomes
        or one slot, whichever is more. Raises ``RevisionCompacted``, ``RevisionInFuture`` or
        ``RecordDamaged``."""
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
        """Say whether revision ``first`` needs no log, and at most ``bytes_max`` follow its slot."""
        recent = self._recent
        if not recent or first < recent[0].first:
            return first > self._space.revision
        return recent[-1].offset - recent[self._position_of(first)].offset <= bytes_max

    def take(self, watch: Watch, bytes_max: int, only: Sequence[tuple[bytes, bytes]] = ()) -> TailChunk:
        """Return the next chunk of a watch that has something to take, and move the watch past it.

        With ``only``, revisions that are known to leave these ranges unchanged are skipped unread.
        Raises as ``read`` does.
        """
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
        """Move a watch past revision ``last``."""
        watch.take()
        if last < self._space.revision:
            watch.note(Revision(last + 1))

    def wait(self, after: Revision, wake: Callable[[], None]) -> Callable[[], None]:
        """Call ``wake`` once, when there is something after ``after``; at once if there is now.

        Returns a function that cancels it.
        """
        if self._space.revision > after:
            wake()
            return lambda: None
        token = object()
        self._waiters[token] = wake
        return lambda: self._waiters.pop(token, None) and None

    def watch(self, interest: Interest, wake: Callable[[], None], after: Revision) -> Watch:
        """Return the watch of a tail that has everything up to ``after``, which ``unwatch`` is to remove.

        ``wake`` is called whenever there is something to take.
        """
        watch = Watch(interest, wake, Revision(after + 1))
        self.watches.add(watch)
        return watch

    def unwatch(self, watch: Watch) -> None:
        self.watches.remove(watch)

    def _position_of(self, revision: int) -> int:
        """Return where the slot of a recent revision is."""
        recent = self._recent
        low, high = 0, len(recent) - 1
        # A tail that keeps up wants the newest slots: look from that end first.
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
        found: list[Commit] = []
        size = 0
        last = after
        while position < len(recent) and (not size or size < bytes_max):
            item = recent[position]
            if item.commits is None:
                item.commits = commits(item.slot, item.entry, item.outcome)
            found.extend(item.commits if item.first > after else item.commits[after + 1 - item.first :])
            last = item.last
            size += item.size
            position += 1
        return TailChunk(Revision(after + 1), last, found)

    def _from_log(self, after: Revision, bytes_max: int) -> TailChunk:
        found: list[Commit] = []
        last, size = after, 0
        slot = self._space.slots.of_revision(Revision(after + 1))
        # In a later slot, storage may still hold a value that this node accepted and that was not chosen.
        while not found and slot <= self._flushed:
            entries = self._log.read(slot, self._flushed, bytes_max)
            if not entries:
                raise self._log.missing(slot)
            for entry in entries:
                slot = Slot(entry.slot + 1)
                outcome = self._space.slots.outcome(entry.slot)
                if outcome is not None:
                    found.extend(
                        commit
                        for commit in commits(entry.slot, entry.value, outcome)
                        if commit.revision > after
                    )
                    size += len(entry.value) + len(outcome)
                    if found and size >= bytes_max:
                        break
        if found:
            last = found[-1].revision
        assert last > after, (after, self._space.revision)
        return TailChunk(Revision(after + 1), last, found)
