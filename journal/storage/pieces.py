"""Cuts huge records into pieces for LevelDB, and joins them again. PURE.

LevelDB keeps a record in one block. A new iterator verifies the checksum of one block in each level: the
first at or after its start, even if that is far beyond its range. So one outcome of 47 MiB would add 40 ms to
every range read, until the log is trimmed. Only the two families whose records can far exceed a value are
cut, so that reads of keys need no joining.

The first piece has the record's key, and each further one adds its number. A lost piece shows as a wrong
checksum of the record. The number of further pieces is stored apart, so that a deletion need not read them.
"""

from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from struct import Struct
from typing import Final

from journal.storage import Write
from journal.storage.records import OUTCOME, RECENT, family_end

type Record = tuple[bytes, bytes]

PIECE_BYTES: Final = 256 * 1024
"""The size of every piece but the last. It is part of the format."""
COUNTS: Final = b"\xff\xff~"
"""With a record's key: how many further pieces it has. These sort after all that the storage shows."""

_FAMILIES: Final = RECENT, OUTCOME
_FIRST, _END = min(_FAMILIES), family_end(max(_FAMILIES))
_NUMBER: Final = Struct(">H")
_KEY_BYTES: Final = 9
_PIECE_KEY_BYTES: Final = _KEY_BYTES + _NUMBER.size


class Cutter:
    """Turns the writes of whole records into those of their pieces."""

    def __init__(self, counts: Iterable[Record]) -> None:
        """``counts``: the stored records under ``COUNTS``."""
        self._counts = {key.removeprefix(COUNTS): int.from_bytes(count) for key, count in counts}

    def cut(self, writes: Sequence[Write]) -> Iterable[Write]:
        """Return what to store for ``writes``, as one batch."""
        largest = max(map(len, filter(None, map(itemgetter(1), writes))), default=0)
        if largest > PIECE_BYTES or (self._counts and self._counts.keys() & map(itemgetter(0), writes)):
            return self._cut(writes)
        return writes

    def _cut(self, writes: Sequence[Write]) -> Iterator[Write]:
        counts = self._counts
        for key, value in writes:
            if key in counts:
                yield COUNTS + key, None
                yield from ((key + _NUMBER.pack(number), None) for number in range(1, counts.pop(key) + 1))
            if value is None or len(value) <= PIECE_BYTES or not may_be_cut(key):
                yield key, value
                continue
            yield key, value[:PIECE_BYTES]
            for number, start in enumerate(range(PIECE_BYTES, len(value), PIECE_BYTES), 1):
                yield key + _NUMBER.pack(number), value[start : start + PIECE_BYTES]
                counts[key] = number
            yield COUNTS + key, _NUMBER.pack(counts[key])


def may_be_cut(key: bytes) -> bool:
    return len(key) == _KEY_BYTES and key.startswith(_FAMILIES)


def may_be_in(start: bytes, stop: bytes) -> bool:
    """Return whether a range of keys may hold pieces."""
    return stop > _FIRST and start < _END


def widened(stop: bytes) -> bytes:
    """Return the end of a range that has all pieces of the records before ``stop``."""
    key = stop[:_KEY_BYTES]
    return key + b"\xff" * _PIECE_KEY_BYTES if key != stop and may_be_cut(key) else stop


def joined(stored: Iterable[Record]) -> Iterator[Record]:
    """Yield whole records. Pieces of one that begins before the range are left out."""
    whole_key, parts = b"", list[bytes]()
    for key, value in stored:
        if len(key) == _PIECE_KEY_BYTES and key.startswith(_FAMILIES):
            if parts and key.startswith(whole_key):
                parts.append(value)
            continue
        if parts:
            yield whole_key, _emptied(parts)
        if len(value) == PIECE_BYTES and may_be_cut(key):
            whole_key, parts = key, [value]
        else:
            yield key, value
    if parts:
        yield whole_key, _emptied(parts)


def joined_backwards(stored: Iterable[Record]) -> Iterator[Record]:
    """Like ``joined``, in descending order."""
    pieces: list[Record] = []
    for key, value in stored:
        pieces.append((key, value))
        if len(key) != _PIECE_KEY_BYTES or not key.startswith(_FAMILIES):
            [record], pieces = joined(reversed(pieces)), []
            yield record


def _emptied(parts: list[bytes]) -> bytes:
    """Return ``parts`` joined, and free them, or the reader of a huge record would hold it twice."""
    whole = b"".join(parts)
    parts.clear()
    return whole
