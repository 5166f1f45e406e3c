"""Keys from tuples: their stored form, their order, their ranges, and the errors for invalid input."""

import math
import random
import struct
from enum import IntEnum, StrEnum
from itertools import pairwise
from uuid import UUID

import pytest

from journal.errors import InvalidRequest
from journal.keys import NESTING_LEVELS_MAX, TupleKeys

KEYS = TupleKeys(b"shop/")
GOLDEN = [
    (None, "01"),
    (False, "02"),
    (True, "03"),
    (-math.inf, "04"),
    (-256, "05 fd feff 00"),
    (-1.5, "05 fe fd 01 4007ffffffffffff"),
    (-1, "05 fe fe 00"),
    (0, "06 00 00"),
    (0.5, "06 00 01 3fe0000000000000"),
    (255, "06 01 ff 00"),
    (2**64, "06 09 010000000000000000 00"),
    (math.inf, "07"),
    (b"", "08 00"),
    (b"\x00\x01\x02\xff", "08 0101 0102 02 ff 00"),
    ("añ", "09 61c3b1 00"),
    (UUID(int=1), "0a 00000000000000000000000000000001"),
    ((), "0b 00"),
    ((None, ("a",)), "0b 01 0b 096100 00 00"),
]


def element(rng, level=0):
    near = rng.choice([-1, 1]) * 2 ** rng.choice([0, 1, 8, 16, 53, 64, 2039]) + rng.randint(-1, 1)
    (double,) = struct.unpack(">d", rng.randbytes(8))
    return rng.choice(
        [
            rng.choice([None, False, True, math.inf, -math.inf, -0.0, 5e-324, -5e-324, 2.0**53]),
            near,
            rng.randint(-8, 8) / 4,
            0.0 if math.isnan(double) else double,
            bytes(rng.choices(b"\x00\x01\x02\xff", k=rng.randrange(4))),
            "".join(rng.choices("\x00\x01a\ud800\uffff\U00010000", k=rng.randrange(3))),
            UUID(int=rng.getrandbits(128)),
            elements(rng, level + 1) if level < 2 and rng.random() < 0.3 else (),
        ]
    )


def elements(rng, level=0):
    return tuple(element(rng, level) for _ in range(rng.randrange(4)))


def ranked(value):
    """Return what Python can compare with any other such result, in the documented order."""
    kinds = [type(None), bool, int | float, bytes, str, UUID, tuple]
    rank = next(index for index, kind in enumerate(kinds) if isinstance(value, kind))
    return rank, tuple(map(ranked, value)) if isinstance(value, tuple) else value or 0 if rank < 2 else value


def test_stored_form_never_changes():
    for value, stored in GOLDEN:
        assert KEYS.pack((value,)) == b"shop/" + bytes.fromhex(stored)
        assert repr(KEYS.unpack(b"shop/" + bytes.fromhex(stored))) == repr((value,))
    assert KEYS.range() == (b"shop/", b"shop/ "), "a recipe named shop/outbox is beyond it"
    assert KEYS.pack((1, "a")) == b"shop/\x06\x01\x01\x00\x09a\x00"


def test_keys_sort_as_their_tuples_and_unpack_to_them():
    rng = random.Random(1)
    tuples = sorted((elements(rng) for _ in range(1_500)), key=ranked)
    for low, high in pairwise(tuples):
        assert ranked(KEYS.unpack(KEYS.pack(low))) == ranked(low)
        if ranked(low) == ranked(high):
            assert KEYS.pack(low) == KEYS.pack(high)
        else:
            assert KEYS.pack(low) < KEYS.pack(high)


def test_range_and_prefix_cover_exactly_the_tuples_that_begin_with_the_elements():
    rng = random.Random(2)
    tuples = [("ann",), ("anna",), ("ann\0",), ("ann", 1), (1,), (1.5,), ((1,),), ((1, 2),)]
    tuples += [elements(rng) for _ in range(150)]
    rows = [(KEYS.pack(each), ranked(each)[1]) for each in tuples]
    for head, (prefix, head_ranks) in zip(tuples, rows, strict=True):
        start, end = KEYS.range(head)
        assert b"shop/" <= start < end <= b"shop0"
        for key, ranks in rows:
            assert (start <= key < end) == key.startswith(prefix) == (ranks[: len(head)] == head_ranks)


def test_equal_numbers_and_subclasses_have_one_key():
    number, word = IntEnum("Number", {"TWO": 2}), StrEnum("Word", {"A": "a"})
    assert repr(KEYS.unpack(KEYS.pack((2.0, -0.0, number.TWO, word.A, True)))) == "(2, 0, 2, 'a', True)"


def test_damaged_key_is_rejected_or_is_the_key_of_its_result():
    rng, rejected = random.Random(3), 0
    for _ in range(2_000):
        key = bytearray(KEYS.pack(elements(rng)))
        start = rng.randint(5, len(key))
        key[start : start + rng.choice([0, 1, 99])] = rng.choices(
            [*range(13), 0x7F, 0xFF], k=rng.randrange(3)
        )
        try:
            unpacked = KEYS.unpack(bytes(key))
        except InvalidRequest as error:
            rejected += 1
            assert "has an invalid tuple element at byte" in str(error)
        else:
            assert KEYS.pack(unpacked) == key
    assert 500 < rejected < 1_900


def nested(levels):
    return (nested(levels - 1),) if levels else ()


def test_deepest_tuple_can_be_unpacked():
    assert KEYS.unpack(KEYS.pack(nested(NESTING_LEVELS_MAX))) == nested(NESTING_LEVELS_MAX)


@pytest.mark.parametrize(
    ("function", "argument", "message"),
    [
        (TupleKeys, "shop/", "prefix: expected bytes, got str"),
        (KEYS.pack, "ann", "elements: expected a tuple, got str"),
        (KEYS.range, ["ann"], "elements: expected a tuple, got list"),
        (KEYS.pack, (1, (math.nan,)), r"elements\[1\]\[0\]: NaN"),
        (KEYS.pack, ([],), r"elements\[0\]: expected None, .* got list"),
        (KEYS.pack, (-(2**2040),), "INT_BYTES_MAX=255"),
        (KEYS.pack, nested(NESTING_LEVELS_MAX + 1), "NESTING_LEVELS_MAX=32"),
        (KEYS.unpack, "shop/", "key: expected bytes, got str"),
        (KEYS.unpack, b"other/\x01", "expected the prefix b'shop/'"),
        (KEYS.unpack, b"shop/\x01ann", "at byte 6: unknown tag 0x61"),
        (KEYS.unpack, b"shop/\x09ann", "at byte 5: it is truncated"),
        (KEYS.unpack, b"shop/\x06\x01\x00\x00", "not in canonical form"),
        pytest.param(KEYS.unpack, b"shop/" + b"\x0b" * 4_000, "NESTING_LEVELS_MAX=32", id="deep"),
    ],
)
def test_invalid_input_raises_an_error_that_says_what_and_where(function, argument, message):
    with pytest.raises(InvalidRequest, match=message):
        function(argument)
