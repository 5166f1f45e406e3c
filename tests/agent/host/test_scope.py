"""Where tasks live under systemd. Scripts stand in for systemd, and directories for version 2's groups."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from agent.decide.reserve import UNBOUNDED, Bounds
from agent.host import cgroups, scope
from agent.host.cgroups import Cgroups
from synod.machine import shutdown
from tests.support.agent.processes import local_task

UNIT, SCOPE = "system.slice/synod-agent.service", "synod.slice/synod-agent-tasks.scope"
SYSTEMCTL = """#!/bin/sh
cd "$(dirname "$0")"; echo "$@" >>calls
case $1 in
  --version) echo "systemd $(cat version) (x)";;
  show) kill -0 "$(cat pid)" 2>/dev/null && printf 'ActiveState=active\\nControlGroup=/%s\\n' {scope}; true;;
esac
"""
SYSTEMD_RUN = """#!/bin/sh
cd "$(dirname "$0")"; echo "$@" >>calls; echo $$ >pid; exec cat
"""


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The hierarchy. Its parent has the scripts, their ``calls`` and systemd's ``version``."""
    root = tmp_path / "cgroup"
    for group in (root, root / UNIT, root / SCOPE):
        group.mkdir(parents=True)
        (group / "cgroup.controllers").write_text("cpu memory pids")
    os.setxattr(root / UNIT, "user.delegate", b"1")
    files = {"systemctl": SYSTEMCTL.format(scope=SCOPE), "systemd-run": SYSTEMD_RUN, "version": "258"}
    files |= {"mountinfo": f"1 0 0:1 / {root} rw - cgroup2 cgroup2 rw\n", "own": f"0::/{UNIT}/agent\n"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(scope, "UNITS", tmp_path)
    monkeypatch.setattr(cgroups, "MOUNTS", tmp_path / "mountinfo")
    monkeypatch.setattr(cgroups, "OWN_GROUPS", tmp_path / "own")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return root


def opened(bounds: Bounds = UNBOUNDED, warnings: list[str] | None = None) -> closing[Cgroups]:
    groups = Cgroups.open("i", "synod", bounds, pytest.fail if warnings is None else warnings.append)
    assert isinstance(groups, Cgroups), groups
    return closing(groups)


def place(groups: Cgroups, task: str = "t1") -> Path:
    local = local_task("x", task=task)
    return Path(groups.make(local, local.containers[0]).procs[0]).parents[2]


def test_tasks_are_outside_the_unit_and_stop_after_it(root: Path) -> None:
    with opened(Bounds(1000, 2000)) as groups:
        assert place(groups) == root / SCOPE / "synod" / "i"
        groups.limit_all(1000)
    assert not (root / UNIT / "cgroup.subtree_control").exists(), "systemd 258 could not start it again"
    assert (root / SCOPE / "synod/i/t1/main/pids.max").read_text() == "300"
    calls = (root.parent / "calls").read_text()
    assert f"--property=Before=synod-agent.service {shutdown.UNIT}" in calls
    assert "-- synod-agent-tasks.scope*" in calls, "systemd 257 can spin if it is asked by name"
    assert "set-property --runtime synod.slice MemoryMax=1000M TasksMax=1500" in calls


def test_a_scope_is_shared_with_an_earlier_agent_and_comes_back(root: Path) -> None:
    with opened() as first, opened():
        assert (root.parent / "calls").read_text().count("--scope") == 1
        first.scope._holder.kill()
        first.scope._holder.wait()
        place(first)
        assert (root.parent / "calls").read_text().count("--scope") == 2


def test_a_task_of_an_earlier_release_is_found_below_the_unit(root: Path) -> None:
    (root / UNIT / "synod/i/old").mkdir(parents=True)
    with opened() as groups:
        assert place(groups, "old") == root / UNIT / "synod/i"
        assert groups.path("old") == f"/{UNIT}/synod/i/old"
        assert groups.counters("old", "main") == groups._earlier.counters("old", "main")
        assert place(groups, "new") == root / SCOPE / "synod/i"


@pytest.mark.parametrize(("version", "top"), [("257", UNIT), ("258", "")])
def test_without_a_scope_the_unit_can_still_restart(root, monkeypatch, version: str, top: str) -> None:
    (root.parent / "version").write_text(version)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with opened(warnings=(warnings := [])) as groups:
        assert place(groups) == root / top / "synod/i"
    assert warnings == ["only root can have a scope"]
