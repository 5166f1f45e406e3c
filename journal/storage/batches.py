"""Cuts a stream of records into batches that are bounded in number and in bytes. PURE."""

from collections.abc import Iterable, Iterator
from typing import Final

from journal.storage import Write

BATCH_BYTES: Final = 4 * 1024 * 1024
"""The size at which a batch ends. LevelDB holds a write batch in memory, and twice on disk."""


def in_batches[R: Write](records: Iterable[R], records_max: int) -> Iterator[list[R]]:
    """Yield ``records`` in batches, reading none ahead. A batch ends with the record that fills it."""
    batch: list[R] = []
    size = 0
    for record in records:
        batch.append(record)
        size += len(record[0]) + len(record[1] or b"")
        if len(batch) >= records_max or size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
