"""Writing files so that they survive a power loss."""

from __future__ import annotations

import os
from pathlib import Path


def sync_path(path: Path) -> None:
    """Fsync a file's content, or a directory's entries."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def write_synced(path: Path, data: bytes, temporary: str = "") -> None:
    """Write and fsync a file, atomically if given a ``temporary`` name. The directory is not fsynced."""
    written = path.with_name(temporary) if temporary else path
    with written.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    if temporary:
        written.replace(path)
