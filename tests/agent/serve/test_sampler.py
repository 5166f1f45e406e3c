"""What tasks use: from control groups of both versions, from processes, and from Docker."""

import os
import time
from types import SimpleNamespace as Stub

import pytest
import trio

from agent.decide.model import ContainerState, Phase
from agent.host.counters import Counters, Processes, counters_of
from agent.host.size import Mount
from agent.serve.sampler import Sampler
from cluster.records import Task

ID = "ab" * 32


@pytest.mark.parametrize("version", [1, 2])
def test_a_containers_group_is_read_without_its_idle_file_cache(tmp_path, version):
    files = {"cpuacct.usage": "1500000000", "cpu.stat": "usage_usec 1500000\nuser_usec 1"}
    files |= {"memory.usage_in_bytes": "900", "memory.current": "900"}
    files["memory.stat"] = ("inactive_file 1\ntotal_" if version == 1 else "anon 1\n") + "inactive_file 200\n"
    (group := tmp_path / f"docker-{ID}.scope").mkdir()
    for name, text in files.items():
        (group / name).write_text(text)
    names = ("cpu", "cpuacct", "memory") if version == 1 else ()
    mounted, line = [Mount(version, names, "/", str(tmp_path))], f"0:{','.join(names)}:/{group.name}/init\n"
    counters = counters_of(line, ID, mounted)
    assert (counters.cpu_s(), counters.memory_bytes()) == (1.5, 700)
    assert counters_of(line, "cd" * 32, mounted) == Counters(), "the pid is somebody else's here"


def test_processes_count_with_their_descendants_and_the_orphans_of_their_session(tmp_path):
    for pid, parent, session in ((10, 1, 10), (11, 10, 11), (12, 11, 11), (13, 1, 10), (20, 1, 20)):
        (tmp_path / str(pid)).mkdir()
        fields = f"S {parent} 0 {session} {'0 ' * 7}1 2 3 4 {'0 ' * 6}5 0"
        (tmp_path / str(pid) / "stat").write_text(f"{pid} (a) b) {fields}")
    assert Processes(tmp_path).count(10) == (40 / os.sysconf("SC_CLK_TCK"), 20 * os.sysconf("SC_PAGE_SIZE"))
    assert Processes(tmp_path).count(99) is None


async def test_rates_across_an_adoption_a_restart_and_an_engine_that_hangs(autojump_clock, monkeypatch):
    used_s = 1_000.0

    async def inline(function, *arguments, **_options):
        return function(*arguments)

    async def inspect(_container):
        return {"State": {"Pid": 0}}

    async def stats(_container):
        if used_s is None:
            await trio.sleep_forever()
        return {"cpu_stats": {"cpu_usage": {"total_usage": used_s * 1e9}}, "memory_stats": {"usage": 1 << 20}}

    async def cpu():
        await trio.sleep(5)
        return [it.row.cpu for it in await sampler.sample(5) if it.labels.get("task") == "t"]

    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    containers = {("t", "main"): ContainerState(phase=Phase.RUNNING, runtime_id=ID, started_at=1)}
    local = {"t": Stub(id="t", task=Task(task_definition="f:1", cpu=1, memory=1))}
    agent = Stub(machine=Stub(containers=containers), local=local, presence=Stub(room=(1, 1)))
    agent.has_stopped = lambda _task: False
    sampler = Sampler(agent, None, Stub(inspect=inspect, stats=stats), 5)
    assert await sampler.sample(5) == [], "nobody knows when it used all that"
    used_s = 1_002.5
    assert await cpu() == [512]
    containers["t", "main"] = ContainerState(phase=Phase.RUNNING, runtime_id=ID, started_at=time.time() + 1)
    used_s = 5
    assert await cpu() == [1_024]
    used_s = None
    assert await cpu() == []

    used_s = 7
    local["late"] = Stub(id="late", task=local["t"].task)
    for age_s, rated in ((2, {"t", "late"}), (1_000, {"t"})):  # first seen in the round after its start
        started_at = sampler._before[1] - age_s
        containers["late", "main"] = ContainerState(phase=Phase.RUNNING, runtime_id=ID, started_at=started_at)
        await trio.sleep(5)
        rows = {it.key.partition("/")[0]: it.row for it in await sampler.sample(5)}
        assert rows.keys() == {*rated, "used", "reserved", "offered"}
        assert rows["used"].cpu == pytest.approx(rows["t"].cpu + 1_024 * ("late" in rated))
