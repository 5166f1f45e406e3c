"""Detection of holes in LevelDB's write-ahead log: zeros in place of records, followed by more records.

LevelDB silently skips a record of type 0 and length 0, and the rest of its block, because old versions that
wrote the log through mmap left such records. But a block lost by the disk also reads as zeros. If the lost
range falls on record boundaries, its records would vanish unnoticed while later ones are replayed. So the log
is scanned before it is opened. Trailing zeros are normal after a crash; ``mark`` detects whether they replace
synced data.
"""

from pathlib import Path
from struct import Struct
from typing import Final

from journal.errors import FolderDamaged

BLOCK_BYTES: Final = 32 * 1024
HEADER: Final = Struct("<IHB")
"""A log record's checksum, length and type. Records fill a block, up to padding shorter than a header."""


def refuse_holes(folder: Path) -> None:
    """Raise ``FolderDamaged`` if a LevelDB log has zeros before later records; ``OSError`` if unreadable."""
    for log in sorted(folder.glob("*.log")):
        offset = hole_in(log.read_bytes())
        if offset is not None:
            raise FolderDamaged(f"{log}: a part of the log is lost: there are zeros at byte {offset}")


def hole_in(log: bytes) -> int | None:
    """Return the offset of zeros that precede more data; None if there are none, or LevelDB will notice."""
    offset = 0
    while offset + HEADER.size <= len(log):
        left = BLOCK_BYTES - offset % BLOCK_BYTES
        if left < HEADER.size:
            offset += left
            continue
        _checksum, length, kind = HEADER.unpack_from(log, offset)
        if kind == 0 and length == 0:
            return offset if log.count(0, offset) < len(log) - offset else None
        if HEADER.size + length > left:
            return None
        offset += HEADER.size + length
    return None
