"""Scaling from the command to the tasks: a journal, the API, agents and two schedulers, on virtual time."""

import json
import random
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace

import pytest
import trio

from cluster import keys
from cluster.autoscaling.scaling import scaled
from cluster.controller import Context
from cluster.kinds import Kind
from cluster.measure.reader import Reader
from cluster.records import LoadBalancer
from cluster.records.services import SCALED
from cluster.state import At
from cluster.status.health import service_health
from journal.offers import Offer, Put, Rejected
from schedulers.scaling.controller import READS_AT_ONCE, ScalingController
from schedulers.scaling.facts import WAKE, Observed, facts_of, tracked
from synod.api.cloudwatch.alarm_controller import AlarmController
from synod.api.ecs.arns import EcsArns
from synod.api.stream.derive import fold
from tests.agent.world import CLUSTER
from tests.api.cloudwatch.test_alarms import SIMPLE, Gauges
from tests.harness.sets import long
from tests.support.api.marathon import app, serving
from tests.support.api.projects import member, spec
from tests.support.api.tenants import Refused, shared_cluster
from tests.support.api.unenforced import accept
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

NAME = "data-web"
TARGET = {
    "ServiceNamespace": "ecs",
    "ResourceId": f"service/{CLUSTER}/{NAME}",
    "ScalableDimension": "ecs:service:DesiredCount",
}


class Site:
    """The service of the team ``data``."""

    def __init__(self, shared):
        self.shared, self.aws = shared, shared.aws

    async def autoscale(self, by="data", name=NAME, **params):
        return await self.shared.command(by, "PutAutoscaling", name=name, **params)

    async def after(self, seconds, name=NAME):
        """Return the desired count."""
        await trio.sleep(seconds)
        return (await self.shared.here.now()).service(CLUSTER, name).service.desired_count

    async def publish(self, value):
        data = [{"MetricName": "Work", "Value": value}]
        await self.aws("data", "cloudwatch:PutMetricData", Namespace="data", MetricData=data)

    async def step_on(self, namespace, metric):
        """Add a step policy and its alarm. Returns the alarm's parameters."""
        steps = [{"MetricIntervalLowerBound": 0, "ScalingAdjustment": 1}]
        configuration = {"AdjustmentType": "ChangeInCapacity", "StepAdjustments": steps}
        self.policy = {**TARGET, "PolicyName": "up", "StepScalingPolicyConfiguration": configuration}
        arn = (await self.aws("data", "application-autoscaling:PutScalingPolicy", **self.policy))["PolicyARN"]
        alarm = {"AlarmName": "high", "Namespace": namespace, "MetricName": metric, "AlarmActions": [arn]}
        alarm |= {"Statistic": "Average", "Period": 60, "EvaluationPeriods": 1, "Threshold": 5}
        alarm |= {"ComparisonOperator": "GreaterThanThreshold"}
        await self.aws("admin", "cloudwatch:PutMetricAlarm", **alarm)
        return alarm

    async def alarm(self):
        await self.aws(
            "admin", "cloudwatch:SetAlarmState", AlarmName="high", StateValue="ALARM", StateReason="-"
        )

    async def release(self, **params):
        """Deploy, and roll back if the alarm says so. Returns the deployment before."""
        await trio.sleep(5)
        before = self.shared.state.service(CLUSTER, NAME).service.primary.id
        watched = {"alarms": {"alarmNames": ["high"], "enable": True, "rollback": True}}
        params |= {"forceNewDeployment": True, "deploymentConfiguration": watched}
        await self.aws("admin", "UpdateService", service=NAME, **params)
        return before

    async def shown(self):
        return await self.shared.command("data", "DescribeService", name=NAME)

    async def scaled(self):
        return [(it["before"], it["after"]) for it in reversed((await self.shown())["scaling"]["activities"])]


@asynccontextmanager
async def site(path, count=0, schedulers=2):
    async with shared_cluster(path, schedulers=schedulers, agents="a", kinds=["service"]) as shared:
        await shared.aws(
            "data", "CreateService", serviceName=NAME, taskDefinition="data-f", desiredCount=count
        )
        yield Site(shared)


async def test_one_message_wakes_a_service_which_stays_while_it_is_in_flight(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        queue = {"QueueUrl": (await it.aws("data", "sqs:CreateQueue", QueueName="data-q"))["QueueUrl"]}
        await it.autoscale(minimum=0, maximum=5, queue="data-q", per_task=10, scale_in_after_s=10)
        assert await it.after(12 - trio.current_time() % 5) == 0  # a second after a regular read
        await it.aws("data", "sqs:SendMessage", **queue, MessageBody="x")
        assert await it.after(1) == 1
        [message] = (await it.aws("data", "sqs:ReceiveMessage", **queue, VisibilityTimeout=600))["Messages"]
        assert await it.after(40) == 1
        await it.aws("data", "sqs:DeleteMessage", **queue, ReceiptHandle=message["ReceiptHandle"])
        assert await it.after(4) == 1
        assert await it.after(17) == 0
        assert await it.scaled() == [(0, 1), (1, 0)]
        said = f"(service {NAME}) was scaled from 0 to 1 task: queue data-q at 1 message;"
        said += " target 10 messages per task."
        assert said in [event["message"] for event in (await it.shown())["events"]]


async def test_a_total_is_followed_within_the_quota_and_not_without_data(tmp_path, autojump_clock):
    async with site(tmp_path, schedulers=1) as it:
        await it.shared.quota("data", maximum={"tasks": 4})
        await it.autoscale(minimum=0, maximum=9, metric="data/Work", per_task=2, scale_in_after_s=200)
        await it.publish(5)
        assert await it.after(6) == 3
        await it.publish(100)
        assert await it.after(6) == 4
        assert (await it.shown())["scaling"]["held_by"] == "TeamQuotaReached"
        await it.publish(0)
        assert await it.after(260) == 4, "a value stands for three minutes"
        assert (await it.shown())["scaling"]["held_by"] == "InsufficientData"
        await it.autoscale(scale_in_after_s=5)
        await it.publish(0)
        assert await it.after(16) == 0
        assert await it.scaled() == [(0, 3), (3, 4), (4, 4), (4, 0)]


async def test_an_alarm_applies_its_step_once_a_period_and_an_action_sets_the_bounds(
    tmp_path, autojump_clock
):
    async with site(tmp_path, count=1) as it:
        await it.autoscale(minimum=1, maximum=20)
        steps = [
            {"MetricIntervalLowerBound": 0, "MetricIntervalUpperBound": 10, "ScalingAdjustment": 1},
            {"MetricIntervalLowerBound": 10, "ScalingAdjustment": 3},
        ]
        configuration = {"AdjustmentType": "ChangeInCapacity", "StepAdjustments": steps, "Cooldown": 0}
        policy = await it.aws(
            "data",
            "application-autoscaling:PutScalingPolicy",
            **TARGET,
            PolicyName="up",
            StepScalingPolicyConfiguration=configuration,
        )
        alarm = {
            "Namespace": "data",
            "MetricName": "Work",
            "Statistic": "Average",
            "Period": 30,
            "Threshold": 50,
        }
        alarm |= {
            "EvaluationPeriods": 1,
            "ComparisonOperator": "GreaterThanThreshold",
            "AlarmName": "data-high",
        }
        await it.aws("data", "cloudwatch:PutMetricAlarm", **alarm, AlarmActions=[policy["PolicyARN"]])
        await it.publish(70)
        assert await it.after(6) == 1
        await it.aws(
            "data", "cloudwatch:SetAlarmState", AlarmName="data-high", StateValue="ALARM", StateReason="-"
        )
        assert await it.after(20) == 4
        assert await it.after(20) == 7
        await it.aws(
            "data", "cloudwatch:SetAlarmState", AlarmName="data-high", StateValue="OK", StateReason="-"
        )
        action = {"Schedule": "rate(1 minutes)", "ScalableTargetAction": {"MaxCapacity": 2}}
        await it.aws(
            "data", "application-autoscaling:PutScheduledAction", **TARGET, ScheduledActionName="a", **action
        )
        assert await it.after(58) == 7
        assert await it.after(3) == 2
        assert (await it.shown())["scaling"]["maximum"] == 2


async def test_a_decision_is_an_event_and_is_rejected_if_anything_has_changed(tmp_path, autojump_clock):
    async with site(tmp_path, schedulers=0) as it:
        await it.autoscale(minimum=2, maximum=3)
        here, controller = it.shared.here, ScalingController()

        async def decided():
            context = Context(await here.now(), trio.current_time(), random.Random(0))
            return controller.reconcile(context, (CLUSTER, NAME)).offers[0]

        for key in (keys.service(CLUSTER, NAME), Kind.SCALING.key(CLUSTER, NAME)):
            offer = await decided()
            await here.journal.offer(Offer((Put(key, (await here.journal.get(key)).value),)))
            assert isinstance((await here.journal.offer_many([offer]))[0], Rejected)
        offer, before = await decided(), (await here.now()).fork()
        async with here.journal.tail(before.revision) as tail:
            await here.journal.offer(offer)
            [event] = fold(before, (await anext(tail)).commits[0], EcsArns("r", "1"))
        detail = json.loads(event.json)["detail"]
        assert detail["eventName"] == "SERVICE_DESIRED_COUNT_UPDATED"
        assert detail["scaling"] == {"before": 0, "after": 2}


async def test_records_go_with_their_service_but_not_while_that_is_unreadable(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.autoscale(minimum=0, maximum=3, cpu=50)
        assert any("stays at 0" in note for note in it.shared.notes)
        await trio.sleep(40)
        assert "nothing else starts one" in (await it.shown())["events"][0]["message"]
        journal, key = it.shared.here.journal, keys.service(CLUSTER, NAME)
        good = (await journal.get(key)).value
        for value in (b"?", good):
            await journal.offer(Offer((Put(key, value),)))
            await trio.sleep(1)
        of = scaled(await it.shared.here.now(), CLUSTER, NAME)
        namesake = replace(of.view.service, created_at=of.view.service.created_at + 1)
        await journal.offer(Offer((Put(key, namesake.pack()),)))
        await trio.sleep(1)
        assert [await journal.get(it.key(CLUSTER, NAME)) for it in (Kind.SCALING, Kind.SCALING_STATUS)] == [
            None
        ] * 2


async def test_the_command_changes_what_is_named_and_refuses_what_cannot_work(tmp_path, autojump_clock):
    async with site(tmp_path, schedulers=0) as it:
        for params, why in (
            ({"cpu": 50}, "give --max"),
            ({"minimum": 3, "maximum": 2}, "the minimum 3 is above the maximum 2"),
            ({"maximum": 2, "cpu": -1}, "target value must be between"),
            ({"maximum": 2, "requests": 5}, "no load balancer"),
            ({"maximum": 2, "per_task": 5}, "--per-task needs"),
            ({"maximum": 2, "warm_up_s": 5}, "--warm-up needs"),
            ({"maximum": 2, "metric": "Work"}, "expected NAMESPACE/NAME"),
            ({"maximum": 2, "queue": "a b"}, "is not 1 to 80 letters"),
            ({"maximum": 2, "removed": ["cpu"]}, "no policy cpu"),
            ({"maximum": 2, "queue": "zebra-q"}, "GetMetricData"),
            ({"maximum": 2, "metric": "zebra/Work"}, "GetMetricData"),
            ({"maximum": 2, "by": "zebra"}, "UpdateService"),
        ):
            with pytest.raises(Refused, match=why):
                await it.autoscale(**params)
        await it.autoscale(maximum=4, cpu=0.6)
        assert any("is 0.6%; for 60%" in note for note in it.shared.notes)
        await it.autoscale(maximum=4, cpu=50, memory=80, scale_in_after_s=30, warm_up_s=45)
        shown = (await it.autoscale(queue="data-q", per_task=7, removed=["memory"]))["scaling"]
        assert any("no queue data-q" in note for note in it.shared.notes)
        assert (shown["minimum"], shown["maximum"]) == (1, 4)
        assert [each["rule"] for each in shown["policies"]] == [
            "CPU: target 50% per task; scale-in after 30 s; warm-up 45 s",
            "queue data-q: target 7 messages per task; scale-in after 30 s",
        ]
        await it.autoscale("admin", metric="AWS/SQS/Typo")
        assert any("has no metric 'Typo'" in note for note in it.shared.notes)
        await it.shared.command("data", "DeleteAutoscaling", name=NAME)
        assert (await it.shown())["scaling"] is None


async def test_what_the_state_says_of_a_deployment_a_full_cluster_and_a_balancer(tmp_path, autojump_clock):
    async with site(tmp_path, count=2, schedulers=1) as it:
        await it.autoscale(minimum=0, maximum=9, metric="data/Work", scale_in_after_s=0)
        await it.shared.define("data-big", "data", {"cpu": 5_000})
        await it.aws("data", "UpdateService", service=NAME, taskDefinition="data-big")
        await trio.sleep(10)
        await it.publish(3)
        assert await it.after(6) == 3
        view = (state := await it.shared.here.now()).service(CLUSTER, NAME)
        events = sorted(view.rollout.events, key=lambda event: SCALED not in event.message)
        just_scaled = replace(view, progress=At(replace(view.rollout, events=tuple(events)), 1))
        assert "unable to place" in service_health(state, just_scaled, 3).reason
        await it.publish(1)
        assert await it.after(10) == 1, "a deployment that cannot start a task holds nothing"
        await it.autoscale(cpu=50)
        of = scaled(await it.shared.here.now(), CLUSTER, NAME)
        balanced = At(replace(of.view.service, load_balancers=(LoadBalancer(),)), 1)
        assert WAKE not in tracked(of) and WAKE in tracked(
            of._replace(view=replace(of.view, desired=balanced))
        )


async def test_a_project_leaves_the_count_to_scaling(tmp_path, autojump_clock):
    async with site(tmp_path, schedulers=1) as it:
        [machine] = it.shared.state.instances(CLUSTER)
        await it.aws("admin", "PutAttributes", attributes=[{"name": "here", "targetId": machine.id}])
        project = spec("shop", member("web", count=1))
        await it.shared.command("admin", "ApplyProject", spec=project)
        await it.autoscale("admin", "shop-web", minimum=3, maximum=5)
        assert await it.after(1, "shop-web") == 3
        await it.shared.command("admin", "ApplyProject", spec=project)
        assert await it.after(1, "shop-web") == 3


async def test_a_new_version_of_a_marathon_app_leaves_the_count_to_scaling(tmp_path, autojump_clock):
    async with serving(tmp_path) as marathon:
        await marathon.deployed("POST", "apps", app("/web", instances=1))
        register = replace(marathon.ecs, service="application-autoscaling")
        target = TARGET | {"ResourceId": f"service/{CLUSTER}/web"}
        await register("RegisterScalableTarget", **target, MinCapacity=3, MaxCapacity=5)
        await trio.sleep(2)
        tight = {"minimumHealthCapacity": 1, "maximumOverCapacity": 0}
        await marathon.deployed("PUT", "apps/web", {"cmd": "other", "instances": 1, "upgradeStrategy": tight})
        assert (await marathon.service("web")).maximum_percent == 101
        assert (await marathon.service("web")).desired_count == 3
        await marathon.deployed("PUT", "apps/web", {"instances": 4})
        assert (await marathon.service("web")).desired_count == 4
        await register("DeregisterScalableTarget", **target)
        await marathon.ecs("UpdateService", cluster=CLUSTER, service="web", forceNewDeployment=True)
        await trio.sleep(30)
        assert len((await marathon.service("web")).deployments) == 1, "101 % is still room for one task"


async def test_a_scale_in_frees_a_deployment_at_the_quota(tmp_path, autojump_clock):
    async with site(tmp_path, count=3, schedulers=1) as it:
        await it.shared.quota("data", maximum={"tasks": 3})
        await it.autoscale(maximum=9, metric="data/Work", scale_in_after_s=0)
        await trio.sleep(5)
        await it.aws("data", "UpdateService", service=NAME, forceNewDeployment=True)
        await it.publish(2)
        held = []
        for _ in range(40):
            await trio.sleep(0.5)
            of = scaled(state := await it.shared.here.now(), CLUSTER, NAME)
            held.append(facts_of(state, of, Observed()).is_deploying)
        assert any(held) and (of.view.service.desired_count, len(of.view.service.deployments)) == (2, 1)


async def test_the_last_value_of_a_publisher_that_failed_removes_no_task(tmp_path, autojump_clock):
    async with site(tmp_path, count=2, schedulers=1) as it:
        await it.autoscale(minimum=0, maximum=9, metric="data/Work", scale_in_after_s=60)
        await it.publish(0)
        assert await it.after(90) == 2
        await it.publish(0)
        assert await it.after(6) == 0


async def test_the_alarm_of_an_earlier_target_drives_no_namesake(tmp_path, autojump_clock):
    async with site(tmp_path, count=1, schedulers=1) as it:
        await it.autoscale(maximum=9)
        alarm = await it.step_on("data", "Work")
        await it.shared.command("data", "DeleteAutoscaling", name=NAME)
        await trio.sleep(1)
        await it.autoscale(maximum=9)
        assert (await it.aws("data", "application-autoscaling:PutScalingPolicy", **it.policy))["Alarms"] == []
        await it.alarm()
        assert await it.after(10) == 1
        with pytest.raises(Refused, match="with that ARN"):
            await it.aws("admin", "cloudwatch:PutMetricAlarm", **alarm | {"AlarmName": "other"})


async def test_an_activity_stays_finished_when_a_task_is_missing(tmp_path, autojump_clock):
    async with site(tmp_path, schedulers=1) as it:
        await it.autoscale(minimum=2, maximum=3)
        await trio.sleep(10)
        await it.shared.quota("data", maximum={"tasks": 1})
        await it.aws("data", "StopTask", task=(await it.shown())["tasks"][0])
        await trio.sleep(5)
        found = await it.aws("data", "application-autoscaling:DescribeScalingActivities", **TARGET)
        [activity] = found["ScalingActivities"]
        assert activity["StatusCode"] == "Successful" and activity["EndTime"] > activity["StartTime"]


async def test_nothing_is_kept_of_a_service_that_no_longer_scales(tmp_path, autojump_clock):
    async with site(tmp_path, schedulers=0) as it, trio.open_nursery() as nursery:
        nursery.start_soon(run_controllers, it.shared.here.journal, [controller := ScalingController()])
        await it.autoscale(maximum=3, queue="data-q")
        await trio.sleep(6)
        await it.shared.command("data", "DeleteAutoscaling", name=NAME)
        await trio.sleep(6)
        assert NAME not in repr([vars(controller), vars(controller.runner)])
        nursery.cancel_scope.cancel()


async def test_slow_reads_of_one_team_leave_turns_for_others(autojump_clock):
    runner = ScalingController().runner

    async def read(team, seconds):
        async with runner.slot(team):
            await trio.sleep(seconds)

    async with trio.open_nursery() as nursery:
        for _ in range(2 * READS_AT_ONCE):
            nursery.start_soon(read, "slow", 10)
        await trio.sleep(1)
        await read("other", 0)
        assert trio.current_time() == 1


async def test_a_rollback_without_quota_keeps_the_minimum_and_says_what_to_do(tmp_path, autojump_clock):
    async with site(tmp_path, count=1, schedulers=1) as it:
        await it.aws("admin", "cloudwatch:PutMetricAlarm", AlarmName="high", **SIMPLE)
        good = await it.release()
        await trio.sleep(10)
        await it.shared.quota("data", maximum={"tasks": 1})
        tasks = (await it.shown())["tasks"]
        await it.alarm()
        await trio.sleep(15)
        shown = await it.shown()
        assert shown["tasks"] == tasks
        assert "raise it, or lower minimumHealthyPercent" in shown["events"][0]["message"]
        lower = {"minimumHealthyPercent": 0}
        await it.aws("admin", "UpdateService", service=NAME, deploymentConfiguration=lower)
        await trio.sleep(10)
        assert it.shared.state.counts(CLUSTER, started_by=good).running == 1


@pytest.mark.parametrize(
    ("name", "maximum", "baking", "afterwards"),
    [
        (NAME, {"tasks": 5}, 4, 5),
        long(NAME, {"cpu": 80}, 3, 4),
        long("data-other", {"tasks": 5}, 2, 3),
        ("data-other", {"cpu": 80}, 3, 4),
    ],
)
async def test_scaling_leaves_the_quota_that_a_rollback_needs(
    tmp_path, autojump_clock, name, maximum, baking, afterwards
):
    async with site(tmp_path, schedulers=1) as it:
        await it.shared.define("data-big", "data", {"cpu": 20})
        await it.shared.define("data-small", "data", {"cpu": 10})
        await it.shared.quota("data", maximum=maximum)
        await it.aws("data", "UpdateService", service=NAME, taskDefinition="data-big", desiredCount=2)
        other = {"serviceName": "data-other", "taskDefinition": "data-small", "desiredCount": 0}
        await it.aws("data", "CreateService", **other)
        await it.aws("admin", "cloudwatch:PutMetricAlarm", AlarmName="high", **SIMPLE)
        good = await it.release(taskDefinition="data-small")
        await it.publish(9)
        await it.autoscale(name=name, maximum=9, metric="data/Work")
        assert await it.after(15, name) == baking
        activity = scaled(it.shared.state, CLUSTER, name).status.activities[0]
        assert f"room for a rollback of {NAME}" in activity.cause
        await it.alarm()
        assert await it.after(30, name) == afterwards
        assert [each.id for each in it.shared.state.service(CLUSTER, NAME).service.deployments] == [good]


async def test_a_scale_in_frees_a_deployment_that_ran_out_of_quota_halfway(tmp_path, autojump_clock):
    async with site(tmp_path, count=3, schedulers=1) as it:
        await it.shared.quota("data", maximum={"tasks": 4})
        await trio.sleep(5)
        await it.aws("data", "UpdateService", service=NAME, forceNewDeployment=True)
        await trio.sleep(0.5)
        await it.shared.quota("data", maximum={"tasks": 3})
        await trio.sleep(10)
        await it.autoscale(maximum=9, metric="data/Work", scale_in_after_s=0)
        await it.publish(2)
        assert await it.after(20) == 2
        assert len(it.shared.state.service(CLUSTER, NAME).service.deployments) == 1


async def test_a_new_api_process_ends_no_bake_time_before_it_knows_the_queue(tmp_path, autojump_clock):
    async with site(tmp_path, count=1, schedulers=1) as it, trio.open_nursery() as nursery:
        await accept(it.shared.here, "alarm-metrics")
        alarm = SIMPLE | {"Namespace": "AWS/SQS", "EvaluationPeriods": 3}
        await it.aws("admin", "cloudwatch:PutMetricAlarm", AlarmName="high", **alarm)
        await it.release()
        await trio.sleep(60)
        evaluator = AlarmController(lambda: nullcontext(Reader([Gauges()])))
        nursery.start_soon(run_controllers, it.shared.here.journal, [evaluator])
        await trio.sleep(25)
        assert "until the alarm high is evaluated" in (await it.shown())["events"][0]["message"]
        await trio.sleep(30)
        assert "steady state" in (await it.shown())["events"][0]["message"]
        nursery.cancel_scope.cancel()


async def test_a_deployment_bakes_until_its_alarm_is_evaluated_completely(tmp_path, autojump_clock):
    async with site(tmp_path, count=1, schedulers=1) as it, trio.open_nursery() as nursery:
        await it.aws("admin", "cloudwatch:PutMetricAlarm", AlarmName="high", **SIMPLE)
        await it.release()
        await trio.sleep(45)
        source = Gauges()
        source.complete = False
        evaluator = AlarmController(lambda: nullcontext(Reader([source])))
        nursery.start_soon(run_controllers, it.shared.here.journal, [evaluator])
        await trio.sleep(20)
        assert "until the alarm high is evaluated" in (await it.shown())["events"][0]["message"]
        source.complete = True
        await trio.sleep(15)
        assert "steady state" in (await it.shown())["events"][0]["message"]
        nursery.cancel_scope.cancel()
