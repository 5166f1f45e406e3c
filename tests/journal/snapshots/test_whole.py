"""A key space transferred or saved as a snapshot behaves exactly like the original afterwards."""

import random
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from journal.entries import pack_compaction
from journal.errors import ProtocolViolation, RecordDamaged, SnapshotDamaged
from journal.limits import Limits
from journal.offers import Expired, Offer, Put
from journal.paxos.messages import SnapshotAsk, SnapshotChunk, SnapshotRefused
from journal.snapshots.fetch import Fetch, StagedVerifier
from journal.snapshots.file import SnapshotWriter, reading
from journal.snapshots.format import FORMAT, Header
from journal.snapshots.install import clearing, installation
from journal.snapshots.records import Trailer, check_chunk, unpack_records, walk
from journal.snapshots.restore import past
from journal.snapshots.serve import Server
from journal.space import Space, sessions
from journal.storage.memory import MemoryStorage
from journal.storage.records import (
    ACCEPTED,
    BINDING,
    CURRENT,
    HISTORY,
    LEASE,
    RECENT,
    SESSION,
    STAGED,
    STATE,
    family_end,
    number_key,
)
from journal.types import NodeId, Revision, Slot
from tests.harness.sets import long
from tests.journal.space.stories import DIRECTED, REACHES, Play, stories
from tests.journal.space.world import World, entry
from tests.journal.space.world import batch as packed_batch
from tests.support.examples import examples
from tests.support.journal.snapshots import FIRST, LIMITS, save
from tests.support.work import calls_during


def send(source: MemoryStorage, target: MemoryStorage) -> Trailer:
    """Send all of ``source`` and install it in ``target``, without a node."""
    server = Server(source, LIMITS, FIRST, 32)
    fetch = Fetch(NodeId(1), 7, b"", 0.0, 0.0)
    end: Trailer | None = None
    while end is None:
        answer = server.answer(NodeId(2), SnapshotAsk(7, fetch.after), 0.0)
        assert isinstance(answer, SnapshotChunk), answer
        taken = fetch.take(answer, 0.0)
        assert taken is not None
        writes, end = taken
        target.write_now(writes, sync=False)
        fetch.ask_at = 0.0
    check = StagedVerifier(target, end)
    while not check.step(3):
        pass
    for writes in installation(target, end, 5):
        target.write_now(writes, sync=False)
    for writes in clearing(target, 5):
        target.write_now(writes, sync=False)
    assert not list(target.iterate(STAGED, family_end(STAGED)))
    return end


def transfer_from_healthy_node(playing: Play) -> None:
    """Replace the state of the crashing test node with a snapshot of the healthy one."""
    send(playing.quiet.storage, playing.rough.storage)
    playing.rough.pending = []
    playing.rough.space = playing.rough._load()


def transfer_own_snapshot(playing: Play) -> None:
    """Replace the crashing test node with its own snapshot, taken while some values are only in its log."""
    rough = playing.rough
    rough.crash()
    rough.flush()
    storage = MemoryStorage()
    send(rough.storage, storage)
    rough.storage = storage
    rough.space = rough._load()


class Moved(Play):
    """Skips comparing commits: those before the snapshot are unavailable, as the log is not transferred."""

    def compare_commits(self) -> None:
        pass


Move = Callable[[Play], None]


def play_with_a_move(story: list[tuple[str, Any]], cut: int, move: Move, **twin: Any) -> None:
    playing = Moved(REACHES[cut % len(REACHES)], **twin)
    playing.prelude()
    for kind, detail in story[:cut]:
        playing.event(kind, detail)
    move(playing)
    playing.compare_states()
    playing.compare_history()
    for kind, detail in story[cut:]:
        playing.event(kind, detail)
    playing.compare_history()
    playing.rough.crash()
    playing.compare_states()
    playing.rough.flush()
    playing.rough.compact_all(3)
    playing.compare_states()
    playing.compare_history()


@pytest.mark.slow
@pytest.mark.parametrize("story", DIRECTED.values(), ids=DIRECTED)
@pytest.mark.parametrize("midway", [True, long(False)], ids=["midway", "elsewhere"])
def test_transferred_key_space_behaves_like_the_original_in_scripted_cases(
    midway: bool, story: list[tuple[str, Any]]
) -> None:
    for cut in range(len(story) + 1):
        if (cut == (len(story) + 1) // 2) == midway:
            play_with_a_move(story, cut, transfer_from_healthy_node)


@pytest.mark.slow
@examples(10, 40)
@given(stories, st.integers(0, 14))
def test_transferred_key_space_behaves_like_the_original(story: list[tuple[str, Any]], cut: int) -> None:
    play_with_a_move(story, cut, transfer_from_healthy_node)


@pytest.mark.slow
@pytest.mark.parametrize("story", DIRECTED.values(), ids=DIRECTED)
@pytest.mark.parametrize("midway", [True, long(False)], ids=["midway", "elsewhere"])
def test_snapshot_includes_values_stored_only_in_the_log_in_scripted_cases(
    midway: bool, story: list[tuple[str, Any]]
) -> None:
    for cut in range(len(story) + 1):
        if (cut == (len(story) + 1) // 2) == midway:
            play_with_a_move(story, cut, transfer_own_snapshot)


@examples(10, 40)
@given(stories, st.integers(0, 14))
def test_snapshot_includes_values_stored_only_in_the_log(story: list[tuple[str, Any]], cut: int) -> None:
    play_with_a_move(story, cut, transfer_own_snapshot)


@pytest.mark.parametrize("count", [12, long(40)])
def test_transferred_key_space_behaves_like_the_original_with_session_eviction(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "FOLD_SESSIONS_MAX", 2)
    monkeypatch.setattr(sessions, "FOLD_SESSION_IDLE_REVISIONS_MAX", 3)

    @settings(max_examples=count, deadline=None)
    @given(stories, st.integers(0, 14))
    def agrees(story: list[tuple[str, Any]], cut: int) -> None:
        play_with_a_move(story, cut, transfer_from_healthy_node, sessions_max=2, idle_max=3)

    agrees()


@examples(6, 25)
@given(stories, st.integers(0, 14))
def test_key_space_loaded_from_a_snapshot_file_behaves_like_the_original(
    tmp_path_factory: pytest.TempPathFactory, story: list[tuple[str, Any]], cut: int
) -> None:
    path = tmp_path_factory.getbasetemp() / "saved.synod"

    def move(playing: Play) -> None:
        save(playing.quiet.storage, path)
        storage = MemoryStorage()
        with reading(path) as reader:
            storage.write_now(list(reader.records()), sync=True)
            assert reader.end is not None and reader.end.records == reader.count
        playing.rough.storage, playing.rough.pending = storage, []
        playing.rough.space = playing.rough._load()

    play_with_a_move(story, cut, move)


@pytest.mark.parametrize("missing", [CURRENT, HISTORY, SESSION, LEASE, BINDING, RECENT, STATE])
def test_omitting_any_record_type_from_a_snapshot_makes_the_receiver_diverge(
    missing: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    from journal.snapshots import records

    families = tuple(family for family in records.FAMILIES if family != missing)
    monkeypatch.setattr(records.walk, "__defaults__", (b"", families))
    monkeypatch.setattr(records, "FAMILIES", families)
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 300)
    with pytest.raises((AssertionError, ProtocolViolation, RecordDamaged, KeyError, ValueError)):
        cuts = [(cut, story) for story in DIRECTED.values() for cut in range(len(story) + 1)]
        for cut, story in sorted(cuts, key=lambda case: len(case[1]) - case[0] != 1):  # late cuts fail first
            play_with_a_move(story, cut, transfer_from_healthy_node)

        @settings(max_examples=300, deadline=None, database=None, derandomize=True)
        @given(stories, st.integers(0, 14))
        def search(story: list[tuple[str, Any]], cut: int) -> None:
            play_with_a_move(story, cut, transfer_from_healthy_node)

        search()


def test_snapshot_omits_the_keys_of_compacted_slots_at_no_cost_for_each() -> None:
    world = World()
    for number in range(500):
        world.offer(Offer((Put(b"key", b"%d" % number),)))
    world.compact(497)
    world.flush()
    target = MemoryStorage()
    send(world.storage, target)
    kept = [key for key, _raw in target.iterate(RECENT, family_end(RECENT))]
    assert kept == [number_key(RECENT, slot) for slot in (498, 499, 500)]
    assert calls_during(lambda: list(walk(world.storage, families=[RECENT], is_trimmed=True))) < 200


@pytest.mark.parametrize("seed", range(20))
def test_receiver_of_a_compacted_snapshot_scans_for_the_same_range_conditions(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A scan is refused over few keys here, so the verdict shows which nodes have consulted their index."""
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 900)
    monkeypatch.setattr("journal.space.conditions.FOLD_SCAN_RECORDS_MAX", 2)
    rng, sender, receiver = random.Random(seed), World(), World()
    first = entry(packed_batch(Offer(tuple(Put(b"quiet/%d" % number, b"") for number in range(3)))))
    assert sender.fold(first).chain == receiver.fold(first).chain
    for _ in range(80):
        space, chance = sender.space, rng.random()
        if chance < 0.1:
            sender.flush()
            receiver = World(storage=MemoryStorage())
            send(sender.storage, receiver.storage)
            receiver.space = receiver._load()
            assert receiver.space.conditions.recent_floor >= space.compacted, "it claims only what it has"
            continue
        at = rng.randint(max(1, space.compacted - 1), space.revision)
        puts = (Put(b"k" * rng.randint(1, 40), b""),)
        conditional = Offer(puts, ranges=(rng.choice(((b"quiet/", b"quiet0"), (b"k", b"l"))),), at=at)
        offers = packed_batch(conditional, *[Offer(puts)] * rng.randrange(3))
        value = pack_compaction(Revision(at)) if chance < 0.15 else entry(offers)
        assert sender.fold(value).chain == receiver.fold(value).chain


# -- point-in-time restore ---------------------------------------------------------------------------


@pytest.mark.slow
@examples(15, 60)
@given(stories, st.integers(0, 100))
def test_point_in_time_restore_matches_a_read_at_that_revision(
    story: list[tuple[str, Any]], chosen: int
) -> None:
    playing = Play()
    playing.prelude()
    for kind, detail in story:
        playing.event(kind, detail)
    whole = playing.quiet.space
    at = whole.compacted + chosen % (whole.revision - whole.compacted + 1)
    storage = MemoryStorage()
    storage.write_now(list(past(playing.quiet.storage, Revision(at))), sync=True)
    world = World(storage=storage)
    then = world.space
    assert (then.revision, then.compacted) == (at, at)
    assert then.scan(b"", b"", None, 1000, 1 << 20) == whole.scan(b"", b"", at, 1000, 1 << 20)
    for key, record in then.scan(b"", b"", None, 1000, 1 << 20)[0]:
        if record.lease:
            assert key in then.leases[record.lease].keys
    # An offer first sent before that revision expires, and a new client's offer succeeds.
    if at:
        world.chains = [then.chain] * (then.applied + 1)
        [old] = world.offer(Offer((Put(b"x", b"1"),)), client=b"old", first=1, base=at - 1)
        assert isinstance(old, Expired)
    folded = then.fold(
        type(then.applied)(then.applied + 1),
        entry(packed_batch(Offer((Put(b"x", b"2"),)), client=b"new", first=0, base=at)),
    )
    assert folded.verdicts == [[at + 1]]
    world.storage.write_now(folded.writes, sync=True)
    assert Space.load(world.storage).get(b"x", at + 1) is not None
    assert then.get(b"x", at) == whole.get(b"x", at)


# -- corruption in transit -----------------------------------------------------------------------------


def some_world() -> World:
    world = World()
    for number in range(30):
        world.offer(Offer((Put(b"k%d" % (number % 7), b"v" * number),)), client=b"c", first=number)
        world.flush()
    return world


def test_flipped_bit_in_any_byte_of_a_snapshot_chunk_is_detected() -> None:
    world = some_world()
    server = Server(world.storage, LIMITS, FIRST, 32)
    chunk = server.answer(NodeId(2), SnapshotAsk(7, b""), 0.0)
    assert isinstance(chunk, SnapshotChunk)
    assert check_chunk(chunk)
    for index in range(len(chunk.records)):
        flipped = bytearray(chunk.records)
        flipped[index] ^= 1 << (index % 8)
        with pytest.raises(ProtocolViolation):
            check_chunk(SnapshotChunk(chunk.view, chunk.after, bytes(flipped), chunk.end, chunk.checksum))
    with pytest.raises(ProtocolViolation):
        check_chunk(SnapshotChunk(chunk.view, b"other", chunk.records, chunk.end, chunk.checksum))


@pytest.mark.parametrize("stride", [5, long(1)])
def test_flipped_bits_and_truncation_of_a_snapshot_file_are_detected(stride: int, tmp_path: Path) -> None:
    path = tmp_path / "saved.synod"
    save(some_world().storage, path)
    data = path.read_bytes()
    assert read_all(path)
    for index in range(0, len(data), 7 * stride):
        flipped = bytearray(data)
        flipped[index] ^= 1 << (index % 8)
        path.write_bytes(bytes(flipped))
        with pytest.raises(SnapshotDamaged):
            read_all(path)
    for size in range(0, len(data), 11 * stride):
        path.write_bytes(data[:size])
        with pytest.raises(SnapshotDamaged):
            read_all(path)
    path.write_bytes(data + b"\0")
    with pytest.raises(SnapshotDamaged, match="data after its trailer"):
        read_all(path)


def test_block_missing_from_a_snapshot_file_is_detected(tmp_path: Path) -> None:
    """The remaining blocks are intact, so only the trailer's count and digest reveal the loss."""
    path = tmp_path / "saved.synod"
    save(some_world().storage, path)
    data = path.read_bytes()
    starts = [8]
    while starts[-1] < len(data):
        starts.append(starts[-1] + 9 + int.from_bytes(data[starts[-1] : starts[-1] + 4], "big"))
    assert len(starts) > 6
    for first, second in pairwise(starts[2:-1]):  # after the header and the block without records
        path.write_bytes(data[:first] + data[second:])
        with pytest.raises(SnapshotDamaged):
            read_all(path)


def read_all(path: Path) -> int:
    with reading(path) as reader:
        return len(list(reader.records()))


def test_interrupted_snapshot_save_leaves_no_file(tmp_path: Path) -> None:
    path = tmp_path / "saved.synod"
    with pytest.raises(RuntimeError), SnapshotWriter(path) as writer:
        writer.header(Header(FORMAT, "c", 1, 1, 1, bytes(32), 0, 32, 0))  # type: ignore[arg-type]
        raise RuntimeError
    assert list(tmp_path.iterdir()) == []
    with SnapshotWriter(path) as writer:
        writer.header(Header(FORMAT, "c", 1, 1, 1, bytes(32), 0, 32, 0))  # type: ignore[arg-type]
    assert list(tmp_path.iterdir()) == [], "a file without a trailer is discarded"


def test_unreadable_record_fails_the_snapshot_instead_of_truncating_it() -> None:
    """A retry (clients make five) gets the same error, and not a trailer."""
    world = World(log_reach_bytes=1 << 30, late_bytes=1)
    for value in (b"1", b"2"):
        world.offer(Offer((Put(b"k", value),)), client=b"c", first=int(value))
    world.flush()
    world.storage.write_now([(number_key(ACCEPTED, 1), b"garbled")], sync=True)
    server = Server(world.storage, Limits(snapshot_chunk_bytes_max=1), FIRST, 32)
    after = b""
    with pytest.raises(RecordDamaged):
        while True:
            answer = server.answer(NodeId(2), SnapshotAsk(7, after), 0.0)
            assert isinstance(answer, SnapshotChunk)
            after = unpack_records(answer.records)[-1][0]
    for _ in range(2):
        with pytest.raises(RecordDamaged):
            server.answer(NodeId(2), SnapshotAsk(7, after), 0.0)


# -- views ------------------------------------------------------------------------------------------------


def test_fully_sent_snapshot_stays_open_until_a_new_request_hits_the_open_snapshot_limit() -> None:
    server = Server(some_world().storage, Limits(snapshot_views_max=2), FIRST, 32)

    def is_served(asker: int) -> bool:
        return isinstance(server.answer(NodeId(asker), SnapshotAsk(1, b""), 0.0), SnapshotChunk)

    assert is_served(1)
    server.finished(NodeId(1))
    assert is_served(2) and server.open == 2
    assert is_served(3) and not is_served(4)


def test_server_limits_its_open_snapshots_and_closes_idle_ones() -> None:
    world = some_world()
    limits = Limits(snapshot_views_max=2, snapshot_idle_s=10.0, snapshot_chunk_bytes_max=100)
    server = Server(world.storage, limits, FIRST, 32)
    first = server.answer(NodeId(1), SnapshotAsk(1, b""), 0.0)
    assert isinstance(first, SnapshotChunk)
    assert isinstance(server.answer(NodeId(2), SnapshotAsk(1, b""), 1.0), SnapshotChunk)
    refused = server.answer(NodeId(3), SnapshotAsk(1, b""), 1.0)
    assert isinstance(refused, SnapshotRefused) and not refused.is_gone
    assert "snapshot_views_max=2" in refused.reason
    # A retry gets the same response, despite later writes.
    world.offer(Offer((Put(b"k0", b"other"),)))
    world.flush()
    assert server.answer(NodeId(1), SnapshotAsk(1, b""), 5.0) == first
    server.tick(12.0)
    assert server.open == 1
    gone = server.answer(NodeId(2), SnapshotAsk(1, unpack_records(first.records)[-1][0]), 12.0)
    assert isinstance(gone, SnapshotRefused) and gone.is_gone
    # Restarting a transfer closes the requester's old view.
    assert isinstance(server.answer(NodeId(1), SnapshotAsk(9, b""), 13.0), SnapshotChunk)
    assert server.open == 1
    ahead = server.answer(NodeId(1), SnapshotAsk(9, b"zzz"), 13.0)
    assert isinstance(ahead, SnapshotRefused) and ahead.is_gone
    server.close()
    assert server.open == 0 and server.oldest_slot is None


def test_server_closes_a_snapshot_once_its_requester_has_caught_up() -> None:
    """Otherwise a third requester would have to wait for the first two snapshots to time out."""
    world = some_world()
    server = Server(world.storage, LIMITS, FIRST, 32)
    for node in (2, 3):
        assert isinstance(server.answer(NodeId(node), SnapshotAsk(1, b""), 0.0), SnapshotChunk)
    slot = world.space.applied
    server.caught_up({NodeId(2): Slot(slot - 1)}, 0, 9.0)
    server.caught_up({NodeId(2): slot, NodeId(3): slot}, slot + 1, 9.0)  # the log after it is still needed
    assert server.open == 2
    server.caught_up({NodeId(2): Slot(slot + 1), NodeId(3): Slot(slot - 1)}, slot + 1, 0.1)
    assert server.open == 2, "its requester is still installing it"
    server.caught_up({NodeId(2): Slot(slot + 1), NodeId(3): Slot(slot - 1)}, slot + 1, 9.0)
    assert server.open == 1 and server.oldest_slot == slot
    server.close()


def test_empty_key_space_refuses_snapshot_requests() -> None:
    answer = Server(MemoryStorage(), LIMITS, FIRST, 32).answer(NodeId(2), SnapshotAsk(1, b""), 0.0)
    assert isinstance(answer, SnapshotRefused) and not answer.is_gone
