"""Huge records are stored in pieces, which no reader of the storage sees."""

import random
from contextlib import closing

import plyvel
import pytest

from journal.errors import RecordDamaged
from journal.storage.leveldb import LevelDBStorage
from journal.storage.pieces import PIECE_BYTES
from journal.storage.records import OUTCOME, RECENT, number_key, verify_checksum, with_checksum

KEYS = [
    b"kkey",
    b"n",
    b"r",
    *(number_key(family, slot) for family in (RECENT, OUTCOME) for slot in (1, 2, 255)),
]
BOUNDS = [b"", RECENT, OUTCOME, *KEYS, *(key + b"\0" for key in KEYS), *(key + b"\0\2" for key in KEYS)]
SIZES = 0, 5, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 2 * PIECE_BYTES, 3 * PIECE_BYTES + 7
KEY = number_key(OUTCOME, 1)
HUGE = with_checksum(KEY, random.Random(0).randbytes(3 * PIECE_BYTES))


def check_reads(reader, records, rng):
    assert all(reader.get(key) == records.get(key) for key in KEYS)
    for start, stop in [(b"", None), *(sorted(rng.sample(BOUNDS, 2)) for _ in range(8))]:
        expected = [(key, records[key]) for key in sorted(records) if start <= key < (stop or b"\xff")]
        is_right = list(reader.iterate(start, stop)) == expected  # too long to be printed
        assert is_right, (start, stop)
        is_right = list(reader.iterate(start, stop, reverse=True)) == expected[::-1]
        assert is_right, (start, stop)


@pytest.mark.parametrize("seed", range(4))
def test_reads_see_whole_records_and_deletions_leave_no_piece(tmp_path, seed):
    rng, records = random.Random(seed), {}
    for _start in range(3):
        with closing(LevelDBStorage(tmp_path)) as storage:
            for _batch in range(4):
                values = [None, None, *map(rng.randbytes, SIZES)]
                writes = [(rng.choice(KEYS), rng.choice(values)) for _ in range(rng.randrange(1, 8))]
                with closing(storage.view()) as view:
                    storage.write_now(writes, sync=False)
                    check_reads(view, records, rng)
                records = {key: value for key, value in (records | dict(writes)).items() if value is not None}
                check_reads(storage, records, rng)
    with closing(LevelDBStorage(tmp_path)) as storage:
        storage.write_now([(key, None) for key in KEYS], sync=False)
    with plyvel.DB(str(tmp_path)) as stored:
        assert list(stored.iterator(include_value=False)) == []


def test_huge_record_of_an_earlier_release_is_read_and_deleted(tmp_path):
    with plyvel.DB(str(tmp_path), create_if_missing=True) as stored:
        stored.put(KEY, HUGE)
    with closing(LevelDBStorage(tmp_path)) as storage:
        check_reads(storage, {KEY: HUGE}, random.Random(0))
        storage.write_now([(KEY, None)], sync=False)
        check_reads(storage, {}, random.Random(0))


@pytest.mark.parametrize("number", [1, 3])
def test_lost_piece_is_damage(tmp_path, number):
    with closing(LevelDBStorage(tmp_path)) as storage:
        storage.write_now([(KEY, HUGE)], sync=True)
    with plyvel.DB(str(tmp_path)) as stored:
        stored.delete(KEY + number.to_bytes(2))
    with closing(LevelDBStorage(tmp_path)) as storage, pytest.raises(RecordDamaged):
        verify_checksum(KEY, storage.get(KEY))
