"""An index from revisions to slots, over a run of consecutive slots. PURE."""

from array import array
from bisect import bisect_left

from journal.commits import outcome_head
from journal.storage import Reader
from journal.storage.log import trimmed_slot
from journal.storage.records import OUTCOME, family_end, number_key, number_of, verify_checksum
from journal.types import Revision, Slot


class SlotIndex:
    """The journal's revision after each of a run of slots, used to find the slot of a revision."""

    def __init__(self, first: Slot, base: Revision) -> None:
        """Create an empty index that starts at slot ``first``; ``base`` is the revision before that slot."""
        self.first = first
        self.base = base
        self._after = array("Q")
        self._bytes = array("Q")
        """Cumulative entry bytes up to and including each slot."""
        self._bytes_in_all = 0
        self._bytes_forgotten = 0

    def __len__(self) -> int:
        return len(self._after)

    def append(self, revision: Revision, entry_bytes: int = 0) -> None:
        """Add the next slot, which ended at ``revision``."""
        self._after.append(revision)
        self._bytes_in_all += entry_bytes
        self._bytes.append(self._bytes_in_all)

    def forget(self, count: int) -> None:
        self.first = Slot(self.first + count)
        self.base = Revision(self._after[count - 1])
        self._bytes_forgotten = self._bytes[count - 1]
        del self._after[:count], self._bytes[:count]

    def place_of(self, revision: Revision) -> tuple[Slot, Revision]:
        """Return the slot of ``revision``, which must be after ``base``, and the slot's last revision."""
        index = bisect_left(self._after, revision)
        return Slot(self.first + index), Revision(self._after[index])

    def floor(self, bytes_max: int) -> Revision:
        """Return the oldest revision after which the log entries fit in ``bytes_max``; at least ``base``."""
        enough = self._bytes_in_all - bytes_max
        return self.base if enough <= 0 else Revision(self._after[bisect_left(self._bytes, enough)])

    def within(self, bytes_max: int) -> Slot:
        """Return the first slot from which the entries total at most ``bytes_max``; 0 if all entries fit, or
        if that slot has been dropped from this index."""
        enough = self._bytes_in_all - bytes_max
        return Slot(
            0 if enough <= self._bytes_forgotten else self.first + bisect_left(self._bytes, enough) + 1
        )


def read_slot_index(view: Reader) -> SlotIndex:
    """Return the index of all slots retained in the log in ``view``. Raises ``RecordDamaged``."""
    slots: SlotIndex | None = None
    for key, raw in view.iterate(number_key(OUTCOME, trimmed_slot(view) + 1), family_end(OUTCOME)):
        head = outcome_head(verify_checksum(key, raw))
        if slots is None:
            slots = SlotIndex(number_of(key), head.before)
        slots.append(head.after)
    return slots or SlotIndex(Slot(1), Revision(0))
