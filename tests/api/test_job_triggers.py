"""Schedules and rules that start jobs from files, behind the API's gate, on virtual time."""

import json
from collections import Counter

import pytest
import trio
from botocore.awsrequest import AWSRequest

from cluster import keys
from cluster.records.events import DEAD, Delivery
from cluster.syntax.time_zones import zone_of
from journal.errors import RevisionCompacted
from journal.offers import prefix_range
from schedulers.schedule.decide import decide
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.deleted import job_definitions
from synod.api.events.timers import RuleTimers
from synod.commands import quotas, templates
from synod.jobs.file import read_job
from tests.agent.world import CLUSTER
from tests.support.api.callers import arn as arn_of
from tests.support.api.callers import signed_by
from tests.support.api.tenants import Refused, read, shared_cluster
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

TIMES = {"expression": "rate(1 minute)", "timezone": "UTC", "overlap": "allow", "deadline": 60}
CANCELLED = {"detail-type": ["Job State Change"], "detail": {"jobName": ["flaky"], "state": ["CANCELLED"]}}


def job(name="report", head="", more=""):
    steps = f"{{a: {{image: x, cpu: 100, memory: 10{more}}}, b: {{image: x, after: [a]}}}}"
    return read_job(f"{head}\ntasks: {steps}".encode(), name, f"/{name}.yaml").to_params()


def named(it, name):
    return [at.record for at in it.state.jobs(CLUSTER).values() if at.record.name == name]


async def rule(it, caller, name, arn, **more):
    await it.aws(caller, "events:PutRule", Name=name, EventPattern=json.dumps(CANCELLED))
    targets = [{"Id": "t", "Arn": arn, **more}]
    return (await it.aws(caller, "events:PutTargets", Rule=name, Targets=targets))["FailedEntries"]


async def cause_event(it, caller):
    flaky = (await it.command(caller, "SubmitJob", submission=job("flaky")))["job"]
    await it.command(caller, "CancelJob", job=flaky)
    await trio.sleep(15)
    return flaky


async def dead_letters(it):
    return [
        Delivery.unpack(at.value).error for _, at in (await it.here.journal.scan(*prefix_range(DEAD))).items
    ]


async def test_a_schedule_submits_its_job_as_its_author(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        row = await it.command("data", "PutJobSchedule", **TIMES, submission=job())
        assert (row["name"], row["runs"]) == ("data-report", "job report")
        assert not (await it.command("zebra", "ListSchedules"))["schedules"]
        await it.command("data", "PutJobSchedule", **TIMES, submission=job())
        for caller, params, why in (
            ("data", {"submission": job(head="priority: 1")}, "already exists"),
            ("zebra", {"submission": job(), "name": "data-report"}, "not authorized"),
            ("zebra", {"submission": job(head="team: data")}, "not a member of team data"),
            (
                "data",
                {"submission": job(more=", container: {privileged: true}"), "name": "data-x"},
                "privileged",
            ),
        ):
            with pytest.raises(Refused, match=why):
                await it.command(caller, "PutJobSchedule", **TIMES, **params)

        view = it.state.schedule(CLUSTER, "data-report")
        assert not list(job_definitions(it.state, 0.0)), "its definitions are in use"
        await it.here.journal.offer(decide(view, it.state, view.schedule.created_at + 61, zone_of).offer)
        [run] = (await it.command("data", "ListRuns", name="data-report"))["runs"]
        shown = await it.command("data", "DescribeJob", job=run["job"])
        assert (run["state"], shown["team"], shown["owner"]) == ("WAITING", "data", "data")
        assert shown["source"] == "schedule/data-report"
        assert all(step.run.confined for step in named(it, "report")[0].steps)


async def test_a_rule_submits_a_template_once_for_each_event_that_its_author_sees(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, kinds=["queue"], agents="a") as it:
        arn = (await it.command("data", "PutTemplate", submission=job()))["arn"]
        assert arn.endswith(f":job-template/{CLUSTER}/data-report")
        assert not list(job_definitions(it.state, 0.0)), "its definitions are in use"
        assert not await rule(it, "data", "data-r", arn, InputPath="$.detail")
        await cause_event(it, "zebra")
        flaky = await cause_event(it, "data")
        assert not await dead_letters(it)
        [started] = named(it, "report")
        assert (started.team, started.owner, started.source) == ("data", "data", "events-rule/data-r")
        assert json.loads(started.environment["SYNOD_EVENT"])["jobId"] == flaky


async def test_a_team_neither_sees_nor_uses_nor_changes_the_template_of_another(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        arn = (await it.command("data", "PutTemplate", submission=job()))["arn"]
        assert not (await it.command("zebra", "ListTemplates"))["templates"]
        assert "does not exist" in (await rule(it, "zebra", "zebra-r", arn))[0]["ErrorMessage"]
        with pytest.raises(Refused, match="has no job template data-report, nor any other"):
            await it.command("zebra", "DeleteTemplate", name="data-report")
        with pytest.raises(Refused, match="must be named zebra"):
            await it.command("zebra", "PutTemplate", submission=job(), name="data-report")
        await it.command("admin", "PutTemplate", submission=job(), name="zebra-taken")
        with pytest.raises(Refused, match="you may not change it"):
            await it.command("zebra", "PutTemplate", submission=job(), name="zebra-taken")
        await it.command("admin", "PutTemplate", submission=job(head="team: data"), name="data-report")
        with pytest.raises(Refused, match="only an operator can target it"):
            await rule(it, "data", "data-r", arn)


async def test_what_cannot_be_submitted_is_a_dead_letter_that_says_why(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, kinds=["queue"], agents="a") as it:
        arn = (await it.command("data", "PutTemplate", submission=job()))["arn"]
        assert not await rule(it, "data", "data-r", arn, Input=json.dumps("é" * 5_000, ensure_ascii=False))
        await cause_event(it, "data")
        await it.command("admin", "PutTemplate", submission=job(), name="data-report")
        await cause_event(it, "data")
        await it.command("admin", "DeleteTemplate", name="data-report")
        await cause_event(it, "data")
        too_large, replaced, deleted = await dead_letters(it)
        assert "takes 8192 bytes, not 10002" in too_large and "changed its team" in replaced
        assert "does not exist" in deleted and not named(it, "report")


async def test_a_team_has_only_so_many_templates(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(templates, "TEMPLATES_MAX", 1)
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        for caller in ("data", "data", "zebra"):
            await it.command(caller, "PutTemplate", submission=job())
        with pytest.raises(Refused, match="at most 1 job templates"):
            await it.command("data", "PutTemplate", submission=job("other"))


async def test_a_team_sees_and_removes_only_its_own_jobs_in_the_queue(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        own = (await it.command("data", "SubmitJob", submission=job()))["job"]
        listed = await it.command("data", "ListQueue")
        assert [(row["name"], row["team"]) for row in listed["waiting"]] == [
            (f"{own}/{s}", "data") for s in "ab"
        ]
        assert listed["waiting"][1]["reason"] == "after a" and not listed["runs"]
        assert not (await it.command("zebra", "ListQueue"))["waiting"]
        assert not (await it.command("zebra", "DequeueRuns", runs=[own]))["taken"]
        assert list((await it.command("data", "DequeueRuns", runs=[own]))["taken"]) == [own]


async def test_a_schedule_does_not_run_a_later_revision_with_the_volume_of_another_team(
    tmp_path, autojump_clock
):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.quota("data_2")
        size = {"count": 1, "cpu": 1, "memory": 1, "environment": {}}
        await it.command("data", "PutSchedule", **TIMES, **size, definition="data-f")
        volume = {"name": "data_2_db", "dockerVolumeConfiguration": {"scope": "shared"}}
        await it.define("data-f", "data", volumes=[volume])
        view = it.state.schedule(CLUSTER, "data-f")
        await it.here.journal.offer(decide(view, it.state, view.schedule.created_at + 61, zone_of).offer)
        [run] = (await it.command("data", "ListRuns", name="data-f"))["runs"]
        assert not run["job"] and "data_2_db" in run["why"]


async def test_a_rule_takes_back_its_schedule_that_was_given_a_job(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        timed = {"Name": "r", "ScheduleExpression": "rate(1 hour)"}
        cluster = f"arn:aws:ecs:us-east-1:123456789012:cluster/{CLUSTER}"
        target = {"Arn": cluster, "EcsParameters": {"TaskDefinitionArn": "data-f:1"}}
        await it.aws("admin", "events:PutRule", **timed)
        await it.aws("admin", "events:PutTargets", Rule="r", Targets=[{"Id": "t", **target}])
        [name] = it.state.schedules(CLUSTER)
        await it.command("admin", "PutJobSchedule", **TIMES, submission=job(), name=name)
        await it.aws("admin", "events:DisableRule", Name="r")
        assert it.state.schedule(CLUSTER, name).schedule.target == "data-f:1"


async def test_a_console_hears_only_of_its_own_teams_jobs_that_are_gone(
    tmp_path, autojump_clock, monkeypatch
):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:

        async def changes(query=""):
            asked = AWSRequest("GET", f"http://api.example/_synod/console/changes?cluster={CLUSTER}{query}")
            said = await read(await it.app.respond(signed_by("data", "synod", asked)))
            return [json.loads(line) for line in said.splitlines()]

        ids = [(await it.command(team, "SubmitJob", submission=job()))["job"] for team in ("data", "zebra")]
        head = (await changes())[0]
        since = f"&have={head['revision']}&epoch={head['epoch']}"
        for each in ids:
            await it.here.journal.delete(keys.job(CLUSTER, each))
        await it.app.api.live.latest()
        assert (await changes(since))[1:] == [{"kind": "jobs", "rows": ids[:1]}, {"end": True}]

        async def compacted(_keys, at):
            raise RevisionCompacted(at, at + 1)

        monkeypatch.setattr(it.here.journal, "get_many", compacted)
        assert (await changes(since))[0]["whole"]


async def test_a_member_cannot_start_an_operators_unconfined_work_again(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, kinds=["queue"], agents="a") as it:
        for author in ("data", "admin"):
            work, name = job(head="team: data"), f"data-{author}"
            submitted = (await it.command(author, "SubmitJob", submission=work))["job"]
            await it.command("data", "CancelJob", job=submitted, wait=True)
            await it.command(author, "PutJobSchedule", **TIMES, submission=work, name=name)
            await it.command("data", "EnableSchedule", name=name, enabled=False)
            for operation, params in (
                ("RetryJob", {"job": submitted}),
                ("EnableSchedule", {"name": name, "enabled": True}),
            ):
                if author == "admin":
                    with pytest.raises(Refused, match="only an operator can start it again"):
                        await it.command("data", operation, **params)
                await it.command(author, operation, **params)
            stored = await it.command(author, "PutTemplate", submission=work, name=name)
            await rule(it, author, name, stored["arn"])
            await it.aws("data", "events:DisableRule", Name=name)
            for operation, params in (("EnableRule", {}), ("PutRule", {"EventPattern": '{"source": ["x"]}'})):
                if author == "admin":
                    with pytest.raises(Refused, match="only an operator can start it again"):
                        await it.aws("data", f"events:{operation}", Name=name, **params)
                await it.aws(author, f"events:{operation}", Name=name, **params)


async def test_a_jobs_definition_is_kept_for_a_schedule_and_refused_to_a_rule(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.command("data", "PutTemplate", submission=job())
        sizes = {"count": 1, "cpu": 1, "memory": 1, "environment": {}}
        await it.command("data", "PutSchedule", **TIMES, **sizes, definition="data-job-report")
        await it.command("data", "DeleteTemplate", name="data-report")
        assert [offer.label for offer in job_definitions(it.state, 0.0)] == [
            "collect definition data-job-report:1"
        ], "the second is the newest"
        for name in ("data-job-report", "data-job-report:1"):
            target = {"EcsParameters": {"TaskDefinitionArn": name}}
            with pytest.raises(Refused, match="target a job template"):
                await rule(it, "data", "data-r", arn_of("ecs", "cluster/default"), **target)


async def test_templates_and_rules_are_work_that_keeps_a_share(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await rule(it, "data", "data-r", (await it.command("data", "PutTemplate", submission=job()))["arn"])
        target = {"EcsParameters": {"TaskDefinitionArn": "data-f"}}
        await rule(it, "data", "data-s", arn_of("ecs", "cluster/default"), **target)
        with pytest.raises(Refused, match="default: 1 job template, 2 rules"):
            await it.command("admin", "DeleteQuota", team="data")
        await it.command("admin", "DeleteQuota", team="zebra")


async def test_a_share_that_a_submission_creates_counts_against_the_limit(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr(quotas, "SHARES_MAX", 2)
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        with pytest.raises(Refused, match="at most 2 shares"):
            await it.command("admin", "SubmitJob", submission=job(head="team: third"))


JOB_QUEUE = arn_of("batch", "job-queue/default")
BY_EVENT = {"InputPathsMap": {"n": "$.detail.jobName"}, "InputTemplate": '{"Parameters": {"What": <n>}}'}


async def batch_target(it, caller, name, **more):
    container = {"image": "x", "command": ["x", "Ref::What"], "vcpus": 9, "memory": 4}
    definition = {"jobDefinitionName": name, "type": "container", "containerProperties": container}
    await it.aws(caller, "batch:RegisterJobDefinition", **definition)
    return {"BatchParameters": {"JobDefinition": name, "JobName": name, **more}}


async def test_a_rule_submits_to_a_batch_queue_as_its_author(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, kinds=["queue"], agents="a") as it:
        sizes = {"ArrayProperties": {"Size": 3}, "RetryStrategy": {"Attempts": 2}}
        target = await batch_target(it, "data", "data-b", **sizes)
        assert not await rule(it, "data", "data-r", JOB_QUEUE, **target, InputTransformer=BY_EVENT)
        constant = json.dumps({"ContainerOverrides": {"Command": ["y"]}, "Tags": {"Kind": "z"}})
        await rule(it, "admin", "data-o", JOB_QUEUE, **await batch_target(it, "admin", "b"), Input=constant)
        await cause_event(it, "data")
        for name, payer, command in (("data-b", ("data", True), ("x", "flaky")), ("b", ("", False), ("y",))):
            [(step,)] = [job.steps for job in named(it, name)]
            assert (step.run.team, step.run.confined) == payer
            assert step.run.overrides.container_overrides[0].command == command
        [listed] = (await it.aws("data", "batch:ListJobs", jobQueue="default", jobStatus="PENDING"))[
            "jobSummaryList"
        ]
        [shown] = (await it.aws("data", "batch:DescribeJobs", jobs=[listed["jobId"]]))["jobs"]
        assert (shown["arrayProperties"]["size"], shown["retryStrategy"]["attempts"]) == (3, 2)
        assert named(it, "data-b")[0].steps[0].variables["AWS_BATCH_JOB_ID"].startswith(listed["jobId"])
        with pytest.raises(Refused, match="only an operator can start it again"):
            await it.aws("data", "events:EnableRule", Name="data-o")
        with pytest.raises(Refused, match="1 rule"):
            await it.command("admin", "DeleteQuota", team="data")


async def test_a_scheduled_rule_submits_one_batch_job_each_time(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        target = {"Id": "t", "Arn": JOB_QUEUE, **await batch_target(it, "data", "data-b")}
        target["Input"] = json.dumps({"Parameters": {"What": "y"}})
        await it.aws("data", "events:PutRule", Name="data-r", ScheduleExpression="rate(1 minute)")
        await it.aws("data", "events:PutTargets", Rule="data-r", Targets=[target])
        timers = RuleTimers(it.app.api.arns(EcsArns), Counter())
        with trio.move_on_after(150):
            await run_controllers(it.here.journal, [timers], wall=it.app.api.wall)
        assert [job.steps[0].run.confined for job in named(it, "data-b")] == [True, True]


async def test_what_a_batch_target_may_not_do(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, kinds=["queue"], agents="a") as it:
        target = await batch_target(it, "data", "data-b")
        for caller, given, why in (
            ("data", {}, "BatchParameters are required"),
            ("data", target, "no parameter has that name"),
            ("data", {**target, "Input": '{"DependsOn": []}'}, "but not DependsOn"),
            ("data", {**target, "Input": "[]"}, "must be a JSON object"),
            ("data", {**target, "Input": '{"ContainerOverrides": {"": 1, "Command": 1}}'}, "command"),
            ("data", {**target, "Input": '{"ContainerOverrides": {"InstanceType": "x"}}'}, "instanceType"),
            ("zebra", {**target, "InputTransformer": BY_EVENT}, "not authorized to perform: batch:SubmitJob"),
            ("admin", {**target, "InputTransformer": BY_EVENT}, "would run unconfined"),
        ):
            with pytest.raises(Refused, match=why):
                await rule(it, caller, f"{caller}-r", JOB_QUEUE, **given)
        tagging = {**BY_EVENT, "InputTemplate": '{"Tags": {"synod:team": <n>}}'}
        await rule(it, "data", "data-r", JOB_QUEUE, **target, InputTransformer=tagging)
        await it.aws("admin", "CreateCluster", clusterName="other")

        def runs_in(cluster):
            return {"computeEnvironmentOrder": [{"order": 1, "computeEnvironment": cluster}]}

        await it.aws("data", "batch:CreateJobQueue", jobQueueName="data-q", priority=1, **runs_in(CLUSTER))
        await rule(
            it, "data", "data-s", arn_of("batch", "job-queue/data-q"), **target, InputTransformer=BY_EVENT
        )
        await it.aws("admin", "batch:UpdateJobQueue", jobQueue="data-q", **runs_in("other"))
        await cause_event(it, "data")
        assert sorted(await dead_letters(it)) == [
            "Job queue data-q has another cluster now: put the target again.",
            "The input can have Parameters, ContainerOverrides, but not Tags.",
        ]


async def test_a_step_that_is_partly_ready_is_one_row_of_the_queue(tmp_path, autojump_clock):
    given = read_job(b"tasks: {a: {command: x, count: 5, parallel: 2}}", "j", "/j").to_params()
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.command("admin", "SubmitJob", submission=given)
        [row] = (await it.command("admin", "ListQueue"))["waiting"]
        assert row["count"] == 5 and row["reason"].endswith("scheduler; others: at most 2 run at once")


async def test_a_replaced_run_is_cancelled_as_its_job_is(tmp_path, autojump_clock):
    cron = {"expression": "rate(1 minute)", "timezone": "UTC", "overlap": "replace", "deadline": 60}
    async with shared_cluster(tmp_path, agents="a") as it:
        made = await it.command("data", "PutJobSchedule", submission=job(), **cron)
        assert made["next"].startswith("1970-")  # by the API's clock, which is the scheduler's
        await trio.sleep(150)
        runs = (await it.command("data", "ListRuns", name=made["name"]))["runs"]
        assert [run["state"] for run in runs] == ["WAITING", "CANCELLED"]


async def test_a_job_is_suggested_once(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        own = (await it.command("data", "SubmitJob", submission=job()))["job"]
        for text, said in (("zzz", "there is report$"), (own[:-2], f"did you mean {own}.$")):
            with pytest.raises(Refused, match=said):
                await it.command("data", "DescribeJob", job=text)


async def test_a_rule_of_a_custom_bus_keeps_its_teams_share(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        target = {"Id": "t", "Arn": JOB_QUEUE, **await batch_target(it, "data", "data-b")}
        target["InputTransformer"] = BY_EVENT
        await it.aws("data", "events:CreateEventBus", Name="data")
        await it.aws(
            "data", "events:PutRule", Name="r", EventBusName="data", EventPattern='{"source": ["s"]}'
        )
        await it.aws("data", "events:PutTargets", Rule="r", EventBusName="data", Targets=[target])
        with pytest.raises(Refused, match="1 rule"):
            await it.command("admin", "DeleteQuota", team="data")
