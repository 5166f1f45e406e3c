"""Scan pages: their content, their limits, and detection of corrupt records."""

from struct import pack
from unittest.mock import Mock

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.errors import ProtocolViolation, RecordDamaged
from journal.offers import Delete, Offer, Put
from journal.pages import Page
from journal.space import older
from journal.space.record import ABSENT, succeed
from journal.space.scan import read_page
from journal.space.versions import SlotChanges, Versions
from journal.space.work import run_to_completion
from journal.storage.memory import MemoryStorage
from journal.types import Revision, Slot
from journal.versions import Record
from tests.journal.space.world import LIMITS, World
from tests.support.examples import examples

KEYS = [b"a", b"b", b"ba", b"c", b"d", b"e"]


def record(number: int, value: bytes = b"v") -> Record:
    return Record(Revision(number), Revision(number + 1), number + 2, number + 3, value)


def page(count: int) -> Page:
    found = Page()
    for number in range(count):
        found.append(b"k%d" % number, record(number, b"v%d" % number))
    return found


# -- a page ---------------------------------------------------------------------------------


def test_scan_page_behaves_as_a_sequence_of_key_and_record_pairs() -> None:
    found = page(5)
    expected = [(b"k%d" % number, record(number, b"v%d" % number)) for number in range(5)]
    assert len(found) == 5 and list(found) == expected and found == expected and found == page(5)
    assert found != page(4) and found != expected[::-1] and found != 5
    assert (found[0], found[-1], found[1:4], found[::-2]) == (
        expected[0],
        expected[-1],
        expected[1:4],
        expected[::-2],
    )
    with pytest.raises(IndexError):
        found[5]
    assert type(found[0][1]) is Record and all(type(there) is Record for _key, there in found)
    assert list(Page()) == [] and not Page()
    assert dict(found) == dict(expected), "it is not taken for a mapping"


def test_scan_page_tracks_its_size_through_append_extend_and_cut() -> None:
    found = page(2)
    found.extend(Page([b"x", b"y"], pack(">8Q", *range(8)), [b"1", b"22"]))
    assert found[2:] == [
        (b"x", Record(Revision(0), Revision(1), 2, 3, b"1")),
        (b"y", Record(Revision(4), Revision(5), 6, 7, b"22")),
    ]
    assert found.size() == 13
    assert [found.fitting(size) for size in (0, 3, 4, 9, 10, 12, 13, 99)] == [0, 0, 1, 2, 3, 3, 4, 4]
    assert found.cut(4) is None
    assert found.cut(3) == b"y"
    assert found.size() == 10
    found.extend(Page([b"z"], bytes(32), [b"333"]))
    assert found.size() == 14
    found.append(b"zz", record(1, b""))
    assert found.size() == 16
    assert found.cut(3) == b"z"
    assert found == [*page(2), (b"x", Record(Revision(0), Revision(1), 2, 3, b"1"))]


def test_scan_page_round_trips_with_and_without_values() -> None:
    for count in (0, 1, 300):
        assert Page.unpack(page(count).pack()) == page(count)
    assert Page.unpack(page(3).pack(keys_only=True)) == [
        (key, there._replace(value=b"")) for key, there in page(3)
    ]


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc1",
        b"\x01",
        msgpack.packb([[], b""]),
        msgpack.packb([[], b"", [], 1]),
        msgpack.packb([[b"k"], bytes(32), []]),
        msgpack.packb([[b"k"], bytes(31), [b"v"]]),
        msgpack.packb([[b"k"], bytes(64), [b"v"]]),
        msgpack.packb([["k"], bytes(32), [b"v"]]),
        msgpack.packb([[b"k"], bytes(32), [None]]),
        msgpack.packb([b"k", bytes(32), [b"v"]]),
        msgpack.packb([[b"k"], [0, 0, 0, 0], [b"v"]]),
        msgpack.packb([{b"k": 1}, bytes(32), [b"v"]]),
        page(1).pack() + b"\0",
    ],
)
def test_unpacking_a_malformed_scan_page_raises_protocol_violation(data: bytes) -> None:
    with pytest.raises(ProtocolViolation, match="does not decode"):
        Page.unpack(data)


# -- read from the space --------------------------------------------------------------------

steps = st.lists(
    st.one_of(
        st.tuples(st.just("put"), st.sampled_from(KEYS), st.binary(max_size=12)),
        st.tuples(st.just("put"), st.sampled_from(KEYS), st.just(bytes(200))),
        st.tuples(st.just("delete"), st.sampled_from(KEYS), st.just(b"")),
        st.tuples(st.sampled_from(["flush", "half", "written"]), st.just(b""), st.just(b"")),
    ),
    min_size=5,
    max_size=40,
)


@examples(37, 150)
@given(steps, st.data())
def test_paginated_scan_equals_individual_gets(
    story: list[tuple[str, bytes, bytes]], data: st.DataObject
) -> None:
    """The keys may be flushed, unflushed, deleted, or newer than the requested revision."""
    world = World()
    for kind, key, value in story:
        if kind == "put":
            world.offer(Offer((Put(key, value),)))
        elif kind == "delete":
            world.offer(Offer((Delete(key),)))
        elif kind == "written":  # stored, but not yet reported with ``flushed``
            written, world.pending = world.pending, []
            world.storage.write_now([write for _slot, writes in written for write in writes], sync=True)
            world.pending = [(slot, []) for slot, _writes in written]
        else:
            world.flush(len(world.pending) // 2 if kind == "half" else None)
    space = world.space
    at = data.draw(st.integers(0, space.revision))
    start, end = data.draw(st.sampled_from([b"", *KEYS])), data.draw(st.sampled_from([b"", *KEYS]))
    limit_keys, limit_bytes = data.draw(st.integers(1, 7)), data.draw(st.integers(1, 700))
    keys_only = data.draw(st.booleans())
    expected = [
        (key, key_record._replace(value=b"") if keys_only else key_record)
        for key in KEYS
        if start <= key and (not end or key < end)
        if (key_record := space.get(key, at)) is not None
    ]
    rows: list[tuple[bytes, Record]] = []
    position: bytes | None = start
    while position is not None:
        before = position
        rows_page, position = space.page(position, end, at, limit_keys, limit_bytes, keys_only=keys_only)
        assert position is None or position > before
        assert len(rows_page) <= limit_keys
        assert rows_page.size() == sum(len(key + there.value) for key, there in rows_page)
        assert rows_page.size() <= limit_bytes or len(rows_page) == 1
        rows += rows_page
    assert rows == expected


def test_scan_omits_a_key_that_an_unflushed_slot_left_absent() -> None:
    def place_of(revision: Revision) -> tuple[Slot, Revision]:
        return Slot(revision), revision

    bounds = {"cache_records_max": 10, "cache_bytes_max": 1000, "late_bytes": 0}
    versions = Versions(MemoryStorage(), place_of=place_of, **bounds)
    old = succeed(ABSENT, 1, 1, 1, 0, b"v", 0)
    changed = {b"a": old, b"b": ABSENT, b"c": old}
    versions.young.update(changed)
    run_to_completion(
        versions.commit(SlotChanges(Slot(1), 1, changed, [], b"", {}), [], floor=0, entry_bytes=100)
    )
    found, following = read_page(versions, b"", b"", 1, 10, 1000)
    assert ([key for key, _record in found], following) == ([b"a", b"c"], None)


def test_scan_fills_each_page_with_live_keys_despite_tombstones() -> None:
    world = World()
    world.offer(*(Offer((Put(b"k%02d" % number, b""),)) for number in range(40)))
    world.offer(*(Offer((Delete(b"k%02d" % number),)) for number in range(40) if number % 10 < 5))
    world.flush()
    found, position = [], b""
    for _ in range(4):
        page, following = world.space.page(position, b"", None, 5, 1 << 20)
        found.append([key for key, _record in page])
        position = following or b""
    assert found == [[b"k%02d" % number for number in range(n + 5, n + 10)] for n in range(0, 40, 10)]
    assert following is None


def test_historical_scan_applies_byte_limit_to_old_values(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    for number in range(50):
        world.offer(Offer((Put(b"k%02d" % number, bytes(10_000)),)))
    then = world.space.revision
    for number in range(50):
        world.offer(Offer((Put(b"k%02d" % number, b""),)))
    world.flush()
    gets = 0
    plain = world.storage.get

    def counted(key: bytes) -> bytes | None:
        nonlocal gets
        gets += 1
        return plain(key)

    monkeypatch.setattr(world.storage, "get", counted)
    page, following = world.space.page(b"", b"", then, 50, 25_000)
    assert (len(page), following) == (2, b"k02")
    assert gets == 3, "what does not fit is not read"


def read_from(world: World) -> list[bytes]:
    """Return a list that records every key that is iterated in storage from now on."""
    read: list[bytes] = []
    plain = world.storage.iterate

    def counted(start: bytes, stop: bytes | None, *, reverse: bool = False):
        for pair in plain(start, stop, reverse=reverse):
            read.append(pair[0])
            yield pair

    world.storage.iterate = counted  # type: ignore[method-assign]
    return read


def test_scan_of_large_values_reads_only_two_records_beyond_the_byte_limit() -> None:
    """A scan may request a thousand keys whose values are half a megabyte each. One record does not fit,
    and the other is where reading would continue."""
    world = World()
    for number in range(50):
        world.offer(Offer((Put(b"k%02d" % number, bytes(10_000)),)))
    world.flush()
    read = read_from(world)
    page, following = world.space.page(b"", b"", None, 1000, 25_000)
    assert (len(page), following) == (2, b"k02")
    assert len(read) == 4


def test_read_ahead_is_bounded_when_large_records_follow_small_ones() -> None:
    world = World()
    world.offer(*(Offer((Put(b"k%03d" % number, b""),)) for number in range(200)))
    world.offer(*(Offer((Put(b"m%03d" % number, bytes(10_000)),)) for number in range(150)))
    world.flush()
    read = read_from(world)
    page, following = world.space.page(b"", b"", None, 1000, 50_000)
    assert (len(page), following) == (204, b"m004")
    assert len(read) == 206


def test_keys_only_scan_is_bounded_by_the_stored_values_that_it_passes() -> None:
    world = World()
    world.offer(*(Offer((Put(b"k%02d" % number, bytes(10_000)),)) for number in range(50)))
    world.flush()
    page, following = world.space.page(b"", b"", None, 1000, 25_000, keys_only=True)
    assert (page.size(), following) == (9, b"k03")


def test_keys_only_scan_of_the_past_reads_no_value_from_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(log_reach_bytes=1 << 20)
    for value in (b"old", b"new"):
        world.offer(Offer((Put(b"k", value),)))
    world.flush()
    monkeypatch.setattr("journal.space.older.read_value", None)
    assert world.space.page(b"", b"", 1, 10, 1000, keys_only=True) == ([(b"k", (1, 1, 1, 0, b""))], None)
    with pytest.raises(TypeError):
        world.space.page(b"", b"", 1, 10, 1000)


def test_scan_of_the_past_decodes_each_log_entry_once_and_only_a_few_for_each_page(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The old values are 20 MB of log, which the scan visits in turns."""
    world = World(log_reach_bytes=LIMITS.log_reach_bytes)
    for value in (bytes(250_000), b""):
        then = world.space.revision
        for entry in range(20):
            world.offer(Offer(tuple(Put(b"%d/%02d" % (turn, entry), value) for turn in range(4))))
    world.flush()
    monkeypatch.setattr(older, "read_value", read_value := Mock(wraps=older.read_value))
    sizes, position = [], b""
    while position is not None:
        page, position = world.space.page(position, b"", then, 100, 1 << 30)
        sizes.append(len(page))
    assert (sizes, read_value.call_count) == ([5, 5, 5, 5, 60], 20)


def test_counting_scan_of_the_past_reads_no_history_of_keys_that_were_only_overwritten() -> None:
    world = World()
    world.offer(Offer((Put(b"again", b""), Put(b"gone", b""), Put(b"kept", b""))))
    world.offer(Offer((Delete(b"again"), Delete(b"gone"), Put(b"kept", b""), Put(b"new", b""))))
    world.offer(Offer((Put(b"again", b""),)))
    world.flush()
    world.storage.get = get = Mock(wraps=world.storage.get)  # type: ignore[method-assign]
    pages = [world.space.page(b"", b"", at, 9, 999, counts_only=True)[0] for at in (1, 2)]
    assert [list(dict(page)) for page in pages] == [[b"again", b"gone", b"kept"], [b"kept", b"new"]]
    assert not any(call.args[0].endswith(b"kept") for call in get.call_args_list)


def test_scan_detects_every_bit_flip_and_truncation() -> None:
    world = World()
    for number in range(6):
        world.offer(Offer((Put(b"k%d" % number, b"value"),)))
    world.flush()
    whole = world.space.page(b"", b"", None, 10, 1 << 20)
    assert len(whole[0]) == 6
    for number in (0, 2, 5):
        stored_key = b"kk%d" % number
        raw = world.storage.get(stored_key)
        assert raw is not None
        for bit in range(8 * len(raw)):
            damaged = bytearray(raw)
            damaged[bit // 8] ^= 1 << bit % 8
            world.storage.write_now([(stored_key, bytes(damaged))], sync=True)
            with pytest.raises(RecordDamaged) as caught:
                world.space.page(b"", b"", None, 10, 1 << 20)
            assert caught.value.key == stored_key
        for size in range(len(raw)):
            world.storage.write_now([(stored_key, raw[:size])], sync=True)
            with pytest.raises(RecordDamaged) as caught:
                world.space.page(b"", b"", None, 10, 1 << 20)
            assert caught.value.key == stored_key
        world.storage.write_now([(stored_key, raw)], sync=True)
    assert world.space.page(b"", b"", None, 10, 1 << 20) == whole


def test_scan_detects_truncated_record_followed_by_a_longer_one() -> None:
    world = World()
    world.offer(Offer((Put(b"k0", b""), Put(b"k1", b"x"))))
    world.flush()
    first = world.storage.get(b"kk0") or b""
    world.storage.write_now([(b"kk0", first[:40])], sync=True)
    with pytest.raises(RecordDamaged) as caught:
        world.space.page(b"", b"", None, 10, 1 << 20)
    assert caught.value.key == b"kk0"


def test_scan_detects_corruption_of_the_key_at_which_the_next_page_starts() -> None:
    world = World()
    world.offer(Offer((Put(b"a", b""), Put(b"c", b""))))
    world.flush()
    raw = world.storage.get(b"kc") or b""
    world.storage.write_now([(b"kb", raw), (b"kc", None)], sync=True)  # corrupt the key
    with pytest.raises(RecordDamaged) as caught:
        world.space.page(b"", b"", None, 1, 1 << 20)
    assert caught.value.key == b"kb"
