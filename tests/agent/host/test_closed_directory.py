"""An agent's directory is closed to other users from its start, without cutting off tasks."""

import errno
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import psutil
import pytest
import structlog

from agent.host.confine import KEPT_OPEN_NOTE, TENANTS_NOTE, Tenants
from agent.host.folder import AgentFolder, FolderError
from agent.host.metadata_tokens import KEY_FILE, MetadataKey
from tests.support.agent.processes import Machine, ended, local_task, machine, started
from tests.support.other_user import NOBODY
from tests.support.waiting import eventually

__all__ = ["machine"]


def resumed(folder: AgentFolder) -> Tenants:
    hook = Tenants(folder, structlog.get_logger())
    hook.resume()
    return hook


def mode_of(folder: AgentFolder) -> int:
    return folder.path.stat().st_mode & 0o7777


@pytest.mark.parametrize(("before", "after"), [(0o755, 0o700), (0o1777, 0o1777)])
def test_it_is_closed_at_a_start_unless_it_is_shared(tmp_path, before, after):
    with closing(AgentFolder.open(tmp_path / "agent", "default", "i-1")) as folder:
        folder.path.chmod(before)
        assert bool(resumed(folder).unsafe) == (before == after)
        assert mode_of(folder) == after


def test_a_new_one_is_never_open(tmp_path):
    with closing(AgentFolder.open(tmp_path / "agent", "default", "i-1")) as folder:
        assert mode_of(folder) == 0o700


def test_the_metadata_key_is_closed_in_an_open_one(tmp_path):
    tmp_path.chmod(0o755)
    MetadataKey.load(tmp_path)
    assert (tmp_path / KEY_FILE).stat().st_mode & 0o777 == 0o600


def test_an_agent_that_does_not_own_it_runs_only_if_it_did_before(tmp_path, monkeypatch):
    with closing(AgentFolder.open(tmp_path / "agent", "default", "i-1")) as folder:
        folder.path.chmod(0o770)
        with monkeypatch.context() as patch:
            patch.setattr(Path, "chmod", Mock(side_effect=OSError(errno.EPERM, "Operation not permitted")))
            with pytest.raises(FolderError, match="Operation not permitted"):
                resumed(folder)
            folder.identity = replace(folder.identity, registered=True)
            [setting] = resumed(folder).unsafe
        assert str(folder.path) in setting and "chown" in setting


@pytest.mark.system
@pytest.mark.parametrize("is_from_before", [False, True])
def test_a_process_with_a_user_may_pass_through_it(tmp_path, is_from_before):
    task = local_task("true", user="nobody")
    with closing(AgentFolder.open(tmp_path / "agent", "default", "i-1")) as folder:
        if is_from_before:
            folder.path.chmod(0o755)
            folder.write(task)
            resumed(folder)
        else:
            resumed(folder).before_write(task)
        assert mode_of(folder) == 0o711
        assert (folder.path / TENANTS_NOTE).exists()
        assert not (folder.path / "agent.json").stat().st_mode & 0o077


@pytest.mark.system
async def test_it_stays_open_for_an_earlier_task_that_switched_its_user(machine: Machine):
    runtime, task = machine.agent(), local_task("setpriv", f"--reuid={NOBODY}", "sleep", "600")
    with closing(AgentFolder.open(machine.folder, "default", "i-1")) as folder:
        folder.path.chmod(0o755)
        folder.write(task)
        process = psutil.Process((await started(runtime, task)).pid)
        await eventually(lambda: process.uids().effective == NOBODY)
        assert KEPT_OPEN_NOTE in resumed(folder).unsafe[0]
        await runtime.signal(task.id, "main", kill=True)
        await ended(runtime)
        assert resumed(folder).unsafe and mode_of(folder) == 0o755, "the task may come again"
        (folder.path / KEPT_OPEN_NOTE).unlink()
        assert not resumed(folder).unsafe and mode_of(folder) == 0o700
