"""Crash recovery: after a crash at any write, a node reloads and reaches the same chain hash."""

import random
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from journal.entries import NOOP, pack_compaction, pack_membership
from journal.errors import RecordDamaged
from journal.limits import Limits
from journal.offers import Adjust, Delete, DeleteRange, LeaseGrant, LeaseRevoke, Mutation, Offer, Put, SetAdd
from journal.paxos.membership import Member, Membership
from journal.space import Folded, Space
from journal.storage.leveldb import LevelDBStorage
from journal.storage.log import LogStore
from journal.storage.memory import MemoryStorage
from journal.types import NodeId, Revision, Slot
from tests.harness.sets import long
from tests.journal.space.world import World, batch, entry, is_of_index

MAP = b"\x82\xa3cpu\x04\xa5ports\x90"  # {"cpu": 4, "ports": []}


def history(seed: int, slots: int) -> list[bytes]:
    """Return random entries: client sessions, failing conditions, leases, compactions and no-ops."""
    rng = random.Random(seed)
    entries = [entry(batch(Offer(tuple(Put(b"m%d" % index, MAP) for index in range(4)))))]
    sequences = {b"x": 0, b"y": 0, b"": 0}
    revision = 1
    for _ in range(slots):
        kind = rng.random()
        if kind < 0.05:
            entries.append(NOOP)
        elif kind < 0.12:
            entries.append(pack_compaction(Revision(max(0, revision - rng.randrange(8)))))
        else:
            batches = []
            for _ in range(rng.randrange(1, 4)):
                client = rng.choice([b"x", b"y", b""])
                offers = [some_offer(rng, revision) for _ in range(rng.randrange(1, 4))]
                first = sequences[client]
                acked = max(0, first - rng.randrange(5)) if client else 0
                if client and rng.random() < 0.2:
                    first = acked  # reuses earlier sequence numbers, with different content
                batches.append(batch(*offers, client=client, first=first, acked=acked, base=revision))
                sequences[client] = max(sequences[client], first + len(offers))
                revision += len(offers) // 2
            entries.append(entry(*batches))
    return entries


def some_offer(rng: random.Random, revision: int) -> Offer:
    key = b"k%d" % rng.randrange(6)
    mutations: list[Mutation] = [
        Put(key, b"%d" % revision),
        Put(key, b"leased", rng.choice([0, 1, 2])),
        Delete(key),
        DeleteRange(b"k0", b"k3"),
        Adjust(b"m%d" % rng.randrange(4), {"cpu": -1}, {"cpu": 0}),
        SetAdd(b"m%d" % rng.randrange(4), "ports", (rng.randrange(20),)),
        LeaseGrant(rng.choice([1, 2]), 1000),
        LeaseRevoke(rng.choice([1, 2])),
    ]
    mutation = rng.choice(mutations)
    at = max(0, revision - rng.randrange(3))
    if rng.random() < 0.3:
        return Offer((mutation,), reads=(key,), at=at)
    if rng.random() < 0.2:
        return Offer((mutation,), ranges=((b"k0", b"k2"),), at=at)
    return Offer((mutation,))


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "stride"), [(0, 10), *(long(seed, 1) for seed in range(4))])
def test_key_space_reaches_the_same_state_after_a_crash_at_any_slot(seed: int, stride: int) -> None:
    """Fold some entries, flush a prefix of them, crash, reload and continue: the history hash is the same."""
    entries = history(seed, 30)
    reference = World()
    for value in entries:
        reference.fold(value)
    assert reference.space.revision > 30

    for folded in range(0, len(entries) + 1, stride):
        for written in {0, folded // 2, folded - 1, folded} - {-1}:
            world = World(cache_records_max=4)
            for value in entries[:folded]:
                world.fold(value)
            world.flush(written)
            world.crash()
            for value in entries[folded:]:
                world.fold(value)
            assert world.chains == reference.chains
            assert everything(world.space) == everything(reference.space)


@pytest.mark.parametrize("slots", [25, long(60)])
def test_verdicts_and_reads_do_not_depend_on_when_writes_are_flushed(slots: int) -> None:
    entries = history(7, slots)
    quiet, rough = World(), World(cache_records_max=1)
    rng = random.Random(3)
    for value in entries:
        assert quiet.fold(value) == rough.fold(value)
        if rng.random() < 0.5:
            rough.flush(rng.randrange(4), report=rng.random() < 0.5)
        rough.compact_step(rng.randrange(1, 5))
        assert everything(quiet.space) == everything(rough.space)


def everything(space: Space) -> list[object]:
    """Return all state that is observable through reads."""
    state: list[object] = [space.revision, space.applied, space.chain, space.compacted]
    state.extend(space.scan(b"", b"", at, 1000, 1 << 20) for at in range(space.compacted, space.revision + 1))
    state.extend(space.outcome(client, sequence) for client in (b"x", b"y") for sequence in range(200))
    state.append([(lease, terms.ttl_ms, sorted(terms.keys)) for lease, terms in sorted(space.leases.items())])
    state.append([space.slots.of_revision(Revision(revision)) for revision in range(1, space.revision + 1)])
    state.append([space.slots.chain_at(Slot(slot)) for slot in range(space.applied + 2)])
    return state


def without_index(folded: Folded) -> Folded:
    """The index of live keys is local to a node: when it is stored depends on restarts."""
    return replace(folded, writes=[write for write in folded.writes if not is_of_index(write[0])])


@pytest.mark.parametrize("slots", [30, long(80)])
async def test_leveldb_and_memory_storage_give_the_same_state(slots: int, tmp_path: Path) -> None:
    """Fold the same history over memory and over a LevelDB that is repeatedly reopened."""
    reference = World()
    path = tmp_path / "db"
    storage = LevelDBStorage(path)
    space = Space.load(storage, cache_records_max=3)
    rng = random.Random(5)
    for number, value in enumerate(history(11, slots), 1):
        folded = space.fold(Slot(number), value)
        assert without_index(folded) == without_index(reference.fold(value))
        reference.flush()
        await storage.write(folded.writes, sync=False)
        space.flushed(folded.slot)
        await storage.write(space.compact_step(5), sync=False)
        if rng.random() < 0.15:
            assert everything(space) == everything(reference.space)
            storage.close()
            storage = LevelDBStorage(path)
            space = Space.load(storage, cache_records_max=3)
    assert everything(space) == everything(reference.space)
    storage.close()


def test_space_refuses_to_fold_after_a_failed_fold() -> None:
    world = World()
    world.offer(Offer((Put(b"a", b"1"),)))
    world.flush()
    world.crash()
    world.storage.write_now([(b"ka", b"damaged")], sync=True)
    with pytest.raises(RecordDamaged):
        world.offer(Offer((Put(b"b", b"1"), Put(b"a", b"2"))))
    with pytest.raises(AssertionError, match="load the space again"):
        world.offer(Offer((Put(b"b", b"1"),)))


def test_fold_refuses_a_skipped_or_repeated_slot() -> None:
    space = Space(MemoryStorage())
    with pytest.raises(AssertionError):
        space.fold(Slot(2), NOOP)
    space.fold(Slot(1), NOOP)
    with pytest.raises(AssertionError):
        space.fold(Slot(1), NOOP)


def test_folded_membership_is_stored_and_takes_effect_alpha_slots_later() -> None:
    first = Membership(voters=(Member(NodeId(1), "h:1"),), learners=())
    second = Membership(voters=first.voters, learners=(Member(NodeId(2), "h:2"),))
    world = World()
    world.fold(NOOP)
    world.fold(pack_membership(second.pack()))
    world.flush()
    found = LogStore(world.storage, Limits()).recover(world.space.applied, first, 32)
    assert found.memberships == ((Slot(1), first), (Slot(34), second))


@pytest.mark.parametrize("family", list(b"zslbmw"), ids=lambda family: chr(family))
def test_load_detects_corruption_in_any_byte_of_a_record(family: int) -> None:
    world = World()
    world.offer(
        Offer((LeaseGrant(1, 1000), Put(b"a", b"1", 1))),
        Offer((Delete(b"b"),), expect=((b"b", 1),)),
        client=b"x",
    )
    world.offer(Offer((Delete(b"a"),)))
    world.offer(Offer((Put(b"b", b"1", 1),)))
    world.compact(2)
    world.flush()
    while world.space.is_compacting:
        world.compact_step(100)
        world.flush()
    key, raw = next(iter(world.storage.iterate(bytes([family]), bytes([family + 1]))))
    for index in range(len(raw)):
        damaged = bytearray(raw)
        damaged[index] ^= 0x10
        world.storage.write_now([(key, bytes(damaged))], sync=True)
        with pytest.raises(RecordDamaged):
            Space.load(world.storage)
    world.storage.write_now([(key, raw)], sync=True)
    assert Space.load(world.storage).chain == world.space.chain


def test_reads_detect_corrupt_key_version_and_outcome_records() -> None:
    world = World()
    world.offer(Offer((Put(b"a", b"1"),)))
    world.offer(Offer((Put(b"a", b"2"),)))
    world.flush()
    reads: dict[bytes, Callable[[Space], object]] = {
        b"k": lambda space: space.get(b"a"),
        b"v": lambda space: space.get(b"a", Revision(1)),
        b"o": lambda space: space.slots.chain_at(Slot(1)),
    }
    for family, read in reads.items():
        key, raw = next(iter(world.storage.iterate(family, bytes([family[0] + 1]))))
        for index in range(len(raw)):
            damaged = bytearray(raw)
            damaged[index] ^= 0x01
            world.storage.write_now([(key, bytes(damaged))], sync=True)
            with pytest.raises(RecordDamaged):
                read(Space.load(world.storage))
            if family == b"k":
                with pytest.raises(RecordDamaged):
                    Space.load(world.storage).scan(b"", b"", None, 10, 1000)
        world.storage.write_now([(key, raw)], sync=True)
        assert read(Space.load(world.storage))


def test_slots_from_before_a_restart_are_read_once_for_all_searches_by_revision() -> None:
    world = World()
    slots: list[Slot] = []
    for number in range(200):
        folded = world.fold(entry(batch(*[Offer((Put(b"a", b""),))] * (number % 3))) if number % 3 else NOOP)
        slots += [folded.slot] * (number % 3)
    world.flush()
    space = Space.load(world.storage)
    with patch.object(space.slots, "outcome", wraps=space.slots.outcome) as outcome:
        assert [space.slots.of_revision(Revision(index + 1)) for index in range(len(slots))] == slots
    assert outcome.call_count <= 200
