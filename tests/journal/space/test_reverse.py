"""Backward scans: their pages against a model, and their cost. ``test_live`` also reads backwards."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from journal.limits import KEY_BYTES_MAX
from journal.offers import Delete, Offer, Put
from journal.pages import Page
from journal.space import Space, copies, dead_ranges, live, spans
from journal.space.range_set import resume_at
from journal.space.versions import Versions
from journal.storage.leveldb import LevelDBStorage
from journal.storage.records import CURRENT
from tests.harness.sets import long
from tests.journal.space.indexed import (
    DEAD,
    LIVE,
    RANGE,
    come_and_go,
    commit,
    compact,
    copy_all,
    index_all,
    restart,
    small_spans,  # noqa: F401
    with_copies,
    with_live_keys,
    work_of,
)
from tests.journal.space.world import LIMITS, World
from tests.support.journal.markers import CountingStorage

KEYS = sorted([b"%02d" % number for number in range(60)] + [b"30\0", b"30\0\0", b"\xff" * KEY_BYTES_MAX])


def pages(
    space: Space, start: bytes, end: bytes, at: int | None, limit_keys: int, limit_bytes: int = 1 << 20
) -> Iterator[tuple[Page, bytes, bytes]]:
    """Yield each page of a backward scan, with the start and end of the range that it claims to cover."""
    while True:
        page, following = space.page(start, end, at, limit_keys, limit_bytes, reverse=True)
        yield page, following or start, end
        if following is None:
            return
        assert start < following and (not end or following < end) and len(following) <= KEY_BYTES_MAX + 1
        end = following


def play(rng: random.Random) -> None:
    world = World(
        cache_records_max=rng.choice((4, 1000)),
        late_bytes=rng.choice((0, 3_000)),
        log_reach_bytes=rng.choice((0, LIMITS.log_reach_bytes)),
    )
    history: list[dict[bytes, bytes]] = [{}]

    def write() -> None:
        first = rng.randrange(len(KEYS))
        keys = rng.sample(KEYS, 4) if rng.random() < 0.5 else KEYS[first : first + rng.choice((1, 8, 30))]
        if rng.random() < 0.3:
            mutations = [Delete(key) for key in keys]
            history.append({key: value for key, value in history[-1].items() if key not in keys})
        else:
            mutations = [Put(key, rng.randbytes(rng.choice((0, 5, 200)))) for key in keys]
            history.append(history[-1] | {put.key: put.value for put in mutations})
        assert world.offer(Offer(tuple(mutations))) == [len(history) - 1]

    def some_revision() -> int:
        return max(world.space.compacted, world.space.revision - rng.choice((0, 0, 1, 5, 1000)))

    weighted = [
        (20, write),
        (8, lambda: world.flush(rng.choice((1, None)))),
        (3, lambda: index_all(world)),
        (3, lambda: copy_all(world)),
        (1, lambda: world.compact(some_revision())),
        (2, lambda: world.compact_step(10)),
        (2, world.crash),
    ]
    for _ in range(60):
        rng.choices([event for _, event in weighted], [weight for weight, _ in weighted])[0]()
        low, high = sorted(rng.sample(KEYS, 2))
        at, start, end = some_revision(), rng.choice((b"", low)), rng.choice((b"", high))
        limit_keys, limit_bytes = rng.choice((1, 4, 100)), rng.choice((1, 300, 1 << 20))
        model = sorted(history[at].items(), reverse=True)
        for page, low, high in pages(world.space, start, end, at, limit_keys, limit_bytes):
            assert list(page.pairs()) == [row for row in model if low <= row[0] and not b"" < high <= row[0]]
            assert all(record == world.space.get(key, at) for key, record in page)
            assert page.size() == sum(len(key + value) for key, value in page.pairs())
            assert len(page) <= limit_keys and (page.size() <= limit_bytes or len(page) == 1)


@pytest.mark.parametrize("seeds", [range(10), long(range(10, 400))], ids=["few", "many"])
def test_each_page_holds_exactly_the_keys_from_its_next_key_to_its_end(
    seeds: range, monkeypatch: pytest.MonkeyPatch
) -> None:
    for seed in seeds:
        rng = random.Random(seed)
        monkeypatch.setattr(spans, "SPAN_KEYS", rng.choice((2, 8, 256)))
        monkeypatch.setattr(dead_ranges, "RANGE_DELETIONS", rng.choice((2, 128)))
        monkeypatch.setattr(spans, "GAPS_KEPT", rng.choice((0, 1)))
        monkeypatch.setattr(live, "PART_SPANS", rng.choice((1, 32)))
        monkeypatch.setattr(copies, "KEYS_MIN", rng.choice((1, 1000)))
        monkeypatch.setattr(copies, "PIECE_KEYS", 2)
        monkeypatch.setattr(copies, "SAMPLE_STEP", 1)
        monkeypatch.setattr("journal.space.versions.SPAN_KEYS", rng.choice((3, 256)))
        monkeypatch.setattr("journal.space.versions.ITERATED_DELETIONS_MAX", rng.choice((0, 1000)))
        monkeypatch.setattr("journal.space.scan.HISTORY_BYTES_MAX", rng.choice((1, 1 << 22)))
        monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", rng.choice((100, 1 << 20)))
        try:
            play(rng)
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.usefixtures("small_spans")
def test_scan_during_a_fold_sees_the_keys_that_it_deletes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "ROWS_TOGETHER", 3)
    world = with_live_keys()
    come_and_go(world, DEAD["between"][::10])
    index_all(world)
    world.in_steps = True  # it compares ``_seen`` at each pause
    monkeypatch.setattr(world, "_seen", lambda: world.space.page(*RANGE, None, 5, 1 << 20, reverse=True)[0])
    commit(world, [Delete(key) for key in LIVE])


def test_scan_that_stops_before_a_sentinel_returns_a_valid_end_or_none() -> None:
    world, sentinel = World(), spans.sentinel_key(b"a")
    commit(world, [Put(b"b", b"")])
    world.storage.write_now([spans.sentinel(sentinel)], sync=True)
    for start in (b"", sentinel[1:]):
        assert [key for page, *_range in pages(world.space, start, b"", None, 1, 1) for key, _ in page] == [
            b"b"
        ]
    assert resume_at(sentinel[1:], reverse=True) == sentinel[1:]


def test_leveldb_yields_the_stored_records_of_any_range_backwards(tmp_path: Path) -> None:
    storage, bounds = LevelDBStorage(tmp_path), [b"", b"a", b"a\0", b"b", b"bb", b"c", b"d"]
    try:
        storage.write_now([(CURRENT + key, key) for key in (b"a", b"a\0", b"b", b"c")], sync=False)
        versions = Versions(storage, cache_records_max=1, cache_bytes_max=1, late_bytes=0, place_of=None)
        for start in bounds:
            for end in bounds:
                assert list(versions.stored_backwards(start, end)) == list(versions.stored(start, end))[::-1]
    finally:
        storage.close()


# -- the work of a scan ---------------------------------------------------------------------


def work_for_last(world: World, count: int, at: int | None = None) -> int:
    """Return the work of reading the last ``count`` of the keys ``LIVE``."""
    keys: list[bytes] = []

    def read() -> None:
        for page, _start, _end in pages(world.space, *RANGE, at, count):
            keys.extend(key for key, _record in page)
            if len(keys) >= count:
                return

    work = work_of(world, read)
    assert keys[:count] == LIVE[::-1][:count]
    return work


def test_last_keys_of_a_large_range_cost_only_themselves() -> None:
    world = with_live_keys()
    commit(world, [Put(key, b"") for key in DEAD["before"]])
    then = world.space.revision
    assert work_for_last(world, 10) <= 15
    commit(world, [Put(key, b"new") for key in LIVE])
    assert work_for_last(world, 10, then) <= 30


@pytest.mark.usefixtures("small_spans")
@pytest.mark.parametrize("place", DEAD)
def test_cost_follows_the_live_keys_also_after_compaction_and_a_restart(place: str) -> None:
    world = with_live_keys()
    come_and_go(world, DEAD[place])
    for change in (index_all, compact, restart):
        change(world)
        assert work_for_last(world, 10) <= 40
        assert work_for_last(world, 500) <= 2 * len(LIVE)


@pytest.mark.usefixtures("small_spans")
def test_scan_passes_no_marker_before_the_start_of_its_range() -> None:
    world = World(storage=CountingStorage())
    come_and_go(world, [b"o/%04d" % number for number in range(1_000)])
    commit(world, [Put(key, b"v") for key in LIVE])
    compact(world)
    # The index may keep the first live keys listed, so read the storage as it does for an unlisted span.
    assert work_of(world, lambda: list(world.space.versions.stored_backwards(*RANGE))) <= len(LIVE) + 20


@pytest.mark.usefixtures("small_spans")
@pytest.mark.parametrize("recent_bytes", [100, 1 << 20], ids=["old", "recent"])
def test_scan_of_the_past_pays_only_for_the_deletions_since(
    recent_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", recent_bytes)
    world = with_live_keys()
    come_and_go(world, DEAD["after"][40:])
    then = world.space.revision
    come_and_go(world, DEAD["after"][:40])
    assert work_for_last(world, 10, then) <= 400


def test_page_of_the_past_ends_after_a_bounded_number_of_lookups() -> None:
    world = with_live_keys()
    then = world.space.revision
    come_and_go(world, DEAD["after"])
    page, following = world.space.page(*RANGE, then, 10, 1 << 20, reverse=True)
    assert not page and following and world.space.versions._history_gets <= 1_100


def test_scan_of_large_values_reads_little_beyond_the_byte_limit() -> None:
    world = World(storage=CountingStorage())
    commit(world, [Put(key, bytes(10_000)) for key in LIVE[:50]])
    assert work_of(world, lambda: world.space.page(*RANGE, None, 1000, 25_000, reverse=True)) <= 8


def test_scan_of_uncached_keys_reads_the_pieces_of_their_copy() -> None:
    assert work_for_last(with_copies(), 500) <= 2
