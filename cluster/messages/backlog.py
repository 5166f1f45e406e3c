"""Delivery order of the messages in a queue. PURE.

Messages stand in lines: one for each group, and one for each message without a group. A line is served from
its front, and not while any of it is in flight. So every receive from a line changes its first message, and
two receivers cannot both succeed. No step takes longer for the messages that wait behind.
"""

from collections.abc import Iterator
from dataclasses import field
from itertools import takewhile
from math import inf
from typing import NamedTuple

from sortedcontainers import SortedList

from cluster.messages.offers import Stored
from journal.util.lazy import dataclass

Place = tuple[int, int, str]
"""Commit, position in it, and id."""
LineName = tuple[str, str]
"""A group, or else a message's id."""


class Counts(NamedTuple):
    visible: int
    in_flight: int
    delayed: int


@dataclass(slots=True)
class Backlog:
    """The envelopes of one store."""

    messages: dict[str, Stored] = field(default_factory=dict)
    size: int = 0
    """Of all messages, in bytes."""
    _places: SortedList = field(default_factory=SortedList)
    """(line, place) of all."""
    _received: SortedList = field(default_factory=SortedList)
    """(line, -visible at) of those that were received."""
    _lines: SortedList = field(default_factory=SortedList)
    """(ready at, first place, line)."""
    _visible_at: tuple[SortedList, SortedList] = field(default_factory=lambda: (SortedList(), SortedList()))
    """Of those that were never received, and of the others."""
    _ages: SortedList = field(default_factory=SortedList)
    """(sent at, id)."""

    def put(self, stored: Stored) -> None:
        self.drop(stored.id)
        self._index(stored, is_new=True)

    def drop(self, message_id: str) -> None:
        if message_id in self.messages:
            self._index(self.messages[message_id], is_new=False)

    def ready(self, now: float) -> Iterator[Stored]:
        """Yield what may be received, the longest waiting first. Any prefix of it may be taken."""
        for ready_at, _, line in self._lines:
            if ready_at > now:
                return
            yield from takewhile(lambda it: it.envelope.visible_at <= now, self._line(line))

    def ready_at(self) -> float:
        """Return from when on ``ready`` yields something, if nothing changes."""
        return float(self._lines[0][0]) if self._lines else inf

    def sent_before(self, moment: float) -> Iterator[Stored]:
        return (self.messages[name] for _, name in self._ages.irange(maximum=(moment,)))

    def sent_after(self, moment: float) -> Iterator[Stored]:
        return (self.messages[name] for _, name in self._ages.irange(minimum=(moment,)))

    def hidden_beyond(self, moment: float) -> Iterator[Stored]:
        """Yield the received messages that stay hidden beyond ``moment``. Slow only if there are any."""
        received = self._visible_at[True]
        if received and received[-1] > moment:
            yield from (stored for stored in self.messages.values() if stored.envelope.visible_at > moment)

    def counts(self, now: float) -> Counts:
        delayed, in_flight = (len(times) - times.bisect_right(now) for times in self._visible_at)
        return Counts(len(self.messages) - delayed - in_flight, in_flight, delayed)

    def _index(self, stored: Stored, *, is_new: bool) -> None:
        envelope = stored.envelope
        line = (envelope.group, "" if envelope.group else stored.id)
        if turn := self._turn(line):
            self._lines.remove(turn)
        change = SortedList.add if is_new else SortedList.remove
        change(self._places, (line, _place(stored)))
        change(self._ages, (envelope.sent_at, stored.id))
        change(self._visible_at[envelope.receives > 0], envelope.visible_at)
        if envelope.receives:
            change(self._received, (line, -envelope.visible_at))
        self.size += envelope.size if is_new else -envelope.size
        if is_new:
            self.messages[stored.id] = stored
        else:
            del self.messages[stored.id]
        if turn := self._turn(line):
            self._lines.add(turn)

    def _line(self, line: LineName) -> Iterator[Stored]:
        return (self.messages[place[2]] for _, place in self._places.irange((line,), (line, (inf,))))

    def _turn(self, line: LineName) -> tuple[float, Place, LineName] | None:
        """Return a line's entry in ``_lines``; None: it is empty."""
        first = next(self._line(line), None)
        if first is None:
            return None
        _, latest = next(self._received.irange((line,), (line, inf)), (line, inf))
        return max(first.envelope.visible_at, -latest), _place(first), line


def _place(stored: Stored) -> Place:
    return stored.created, stored.envelope.position, stored.id
