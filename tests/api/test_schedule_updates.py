"""What adding a schedule again keeps, for each kind of target."""

import pytest

from cluster.records import Overlap
from tests.agent.world import CLUSTER
from tests.api.test_job_triggers import job
from tests.support.api.tenants import Refused, allowing, shared_cluster

pytestmark = pytest.mark.slow

DEFAULTS = {"timezone": "UTC", "overlap": "allow", "deadline": 3600}
OF_TASKS = {"count": 1, "cpu": 128, "memory": 64, "environment": {}}
CHOSEN = {"timezone": "Europe/Berlin", "overlap": "forbid", "deadline": 5}
TARGETS = {
    "command": ("PutSchedule", {**OF_TASKS, "command": ["true"]}),
    "definition": ("PutSchedule", {**OF_TASKS, "definition": "data-f"}),
    "job": ("PutJobSchedule", {"submission": job()}),
}


async def add(shared, target, caller="data", **given):
    """Do what the command does: send every option, and name those that are defaults."""
    operation, params = TARGETS[target]
    defaulted = [name for name in (*DEFAULTS, *OF_TASKS, "team") if name not in given]
    params = {"name": "data-n", "expression": "@daily", **DEFAULTS, **params, "defaulted": defaulted, **given}
    await shared.command(caller, operation, **params)
    return shared.state.schedule(CLUSTER, "data-n").schedule


def notes(shared):
    return [note.partition("data-n: ")[2] for note in shared.notes if "schedule data-n: " in note]


async def test_a_schedule_stays_paused_and_keeps_its_options_whatever_it_runs(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as shared:
        await add(shared, "job", **CHOSEN)
        await shared.command("data", "EnableSchedule", name="data-n", enabled=False)
        for target in ("job", "command", "definition", "job"):
            schedule = await add(shared, target)
            assert not schedule.enabled and schedule.overlap is Overlap.FORBID
            assert (schedule.timezone, schedule.starting_deadline) == ("Europe/Berlin", 5)
            assert notes(shared) == ["kept --timezone Europe/Berlin, --overlap forbid, --deadline 5"]
        assert (await add(shared, "job", timezone="UTC")).timezone == "UTC"
        assert "changed --timezone from Europe/Berlin to UTC" in notes(shared)

        assert not (await add(shared, "job", defaulted=[])).enabled
        assert "changed --overlap from forbid to allow" in notes(shared)
        with pytest.raises(Refused, match="not authorized"):
            await add(shared, "command", "zebra")


async def test_a_command_keeps_its_team_size_and_variables(tmp_path, autojump_clock):
    others = {"blind": [allowing("scheduler:*", "ecs:List*", "ecs:R*", "synod:*")]}
    async with shared_cluster(tmp_path, agents="a", schedulers=0, others=others) as shared:

        async def updated(caller="admin", **given):
            run = (await add(shared, "command", caller, **given)).run
            definition = shared.state.definition(run.task_definition).record
            variables = {each.name: each.value for each in definition.container_definitions[0].environment}
            return run.team, run.count, definition.cpu, definition.memory, variables

        await updated(team="data", count=2, cpu=256, memory=32, environment={"A": "1"})
        assert await updated(command=["false"]) == ("data", 2, 256, 32, {"A": "1"})
        assert (await updated(environment={"B": "2"}))[-1] == {"B": "2"}
        assert "removed --env A" in notes(shared)
        assert await updated("blind", command=["env"]) == ("data", 2, 128, 64, {})
        assert "you may not read them" in notes(shared)[0]
        await add(shared, "job", "admin")
        assert notes(shared) == ["changed --team from data to none"]
