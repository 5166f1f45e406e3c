"""Returns the space of deleted records to the file system.

LevelDB frees a deleted record only when it merges (in its terms, compacts) the table that holds it, and only
writes trigger merges. A full disk takes no writes, so it would stay full. This module requests merges, in a
worker thread and one piece at a time, so that the node can stop between pieces.
"""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

import trio

from journal.limits import Limits
from journal.node.config import Environment
from journal.node.disk.capacity import DiskSpace, DiskUsage
from journal.node.disk.writer import Writer
from journal.snapshots.fetch import Phase, read_transfer
from journal.snapshots.install import has_room_to_install, removals, replaced_ranges
from journal.space import Space
from journal.storage import Storage
from journal.storage.records import CURRENT, RECENT, SESSION, SPANS, STAGED, family_end
from journal.storage.usage import Disk, Range, split

MIB: Final = 1024 * 1024
PIECE_BYTES: Final = 64 * MIB
QUIET_GARBAGE_BYTES: Final = 8 * MIB
BUSY_GARBAGE_BYTES_MAX: Final = 256 * MIB
"""A busy node lets deleted data fill 1/64 of its disk, up to this, since LevelDB compactions slow writes."""
BEHIND_POLL_S: Final = 1.0
RETRY_S: Final = 5.0
"""Delay after a LevelDB compaction that freed little; an open snapshot pins the records that it sees."""

OVERWRITTEN: Final = tuple(
    (family, family_end(family)) for family in (CURRENT, RECENT, SPANS, SESSION, STAGED)
)
"""Key ranges in which overwritten records lie between live ones, so the garbage there cannot be measured."""


def is_garbage_due(survey: DiskUsage, *, is_quiet: bool, is_low: bool, has_removed: bool) -> bool:
    """Return whether LevelDB should compact the deleted ranges. ``has_removed``: records were deleted since
    it last did, so its write buffer may hold uncounted garbage."""
    if is_low:
        return has_removed or survey.garbage_bytes >= MIB
    busy = max(MIB, min(survey.capacity_bytes // 64, BUSY_GARBAGE_BYTES_MAX))
    return survey.garbage_bytes >= (min(busy, QUIET_GARBAGE_BYTES) if is_quiet else busy)


def is_overwritten_due(moved_bytes: int, current_bytes: int, *, is_quiet: bool, is_low: bool) -> bool:
    """Return whether LevelDB should compact the current values, after ``moved_bytes`` were overwritten."""
    if is_low:
        return moved_bytes >= max(MIB, current_bytes // 64)
    return is_quiet and moved_bytes >= max(QUIET_GARBAGE_BYTES, current_bytes // 2)


class Reclaimer:
    def __init__(
        self, env: Environment, disk: Disk, disk_space: DiskSpace, writer: Writer, space: Space
    ) -> None:
        self._disk = disk
        self._space = space
        self._disk_space = disk_space
        self._writer = writer
        self._log = env.log
        self._clock = env.clock
        self._surveyed = trio.Event()
        self._is_quiet = False
        self._removed: tuple[Range, ...] = ()
        self._replaced_bytes = 0
        self._has_merged_all = False
        """True once LevelDB has compacted ``OVERWRITTEN`` since startup. Older garbage there is unknown."""
        self._cleared = 0
        """Snapshots whose garbage is reclaimed. Each leaves its temporary copy and the old key space."""
        self._lacks_room = False

    def surveyed(self, *, is_quiet: bool) -> None:
        self._is_quiet = is_quiet
        self._surveyed.set()

    async def run(self) -> None:
        """Reclaim space as needed after each measurement of the disk. Raises ``StorageFailed``."""
        while True:
            await self._surveyed.wait()
            self._surveyed = trio.Event()
            if self._is_quiet:
                await self._let_disk_catch_up()  # this, too, adds a table to level 0
                await trio.to_thread.run_sync(self._disk.delete_obsolete_tables)
            if not (await self._merge_removed() and await self._merge_overwritten()):
                await self._clock.sleep_until(self._clock.now() + RETRY_S)

    async def _merge_removed(self) -> bool:
        """Have LevelDB compact the deleted ranges if due. Return False if a prompt retry would not help."""
        survey, is_low = self._disk_space.surveyed, self._disk_space.is_low
        has_removed = survey.removed != self._removed
        if not is_garbage_due(survey, is_quiet=self._is_quiet, is_low=is_low, has_removed=has_removed):
            return True
        if not await self._merge(survey.removed, is_empty=True):
            return False
        self._removed = survey.removed
        left = await trio.to_thread.run_sync(self._bytes_in, survey.removed)
        self._disk_space.surveyed = self._disk_space.surveyed._replace(garbage_bytes=left)
        return left < MIB

    async def _merge_overwritten(self) -> bool:
        is_low, replaced = self._disk_space.is_low, self._writer.replaced_bytes
        since = replaced - self._replaced_bytes
        cleared = self._disk_space.snapshots_cleared
        index = self._space.versions.live
        if cleared == self._cleared and not index.needs_merge and (self._has_merged_all or not is_low):
            if since < MIB:
                return True
            current = await trio.to_thread.run_sync(self._bytes_in, OVERWRITTEN[:1])
            # This garbage counts in the size of a snapshot, which a full peer fetches only if it fits.
            is_timely = self._is_quiet or self._disk_space.has_resting_peer
            if not is_overwritten_due(since, current, is_quiet=is_timely, is_low=is_low):
                return True
        if not await self._merge(OVERWRITTEN, is_empty=False):
            return False
        self._replaced_bytes, self._cleared, self._has_merged_all = replaced, cleared, True
        index.needs_merge = False
        return True

    def _bytes_in(self, ranges: Iterable[Range]) -> int:
        return sum(self._disk.bytes_in(*key_range) for key_range in ranges)

    async def _merge(self, ranges: Iterable[Range], *, is_empty: bool) -> bool:
        is_done = await merge(self._disk, ranges, is_empty=is_empty, before_piece=self._let_disk_catch_up)
        if not is_done and not self._lacks_room:
            self._log.error("disk.cannot_reclaim", advice="free a little space on this disk")
        self._lacks_room = not is_done
        return is_done

    async def _let_disk_catch_up(self) -> None:
        """Wait while LevelDB is behind, unless space is low: its own compactions wait for a manual one."""
        while self._disk.is_behind() and not self._disk_space.is_low:
            await self._clock.sleep_until(self._clock.now() + BEHIND_POLL_S)


async def merge(
    disk: Disk,
    ranges: Iterable[Range],
    *,
    is_empty: bool,
    before_piece: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
) -> bool:
    """Have LevelDB compact ``ranges``; return False if disk space is short. Raises ``StorageFailed``."""
    for start, stop in ranges:
        pieces = split(disk, start, stop, PIECE_BYTES)
        while (piece := await trio.to_thread.run_sync(next, pieces, None)) is not None:
            await before_piece()
            if not await trio.to_thread.run_sync(partial(disk.reclaim, *piece, is_empty=is_empty)):
                return False
    return True


async def make_room_to_install(storage: Storage, disk: Disk, limits: Limits) -> None:
    """At startup during a snapshot installation, delete the data being replaced if disk space is short.

    A running node serves its old state until the new one is in place, so it holds three copies of the data.
    Without space for that it restarts, and then two copies are enough. Raises ``StorageError``.
    """
    transfer = read_transfer(storage)
    if transfer is None or transfer.phase is not Phase.INSTALLING or transfer.end is None:
        return
    if has_room_to_install(storage, disk, limits):
        return
    ranges = replaced_ranges(transfer.end)
    for start, stop in ranges:
        for writes in removals(storage, start, stop, limits.snapshot_step_records):
            await storage.write(writes, sync=False)
    await merge(disk, ranges, is_empty=True)
