"""Application Auto Scaling with boto3, against real processes."""

from contextlib import closing
from datetime import UTC, datetime

import boto3
import pytest
from botocore.exceptions import ClientError

from cluster.records.scaling import Measure, Tracking
from synod.api.autoscaling import tracking
from tests.api.world import KEYS, define
from tests.support.api.unenforced import accept_in
from tests.support.waiting import until

CLUSTER = "scaled"
STEPS, TRACKING = "StepScalingPolicyConfiguration", "TargetTrackingScalingPolicyConfiguration"
METRIC = {"Namespace": "shop", "MetricName": "load", "Dimensions": [{"Name": "a", "Value": "b"}]}
UP = {
    "AdjustmentType": "PercentChangeInCapacity",
    "StepAdjustments": [
        {"MetricIntervalLowerBound": 0.0, "MetricIntervalUpperBound": 10.0, "ScalingAdjustment": 10},
        {"MetricIntervalLowerBound": 10.0, "ScalingAdjustment": 30},
    ],
    "MinAdjustmentMagnitude": 2,
    "Cooldown": 0,
    "MetricAggregationType": "Maximum",
}


def client(served, service):
    url = f"http://{served.endpoints[1]}"
    return closing(boto3.client(service, endpoint_url=url, region_name="us-east-1", **KEYS))


@pytest.fixture(scope="module")
def scaling(served, ecs):
    """In a cluster without instances."""
    ecs.create_cluster(clusterName=CLUSTER)
    define(ecs, CLUSTER)
    with client(served, "application-autoscaling") as made:
        yield made


@pytest.fixture
def target(ecs, scaling, request):
    """The parameters that name a registered target."""
    name = request.node.name[:40]
    ecs.create_service(cluster=CLUSTER, serviceName=name, taskDefinition=CLUSTER, desiredCount=0)
    named = {"ResourceId": f"service/{CLUSTER}/{name}", "ScalableDimension": "ecs:service:DesiredCount"}
    scaling.register_scalable_target(
        ServiceNamespace="ecs", **named, MinCapacity=0, MaxCapacity=4, Tags={"a": "b"}
    )
    yield {"ServiceNamespace": "ecs", **named}
    ecs.delete_service(cluster=CLUSTER, service=name, force=True)


def refusal(call, **params):
    with pytest.raises(ClientError) as raised:
        call(**params)
    return "{Code}: {Message}".format(**raised.value.response["Error"])


def predefined(kind, **more):
    return {"TargetValue": 30.0, "PredefinedMetricSpecification": {"PredefinedMetricType": kind, **more}}


def test_a_target_is_changed_tagged_and_deregistered(scaling, target):
    def described():
        found = scaling.describe_scalable_targets(ServiceNamespace="ecs", ResourceIds=[target["ResourceId"]])
        return found["ScalableTargets"]

    scaling.register_scalable_target(**target, SuspendedState={"DynamicScalingInSuspended": True})
    resource = {"ResourceARN": scaling.register_scalable_target(**target, MaxCapacity=9)["ScalableTargetARN"]}
    [shown] = described()
    assert shown.items() > {**target, "MinCapacity": 0, "MaxCapacity": 9}.items()
    assert [name for name, it in shown["SuspendedState"].items() if it] == ["DynamicScalingInSuspended"]
    assert shown["ScalableTargetARN"] == resource["ResourceARN"]
    assert scaling.describe_scalable_targets(ServiceNamespace="dynamodb")["ScalableTargets"] == []
    scaling.tag_resource(**resource, Tags={"c": "d", "e": "f"})
    scaling.untag_resource(**resource, TagKeys=["e"])
    assert scaling.list_tags_for_resource(**resource)["Tags"] == {"a": "b", "c": "d"}
    for params, why in (
        ({"MinCapacity": 10}, "above the maximum"),
        ({"ResourceId": f"service/{CLUSTER}/none"}, "doesn't exist"),
        ({"ResourceId": "web"}, "service/CLUSTER/SERVICE"),
        ({"ServiceNamespace": "dynamodb"}, "Only the namespace ecs"),
    ):
        said = refusal(scaling.register_scalable_target, **target | params)
        assert said.startswith("ValidationException") and why in said

    scaling.put_scaling_policy(**target, PolicyName="up", **{STEPS: UP})
    scaling.deregister_scalable_target(**target)
    assert described() == []
    assert refusal(scaling.deregister_scalable_target, **target).startswith("ObjectNotFoundException")
    assert refusal(scaling.list_tags_for_resource, **resource).startswith("ResourceNotFoundException")
    assert "needs MinCapacity and MaxCapacity" in refusal(scaling.register_scalable_target, **target)
    scaling.register_scalable_target(**target, MinCapacity=0, MaxCapacity=1)
    assert scaling.describe_scaling_policies(**target)["ScalingPolicies"] == []


def test_policies_are_described_as_they_were_put(served, scaling, target):
    accept_in(served.cluster, "unknown-target-groups")
    stat = {"Id": "m", "MetricStat": {"Metric": METRIC, "Stat": "Sum"}, "ReturnData": False}
    math = {"Metrics": [stat, {"Id": "e", "Expression": "m / 2", "Label": "half"}]}
    tracked = {
        "cpu": {
            **predefined("ECSServiceAverageCPUUtilization"),
            "ScaleInCooldown": 0,
            "DisableScaleIn": False,
        },
        "math": {"TargetValue": 1.5, "CustomizedMetricSpecification": math},
        "memory": predefined("ECSServiceAverageMemoryUtilizationHighResolution"),
        "own": {
            "TargetValue": 2.0,
            "CustomizedMetricSpecification": {**METRIC, "Statistic": "Sum", "Unit": "Count"},
        },
        "requests": predefined("ALBRequestCountPerTarget", ResourceLabel="app/lb/1/targetgroup/web/2"),
    }
    given = [
        {"PolicyName": name, "PolicyType": "TargetTrackingScaling", TRACKING: it}
        for name, it in tracked.items()
    ]
    given.append({"PolicyName": "up", "PolicyType": "StepScaling", STEPS: UP})
    arns = [scaling.put_scaling_policy(**target, **it)["PolicyARN"] for it in given * 2]
    pages = scaling.get_paginator("describe_scaling_policies").paginate(
        **target, PaginationConfig={"PageSize": 4}
    )
    for shown, put, arn in zip(pages.search("ScalingPolicies"), given, arns[:6], strict=True):
        assert shown.items() > {**put, **target, "PolicyARN": arn, "Alarms": []}.items()

    answer = scaling.put_scaling_policy(**target, **given[-2])
    assert "no such target group" in answer["ResponseMetadata"]["HTTPHeaders"]["x-synod-warnings"]

    gap = [UP["StepAdjustments"][0], {"MetricIntervalLowerBound": 11, "ScalingAdjustment": 1}]
    for params, why in (
        ({STEPS: {**UP, "StepAdjustments": gap}}, "gaps"),
        ({STEPS: {**UP, "Cooldown": -1}}, "cooldown"),
        ({STEPS: UP, "PolicyType": "TargetTrackingScaling"}, f"needs a {TRACKING}"),
        ({"PolicyType": "PredictiveScaling"}, "not supported"),
        ({TRACKING: {"TargetValue": 1}}, "needs either"),
        ({TRACKING: {**tracked["cpu"], "TargetValue": 0}}, "target value"),
        ({TRACKING: predefined("RDSReaderAverageCPUUtilization")}, "not one of ECS"),
        ({TRACKING: predefined("ALBRequestCountPerTarget", ResourceLabel="web")}, "app/NAME/ID"),
        ({TRACKING: {"TargetValue": 1, "CustomizedMetricSpecification": {"Metrics": [stat]}}}, "Exactly one"),
        (
            {TRACKING: {"TargetValue": 1, "CustomizedMetricSpecification": {"Statistic": "Sum"}}},
            "is required",
        ),
    ):
        said = refusal(scaling.put_scaling_policy, **target, PolicyName="bad", **params)
        assert said.startswith("ValidationException") and why in said
    scaling.delete_scaling_policy(**target, PolicyName="cpu")
    assert len(scaling.describe_scaling_policies(**target, PolicyNames=["cpu", "up"])["ScalingPolicies"]) == 1
    assert refusal(scaling.delete_scaling_policy, **target, PolicyName="cpu").startswith("ObjectNotFound")


def test_a_policy_of_the_command_line_keeps_its_meaning_when_it_is_described_edited_and_put():
    old = Tracking(measure=Measure.QUEUE, queue="work", target=10, scale_in_after_s=30)
    edited = tracking.shown(old) | {"TargetValue": 5}
    assert tracking.read(edited, old) == Tracking(
        measure=Measure.QUEUE, queue="work", target=5, scale_in_after_s=30
    )
    assert tracking.read(edited).measure is Measure.AVERAGE


def test_an_update_of_a_scheduled_action_erases_only_its_start_and_end(scaling, target):
    named = {**target, "ScheduledActionName": "night"}
    kept = {
        "Schedule": "cron(0 3 * * ? *)",
        "Timezone": "Asia/Tokyo",
        "ScalableTargetAction": {"MaxCapacity": 1},
    }
    times = {"StartTime": datetime(2090, 1, 1, tzinfo=UTC), "EndTime": datetime(2091, 1, 1, tzinfo=UTC)}
    scaling.put_scheduled_action(**named, **kept, **times)
    [shown] = scaling.describe_scheduled_actions(**target)["ScheduledActions"]
    assert shown.items() > {**named, **kept, **times}.items()
    scaling.put_scheduled_action(**named)
    [updated] = scaling.describe_scheduled_actions(**target, ScheduledActionNames=["night"])[
        "ScheduledActions"
    ]
    assert updated == {name: it for name, it in shown.items() if name not in times}
    for params, why in (
        ({"Schedule": "cron(0 25 * * ? *)"}, "Invalid schedule"),
        ({"Timezone": "Mars"}, "unknown time zone"),
        ({"ScalableTargetAction": {}}, "must set"),
        ({"StartTime": times["EndTime"], "EndTime": times["StartTime"]}, "must be after"),
        ({"ScheduledActionName": "new"}, "needs a Schedule"),
    ):
        assert why in refusal(scaling.put_scheduled_action, **named | params)
    answer = scaling.put_scheduled_action(**named, Schedule="at(2020-01-01T00:00:00)")
    assert "never due" in answer["ResponseMetadata"]["HTTPHeaders"]["x-synod-warnings"]
    scaling.delete_scheduled_action(**named)
    assert refusal(scaling.delete_scheduled_action, **named).startswith("ObjectNotFound")


def test_a_metric_drives_an_alarm_that_drives_a_step_policy(served, ecs, scaling, target):
    def activities():
        return scaling.describe_scaling_activities(**target)["ScalingActivities"]

    exact = {
        "AdjustmentType": "ExactCapacity",
        "StepAdjustments": [{"MetricIntervalLowerBound": 0, "ScalingAdjustment": 3}],
    }
    policy = scaling.put_scaling_policy(**target, PolicyName="up", **{STEPS: exact})["PolicyARN"]
    with client(served, "cloudwatch") as cloudwatch:
        now = datetime.now(UTC).timestamp()
        data = [{"MetricName": "load", "Value": 9, "Timestamp": now - age} for age in range(0, 140, 10)]
        cloudwatch.put_metric_data(Namespace="stepped", MetricData=data)
        cloudwatch.put_metric_alarm(
            AlarmName="stepped",
            Namespace="stepped",
            MetricName="load",
            Statistic="Average",
            Period=60,
            EvaluationPeriods=1,
            Threshold=5,
            ComparisonOperator="GreaterThanThreshold",
            AlarmActions=[policy],
        )
        until(activities)
        [shown] = scaling.describe_scaling_policies(**target)["ScalingPolicies"]
        cloudwatch.delete_alarms(AlarmNames=["stepped"])
    assert [alarm["AlarmName"] for alarm in shown["Alarms"]] == ["stepped"]
    [activity] = activities()
    assert (activity["Description"], activity["StatusCode"]) == ("Setting desired count to 3.", "InProgress")
    assert "stepped" in activity["Cause"]
    [service] = ecs.describe_services(cluster=CLUSTER, services=[target["ResourceId"].split("/")[2]])[
        "services"
    ]
    assert service["desiredCount"] == 3
