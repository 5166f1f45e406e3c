"""Teams in one cluster: who is charged, maximums, confinement, and ``synod quota``."""

import json
from contextlib import nullcontext
from dataclasses import replace

import pytest
import trio
from botocore.awsrequest import AWSRequest

from cluster import offers
from cluster.keys import Kind
from cluster.network.aliases import seen_by_clusters
from cluster.offers.shares import take_hold
from cluster.offers.succession import take_in
from cluster.records.events import Routed
from cluster.records.shares import Hold
from cluster.reports.metrics import metrics_of
from journal.offers import prefix_range
from schedulers.service.secrets import FOLLOWS
from synod.api.auth.policy import charging
from synod.api.auth.policy.principals import Attached
from synod.api.core.app import RESET
from synod.api.core.calls import Call
from synod.api.events.routing import deliveries
from synod.api.events.store import RULE_TABLE
from synod.api.stream.event import Event, Position, Type
from synod.jobs.file import read_job
from tests.agent.world import CLUSTER
from tests.support.api.blox_requests import of_blox
from tests.support.api.callers import arn, signed_by
from tests.support.api.tenants import Refused, allowing, read, shared_cluster

pytestmark = pytest.mark.slow

RUN = {
    "command": ["x"],
    "cpu": 10,
    "memory": 10,
    "count": 1,
    "stop_timeout_s": 1,
    "environment": {},
    "attributes": {},
}


def tag(team):
    return [{"key": "synod:team", "value": team}]


def used(state, team="data"):
    return state.used(CLUSTER).get(team, {}).get("tasks", 0)


def told(state, service):
    return " ".join(event.message for event in state.service(CLUSTER, service).rollout.events)


async def test_who_is_charged_and_confined(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.define("default-f")
        for caller, family, team, expected in (
            ("data", "data-f", "", ("data", True)),
            ("both", "data-f", "zebra", ("zebra", True)),
            ("admin", "data-f", "", ("", False)),
            ("admin", "default-f", "data", ("data", False)),
            ("owner", "default-f", "", ("", False)),
            ("owner", "default-f", "default", ("", False)),
        ):
            task = (await it.run(caller, family, tags=tag(team) if team else [])).task
            assert (task.team, task.confined) == expected, caller
            [placed] = (await it.command(caller, "RunCommand", team=team, **RUN))["placed"]
            task = it.state.task(CLUSTER, placed["task"]).task
            assert (task.team, task.confined) == expected, caller
        for caller, family, more, why in (
            ("both", "data-f", {}, "choose one with --team or the tag synod:team"),
            ("data", "data-f", {"tags": tag("zebra")}, "not a member of team zebra"),
            ("owner", "default-f", {"tags": tag("data")}, "not a member of team data"),
            ("admin", "data-f", {"tags": tag("nobody")}, "Team nobody has no share"),
            ("data", "data-f", {"startedBy": "taken-in"}, "reserved"),
            ("data", "data-f", {"startedBy": "ecs-svc/1"}, "reserved"),
            ("data", "data-f", {"group": "family:zebra-f"}, "must be named data or data-"),
            ("data", "zebra-f", {}, "not authorized"),
        ):
            with pytest.raises(Refused, match=why):
                await it.run(caller, family, **more)
        for name, family in (("web", "data-f"), ("data-web", "zebra-f")):
            with pytest.raises(Refused, match="named data or data-"):
                await it.aws("data", "CreateService", serviceName=name, taskDefinition=family, desiredCount=1)
        first, again, other = [
            await it.run(team, f"{team}-f", clientToken="t") for team in ("data", "data", "zebra")
        ]
        assert first.id == again.id != other.id
        missing = await it.aws("data", "DescribeTasks", tasks=["0" * 32])
        assert [failure["reason"] for failure in missing["failures"]] == ["MISSING"]


async def test_members_are_in_from_the_moment_of_a_share_until_it_is_removed(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", teams=()) as it:
        await it.define("data-f", "data")
        with pytest.raises(Refused, match="not authorized"):
            await it.run("data", "data-f")
        await it.quota("data")
        task = await it.run("data", "data-f")
        with pytest.raises(Refused, match="has work in cluster default: 1 task"):
            await it.command("admin", "DeleteQuota", team="data")
        await it.command("admin", "DeleteQuota", team="data", force=True)
        with pytest.raises(Refused, match="not authorized"):
            await it.aws("data", "StopTask", task=task.id)
        await it.quota("data", maximum={"tasks": 1})
        assert (await it.aws("data", "RunTask", taskDefinition="data-f"))["failures"], "its task still counts"


@pytest.mark.parametrize("operation", ["RunTask", "CreateService"])
async def test_a_call_during_which_its_share_is_removed_does_not_become_the_operators(
    tmp_path, autojump_clock, monkeypatch, operation
):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        change = Call.change

        async def after_removal(call, decide):
            await it.command("admin", "DeleteQuota", team="data")
            return await change(call, decide)

        monkeypatch.setattr(Call, "change", after_removal)
        more = {"serviceName": "data-s", "desiredCount": 1} if operation == "CreateService" else {}
        with pytest.raises(Refused, match="Team data has no share"):
            await it.aws("data", operation, taskDefinition="data-f", **more)


async def test_a_tenant_has_only_so_many_unfinished_jobs(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(charging, "UNFINISHED_JOBS_MAX", 1)
    job = read_job(b"team: data\ntasks: {a: {command: x, cpu: 9999}}", "j", "/j").to_params()
    async with shared_cluster(tmp_path, agents="a") as it:
        await it.command("zebra", "SubmitJob", submission={**job, "team": "zebra"})
        await it.command("data", "SubmitJob", submission=job)
        container = {"image": "x", "command": ["x"], "vcpus": 9, "memory": 4}
        defined = {"jobDefinitionName": "data-b", "type": "container", "containerProperties": container}
        await it.aws("data", "batch:RegisterJobDefinition", **defined)
        with pytest.raises(Refused, match="1 unfinished jobs"):
            await it.aws("data", "batch:SubmitJob", jobName="b", jobQueue="default", jobDefinition="data-b")
        with pytest.raises(Refused, match="1 unfinished jobs"):
            await it.command("data", "RunCommand", **RUN, queue=True)
        with pytest.raises(Refused, match="1 unfinished jobs"):
            await it.command("data", "SubmitJob", submission=job)
        cancelled = await it.command("data", "CancelJob", job="j", wait=True)
        await it.command("data", "SubmitJob", submission=job)
        with pytest.raises(Refused, match="1 unfinished jobs"):
            await it.command("data", "RetryJob", job=cancelled["job"])
        await it.command("admin", "RetryJob", job=cancelled["job"])
        await it.command("admin", "SubmitJob", submission=job)


async def test_a_submission_has_the_limits_of_a_file_on_its_durations(tmp_path, autojump_clock):
    job = read_job(b"tasks: {a: {command: x}}", "j", "/j").to_params()
    [given] = job["steps"]
    steps = ([{**given, "step": {**given["step"], name: 1e300}}] for name in ("retryDelayS", "timeoutS"))
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        for change in ({"keepS": 1e300}, *({"steps": each} for each in steps)):
            with pytest.raises(Refused, match="at most 365 days"):
                await it.command("data", "SubmitJob", submission=job | change)


async def test_a_maximum_is_a_failure_with_its_reason_and_stopping_frees_it(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path) as it:
        await it.quota("data", maximum={"tasks": 3})
        why = "team data is at its maximum of tasks=3"
        first = await it.aws("data", "RunTask", taskDefinition="data-f", count=2)
        started = await it.aws(
            "data", "StartTask", taskDefinition="data-f", containerInstances=["i-a", "i-b"]
        )
        assert len(started["tasks"]) == 1 and [each["detail"] for each in started["failures"]] == [why]
        refused = await it.aws("data", "RunTask", taskDefinition="data-f")
        assert refused == {"tasks": [], "failures": [{"reason": "QUOTA", "detail": why}]}
        assert (await it.command("data", "RunCommand", **RUN))["failures"][0]["reason"] == why
        await it.aws("data", "StopTask", task=first["tasks"][0]["taskArn"])
        await it.until(lambda state: used(state) == 2)
        await it.run("data", "data-f")


@pytest.mark.parametrize(
    "kind", [{"desiredCount": 2}, {"schedulingStrategy": "DAEMON"}], ids=["replica", "daemon"]
)
async def test_a_service_says_that_it_is_at_the_maximum_and_goes_on_when_that_is_raised(
    tmp_path, autojump_clock, kind
):
    async with shared_cluster(tmp_path, kinds=["service"]) as it:
        await it.quota("data", maximum={"cpu": 15})
        await it.aws("data", "CreateService", serviceName="data-s", taskDefinition="data-f", **kind)
        await it.until(lambda state: "team data is at its maximum of cpu=15" in told(state, "data-s"))
        await trio.sleep(10)
        assert used(it.state) == 1
        await it.quota("data", maximum={"cpu": None})
        with trio.fail_after(2):  # on virtual time: it was woken, and did not wait for a timer
            await it.until(lambda state: used(state) == 2)
        assert all(view.task.confined for view in it.state.tasks(CLUSTER))


async def test_an_update_at_the_maximum_says_what_would_let_it_go_on(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path) as it:
        await it.quota("data", maximum={"tasks": 2})
        await it.aws("data", "CreateService", serviceName="data-s", taskDefinition="data-f", desiredCount=2)
        await it.until(lambda state: state.service(CLUSTER, "data-s").rollout.steady)
        await it.define("data-f", "data")
        await it.aws("data", "UpdateService", service="data-s", taskDefinition="data-f:2")
        await it.until(
            lambda state: "tasks=2; raise it, or lower minimumHealthyPercent" in told(state, "data-s")
        )
        await it.aws(
            "data", "UpdateService", service="data-s", deploymentConfiguration={"minimumHealthyPercent": 50}
        )
        await it.until(
            lambda state: (
                [view.task.task_definition for view in state.service_tasks(CLUSTER, "data-s")]
                == ["data-f:2"] * 2
            )
        )


async def test_racing_schedulers_and_callers_never_exceed_a_maximum(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=3) as it:
        await it.quota("data", maximum={"tasks": 7})
        start, most = it.state.revision, 0

        async def create(name):
            await it.aws("data", "CreateService", serviceName=name, taskDefinition="data-f", desiredCount=5)

        async def churn():
            for _ in range(10):
                answer = await it.aws("data", "RunTask", taskDefinition="data-f", count=3)
                for task in [
                    *answer["tasks"],
                    *({"taskArn": view.id} for view in it.state.service_tasks(CLUSTER, "data-0")[:1]),
                ]:
                    await it.aws("data", "StopTask", task=task["taskArn"])

        replay = it.state.fork()
        async with trio.open_nursery() as racing:
            for number in range(3):
                racing.start_soon(churn)
                racing.start_soon(create, f"data-{number}")
        await trio.sleep(60)
        end = await it.here.journal.revision()
        async with it.here.journal.tail(start) as tail:
            async for commit in tail.commits():
                replay.apply(commit)
                most = max(most, used(replay))
                assert replay.quota(CLUSTER, "data").record.left("tasks") == 7 - used(replay)
                if commit.revision == end:
                    break
        assert most == used(replay) == 7


HAZARDS = [
    ({"privileged": True}, {}, "privileged"),
    ({}, {"networkMode": "host"}, "networkMode host"),
    ({}, {"pidMode": "host"}, "pidMode"),
    ({}, {"volumes": [{"name": "v", "host": {"sourcePath": "/etc"}}]}, "host path"),
    (
        {},
        {"volumes": [{"name": "zebra_db", "dockerVolumeConfiguration": {"scope": "shared"}}]},
        "shared volume",
    ),
    ({}, {"volumes": [{"name": "v", "efsVolumeConfiguration": {"fileSystemId": "fs-1"}}]}, "file system"),
    (
        {"logConfiguration": {"logDriver": "awslogs", "options": {"awslogs-group": "/ecs/ops"}}},
        {},
        "log group",
    ),
]


async def test_what_could_take_a_machine_over_is_refused_to_members_and_not_to_operators(
    tmp_path, autojump_clock
):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.aws("data", "CreateService", serviceName="data-s", taskDefinition="data-f", desiredCount=0)
        await it.aws("data", "events:PutRule", Name="data-r", ScheduleExpression="rate(1 day)")
        target = {"Arn": arn("ecs", "cluster/default"), "EcsParameters": {"TaskDefinitionArn": "data-bad"}}
        timing = {"ScheduleExpression": "rate(1 day)", "FlexibleTimeWindow": {"Mode": "OFF"}}
        cron = {"expression": "@daily", "timezone": "UTC", "overlap": "allow", "deadline": 1, "count": 1}
        for container, more, why in HAZARDS:
            await it.define("data-bad", "data", container, **more)
            bad = {"taskDefinition": "data-bad"}
            for action, params in {
                "RunTask": bad,
                "StartTask": {**bad, "containerInstances": ["i-a"]},
                "CreateService": {**bad, "serviceName": "data-t", "desiredCount": 1},
                "UpdateService": {**bad, "service": "data-s"},
                "events:PutTargets": {"Rule": "data-r", "Targets": [{"Id": "a", **target}]},
                "scheduler:CreateSchedule": {
                    "Name": "data",
                    "Target": {"RoleArn": "arn:aws:iam::123456789012:role/r", **target},
                    **timing,
                },
            }.items():
                with pytest.raises(Refused, match=f"its tasks cannot use {why}"):
                    await it.aws("data", action, **params)
            with pytest.raises(Refused, match=f"its tasks cannot use {why}"):
                await it.command(
                    "data", "PutSchedule", definition="data-bad", cpu=1, memory=1, environment={}, **cron
                )
        await it.define("data-bad", "data", {"privileged": True})
        task = await it.run("admin", "data-bad", tags=tag("data"))
        assert (await it.aws("data", "DescribeTasks", tasks=[task.id]))["tasks"]
        url = f"http://api.example/_synod/console/terminal/open?id={task.id}"
        said = await read(await it.app.respond(signed_by("data", "synod", AWSRequest("POST", url))))
        assert "not authorized to perform: ecs:ExecuteCommand" in said


async def test_an_operators_service_is_confined_once_a_member_deploys_to_it(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.aws(
            "admin",
            "CreateService",
            serviceName="s",
            taskDefinition="data-f",
            desiredCount=2,
            tags=tag("data"),
        )
        for change in (
            {"desiredCount": 3},
            {"forceNewDeployment": True},
            {"desiredCount": 1, "taskDefinition": "data-f:1", "forceNewDeployment": True},
            {"placementConstraints": [{"type": "distinctInstance"}]},
            {"deploymentConfiguration": {"maximumPercent": 900}},
        ):
            with pytest.raises(Refused, match="is an operator's and is not confined"):
                await it.aws("data", "UpdateService", service="s", **change)
        service = {"resourceArn": arn("ecs", "service/default/s")}
        with pytest.raises(Refused, match="is an operator's and is not confined"):
            await it.aws("data", "TagResource", **service, tags=[{"key": FOLLOWS, "value": "true"}])
        await it.aws("data", "TagResource", **service, tags=[{"key": "note", "value": "x"}])
        await it.aws("admin", "UpdateService", service="s", desiredCount=3)
        for count in (3, 1):
            await it.aws("data", "UpdateService", service="s", desiredCount=count)
        assert not it.state.service(CLUSTER, "s").service.confined
        await it.define("data-f", "data")
        await it.aws("data", "UpdateService", service="s", taskDefinition="data-f", desiredCount=2)
        assert it.state.service(CLUSTER, "s").service.confined
        await it.aws("data", "UpdateService", service="s", desiredCount=3)


async def test_an_operators_trigger_cannot_follow_a_tenants_family(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.define("default-f")
        await it.quota(CLUSTER)
        await it.aws("admin", "events:PutRule", Name="r", ScheduleExpression="rate(1 day)")
        timing = {"ScheduleExpression": "rate(1 day)", "FlexibleTimeWindow": {"Mode": "OFF"}}
        cron = {"expression": "@daily", "timezone": "UTC", "overlap": "allow", "deadline": 1, "count": 1}
        cron |= {"cpu": 1, "memory": 1, "environment": {}, "name": "c"}
        for number, definition in enumerate(("data-f", "data-f:1", "default-f")):
            target = {
                "Arn": arn("ecs", "cluster/default"),
                "EcsParameters": {"TaskDefinitionArn": definition},
            }
            schedule = {
                "Name": f"s{number}",
                "Target": {"RoleArn": "arn:aws:iam::123456789012:role/r", **target},
                **timing,
            }
            for call in (
                it.aws("admin", "events:PutTargets", Rule="r", Targets=[{"Id": "a", **target}]),
                it.aws("admin", "scheduler:CreateSchedule", **schedule),
                it.command("admin", "PutSchedule", definition=definition, **cron),
            ):
                with nullcontext() if number else pytest.raises(Refused, match="Name a revision"):
                    await call


async def test_no_share_is_given_while_a_trigger_follows_the_teams_family(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as shared:
        await shared.define("late-f")
        await shared.aws("admin", "events:PutRule", Name="r", ScheduleExpression="rate(1 day)")
        cron = {"expression": "@daily", "timezone": "UTC", "overlap": "allow", "deadline": 1, "count": 1}
        cron |= {"cpu": 1, "memory": 1, "environment": {}, "name": "c"}

        async def follow(by_schedule, by_rule):
            target = {"Arn": arn("ecs", "cluster/default"), "EcsParameters": {"TaskDefinitionArn": by_rule}}
            await shared.aws("admin", "events:PutTargets", Rule="r", Targets=[{"Id": "a", **target}])
            await shared.command("admin", "PutSchedule", definition=by_schedule, **cron)

        await follow("late-f", "late-f:1")
        with pytest.raises(Refused, match="schedule c runs the newest revision"):
            await shared.quota("late")
        await follow("late-f:1", arn("ecs", "task-definition/late-f"))
        with pytest.raises(Refused, match="target a of rule r runs the newest revision"):
            await shared.quota("late")
        await follow("late-f:1", "late-f:1")
        await shared.quota("late")


async def test_a_team_neither_reads_nor_deploys_anothers_definition(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, teams=(), schedulers=0) as shared:
        await shared.aws("data", "CreateCluster", clusterName="data")
        for family, caller in ("data-f", "data"), ("zebra-f", "zebra"), ("db", "admin"):
            await shared.define(family, caller)
        service = {"cluster": "data", "serviceName": "s", "desiredCount": 0}
        assert (await shared.aws("data", "ListTaskDefinitionFamilies"))["families"] == ["data-f"]
        for family in "zebra-f", "db":
            with pytest.raises(Refused, match="Unable to describe"):
                await shared.aws("data", "DescribeTaskDefinition", taskDefinition=family)
            with pytest.raises(Refused, match="not authorized"):
                await shared.aws("data", "CreateService", taskDefinition=family, **service)

        await shared.aws("admin", "CreateService", taskDefinition="db", **service)
        await shared.aws("data", "DescribeTaskDefinition", taskDefinition="db")
        await shared.aws("data", "UpdateService", cluster="data", service="s", taskDefinition="db:1")


async def test_a_policy_shows_a_team_the_definition_that_it_may_run(tmp_path, autojump_clock):
    statement = {"Effect": "Allow", "Action": "ecs:RunTask", "Resource": arn("ecs", "task-definition/base:*")}
    own = Attached(name="own", document={"Version": "2012-10-17", "Statement": [statement]})
    others = {"member": (Attached(name="team", clusters=("data",)), own)}
    async with shared_cluster(tmp_path, teams=(), schedulers=0, others=others) as shared:
        for family in "base", "db":
            await shared.define(family)
        assert (await shared.aws("member", "ListTaskDefinitionFamilies"))["families"] == ["base"]


async def test_an_operators_target_is_confined_once_a_member_puts_it_again(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        run = {"TaskDefinitionArn": "data-f:1", "Tags": [{"Key": "synod:team", "Value": "data"}]}
        target = {"Id": "a", "Arn": arn("ecs", "cluster/default"), "EcsParameters": run}
        await it.aws("admin", "events:PutRule", Name="data-r", ScheduleExpression="rate(1 day)")
        for caller in ("admin", "data"):
            await it.aws(caller, "events:PutTargets", Rule="data-r", Targets=[target])
        await it.aws("data", "events:PutRule", Name="data-r", ScheduleExpression="rate(1 minute)")
        await trio.sleep(70)
        assert {view.task.confined for view in it.state.tasks(CLUSTER)} == {True}


@pytest.mark.parametrize(("caller", "why"), [("charger", "has no share"), ("tenant", "not a member")])
async def test_only_an_operator_gives_a_share_by_naming_a_team(tmp_path, autojump_clock, caller, why):
    job = read_job(b"team: new\ntasks: {a: {image: x}}", "j", "/j").to_params()
    users = {
        "charger": [allowing("ecs:*", "synod:ChargeTeam")],
        "tenant": [
            Attached(name="team", clusters=("data",)),
            allowing("ecs:*", "synod:ChargeTeam", "synod:PutQuota"),
        ],
    }
    async with shared_cluster(tmp_path, agents="a", schedulers=0, others=users) as it:
        with pytest.raises(Refused, match=why):
            await it.command(caller, "SubmitJob", submission=job)
        await it.command("admin", "SubmitJob", submission=job)
        assert "new" in it.state.shares(CLUSTER)


async def test_an_agent_that_cannot_confine_is_not_chosen(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", confines=False) as it:
        answer = await it.aws("data", "RunTask", taskDefinition="data-f")
        assert not answer["tasks"] and "cannot confine a team's task" in answer["failures"][0]["detail"]
        task = await it.run("admin", "data-f", tags=tag("data"))
        marked = replace(task.task, confined=True)
        await it.here.journal.offer(offers.place(CLUSTER, "i-a", "forced", marked, at=it.state.revision))
        stopped = await it.here.until_status("forced", "STOPPED")
        assert "cannot confine" in stopped.status.stopped_reason


async def test_a_rule_keeps_its_authors_payer_and_matches_only_its_teams_events(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        target = {
            "Id": "a",
            "Arn": arn("ecs", "cluster/default"),
            "EcsParameters": {"TaskDefinitionArn": "data-f"},
        }
        await it.aws("data", "events:PutRule", Name="data-r", EventPattern='{"source": ["aws.ecs"]}')
        await it.aws("data", "events:PutTargets", Rule="data-r", Targets=[target])
        rule = await RULE_TABLE.get(it.here.journal, "data-r")
        about = {"position": Position(1), "type": Type.TASK, "time_ms": 0, "service": "", "resource": ""}
        for team in ("data", "zebra", ""):
            event = Event(cluster=CLUSTER, team=team, json=b'{"source": "aws.ecs"}', **about)
            assert any(deliveries(event, [rule], Routed(revision=0), 0)) is (team == "data")
        await it.aws("admin", "events:PutRule", Name="data-r", ScheduleExpression="rate(1 minute)")
        await trio.sleep(130)
        assert {(view.task.team, view.task.confined) for view in it.state.tasks(CLUSTER)} == {("data", True)}


async def test_a_blox_environment_is_its_teams(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path) as it:
        respond = next(of_blox(it.app, it.hub, ""))[0]

        async def blox(caller, method, path, **body):
            asked = AWSRequest(
                method, f"http://api.example/v1/environments{path}", data=json.dumps(body).encode()
            )
            return await read(await respond(signed_by(caller, "synod", asked)))

        given = {"instanceGroup": {"cluster": CLUSTER}, "taskDefinition": "data-f"}
        assert "must be named data" in await blox("data", "POST", "", name="e", **given)
        token = json.loads(await blox("data", "POST", "", name="data-e", **given))["deploymentToken"]
        await blox("data", "POST", f"/data-e/deployments?deploymentToken={token}")
        await it.until(lambda state: used(state) == 2)
        assert all(view.task.confined for view in it.state.tasks(CLUSTER))
        assert "data-e" not in await blox("zebra", "GET", "")
        assert "not authorized" in await blox("zebra", "DELETE", "/data-e")


async def test_a_tenant_adds_only_names_of_its_namespace_to_the_clusters_resolver(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.define("data-f", "data", {"portMappings": [{"name": "p", "containerPort": 80}]})
        await it.aws("data", "CreateCluster", clusterName="data")

        async def create(cluster, alias):
            ports = [{"portName": "p", "clientAliases": [{"port": 80, "dnsName": alias}]}]
            connect = {"enabled": True, "namespace": "data.internal", "services": ports}
            service = {"serviceName": "data", "taskDefinition": "data-f", "desiredCount": 0}
            await it.aws(
                "data", "CreateService", cluster=cluster, serviceConnectConfiguration=connect, **service
            )

        with pytest.raises(Refused, match=r"must end in \.data\.internal"):
            await create(CLUSTER, "db")
        await create("data", "db")
        await create(CLUSTER, "web.data.internal")
        assert [*seen_by_clusters(it.state)[CLUSTER]] == ["web.data.internal"]


async def test_quota_set_changes_only_what_is_given(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=0) as it:
        await it.quota(
            "data", weight=2, guaranteed={"CPU": 1500}, maximum={"cpu": 1600, "gpu": 1}, priority_max=3
        )
        assert "no instance has a resource GPU" in it.notes[0]
        row = await it.quota("data", maximum={"tasks": 5, "GPU": None})
        assert (row["weight"], row["guaranteed"], row["priority_max"]) == (2, {"cpu": 1500}, 3)
        assert row["maximum"] == {"cpu": 1600, "tasks": 5} and not it.notes
        assert not (await it.quota("data"))["changed"]
        await it.quota("zebra", guaranteed={"cpu": 600})
        assert "add up to cpu=2100, and cluster default has 2000" in it.notes[0]
        assert (await it.quota("data", maximum={"*": None, "memory": 70}))["maximum"] == {"memory": 70}
        for share, why in (
            ({"weight": 0}, "weight 0 is outside"),
            ({"weight": float("nan")}, "weight"),
            ({"maximum": {"cpu": 1}}, "more cpu is guaranteed"),
            ({"maximum": {"cpu": -1}}, "cpu"),
            ({"maximum": {"tasks": 2**40}}, "outside 0 to"),
            ({"maximum": {"a b": 1}}, "resource"),
            ({"maximum": {"cpu": "1"}}, "expected a whole number"),
        ):
            with pytest.raises(Refused, match=why):
                await it.quota("data", **share)
        await it.run("data", "data-f")
        [own] = (await it.command("data", "ListQuotas"))["teams"]
        assert own["used"] == {"cpu": 10, "memory": 10, "tasks": 1}
        samples = {(s.name, *s.labels.values()): s.value for m in metrics_of(it.state) for s in m.samples}
        assert samples["synod_team_used", CLUSTER, "data", "cpu"] == 10
        assert samples["synod_team_used", CLUSTER, "zebra", "cpu"] == 0
        assert samples["synod_team_maximum", CLUSTER, "data", "memory"] == 70


async def test_a_hold_shows_neither_below_zero_nor_whom_it_is_for(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=0) as it:
        hold = Hold(claimant="job/hidden/a", team="zebra", cpu=1200, memory=1200, held_until=1e6)
        await it.here.journal.offer(take_hold(CLUSTER, "i-a", "h", hold, at=it.state.revision))
        [shown] = (await it.aws("data", "DescribeContainerInstances", containerInstances=["i-a"]))[
            "containerInstances"
        ]
        assert [each["integerValue"] for each in shown["remainingResources"][:2]] == [0, 0]
        answer = await it.aws("data", "StartTask", taskDefinition="data-f", containerInstances=["i-a"])
        assert answer["failures"][0]["detail"].endswith("(room is held for others)")


async def test_a_task_that_was_taken_in_after_a_restore_gives_back_no_quota(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await it.quota("data", maximum={"tasks": 2})
        task = await it.run("data", "data-f")
        await it.here.journal.offer(take_in(CLUSTER, "i-a", "later", task.task))
        await it.aws("data", "StopTask", task="later")
        await it.until(lambda state: state.task(CLUSTER, "later").stopped)
        await trio.sleep(60)  # a scheduler may have charged it meanwhile, and then releases it
        assert it.state.quota(CLUSTER, "data").record.left("tasks") == 1


async def test_shares_go_with_their_cluster_and_with_a_reset(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await it.aws("admin", "CreateCluster", clusterName="other")
        await it.quota("data", cluster="other", maximum={"tasks": 1})
        submission = read_job(b"tasks: {a: {command: x}}", "j", "/j").to_params()
        await it.command("data", "SubmitJob", cluster="other", submission=submission)
        assert (await it.command("data", "ListQuotas", cluster="other"))["teams"][0]["waiting"] == 1
        with pytest.raises(Refused, match="jobs are unfinished"):
            await it.aws("admin", "DeleteCluster", cluster="other")
        await it.command("data", "CancelJob", cluster="other", job="j", wait=True)
        await it.aws("admin", "DeleteCluster", cluster="other")
        assert not it.state.shares("other") and not it.state.quota("other", "data")
        with pytest.raises(Refused, match="was deleted"):
            await it.quota("data", cluster="other")
        await it.run("data", "data-f")
        await it.app.respond(signed_by("admin", "synod", AWSRequest("POST", f"http://api.example{RESET}")))
        left = await it.here.journal.scan(*prefix_range(Kind.SHARE.area))
        assert not [
            key
            for key, _ in left.items
            if key.split(b"/")[2:3] in ([b"share"], [b"quota"], [b"charge"], [b"job"])
        ]


async def test_a_job_that_can_never_start_is_accepted_with_a_warning(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=0) as it:
        await it.quota("data", maximum={"tasks": 2})

        async def warnings(keys):
            job = read_job(f"tasks: {{a: {{command: x, {keys}}}}}".encode(), "j.yaml", "/j.yaml")
            await it.command("data", "SubmitJob", submission=job.to_params())
            return " ".join(note for note in it.notes if "so it waits until" in note)

        assert not await warnings("count: 1000")
        assert not await warnings("count: 2, gang: true")
        assert "j.yaml:1: tasks.a: a task needs memory=9999999," in await warnings("memory: 9999999")
        assert "gang of 3 needs more than team data's maximum of tasks=2" in await warnings(
            "count: 3, gang: true"
        )


async def test_no_other_tenants_family_is_suggested(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.define("zebra-payroll")
        await it.aws("data", "CreateService", serviceName="data-s", taskDefinition="data-f", desiredCount=0)
        timed = {"expression": "rate(1 hour)", "timezone": "UTC", "overlap": "allow", "deadline": 60}
        run = {"count": 1, "cpu": 1, "memory": 1, "environment": {}, "definition": "data-payroll"}
        for operation, params in {
            "RollBackService": {"name": "data-s", "to": "zebra-payrol"},
            "PutSchedule": {**timed, **run},
        }.items():
            with pytest.raises(Refused, match=r"there is no task definition.*data-f:1") as refused:
                await it.command("data", operation, **params)
            assert "zebra-payroll" not in str(refused.value)


async def test_a_jobs_outputs_take_the_permission_to_read_its_logs(tmp_path, autojump_clock):
    job = read_job(b"tasks: {a: {image: x}}", "j", "/j").to_params()
    users = {
        "viewer": [allowing("ecs:Describe*")],
        "reader": [allowing("ecs:Describe*", "logs:GetLogEvents")],
    }
    async with shared_cluster(tmp_path, schedulers=0, others=users) as it:
        await it.command("admin", "SubmitJob", submission=job)
        await it.command("viewer", "DescribeJob", job="j")
        for operation in ("GetJobOutputs", "GetJobLogs"):
            with pytest.raises(Refused, match="not authorized to perform: logs:GetLogEvents"):
                await it.command("viewer", operation, job="j")
            await it.command("reader", operation, job="j")


async def test_a_team_without_a_share_is_told_so(tmp_path, autojump_clock):
    job = read_job(b"tasks: {a: {image: x}}", "j", "/j").to_params()
    async with shared_cluster(tmp_path, schedulers=0, teams=("data",)) as it:
        with pytest.raises(Refused, match=r"^team zebra has no share of cluster default"):
            await it.command("zebra", "SubmitJob", submission=job)


async def test_a_tenant_is_pointed_to_the_full_name_of_its_schedule(tmp_path, autojump_clock):
    job = read_job(b"name: tick\ntasks: {a: {image: x}}", "j", "/j").to_params()
    cron = {"expression": "@daily", "timezone": "UTC", "overlap": "allow", "deadline": 1, "submission": job}
    async with shared_cluster(tmp_path, schedulers=0) as it:
        for caller in ("data", "admin"):  # the operator's tick changes nothing
            await it.command(caller, "PutJobSchedule", **cron)
            for operation in ("ListRuns", "DeleteSchedule"):
                with pytest.raises(Refused, match="no schedule tick: did you mean data-tick"):
                    await it.command("data", operation, name="tick")
        with pytest.raises(Refused, match="not authorized"):
            await it.command("zebra", "ListRuns", name="tick")


@pytest.mark.parametrize("to", [{}, {"to": "data-g:1"}])
@pytest.mark.parametrize("privileged", [False, True])
async def test_a_members_rollback_starts_nothing_unconfined(tmp_path, autojump_clock, to, privileged):
    async with shared_cluster(tmp_path, kinds=["service"], agents="a") as it:
        await it.define("data-g", container={"privileged": privileged})
        await it.define("data-g")
        made = {"serviceName": "s", "taskDefinition": "data-g:1", "desiredCount": 1, "tags": tag("data")}
        await it.aws("admin", "CreateService", **made)
        await trio.sleep(30)
        await it.aws("admin", "UpdateService", service="s", taskDefinition="data-g:2")
        await trio.sleep(60)
        with pytest.raises(Refused, match="cannot use") if privileged else nullcontext():
            await it.command("data", "RollBackService", name="s", **to)
        service = it.state.service(CLUSTER, "s").service
        expected = ("data-g:2", False) if privileged else ("data-g:1", True)
        assert (service.task_definition, service.confined) == expected
