"""A server's ``node/``. It may be a mount point or a link, so only its entries are moved and deleted.

An old journal and a restored one are kept inside it: that is the disk with room for them. A journal is one
only with its ``CURRENT``, which therefore goes first and comes last: no node runs on half of one.
"""

import shutil
import time
import uuid
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from journal.util.files import exists, is_dir, is_symlink, sync_path
from synod.machine.folder import MachineError

RESTORED, LOST, CURRENT = "restored", "lost-", "CURRENT"


def entries(folder: Path) -> list[Path]:
    """Return what a directory holds, without what belongs to its file system."""
    found = [each for each in folder.iterdir() if each.name != "lost+found"] if exists(folder) else []
    return sorted(found, key=lambda each: (each.name != CURRENT, each.name))


def journal_files(node: Path) -> list[Path]:
    return [each for each in entries(node) if each.name != RESTORED and not each.name.startswith(LOST)]


def require_there(node: Path) -> None:
    if is_symlink(node) and not is_dir(node):
        raise MachineError(f"{node} links to {node.readlink()}, which is no directory", "Mount or create it.")


def delete(paths: Iterable[Path]) -> None:
    for path in paths:
        if is_dir(path) and not is_symlink(path):
            shutil.rmtree(path)
        else:
            path.unlink()


def wipe(folder: Path) -> None:
    """Delete a directory. A mount point or a link stays, empty."""
    delete(entries(folder))
    with suppress(OSError):
        folder.rmdir()


def set_aside(node: Path) -> None:
    """Move what is left of a journal to ``lost-*``. An interrupted move is continued."""
    partial = node / f"{LOST}partial"
    for file in journal_files(node):
        partial.mkdir(mode=0o700, exist_ok=True)
        file.rename(partial / file.name)
        if file.name == CURRENT:
            sync_path(node)
    if exists(partial):
        partial.rename(node / time.strftime(f"{LOST}%Y%m%d-%H%M%S-{uuid.uuid4().hex[:4]}"))
        sync_path(node)


def take_restored(node: Path) -> None:
    """Make the restored journal the node's."""
    node.chmod(0o700)
    for file in reversed(entries(node / RESTORED)):
        if file.name == CURRENT:
            sync_path(node)
        file.rename(node / file.name)
    (node / RESTORED).rmdir()
    sync_path(node)
