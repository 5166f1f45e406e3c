"""Copies of listed spans: they spare reads, follow every change, and survive damage."""

from math import inf

import msgpack
import pytest

from journal.offers import Delete, Offer, Put, Rejected
from journal.space import copies
from journal.storage.records import with_checksum
from tests.journal.space.indexed import (
    DEAD,
    LIVE,
    RANGE,
    come_and_go,
    commit,
    compact,
    copy_all,
    restart,
    scanned,
    scrubbed,
    with_copies,
    work_of,
)

FIRST_PIECE = copies.piece_key(LIVE[0])


@pytest.mark.parametrize(("limit", "work"), [(20, 8), (500, 2)])
def test_scan_of_uncached_keys_reads_the_pieces_of_their_copy(limit: int, work: int) -> None:
    world = with_copies()
    assert work_of(world, lambda: scanned(world.space, *RANGE, limit=limit)) <= work
    assert len(world.space.versions.young) <= 1


def test_range_delete_finds_uncached_keys_in_the_copy() -> None:
    world = with_copies()
    assert work_of(world, lambda: world.space.versions.rows(*RANGE, 500, since=world.space.revision)) <= 2


def test_page_reads_only_the_pieces_that_it_needs_and_none_for_cached_keys() -> None:
    world = with_copies(value=bytes(2_500))
    assert work_of(world, lambda: world.space.page(LIVE[50], RANGE[1], None, 10, 1 << 20)) == 1
    assert work_of(world, lambda: world.space.page(*RANGE, None, 500, 30_000)) == 2
    restart(world)
    for key in LIVE:
        world.space.get(key)
    world.storage.get = None  # type: ignore[method-assign,assignment]
    assert scanned(world.space, *RANGE) == LIVE


@pytest.mark.parametrize("is_restarted", [False, True])
def test_changed_keys_are_looked_up_until_they_are_so_many_that_the_copy_is_renewed(
    is_restarted: bool,
) -> None:
    world = with_copies()
    for changed, work in ((LIVE[:3], 2 + 3), (LIVE[3:10], 2), (LIVE, 2)):
        commit(world, [Put(key, b"new") for key in changed])
        if is_restarted:
            restart(world)
        copy_all(world)
        world.flush()
        assert work_of(world, lambda: scanned(world.space, *RANGE)) <= work + 1
        world.space.versions._empty_cache()
        records = dict(world.space.scan(*RANGE, None, 500, 1 << 20)[0])
        assert {records[key].value for key in changed} == {b"new"}


def test_start_outdates_the_copy_of_a_key_whose_tombstone_is_compacted() -> None:
    world = with_copies()
    commit(world, [Delete(LIVE[0])])
    compact(world)
    restart(world)
    assert [key for _part, records in world.space.versions.copied(LIVE) for key in records] == LIVE[1:]


def test_old_condition_sees_what_its_slot_wrote_to_a_copied_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 0)
    world = with_copies()
    compact(world)
    conditional = Offer((Put(b"other", b""),), ranges=(RANGE,), at=world.space.revision)
    commit(world, [Put(b"other", b"")])
    _accepted, verdict = world.offer(Offer((Put(LIVE[1], b""),)), conditional)
    assert isinstance(verdict, Rejected) and verdict.key == LIVE[1]


def test_large_values_are_copied_again_only_after_more_changes() -> None:
    world = with_copies(value=bytes(1_000))
    commit(world, [Put(key, b"") for key in LIVE[:15]])
    assert not world.space.versions.live.copies.waiting


def test_queue_does_not_make_its_span_remember_ever_more_keys() -> None:
    world = with_copies()
    come_and_go(world, DEAD["after"][:100])
    assert not world.space.versions.live.copies.size


def test_large_values_are_not_copied_nor_read_again_after_each_change() -> None:
    world = with_copies(value=bytes(copies.AVERAGE_BYTES_MAX))
    copy_all(world)
    commit(world, [Put(b"p/new", b"")])
    assert not world.space.versions.live.copies.size and not world.space.versions.live.copies.waiting


@pytest.mark.parametrize("bytes_max", [inf, 10_000])
@pytest.mark.parametrize("is_restarted", [False, True])
def test_compaction_removes_a_deleted_value_from_its_copy(is_restarted: bool, bytes_max: float) -> None:
    world = with_copies()
    then, copied = world.space.revision, world.storage.get(FIRST_PIECE)
    commit(world, [Delete(LIVE[1])])
    for revision in (then, world.space.revision):
        world.compact(revision)
        if is_restarted:
            restart(world)
        copy_all(world, bytes_max)
        world.flush()
        raw = world.storage.get(FIRST_PIECE) or b""
        assert (raw == copied) == (LIVE[1] in raw) == (revision == then)


def test_copies_give_way_on_a_disk_that_fills_and_come_back() -> None:
    world = with_copies()
    world.pending.append((world.space.applied, world.space.drop_copies(100)))
    copy_all(world, 100)
    world.flush()
    assert world.storage.get(FIRST_PIECE) is None and scanned(world.space, *RANGE) == LIVE
    copy_all(world)
    world.flush()
    assert world.storage.get(FIRST_PIECE)


@pytest.mark.parametrize(
    "payload", [None, b"\xc1", b"\x00", [LIVE, [b"short"] * 100], [LIVE, [7] * 100], [LIVE, []]], ids=range(6)
)
def test_damaged_copy_is_not_used(payload: bytes | list[object] | None) -> None:
    world, key = with_copies(), FIRST_PIECE
    if isinstance(payload, list):
        payload = msgpack.packb([world.space.revision, *payload])
    world.storage.write_now(
        [(key, b"damaged" if payload is None else with_checksum(key, payload))], sync=True
    )
    assert scanned(world.space, *RANGE) == LIVE
    world.space.versions.live.repair(key)
    assert not world.space.is_indexing
    copy_all(world)
    world.flush()
    assert world.storage.get(key) and not scrubbed(world.storage)
