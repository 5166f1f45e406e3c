"""A benchmark that fails leaves what is needed to find out why."""

import pytest

from scripts.bench import __main__ as command

pytestmark = pytest.mark.slow


def test_a_failed_run_keeps_the_logs_of_the_nodes(tmp_path, monkeypatch):
    async def fail(*_arguments):
        raise RuntimeError("the leader was lost")

    monkeypatch.setattr(command, "measure", fail)
    monkeypatch.setattr(command.h2load, "missing", lambda: "")
    assert command.main(["--no-etcd", "--dir", str(tmp_path), "--out", str(tmp_path / "out")]) == 2
    assert any("leader.elected" in log.read_text() for log in (tmp_path / "out/logs").iterdir())
