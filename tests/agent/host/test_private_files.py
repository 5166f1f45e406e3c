"""An agent's files stay closed to tenants when it writes them again, or for the first time."""

from contextlib import closing

import pytest

from agent.host import confine
from agent.host.folder import AgentFolder
from agent.supervision.state import put_text, write_json
from cluster.containers.confinement import Confinement
from journal.program.logs import get_logger


@pytest.mark.parametrize("confinement", [Confinement("process"), None])
def test_files_are_private_exactly_if_the_agent_confines(tmp_path, monkeypatch, confinement):
    monkeypatch.setattr(confine, "PROTECTED_HARDLINKS", tmp_path / "absent")
    (tmp_path / "plain").touch()
    (tmp_path / "agent").mkdir()  # open, as an earlier release made it
    expected = 0o100600 if confinement else (tmp_path / "plain").stat().st_mode
    with closing(AgentFolder.open(tmp_path / "agent", "default", "i-1")) as folder:
        confine.prepare(folder, confinement, get_logger())
        folder.update(seen=7)
        folder.checkpoint()()
        write_json(f"{folder.path}/new.json", {})
        put_text(f"{folder.path}/recovered.json", "{}")
        for name in ("agent.json", "new.json", "recovered.json"):
            assert (folder.path / name).stat().st_mode == expected, name
