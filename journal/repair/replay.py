"""Folds log entries into a storage outside a running node, in bounded memory."""

from collections import deque

from journal.space import Folded, Space, moves
from journal.space.work import run_to_completion
from journal.storage import Storage, Write
from journal.types import Slot

RECORDS_PER_BATCH = 2_000
BYTES_PER_BATCH = 8 * 1024 * 1024


class Replay:
    """Folds entries into ``space``, and writes the results to its ``storage`` in batches."""

    def __init__(self, space: Space, storage: Storage) -> None:
        self._space = space
        self._storage = storage
        self._writes: list[Write] = []
        self._bytes = 0

    async def fold(self, slot: Slot, entry: bytes) -> Folded:
        """Fold the next entry. Raises like ``Space.fold``."""
        folded = run_to_completion(self._space.fold_in_steps(slot, entry))
        waiting = deque(folded.moves)
        while waiting:
            await self._storage.write(moves.next_batch(waiting, self._storage)[0], sync=False)
        self._writes += folded.writes
        self._bytes += len(entry) + len(folded.outcome) + folded.older_bytes
        if len(self._writes) >= RECORDS_PER_BATCH or self._bytes >= BYTES_PER_BATCH:
            await self.flush()
        return folded

    async def flush(self) -> None:
        """Write the results of all entries folded so far."""
        await self._storage.write(self._writes, sync=False)
        self._space.flushed(self._space.applied)
        self._writes, self._bytes = [], 0
