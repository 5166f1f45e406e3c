"""Reads what supervisors write: ``agent.supervisor`` says which file means what."""

import os
from pathlib import Path

from journal.util.files import exists

RESTART = "restart."
"""Folder of a later attempt, below the container's: ``restart.1`` and so on. The last two are kept."""


def attempt_folder(base: Path) -> tuple[Path, int]:
    """Return the folder of the latest attempt that was written down, and its number."""
    latest = max(restarts(base), default=0)
    return (base / f"{RESTART}{latest}" if latest else base), latest


def restarts(base: Path) -> dict[int, Path]:
    """Return the folders of the later attempts that were written down, by number."""
    try:
        names = [name for name in os.listdir(base) if name.startswith(RESTART)]  # noqa: PTH208
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return {}
    folders = (base / name for name in names)
    return {int(each.name.removeprefix(RESTART)): each for each in folders if exists(each / "spec.json")}
