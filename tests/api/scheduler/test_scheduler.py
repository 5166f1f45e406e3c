"""EventBridge Scheduler's calls, with the schedulers and an agent behind them, on virtual time."""

from contextlib import asynccontextmanager, suppress

import pytest
import trio

from cluster.messages import offers
from cluster.records import RunState
from journal.client import Journal
from journal.errors import Unavailable
from schedulers.main import controllers
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.api.virtual import Client, Failed, api_process, call_with
from tests.support.api.schedules import SQS, errors_in, new_queue, scheduler, to_queue, wanted
from tests.support.controllers import run_controllers


@asynccontextmanager
async def serving(path):
    async with world(path) as here, api_process(here) as app:
        for cluster in (CLUSTER, "other"):
            await Client(app, "ecs")("CreateCluster", clusterName=cluster)
        await here.define(cpu=1, memory=1)
        yield here, Client(app, "scheduler")


@pytest.mark.slow
async def test_each_run_happens_once_though_all_schedulers_die_around_the_moment_it_is_due(
    tmp_path, autojump_clock
):
    """A run is due every two seconds. Each time, all die a few more turns of the event loop after that."""
    async with serving(tmp_path) as (here, call):
        await here.start_agent(memory_runtime())
        dues = range(3, 35, 2)
        for due in dues:
            await call("CreateSchedule", **wanted(f"s{due}"), StartDate=due, EndDate=dues[-1])
        stages = set()
        for turns, due in enumerate(dues):
            async with trio.open_nursery() as schedulers:
                for kind in ("schedule", "queue") * 2:
                    schedulers.start_soon(scheduler, here, kind)
                await trio.sleep_until(due if turns else due - 0.1)
                for _ in range(turns**2 // 2):
                    await trio.lowlevel.checkpoint()
                schedulers.cancel_scope.cancel()
            await trio.sleep(0.5)
            state = await here.now()
            is_queued = any(state.job(CLUSTER, name).is_queued for name in state.jobs(CLUSTER))
            stages.add("queued" if is_queued else "placed" if state.counts(CLUSTER).live > turns else "due")
        for kind in ("schedule", "queue"):
            here.nursery.start_soon(scheduler, here, kind)
        await trio.sleep(5)
        commands = [
            it.task.overrides.container_overrides[0].command for it in (await here.now()).tasks(CLUSTER)
        ]
        assert sorted(when for _, when in commands) == [f"1970-01-01T00:00:{due:02}Z" for due in dues]
        assert stages == {"due", "queued", "placed"}


async def test_a_run_waits_for_room_and_its_end_is_noticed(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, call):
        for kind in ("schedule", "queue"):
            here.nursery.start_soon(scheduler, here, kind)
        once = wanted(expression="at(1970-01-01T01:00:10)")
        made = await call("CreateSchedule", **once, ScheduleExpressionTimezone="Europe/Berlin")
        await here.until(lambda state: state.jobs(CLUSTER))
        await here.start_agent(memory_runtime())
        (task,) = (await here.until(lambda state: state.counts(CLUSTER).live)).tasks(CLUSTER)
        assert task.task.overrides.container_overrides[0].command == (
            made["ScheduleArn"],
            "1970-01-01T00:00:10Z",
        )
        assert [(tag.key, tag.value) for tag in task.task.tags] == [("team", "a")]
        await here.until_status(task.id, "RUNNING")
        await Client(call.app, "ecs")("StopTask", task=task.id)
        await here.until(
            lambda it: it.schedule(CLUSTER, "s").runs.values()[0].record.state is not RunState.STARTED
        )


async def test_schedules_are_shown_as_sent_and_go_with_their_group(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, call):
        group = await call("CreateScheduleGroup", Name="g.1", Tags=[{"Key": "a", "Value": "b"}])
        named = {"ResourceArn": group["ScheduleGroupArn"]}
        await call("TagResource", **named, Tags=[{"Key": "c", "Value": "d"}])
        await call("UntagResource", **named, TagKeys=["a"])
        for name in ("default", "g.1", "g.1"):
            await call("CreateSchedule", **wanted(), GroupName=name, ClientToken="same")
        assert (await call("ListTagsForResource", **named))["Tags"] == [{"Key": "c", "Value": "d"}]
        moved = {**wanted(cluster="other"), "GroupName": "g.1", "State": "DISABLED"}
        await call("UpdateSchedule", **moved)
        assert (await call("GetSchedule", Name="s", GroupName="g.1")).items() >= moved.items()
        first = await call("ListSchedules", MaxResults=1)
        rest = await call("ListSchedules", NextToken=first["NextToken"])
        assert [it["GroupName"] for it in first["Schedules"] + rest["Schedules"]] == ["default", "g.1"]
        await call("DeleteScheduleGroup", Name="g.1")
        await call("DeleteSchedule", Name="s")
        assert [it["Name"] for it in (await call("ListScheduleGroups"))["ScheduleGroups"]] == ["default"]
        state = await here.now()
        assert not state.schedules(CLUSTER) and not state.schedules("other")


async def test_a_retry_with_the_same_token_succeeds_and_changes_nothing(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, call):
        await call("CreateSchedule", **wanted(), ClientToken="create")
        for text in ("first", "second", "first"):
            await call("UpdateSchedule", **wanted(), Description=text, ClientToken=text)
        await call("CreateSchedule", **wanted(), ClientToken="create")
        assert (await call("GetSchedule", Name="s"))["Description"] == "second"
        await call("CreateScheduleGroup", Name="s")
        await call("CreateSchedule", **wanted("member"), GroupName="s")
        for kind, params in (("Schedule", wanted()), ("ScheduleGroup", {"Name": "s"})):
            for _ in range(2):
                await call(f"Delete{kind}", Name="s", ClientToken="delete")
            with pytest.raises(Failed, match="ResourceNotFound"):
                await call(f"Delete{kind}", Name="s", ClientToken="another")
            await call(f"Create{kind}", **params)
            await call(f"Delete{kind}", Name="s", ClientToken="delete")
            assert (await call(f"Get{kind}", Name="s"))["Name"] == "s"


async def test_the_unit_of_a_rate_is_singular_or_plural(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, call):
        for name, sent, stored in (("a", "1 hours", "1 hour"), ("b", "5 minute", "5 minutes")):
            await call("CreateSchedule", **wanted(name, f"rate({sent})"))
            assert (await call("GetSchedule", Name=name))["ScheduleExpression"] == f"rate({sent})"
            assert call.app.api.live.state.schedule(CLUSTER, name).schedule.expression == f"rate({stored})"


async def test_a_name_is_taken_once_whatever_the_cluster(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, call):
        made = []

        async def create(cluster):
            with suppress(Failed):
                made.append(await call("CreateSchedule", **wanted(cluster=cluster)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(create, CLUSTER)
            nursery.start_soon(create, "other")
        assert len(made) == 1


async def test_what_cannot_run_is_refused_with_the_place(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, call):
        for params, said in (
            (wanted(expression="cron(0 25 * * ? *)"), "ValidationException.*hours: '25'"),
            (wanted(expression="cron(0 0 30 2 ? *)"), "never due"),
            (
                {
                    **wanted(expression="@daily"),
                    "StartDate": 253_402_300_000,
                    "ScheduleExpressionTimezone": "Asia/Tokyo",
                },
                "never due",
            ),
            ({**wanted(), "ScheduleExpressionTimezone": "Mars"}, "unknown time zone"),
            ({**wanted(), "GroupName": "none"}, "ResourceNotFoundException"),
            (wanted(cluster="none"), "Cluster not found: none"),
            (wanted(Arn="arn:aws:lambda:us-east-1:123456789012:function:f"), "must name a cluster"),
            (wanted(Arn="arn:aws:scheduler:::aws-sdk:batch:submitJob"), "Batch job queue"),
            (wanted(EcsParameters={"TaskDefinitionArn": "none"}), "TaskDefinition not found: none"),
            (wanted(Input="{"), "Input must be RunTask's overrides"),
            (wanted(Input='{"containerOverrides": [1]}'), r"containerOverrides\[0\]"),
        ):
            with pytest.raises(Failed, match=said):
                await call("CreateSchedule", **params)


async def test_a_schedule_takes_the_right_to_run_its_task(tmp_path, autojump_clock, monkeypatch):
    async with serving(tmp_path) as (_, call):
        call_with(monkeypatch, {"Statement": {"Effect": "Allow", "Action": "scheduler:*", "Resource": "*"}})
        for operation in ("CreateSchedule", "UpdateSchedule"):
            with pytest.raises(Failed, match="not authorized to perform: ecs:RunTask"):
                await call(operation, **wanted())


async def test_a_schedule_whose_offers_fail_holds_up_no_other(tmp_path, autojump_clock, monkeypatch):
    async def failing(journal, batch, real=Journal.offer_many):
        if batch[0].label.startswith("schedule bad:"):
            raise Unavailable("not this one")
        return await real(journal, batch)

    async with serving(tmp_path) as (here, call):
        monkeypatch.setattr(Journal, "offer_many", failing)
        here.nursery.start_soon(scheduler, here, "schedule")
        await call("CreateSchedule", **wanted("bad"), StartDate=5)
        await trio.sleep_until(7)
        await call("CreateSchedule", **wanted("good"), StartDate=9)
        await here.until(lambda state: state.jobs(CLUSTER))


async def test_a_queue_gets_each_run_once_when_it_has_room(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(offers, "QUEUE_MESSAGES_MAX", 1)
    async with world(tmp_path) as here, api_process(here) as app:
        queue, dead = await new_queue(app, "q"), await new_queue(app, "dead")
        await queue.send("in the way")
        more = {"DeadLetterConfig": {"Arn": f"{SQS}:dead"}, "RetryPolicy": {"MaximumEventAgeInSeconds": 60}}
        await Client(app, "scheduler")("CreateSchedule", **to_queue(**more), StartDate=5)
        for _ in range(2):
            here.nursery.start_soon(scheduler, here, "schedule")
        await trio.sleep_until(67)
        assert await errors_in(dead) == ["queue q is full"]
        await queue.delete(*await queue.receive())
        (message,) = await queue.receive(WaitTimeSeconds=10)
        assert message["Body"] == "1970-01-01T00:01:05Z"
        await queue.delete(message)
        assert await queue.bodies(WaitTimeSeconds=6) == []


async def test_runs_that_are_missed_or_cannot_start_are_dead_letters(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, call):
        dead, gone = await new_queue(call.app, "dead"), await new_queue(call.app, "q")
        more = {"DeadLetterConfig": {"Arn": f"{SQS}:dead"}, "RetryPolicy": {"MaximumEventAgeInSeconds": 60}}
        await call("CreateSchedule", **wanted("task", cluster="other", **more), StartDate=5)
        await call("CreateSchedule", **to_queue(DeadLetterConfig={"Arn": f"{SQS}:q"}), StartDate=60)
        await Client(call.app, "ecs")("DeleteCluster", cluster="other")
        await gone("DeleteQueue")
        await trio.sleep_until(66)
        here.nursery.start_soon(scheduler, here, "schedule")
        await trio.sleep(2)
        assert await errors_in(dead) == [
            "no scheduler was running when it was due",
            "cluster other is deleted",
        ]
        (run,) = (await here.now()).schedule(CLUSTER, "s").runs.values()
        assert run.record.reason == "queue q does not exist; dead-letter queue q does not exist"


async def test_queues_must_take_the_message_and_from_the_caller(tmp_path, autojump_clock, monkeypatch):
    async with serving(tmp_path) as (_, call):
        await new_queue(call.app, "q")
        await new_queue(call.app, "q.fifo", FifoQueue="true")
        for params, said in (
            (to_queue("none"), "queue none does not exist"),
            (to_queue("q.fifo"), "MessageGroupId is required"),
            (to_queue(Input="\x01"), "Target.Input: character 1"),
            (wanted(Arn=f"{SQS}:q"), "EcsParameters is not supported"),
        ):
            with pytest.raises(Failed, match=f"ValidationException.*{said}"):
                await call("CreateSchedule", **params)
        allowed = {"Effect": "Allow", "Action": ["scheduler:*", "ecs:*"], "Resource": "*"}
        call_with(monkeypatch, {"Statement": allowed})
        for params in (to_queue(), wanted(DeadLetterConfig={"Arn": f"{SQS}:q"})):
            with pytest.raises(Failed, match="not authorized to perform: sqs:SendMessage"):
                await call("CreateSchedule", **params)


async def test_the_last_scheduler_to_notice_that_all_clocks_stepped_undoes_nothing(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        queue = await new_queue(app, "q")
        await Client(app, "scheduler")("CreateSchedule", **to_queue(), StartDate=3_600)

        async def notices_at(moment):
            def wall():
                return trio.current_time() + 3_600 * (trio.current_time() >= moment)

            async with here.client() as journal:
                await run_controllers(journal, controllers(["schedule"]), wall=wall)

        for moment in (0, trio.current_time() + 3):
            here.nursery.start_soon(notices_at, moment)
        await trio.sleep(45)  # the API, whose clock did not step, has made the message visible
        assert await queue.bodies() == ["1970-01-01T01:00:00Z"]
        state = await app.api.live.latest()
        (view,) = (view for name in state.cluster_names() for view in state.schedules(name).values())
        assert [at.record.state for at in view.runs.values()] == ["SUCCEEDED"]
