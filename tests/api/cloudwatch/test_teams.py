"""Teams' metrics in a shared cluster with agents and a scheduler, on virtual time."""

import json

import pytest
import trio
from botocore.awsrequest import AWSRequest

from synod.api.cloudwatch import SERVICE
from synod.cli.alarm import _cells
from tests.agent.world import CLUSTER
from tests.support.api.callers import call_of, signed_by
from tests.support.api.tenants import Refused, read, shared_cluster
from tests.support.api.unenforced import accept

INSIGHTS = "ECS/ContainerInsights"
ONE = [{"MetricName": "m", "Value": 1}]


def metric(namespace, name, **dimensions):
    listed = [{"Name": key, "Value": value} for key, value in dimensions.items()]
    return {"Namespace": namespace, "MetricName": name, "Dimensions": listed}


def tasks(name="RunningTaskCount"):
    return metric(INSIGHTS, name, ClusterName=CLUSTER, ServiceName="data")


@pytest.mark.slow
async def test_a_team_scales_by_its_backlog_for_each_running_task(tmp_path, autojump_clock):
    async def counts(caller, name):
        asked = {"StartTime": 0, "EndTime": 3_600, "Period": 5, "Statistics": ["Sum"], **tasks(name)}
        found = await it.aws(caller, "cloudwatch:GetMetricStatistics", **asked)
        return list(dict.fromkeys(point["Sum"] for point in found["Datapoints"]))

    async def track(expression):
        backlog = metric("AWS/SQS", "ApproximateNumberOfMessagesVisible", QueueName="data")
        queries = [
            {"Id": "m1", "MetricStat": {"Metric": backlog, "Stat": "Sum"}, "ReturnData": False},
            {"Id": "m2", "MetricStat": {"Metric": tasks(), "Stat": "Average"}, "ReturnData": False},
            {"Id": "e1", "Expression": expression},
        ]
        tracking = {"TargetValue": 2, "CustomizedMetricSpecification": {"Metrics": queries}}
        await scaling("PutScalingPolicy", PolicyName="p", TargetTrackingScalingPolicyConfiguration=tracking)

    async def scaling(operation, **params):
        params |= {"ResourceId": f"service/{CLUSTER}/data", "ScalableDimension": "ecs:service:DesiredCount"}
        await it.aws("data", f"application-autoscaling:{operation}", ServiceNamespace="ecs", **params)

    async with shared_cluster(tmp_path, agents="a") as it:
        await it.aws("data", "CreateService", serviceName="data", taskDefinition="data-f", desiredCount=1)
        url = (await it.aws("data", "sqs:CreateQueue", QueueName="data"))["QueueUrl"]
        for _ in range(6):
            await it.aws("data", "sqs:SendMessage", QueueUrl=url, MessageBody="x")
        await scaling("RegisterScalableTarget", MinCapacity=1, MaxCapacity=9)
        with pytest.raises(Refused, match="operations and ids"):
            await track("m1" + "/m2" * 600)
        await track("m1 / m2")
        await trio.sleep(260)
        assert await counts("data", "RunningTaskCount") == [1, 3]
        await scaling("DeregisterScalableTarget")
        await it.aws("data", "UpdateService", service="data", desiredCount=0)
        await trio.sleep(15)
        assert await counts("data", "RunningTaskCount") == [1, 3, 0]
        assert await counts("data", "PendingTaskCount") == [0]
        with pytest.raises(Refused, match="is not authorized"):
            await counts("zebra", "RunningTaskCount")
        with pytest.raises(Refused, match="is reserved"):
            await it.aws("admin", "cloudwatch:PutMetricData", Namespace=INSIGHTS, MetricData=ONE)


async def test_a_new_metric_is_committed_in_the_name_of_who_put_it(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        for team in ("data", "zebra"):
            await it.aws(team, "cloudwatch:PutMetricData", Namespace=team, MetricData=ONE)
        async with it.here.journal.tail(0) as tail:
            async for message in tail:
                if labels := [each.label for each in message.commits if "metrics of zebra" in each.label]:
                    break
        assert labels == ["zebra: new metrics of zebra"]


async def test_an_alarm_that_cannot_work_now_or_ever_is_warned_of(tmp_path, autojump_clock):
    rule = {"Statistic": "Sum", "Period": 60, "EvaluationPeriods": 1, "Threshold": 1}
    rule |= {"AlarmName": "a", "ComparisonOperator": "GreaterThanThreshold"}
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.run("data", "data-f")  # on an agent without a history
        await accept(it.here, "alarm-metrics")
        for of, why, is_never in (
            (metric("AWS/ApplicationELB", "HTTPCode_Target_5xx_Count"), "HTTPCode_Target_5XX_Count", True),
            (metric("AWS/ECS", "CPUUtilization", ServiceName="a"), "ClusterName and ServiceName", True),
            (metric("AWS/警", "m"), "there is no namespace", True),
            (metric("AWS/ECS", "CPUUtilization", ClusterName=CLUSTER), "may be out of date", False),
        ):
            reply = await it.app.respond(call_of("admin", SERVICE, "PutMetricAlarm", rule | of))
            assert ("will never have data" in str(reply.headers)) is is_never
            request = AWSRequest("GET", "http://api.example/_synod/commands/synod/ListAlarms")
            assert why in await read(await it.app.respond(signed_by("admin", "synod", request)))
        with pytest.raises(Refused, match="includes every team's"):
            await it.command("data", "GetUsage", view="machines")


async def test_a_team_lists_only_its_own_composite_alarms_and_filters(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        for team in ("data", "zebra"):
            await it.aws(team, "cloudwatch:PutCompositeAlarm", AlarmName=team, AlarmRule="NOT\n TRUE")
            await it.aws(team, "logs:CreateLogGroup", logGroupName=team)
            own = [{"metricNamespace": team, "metricName": "m", "metricValue": "1"}]
            params = {"filterName": "f", "filterPattern": "", "metricTransformations": own}
            await it.aws(team, "logs:PutMetricFilter", logGroupName=team, **params)
        request = AWSRequest("GET", "http://api.example/_synod/commands/synod/ListAlarms")
        reply = await read(await it.app.respond(signed_by("data", "synod", request)))
        [row] = json.loads(reply.splitlines()[-1])["result"]["alarms"]
        assert row["name"] == "data" and "NOT TRUE" in _cells(row)
        [shown] = (await it.aws("data", "logs:DescribeMetricFilters"))["metricFilters"]
        assert shown["logGroupName"] == "data"
