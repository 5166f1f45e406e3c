"""Index of watched keys and prefixes: finds the affected tails once per slot, not once per tail. PURE.

A tail over a few keys of a large journal is unaffected by nearly all commits, so it does not scan them. It
registers a *watch*, and the keys of each folded slot are looked up among the watched keys and prefixes. A
watch records the first revision that may affect its tail (``first``). If there is none, the tail knows
without reading that it is up to date.

False positives are possible, false negatives are not: keys of rejected offers may match, and a match covers
the whole slot. The tail then reads the commits and filters them individually.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from journal.commits import Interest
from journal.offer_parts import KEY, KIND, MUTATIONS, OFFERS
from journal.offers import PUT
from journal.types import Revision
lazy from journal.space import Folded

Ranges = Sequence[tuple[bytes, bytes]]
"""Half-open key ranges that do not overlap. An empty end means no end."""


class Watch:
    """One tail's subscription. The tail calls ``take``, sends the commits, then calls ``delivered``."""

    __slots__ = ("_delivering", "_wake", "first", "interest", "is_busy", "ranges")

    def __init__(
        self, interest: Interest, wake: Callable[[], None], first: Revision, ranges: Ranges = ()
    ) -> None:
        self.interest = interest
        self.ranges = ranges or (interest.ranges() if interest else ())
        """The key ranges that the tail needs, within ``interest``; empty if it needs every commit."""
        self.first: Revision | None = first
        """First revision that may affect the tail and has not been taken; None if there is none."""
        self.is_busy = False
        """True once its ranges are known to have too many keys or changes for a search to beat summaries."""
        self._wake = wake
        self._delivering: Revision | None = None

    def take(self) -> Revision | None:
        """Return the revision to read from; None if no revision so far affects this tail."""
        self._delivering, self.first = self.first, None
        return self._delivering

    def delivered(self) -> None:
        """Record that the taken commits have been sent to the reader."""
        self._delivering = None

    def note(self, first: Revision) -> None:
        """Record that revisions from ``first`` on may affect this tail, and wake it if it was idle."""
        if self.first is None:
            self.first = first
            self._wake()
        elif first < self.first:  # already woken, but has not read yet
            self.first = first

    @property
    def unsent(self) -> Revision | None:
        """First revision that may affect the reader and has not been delivered."""
        return self.first if self._delivering is None else self._delivering


class Watches:
    def __init__(self) -> None:
        self._all: dict[Watch, None] = {}  # an ordered set: watches are notified in registration order
        self._of_everything: dict[Watch, None] = {}
        self._by_length: dict[int, dict[bytes, dict[Watch, None]]] = {}
        self._by_key: dict[bytes, dict[Watch, None]] = {}

    def __len__(self) -> int:
        return len(self._all)

    @property
    def unsent(self) -> Revision | None:
        """The first revision that may affect some tail and has not been delivered to it."""
        return min((watch.unsent for watch in self._all if watch.unsent is not None), default=None)

    def add(self, watch: Watch) -> None:
        self._all[watch] = None
        if not watch.interest:
            self._of_everything[watch] = None
        for key in watch.interest.keys:
            self._by_key.setdefault(key, {})[watch] = None
        for prefix in watch.interest.prefixes:
            self._by_length.setdefault(len(prefix), {}).setdefault(prefix, {})[watch] = None

    def remove(self, watch: Watch) -> None:
        del self._all[watch]
        self._of_everything.pop(watch, None)
        for key in watch.interest.keys:
            del self._by_key[key][watch]
            if not self._by_key[key]:
                del self._by_key[key]
        for prefix in watch.interest.prefixes:
            length = self._by_length[len(prefix)]
            del length[prefix][watch]
            if not length[prefix]:
                del length[prefix]
                if not length:
                    del self._by_length[len(prefix)]

    def note_all(self, first: Revision) -> None:
        """Make every tail read from ``first`` on."""
        for watch in list(self._all):
            watch.note(first)

    def committed(self, folded: Folded, changed: Iterable[bytes]) -> int:
        """Notify the watches that a folded slot and its ``changed`` keys may affect; return their number."""
        first = folded.first_revision
        notified = len(self._of_everything)
        if self._by_length or self._by_key:
            keys = _keys(folded.batches, changed)
            for key in sorted(self._by_key.keys() & keys):
                notified += len(self._by_key[key])
                for watch in self._by_key[key]:
                    watch.note(first)
            for length, watched in self._by_length.items():
                touched = watched.keys() & {key[:length] for key in keys}
                for prefix in sorted(touched):
                    notified += len(watched[prefix])
                    for watch in watched[prefix]:
                        watch.note(first)
        for watch in self._of_everything:
            watch.note(first)
        return notified


def _keys(batches: Sequence[Any], changed: Iterable[bytes]) -> set[bytes]:
    """Return a superset of the keys that a slot's commits mention. That includes a key which one offer put
    and then deleted: the fold reports no change for it, so it is taken from the offer."""
    keys = set(changed)
    for batch in batches:
        for offer in batch[OFFERS]:
            mutations = offer[MUTATIONS]
            if len(mutations) > 1:
                keys.update([mutation[KEY] for mutation in mutations if mutation[KIND] == PUT])
    return keys
