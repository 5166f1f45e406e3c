"""A huge outcome is computed in bounded memory, and stored so that no read of a key has to pass all of it."""

import tracemalloc
from contextlib import closing

import msgpack
import plyvel

from journal.offers import Adjust, Offer, Put, SetAdd
from journal.space import MISSING, Space, attempt
from journal.space.work import run_to_completion
from journal.storage.leveldb import LevelDBStorage
from journal.types import Slot
from tests.journal.space.world import batch, entry


def test_huge_results_of_a_slot_make_no_huge_block_of_leveldb(tmp_path):
    """A lookup or an iterator that only comes near a block verifies the checksum of all of it."""
    space, keys = Space(MISSING), [b"%04d" % number + bytes(1_000) for number in range(1_000)]
    space.fold(Slot(1), entry(batch(Offer((Put(b"map", msgpack.packb({"rest": bytes(200_000)})),)))))
    mutations = (Adjust(b"map", {"n": 1}),) * 15, tuple(Put(key, b"") for key in keys)
    folded = run_to_completion(space.fold_in_steps(Slot(2), entry(batch(*map(Offer, mutations)))))
    assert list(space.slots.with_huge_outcomes) == [2]
    with closing(LevelDBStorage(tmp_path)) as storage:
        storage.write_now(folded.writes, sync=True)
    with plyvel.DB(str(tmp_path)) as stored:
        assert max(len(value) for _key, value in stored) == 256 * 1024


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
