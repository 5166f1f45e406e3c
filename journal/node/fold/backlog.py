"""Size of the chosen entries that are not yet folded and stored. PURE.

A node that is catching up receives entries faster than it can fold or write them, and they wait in memory.
For backpressure it stops requesting more at ``learned_bytes_max`` (``Paxos.is_backlogged``).
"""

from collections import deque
from collections.abc import Iterable

from journal.paxos.messages import AcceptedValue
from journal.types import Slot


class Backlog:
    """Counts each chosen entry's bytes until its slot is folded and the result is in storage."""

    __slots__ = ("_slots", "bytes")

    def __init__(self) -> None:
        self.bytes = 0
        self._slots: deque[tuple[Slot, int]] = deque()

    def chosen(self, entries: Iterable[AcceptedValue]) -> None:
        for slot, _ballot, value in entries:
            size = len(value)
            self.bytes += size
            self._slots.append((slot, size))

    def stored(self, slot: Slot) -> None:
        """Stop counting the slots up to ``slot``, whose fold results are now in storage."""
        slots = self._slots
        while slots and slots[0][0] <= slot:
            self.bytes -= slots.popleft()[1]
