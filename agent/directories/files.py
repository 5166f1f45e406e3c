"""Gives a task its own copy of its job's files, unless it can start in their real directory."""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit
from agent.directories.sources import JobGone, remember
from agent.directories.written import SENT
from agent.host.job_directories import FILES
from agent.host.room import check_room
from agent.process.accounts import FIRST, family_id
from agent.process.spec import resolve_user
from agent.store.keeper import BundleKeeper
from agent.store.manifest import on_disk
from agent.store.request import Name
from agent.store.transfer import Changed
from cluster import keys
from cluster.records.bundles import FilesUse, JobFiles
from cluster.records.jobs import Job
from cluster.storage.bundles import files_key
from journal.util.files import exists

THREADS = 4
REAL_S = 10.0
"""How long a step's further tasks rely on a look at the real directory."""

User = tuple[int, int, list[int]]


class FileProvider:
    """Of one agent. ``confines``: says whether it confines all tasks."""

    def __init__(
        self, keeper: BundleKeeper, folder: Path, confines: Callable[[], bool], wait_s: float
    ) -> None:
        self._keeper, self._folder, self._confines, self._wait_s = keeper, folder, confines, wait_s
        self._threads = trio.CapacityLimiter(THREADS)
        self._files: dict[str, JobFiles] = {}
        self._real_until: dict[tuple[str, str], float] = {}

    def is_needed(self, local: LocalTask) -> bool:
        task = local.task.job
        if task is None or task.files is None:
            return False
        return trio.current_time() >= self._real_until.get((task.job, task.step), float("-inf"))

    async def provide(self, local: LocalTask, home: Path) -> str:
        """Give a task its copy. Return what to tell one that starts in the real directory instead.

        Raises ``JobGone``, ``NoRoom``, and what a ``BundleKeeper`` does.
        """
        task, keeper = local.task.job, self._keeper
        if task is None or not self.is_needed(local) or exists(home / FILES):
            return ""
        files, user = await self._files_of(task.job), await trio.to_thread.run_sync(self._user_of, local)
        look = partial(trio.to_thread.run_sync, is_real, files, user, abandon_on_cancel=True)  # it may hang
        if task.files is FilesUse.DEFAULT and await look():
            if not await trio.to_thread.run_sync(_is_same, files, abandon_on_cancel=True):
                return f"starting in this machine's own {files.directory}; files: true gives a copy"
            if user is not None and not await trio.to_thread.run_sync(
                _may_write, files, user, abandon_on_cancel=True
            ):
                return f"this task's user cannot write to {files.directory}: write results to $SYNOD_OUTPUT"
            remember(self._real_until, (task.job, task.step), trio.current_time() + REAL_S)
            return ""
        name = Name(files_key(keeper.cluster, local.task.team, files.digest), local.task.team, files.digest)
        with keeper.bundles.using(name):
            try:
                await self._copy(name, local, home, files.modes)
            except Changed:  # now the damaged blob is missing, and is fetched
                await self._copy(name, local, home, files.modes)
        return ""

    async def _copy(self, name: Name, local: LocalTask, home: Path, modes: str) -> None:
        task = local.task.job
        assert task is not None
        manifest = await self._keeper.fetch(name, job=task.job, task=local.id, wait_s=self._wait_s)
        check_room(home, sum(on_disk(entry.size) for entry in manifest.entries))

        def unpack() -> None:
            (home / SENT).write_bytes(manifest.packed)
            # An image's entry point may change to any user.
            top_mode = 0o755 if local.is_process else 0o777
            self._keeper.bundles.unpack(name.team, manifest, home / FILES, modes, top_mode)
            (home / SENT).touch()

        await trio.to_thread.run_sync(unpack, limiter=self._threads)

    async def _files_of(self, job: str) -> JobFiles:
        if (files := self._files.get(job)) is None:
            record = await self._keeper.journal.get(keys.job(self._keeper.cluster, job))
            if record is None or (files := Job.unpack(record.value).files) is None:
                raise JobGone(f"job {job} no longer exists")
        remember(self._files, job, files)
        return files

    def _user_of(self, local: LocalTask) -> User | None:
        """Return whom a process will run as. None: the agent's own user, or one of an image or a sandbox."""
        if not local.is_process or local.definition.sandbox is not None:
            return None
        if named := local.containers[0].user:
            with suppress(Unfit):  # its start will say so
                return resolve_user(named)
        elif local.task.confined or self._confines():
            account = family_id(self._folder, local.definition.family)
            return account, account, []
        return None


def is_real(files: JobFiles, user: User | None) -> bool:
    """Say whether the submitter's directory is on this machine, and a user may enter it. Blocks."""
    directory = Path(files.directory)
    try:
        resolved = directory.resolve()
        if not all(_may(os.X_OK, each, user) for each in (resolved, *resolved.parents)):
            return False
    except PermissionError:  # a file server may refuse root, and let a user in that it knows
        return user is not None and user[0] < FIRST
    except OSError, RuntimeError:
        return False
    are_there = [os.path.lexists(directory / name) for name in files.names]
    return (
        any(are_there[:1]) or 2 * sum(are_there) >= len(are_there) > 0
    )  # the job's file may have been temporary


def _is_same(files: JobFiles) -> bool:
    """Say whether it is the submitter's very directory, and not another checkout at that path. Blocks."""
    with suppress(OSError):
        return Path(files.directory).stat().st_ino % (1 << 63) == files.inode
    return True


def _may_write(files: JobFiles, user: User) -> bool:
    with suppress(OSError):
        return _may(os.W_OK, Path(files.directory), user)
    return True


def _may(access: int, directory: Path, user: User | None) -> bool:
    """``access``: as for ``os.access``, whose bits are those of a mode."""
    facts = directory.stat()
    if user is None or user[0] == 0:
        return os.access(directory, access)
    with suppress(OSError):
        if os.getxattr(directory, "system.posix_acl_access"):
            return True  # in doubt the task tries, and says what it finds
    shift = 6 if facts.st_uid == user[0] else 3 if facts.st_gid in (user[1], *user[2]) else 0
    return bool(facts.st_mode >> shift & access)
