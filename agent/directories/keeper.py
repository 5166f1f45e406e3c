"""Fills a task's directories before it starts, and saves them when it has stopped.

Both may be cut short by the agent's death, and are then done again. A directory is renamed into place when it
is complete, so one that exists is left alone: a container may be using it.
"""

import errno
import json
import os
import shutil
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import field, replace
from functools import partial
from pathlib import Path
from tarfile import TarError
from typing import IO

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.directories import (
    NOTHING_SAVED,
    RESTARTED,
    Saved,
    has_left_work,
    has_run,
    may_have_succeeded,
    with_saved,
)
from agent.decide.disk import BYTES, claim_bytes
from agent.decide.model import LocalTask
from agent.directories.archives import MIB, Invalid, TooLarge, Tree, as_array, pack_trees
from agent.directories.containers import copy_out, writes_to_container
from agent.directories.copies import CopySender
from agent.directories.fetcher import Fetcher, Lost
from agent.directories.files import FileProvider
from agent.directories.model import Archive, Content, Place, Source
from agent.directories.running import RunningCheckpoints
from agent.directories.shared import SharedStore
from agent.directories.sources import JobGone, Sources
from agent.directories.store import Full, LocalStore
from agent.directories.written import Written, find_written, listed, listed_left_out, written_in
from agent.docker.api import DockerApi, DockerAway, DockerError, DockerTimeout
from agent.host.job_access import mark_due
from agent.host.job_directories import (
    BOOT,
    CHECKPOINT,
    FILES,
    INPUTS,
    OUTPUT,
    VARIABLES,
    create_home,
    has_files,
    home_of,
    is_of_this_boot,
)
from agent.host.room import NEARLY_FULL, NoRoom, check_room, room_in
from agent.host.trees import remove
from agent.process import checkpoints
from agent.store.blobs import OverQuota, Owner
from agent.store.manifest import StoreError
from agent.supervision.state import write_json
from cluster.codec import RecordInvalid
from cluster.records import StopCode, TaskStatus
from cluster.records.tasks import VANISHED, JobTask
from cluster.syntax import index_sets
from journal.util.files import exists, is_dir, sync_path
from journal.util.lazy import dataclass

SAVED = "saved.json"
THREADS = 4
FAILED = "ResourceInitializationError: "
NOT_SAVED = "JobDirectoryError: "
STOPPED = FAILED + "the task was stopped while its data was fetched"
SAVE_TRIES_MAX = 20
"""The disk's free room is only estimated, so room may be made for a save that never fits."""


@dataclass
class _Fetch:
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    done: trio.Event = field(default_factory=trio.Event)


@dataclass(kw_only=True)
class DirectoryKeeper:
    """Of one agent."""

    task_folder: Callable[[str], Path]
    sources: Sources
    fetcher: Fetcher
    store: LocalStore
    shared: SharedStore | None
    bytes_max: int
    """Of one directory."""
    links_inputs: bool
    """Whether tasks cannot write to the agent's files, so that hard links can stand in for copies."""
    is_stopping: Callable[[str], bool]
    make_room: Callable[[int, str], Awaitable[bool]]
    """For N bytes of a team; says whether they fit now."""
    owner: Callable[[LocalTask], Awaitable[Owner]]
    """Looks up a team's quota."""
    free_quota: Callable[[Owner, int], Awaitable[bool]]
    """Deletes what a team can spare, so that N bytes fit into its quota; says whether to try again."""
    tell: Callable[[LocalTask, str], None]
    """Puts a line at the start of a task's log."""
    finished: Callable[[str], None]
    """Hears of a task for which ``finish`` has a status now."""
    nursery: trio.Nursery
    log: FilteringBoundLogger
    engine: DockerApi | None = None
    files: FileProvider | None = None
    running: RunningCheckpoints | None = None
    copies: CopySender | None = None
    _fetches: dict[str, _Fetch] = field(default_factory=dict)
    _saved: dict[str, Saved | None] = field(default_factory=dict)
    _making_room: trio.Lock = field(default_factory=trio.Lock)
    _threads: trio.CapacityLimiter = field(default_factory=partial(trio.CapacityLimiter, THREADS))

    # -- before the start -----------------------------------------------------------------

    async def provide(self, local: LocalTask) -> str:
        """Fetch a task's inputs and checkpoint, or return why it cannot start. Raises ``JournalError``."""
        task = local.task.job
        if task is None or self.is_stopping(local.id):
            return STOPPED
        fetch = self._fetches[local.id] = _Fetch()
        try:
            with fetch.scope:
                home = await self.fetcher.in_thread(partial(self._open, local))
                if self.files is not None and (note := await self.files.provide(local, home)):
                    self.log.warning("files.missing", task=local.id, job=task.job, reason=note)
                    self.tell(local, note)
                if problem := await self._provide_inputs(local.id, task, home):
                    return FAILED + problem
                if task.attempt > 1 and not exists(home / CHECKPOINT):
                    await self._provide_checkpoint(local, task, home)
                return ""
            return STOPPED
        except StoreError as error:
            return f"{FAILED}cannot fetch the job's files: {_text(error)}"
        except (OSError, NoRoom, JobGone, RecordInvalid) as error:
            return f"{FAILED}cannot provide the task's directories: {_text(error)}"
        finally:
            del self._fetches[local.id]
            fetch.done.set()

    def is_fetching_for(self, task: str) -> bool:
        return task in self._fetches

    async def _cancel(self, local: LocalTask) -> None:
        """End a task's fetch, and wait for that."""
        if fetch := self._fetches.get(local.id):
            fetch.scope.cancel()
            await fetch.done.wait()

    def _open(self, local: LocalTask) -> Path:
        home = home_of(self.task_folder(local.id))
        (home / SAVED).unlink(missing_ok=True)
        if not is_of_this_boot(home):  # it is new, or else its inputs were never synced
            if _has_entries(f"{home}/{OUTPUT}"):
                raise OSError("the machine was restarted while the task ran")
            remove(home / INPUTS)
            remove(home / FILES)
            mark_due(home)
            (home / BOOT).unlink(missing_ok=True)
        return create_home(home.parent)

    async def _provide_inputs(self, reader: str, task: JobTask, home: Path) -> str:
        if not (task.inputs or task.paired_inputs) or exists(home / INPUTS):
            return ""
        places = await self.sources.inputs(task)
        while True:
            if (size := sum(each.size for each in places)) > self.store.bytes_max:
                return (
                    f"its inputs take {size / MIB:.0f} MiB, and the limit is {self.store.bytes_max / MIB:g}"
                    " (synod agent --keep-job-mib)"
                )
            with self.fetcher.using(list(places)):
                lost = await self.fetcher.outputs(list(places), reader)
                if not lost:
                    await self.fetcher.in_thread(partial(self._assemble, places, home))
                    return ""
            places = await self.sources.inputs(task)
            if lost := {source: why for source, why in lost.items() if source in places}:
                return await self._note_lost(lost, home)
            # All have been computed again meanwhile.

    def _assemble(self, places: Mapping[Source, Place], home: Path) -> None:
        copies: dict[int, str] = {}  # by inode: a file with many names has counted once against the limits

        def copy(source: str, target: str) -> None:
            trio.from_thread.check_cancelled()
            facts = os.stat(source)  # noqa: PTH116
            if same := copies.get(facts.st_ino, source if self.links_inputs else None):
                with suppress(OSError):  # too many links, or another file system
                    os.link(same, target)
                    return
            check_room(home, facts.st_size)
            shutil.copy2(source, target)
            if facts.st_nlink > 1:
                copies[facts.st_ino] = target

        staging = home / f"{INPUTS}.partial"
        remove(staging)
        _open_directory(staging)
        for source, (place, is_array) in places.items():
            if not exists((staging / place).parent):
                _open_directory((staging / place).parent)
            shutil.copytree(self.fetcher.tree(source), staging / place, symlinks=True, copy_function=copy)
            if is_array:
                as_array(staging / place)
        staging.rename(home / INPUTS)

    async def _note_lost(self, lost: Lost, home: Path) -> str:
        by_step: dict[str, int] = {}
        for source in lost:
            step = source.archive.step
            by_step[step] = by_step.get(step, 0) | 1 << source.archive.task_index
        saved = Saved(lost_inputs={step: index_sets.packed(indexes) for step, indexes in by_step.items()})
        await self.fetcher.in_thread(partial(_write, home, saved))
        first, why = next(iter(lost.items()))
        step = first.archive.step
        return f"the output of {step}[{index_sets.shown(by_step[step])}] is lost: {why}"

    async def _provide_checkpoint(self, local: LocalTask, task: JobTask, home: Path) -> None:
        source, notes = await self.sources.checkpoint(task), list[str]()

        async def from_running(after: int) -> int:
            running = self.running
            return await running.restore(local, home / CHECKPOINT, after, notes.append) if running else 0

        last = source.archive.number if source else 0
        has_newer = await from_running(last)
        if (
            source
            and not has_newer
            and (lost := await self.fetcher.checkpoint(source, local.id, home / CHECKPOINT))
        ):
            notes.append(f"starting without the checkpoint of attempt {last}: {lost[source]}")
            if earlier := await from_running(0):
                notes.append(f"it has the one that attempt {earlier} saved while it ran")
        if notes:
            self.log.warning("checkpoint.lost", task=local.id, job=task.job, reason=notes[0])
            self.tell(local, "; ".join(dict.fromkeys(notes)))

    # -- after the end --------------------------------------------------------------------

    def finish(self, local: LocalTask, status: TaskStatus) -> TaskStatus | None:
        """Return a stopped task's status with what it has left. None: that is being saved."""
        if local.id not in self._saved:
            home = home_of(self.task_folder(local.id))
            checkpoints.unlink(local, home)
            is_idle = not local.needs_data and not any(_has_entries(f"{home}/{it}") for it in Content)
            is_idle = is_idle and not (has_files(local, home) or written_in(local, home))
            is_idle = is_idle and not (self.engine is not None and writes_to_container(local))
            if is_idle and not os.path.lexists(f"{home}/{SAVED}"):
                self._saved[local.id] = _before_saving(local, status, home)
            else:
                self._saved[local.id] = None
                self.nursery.start_soon(self._finish, local, status, home)
        saved = self._saved[local.id]
        return None if saved is None else with_saved(local, status, saved)

    async def leave(self, local: LocalTask) -> None:
        """Let go of a task that is being removed from this machine."""
        await self._cancel(local)
        if self._saved.pop(local.id, None) is None:
            checkpoints.unlink(local, home_of(self.task_folder(local.id)))

    async def _finish(self, local: LocalTask, status: TaskStatus, home: Path) -> None:
        await self._cancel(local)
        saved, is_recorded = _read(home), True
        if saved is None:
            saved = _before_saving(local, status, home)
            if has_run(status) and _has_entries(f"{home}/{CHECKPOINT}"):
                saved = await self._save(local, Content.CHECKPOINT, [_tree(local, home / CHECKPOINT)], saved)
            if may_have_succeeded(local, status) and not saved.failure:
                saved = await self._save_output(local, status, home, saved, may_evict=True)
            elif has_left_work(status) and is_of_this_boot(home):
                saved = await self._save_failed(local, status, home, saved)
            try:
                if saved != NOTHING_SAVED:
                    await self._in_thread(partial(_write, home, saved))
            except OSError:
                is_recorded = False  # the next agent may have to save them again
        if self.copies is not None and (result := self._uncopied_result(local, status, saved)):
            saved = replace(saved, output_copy=await self.copies.send(result, saved.output_bytes, local.id))
        if local.id in self._saved:
            self._saved[local.id] = saved
        self.finished(local.id)
        if is_recorded:
            await self._in_thread(partial(_clear, home))

    def _uncopied_result(self, local: LocalTask, status: TaskStatus, saved: Saved) -> Archive | None:
        """The copy is not written down: an agent that restarts before its report sends it again."""
        task, has_exited = local.task.job, status.stop_code is StopCode.ESSENTIAL_CONTAINER_EXITED
        has_succeeded = has_exited and may_have_succeeded(local, status) and not saved.failure
        if task is None or not (task.is_result and has_succeeded and saved.output_bytes):
            return None
        archive = Archive(task.job, task.step, task.index, task.attempt, Content.OUTPUT)
        return archive if self.store.find(archive, saved.output_bytes) else None  # or it is shared

    async def _save_output(
        self, local: LocalTask, status: TaskStatus, home: Path, saved: Saved, *, may_evict: bool
    ) -> Saved:
        """Save a task's output with what it wrote in its private working directory.

        What is in a tagged directory may be a mere cache, so it never makes the save fail.
        """
        limit = min(claim_bytes(local, []) or self.bytes_max, self.bytes_max)
        try:
            in_container = []
            was_created = any(it.runtime_id for it in status.containers if it.name == local.main.name)
            if self.engine is not None and was_created and writes_to_container(local):
                in_container = await copy_out(self.engine, local, home, self.bytes_max)
            for spare_bytes in (limit // 2, 0):
                written = await self._written(local, home, spare_bytes)
                trees = _with_output(local, home, written.trees)
                tried = await self._save(local, Content.OUTPUT, trees, saved, may_evict) if trees else saved
                if not (tried.failure and written.has_caches):
                    break
        except (DockerAway, DockerTimeout) as error:
            return replace(saved, failure=f"{VANISHED}: what it wrote cannot be read: {_text(error)}")
        except TooLarge as error:
            why = f"what it wrote in its working directory {error}; write scratch files to $TMPDIR"
            return replace(saved, failure=NOT_SAVED + why)
        except (OSError, StoreError, DockerError, NoRoom, ValueError, OverflowError, TarError) as error:
            return replace(saved, failure=f"{NOT_SAVED}its working directory cannot be read: {_text(error)}")
        return replace(tried, left_out=listed_left_out([*written.left_out, *in_container]))

    async def _save_failed(self, local: LocalTask, status: TaskStatus, home: Path, saved: Saved) -> Saved:
        """Save what a task that failed has left. That neither hides why it failed, nor displaces results."""
        tried = await self._save_output(local, status, home, NOTHING_SAVED, may_evict=False)
        why = tried.failure.partition(": ")[2]
        not_kept = why and f"its files are not kept: {why}"
        return replace(saved, output_bytes=tried.output_bytes, left_out=tried.left_out, not_kept=not_kept)

    async def _written(self, local: LocalTask, home: Path, spare_bytes: int) -> Written:
        if not written_in(local, home):
            return Written([], [], has_caches=False)
        tick = trio.from_thread.check_cancelled
        return await self._in_thread(partial(find_written, local, home, tick, spare_bytes))

    async def _save(
        self, local: LocalTask, content: Content, trees: Sequence[Tree], saved: Saved, may_evict: bool = True
    ) -> Saved:
        task = local.task.job
        assert task is not None
        archive = Archive(task.job, task.step, task.index, task.attempt, content)
        claim = claim_bytes(local, [])
        is_claim_less = content is Content.OUTPUT and 0 < claim < self.bytes_max
        try:
            size = await self._store(
                archive, trees, local, claim if is_claim_less else self.bytes_max, may_evict
            )
        except TooLarge as error:  # a short task can end before its claim is first checked
            why = f"is over the task's disk limit of {BYTES.shown(claim)}" if is_claim_less else str(error)
        except Invalid as error:
            why = str(error)
        except (Full, OverQuota, OSError) as error:
            why = f"cannot be saved: {_text(error)}"
        else:
            is_output = content is Content.OUTPUT
            return replace(saved, output_bytes=size) if is_output else replace(saved, checkpoint_bytes=size)
        if names := listed(trees):
            why += (
                f". It includes what the task wrote in its working directory ({names}); delete scratch files"
            )
        return replace(saved, failure=saved.failure or f"{NOT_SAVED}{VARIABLES[content]} {why}")

    async def _store(
        self,
        archive: Archive,
        trees: Sequence[Tree],
        local: LocalTask,
        bytes_max: int,
        may_evict: bool = True,
    ) -> int:
        directory = trees[0].directory
        packing = partial(pack_trees, trees, tick=trio.from_thread.check_cancelled)
        write = partial(packing, bytes_max=bytes_max)
        if self.shared is not None:
            try:
                return await self.shared.call(partial(self.shared.save, archive, write), self.bytes_max)
            except OSError as error:
                self.log.warning("archive.not_shared", job=archive.job, reason=str(error))
        write = partial(_pack_if_room, packing, directory, bytes_max)
        save = partial(self.store.save, archive, write, owner := await self.owner(local))
        try:
            return await self._in_thread(save)
        except (Full, OverQuota) as error:
            refusal = error
        async with self._making_room:  # or all that wait would count on the same room
            for _ in range(SAVE_TRIES_MAX if may_evict else 0):
                size, is_full = refusal.size, isinstance(refusal, Full)
                if not await (self.make_room(size, owner.team) if is_full else self.free_quota(owner, size)):
                    break
                try:
                    with self.store.awaiting(size):
                        return await self._in_thread(save)
                except (Full, OverQuota) as error:  # a first attempt has taken it
                    refusal = error
        raise refusal

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, limiter=self._threads)


def _tree(local: LocalTask, directory: Path) -> Tree:
    return Tree(directory, checkpoints.aliases_of(local, directory.name))


def _with_output(local: LocalTask, home: Path, written: Sequence[Tree]) -> list[Tree]:
    """What it wrote stands in for an empty output only in a result: a later step would take it as input."""
    is_result = local.task.job is not None and local.task.job.is_result
    if not _has_entries(f"{home}/{OUTPUT}"):
        if is_result or not written:
            return [*written]
        (home / OUTPUT).mkdir(exist_ok=True)  # the task may have removed it
    return [_tree(local, home / OUTPUT), *written]


def _pack_if_room(
    packing: Callable[[IO[bytes], int], int], directory: Path, bytes_max: int, file: IO[bytes]
) -> int:
    """An archive is a second copy, and must not take the journal's reserve."""
    room = room_in(directory.parent)
    try:
        return packing(file, min(bytes_max, room))
    except TooLarge:
        if room < bytes_max:
            raise OSError(errno.ENOSPC, NEARLY_FULL) from None
        raise


def _before_saving(local: LocalTask, status: TaskStatus, home: Path) -> Saved:
    """After a power loss, an output that was never synced may be empty or damaged."""
    is_doubtful = may_have_succeeded(local, status)
    return Saved(failure=RESTARTED) if is_doubtful and not is_of_this_boot(home) else NOTHING_SAVED


def _open_directory(path: Path) -> None:
    path.mkdir()
    path.chmod(0o755)  # whatever the umask


def _has_entries(directory: str) -> bool:
    """What cannot be listed counts as used: saving it will tell why."""
    try:
        with os.scandir(directory) as entries:
            return next(entries, None) is not None
    except FileNotFoundError:
        return False
    except OSError:
        return True


def _read(home: Path) -> Saved | None:
    try:
        with open(f"{home}/{SAVED}", "rb") as file:  # noqa: PTH123
            return Saved.from_map(json.load(file))
    except OSError, ValueError, RecordInvalid:
        return None


def _write(home: Path, saved: Saved) -> None:
    write_json(str(home / SAVED), saved.to_map())
    sync_path(home.parent)


def _clear(home: Path) -> None:
    with suppress(OSError):
        for path in list(home.iterdir()):
            if path.name != BOOT and is_dir(path):
                remove(path)


def _text(error: Exception) -> str:
    return (error.strerror if isinstance(error, OSError) else "") or str(error)[:300]
