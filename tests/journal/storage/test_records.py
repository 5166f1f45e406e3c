"""Record checksums and key encoding."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from journal.errors import RecordDamaged
from journal.storage import records
from journal.storage.records import family_end, number_key, number_of, verify_checksum, with_checksum
from journal.types import Slot


@settings(deadline=None)
@given(st.binary(max_size=50), st.binary(max_size=50))
def test_checksummed_payload_round_trips(key: bytes, payload: bytes) -> None:
    assert verify_checksum(key, with_checksum(key, payload)) == payload


def test_record_checksum_detects_every_flipped_bit() -> None:
    raw = with_checksum(b"key", b"some payload")
    for index in range(len(raw)):
        for bit in range(8):
            damaged = bytearray(raw)
            damaged[index] ^= 1 << bit
            with pytest.raises(RecordDamaged, match="checksum"):
                verify_checksum(b"key", bytes(damaged))


def test_record_checksum_detects_truncation_and_a_value_under_the_wrong_key() -> None:
    raw = with_checksum(b"key", b"some payload")
    for length in range(len(raw)):
        with pytest.raises(RecordDamaged):
            verify_checksum(b"key", raw[:length])
    with pytest.raises(RecordDamaged):
        verify_checksum(b"kez", raw)


def test_each_record_type_has_its_own_one_byte_key_prefix() -> None:
    families = {
        name: value for name, value in vars(records).items() if name.isupper() and type(value) is bytes
    }
    assert families.pop("SUMMARIZED") == records.number_key(records.SUMMARY, 0)
    assert families.pop("DISPUTES") == records.DISOWNED + b":"
    assert families.pop("SCRUBBED") == records.STARTS + b":"
    assert len(families) >= 13
    assert len(set(families.values())) == len(families), families
    assert all(len(value) == 1 for value in families.values())


@settings(deadline=None)
@given(st.integers(0, 2**64 - 2))
def test_number_keys_sort_like_numbers(number: int) -> None:
    key = number_key(b"o", number)
    assert key < number_key(b"o", number + 1) < family_end(b"o")
    assert number_of(key) == Slot(number)
