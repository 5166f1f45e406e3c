"""What a machine keeps from its tasks. ``tests/hosts/test_greedy_tasks.py`` puts it under load."""

from dataclasses import replace
from pathlib import Path

import pytest

from agent import main
from agent.assembly import registration_of
from agent.control.presence import AgentError, Deregistered
from agent.decide.reserve import UNBOUNDED, Bounds, ReserveFor, offered
from agent.docker.bounds import bounded
from agent.host.size import Size, processes_max
from agent.options import AgentOptions
from synod.machine.plan import Machine, options_of
from tests.support.agent.processes import local_task

OPTIONS = AgentOptions(endpoints=("127.0.0.1:1",), folder=Path("/agent"))


@pytest.mark.parametrize(
    ("size", "reserve", "left"),
    [
        ((2048, 4096), None, (2048, 4096)),
        ((2048, 4096), ReserveFor.WORKER, (1932, 3654)),
        ((2048, 4096), ReserveFor.SERVER, (1784, 3083)),
        ((512, 512), ReserveFor.SERVER, (384, 128)),
        ((1 << 17, 1 << 20), ReserveFor.SERVER, ((1 << 17) - 2048, (1 << 20) - 8192)),
    ],
)
def test_what_is_left_for_tasks(size, reserve, left):
    assert offered(*size, reserve) == left
    instance = registration_of(replace(OPTIONS, reserve_for=reserve), Size(*size), {})
    assert (instance.cpu, instance.memory) == left


def test_an_operators_numbers_are_offered_as_they_are():
    options = replace(OPTIONS, reserve_for=ReserveFor.SERVER, memory=4000)
    instance = registration_of(options, Size(2048, 4096), {})
    assert (instance.cpu, instance.memory) == (1784, 4000)


@pytest.mark.parametrize(
    ("roles", "reserve"), [(("worker", "edge"), "worker"), (("server", "worker"), "server")]
)
def test_a_machine_reserves_for_its_roles(roles, reserve):
    options = options_of(Machine("c", "m", "10.0.0.1", "i", True, roles), "agent", "/synod")
    assert options[options.index("--reserve-for") + 1] == reserve


def test_the_kernel_kills_what_is_furthest_over_its_claim():
    def score(used_mib, **claim):
        local = local_task("x", **claim)
        return used_mib * 1000 // 2000 + Bounds(2000).oom_score_adj(local, local.containers[0])

    within = score(1400, memory=1500)
    assert score(300, memory_reservation=64) > score(600, memory_reservation=500) > within
    assert score(300, memory=2000, memory_reservation=64) > within, "a limit is no claim"
    assert score(0, memory=4000) > 0, "before any program of the system"


def test_a_container_keeps_the_bounds_that_it_sets_itself():
    local = local_task("x", memory=500)

    def host(bounds, in_slice, **own):
        return bounded({"HostConfig": own}, local, local.containers[0], bounds, in_slice)["HostConfig"]

    assert host(UNBOUNDED, "") == {}
    added = {"CgroupParent": "synod.slice", "PidsLimit": 150, "OomScoreAdj": 750}
    assert host(Bounds(2000, 1000), "synod.slice", CgroupParent="") == added
    assert host(Bounds(2000, 1000), "synod.slice", PidsLimit=-1) == {**added, "PidsLimit": -1}


@pytest.mark.parametrize(("own", "given"), [((4_000_000, 1), (150, 750)), ((10, 900), (10, 900))])
def test_a_confined_container_can_only_tighten_its_bounds(own, given):
    local, names = local_task("x", memory=500), ("PidsLimit", "OomScoreAdj")
    config = {"HostConfig": dict(zip(names, own, strict=True))}
    config = bounded(config, local, local.containers[0], Bounds(2000, 1000), "", is_confined=True)
    assert config["HostConfig"] == dict(zip(names, given, strict=True))


def test_a_machine_has_as_many_processes_as_its_lowest_limit_allows():
    files = {"/proc/sys/kernel/pid_max": "4194304\n", "/proc/sys/kernel/threads-max": "30000\n"}
    files["/proc/self/mountinfo"] = "1 0 0:1 / /cg rw - cgroup2 cgroup2 rw\n"
    assert processes_max(lambda path: {**files, "/cg/pids.max": "max\n"}.get(path, "")) == 30000
    assert processes_max(lambda path: {**files, "/cg/pids.max": "900\n"}.get(path, "")) == 900


@pytest.mark.parametrize(
    ("error", "variable", "code"), [(Deregistered, "64", 64), (Deregistered, "", 1), (AgentError, "64", 1)]
)
def test_only_a_deregistered_agent_tells_its_unit_to_give_up(monkeypatch, error, variable, code):
    async def fail(_):
        raise ExceptionGroup("", [error("why")])

    monkeypatch.setattr(main, "_run_in_folder", fail)
    monkeypatch.setattr("journal.program.skeleton.configure", lambda **_: None)
    monkeypatch.setattr("journal.program.skeleton.raise_limit", lambda _: None)
    monkeypatch.setenv("SYNOD_DEREGISTERED_EXIT", variable)
    assert main.run(OPTIONS) == code
