"""The fast path for single puts (``journal.space.plain``) behaves the same interpreted and compiled."""

import shutil
from copy import deepcopy
from pathlib import Path
from types import ModuleType
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.errors import RecordDamaged
from journal.offers import Offer, Put, offer_to_raw
from journal.program.compiled import COMPILED, INCLUDED, NOTE, SOURCES, check_compiled
from journal.space import plain
from journal.space.older import Page
from journal.space.record import ABSENT, HEAD, Stored, decode, succeed
from journal.storage.records import CURRENT, with_checksum
from tests.support.examples import examples
from tests.support.journal.interpreted import interpret
from tests.support.journal.offers import anything


@pytest.fixture(scope="module")
def interpreted() -> ModuleType:
    if not plain.IS_COMPILED:
        pytest.skip("journal/space/plain.py is not compiled: `make clean setup` says why")
    return interpret(plain)


@pytest.mark.system
def test_compiled_modules_match_current_source(interpreted: ModuleType) -> None:
    declared = {path.with_suffix("") for path in Path(plain.__file__).parents[1].rglob("*.pxd")}
    assert {stem for stem in COMPILED if stem.with_suffix(NOTE).exists()} == declared
    check_compiled()


@pytest.mark.system
@pytest.mark.parametrize("changed", SOURCES)
def test_stale_compiled_module_is_detected(interpreted: ModuleType, tmp_path: Path, changed: str) -> None:
    copies = tuple(tmp_path / stem.name for stem in COMPILED)
    for stem in COMPILED:
        for suffix in (*SOURCES, NOTE):
            shutil.copy(stem.with_suffix(suffix), tmp_path)
    check_compiled(copies)
    for stem in copies:
        with stem.with_suffix(changed).open("a") as source:
            source.write("\n")
        with pytest.raises(ValueError, match=rf"{stem.name}\.py has changed .*make setup"):
            check_compiled(copies)
        stem.with_suffix(NOTE).unlink()
        check_compiled(copies)  # as in an installed package


@pytest.mark.system
def test_changed_include_file_is_detected(interpreted: ModuleType, tmp_path: Path) -> None:
    assert list(Path(plain.__file__).parents[1].rglob("*.pxi")) == [INCLUDED]
    (changed := tmp_path / INCLUDED.name).write_bytes(INCLUDED.read_bytes() + b"\n")
    with pytest.raises(ValueError, match="make setup"):
        check_compiled(included=changed)


@pytest.mark.slow
@examples(100, 1_000)
@given(st.data())
def test_fast_path_validates_offers_identically_compiled_and_interpreted(
    interpreted: ModuleType, data: st.DataObject
) -> None:
    """One field of a valid single-put offer is replaced with an arbitrary value."""
    offer = offer_to_raw(data.draw(st.integers(0, 9)), Offer((Put(b"a", b"b"),), (b"a",), at=3, label="l"))
    raw: Any = msgpack.unpackb(msgpack.packb(offer))
    spot = raw
    while isinstance(spot[index := data.draw(st.integers(0, len(spot) - 1))], list) and spot[index]:
        spot = spot[index]
    spot[index] = data.draw(anything)
    changed = msgpack.unpackb(msgpack.packb(raw), use_list=False, strict_map_key=False)
    good = offer_to_raw(4, Offer((Put(b"a", b""),)))
    arguments = ((good, changed, good), 0, 2, data.draw(st.integers(5, 12)), 1, data.draw(st.booleans()))
    assert plain.check(*arguments) == interpreted.check(*arguments)


KEYS = [b"a", b"b", b"c"]


@st.composite
def offers(draw: st.DrawFn) -> tuple[Any, ...]:
    key = st.sampled_from(KEYS)
    put = st.builds(Put, key, st.binary(max_size=3), st.sampled_from([0, 0, 0, 0, 7]))
    reads = tuple(draw(st.lists(key, max_size=2)))
    ranges = ((b"a", b"b"),) if draw(st.integers(0, 9)) == 9 else ()
    return offer_to_raw(
        0, Offer(tuple(draw(st.lists(put, min_size=1, max_size=3))), reads, ranges, at=draw(AT))
    )


AT = st.integers(90, 130)


def history(length: int, *, deleted: bool, lease: int) -> Stored:
    """Return the record of a key that was modified ``length`` times, the last time at revision 100."""
    record: Stored = ABSENT
    for revision in range(101 - length, 101):
        is_tombstone = deleted and revision == 100
        version = 0 if is_tombstone else record[2] + 1
        record = succeed(record, 101 - length, revision, version, 0 if is_tombstone else lease, b"v", 0)
    return record


@pytest.mark.slow
@examples(60, 1_000)
@given(
    st.lists(offers(), min_size=1, max_size=8).map(tuple),
    st.lists(
        st.builds(history, st.integers(0, 70), deleted=st.booleans(), lease=st.sampled_from([0, 0, 0, 7]))
    ),
    st.integers(90, 110),
)
def test_fast_path_applies_puts_identically_compiled_and_interpreted(
    interpreted: ModuleType, found: tuple[Any, ...], histories: list[Stored], compacted: int
) -> None:
    records = dict(zip(KEYS, histories, strict=False))
    results = []
    for form in (plain, interpreted):
        state = deepcopy(records)
        changed: dict[bytes, Stored] = {}
        superseded: list[Any] = []
        verdicts: list[Any] = []

        def load(key: bytes, state: dict[bytes, Stored] = state) -> Stored:
            state[key] = ABSENT
            return ABSENT

        index = form.accept(found, 0, 110, compacted, state, load, changed, superseded, verdicts)
        results.append((index, state, changed, superseded, verdicts))
    assert results[0] == results[1]
    for key, record in results[0][2].items():
        assert record == decode(CURRENT + key, with_checksum(CURRENT + key, record[4])), (
            "the payload says the same"
        )


def test_record_too_short_for_its_pointers_to_earlier_versions_is_reported_as_damaged() -> None:
    """The compiled code copies these pointers without a bounds check."""
    key = CURRENT + b"a"
    for ordinal in (0, 3, 2**64 - 1):
        raw = with_checksum(key, HEAD.pack(1, 5, 3, 0, ordinal))
        with pytest.raises(RecordDamaged, match="too short"):
            decode(key, raw)
        with pytest.raises(RecordDamaged, match="too short"):
            plain.scan(iter([(key, raw)]), 5, 1, 1, 1, False, [], bytearray(), [], {}, {})


@pytest.mark.slow
@examples(50, 500)
@given(st.lists(offers(), min_size=1, max_size=8).map(tuple), st.sets(st.sampled_from(KEYS), max_size=1))
def test_fast_path_conflict_check_before_proposing_is_identical_compiled_and_interpreted(
    interpreted: ModuleType, found: tuple[Any, ...], written: set[bytes]
) -> None:
    records = {key: history(3, deleted=False, lease=0) for key in KEYS}
    results = []
    for form in (plain, interpreted):
        keys = [b"before"]
        may = form.may_propose(found, 95, records, lambda _key: ABSENT, dict.fromkeys(written, 1), keys)
        assert may == (len(keys) > 1), "all keys or none"
        results.append((bool(may), keys))
    assert results[0] == results[1]


@pytest.mark.system
@examples(125, 500)
@given(
    st.lists(st.tuples(st.sampled_from(KEYS), st.integers(0, 70), st.integers(0, 2)), min_size=1, max_size=4),
    st.integers(98, 101),
    st.integers(98, 101),
)
def test_fast_path_records_superseded_versions_identically_compiled_and_interpreted(
    interpreted: ModuleType, found: list[tuple[bytes, int, int]], floor: int, before: int
) -> None:
    superseded, changed = [], {}
    for end, (key, length, fate) in enumerate(found, 111):
        old = history(length + 1, deleted=False, lease=0)
        create = (old[0], end, 0)[fate]  # overwritten, re-created, deleted
        superseded.append((key, end, old))
        changed[key] = succeed(old, create, end, old[2] + 1 if create else 0, 0, b"w", 0)
    results = []
    for form in (plain, interpreted):
        unstored: dict[bytes, Stored] = {}
        page = Page(floor, 0, [], [], [])
        reached = form.end(superseded, 0, before, changed, page, unstored)
        assert len(page.keys) == reached[0] and set(unstored) == set(page.keys)
        results.append((reached, unstored, page))
    assert results[0] == results[1]


@pytest.mark.system
@examples(60, 500)
@given(
    st.lists(st.builds(history, st.integers(1, 70), deleted=st.booleans(), lease=st.integers(0, 2**63 - 1))),
    st.tuples(st.integers(99, 100), st.integers(1, 9), st.integers(1, 9), st.integers(0, 30), st.booleans()),
    st.none() | st.tuples(st.integers(0, 100), st.booleans()),
)
def test_records_are_scanned_identically_compiled_and_interpreted(
    interpreted: ModuleType,
    histories: list[Stored],
    options: tuple[Any, ...],
    damage: tuple[int, bool] | None,
) -> None:
    """The first record may be truncated, with or without a checksum that matches."""
    keys = [CURRENT + b"%02d" % number for number in range(len(histories))]
    records = [(key, with_checksum(key, record[4])) for key, record in zip(keys, histories, strict=True)]
    if damage and records:
        (key, raw), (size, has_checksum) = records[0], damage
        records[0] = key, with_checksum(key, raw[4:size]) if has_checksum else raw[:size]
    deferred = {key[1:]: record for key, record in zip(keys[1::2], histories, strict=False) if record[2]}
    results = []
    for form in (plain, interpreted):
        columns: tuple[Any, ...] = [], bytearray(), [], {}
        try:
            results.append((form.scan(iter(records), *options, *columns, deferred), columns))
        except RecordDamaged as error:
            results.append((str(error), columns))
    assert results[0] == results[1]


@pytest.mark.system
@examples(60, 500)
@given(
    st.lists(st.builds(history, st.integers(1, 70), deleted=st.booleans(), lease=st.integers(0, 2**63 - 1))),
    st.tuples(st.integers(99, 100), st.integers(0, 30), st.booleans()),
    st.sampled_from([None, ABSENT, history(1, deleted=False, lease=0)]),
)
def test_records_are_looked_up_identically_compiled_and_interpreted(
    interpreted: ModuleType, histories: list[Stored], options: tuple[Any, ...], older: Stored | None
) -> None:
    records = {b"%02d" % number: record for number, record in enumerate(histories)}
    cache = dict(list(records.items())[::2])
    results = []
    for form in (plain, interpreted):
        columns: tuple[Any, ...] = [], bytearray(), []
        reached = form.look_up(list(records), *options, cache, records.get, lambda *_: older, *columns)
        results.append((reached, columns))
    assert results[0] == results[1]
