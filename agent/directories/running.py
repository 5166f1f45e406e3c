"""Saves the checkpoints of running tasks in the store, on two machines, so that they outlive this one.

A checkpoint counts only if nothing in it changed while it was packed. It is then what a kill at that moment
would have left.
"""

import hashlib
import os
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.model import LocalTask
from agent.directories.archives import Invalid, Use, pack, unpack
from agent.host.job_directories import CHECKPOINT, home_of
from agent.host.room import NEARLY_FULL, check_room
from agent.process.checkpoints import aliases_of
from agent.store.blobs import hashed
from agent.store.keeper import BundleKeeper
from agent.store.manifest import ENTRIES_MAX, Entry, Manifest, StoreError, on_disk
from agent.store.request import Name
from cluster.batch.jobs import ended_attempts
from cluster.codec import RecordInvalid
from cluster.kinds import Kind
from cluster.records.bundles import Bundle
from cluster.records.tasks import CHECKPOINT_EVERY_S
from journal.errors import JournalError
from journal.util.lazy import dataclass

LOOK_S = 1.0
AGAIN_S = 10.0
"""After a save that failed, or found the directory changing."""
TICK_NS = 20_000_000
"""A file that is changed twice within this time may show it only once."""
SAVES_AT_ONCE = 2
ATTEMPTS_MAX = 100
"""Whose checkpoints are looked for."""


@dataclass(slots=True)
class _Watched:
    local: LocalTask
    every_s: float
    due_at: float
    saved: bytes = b""
    """The fingerprint of what was saved last."""


@dataclass(kw_only=True)
class RunningCheckpoints:
    """Of one agent."""

    keeper: BundleKeeper
    task_folder: Callable[[str], Path]
    has_stopped: Callable[[str], bool]
    bytes_max: int
    wait_s: float
    wall: Callable[[], float]
    log: FilteringBoundLogger

    def __post_init__(self) -> None:
        self._watched: dict[str, _Watched] = {}
        self._saving = trio.CapacityLimiter(SAVES_AT_ONCE)

    def watch(self, local: LocalTask) -> None:
        if (task := local.task.job) is not None and task.directories and task.checkpoint_every_s != 0:
            every_s = task.checkpoint_every_s or CHECKPOINT_EVERY_S
            self._watched.setdefault(local.id, _Watched(local, every_s, trio.current_time() + every_s))

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(LOOK_S)
                self._watched = {task: it for task, it in self._watched.items() if not self.has_stopped(task)}
                for watched in self._watched.values():
                    if watched.due_at <= trio.current_time():
                        watched.due_at = float("inf")
                        nursery.start_soon(self._tend, watched)

    async def _tend(self, watched: _Watched) -> None:
        is_current = False
        try:
            async with self._saving:
                is_current = await self._save(watched)
        except (Invalid, StoreError, JournalError, RecordInvalid, OSError) as error:
            if not self.has_stopped(watched.local.id):
                self.log.warning("checkpoint.not_saved", task=watched.local.id, reason=str(error))
            is_current = not isinstance(error, JournalError)  # packing it again and again would not help
        watched.due_at = trio.current_time() + (
            watched.every_s if is_current else min(watched.every_s, AGAIN_S)
        )

    async def _save(self, watched: _Watched) -> bool:
        """Return whether what is saved is current."""
        local, keeper, bundles = watched.local, self.keeper, self.keeper.bundles
        task, directory = local.task.job, home_of(self.task_folder(local.id)) / CHECKPOINT
        assert task is not None
        before, size, is_settled = await trio.to_thread.run_sync(fingerprint, directory)
        if not size or before == watched.saved:
            return True
        if not is_settled:
            return False
        if not keeper.blobs.has_room(min(size, self.bytes_max)):
            raise StoreError(NEARLY_FULL)
        with tempfile.TemporaryDirectory(dir=keeper.blobs.scratch) as staging:
            archive = Path(staging, "checkpoint.tar")
            entry = await trio.to_thread.run_sync(
                self._pack, directory, aliases_of(local, CHECKPOINT), archive, before
            )
            if entry is None:
                return False
            manifest = Manifest.of([entry])
            name = Name(
                Kind.CHECKPOINT.key(keeper.cluster, keeper.instance, local.id),
                local.task.team,
                manifest.digest,
            )
            await keeper.before_adding(name)
            async with bundles.arriving(name, manifest, is_kept=True):
                await trio.to_thread.run_sync(keeper.blobs.install, name.team, [(entry, archive)])
        with bundles.using(name):
            copies = (keeper.instance, *await keeper.pass_on(name, manifest, task.job, local.id))
            record = Bundle(
                digest=name.digest,
                team=name.team,
                homes=copies,
                copies=copies,
                used_at=self.wall(),
                job=task.job,
                step=task.step,
                index=task.index,
                attempt=task.attempt,
            )
            await keeper.journal.put(name.key, record.pack(), label=f"checkpoint of task {local.id}")
        watched.saved = before
        return True

    def _pack(self, directory: Path, aliases: Sequence[str], archive: Path, before: bytes) -> Entry | None:
        """None: the directory has changed."""
        with archive.open("w+b") as file:
            try:
                pack(directory, file, self.bytes_max, trio.from_thread.check_cancelled, aliases)
            except Invalid, OSError:
                if fingerprint(directory)[0] == before:
                    raise
            return hashed(file, archive.name.encode()) if fingerprint(directory)[0] == before else None

    async def restore(self, local: LocalTask, target: Path, after: int, tell: Callable[[str], None]) -> int:
        """Restore the newest checkpoint of an attempt later than ``after``; return that attempt, or 0.

        Raises ``JournalError``, ``NoRoom`` and ``OSError``.
        """
        task, keeper = local.task.job, self.keeper
        assert task is not None
        own = range(task.index, task.index + 1)
        ended = await ended_attempts(keeper.journal, keeper.cluster, task.job, task.step, own)
        earlier = [it for it in reversed(ended) if after < it.number < task.attempt and it.instance][
            :ATTEMPTS_MAX
        ]
        wanted = [Kind.CHECKPOINT.key(keeper.cluster, it.instance, it.task) for it in earlier]
        records = (await keeper.journal.get_many(wanted)).records if wanted else ()
        for attempt, key, record in zip(earlier, wanted, records, strict=True):
            try:
                if record is not None:
                    await self._restore(
                        local, Name(key, local.task.team, Bundle.unpack(record.value).digest), target
                    )
                    return attempt.number
            except (StoreError, Invalid, RecordInvalid) as error:
                tell(f"the checkpoint that attempt {attempt.number} saved while it ran is lost: {error}")
        return 0

    async def _restore(self, local: LocalTask, name: Name, target: Path) -> None:
        assert local.task.job is not None
        with self.keeper.bundles.using(name):
            manifest = await self.keeper.fetch(
                name, job=local.task.job.job, task=local.id, wait_s=self.wait_s
            )
            if len(manifest.blobs) != 1:
                raise StoreError("it is not one archive")
            check_room(target.parent, manifest.blobs[0].size)
            archive = self.keeper.blobs.path(name.team, manifest.blobs[0])
            await trio.to_thread.run_sync(
                partial(unpack, archive, target, Use.CHECKPOINT, trio.from_thread.check_cancelled)
            )


def fingerprint(directory: Path) -> tuple[bytes, int, bool]:
    """Return what differs after any change, the size, and whether the last change is long enough ago."""
    seen, size, count, is_settled, now = hashlib.sha256(), 0, 0, True, time.time_ns()
    directories = [str(directory)]
    while directories and count <= ENTRIES_MAX:
        with (
            suppress(FileNotFoundError, NotADirectoryError),
            os.scandir(parent := directories.pop()) as listing,
        ):
            seen.update(b"%d" % os.lstat(parent).st_ctime_ns)
            for entry in listing:
                facts = entry.stat(follow_symlinks=False)
                seen.update(repr((entry.path, facts.st_ino, facts.st_size, facts.st_ctime_ns)).encode())
                size, count = size + on_disk(facts.st_size), count + 1
                is_settled &= not 0 <= now - facts.st_ctime_ns < TICK_NS
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.path)
                if count > ENTRIES_MAX:
                    break
    return seen.digest(), size, is_settled
