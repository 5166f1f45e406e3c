"""A disk that dies or hangs under an idle agent."""

import errno
import threading
from contextlib import closing
from unittest.mock import Mock

import pytest
import trio

from agent.features import writable
from agent.host.folder import AgentFolder


@pytest.fixture
def folder(tmp_path):
    with closing(AgentFolder.open(tmp_path, "default", "i-a")) as folder:
        yield folder


@pytest.mark.parametrize(("code", "is_dead"), [(errno.EIO, True), (errno.EROFS, True), (errno.ENOSPC, False)])
def test_a_failed_sync_means_a_dead_disk_unless_it_is_only_full(folder, monkeypatch, code, is_dead):
    owner = (folder.path / "lock").read_text()
    assert not folder.why_unwritable() and (folder.path / "lock").read_text() == owner
    monkeypatch.setattr("os.fdatasync", Mock(side_effect=OSError(code, "broken")))
    assert folder.why_unwritable().endswith("cannot be written: broken") == is_dead


async def test_a_hang_is_reported_until_the_write_ends(folder, monkeypatch, nursery):
    healed, (sender, reasons) = threading.Event(), trio.open_memory_channel(2)
    monkeypatch.setattr("os.fdatasync", lambda _file: healed.wait())
    monkeypatch.setattr(writable, "HUNG_S", 0)
    context = Mock(folder=folder, agent=Mock(set_unwritable=sender.send_nowait))
    nursery.start_soon(writable.Writable(context).run)
    assert "hangs" in await reasons.receive()
    healed.set()
    assert await reasons.receive() == ""
