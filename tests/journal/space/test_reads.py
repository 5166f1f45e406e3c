"""Reads of the key space: consistent pagination, historical revisions, compaction and the cache."""

import os
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.errors import RevisionCompacted, RevisionInFuture
from journal.offers import Adjust, Delete, DeleteRange, LeaseGrant, Offer, Put
from journal.space.recent import RecentKeys
from journal.space.versions import Versions
from journal.space.work import run_to_completion
from journal.types import Revision, Slot
from journal.versions import Record
from tests.journal.space.world import World, offer_to_raw
from tests.support.examples import examples

ALL = 1000, 1 << 20


def put(key: bytes, value: bytes = b"") -> Offer:
    return Offer((Put(key, value),))


def test_get_returns_a_keys_value_and_metadata_as_of_the_requested_revision() -> None:
    world = World()
    world.offer(Offer((LeaseGrant(5, 1000),)), put(b"k", b"1"), Offer((Put(b"k", b"2", 5),)))
    assert world.space.get(b"k") == Record(Revision(2), Revision(3), 2, 5, b"2")
    assert world.space.get(b"k", Revision(2)) == Record(Revision(2), Revision(2), 1, 0, b"1")
    assert world.space.get(b"k", Revision(1)) is None
    world.offer(Offer((Delete(b"k"),)), put(b"k", b"3"))
    assert world.space.get(b"k", Revision(4)) is None
    assert world.space.get(b"k") == Record(Revision(5), Revision(5), 1, 0, b"3")
    assert world.space.leases[5].keys == set()


def test_historical_read_of_hot_key_takes_logarithmic_gets(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each of 1000 versions must be found in at most 10 storage gets."""
    world = World()
    for number in range(1000):
        world.offer(put(b"hot", b"%d" % number))
    world.flush()
    gets: list[bytes] = []
    plain = world.storage.get

    def counted(key: bytes) -> bytes | None:
        gets.append(key)
        return plain(key)

    monkeypatch.setattr(world.storage, "get", counted)
    for at in range(1, 1001):
        gets.clear()
        record = world.space.get(b"hot", Revision(at))
        assert record is not None
        assert record.value == b"%d" % (at - 1)
        assert len(gets) <= 10, at
    assert world.space.get(b"hot", Revision(0)) is None


def test_paginated_scan_at_one_revision_ignores_concurrent_writes() -> None:
    world = World()
    world.offer(*(put(b"k%02d" % index, b"old") for index in range(0, 40, 2)))
    pinned = world.space.revision
    expected = [b"k%02d" % index for index in range(0, 40, 2)]
    found: list[bytes] = []
    following: bytes | None = b"k"
    step = 0
    while following is not None:
        page, following = world.space.scan(following, b"l", pinned, 3, 1 << 20)
        found.extend(key for key, _record in page)
        assert all(record.value == b"old" for _key, record in page)
        step += 1
        world.offer(
            Offer((DeleteRange(b"k%02d" % (3 * step), b"k%02d" % (6 * step + 1)),)),
            put(b"k%02d" % (2 * step + 1)),
            put(b"k%02d" % (2 * step + 20), b"new"),
        )
        if step % 2:
            world.flush()
        else:
            world.crash()
    assert found == expected
    assert step == 7


def test_page_ends_at_key_limit_or_byte_limit() -> None:
    world = World()
    world.offer(*(put(b"k%d" % index, b"v" * 98) for index in range(5)))
    keys = [
        [key for key, _record in world.space.scan(b"", b"", None, 10, size)[0]] for size in (1, 200, 299, 300)
    ]
    assert keys == [[b"k0"], [b"k0", b"k1"], [b"k0", b"k1"], [b"k0", b"k1", b"k2"]]
    page, following = world.space.scan(b"", b"", None, 5, 1 << 20)
    assert len(page) == 5
    assert following is None
    assert world.space.scan(b"k1", b"k3", None, 1, 1 << 20)[1] == b"k2"
    assert world.space.scan(b"k9", b"", None, 1, 1 << 20) == ([], None)


def test_page_ends_early_after_many_tombstones_and_scan_resumes() -> None:
    world = World()
    world.offer(*(put(b"k%04d" % index) for index in range(2500)), put(b"z"))
    world.offer(Offer((DeleteRange(b"k", b"l"),)))
    pages = []
    following: bytes | None = b""
    while following is not None:
        page, following = world.space.scan(following, b"", None, 10, 1 << 20)
        pages.append([key for key, _record in page])
    assert pages == [[], [], [b"z"]]


def test_read_of_compacted_or_future_revision_raises() -> None:
    world = World()
    world.offer(put(b"a"), put(b"b"), put(b"c"))
    world.compact(2)
    assert world.space.get(b"a", Revision(2)) is not None
    with pytest.raises(RevisionCompacted, match="revision 1 is compacted: the oldest that can be read is 2"):
        world.space.get(b"a", Revision(1))
    with pytest.raises(RevisionInFuture, match="revision 4 is in the future: the journal is at 3"):
        world.space.scan(b"", b"", 4, *ALL)
    world.compact(9)  # capped at the current revision
    assert world.space.compacted == 3
    with pytest.raises(RevisionCompacted):
        world.space.slots.of_revision(Revision(0))


def test_compaction_deletes_the_versions_superseded_up_to_its_revision() -> None:
    world = World()
    for number in range(20):
        world.offer(put(b"hot", b"%d" % number), put(b"gone%d" % number))
        world.offer(Offer((Delete(b"gone%d" % number),)))
    world.flush()
    world.compact(30)
    world.flush()
    steps = 0
    while world.space.is_compacting:
        world.compact_step(7)
        assert len(world.pending) <= 1
        assert sum(len(writes) for _slot, writes in world.pending) <= 15
        world.flush()
        steps += 1
    assert steps == 3
    assert world.space.compact_step(7) == []
    left = {
        family: len(list(world.storage.iterate(family, bytes([family[0] + 1])))) for family in (b"v", b"k")
    }
    # Revisions 31 to 60 remain: ten versions of the hot key ended in them, ten keys were deleted.
    assert left == {b"v": 20, b"k": 11 + 1}  # and the fence after all keys
    assert [world.space.get(b"hot", Revision(at)) for at in (30, 58)] == [
        Record(Revision(1), Revision(28), 10, 0, b"9"),
        Record(Revision(1), Revision(58), 20, 0, b"19"),
    ]


def test_record_cache_stays_within_its_count_and_byte_limits() -> None:
    world = World(cache_records_max=10)
    versions = world.space.versions
    for number in range(100):
        world.offer(put(b"k%d" % number))
        world.flush()
    for number in range(100):
        world.space.get(b"k%d" % number)
        world.space.get(b"none%d" % number)
    assert len(versions.young) + len(versions._old) <= 11

    small = World(cache_bytes_max=10_000)
    for number in range(100):
        small.offer(put(b"k%d" % number, bytes(1000)))
        small.flush()
    for number in range(100):
        small.space.get(b"k%d" % number)
    held = small.space.versions
    assert 9_000 < payload_bytes(held) <= 11_100
    assert small.space.get(b"k0") is not None


def payload_bytes(versions: Versions) -> int:
    return sum(
        len(key + record[4]) for part in (versions.young, versions._old) for key, record in part.items()
    )


def test_cache_accounting_stays_exact_under_repeated_overwrites() -> None:
    """An overwrite replaces the cached record, even twice in one slot, and nothing is evicted while the
    cache is within its limits."""
    world = World(cache_records_max=10, cache_bytes_max=10_000)
    versions = world.space.versions
    for turn in range(300):
        world.offer(put(b"k%d" % (turn % 9), bytes(500)), put(b"k%d" % (turn % 9), bytes(900 - turn % 7)))
        world.flush()
    assert len(versions.young) + len(versions._old) == 9
    assert versions._young_bytes + versions._old_bytes == payload_bytes(versions)
    for turn in range(300):
        world.offer(put(b"k%d" % (turn * 7 % 13), bytes(100)))
        world.flush()
        assert len(versions.young) + len(versions._old) <= 10
        assert not versions.young.keys() & versions._old.keys()
        assert versions._young_bytes + versions._old_bytes == payload_bytes(versions)
    assert len(versions.young) + len(versions._old) == 10


@pytest.mark.parametrize("cache_records_max", [30, 1_000])
def test_compaction_frees_the_memory_of_deleted_keys(cache_records_max: int) -> None:
    world = World(cache_records_max=cache_records_max)
    world.offer(put(b"kept"))
    for number in range(100):
        world.offer(put(b"k%d" % number))
        world.offer(Offer((Delete(b"k%d" % number),)))
        world.flush()
    world.compact(world.space.revision - 2)
    world.flush()
    world.compact_all(7)
    versions = world.space.versions
    assert {*versions.young, *versions._old} - {b"kept"} == {b"k99"}
    assert versions._young_bytes + versions._old_bytes == payload_bytes(versions)
    for space in (world.space, world._load()):
        assert [run.keys for run in space._recent._runs] == [[b"k99"], [b"k99"]]
        assert space._recent.floor == 0, "it decides verdicts, so it is the same in every release"


def test_cache_keeps_unflushed_records_beyond_its_limit() -> None:
    world = World(cache_records_max=2)
    for number in range(20):
        world.offer(put(b"k%d" % number, b"%d" % number))
    for number in range(20):
        record = world.space.get(b"k%d" % number)
        assert record is not None and record.value == b"%d" % number
    assert len(world.space.versions.young) == 20
    world.flush()
    world.space.get(b"k0")
    assert len(world.space.versions.young) + len(world.space.versions._old) <= 3


PROGRAM = """
from tests.journal.space.test_restart import history
from tests.journal.space.world import World
world = World()
for value in history(3, 120):
    world.fold(value)
print(world.space.chain.hex(), world.space.revision)
"""


@pytest.mark.slow
def test_fold_gives_the_same_history_hash_for_any_pythonhashseed() -> None:
    """The iteration order of sets of bytes depends on the hash seed, and must not affect the fold."""
    chains = set()
    for seed in ("0", "1", "2"):
        found = subprocess.run(
            [sys.executable, "-c", PROGRAM],
            env={**os.environ, "PYTHONHASHSEED": seed},
            cwd=Path(__file__).parents[3],
            capture_output=True,
            text=True,
            timeout=60,
        )
        assert found.returncode == 0, found.stderr
        chains.add(found.stdout)
    assert len(chains) == 1


keys = st.sampled_from([b"a", b"b", b"bb", b"c", b"d"])


@examples(50, 200)
@given(st.lists(st.tuples(st.lists(keys, min_size=1, max_size=3), st.booleans()), max_size=60), st.data())
def test_index_of_recent_changes_finds_the_lowest_changed_key_of_a_range(
    slots: list[tuple[list[bytes], bool]], data: st.DataObject
) -> None:
    recent, modified = RecentKeys(), dict.fromkeys([b"a", b"b", b"bb", b"c", b"d"], 0)
    for number, (changed, ask) in enumerate(slots, 1):
        modified.update(dict.fromkeys(changed, number))
        assert recent.add(Slot(number), number, changed, 10) == []
        if ask:
            at = data.draw(st.integers(0, number))
            start, end = data.draw(keys), data.draw(st.one_of(keys, st.just(b"")))
            expected = [
                key
                for key in sorted(modified)
                if start <= key and (not end or key < end) and modified[key] > at
            ]
            found = run_to_completion(recent.changed_after(at, start, end, modified.__getitem__))
            assert found == (expected[0] if expected else None)


def test_index_of_recent_changes_evicts_its_oldest_slots_at_the_byte_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 1000)
    recent = RecentKeys()
    dropped: list[Slot] = []
    for number in range(1, 101):
        dropped += recent.add(Slot(number), number, [b"k%d" % number], 36)  # 100 with SLOT_BYTES
    assert dropped == list(range(1, 91))
    assert recent.floor == 90
    assert recent.add(Slot(101), 101, [b"k"], 5000) == list(range(91, 102)), (
        "even the newest, if it is too large"
    )
    assert recent.floor == 101
    assert run_to_completion(recent.changed_after(101, b"", b"", lambda _key: 0)) is None


def test_cache_counts_the_keys_that_were_not_found() -> None:
    world = World(cache_bytes_max=100_000)
    for number in range(200):
        assert world.space.get(b"%4000d" % number) is None
    assert payload_bytes(world.space.versions) <= 104_000


@pytest.mark.parametrize(("value_bytes", "cached"), [(100, 200), (10_000, 3)])
def test_cache_holds_fewer_bytes_of_large_records_than_of_small_ones(value_bytes, cached, monkeypatch):
    monkeypatch.setattr("journal.space.cache.EXCESS_BYTES_MAX", 30_000)
    world = World()
    for number in range(200):
        world.offer(put(b"k%03d" % number, bytes(value_bytes)))
    world.flush()
    versions = world.space.versions
    versions.trim()
    assert len(versions.young) + len(versions._old) == cached


def test_reading_large_values_in_one_step_stays_near_the_limit_of_the_cache() -> None:
    world = World(cache_bytes_max=100_000)
    keys = tuple(b"k%03d" % number for number in range(200))
    for key in keys:
        world.offer(put(key, bytes(10_000)))
    world.flush()
    space = world._load()
    assert space.doomed(offer_to_raw(0, Offer((), reads=keys, at=space.revision))) is None
    assert payload_bytes(space.versions) < 220_000
    assert space.versions._young_bytes + space.versions._old_bytes == payload_bytes(space.versions)


def test_check_of_a_recent_range_reads_few_large_values_in_one_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.recent.LOADED_BYTES_PER_STEP", 25_000)
    world = World(cache_bytes_max=50_000)
    world.offer(*[put(b"k%02d" % number, bytes(10_000)) for number in range(30)], put(b"z"))
    world.flush()
    space = world._load()
    versions, at = space.versions, space.revision - 1
    offer = offer_to_raw(0, Offer((), ranges=((b"k", b"l"),), at=at))
    loaded = versions.bytes_loaded
    assert space.doomed(offer) is None and versions.bytes_loaded - loaded < 40_000
    totals = [versions.bytes_loaded]
    totals += [versions.bytes_loaded for _work in space.conditions.check(offer, 0, space.revision)]
    assert max(after - before for before, after in pairwise([*totals, versions.bytes_loaded])) < 40_000


def test_rows_of_large_values_come_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.versions.READ_BYTES_MAX", 25_000)
    world = World()
    for number in range(5):
        world.offer(put(b"k%d" % number, bytes(10_000)))
    world.flush()
    rows, following = world.space.versions.rows(b"", b"", 100, since=0)
    assert [key for key, _record in rows] == [b"k0", b"k1", b"k2"] and following == b"k2\0"


def test_chains_of_earlier_slots_are_read_from_storage_once_at_most(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.slots.CHAINS_IN_MEMORY", 4)
    world, reads = World(), []
    for _ in range(6):
        world.offer(put(b"k"))
    world.flush()
    get = world.storage.get
    monkeypatch.setattr(world.storage, "get", lambda key: reads.append(key) or get(key))
    for _ in range(3):
        assert [world.space.slots.chain_at(slot) for slot in range(8)] == [*world.chains, None]
    assert len(reads) == 2


def test_step_of_trimming_ends_after_a_large_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.slots.TRIM_STEP_BYTES", 1_000)
    world = World()
    world.offer(put(b"map", msgpack.packb({"rest": bytes(2_000)})))
    for _ in range(3):
        world.offer(Offer((Adjust(b"map", {"n": 1}),)))
    world.compact(world.space.revision)
    world.flush()
    firsts = []
    for _ in range(6):
        world.trim_step(100)
        world.flush()
        firsts.append(world.space.slots.first)
    assert sorted(set(firsts)) == [3, 4, 5, 6]
    assert world._load().slots.first == 6
