"""A sandbox's control groups of version 2, on a directory that follows the kernel's rules."""

import errno
import os
from dataclasses import replace
from pathlib import Path

import pytest

from agent.host import cgroups
from agent.host.cgroups import Cgroups
from agent.sandbox.limits import Meter
from agent.sandbox.process import probe
from cluster.containers.sandbox import UNAVAILABLE, sandboxed
from cluster.records import Sandbox
from tests.support.agent.processes import local_task

FILES = {
    "cpu": ("cpu.max", "cpu.weight"),
    "memory": ("memory.max", "memory.low", "memory.swap.max", "memory.events"),
    "pids": ("pids.max", "pids.events", "pids.peak"),
}


@pytest.fixture
def find(tmp_path, monkeypatch):
    """A group has the files of the controllers that its parent enables, and can enable only those."""
    mkdir = Path.mkdir

    def words(file):
        return file.read_text().split() if file.exists() else []

    def populate(group):
        controllers = words(group.parent / "cgroup.subtree_control")
        (group / "cgroup.controllers").write_text(" ".join(controllers))
        for name in ("cgroup.subtree_control", *(name for each in controllers for name in FILES[each])):
            (group / name).touch()

    def create(group, *arguments, **options):
        mkdir(group, *arguments, **options)
        if tmp_path in group.parents:
            populate(group)

    def write(file, value):
        file = Path(file)
        is_control = file.name == "cgroup.subtree_control"
        added = value.replace("+", "").split() if is_control else []
        if not file.exists() or not {*added} <= {*words(file.with_name("cgroup.controllers"))}:
            raise OSError(errno.ENOENT, "No such file or directory", str(file))
        file.write_text(" ".join([*words(file), *added]) if is_control else str(value))
        for group in file.parent.glob("*/"):
            populate(group)

    def find(controllers, unit):
        (tmp_path / "cgroup.controllers").write_text(controllers)
        (tmp_path / "cgroup.subtree_control").write_text(controllers if unit else "")
        (tmp_path / "mountinfo").write_text(f"1 0 0:1 / {tmp_path} rw - cgroup2 cgroup2 rw\n")
        (tmp_path / "own").write_text(f"0::/{unit}/agent\n" if unit else "0::/\n")
        if unit:
            (tmp_path / unit).mkdir()
            os.setxattr(tmp_path / unit, "user.delegate", b"1")
        return Cgroups.find("i", mounts=tmp_path / "mountinfo", own=tmp_path / "own")

    monkeypatch.setattr(Path, "mkdir", create)
    monkeypatch.setattr(cgroups, "_write", write)
    return find


@pytest.mark.parametrize("unit", ["", "agent.service"])
def test_a_sandbox_gets_its_limits_and_its_guard_reads_the_counters(find, tmp_path, unit):
    groups, local, limits = find("cpu memory pids", unit), local_task("true"), Sandbox(processes=20)
    local = replace(local, definition=sandboxed(replace(local.definition, cpu=512, memory=32), limits))
    group = groups.make(local, local.container("main"))
    leaf = tmp_path / unit / "synod/i/t1/main"
    assert group.procs == (f"{leaf}/cgroup.procs",)
    assert (leaf / "cgroup.subtree_control").read_text() == "", "or it could have no processes"
    names = ("memory.max", "memory.swap.max", "pids.max", "../cpu.max")
    assert [(leaf / name).read_text() for name in names] == [str(32 << 20), "0", "22", "50000 100000"]

    files = {"memoryEvents": group.events, "processEvents": group.process_events}
    meter = Meter({"limits": limits.to_map(), "processPeak": groups.process_peak("t1"), **files}, [])
    for name, within, past, reason in (
        (
            "memory.events",
            "max 9\noom 1\noom_kill 0\n",
            "max 9\noom_kill 1\noom_group_kill 0\n",
            "OutOfMemory",
        ),
        ("pids.events", "max 0\n", "max 1\n", "process limit of 20"),
        ("../pids.peak", "21\n", "22\n", "process limit of 20"),
    ):
        assert (leaf / name).exists()
        (leaf / name).write_text(past)
        assert reason in meter.exceeded(is_running=True)
        (leaf / name).write_text(within)
        assert meter.exceeded(is_running=True) is None


def test_a_container_named_tasks_keeps_the_group_that_earlier_releases_made(find, tmp_path):
    local = local_task("true")
    group = find("cpu memory pids", "").make(local, replace(local.container("main"), name="tasks"))
    assert group.procs == (f"{tmp_path}/synod/i/t1/tasks/cgroup.procs",)


@pytest.mark.system
@pytest.mark.parametrize(
    ("unit", "why"), [("", "no pids controller"), ("a.service", "lacks pids in Delegate=")]
)
def test_without_the_pids_controller_an_agent_says_what_is_missing(find, unit, why):
    assert why in probe(find("cpu memory", unit))[UNAVAILABLE]
