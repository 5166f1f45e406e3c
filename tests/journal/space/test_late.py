"""Deferred writes of current versions: what is in storage, and how corruption is detected."""

from collections.abc import Callable

import msgpack
import pytest

from journal.errors import DataFolderError, RecordDamaged
from journal.offers import Delete, Offer, Put
from journal.repair.rebuild import is_key_space_damage
from journal.space import Space
from journal.space import unstored as late
from journal.space.record import decode, value_of
from journal.space.unstored import SLOT_BYTES, present
from journal.storage.records import (
    ACCEPTED,
    CURRENT,
    ENDED,
    OUTCOME,
    STATE,
    number_key,
    verify_checksum,
    with_checksum,
)
from journal.storage.state import State, read_state, unpack_state
from journal.types import Revision, Slot
from tests.journal.space.world import World

FAR = 1 << 30


def put(world: World, key: bytes, value: bytes) -> None:
    world.offer(Offer((Put(key, value),)))


def state_of(world: World) -> State:
    state = read_state(world.storage)
    assert state is not None
    return state


def stored_value(world: World, key: bytes) -> bytes:
    raw = world.storage.get(CURRENT + key)
    assert raw is not None
    return value_of(decode(CURRENT + key, raw))


def lagging() -> World:
    """Return a key space with one key put three times; the second and third storage writes are deferred."""
    world = World(log_reach_bytes=FAR, late_bytes=FAR)
    for value in (b"1", b"2", b"3"):
        put(world, b"a", value)
    world.flush()
    return world


def test_value_whose_storage_write_is_deferred_is_readable_even_after_a_crash() -> None:
    world = lagging()
    assert stored_value(world, b"a") == b"1"
    assert (state_of(world).settled, state_of(world).pages) == (1, 2)
    for _ in range(2):
        row = world.space.get(b"a")
        assert row is not None and (row.value, row.create, row.mod, row.version) == (b"3", 1, 3, 3)
        world.crash()
    [(key, raw)] = present(world.storage)
    assert value_of(decode(key, raw)) == b"3"


def test_scan_takes_deferred_versions_in_its_first_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    world, keys = World(log_reach_bytes=FAR, late_bytes=FAR), [b"%02d" % number for number in range(50)]
    for value in (b"", bytes(100)):
        world.offer(*(Offer((Put(key, value),)) for key in keys))
    world.flush()
    assert len(world.space.versions.unstored.records) == len(keys)
    monkeypatch.delattr("journal.space.scan._Rows._replace")
    items, following = world.space.scan(b"", b"", None, 100, FAR)
    assert [(key, row.value) for key, row in items] == [(key, bytes(100)) for key in keys] and not following
    page, following = world.space.page(b"", b"", None, 100, 1_000, keys_only=True)
    assert (len(page), following) == (10, keys[10]), "their values count towards the limit"


def test_deferred_key_write_is_stored_once_enough_later_entries_are_folded() -> None:
    world = World(log_reach_bytes=FAR, late_bytes=2 * (SLOT_BYTES + 200))
    put(world, b"a", b"1")
    put(world, b"a", b"2")
    for number in range(2):
        assert stored_value_after_flush(world, b"a") == b"1", number
        put(world, b"b", b"%d" % number)
    assert stored_value_after_flush(world, b"a") == b"2"
    assert b"a" not in world.space.versions.unstored.records


def stored_value_after_flush(world: World, key: bytes) -> bytes:
    world.flush()
    return stored_value(world, key)


def test_value_overwritten_while_its_write_is_deferred_is_never_stored() -> None:
    world = World(log_reach_bytes=FAR, late_bytes=2 * (SLOT_BYTES + 200))
    for number in range(20):
        put(world, b"a", b"%d" % number)
    world.flush()
    assert stored_value(world, b"a") == b"0"


def test_key_creations_and_deletions_are_stored_at_once_rather_than_deferred() -> None:
    world = lagging()
    put(world, b"b", b"1")
    world.offer(Offer((Delete(b"a"),)))
    world.flush()
    assert stored_value(world, b"b") == b"1"
    assert not world.space.versions.unstored.records
    world.crash()
    assert world.space.get(b"a") is None


def test_backlog_of_deferred_key_writes_is_spread_over_several_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(log_reach_bytes=FAR, late_bytes=FAR)
    for value in (b"1", b"2"):
        for number in range(10):
            put(world, b"key%d" % number, value)
    world.flush()
    monkeypatch.setattr(late, "SETTLED_PER_SLOT_MAX", 4)
    world.late_bytes = 1
    world.crash()
    written = []
    for _ in range(4):
        put(world, b"new", b"")
        written.append(sum(key[:4] == b"kkey" for key, _value in world.pending[-1][1]))
    assert written == [4, 4, 2, 0]
    world.flush()
    assert all(stored_value(world, b"key%d" % number) == b"2" for number in range(10))


def remove(key: Callable[[World], bytes]) -> Callable[[World], None]:
    return lambda world: world.storage.write_now([(key(world), None)], sync=True)


def garble(key: Callable[[World], bytes]) -> Callable[[World], None]:
    return lambda world: world.storage.write_now([(key(world), b"garbled")], sync=True)


@pytest.mark.parametrize(
    "damage",
    [
        remove(lambda _: number_key(ENDED, 2)),
        remove(lambda _: number_key(ENDED, 3)),
        garble(lambda _: number_key(ENDED, 3)),
        remove(lambda _: number_key(OUTCOME, 2)),
        remove(lambda _: number_key(OUTCOME, 3)),
        remove(lambda _: number_key(ACCEPTED, 2)),
        garble(lambda _: number_key(ACCEPTED, 3)),
    ],
)
def test_load_fails_if_a_record_needed_to_rebuild_deferred_writes_is_missing_or_corrupt(
    damage: Callable[[World], None],
) -> None:
    world = lagging()
    damage(world)
    with pytest.raises(RecordDamaged) as caught:
        Space.load(world.storage)
    assert is_key_space_damage(caught.value), "so the node rebuilds its key space from the log"
    with pytest.raises(RecordDamaged):
        list(present(world.storage))


def test_snapshot_fails_if_a_key_with_a_deferred_write_has_lost_its_stored_record() -> None:
    world = lagging()
    world.storage.write_now([(CURRENT + b"a", None)], sync=True)
    with pytest.raises(RecordDamaged, match="it is missing"):
        list(present(world.storage))


def test_state_record_keeps_its_older_format_unless_key_writes_are_deferred() -> None:
    state = State(Slot(7), Revision(5), bytes(32), Revision(2), 1, 3, Slot(7), 0)
    packed = msgpack.unpackb(verify_checksum(STATE, state.with_checksum()))
    assert packed == [1, *state[:6]], "so an older program can read it"
    assert unpack_state(state.with_checksum()) == state
    behind = state._replace(settled=Slot(4), pages=2)
    assert msgpack.unpackb(verify_checksum(STATE, behind.with_checksum())) == [2, *behind]
    assert unpack_state(behind.with_checksum()) == behind
    with pytest.raises(DataFolderError, match="format 3"):
        unpack_state(with_checksum(STATE, msgpack.packb([3, *behind])))
