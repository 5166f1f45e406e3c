"""Requests as Terraform's AWS provider sends them. ``make conformance`` runs the provider itself."""

from functools import partial

import pytest

from cluster.records import ContainerDefinition, TaskDefinition
from synod.api.aws.errors import ApiError
from synod.api.aws.model import load
from synod.api.aws.shapes import check
from synod.api.ecs.run_task import overrides_of
from tests.agent.world import world
from tests.api.virtual import Client, api_process


def test_overrides_that_are_sent_empty_change_nothing():
    main = ContainerDefinition(name="main", image="any", memory=64, memory_reservation=32)
    definition = TaskDefinition(family="web", revision=1, cpu=256, container_definitions=(main,))
    empty = dict.fromkeys(("cpu", "memory", "taskRoleArn", "executionRoleArn"), "")
    container = {"name": "main", "memory": 0, "memoryReservation": 0}
    overrides = overrides_of({**empty, "containerOverrides": [container]}, definition)
    assert definition.containers(overrides) == (main,)
    assert definition.claim(overrides) == definition.claim()


def test_the_action_of_a_retry_rule_is_not_case_sensitive():
    shape = load("batch").operations["RegisterJobDefinition"].input.members["retryStrategy"]
    check(shape, {"evaluateOnExit": [{"action": "exit"}, {"action": "Retry"}]})
    with pytest.raises(ApiError, match="'skip' is not one of RETRY, EXIT"):
        check(shape, {"evaluateOnExit": [{"action": "skip"}]})


@pytest.fixture
async def aws(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here, sweeps=False) as app:
        yield partial(Client, app)


async def test_a_capacity_provider_is_described_as_updated(autojump_clock, aws):
    ecs = aws("ecs")
    await ecs("CreateCapacityProvider", name="gpu", autoScalingGroupProvider={"autoScalingGroupArn": "any"})
    await ecs("UpdateCapacityProvider", name="gpu", autoScalingGroupProvider={"managedDraining": "DISABLED"})
    [provider] = (await ecs("DescribeCapacityProviders", capacityProviders=["gpu"]))["capacityProviders"]
    assert provider["updateStatus"] == "UPDATE_COMPLETE"


async def test_a_share_without_a_weight_is_sent_with_zero(autojump_clock, aws):
    policy = {"shareDistribution": [{"shareIdentifier": "web", "weightFactor": 0}]}
    created = await aws("batch")("CreateSchedulingPolicy", name="fair", fairsharePolicy=policy)
    described = await aws("batch")("DescribeSchedulingPolicies", arns=[created["arn"]])
    assert described["schedulingPolicies"][0]["fairsharePolicy"] == policy


async def test_dns_records_keep_their_order(autojump_clock, aws):
    names = aws("servicediscovery")
    await names("CreatePrivateDnsNamespace", Name="internal", Vpc="any")
    [namespace] = (await names("ListNamespaces"))["Namespaces"]
    records = [{"Type": "SRV", "TTL": 5}, {"Type": "A", "TTL": 10}]
    await names("CreateService", Name="db", NamespaceId=namespace["Id"], DnsConfig={"DnsRecords": records})
    [service] = (await names("ListServices"))["Services"]
    assert service["DnsConfig"]["DnsRecords"] == records


async def test_stickiness_that_is_off_keeps_its_duration(autojump_clock, aws):
    elb = aws("elbv2")
    [balancer] = (await elb("CreateLoadBalancer", Name="web"))["LoadBalancers"]
    [group] = (await elb("CreateTargetGroup", Name="web", Protocol="HTTP", Port=80))["TargetGroups"]
    forward = {
        "TargetGroups": [{"TargetGroupArn": group["TargetGroupArn"], "Weight": 1}],
        "TargetGroupStickinessConfig": {"Enabled": False, "DurationSeconds": 600},
    }
    arn, action = balancer["LoadBalancerArn"], {"Type": "forward", "ForwardConfig": forward}
    await elb("CreateListener", LoadBalancerArn=arn, Protocol="HTTP", Port=80, DefaultActions=[action])
    [listener] = (await elb("DescribeListeners", LoadBalancerArn=arn))["Listeners"]
    assert listener["DefaultActions"][0]["ForwardConfig"] == forward


async def test_a_disabled_service_connect_shows_until_its_block_is_removed(autojump_clock, aws):
    ecs, off, named = aws("ecs"), {"enabled": False}, {"enabled": False, "namespace": "n"}
    await ecs("CreateCluster", clusterName="c")
    container = {"name": "main", "image": "any", "memory": 8}
    await ecs("RegisterTaskDefinition", family="web", containerDefinitions=[container])

    async def primary(operation, connect, **params):
        answer = await ecs(operation, cluster="c", serviceConnectConfiguration=connect, **params)
        deployment = answer["service"]["deployments"][0]
        return deployment["id"], deployment.get("serviceConnectConfiguration")

    first, shown = await primary(
        "CreateService", off, serviceName="web", taskDefinition="web", desiredCount=0
    )
    assert shown == off
    assert await primary("UpdateService", off, service="web") == (first, None)
    for sent, expected in ((named, named), (off, None), (off, None)):
        assert (await primary("UpdateService", sent, service="web"))[1] == expected
