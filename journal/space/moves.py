"""Old values that move to the history after their slot is folded, in several batches. PURE.

One offer can supersede more than a node's memory holds: the end of a lease deletes all its keys at one
revision. So a slot keeps only ``KEPT_BYTES_MAX`` of old values in memory. Of the others it keeps the metadata
(``Move``), and the values stay in storage, under their keys. The slot is visible at once. Its writes, which
would overwrite those values, wait until each has been copied to the history, and so do those of later slots.

Until the slot is stored, no record leads to a copy. So a crash in between loses nothing: the slot is folded
again, and any copy that is left equals the version that it stands for. Snapshots leave such copies out.
"""

from collections import deque
from typing import Final, NamedTuple

from journal.errors import RecordDamaged
from journal.space.record import MODIFIED, PAYLOAD, Stored, decode
from journal.storage import Reader, Write
from journal.storage.records import CURRENT, HISTORY, NUMBER, with_checksum

KEPT_BYTES_MAX: Final = 8 * 1024 * 1024
"""Bytes of stored values that one slot supersedes before it leaves the others in storage."""
VALUE_BYTES_MIN: Final = 512
"""A smaller value takes little more memory than its metadata, and is always kept."""
BATCH_BYTES: Final = 2 * 1024 * 1024
"""Bytes of values that are copied in one batch. The log's next write waits for that batch."""


class Move(NamedTuple):
    """A superseded version whose value is still stored under its key."""

    key: bytes
    end: int
    """The revision that superseded it."""
    head: Stored
    """The version without its value."""
    size: int
    """The size of its payload, with the value."""

    @property
    def history_key(self) -> bytes:
        return HISTORY + NUMBER.pack(self.end) + self.key

    def read(self, reader: Reader) -> Stored:
        """Return the version with its value. Raises ``RecordDamaged``."""
        # In this order, because the disk's thread may store the slot at any moment.
        for stored_key in (CURRENT + self.key, self.history_key):
            raw = reader.get(stored_key)
            if raw is not None and (record := decode(stored_key, raw))[MODIFIED] == self.head[MODIFIED]:
                return record
        raise RecordDamaged(CURRENT + self.key, f"it lacks the version of revision {self.head[MODIFIED]}")

    def write(self, record: Stored) -> Write:
        """Return the write that puts ``record``, this version with or without its value, into the history."""
        return self.history_key, with_checksum(self.history_key, record[PAYLOAD])


def next_batch(waiting: deque[Move], reader: Reader) -> tuple[list[Write], int]:
    """Take the first moves from ``waiting``; return their writes and size. Raises ``RecordDamaged``."""
    writes: list[Write] = []
    size = 0
    while waiting and size < BATCH_BYTES:
        move = waiting.popleft()
        writes.append(move.write(move.read(reader)))
        size += move.size
    return writes, size
