"""A huge outcome is computed in bounded memory, and stored where no lookup of a key has to read it."""

import tracemalloc
from contextlib import closing

import msgpack

from journal.offers import Adjust, Offer, Put, SetAdd
from journal.space import MISSING, Space, attempt
from journal.space.work import run_to_completion
from journal.storage.leveldb import LevelDBStorage
from journal.storage.records import CURRENT, OUTCOME
from journal.types import Slot
from tests.journal.space.world import batch, entry


def test_huge_outcome_shares_no_block_of_leveldb_with_the_keys(tmp_path):
    with closing(LevelDBStorage(tmp_path / "before")) as before:
        space = Space(before)
        space.fold(Slot(1), entry(batch(Offer((Put(b"map", msgpack.packb({"rest": bytes(500_000)})),)))))
        adjusts = entry(batch(Offer((Adjust(b"map", {"n": 1}),) * 6)))
        folded = run_to_completion(space.fold_in_steps(Slot(2), adjusts))
    assert list(space.slots.with_huge_outcomes) == [2]
    with closing(LevelDBStorage(tmp_path / "table")) as storage:
        # A node defers the writes of the large value itself.
        storage.write_now([write for write in folded.writes if not write[0].endswith(b"map")], sync=True)
    with closing(LevelDBStorage(tmp_path / "table")) as storage:  # which turns the log into a table
        assert 0 < storage.bytes_in(CURRENT, OUTCOME) < 100_000


def test_offer_keeps_few_values_decoded_and_has_the_same_outcome(monkeypatch):
    keys, value = [b"%d" % number for number in range(20)], msgpack.packb({"items": [{}] * 1_000, "f": 0.5})
    changes = [Adjust(key, {"f": 1}) for key in keys] + [SetAdd(key, "items", (1,)) for key in keys]

    def fold():
        space = Space(MISSING)
        space.fold(Slot(1), entry(batch(Offer(tuple(Put(key, value) for key in keys)))))
        tracemalloc.start()
        try:
            folded = space.fold(Slot(2), entry(batch(Offer(tuple(changes)))))
            return (folded.verdicts, folded.outcome), tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    expected, unbounded = fold()
    monkeypatch.setattr(attempt, "DECODED_BYTES_MAX", 2 * len(value))
    result, bounded = fold()
    assert result == expected and result[0] == [[2]] and bounded < unbounded / 2
