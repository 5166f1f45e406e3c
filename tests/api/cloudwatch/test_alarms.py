"""Alarms in API processes on a real node, on virtual time."""

import json
import re
from contextlib import asynccontextmanager, nullcontext

import pytest
import trio
from botocore.awsrequest import AWSRequest

from cluster.alarms import alarms
from cluster.alarms.alarms import HISTORY_MAX, find, set_state
from cluster.measure.model import Point, Series, in_periods
from cluster.measure.reader import Reader
from cluster.records.alarms import AlarmState
from journal.client import OfferRejected
from journal.offers import prefix_range
from synod.api.cloudwatch.alarm_controller import INCOMPLETE, AlarmController
from synod.api.ecs.arns import EcsArns
from synod.api.stream.event import Type
from synod.api.stream.reading import read_after
from tests.agent.world import CLUSTER, world
from tests.api.virtual import Client, Failed, api_process
from tests.support.alarms import alarm
from tests.support.api.callers import arn, signed_by
from tests.support.api.tenants import Refused, read, shared_cluster
from tests.support.api.unenforced import accept
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

RULE = {"EvaluationPeriods": 1, "Threshold": 5.0, "ComparisonOperator": "GreaterThanThreshold"}
METRIC = {"Namespace": "shop", "MetricName": "errors", "Dimensions": [{"Name": "a", "Value": "b"}]}
SIMPLE = {**RULE, **METRIC, "Statistic": "Maximum", "Period": 10}
TOPIC = arn("sns", "pager")


def query(name):
    stat = {"Metric": {**METRIC, "MetricName": name}, "Period": 10, "Stat": "Sum"}
    return {"Id": name, "MetricStat": stat, "ReturnData": False}


RATE = {"Id": "rate", "Expression": "100 * errors / calls", "Label": "rate", "ReturnData": True}
MATH = {**RULE, "Metrics": [query("errors"), query("calls"), RATE]}


def math_with(**changed):
    return {**RULE, "Metrics": [query("errors"), query("calls"), RATE | changed]}


class Gauges:
    """A source whose metrics have had their present value every 10 s."""

    namespaces = ()

    def __init__(self):
        self.values, self.complete, self.hangs = {}, True, set()

    async def read(self, metric, start, end, period_s):
        if metric.name == "bug":
            raise ZeroDivisionError("planted")
        await trio.sleep(1e6 if metric.name in self.hangs else 0.1)
        times = range(int(start), int(end), 10) if metric.name in self.values else ()
        points = (Point.of(time, self.values[metric.name]) for time in times)
        return Series(in_periods(points, start, end, period_s), self.complete)


@asynccontextmanager
async def watched(path, *sources):
    """Yield a world and a client. Each source is that of one more copy of the controller."""
    async with world(path) as here, api_process(here) as app, trio.open_nursery() as nursery:
        await trio.sleep(20)  # until a period has passed since 1970
        for source in sources:
            controller = AlarmController(lambda source=source: nullcontext(Reader([source])))
            nursery.start_soon(run_controllers, here.journal, [controller])
        yield here, Client(app, "cloudwatch")
        nursery.cancel_scope.cancel()


async def states(call, after_s=0):
    await trio.sleep(after_s)
    return {it["AlarmName"]: it["StateValue"] for it in (await call("DescribeAlarms"))["MetricAlarms"]}


async def history(call, **params):
    items = (await call("DescribeAlarmHistory", ScanBy="TimestampAscending", **params))["AlarmHistoryItems"]
    return [item["HistorySummary"].removeprefix("Alarm updated from ") for item in items]


async def events_of(here, name):
    events, last = [], await here.journal.revision()
    async with read_after(here.journal, 0, EcsArns("us-east-1", "123456789012")) as reading:
        while reading.revision < last:
            events += [event for _, new in await reading.step() for event in new if event.type is Type.ALARM]
    return [json.loads(it.json) for it in events if it.resource == arn("cloudwatch", f"alarm:{name}")]


async def test_two_copies_follow_the_data_and_write_each_change_once_as_an_event(tmp_path, autojump_clock):
    gauges = Gauges()
    async with watched(tmp_path, gauges, gauges) as (here, call):
        await call("PutMetricAlarm", AlarmName="many", **SIMPLE)
        await call("PutMetricAlarm", AlarmName="rate", **MATH)
        assert set((await states(call, 20)).values()) == {"INSUFFICIENT_DATA"}
        gauges.values = {"errors": 6, "calls": 1_000}
        assert await states(call, 11) == {"many": "ALARM", "rate": "OK"}
        revision = await here.journal.revision()
        gauges.values["errors"] = 7
        await trio.sleep(40)
        assert await here.journal.revision() == revision, "an evaluation alone writes nothing"
        gauges.values = {"errors": 1, "calls": 10}
        assert await states(call, 11) == {"many": "OK", "rate": "ALARM"}
        assert await history(call, AlarmName="many") == [
            'Alarm "many" created',
            "INSUFFICIENT_DATA to ALARM",
            "ALARM to OK",
        ]
        await call("SetAlarmState", AlarmName="many", StateValue="ALARM", StateReason="a drill")
        assert (await states(call, 9))["many"] == "ALARM" and (await states(call, 12))["many"] == "OK"

        sent = await events_of(here, "many")
        assert {(it["source"], it["detail-type"]) for it in sent} == {
            ("aws.cloudwatch", "CloudWatch Alarm State Change")
        }
        assert [it["detail"]["state"]["value"] for it in sent] == ["ALARM", "OK", "ALARM", "OK"]
        assert sent[3]["detail"]["previousState"]["reason"] == "a drill"
        assert json.loads(sent[0]["detail"]["state"]["reasonData"])["recentDatapoints"] == [6]


async def test_a_new_process_does_not_take_its_short_history_of_a_queue_for_missing_data(
    tmp_path, autojump_clock
):
    async with watched(tmp_path, Gauges()) as (here, call):
        await accept(here, "alarm-metrics")
        rule = {**SIMPLE, "EvaluationPeriods": 3, "TreatMissingData": "breaching"}
        await call("PutMetricAlarm", AlarmName="own", **rule)
        await call("PutMetricAlarm", AlarmName="queue", **rule | {"Namespace": "AWS/SQS"})
        assert await states(call, 20) == {"own": "ALARM", "queue": "INSUFFICIENT_DATA"}
        assert await states(call, 30) == {"own": "ALARM", "queue": "ALARM"}


async def test_a_decision_does_not_outlive_what_it_was_made_from(tmp_path, autojump_clock):
    gauges = Gauges()
    gauges.values = {"errors": 1, "calls": 9}
    async with watched(tmp_path, gauges) as (here, call):
        await call("PutMetricAlarm", AlarmName="a", **SIMPLE | {"MetricName": "calls", "Threshold": 10})
        await trio.sleep(21)
        await call("PutMetricAlarm", AlarmName="a", **SIMPLE)
        assert await states(call, 11) == {"a": "OK"}
        assert await history(call, HistoryItemType="StateUpdate") == ["INSUFFICIENT_DATA to OK"]
        for operation, params in (
            ("SetAlarmState", {"AlarmName": "a", "StateValue": "ALARM", "StateReason": ""}),
            ("DeleteAlarms", {"AlarmNames": ["a"]}),
        ):
            late = set_state(find(await here.now(), "a"), AlarmState(), 0.0)
            await call(operation, **params)
            with pytest.raises(OfferRejected):
                await here.journal.offer(late)


async def test_a_silent_machine_clears_no_alarm_and_a_failing_read_delays_no_other(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr("synod.api.cloudwatch.alarm_rules.PATIENCE_S", 60)
    gauges = Gauges()
    gauges.values, gauges.hangs = {"errors": 9}, {"calls"}
    async with watched(tmp_path, gauges) as (_, call):
        await call("PutMetricAlarm", AlarmName="hung", TreatMissingData="breaching", **MATH)
        await call("PutMetricAlarm", AlarmName="many", **SIMPLE)
        await call("PutMetricAlarm", AlarmName="bug", **SIMPLE | {"MetricName": "bug"})
        expected = {"bug": "INSUFFICIENT_DATA", "hung": "INSUFFICIENT_DATA", "many": "ALARM"}
        assert await states(call, 1) == expected
        gauges.values, gauges.complete = {"errors": 1}, False
        assert await states(call, 50) == expected
        await trio.sleep(30)
        [many] = (await call("DescribeAlarms", AlarmNames=["many"]))["MetricAlarms"]
        assert many["StateValue"] == "INSUFFICIENT_DATA" and INCOMPLETE in many["StateReason"]
        gauges.complete = True
        assert (await states(call, 11))["many"] == "OK"


async def test_a_copy_that_cannot_read_leaves_the_state_to_one_that_can(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr("synod.api.cloudwatch.alarm_rules.PATIENCE_S", 20)
    seeing, blind = Gauges(), Gauges()
    seeing.values, blind.complete = {"errors": 1}, False
    async with watched(tmp_path, seeing, blind) as (_, call):
        await call("PutMetricAlarm", AlarmName="警" * 255, **SIMPLE)
        await trio.sleep(80)
        assert await history(call, HistoryItemType="StateUpdate") == ["INSUFFICIENT_DATA to OK"]


async def test_an_incomplete_reading_holds_an_alarm_for_as_long_as_it_proves_it(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr("synod.api.cloudwatch.alarm_rules.PATIENCE_S", 20)
    gauges = Gauges()
    gauges.values, gauges.complete = {"errors": 9}, False
    async with watched(tmp_path, gauges) as (_, call):
        await call("PutMetricAlarm", AlarmName="a", **SIMPLE)
        assert await states(call, 40) == {"a": "ALARM"}
        gauges.values = {"errors": 1}
        assert await states(call, 40) == {"a": "INSUFFICIENT_DATA"}


async def test_a_teams_alarm_does_not_wait_for_all_of_anothers(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.api.cloudwatch.alarm_controller.READS_AT_ONCE", 1)
    monkeypatch.setattr("synod.api.cloudwatch.alarm_controller.READ_TIMEOUT_S", 2)
    gauges = Gauges()
    gauges.values, gauges.hangs = {"errors": 9}, {"calls"}
    async with watched(tmp_path, gauges) as (here, call):
        for number in range(10):
            await call("PutMetricAlarm", AlarmName=f"slow-{number}", **MATH)
        await here.journal.offer(alarms.put(None, alarm("web", period_s=10, team="web")))
        assert (await states(call, 5))["web"] == "ALARM"


async def test_what_is_put_is_described_filtered_tagged_and_deleted(tmp_path, autojump_clock):
    async def names(operation="DescribeAlarms", **params):
        return [it["AlarmName"] for it in (await call(operation, **params))["MetricAlarms"]]

    async with watched(tmp_path) as (here, call):
        await accept(here, "alarm-actions")
        more = {"AlarmDescription": "", "DatapointsToAlarm": 1, "TreatMissingData": "ignore", "Unit": "Count"}
        given = {
            "a/é: b": {**SIMPLE, **more, "AlarmActions": [TOPIC]},
            "b": {**MATH, "ActionsEnabled": False},
        }
        for name, params in given.items():
            await call("PutMetricAlarm", AlarmName=name, Tags=[{"Key": "k", "Value": "v"}], **params)
            [shown] = (await call("DescribeAlarms", AlarmNames=[name]))["MetricAlarms"]
            assert shown.items() > params.items()
        assert "Period" not in shown and "DatapointsToAlarm" not in shown

        await call("SetAlarmState", AlarmName="b", StateValue="ALARM", StateReason="a drill")
        await call("PutMetricAlarm", AlarmName="b", Tags=[{"Key": "not", "Value": "taken"}], **MATH)
        assert await names(StateValue="ALARM") == await names(AlarmNamePrefix="b") == ["b"]
        assert await names(ActionPrefix="arn:aws:sns") == await names("DescribeAlarmsForMetric", **METRIC)
        assert await names("DescribeAlarmsForMetric", **METRIC, Period=10) == ["a/é: b"]
        assert await names("DescribeAlarmsForMetric", **METRIC, Statistic="Sum") == []
        assert await names(AlarmTypes=["CompositeAlarm"]) == await names(ParentsOfAlarmName="b") == []
        assert await names(NextToken=(await call("DescribeAlarms", MaxRecords=1))["NextToken"]) == ["b"]

        await call("DisableAlarmActions", AlarmNames=["b", "none"])
        assert [it["ActionsEnabled"] for it in (await call("DescribeAlarms"))["MetricAlarms"]] == [
            True,
            False,
        ]
        resource = {"ResourceARN": shown["AlarmArn"]}
        await call("TagResource", Tags=[{"Key": "l", "Value": "w"}], **resource)
        await call("UntagResource", TagKeys=["k"], **resource)
        assert await call("ListTagsForResource", **resource) == {"Tags": [{"Key": "l", "Value": "w"}]}

        assert await history(call, HistoryItemType="StateUpdate") == ["INSUFFICIENT_DATA to ALARM"]
        for number in range(HISTORY_MAX):
            await call("SetAlarmState", AlarmName="b", StateValue=("OK", "ALARM")[number % 2], StateReason="")
        assert await history(call, AlarmName="b") == ["ALARM to OK", "OK to ALARM"] * (HISTORY_MAX // 2)
        await call("DeleteAlarms", AlarmNames=[*given, "none"])
        assert not (await here.journal.scan(*prefix_range(b"alarm"))).items
        with pytest.raises(Failed, match="ResourceNotFoundException"):
            await call("ListTagsForResource", **resource)


async def test_what_cannot_work_is_refused(tmp_path, autojump_clock, monkeypatch):
    policy = arn("autoscaling", "scalingPolicy:1:resource/ecs/service/c/web:policyName/up")
    async with watched(tmp_path) as (_, call):
        for params, why in (
            ({**SIMPLE, "Period": 5}, "at least 10 seconds"),
            ({**SIMPLE, "Period": 45}, "multiple of 60"),
            ({**SIMPLE, "EvaluationPeriods": 361}, "at most 3600 seconds"),
            ({**SIMPLE, "DatapointsToAlarm": 2}, "DatapointsToAlarm must be"),
            ({**SIMPLE, "TreatMissingData": "zero"}, "expected one of missing"),
            ({**SIMPLE, "ExtendedStatistic": "p99"}, "percentiles"),
            ({**SIMPLE, "ComparisonOperator": "LessThanLowerThreshold"}, "anomaly detection"),
            ({**SIMPLE, "AlarmActions": ["arn:aws:automate:us-east-1:ec2:stop"]}, "is not supported"),
            ({**SIMPLE, "OKActions": [policy]}, "has no step scaling policy up"),
            ({**SIMPLE, "EvaluationInterval": 10}, "EvaluationInterval is not supported"),
            ({**SIMPLE, "Namespace": "AWS/ECS", "EvaluationPeriods": 100}, "one value for 60 seconds"),
            ({**SIMPLE, "Namespace": "AWS/SQS", "Period": 3600, "EvaluationPeriods": 25}, "at most 86400"),
            (math_with(Label="x" * 20_000), "at most 16384 bytes"),
            (math_with(Expression="calls" + "+1" * 99) | {"EvaluationPeriods": 360}, "at most 9 operations"),
            ({**RULE, **METRIC}, "Statistic is required"),
            ({**MATH, "Period": 10}, "cannot be given together"),
            ({**RULE, "Metrics": [query("errors")]}, "exactly one"),
        ):
            with pytest.raises(Failed, match=f"ValidationError: .*{why}"):
                await call("PutMetricAlarm", AlarmName="a", **params)
        with pytest.raises(Failed, match="ResourceNotFound: "):
            await call("SetAlarmState", AlarmName="a", StateValue="OK", StateReason="")
        monkeypatch.setattr("synod.api.cloudwatch.alarms.ALARMS_MAX", 1)
        await call("PutMetricAlarm", AlarmName="a", **SIMPLE)
        await call("PutMetricAlarm", AlarmName="a", **MATH)
        with pytest.raises(Failed, match="LimitExceeded"):
            await call("PutMetricAlarm", AlarmName="b", **SIMPLE)
        with pytest.raises(Failed, match="InvalidFormat"):
            await call("SetAlarmState", AlarmName="a", StateValue="OK", StateReason="", StateReasonData="{")


async def test_a_tenant_reaches_only_its_own_alarms_targets_and_policies(tmp_path, autojump_clock):
    def target(service):
        named = {
            "ResourceId": f"service/{CLUSTER}/{service}",
            "ScalableDimension": "ecs:service:DesiredCount",
        }
        return {"ServiceNamespace": "ecs", **named}

    async def scaling(caller, operation, **params):
        return await it.aws(caller, f"application-autoscaling:{operation}", **params)

    async def got(path):
        request = AWSRequest("GET", f"http://api.example/_synod/{path}")
        return await read(await it.app.respond(signed_by("data", "synod", request)))

    async def put_alarm(caller, name, namespace, **more):
        await it.aws(
            caller, "cloudwatch:PutMetricAlarm", AlarmName=name, **SIMPLE | {"Namespace": namespace}, **more
        )

    steps = {
        "AdjustmentType": "ExactCapacity",
        "StepAdjustments": [{"MetricIntervalLowerBound": 0, "ScalingAdjustment": 1}],
    }
    async with shared_cluster(tmp_path, schedulers=0) as it:
        policies, targets, bounds = {}, {}, {"MinCapacity": 0, "MaxCapacity": 1}
        for team in ("data", "zebra"):
            await it.aws(team, "CreateService", serviceName=team, taskDefinition=f"{team}-f", desiredCount=0)
            targets[team] = await scaling(team, "RegisterScalableTarget", **target(team), **bounds)
            put = {**target(team), "PolicyName": "up", "StepScalingPolicyConfiguration": steps}
            policies[team] = (await scaling(team, "PutScalingPolicy", **put))["PolicyARN"]
            await put_alarm(team, team, team, AlarmActions=[policies[team]])
            await it.aws(team, "cloudwatch:SetAlarmState", AlarmName=team, StateValue="OK", StateReason="")
        tags = [{"key": "synod:team", "value": "data"}]
        await it.aws(
            "admin",
            "CreateService",
            serviceName="data-ops",
            taskDefinition="data-f",
            desiredCount=0,
            tags=tags,
        )

        for listing in (
            await scaling("data", "DescribeScalableTargets", ServiceNamespace="ecs"),
            await scaling("data", "DescribeScalingPolicies", ServiceNamespace="ecs"),
            await it.aws("data", "cloudwatch:DescribeAlarms"),
            await it.aws("data", "cloudwatch:DescribeAlarmHistory"),
            await got("commands/synod/ListAlarms"),
            await got("events?after=0&follow=false&type=alarm"),
        ):
            assert re.search(r"[:/\"]data\b", json.dumps(listing)) and "zebra" not in json.dumps(listing)

        theirs = {"Namespace": "zebra", "MetricName": "m", "Statistic": "Sum"}
        tracking = {
            "TargetTrackingScalingPolicyConfiguration": {
                "TargetValue": 1,
                "CustomizedMetricSpecification": theirs,
            }
        }
        watching = {"alarms": {"alarmNames": ["zebra"], "enable": True, "rollback": True}}
        for attempt in (
            put_alarm("data", "zebra-x", "data"),
            put_alarm("data", "data-x", "zebra"),
            put_alarm("data", "data-x", "data", OKActions=[policies["zebra"]]),
            it.aws("data", "cloudwatch:DeleteAlarms", AlarmNames=["data", "zebra"]),
            it.aws("data", "UpdateService", service="data", deploymentConfiguration=watching),
            scaling("data", "DeregisterScalableTarget", **target("zebra")),
            scaling("data", "ListTagsForResource", ResourceARN=targets["zebra"]["ScalableTargetARN"]),
            scaling("data", "PutScalingPolicy", PolicyName="spy", **target("data"), **tracking),
        ):
            with pytest.raises(Refused, match="is not authorized"):
                await attempt
        with pytest.raises(Refused, match="is not confined"):
            await scaling("data", "RegisterScalableTarget", **target("data-ops"), **bounds)
        with pytest.raises(Refused, match="is not confined"):
            await put_alarm(
                "data", "data-x", "data", OKActions=[policies["data"].replace("/data:", "/data-ops:")]
            )

        await scaling("admin", "RegisterScalableTarget", **target("data-ops"), **bounds)
        unconfined = (await scaling("admin", "PutScalingPolicy", **put | target("data-ops")))["PolicyARN"]
        for policy, why in ((unconfined, "is not confined"), (policies["zebra"], "is not authorized")):
            await put_alarm("admin", "data-high", "data", AlarmActions=[policy], ActionsEnabled=False)
            with pytest.raises(Refused, match=why):
                await it.aws("data", "cloudwatch:EnableAlarmActions", AlarmNames=["data-high"])
            with pytest.raises(Refused, match=why):
                await it.aws(
                    "data",
                    "cloudwatch:SetAlarmState",
                    AlarmName="data-high",
                    StateValue="ALARM",
                    StateReason="",
                )
