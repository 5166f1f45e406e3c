"""Restores into an agent's directory whose file system cannot store everything."""

import errno
import io
import os
import tarfile
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from agent.backups import staging
from agent.backups.restic import Origin
from agent.backups.restoring import Restore
from agent.host.folder import volume_directory
from agent.volumes import attributes
from agent.volumes.directories import DirectoryStore
from agent.volumes.keeper import VolumeKeeper
from agent.volumes.store import VolumeError
from cluster.containers.runtimes import PROCESS
from cluster.records import DockerVolume

VALUE_BYTES_MAX = 10


class Overwriting(Restore):
    """Of the volume ``v``, without a journal or a repository."""

    def __init__(self, folder, files):
        with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as tar:
            for name, extended in files.items():
                entry = tarfile.TarInfo(f"data/{name}")
                entry.size, entry.pax_headers = 3, attributes.to_records(extended)
                tar.addfile(entry, io.BytesIO(b"new"))
        self.snapshot = Mock(id="s", size=len(packed.getvalue()), is_dump=False)
        self.report = SimpleNamespace(warning="", copy="", step=None)
        self._order = Mock(
            report=self.report, report_key=b"run", note=vars(self.report).update, tell=AsyncMock()
        )
        self._keeper = VolumeKeeper(None, DirectoryStore(folder, "here"), folder, "c", "here", *[None] * 5)
        self._keeper.report = self._keeper.require_idle = AsyncMock()
        self._restic = AsyncMock(read=lambda _snapshot, send: send(packed.getvalue()))

    _name, _runtime, _plan = "v", PROCESS, Mock(time_limit_s=60)
    _read_secret = _sized = _adopt = AsyncMock()
    _origin, _alone = Mock(return_value=Origin(runtime=PROCESS, labels={})), nullcontext


@pytest.fixture(params=["room for two copies", "room for one"])
def data(request, tmp_path, monkeypatch):
    def setxattr(path, name, value, real=os.setxattr, **options):
        if not name.startswith("user.") or len(value) > VALUE_BYTES_MAX:
            raise OSError(errno.ENOTSUP, "not supported")
        real(path, name, value, **options)

    monkeypatch.setattr(os, "setxattr", setxattr)
    monkeypatch.setattr(staging, "spare_bytes", lambda free, _: free if "two" in request.param else 0)
    return volume_directory(tmp_path, "v")


async def restore(folder, monkeypatch, files):
    """Return its warning."""
    await DirectoryStore(folder, "here").create("v", DockerVolume())
    (volume_directory(folder, "v") / "old").write_text("old")
    work = Overwriting(folder, files)
    monkeypatch.setattr("agent.backups.restoring.to_restore", Mock(return_value=work.snapshot))
    await work._begin()
    return work.report.warning


@pytest.mark.parametrize("extended", [{"trusted.a": b"1"}, {"user.a": bytes(VALUE_BYTES_MAX + 1)}])
async def test_an_attribute_that_cannot_be_stored_costs_no_data(tmp_path, monkeypatch, data, extended):
    files = {"first": {"user.a": b"1"}, "sub/second": extended, "third": {"user.a": b"1"}}
    with pytest.raises(VolumeError, match="of 'data/sub/second'"):
        await restore(tmp_path, monkeypatch, files)
    assert [path.name for path in data.iterdir()] == ["old"]


async def test_a_backup_of_nfs_is_restored_on_a_local_disk(tmp_path, monkeypatch, data):
    warning = await restore(tmp_path, monkeypatch, {"file": {"system.nfs4_acl": b"acl", "user.a": b"1"}})
    assert "it lacks 'system.nfs4_acl'" in warning
    assert [path.name for path in data.iterdir()] == ["file"] and (data / "file").read_text() == "new"
    assert attributes.read(str(data / "file")) == {"user.a": b"1"}
