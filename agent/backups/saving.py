"""A backup: saves a volume or its dump, checks the repository, and removes expired snapshots."""

import os
import random
import time
from collections.abc import Awaitable, Callable, Set
from contextlib import suppress
from dataclasses import replace
from datetime import UTC
from functools import partial
from math import inf
from pathlib import Path
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import trio

from agent.backups.compression import is_empty_stream
from agent.backups.restic import Locked, NoRepository, Origin, RepositoryDamaged
from agent.backups.work import INTERRUPTED, Work
from agent.decide.volumes import start_problem
from agent.volumes import archive
from agent.volumes.archive import piped
from agent.volumes.store import Found, Send, VolumeError
from cluster.records.backups import RepositoryCheck, Snapshot, Step
from cluster.storage import repository_checks
from cluster.storage.snapshots import expired, next_baseline, next_position
from journal.errors import JournalError

LOCKED_PAUSE_S, LOCKED_PAUSE_S_MAX = 5.0, 30.0
LOCKED_TRIES_MIN = 3
SMALL_BYTES = 256 * 1024
"""A longer archive is taken to have a file in it."""
CHECK_S_MAX = 600.0
NOT_PRUNED = "old snapshots were not removed"


class Backup(Work):
    _size, _dump_errors = 0, ""

    async def do(self) -> None:
        order, limit_s, began_at = self._order, self._plan.time_limit_s, trio.current_time()
        if order.report.snapshots:  # an earlier agent process saved it
            order.note(warning=f"{NOT_PRUNED}: {INTERRUPTED}")
            return
        if order.report.step is not Step.STARTED:
            raise VolumeError(INTERRUPTED)
        await self._read_secret()
        async with self._site.turn:
            with trio.move_on_after(limit_s) as saving:
                earlier = await self._earlier_snapshots()
                baseline = 0 if order.run.accepts_size else next_baseline(earlier, self._plan.series)
                position = next_position(earlier, time.time())
                saved = await self._when_unlocked(partial(self._save, baseline, position), inf)
        if saving.cancelled_caught:
            raise VolumeError(f"it did not end within {limit_s} s (--time-limit)")
        order.note(snapshots=(saved,), dump_errors=self._dump_errors if saved.has_shrunk else "")
        order.note(check=order.run.last_check)
        wait_until = began_at + order.run.lock_wait_s
        try:
            with trio.fail_at(saving.deadline):
                saved = await self._as_listed(saved)
                with suppress(JournalError):
                    await order.tell(Step.SAVING)
                await self._check(wait_until)
                await self._prune(earlier, saved, wait_until)
        except (VolumeError, trio.TooSlowError) as error:
            order.note(warning=f"{NOT_PRUNED}: {str(error) or 'the time was up'}")

    async def _earlier_snapshots(self) -> list[Snapshot]:
        try:
            return await self._sized(await self._restic.snapshots())
        except NoRepository:
            if not self._order.run.may_create:  # a disk that is not mounted must not get a new one
                raise
        await self._restic.create()
        return []

    async def _save(self, baseline: int | None, position: int) -> Snapshot:
        volume = await self._whole_volume()
        origin = Origin(runtime=self._runtime, labels=volume.labels)
        return Snapshot(
            id=await self._restic.save(partial(self._export, volume), volume.id, origin, baseline, position),
            created_at=self._order.run.created_at,
            series=self._plan.series,
            copy=volume.id,
            is_dump=bool(self._plan.load),
            size=self._size,
            baseline=baseline,
            position=position,
        )

    async def _as_listed(self, saved: Snapshot) -> Snapshot:
        """Return the new snapshot with its whole id, and restic's time."""
        for snapshot in await self._restic.snapshots():
            if snapshot.id.startswith(saved.id):
                self._order.note(snapshots=(saved := replace(snapshot, size=saved.size),))
        return saved

    async def _check(self, wait_until: float) -> None:
        """Look for missing packs, and read a part of the data if that is due. Raises ``VolumeError``."""
        run = self._order.run
        check = run.last_check or RepositoryCheck()
        is_reading = False
        try:
            check = repository_checks.after_listing(check, is_skipped=not await self._verify("", wait_until))
            if is_reading := not check.is_skipped and repository_checks.is_reading_due(run):
                check = repository_checks.to_read(check, await self._restic.count_packs())
                if await self._verify(f"{check.part + 1}/{check.parts}", wait_until):
                    check = repository_checks.after_reading(check, run.created_at)
                else:
                    check = repository_checks.after_timeout(check, run.created_at)
        except RepositoryDamaged as error:
            check = repository_checks.after_damage(check, str(error), is_reading=is_reading)
        self._order.note(check=check)
        if check.damage:
            raise RepositoryDamaged(f"the repository is damaged: {check.damage}")

    async def _verify(self, subset: str, wait_until: float) -> bool:
        """Return False if the check was too slow: it must leave time to prune.

        The repository is locked only to confirm damage.
        """
        remaining_s = max(0.0, trio.current_effective_deadline() - trio.current_time())
        with suppress(RepositoryDamaged):
            with trio.move_on_after(min(CHECK_S_MAX, remaining_s / 3)) as checking:
                await self._restic.check(subset)
            return not checking.cancelled_caught
        try:
            await self._when_unlocked(partial(self._restic.check, subset, locks=True), wait_until)
        except RepositoryDamaged:
            with suppress(VolumeError):  # restic may have been killed: its lock would stop others' backups
                await self._restic.unlock()
            raise
        return True

    async def _prune(self, earlier: list[Snapshot], saved: Snapshot, wait_until: float) -> None:
        try:
            zone = ZoneInfo(self._plan.timezone) if any(self._plan.kept_periods) else UTC
        except ZoneInfoNotFoundError, ValueError:
            raise VolumeError(f"this machine does not know the time zone {self._plan.timezone}") from None
        if old := expired(earlier, saved, self._plan, zone):
            await self._when_unlocked(partial(self._restic.forget, old), wait_until)

    async def _when_unlocked[T](self, call: Callable[[], Awaitable[T]], wait_until: float) -> T:
        """Two that take a lock at once both give it up, so the pauses are random."""
        tries = 1
        while tries < LOCKED_TRIES_MIN or trio.current_time() < wait_until:
            with suppress(Locked):
                return await call()
            await trio.sleep(min((tries - 1) * LOCKED_PAUSE_S, LOCKED_PAUSE_S_MAX) * random.uniform(0.7, 1))
            await self._restic.unlock()
            tries += 1
        return await call()

    async def _whole_volume(self) -> Found:
        keeper, name = self._keeper, self._name
        inventory, home = await keeper.report(), await keeper.home(name)
        if problem := start_problem(name, keeper.instance, home.record if home else None, inventory):
            raise VolumeError(f"it {problem}")
        volume = await keeper.find(name)
        if volume is None or keeper.is_partial(name):
            raise VolumeError("it has no data")
        return volume

    async def _export(self, volume: Found, send: Send) -> None:
        """Send what is to be saved. If this raises, even after the last byte, there is no snapshot."""
        beginning, self._size = bytearray(), 0

        async def watch(piece: bytes) -> None:
            beginning.extend(piece[: SMALL_BYTES - len(beginning)])
            self._size += len(piece)
            await send(piece)

        if self._plan.dump:
            await self._order.tell(Step.SAVING)
            await self._dump(volume, watch)
        else:
            async with self._alone():
                await self._order.tell(Step.SAVING)
                await archive.verified(partial(self._keeper.store.export, self._name), watch)
                await self._require_no_writer()
        after = await self._keeper.find(self._name)
        if after is None or after.id != volume.id:
            raise VolumeError("it vanished while it was saved")
        is_small_archive = not self._plan.load and len(beginning) < SMALL_BYTES
        if is_empty_stream(bytes(beginning)) or (
            is_small_archive and not archive.has_files(bytes(beginning))
        ):
            printed = self._dump_errors and f"; its command printed: {self._dump_errors}"
            raise VolumeError(f"the dump is empty{printed}" if self._plan.dump else "it is empty")

    async def _dump(self, volume: Found, send: Send) -> None:
        async def dump(output: Send) -> None:
            self._dump_errors = await self._command("dump", self._plan.dump, None, output)

        if self._plan.load:
            await dump(send)
            return
        async with self._keeper.lock(self._name):  # an engine exports a volume to one reader at a time
            top = await archive.top_of(partial(self._keeper.store.export, self._name, top_only=True))
        try:
            names = await piped(dump, partial(archive.put_below, top, send))
        except archive.Damaged as error:
            raise VolumeError(
                f"without --load, the dump command must print a tar archive of the volume's files; {error}"
            ) from None
        if names and not await trio.to_thread.run_sync(_may_have_any, volume.directory, names):
            raise VolumeError(
                f"the dump would not restore it: it has {min(names)[:60]!r} at its top, and none of the"
                " volume's files. Give a --load command, or name the files from the top of the volume"
            )


def _may_have_any(directory: str, names: Set[str]) -> bool:
    """An agent that cannot look into a volume has to trust the dump."""
    if not os.access(directory, os.X_OK):
        return True
    return any(os.path.lexists(Path(directory, name)) for name in names)
