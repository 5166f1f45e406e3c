"""Processes that are older than 1.1.0 are refused by name, and what they have left behind is not."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from cluster import keys
from cluster.fit.demands import BORROWED_VOLUMES
from cluster.fit.feasible import Judge, Need
from cluster.outdated import OLDEST_AGENTS_ATTRIBUTE, outdated_agents
from cluster.records import Alive, Claim, ContainerInstance, attributes, resources
from cluster.records.balancing import BalancerProcess
from cluster.records.instances import VersionInfo
from cluster.state import ClusterState
from cluster.status.processes import of_processes
from journal.model.heartbeats import Heartbeat
from synod.cli.api_client import KeyTarget
from synod.cli.by_key import _received
from synod.cli.failures import CommandFailed
from synod.commands.session import Session
from tests.support.api.tenants import Refused, shared_cluster

OF_1_0_0 = ContainerInstance(
    registered_resources=resources(1024, 1024), host="m1", version_info=VersionInfo(agent_version="1.0.0")
)


@pytest.mark.parametrize(
    ("registration", "is_connected", "is_refused"),
    [
        (OF_1_0_0, True, True),
        (OF_1_0_0, False, False),
        (replace(OF_1_0_0, attributes=attributes({BORROWED_VOLUMES.attribute: ""})), True, False),
        (replace(OF_1_0_0, host=""), True, False),
    ],
    ids=["running", "stopped", "of 1.1.0", "registered through the API"],
)
def test_an_old_agent_is_named_and_gets_no_task(registration, is_connected, is_refused):
    records = {keys.instance("c", "i1"): registration, keys.capacity("c", "i1"): registration.capacity()}
    if is_connected:
        records[keys.alive("c", "i1")] = Alive(incarnation="1")
    (state := ClusterState()).load(((key, record.pack(), 1) for key, record in records.items()), 1)
    assert outdated_agents(state) == ["the agent of instance i1 on m1"] * is_refused
    judge, view = Judge(state, Need(claim=Claim(cpu=1, memory=1))), state.instance("c", "i1")
    assert bool(judge.room(view)) is (is_connected and not is_refused)
    assert ("older than 1.1.0" in str(judge.refusal(view))) is is_refused


def test_agents_go_on_registering_the_attribute_that_tells_their_age():
    assert BORROWED_VOLUMES.attribute == OLDEST_AGENTS_ATTRIBUTE


@pytest.mark.parametrize(("program", "level"), [("scheduler", 2), ("api", 1), ("scheduler", 3)])
async def test_commands_change_nothing_beside_an_old_program(
    tmp_path, autojump_clock, monkeypatch, program, level
):
    async def statuses(session, _program):
        status = await session.journal.status(session.journal.endpoints[0])
        listed.append(replace(status, processes=(Heartbeat(program, "db2", level=level),)))
        return listed

    listed = []
    async with shared_cluster(tmp_path, schedulers=0, agents="a") as cluster:
        monkeypatch.setattr(Session, "statuses_until", statuses)
        await cluster.command("admin", "ListTasks")
        refusal = "no task nothing" if level == 3 else rf"{program} db2 is older than 1\.1\.0\. Upgrade it to"
        with pytest.raises(Refused, match=refusal):
            await cluster.command("admin", "StopTasks", tasks=["nothing"], reason="")
    assert ("outdated" in [problem.name for problem in of_processes(listed)]) is (level < 3)


async def test_no_route_is_added_beside_an_old_balancer(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=0, agents="a") as cluster:
        await cluster.command("admin", "CreateService", name="web", command=["true"], ports=[80])
        await cluster.here.journal.put(keys.balancer_process("edge"), BalancerProcess(shifts={}).pack())
        with pytest.raises(Refused, match="balancer edge is older than"):
            await cluster.command("admin", "ExposeService", name="web", port=8080)


@pytest.mark.parametrize(
    "line",
    [
        '{"result": {"volumes": []}}',
        '{"classes": ["Misused"], "message": "this API does not know the parameter x", "hint": ""}',
        '{"__type": "UnknownOperationException", "message": "This API has no operation synod:X."}',
    ],
    ids=["a field", "a parameter", "an operation"],
)
def test_the_command_names_an_api_that_lacks(line):
    api = Mock(KeyTarget, url="https://old:8400")
    with pytest.raises(CommandFailed) as failure:
        _received(api, 400, line, print)["backups"]
    assert "https://old:8400" in failure.value.hint and "Upgrade it to 1.1.0" in failure.value.hint
