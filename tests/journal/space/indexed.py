"""Key spaces with many deleted keys, and ways to read them, for the tests of the index of live keys."""

from collections.abc import Callable, Sequence
from math import inf

import pytest

from journal.offers import Delete, DeleteRange, LeaseGrant, LeaseRevoke, Mutation, Offer, Put, prefix_range
from journal.repair.scrub import Scrub
from journal.space import Space, live, spans
from journal.storage.memory import MemoryStorage
from tests.journal.space.world import World, is_of_index, listed_keys
from tests.support.journal.markers import CountingStorage

LIVE = [b"p/m%04d" % number for number in range(100)]
RANGE = prefix_range(b"p/")
DEAD = {
    "before": [b"p/a%04d" % number for number in range(2_000)],
    "after": [b"p/z%04d" % number for number in range(2_000)],
    "between": [key + b"-%02d" % number for key in LIVE for number in range(20)],
    "beyond the range": [b"q/%04d" % number for number in range(2_000)],
}


def index_all(world: World) -> None:
    """Finish the index's background work, as an idle node does."""
    while world.space.is_indexing:
        world.pending.append((world.space.applied, world.space.index_step()))
    world.flush()


def copy_all(world: World, bytes_max: float = inf) -> None:
    for _ in range(len(world.space.versions.live.copies.waiting)):
        world.pending.append((world.space.applied, world.space.copy_step(bytes_max)[0]))


def scanned(space: Space, start: bytes, end: bytes, at: int | None = None, limit: int = 500) -> list[bytes]:
    keys: list[bytes] = []
    position: bytes | None = start
    while position is not None:
        page, position = space.page(position, end, at, limit, 1 << 20)
        keys += [key for key, _record in page]
    return keys


def scanned_backwards(space: Space, start: bytes, end: bytes, at: int, limit: int) -> list[bytes]:
    keys: list[bytes] = []
    position: bytes | None = end
    while position is not None:
        page, position = space.page(start, position, at, limit, 1 << 20, reverse=True)
        keys += [key for key, _record in page]
    return keys


def index_keys(storage: MemoryStorage) -> list[bytes]:
    return [key for key, _raw in storage.iterate(b"", None) if is_of_index(key)]


def scrubbed(storage: MemoryStorage) -> list[str]:
    scrub, errors = Scrub(storage), []
    while not scrub.passes:
        errors += map(str, scrub.step(7))
    return errors


@pytest.fixture
def small_spans(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spans, "SPAN_KEYS", 16)
    monkeypatch.setattr(live, "REINDEX_ROWS_MAX", 64)
    monkeypatch.setattr(live, "REPLAY_KEYS_MAX", 200)


def commit(world: World, mutations: Sequence[Mutation]) -> None:
    for first in range(0, len(mutations), 100):
        [verdict] = world.offer(Offer(tuple(mutations[first : first + 100])))
        assert isinstance(verdict, int), verdict
        world.flush()


def come_and_go(world: World, keys: Sequence[bytes], way: str = "delete") -> None:
    for first in range(0, len(keys), 20):
        group, lease = keys[first : first + 20], first + 1 if way == "lease" else 0
        commit(
            world, [*([LeaseGrant(lease, 1000)] if lease else []), *(Put(key, b"", lease) for key in group)]
        )
        if way == "delete":
            commit(world, [Delete(key) for key in group])
        else:
            commit(world, [LeaseRevoke(lease) if lease else DeleteRange(group[0], group[-1] + b"\0")])


def with_live_keys(kind: type[World] = World) -> World:
    world = kind(storage=CountingStorage())
    commit(world, [Put(key, b"v") for key in LIVE])
    return world


def restart(world: World) -> None:
    world.flush()
    world.space = world._load()


def compact(world: World) -> None:
    world.compact(world.space.revision)
    world.flush()
    world.compact_all(10_000)


def work_of(world: World, action: Callable[[], object]) -> int:
    """Return the records and deletion markers that ``action`` passes in storage, with an empty cache."""
    storage = world.storage
    assert isinstance(storage, CountingStorage)
    world.space.versions._empty_cache()
    before = storage.reads + storage.markers_passed
    action()
    return storage.reads + storage.markers_passed - before


def with_copies(keys: Sequence[bytes] = LIVE, value: bytes = b"v") -> World:
    """Return a restarted node on which ``keys`` are in one listed span, which is copied."""
    world = World(storage=CountingStorage())
    come_and_go(world, [key + b"-" for key in keys])
    commit(world, [Put(key, value) for key in keys])
    index_all(world)
    copy_all(world)
    restart(world)
    assert listed_keys(world.space) == keys
    return world
