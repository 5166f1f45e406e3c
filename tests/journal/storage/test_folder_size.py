"""The size of LevelDB's directory is exact, and costs the same however many tables it has."""

import os
from collections import Counter
from contextlib import closing

from journal.storage.folder_size import FolderSize
from journal.storage.leveldb import LevelDBStorage


def age(*paths):
    for path in paths:
        os.utime(path, (1, 1))


def test_unchanged_directory_is_not_listed_and_its_tables_are_not_measured_again(tmp_path, monkeypatch):
    calls = Counter()

    def counted(name, call):
        return lambda *arguments, **options: calls.update([name]) or call(*arguments, **options)

    with closing(LevelDBStorage(tmp_path)) as storage:
        for number in range(1_000, 1_200):
            (tmp_path / f"{number}.ldb").write_bytes(b"table")
        age(tmp_path, *tmp_path.iterdir())
        size = storage.size_bytes()
        with monkeypatch.context() as patch:
            for name in ("stat", "listdir", "scandir"):
                patch.setattr(os, name, counted(name, getattr(os, name)))
            assert storage.size_bytes() == size > 1_000 and storage.manifest_bytes() < size
            assert calls["listdir"] + calls["scandir"] == 0 and calls["stat"] < 20
            (tmp_path / "2000.ldb").write_bytes(b"table")
            assert storage.size_bytes() == size + 5
            assert calls["listdir"] == 1 and calls["stat"] < 30


def test_size_follows_files_that_grow_come_and_go(tmp_path):
    files = FolderSize(tmp_path)
    complete, growing, log = tmp_path / "1.ldb", tmp_path / "2.ldb", tmp_path / "3.log"
    for path in (complete, growing, log):
        path.write_bytes(b"x")
    age(tmp_path, complete, log)
    assert files.bytes_of(bool) == 3
    growing.write_bytes(bytes(10))
    log.write_bytes(bytes(100))
    assert files.bytes_of(bool) == 111
    assert files.bytes_of(lambda name: name.endswith(".log")) == 100
    complete.unlink()
    changed_ns = tmp_path.stat().st_mtime_ns
    assert files.bytes_of(bool) == 110
    growing.unlink()
    (tmp_path / "4.ldb").write_bytes(bytes(1_000))
    os.utime(tmp_path, ns=(changed_ns, changed_ns))  # two changes within one tick of the clock
    assert files.bytes_of(bool) == 1_100
    assert FolderSize(tmp_path / "missing").bytes_of(bool) == 0
