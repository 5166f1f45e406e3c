"""Loss of synced data is detected whichever LevelDB file is damaged, and a crash causes no false alarm."""

import random
import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from journal.errors import FolderDamaged, StorageError
from journal.storage.holes import BLOCK_BYTES, HEADER, hole_in
from journal.storage.leveldb import _SYNCED, LevelDBStorage
from journal.storage.mark import NAME, SyncMark
from tests.harness.sets import long

HALF = 60
SECTOR_BYTES = 512
WHOLE = {b"key/%03d" % number: b"%03d" % number * 150 for number in range(2 * HALF)}


def fill(folder: Path, begin: int, end: int) -> None:
    """Write some records, each in a synced batch of its own."""
    storage = LevelDBStorage(folder)
    for key in sorted(WHOLE)[begin:end]:
        storage.write_now([(key, WHOLE[key])], sync=True)
    storage.close()


def read(folder: Path) -> dict[bytes, bytes]:
    storage = LevelDBStorage(folder, create=False)
    try:
        return dict(storage.iterate(b"", None))
    finally:
        storage.close()


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A database directory with a table, a newer log, and LevelDB's other files."""
    folder = tmp_path_factory.mktemp("mark") / "db"
    fill(folder, 0, HALF)
    fill(folder, HALF, 2 * HALF)
    kinds = {file.suffix or file.name.partition("-")[0] for file in folder.iterdir()}
    assert kinds >= {".ldb", ".log", "MANIFEST", "CURRENT", NAME}
    assert read(shutil.copytree(folder, folder.with_name("copy"))) == WHOLE
    return folder


def cut(part: float) -> Callable[[Path], None]:
    def damage(file: Path) -> None:
        content = file.read_bytes()
        file.write_bytes(content[: int(len(content) * part)])

    return damage


DAMAGES: dict[str, Callable[[Path], None]] = {
    "gone": Path.unlink,
    "empty": cut(0.0),
    "half": cut(0.5),
    "all but the end": cut(0.99),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_missing_or_truncated_file_never_loses_data_silently(
    whole: Path, tmp_path: Path, damage: str
) -> None:
    noticed = set()
    for name in sorted(file.name for file in whole.iterdir()):
        folder = shutil.copytree(whole, tmp_path / name)
        DAMAGES[damage](folder / name)
        try:
            assert read(folder) == WHOLE, f"{name} is {damage}, and what is left is believed"
        except StorageError:
            noticed.add(Path(name).suffix)
    assert ".log" in noticed
    assert ".ldb" in noticed


def lengths_in_the_last_block(log: bytes) -> Iterator[int]:
    """Yield the offset of the length field of each record in the log's last block."""
    offset = len(log) // BLOCK_BYTES * BLOCK_BYTES
    while offset + HEADER.size <= len(log):
        _checksum, length, _kind = HEADER.unpack_from(log, offset)
        yield offset + 5  # the high byte
        offset += HEADER.size + length


def test_flipped_bit_in_the_log_never_loses_data_silently(whole: Path, tmp_path: Path) -> None:
    """The flips include record lengths near the end, which LevelDB treats as truncation by a crash."""
    [log] = whole.glob("*.log")
    content = log.read_bytes()
    offsets = [*range(0, len(content), 997), *lengths_in_the_last_block(content)]
    assert len(offsets) > 30
    for offset in offsets:
        folder = shutil.copytree(whole, tmp_path / "db", dirs_exist_ok=True)
        flipped = bytearray(content)
        flipped[offset] ^= 0x80
        (folder / log.name).write_bytes(flipped)
        try:
            assert read(folder) == WHOLE, f"a bit of byte {offset} is flipped, and the rest believed"
        except StorageError:
            pass
        shutil.rmtree(folder)


def test_zeroed_log_block_is_detected(tmp_path: Path) -> None:
    """LevelDB itself skips zeros that start and end on record boundaries."""
    storage = LevelDBStorage(tmp_path / "db")
    # Each record fills exactly one block, so a zeroed block ends on a record boundary.
    overhead = 12 + 2 + 1 + len(b"key/000") + 3
    synced = 1 + 1 + len(_SYNCED) + 1 + 8
    value = BLOCK_BYTES - HEADER.size - overhead - synced + 1
    for number in range(6):
        storage.write_now([(b"key/%03d" % number, b"x" * value)], sync=True)
    storage.close()
    [log] = (tmp_path / "db").glob("*.log")
    content = log.read_bytes()
    assert len(content) == 6 * BLOCK_BYTES
    assert hole_in(content) is None
    assert hole_in(content[: 5 * BLOCK_BYTES] + bytes(BLOCK_BYTES)) is None, "that may be the end"
    log.write_bytes(content[: 2 * BLOCK_BYTES] + bytes(BLOCK_BYTES) + content[3 * BLOCK_BYTES :])
    with pytest.raises(FolderDamaged, match=f"zeros at byte {2 * BLOCK_BYTES}"):
        LevelDBStorage(tmp_path / "db", create=False)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("journal.storage.leveldb.refuse_holes", lambda folder: None)
        assert len(read(tmp_path / "db")) == 5, "LevelDB finds nothing wrong"


def test_deleted_leveldb_log_fails_every_open_with_the_found_and_expected_batch_counts(
    whole: Path, tmp_path: Path
) -> None:
    folder = shutil.copytree(whole, tmp_path / "db")
    [log] = folder.glob("*.log")
    log.unlink()
    for _ in range(2):
        with pytest.raises(FolderDamaged, match=f"ends at the synced batch {HALF} of {2 * HALF}"):
            LevelDBStorage(folder, create=False)


def test_truncated_leveldb_log_goes_undetected_without_the_file_that_counts_synced_batches(
    whole: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SyncMark, "check", lambda self, synced: None)
    folder = shutil.copytree(whole, tmp_path / "db")
    [log] = folder.glob("*.log")
    cut(0.5)(log)
    assert HALF < len(read(folder)) < 2 * HALF


def test_process_crash_between_writes_is_not_reported_as_damage(tmp_path: Path) -> None:
    """A copy taken after any write, synced or not, opens and contains every write so far."""
    storage = LevelDBStorage(tmp_path / "db")
    for number in range(30):
        storage.write_now([(b"key/%02d" % number, b"")], sync=number % 3 != 0)
        left = shutil.copytree(tmp_path / "db", tmp_path / "left")
        assert len(read(left)) == number + 1
        shutil.rmtree(left)
    storage.close()


def test_crash_between_an_fsync_and_updating_the_batch_count_file_is_not_reported_as_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    storage = LevelDBStorage(tmp_path / "db")
    storage.write_now([(b"a", b"")], sync=True)
    monkeypatch.setattr(SyncMark, "note", lambda self, synced: None)
    storage.write_now([(b"b", b"")], sync=True)
    storage.close()
    assert read(tmp_path / "db") == {b"a": b"", b"b": b""}


@pytest.mark.parametrize("content", [None, b"", b"short", bytes(12), b"\xff" * 12])
def test_database_opens_if_the_file_that_counts_synced_batches_is_missing_or_corrupt(
    whole: Path, tmp_path: Path, content: bytes | None
) -> None:
    folder = shutil.copytree(whole, tmp_path / "db")
    (folder / NAME).unlink()
    if content is not None:
        (folder / NAME).write_bytes(content)
    assert read(folder) == WHOLE
    [log] = folder.glob("*.log")
    log.unlink()
    assert read(folder) == WHOLE, "opening put what was in the log into a table"


def test_new_database_ignores_a_synced_batch_count_left_by_an_earlier_one(
    whole: Path, tmp_path: Path
) -> None:
    """A rejoining node moves its old files aside. A count left behind does not describe the new data."""
    shutil.copy(whole / NAME, tmp_path / NAME)
    storage = LevelDBStorage(tmp_path)
    assert list(storage.iterate(b"", None)) == []
    storage.close()


@pytest.mark.slow
@pytest.mark.parametrize("count", [300, long(1000)])
def test_corrupt_sector_in_any_file_never_loses_data_silently(
    count: int, whole: Path, tmp_path: Path
) -> None:
    """The sector is zeroed, filled with random bytes, or copied from elsewhere in the file."""
    rng = random.Random("sectors")
    files = sorted(file for file in whole.iterdir() if file.stat().st_size and file.suffix != ".old")
    noticed: Counter[str] = Counter()
    for _ in range(count):
        file = rng.choice(files)
        content = file.read_bytes()
        place = rng.randrange(0, len(content), SECTOR_BYTES)
        other = rng.randrange(0, len(content), SECTOR_BYTES)
        size = len(content[place : place + SECTOR_BYTES])
        sector = rng.choice([bytes(size), rng.randbytes(size), content[other : other + size].ljust(size)])
        folder = shutil.copytree(whole, tmp_path / "db")
        (folder / file.name).write_bytes(content[:place] + sector + content[place + size :])
        try:
            assert read(folder) == WHOLE, f"{file.name} is damaged at {place} ({sector[:8]!r}), and believed"
        except StorageError:
            noticed[file.suffix] += 1
        shutil.rmtree(folder)
    assert min(noticed[".log"], noticed[".ldb"]) > 20
