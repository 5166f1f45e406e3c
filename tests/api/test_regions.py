"""What one region's callers set up works for those of another, and for the cluster's own events."""

import json
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from cluster.messages.records import Queue, queue_key
from cluster.records.events import Rule, rule_key
from synod.api.auth.policy.builtin import allow
from synod.api.events.dispatcher import Dispatcher, background
from tests.agent.world import memory_runtime, world
from tests.api.virtual import Client, Failed, api_process, call_with
from tests.support.api.served import served
from tests.support.api.unenforced import accept
from tests.support.controllers import run_controllers

EU, US = "eu-west-1", "us-east-1"


def arn(service, resource, region=EU):
    return f"arn:aws:{service}:{region}:123456789012:{resource}"


CLUSTER, QUEUE = arn("ecs", "cluster/default"), arn("sqs", "q")


class Site:
    def __init__(self, inner, app):
        self.world, self.app = inner, app
        self.eu, self.us = partial(self.call, EU), partial(self.call, US)

    async def call(self, region, action, **params):
        service, operation = action.split(":")
        return await Client(self.app, service, region=region)(operation, **params)

    async def rule(self, target=None, **params):
        await self.eu("events:PutRule", Name="r", **params)
        await self.eu("events:PutTargets", Rule="r", Targets=[{"Id": "t", "Arn": QUEUE, **(target or {})}])

    async def run_task(self, **params):
        await self.world.start_agent(memory_runtime())
        await self.world.until_connected()
        await self.world.define()
        await self.us("ecs:RunTask", taskDefinition="f", **params)

    async def delivered(self):
        received = await self.us("sqs:ReceiveMessage", QueueUrl="q", WaitTimeSeconds=5)
        return next((json.loads(it["Body"]) for it in received.get("Messages", ())), {})

    async def rewrite(self, kind, key, **members):
        record = kind.unpack((await self.world.journal.get(key)).value)
        await self.world.journal.put(key, kind.from_map(record.to_map() | members).pack())


@asynccontextmanager
async def site(path):
    async with world(path) as inner, api_process(inner) as app, trio.open_nursery() as nursery:
        nursery.start_soon(Dispatcher(app.api).run)
        here = Site(inner, app)
        await here.eu("sqs:CreateQueue", QueueName="q")
        yield here
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pattern", "region"),
    [
        ({"source": ["aws.ecs"]}, EU),
        ({"region": [US, EU], "detail": {"clusterArn": [CLUSTER]}}, EU),
        ({"resources": [{"prefix": "arn:aws:ecs:eu-"}]}, EU),
        ({"detail": {"containers": {"taskArn": [{"wildcard": f"*:{EU}:*/default/*"}]}}}, EU),
        ({"detail": {"clusterArn": [{"anything-but": CLUSTER}]}}, None),
        ({"detail": {"clusterArn": [CLUSTER.replace(EU, US)]}}, US),
        ({"region": [US]}, US),
        ({"$or": [{"region": [US]}, {"source": ["other"]}]}, US),
        ({"detail.clusterArn": [{"wildcard": f"*:{US}:*"}]}, US),
        ({"detail": {"clusterArn": [{"anything-but": [CLUSTER.replace(EU, US)]}]}}, None),
        ({"region": [{"anything-but": US}]}, EU),
        ({"$or": [{"source": ["aws.ecs"]}, {"detail": {"region": [US], "startedBy": [US]}}]}, EU),
        ({"$or": [{"source": ["aws.ecs"]}, {"detail.tags.clusterArn": [CLUSTER.replace(EU, US)]}]}, EU),
    ],
)
async def test_a_rule_sees_events_in_the_region_that_it_was_written_for(
    tmp_path, autojump_clock, pattern, region
):
    async with site(tmp_path) as here:
        await here.rule(EventPattern=json.dumps(pattern))
        await here.run_task()
        event = await here.delivered()
        assert event.get("region") == region
        assert {EU: US, US: EU}[region or EU] not in json.dumps(event)


async def test_a_rule_keeps_its_region_if_its_pattern_is_put_again_from_another(tmp_path, autojump_clock):
    async with site(tmp_path) as here:
        await here.rule(EventPattern=(pattern := json.dumps({"detail": {"clusterArn": [CLUSTER]}})))
        await here.us("events:PutRule", Name="r", EventPattern=pattern)
        await here.run_task()
        assert (await here.delivered())["region"] == EU


async def test_a_rule_of_an_earlier_release_sees_the_apis_region(tmp_path, autojump_clock):
    async with site(tmp_path) as here:
        await here.rule(EventPattern=json.dumps({"source": ["aws.ecs"]}))
        await here.rewrite(Rule, rule_key("r"), region="")
        await here.run_task()
        assert (await here.delivered())["region"] == US


async def test_what_users_wrote_is_not_translated(tmp_path, autojump_clock):
    text = CLUSTER.replace(EU, US)
    async with site(tmp_path) as here:
        await here.rule(EventPattern=json.dumps({"region": [EU], "detail": {"startedBy": ["me"]}}))
        detail = {"startedBy": "me", "region": US, "clusterArn": text}
        entry = {"Source": "s", "DetailType": f'"region":"{US}"', "Resources": [text]}
        await here.us("events:PutEvents", Entries=[{**entry, "Detail": json.dumps(detail)}])
        event = await here.delivered()
        assert (event["resources"], event["detail"]) == ([text], detail)
        assert event["detail-type"] == entry["DetailType"]
        overrides = [{"name": "main", "command": [text]}]
        await here.run_task(startedBy="me", overrides={"containerOverrides": overrides})
        assert (await here.delivered())["detail"]["overrides"]["containerOverrides"][0]["command"] == [text]


async def test_a_scheduled_event_names_its_rule_as_its_author_does(tmp_path, autojump_clock):
    template = '["<arn>", "<aws.events.rule-arn>"]'
    transformer = {"InputPathsMap": {"arn": "$.resources[0]"}, "InputTemplate": template}
    async with site(tmp_path) as here:
        await here.rule({"InputTransformer": transformer}, ScheduleExpression="rate(1 minute)")
        api = here.app.api
        with trio.move_on_after(65):
            await run_controllers(api.journal, background(api).controllers, wall=api.wall)
        assert await here.delivered() == [arn("events", "rule/r")] * 2


async def test_an_allow_and_its_conditions_hold_in_every_region(tmp_path, autojump_clock, monkeypatch):
    in_cluster = allow(["ecs:ListTasks"], arn_like={"ecs:cluster": [CLUSTER]})
    async with site(tmp_path) as here:
        await here.eu("ecs:CreateCluster", clusterName="default")
        call_with(monkeypatch, {"Statement": [allow(["sqs:*"], QUEUE), in_cluster]})
        await here.us("sqs:SendMessage", QueueUrl="q", MessageBody="x")
        await here.us("ecs:ListTasks")
        with pytest.raises(Failed, match="not authorized"):
            await here.us("ecs:ListTasks", cluster="other")


async def test_a_redrive_policy_reads_back_as_it_was_written(tmp_path, autojump_clock):
    def policy(target):
        return {"RedrivePolicy": json.dumps({"deadLetterTargetArn": target})}

    async def shown(call):
        read = await call("sqs:GetQueueAttributes", QueueUrl="a", AttributeNames=["All"])
        return json.loads(read["Attributes"]["RedrivePolicy"])["deadLetterTargetArn"]

    async with site(tmp_path) as here:
        await here.eu("sqs:CreateQueue", QueueName="a", Attributes=policy(QUEUE))
        assert await shown(here.us) == arn("sqs", "q", US)
        for target in (arn("sqs", "q", US), QUEUE, QUEUE.replace("123", "999")):
            await here.eu("sqs:SetQueueAttributes", QueueUrl="a", Attributes=policy(target))
            await here.eu("sqs:CreateQueue", QueueName="a", Attributes=policy(QUEUE))
            assert await shown(here.eu) == target
        await here.rewrite(Queue, queue_key("a"), deadLetterQueue="other")  # as 0.2.0 does
        assert await shown(here.eu) == arn("sqs", "other")


async def test_filters_by_arn_ignore_its_region(tmp_path, autojump_clock):
    metric = {"Namespace": "n", "MetricName": "m", "Statistic": "Sum", "Period": 60, "EvaluationPeriods": 1}
    alarm = {**metric, "AlarmName": "a", "Threshold": 1, "ComparisonOperator": "GreaterThanThreshold"}
    async with site(tmp_path) as here:
        await accept(here.world, "alarm-actions")
        await here.rule(ScheduleExpression="rate(1 hour)")
        await here.eu("cloudwatch:PutMetricAlarm", **alarm, AlarmActions=[arn("sns", "quiet")])
        for name, count in (("q", 1), ("other", 0)):
            rules = await here.us("events:ListRuleNamesByTarget", TargetArn=arn("sqs", name, US))
            alarms = await here.us("cloudwatch:DescribeAlarms", ActionPrefix=arn("sns", name, US))
            assert len(rules["RuleNames"]) == len(alarms["MetricAlarms"]) == count


async def test_the_default_subnets_of_one_region_are_found_from_another(tmp_path, autojump_clock):
    async with site(tmp_path) as here:
        subnets = (await here.eu("ec2:DescribeSubnets"))["Subnets"]
        found = await here.us("ec2:DescribeSubnets", SubnetIds=[it["SubnetId"] for it in subnets])
        assert {it["AvailabilityZone"] for it in found["Subnets"]} == {"local", f"{EU}a", f"{EU}b"}


async def test_a_listeners_certificate_is_the_same_in_every_region(tmp_path, autojump_clock, monkeypatch):
    def named(name, region=EU):
        return [{"CertificateArn": arn("secretsmanager", f"secret:{name}", region)}]

    answer = [{"Type": "fixed-response", "FixedResponseConfig": {"StatusCode": "200"}}]
    async with served(tmp_path, monkeypatch) as (app, _):
        here = Site(None, app)
        for name in "ab":
            await here.eu(
                "secretsmanager:CreateSecret", Name=name, SecretString="PEM", ClientRequestToken=name * 32
            )
        [balancer] = (await here.eu("elbv2:CreateLoadBalancer", Name="b"))["LoadBalancers"]
        https = {"LoadBalancerArn": balancer["LoadBalancerArn"], "Protocol": "HTTPS", "Port": 443}
        created = await here.eu(
            "elbv2:CreateListener", **https, Certificates=named("a"), DefaultActions=answer
        )
        call = partial(here.us, ListenerArn=created["Listeners"][0]["ListenerArn"])
        await call("elbv2:AddListenerCertificates", Certificates=named("b") + named("a", US))
        await call("elbv2:RemoveListenerCertificates", Certificates=named("b", US))
        assert len((await call("elbv2:DescribeListenerCertificates"))["Certificates"]) == 1


async def test_a_zones_name_begins_with_its_region(tmp_path, autojump_clock):
    async with site(tmp_path) as here:
        listed = await here.eu(
            "ec2:DescribeAvailabilityZones", Filters=[{"Name": "region-name", "Values": [EU]}]
        )
        regions = {it["ZoneName"]: it["RegionName"] for it in listed["AvailabilityZones"]}
        assert regions == {f"{EU}a": EU, f"{EU}b": EU, "local": ""}
