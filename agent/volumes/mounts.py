"""Distinguishes a disk mounted at a volume's data directory from the underlying directory.

A volume's id is kept beside its data, because databases refuse a directory that is not empty. So the id is
still there when the disk is not, and must depend on that disk.
"""

import hashlib
import os
from collections.abc import Set
from pathlib import Path

from agent.supervision.isolation import mount_table

ID_CHARACTERS = 32


def mount_points() -> set[Path]:
    return {Path(point) for point, _ in mount_table()}


def id_at(volume_id: str, data: Path, points: Set[Path]) -> str:
    """Return the id of a volume whose ``data`` may be a mount point, or a link to another file system."""
    target, beside = Path(os.path.realpath(data)), Path(os.path.realpath(data.parent))
    mount = _mount_of(target, points)
    if mount == _mount_of(beside, points):
        return volume_id
    within = os.fsencode(target.relative_to(mount))
    return hashlib.sha256(f"{volume_id}:".encode() + within).hexdigest()[:ID_CHARACTERS]


def _mount_of(path: Path, points: Set[Path]) -> Path:
    return next((each for each in (path, *path.parents) if each in points), Path("/"))
