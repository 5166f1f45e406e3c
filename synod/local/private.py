"""Closes a local cluster's own files to other users.

The directory itself keeps its mode: it may hold other things, and tasks of other users pass through it.
Agents close their directories themselves.
"""

import os
from contextlib import suppress
from pathlib import Path

from journal.util.files import exists, replacing
lazy from journal.security.exposure_file import EXPOSURE, record_exposure

_OWN = ("cluster.json", "cluster.lock", "provider.lock", "logs", "identity", "node-*", "balancer-*")


def close_files(folder: Path) -> None:
    """Take all permissions from the group and from others, except on files that are not this user's."""
    for pattern in _OWN:
        for path in folder.glob(pattern):
            with suppress(OSError):
                if (mode := path.stat().st_mode) & 0o077:
                    path.chmod(mode & 0o700)
    for current in folder.glob("node-*/CURRENT"):
        if not exists(current.with_name(EXPOSURE)):  # Data of 1.1.0: it would serve all users
            record_exposure(current.parent)


def replace_privately(path: Path, text: str) -> None:
    """Write a file whole or not at all, for its owner alone. Under sudo, it keeps that owner."""
    with replacing(path, 0o600) as file:
        file.write(text.encode())
        if os.geteuid() == 0:
            with suppress(OSError):
                os.fchown(file.fileno(), path.stat().st_uid, -1)
