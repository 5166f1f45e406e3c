"""Planted bugs that let one client fill a node's memory. ``memory.py`` catches them."""

from collections import deque
from typing import Any

import pytest

from journal.space import moves
from journal.space.record import PAYLOAD, Stored
from journal.space.versions import Versions
from tests.sim.hunt import mutant, only

HOARDER = only("scenarios=hoarder clients=1 workers=1 storm_s=4 scan_keys=1000 tail_recent_bytes=5000")


@mutant(3, shape=HOARDER)
def the_cache_counts_no_keys(patch: pytest.MonkeyPatch) -> None:
    def load(self: Versions, key: bytes) -> Stored:
        record = original(self, key)
        if not record[PAYLOAD]:
            self._young_bytes -= len(key)
        return record

    original = Versions.load
    patch.setattr(Versions, "load", load)


@mutant(3, shape=HOARDER)
def a_slot_keeps_all_its_old_values(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Versions, "leave_in_storage", lambda *_arguments: False)


@mutant(3, shape=HOARDER)
def old_values_move_in_one_batch(patch: pytest.MonkeyPatch) -> None:
    def next_batch(waiting: deque[moves.Move], reader: Any) -> tuple[list[Any], int]:
        batches = []
        while waiting:
            batches.append(original(waiting, reader))
        return [write for writes, _size in batches for write in writes], sum(
            size for _writes, size in batches
        )

    original = moves.next_batch
    patch.setattr(moves, "next_batch", next_batch)
