"""Revisions rise from one restore under the old id to the next, whichever release made either."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from journal.types import Revision
from synod.machine import restoring
from synod.machine.folder import MachineFolder
from tests.released.conftest import READY_S, Released
from tests.synod.machine.test_restore_rules import backup, restore, restored, server

__all__ = ["backup", "server"]
pytestmark = pytest.mark.slow

SAVE_AND_RESTORE = """
import sys
from pathlib import Path
from unittest.mock import Mock
from cluster.records import UnknownTasks
from journal.snapshots.file import SnapshotWriter, reading
from journal.snapshots.records import pack_record
from synod.machine import restoring
from synod.machine.folder import MachineFolder

content, file = map(Path, sys.argv[1:])
with reading(content) as reader, SnapshotWriter(file) as writer:
    writer.header(reader.header)
    writer.records(b"".join(pack_record(*record) for record in reader.records()))
    writer.end(reader.end.pack())
folder, backup = MachineFolder(), restoring.read_backup(file)
restoring.restore_node(folder, Mock(), backup, folder.identity("node"), UnknownTasks.KEEP)
"""


def restored_by(release: Released, folder: MachineFolder, content: Path, file: Path) -> Revision:
    """Have the release write ``content`` to its own backup ``file``, and restore that."""
    env = os.environ | {"PYTHONPATH": str(release.source())}
    words = [sys.executable, "-c", SAVE_AND_RESTORE, content, file]
    subprocess.run(words, env=env, cwd=file.parent, check=True, timeout=READY_S)
    return restored(folder)


def test_revisions_rise_when_a_backup_from_before_a_restore_by_1_0_is_restored(
    fourth: Released,
    server: MachineFolder,
    backup: restoring.Backup,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    unmarked = server.read()
    restore(server, backup)
    revisions = [restored(server), restored_by(fourth, server, backup.file, tmp_path / "older")]
    for _twice in range(2):  # the machine knows of that restore, and does not forget it
        restore(server, backup)
        revisions.append(restored(server))
    later = time.time() + 100_000
    monkeypatch.setattr(restoring, "time", SimpleNamespace(time=lambda: later))
    server.write(unmarked)  # like a new machine, so only the backup can tell
    restore(server, restoring.read_backup(tmp_path / "older"))
    revisions.append(restored(server))
    assert revisions == sorted(set(revisions))
    assert revisions[0] < 10**14
