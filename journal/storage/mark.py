"""The sync mark: a count of synced batches, kept outside LevelDB to detect a truncated log.

LevelDB detects corruption in the middle of its log, and missing tables. But it treats a missing or truncated
log, or a corrupt length in one of the last records, as the normal result of a crash. Synced batches have been
acknowledged to peers, and a voter that forgets them is unsafe. So each synced batch includes its sequence
number, which is also written to a small file after the fsync. A directory whose data ends below that number
has lost synced batches, and is rejected.

The file is fsynced at startup but not with each batch, which would double the cost of a commit. It survives a
process crash. A power loss may leave an older number, but never one above what is durable, because it is
written after the fsync. So there are no false alarms, but the mark cannot detect the loss of the last batches
before a power loss (the kernel's writeback delay, at most about 30 s). If the mark itself is missing or
corrupt, the data is assumed to be complete.
"""

import os
from pathlib import Path
from struct import Struct
from typing import Final

from journal.errors import FolderDamaged
from journal.storage.checksum import crc32

NAME: Final = "SYNCED"
"""The name of the file in the data directory. LevelDB does not use this name, and ignores the file."""

_MARK = Struct(">QI")  # number of synced batches, checksum
_NUMBER = Struct(">Q")


class SyncMark:
    """A file with the count of fsynced batches, to detect a truncated LevelDB log. May raise ``OSError``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._file = os.open(folder / NAME, os.O_RDWR | os.O_CREAT, 0o644)

    def check(self, synced: int) -> None:
        """Update the file to LevelDB's count, ``synced``. Raises ``FolderDamaged`` if the file had more."""
        marked = self._read()
        if marked is not None and marked > synced:
            raise FolderDamaged(
                f"{self._folder}: the log was cut short: it ends at the synced batch {synced} of {marked}"
            )
        self.note(synced)
        os.fsync(self._file)

    def note(self, synced: int) -> None:
        """Record that ``synced`` batches are durable."""
        os.pwrite(self._file, _MARK.pack(synced, crc32(_NUMBER.pack(synced))), 0)

    def close(self) -> None:
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def _read(self) -> int | None:
        packed = os.pread(self._file, _MARK.size, 0)
        if len(packed) < _MARK.size:
            return None
        number, checksum = _MARK.unpack(packed)
        return int(number) if checksum == crc32(_NUMBER.pack(number)) else None
