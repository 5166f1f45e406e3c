"""A huge outcome is stored where no lookup of a key has to read it."""

from contextlib import closing

import msgpack

from journal.offers import Adjust, Offer, Put
from journal.space import Space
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
