"""The growth of the files that a task has open in its volumes. Blocks.

A walk through a large volume takes longer than one ``dd`` takes to fill the disk. Only open files count here:
a database closes each of its files soon, and the walk then sees what it has deleted in return.
"""

import os
from collections.abc import Collection, Generator, Mapping
from contextlib import suppress

from agent.disk.writers import OpenFile, open_files
from agent.host.trees import BLOCK_BYTES
from journal.util.lazy import dataclass

Inode = tuple[int, int]


@dataclass(slots=True)
class _File:
    path: str
    volume: str
    """Empty: it does not count."""
    first: int
    counted: int
    """Its size in the last whole walk, or else when it was first seen."""
    size: int


class Appended:
    """Of one task."""

    def __init__(self) -> None:
        self.files: dict[Inode, _File] = {}

    def look(
        self, volumes: Collection[str], pids: Collection[int], watched: Collection[int]
    ) -> Generator[None]:
        seen = set[Inode]()
        for file in open_files(pids, watched):
            if file is not None and file.facts.st_nlink:
                seen.add(inode := (file.facts.st_dev, file.facts.st_ino))
                size = file.facts.st_blocks * BLOCK_BYTES
                if (known := self.files.get(inode)) is None:
                    self.files[inode] = _File(file.path, _volume_of(file, volumes), size, size, size)
                elif known.path == file.path:
                    known.size = size
                else:  # it may have replaced another, which only a walk can tell
                    known.volume = ""
            yield
        self.files = {inode: self.files[inode] for inode in seen}

    def walked(self, sizes: Mapping[Inode, int]) -> None:
        """Take in that a walk has ended, and the sizes that it found."""
        for inode, known in self.files.items():
            known.counted = sizes.get(inode, known.counted)

    def in_all(self, device: int) -> int:
        files = (file for (on, _), file in self.files.items() if on == device and file.volume)
        return sum(max(file.size - file.first, 0) for file in files)

    def uncounted(self, device: int, volume: str) -> int:
        """Return the growth that the last walk has not seen."""
        files = (file for (on, _), file in self.files.items() if on == device and file.volume == volume)
        return sum(max(file.size - file.counted, 0) for file in files)


def _volume_of(file: OpenFile, volumes: Collection[str]) -> str:
    """Its process may see a volume under any path, but the end of the file's is the same."""
    parts = file.path.split("/")
    for volume in volumes:
        for start in range(1, len(parts)):
            with suppress(OSError):
                if os.path.samestat(os.lstat("/".join((volume, *parts[start:]))), file.facts):
                    return volume
    return ""
