"""``Space.unchanged_until``: how far a tail on a few keys may skip ahead."""

import random

import pytest

from journal.offers import Delete, Offer, Put
from tests.journal.space.world import World


@pytest.mark.parametrize("compacted", [0, 40])
def test_the_next_change_of_a_range_is_found_without_decoding_the_log(monkeypatch, compacted) -> None:
    world, rng, live, own_revisions = World(log_reach_bytes=1 << 30), random.Random(1), set(), []
    for key in rng.choices([b"a", b"b", b"other"], k=100):
        live = live - {key} if key in live and rng.random() < 0.3 else live | {key}
        [revision] = world.offer(Offer((Put(key, bytes(300)) if key in live else Delete(key),)))
        own_revisions += [revision] * (key != b"other")
        if revision == compacted:
            world.compact(compacted)
        world.flush()
    world.compact_all(100)
    monkeypatch.delattr("journal.space.older.read_value")
    for after in range(compacted, 101):
        following = min((revision for revision in own_revisions if revision > after), default=101)
        assert world.space.unchanged_until([(b"a", b"c")], after, 100) == following - 1
