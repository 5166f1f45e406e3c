"""Revisions rise from one restore under the old id to the next, also after one by 1.0.0."""

import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from journal.snapshots.file import SnapshotWriter, reading
from journal.snapshots.records import pack_record
from journal.space import Space
from journal.storage.leveldb import LevelDBStorage
from synod.machine import restoring
from synod.machine.folder import MachineFolder
from tests.released.conftest import Recording
from tests.synod.machine.test_restore_rules import restore


def written_today(content: Path, file: Path) -> restoring.Backup:
    """Return a copy of a backup that does not show which release wrote it."""
    with reading(content) as reader, SnapshotWriter(file) as writer:
        writer.header(reader.header)
        writer.records(b"".join(pack_record(*record) for record in reader.records()))
        writer.end(reader.end.pack())
    return restoring.read_backup(file)


def revision_of(server: MachineFolder) -> int:
    with closing(LevelDBStorage(server.path / "node", create=False)) as storage:
        space = Space.load(storage)
        assert space.get(b"k")
        return space.revision


def test_revisions_rise_when_a_backup_from_before_a_restore_by_1_0_is_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = Recording("30b723e8", "machine").unpack(tmp_path / "release")
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(data / "restored"))
    server, backup = MachineFolder(), written_today(data / "backup", tmp_path / "backup")
    revisions = [revision_of(server)]
    for _twice in range(2):  # the machine knows of that restore, and does not forget it
        restore(server, backup)
        revisions.append(revision_of(server))
    later = time.time() + 100_000
    monkeypatch.setattr(restoring, "time", SimpleNamespace(time=lambda: later))
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(data / "unrestored"))  # only the backup can tell
    restore(server := MachineFolder(), restoring.read_backup(data / "backup"))
    revisions.append(revision_of(server))
    assert revisions == sorted(set(revisions))
