"""LevelDB-specific behaviour: locking, missing directories and disk failures."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import plyvel
import pytest

from journal.errors import DataFolderError, FolderDamaged, StorageFailed
from journal.storage.leveldb import WRITE_BUFFER_BYTES_MAX, WRITE_BUFFER_BYTES_MIN, LevelDBStorage


def test_directory_in_use_is_rejected(tmp_path: Path) -> None:
    storage = LevelDBStorage(tmp_path / "db")
    with pytest.raises(DataFolderError, match="is locked"):
        LevelDBStorage(tmp_path / "db")
    storage.close()
    LevelDBStorage(tmp_path / "db").close()


def test_directory_in_use_by_another_process_is_rejected(tmp_path: Path) -> None:
    storage = LevelDBStorage(tmp_path / "db")
    program = (
        "import sys\nfrom journal.errors import DataFolderError\n"
        "from journal.storage.leveldb import LevelDBStorage\n"
        "try:\n    LevelDBStorage(sys.argv[1])\nexcept DataFolderError as error:\n    print(error)\n"
    )
    result = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path / "db")], capture_output=True, text=True, timeout=30
    )
    storage.close()
    assert "is locked" in result.stdout, result


def test_missing_directory_is_rejected_without_create(tmp_path: Path) -> None:
    with pytest.raises(DataFolderError, match="holds no data"):
        LevelDBStorage(tmp_path / "db", create=False)


def test_directory_without_its_manifest_is_rejected(tmp_path: Path) -> None:
    LevelDBStorage(tmp_path / "db").close()
    (tmp_path / "db" / "CURRENT").write_text("MANIFEST-999999\n")
    with pytest.raises(StorageFailed):
        LevelDBStorage(tmp_path / "db", create=False)


@pytest.mark.parametrize("name", ["blockstorage", "does not exist", "No space left on device"])
def test_lost_table_is_damage_whatever_the_directory_is_called(tmp_path: Path, name: str) -> None:
    storage = LevelDBStorage(tmp_path / name)
    storage.write_now([(b"a", b"1")], sync=True)
    storage.close()
    LevelDBStorage(tmp_path / name).close()  # which writes the table
    next((tmp_path / name).glob("*.ldb")).unlink()
    with pytest.raises(FolderDamaged, match="missing files"):
        LevelDBStorage(tmp_path / name, create=False)


def test_error_that_only_names_a_full_disk_in_its_path_is_no_full_disk(tmp_path: Path) -> None:
    folder = tmp_path / "No space left on device"
    (folder / "LOCK").mkdir(parents=True)
    with pytest.raises(StorageFailed, match="LOCK: Is a directory") as raised:
        LevelDBStorage(folder)
    assert type(raised.value) is StorageFailed


def test_damage_that_a_merge_finds_fails_later_writes_as_damage(tmp_path: Path) -> None:
    for value in (b"MARK" * 2_000, b"newer"):
        storage = LevelDBStorage(tmp_path)
        storage.write_now([(b"a", value), (b"z", value)], sync=True)
        storage.close()
    [table] = tmp_path.glob("*.ldb")
    table.write_bytes(table.read_bytes().replace(b"MARK", b"DARK", 1))
    storage = LevelDBStorage(tmp_path)
    storage.reclaim(b"a", b"z", is_empty=False)
    for text in ("checksum mismatch", "closed to writes"):
        with pytest.raises(FolderDamaged, match=text):
            storage.write_now([(b"b", b"1")], sync=True)
    storage.close()


async def test_failed_write_permanently_disables_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    storage = LevelDBStorage(tmp_path / "db")
    await storage.write([(b"a", b"1")], sync=True)
    database = storage._db

    class Failing:
        def write_batch(self, sync: bool) -> object:
            raise plyvel.IOError("Input/output error")

    monkeypatch.setattr(storage, "_db", Failing())
    with pytest.raises(StorageFailed, match="Input/output error"):
        await storage.write([(b"b", b"1")], sync=True)
    monkeypatch.setattr(storage, "_db", database)
    with pytest.raises(StorageFailed, match="closed to writes"):
        await storage.write([(b"b", b"1")], sync=True)
    assert storage.get(b"a") == b"1"
    assert storage.get(b"b") is None
    storage.close()


def test_synced_write_survives_a_process_kill(tmp_path: Path) -> None:
    program = (
        "import os, sys, trio\nfrom journal.storage.leveldb import LevelDBStorage\n"
        "async def main():\n"
        "    storage = LevelDBStorage(sys.argv[1])\n"
        "    await storage.write([(b'a', b'1')], sync=True)\n"
        "    os.kill(os.getpid(), 9)\n"
        "trio.run(main)\n"
    )
    died = subprocess.run([sys.executable, "-c", program, str(tmp_path / "db")], timeout=30)
    assert died.returncode == -9
    storage = LevelDBStorage(tmp_path / "db", create=False)
    assert storage.get(b"a") == b"1"
    storage.close()


def test_disk_usage_ignores_a_file_deleted_while_the_directory_is_listed(tmp_path: Path) -> None:
    storage = LevelDBStorage(tmp_path / "db")
    (tmp_path / "db" / "gone").symlink_to(tmp_path / "nowhere")
    assert storage.size_bytes() > 0
    (tmp_path / "db" / "gone").unlink()
    storage.close()


def test_write_buffer_size_is_randomized_per_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An fsync waits for a memtable flush. A quorum hides that, unless all nodes flush at once."""
    sizes: list[int] = []
    real = plyvel.DB

    def opened(path: str, **options: Any) -> Any:
        sizes.append(options["write_buffer_size"])
        return real(path, **options)

    monkeypatch.setattr(plyvel, "DB", opened)
    for number in range(5):
        LevelDBStorage(tmp_path / str(number)).close()
    assert len(set(sizes)) == 5
    assert all(WRITE_BUFFER_BYTES_MIN <= size < WRITE_BUFFER_BYTES_MAX for size in sizes)


def test_storage_is_behind_with_many_tables_at_level_0(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.storage.leveldb.BEHIND_TABLES", 2)
    are_behind = []
    for _ in range(3):  # each opening turns the log into a table
        storage = LevelDBStorage(tmp_path)
        are_behind.append(storage.is_behind())
        storage.write_now([(b"k", b"v")], sync=True)
        storage.close()
    assert are_behind == [False, False, True]
