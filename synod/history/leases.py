"""What a history proves about the existence of each lease.

A tail shows changes of keys, but no grants and revocations. So a *foreign* commit, whose offer was not
recorded, may have granted any lease, and revoked any that has no keys afterwards. Such a lease is in doubt
until an accepted offer, an expiry or a key shows what it has been since the last foreign commit.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Mapping
from operator import itemgetter

Event = tuple[int, bool | None]
"""A revision, and whether the lease exists from then on. None: it is in doubt."""


class Leases:
    def __init__(self) -> None:
        self._events: dict[int, list[Event]] = {}
        self._foreign: list[int] = []
        self._key_counts: Counter[int] = Counter()
        self._exposed: set[int] = set()
        """The leases that the next foreign commit may put in doubt: those changed since the last one."""

    def rebind(self, old: int, new: int) -> None:
        """Note that a key has moved from one lease to another; 0 is none."""
        self._key_counts.subtract([old])
        self._key_counts.update([new])
        self._exposed.update(filter(None, (old, new)))

    def foreign_commit(self, revision: int) -> None:
        """Note a foreign commit, after its calls of ``rebind``."""
        self._foreign.append(revision)
        for lease in self._exposed:
            self._set(lease, revision, self._key_counts[lease] > 0 or None)
        self._exposed.clear()

    def commit(self, revision: int, proved: Mapping[int, bool], changed: Mapping[int, bool]) -> None:
        """Note a known commit. It has ``proved`` the state of leases in doubt, and then ``changed`` some."""
        for lease, exists in proved.items():
            self._set(lease, self._foreign[-1], exists)
        for lease, exists in changed.items():
            self._set(lease, revision, exists)
        self._exposed.update(proved, changed)

    def exists(self, lease: int, revision: int) -> bool | None:
        events = self._of(lease)
        index = bisect_right(events, revision, key=itemgetter(0))
        return events[index - 1][1] if index else False

    def exists_throughout(self, lease: int, lowest: int, highest: int) -> bool:
        later = (exists for revision, exists in self._of(lease) if lowest < revision <= highest)
        return bool(self.exists(lease, lowest)) and all(later)

    def ends(self, lease: int, lowest: int, highest: int) -> list[int | None]:
        """Return the revision that ended each lifetime which may overlap [lowest, highest]. It is None if
        that is unknown: the lease lives on, or foreign commits may have revoked it and granted it again."""
        ends: list[int | None] = []
        begin, doubted_at, may_be_replaced = None, None, False
        for revision, exists in self._of(lease):
            if doubted_at is not None:
                next_foreign = bisect_right(self._foreign, max(doubted_at - 1, lowest))
                may_be_replaced |= next_foreign < bisect_right(self._foreign, revision - 1)
            doubted_at = revision if exists is None else None
            if exists is not False:
                begin = revision if begin is None else begin
            elif begin is not None:
                if begin <= highest and revision > lowest:
                    ends.append(None if may_be_replaced else revision)
                begin, may_be_replaced = None, False
        return [*ends, None] if begin is not None and begin <= highest else ends

    def _of(self, lease: int) -> list[Event]:
        return self._events.get(lease) or [(revision, None) for revision in self._foreign[:1]]

    def _set(self, lease: int, revision: int, exists: bool | None) -> None:
        events = self._events[lease] = self._of(lease)
        if events and events[-1][0] == revision:
            events.pop()
        if not events or events[-1][1] is not exists:
            events.append((revision, exists))
