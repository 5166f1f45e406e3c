"""Memory limits on an agent without control groups, as that of any user's ``make up``."""

import os
import sys
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.decide.memory import over_limit
from agent.decide.model import Phase
from agent.features.memory import MemoryLimits
from agent.host.counters import Processes
from cluster.records import ContainerDefinition
from tests.support.agent.processes import ended, local_task, machine, started, until_logged

__all__ = ["machine"]

MIB = 1 << 20
HOLD = """
import os, signal
held = b'x' * (80 << 20)
for _ in range(3):
    if not os.fork():
        signal.pause()
print('holds', flush=True)
signal.pause()
"""


@pytest.mark.parametrize(
    ("limit_mib", "is_older", "is_killed"), [(64, False, True), (160, False, False), (64, True, False)]
)
async def test_process_is_killed_above_its_limit_unless_it_predates_limits(
    machine, limit_mib, is_older, is_killed
):
    local = local_task(sys.executable, "-c", HOLD, memory=limit_mib)
    local, runtime = replace(local, definition=replace(local.definition, memory=None)), machine.agent()
    agent, runtimes = Mock(local={"t1": local}), Mock(processes=runtime, cgroups=None)
    context = Mock(agent=agent, folder=Mock(path=machine.folder), runtimes=runtimes)
    if not is_older:
        await MemoryLimits.open(context)
    agent.machine.containers = {("t1", "main"): await started(runtime, local)}
    await until_logged(machine, "holds")
    await (await MemoryLimits.open(context))._enforce()
    if not is_killed:
        assert (await runtime.inspect("t1", "main")).phase is Phase.RUNNING
        await runtime.signal("t1", "main", kill=False)
    state = await ended(runtime)
    assert (state.exit_code, (state.reason or "").startswith("OutOfMemoryError")) == (
        (137, True) if is_killed else (143, False)
    )


def test_largest_container_is_killed_for_its_tasks_limit():
    containers = (
        ContainerDefinition(name="a", memory=10),
        ContainerDefinition(name="b"),
        ContainerDefinition(name="c"),
    )
    local = local_task("true")
    local = replace(local, definition=replace(local.definition, memory=100, container_definitions=containers))
    assert over_limit(local, {"a": 10 * MIB, "b": 40 * MIB, "c": 50 * MIB}) == []
    assert over_limit(local, {"a": 11 * MIB, "b": 40 * MIB, "c": 50 * MIB}) == ["a"]
    assert over_limit(local, {"a": 10 * MIB, "b": 51 * MIB, "c": 40 * MIB}) == ["b"]


def test_process_whose_maps_cannot_be_read_is_counted_by_its_status(tmp_path):
    (process := tmp_path / str(os.getpid())).mkdir()
    (process / "stat").write_bytes(Path("/proc/self/stat").read_bytes())
    (process / "status").write_text("RssAnon:\t    2048 kB\nRssFile:\t 9000 kB\nRssShmem:\t 1024 kB\n")
    assert Processes(tmp_path).unreclaimable_bytes(os.getpid()) == 3 * MIB
