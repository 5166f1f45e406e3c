"""``enableExecuteCommand=false`` refuses exec, at every way into a task."""

from datetime import UTC, datetime, timedelta

import pytest
import trio

from journal.http import Request
from synod.api.console.by_key import Inside
from synod.api.core.settings import EXEC_PATH
from tests.agent.world import CLUSTER
from tests.api.virtual import Client
from tests.api.world import define, run_synod
from tests.support.api.batch import client_of, definition
from tests.support.api.console import console
from tests.support.waiting import until

DISABLED = "exec is disabled"


async def refusals(page, task):
    """Return whether the console's terminal, its button and the route for access keys refuse."""
    request = Request("POST", EXEC_PATH, f"cluster={CLUSTER}&id={task}", {}, b"")
    return {
        DISABLED in (await page.ask("terminal/open", id=task, body=b"sh"))["message"],
        "ExecuteCommand" not in (await page.ask("tasks", id=task))["may"],
        DISABLED.encode() in (await page.app.respond(request)).body,
    }


async def test_false_refuses_exec_where_it_was_sent(tmp_path, autojump_clock):
    async with console(tmp_path) as page:
        page.app.routes = [*page.app.routes, *Inside().routes]
        task = await page.task()
        assert await refusals(page, task) == {False}
        await page.ecs("UpdateService", service="web", enableExecuteCommand=False)
        await page.ecs("UpdateService", service="web", healthCheckGracePeriodSeconds=1)
        assert await refusals(page, task) == {True}
        await page.ecs("UpdateService", service="web", enableExecuteCommand=True)
        assert await refusals(page, task) == {False}

        for given in ({}, {"enableExecuteCommand": True}, {"enableExecuteCommand": False}):
            started = await Client(page.app, "ecs")("RunTask", cluster=CLUSTER, taskDefinition="f", **given)
            await trio.sleep(3)
            task = started["tasks"][0]["taskArn"].rpartition("/")[2]
            assert await refusals(page, task) == {False in given.values()}


@pytest.mark.slow
def test_the_command_refuses_a_scheduled_task_and_a_batch_job(served, ecs):
    family = define(ecs, "no-exec", container={"command": ["sleep", "600"]})
    before = set(ecs.list_tasks()["taskArns"])
    with (
        client_of("batch", served.endpoints[0]) as batch,
        client_of("scheduler", served.endpoints[0]) as timer,
    ):
        properties = {"command": ["sleep", "600"], "enableExecuteCommand": False}
        batch.register_job_definition(**definition("no-exec", properties))
        job = batch.submit_job(jobName="no-exec", jobQueue="default", jobDefinition="no-exec")["jobId"]
        target = {
            "Arn": ecs.describe_clusters()["clusters"][0]["clusterArn"],
            "RoleArn": "arn:aws:iam::123456789012:role/any",
            "EcsParameters": {"TaskDefinitionArn": family, "EnableExecuteCommand": False},
        }
        timer.create_schedule(
            Name="no-exec",
            ScheduleExpression=f"at({(datetime.now(UTC) + timedelta(seconds=2)):%Y-%m-%dT%H:%M:%S})",
            FlexibleTimeWindow={"Mode": "OFF"},
            ActionAfterCompletion="DELETE",
            Target=target,
        )
        until(lambda: len(set(ecs.list_tasks()["taskArns"]) - before) == 2)
        tasks = set(ecs.list_tasks()["taskArns"]) - before
        results = [run_synod(served, "exec", task.rpartition("/")[2], "true") for task in tasks]
        batch.terminate_job(jobId=job, reason="the test is over")
    for task in tasks:
        ecs.stop_task(task=task)
    assert [(result.returncode, DISABLED in result.stderr) for result in results] == [(2, True)] * 2
