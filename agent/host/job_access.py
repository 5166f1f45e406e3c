"""Lets a task's user use the files that its agent has unpacked, without opening them to others.

Files are unpacked with the modes that they had, before it is known who will run: only an image knows the user
of its container. So the runtime hands them over, just before the task's first start. Where it cannot, they
are opened to all users instead, and only the directory above them keeps others out.
"""

import os
import shutil
import stat
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import NamedTuple

import trio

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit
from agent.host.job_directories import CHECKPOINT, FILES, INPUTS, OUTPUT, home_of
from agent.host.room import NoRoom, check_room
from journal.util.files import exists

_DUE = "unowned"
"""In a task's home, while its directories are yet to be handed over."""

Owner = tuple[int, int]


class _Entry(NamedTuple):
    directory: int
    name: str
    path: str
    """Of the open file, so no link can redirect it."""
    facts: os.stat_result


def mark_due(home: Path) -> None:
    home.mkdir(0o700, exist_ok=True)
    (home / _DUE).touch()


async def hand_over(
    local: LocalTask, task_folder: Path, find_owner: Callable[[], Awaitable[Owner | None]]
) -> None:
    """Give a task's directories to its user, unless that is done. Raises ``Unfit``."""
    if not (local.has_directories and os.access((home := home_of(task_folder)) / _DUE, os.F_OK)):
        return
    has_one_user = len(local.containers) == 1 or (
        local.is_process and len({container.user for container in local.containers}) == 1
    )
    owner = await find_owner() if has_one_user else None
    try:
        await trio.to_thread.run_sync(_give_all, home, owner)
    except (OSError, NoRoom, RecursionError) as error:
        raise Unfit(f"the task's directories cannot be given to its user: {error}") from None


def _give_all(home: Path, owner: Owner | None) -> None:
    """``owner``: None if it is unknown, or there are several."""
    agent = os.geteuid()
    if owner is None or owner[0] != agent:
        owner = owner if agent == 0 else None
        for entry in chain.from_iterable(_entries(home / name) for name in (FILES, CHECKPOINT, OUTPUT)):
            _give(entry.path, entry.facts.st_mode, owner, shared=0o7)
        _give_inputs(home, owner)
    (home / _DUE).unlink(missing_ok=True)


def _give_inputs(home: Path, owner: Owner | None) -> None:
    """Give those that not everyone may read. Other tasks share files by hard links, so it takes copies."""
    with tempfile.TemporaryDirectory(dir=home) as copies:
        for entry in _entries(home / INPUTS):
            mode, path = entry.facts.st_mode, entry.path
            if not mode >> 6 & 0o5 & ~mode:
                continue
            is_copied = exists(copy := Path(copies, str(entry.facts.st_ino)))
            if not (is_copied or (stat.S_ISREG(mode) and entry.facts.st_nlink > 1)):
                _give(path, mode, owner, shared=0o5)
                continue
            if not is_copied:
                check_room(home, entry.facts.st_size)
                _give(shutil.copy2(path, str(copy)), mode, owner, shared=0o5)
            os.link(copy, f"{copies}/next")
            os.replace(f"{copies}/next", entry.name, dst_dir_fd=entry.directory)


def _give(path: str, mode: int, owner: Owner | None, *, shared: int) -> None:
    """``shared``: which of the owner's permissions everyone gets, if the file cannot be given."""
    if owner is not None:
        with suppress(OSError):  # a user namespace may lack the user
            os.chown(path, *owner)
            return
    os.chmod(path, mode & 0o777 | (mode >> 6 & shared) * 0o011)  # noqa: PTH101


def _entries(top: Path) -> Iterator[_Entry]:
    """Yield a tree's directories and files. A task of the same user may be swapping links in meanwhile."""
    for _, _, files, directory in os.fwalk(top) if exists(top) else ():
        for name in (".", *files):
            trio.from_thread.check_cancelled()
            handle = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)
            try:
                if stat.S_ISREG((facts := os.fstat(handle)).st_mode) or name == ".":
                    yield _Entry(directory, name, f"/proc/self/fd/{handle}", facts)
            finally:
                os.close(handle)
