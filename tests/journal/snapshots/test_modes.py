"""Snapshot files and scratch copies are inaccessible to other users, even while being written."""

import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import trio

from journal.snapshots import restore
from journal.snapshots.file import SnapshotWriter
from journal.snapshots.offline import save_folders
from tests.support.journal.stopped_node import made, save


@pytest.fixture(autouse=True)
def _open_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


def test_snapshot_file_is_private_from_creation(tmp_path: Path) -> None:
    with SnapshotWriter(tmp_path / "file") as writer:
        assert mode(writer.partial) == 0o600


def test_offline_snapshot_and_its_scratch_copies_are_private(tmp_path: Path) -> None:
    folder, seen = made(tmp_path / "one", 1, folded=3), set[int]()
    trio.run(
        save_folders,
        [folder],
        tmp_path / "file",
        lambda _: seen.update(map(mode, tmp_path.glob(".*scratch*"))),
    )
    assert seen == {0o700} and mode(tmp_path / "file") == 0o600


def test_the_scratch_copy_of_a_restore_is_private(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    save(tmp_path / "file", made(tmp_path / "one", 1, folded=3))
    past, seen = restore.past, set[int]()

    def watched(*arguments):
        seen.update(map(mode, tmp_path.glob(".*scratch*")))
        return past(*arguments)

    monkeypatch.setattr(restore, "past", watched)
    new = partial(restore.restore, cluster="new", endpoints={1: "127.0.0.1:1"}, raise_by=10)
    trio.run(new, tmp_path / "file", {1: tmp_path / "new"})
    assert seen == {0o700} and not mode(tmp_path / "new") & 0o007
