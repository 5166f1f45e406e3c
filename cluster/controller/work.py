"""The work queue of one controller: schedules the reconciliation of keys. PURE. Times are monotonic seconds.

**Backoff.** A key whose offers are rejected or unanswered is retried within a second, and listed as failing
once that has happened several times in a row. One that raises or is refused is listed at once and retried
ever more slowly, but within a second of a change that concerns it, because that may be the repair.

**Yielding.** Copies of a controller decide the same thing at the same moment, and all but one in vain. So a
copy that lost a key lets the winner go first from then on, and steps in only if the work stays undone. This
only spares conflicts: that nothing is done twice is for the journal to say.
"""

import random
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import field
from math import inf

from sortedcontainers import SortedList

from cluster.controller import Key
from journal.offers import Offer, Rejected
from journal.util.backoff import doubled_s
from journal.util.lazy import dataclass

BACKOFF_MIN_S = 0.05
RETRY_MAX_S = 1.0
"""The longest backoff after a conflict, or when there is news of a key."""
BACKOFF_MAX_S = 30.0
LISTED_AFTER = 8
"""Conflicts or unanswered offers in a row."""
HELD_AFTER = 3
"""Conflicts in a row after which a part is passed over. Until then it keeps its turn."""
CONTENTION_MAX = 6
REJECTIONS_KEPT = 8
YIELD_S = (0.1, 0.3)
YIELD_MAX_S = 3.0
"""However busy others seem to be with a key."""
FORGET_S = 600.0
"""After this long without an attempt it is forgotten who won a key."""


@dataclass(frozen=True, slots=True)
class Failure:
    reason: str
    is_transient: bool = False
    """A conflict, or no verdict: nothing is wrong unless it keeps happening."""
    receipt: Rejected | None = None


@dataclass(slots=True)
class _Backoff:
    failure: Failure
    count: int = 0
    until: float = -inf

    @property
    def is_listed(self) -> bool:
        return not self.failure.is_transient or self.count >= LISTED_AFTER


@dataclass(slots=True)
class Pace:
    """What a copy remembers of its attempts at one key."""

    attempted_at: float = -inf
    not_before: float = -inf
    backoffs: dict[str, _Backoff] = field(default_factory=dict)
    """By part; "" is the key itself."""
    rejections: tuple[Rejected, ...] = ()
    contention: int = 0
    has_lost: bool = False
    yields_since: float | None = None
    yields_until: float = -inf
    yielded: Set[tuple[bytes, int]] = frozenset()
    """The revisions of records that the withheld offers were conditional on."""

    def held(self, now: float) -> set[str]:
        return {
            part
            for part, backoff in self.backoffs.items()
            if part and now < backoff.until and (backoff.is_listed or backoff.count >= HELD_AFTER)
        }


class WorkQueue:
    """A key is in it at most once, however often it is added."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._ready: set[Key] = set()
        self._timers: dict[Key, float] = {}
        self._order = SortedList()
        """The timers, as (time, key)."""
        self._paces: dict[Key, Pace] = {}

    def __len__(self) -> int:
        """Return how many keys wait for their turn, not counting those that wait for a timer."""
        return len(self._ready)

    def add(self, key: Key) -> None:
        self._ready.add(key)

    def add_at(self, key: Key, at: float) -> None:
        """Add a key at a time, unless it is due earlier."""
        if at < self._timers.get(key, inf):
            self._cancel(key)
            self._timers[key] = at
            self._order.add((at, key))

    def _cancel(self, key: Key) -> None:
        if key in self._timers:
            self._order.remove((self._timers.pop(key), key))

    def next_at(self) -> float:
        return -inf if self._ready else self._order[0][0] if self._order else inf

    def due(self, now: float) -> Set[Key]:
        """Return the keys that are due. They stay so until they are taken."""
        while self._order and self._order[0][0] <= now:
            key = self._order[0][1]
            self._cancel(key)
            self._ready.add(key)
        return self._ready

    def take(self, key: Key, now: float) -> Pace | None:
        """Take a due key out to reconcile it. None: it has to wait, and will be due again."""
        self._ready.discard(key)
        pace = self._paces.get(key) or Pace()
        if now < pace.not_before:
            self.add_at(key, pace.not_before)
            return None
        self._cancel(key)
        return pace

    def pause(self, key: Key, until: float) -> None:
        pace = self._paces.setdefault(key, Pace())
        pace.not_before = max(pace.not_before, until)

    def yields(self, key: Key, offers: Sequence[Offer], now: float) -> bool:
        """Say whether to withhold these offers for the copy that won last. If so, the key is due again."""
        pace = self._paces.get(key)
        if pace is None or not pace.has_lost:
            return False
        conditions = {pair for offer in offers for pair in offer.expect if pair[1]}
        if pace.yields_since is None:
            pace.yields_since = now
            pace.yields_until = now + self._rng.uniform(*YIELD_S)
        elif not pace.yielded <= conditions:  # the winner has made a step, and will make the next
            pace.yields_until = min(now + self._rng.uniform(*YIELD_S), pace.yields_since + YIELD_MAX_S)
        pace.yielded, pace.attempted_at = conditions, now
        if now < pace.yields_until:
            self.add_at(key, pace.yields_until)
        return now < pace.yields_until

    def settle(
        self, key: Key, failures: Mapping[str, Failure], began: float, now: float, *, won: bool
    ) -> None:
        """Note how an attempt ended: what failed, by part, and whether any offer was accepted (``won``)."""
        pace = self._paces.setdefault(key, Pace()) if failures else self._paces.get(key)
        if won:
            self.add(key)
        if pace is None:
            return
        # A part that keeps conflicting says nothing about the others.
        chronic = {part for part, backoff in pace.backoffs.items() if part and backoff.count >= HELD_AFTER}
        receipts = [it.receipt for part, it in failures.items() if it.receipt and part not in chronic]
        pace.rejections = () if won or not receipts else (*pace.rejections, *receipts)[-REJECTIONS_KEPT:]
        pace.yields_since = None
        if won or receipts:
            pace.attempted_at, pace.has_lost = now, not won
            pace.contention = min(max(0, pace.contention + (1 if receipts else -1)), CONTENTION_MAX)
        elif chronic & failures.keys():
            pace.has_lost = False  # it was not to another copy
        held = pace.held(began)
        pace.backoffs = {part: it for part, it in pace.backoffs.items() if part in failures or part in held}
        for part, failure in failures.items():
            self._back_off(pace, part, failure, now)
        for backoff in pace.backoffs.values():
            self.add_at(key, backoff.until)
        if failures.keys() & pace.held(now):
            self.add(key)  # the others may have its turn

    def _back_off(self, pace: Pace, part: str, failure: Failure, now: float) -> None:
        backoff = pace.backoffs.setdefault(part, _Backoff(failure))
        backoff.failure, backoff.count = failure, backoff.count + 1
        if failure.is_transient:
            wait_s = doubled_s(BACKOFF_MIN_S, backoff.count, RETRY_MAX_S)
        else:
            wait_s = doubled_s(10 * BACKOFF_MIN_S, backoff.count, BACKOFF_MAX_S)
        # Never at once: a receipt need not say at which revision the other copy won.
        backoff.until = now + self._rng.uniform(0.3, 1.0) * wait_s
        if not part:
            pace.not_before = max(pace.not_before, min(backoff.until, now + RETRY_MAX_S))
        elif part not in pace.held(now):
            pace.not_before = max(pace.not_before, now + self._rng.uniform(0.2, 1.0) * BACKOFF_MIN_S)

    def failing(self, only: Key | None = None) -> Iterator[tuple[Key, str]]:
        """Yield each failing key, or part of one, with the reason."""
        for key in self._paces if only is None else {only} & self._paces.keys():
            for part, backoff in self._paces[key].backoffs.items():
                if backoff.is_listed:
                    yield (*key, part) if part else key, backoff.failure.reason

    def forget(self, now: float) -> None:
        """Drop what is remembered of keys that have been quiet."""
        self._paces = {
            key: pace
            for key, pace in self._paces.items()
            if pace.backoffs or now < max(pace.not_before, pace.attempted_at + FORGET_S)
        }
