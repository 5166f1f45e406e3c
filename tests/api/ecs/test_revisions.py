"""What a rollback restores, and what is known of deployments that were replaced. On virtual time."""

from functools import partial

import pytest
import trio

from agent.decide.model import ContainerState, Phase
from cluster.deployments.outcomes import OUTCOMES_MAX
from cluster.network.aliases import aliases_of
from cluster.records.names import namespace_id
from schedulers.main import controllers
from tests.agent.world import CLUSTER
from tests.api.test_security_groups import network, service_cluster
from tests.support.api.tenants import shared_cluster
from tests.support.api.unenforced import accept
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

ARN = "arn:aws:{}:us-east-1:123456789012:{}"


def settings(name):
    if not name:
        return {"serviceRegistries": [], "loadBalancers": []}
    group = ARN.format("elasticloadbalancing", f"targetgroup/{name}/1")
    return {
        "serviceRegistries": [{"registryArn": ARN.format("servicediscovery", f"service/srv-{name}")}],
        "serviceConnectConfiguration": {"enabled": True, "namespace": name},
        "loadBalancers": [{"targetGroupArn": group, "containerName": "main", "containerPort": 80}],
    }


def arn_of(kind, deployment):
    return ARN.format("ecs", f"service-{kind}/{CLUSTER}/s/{deployment.rpartition('/')[2]}")


@pytest.mark.parametrize(("good", "bad"), [("old", "new"), ("", "new"), ("old", "")])
async def test_a_rollback_restores_the_whole_revision(tmp_path, autojump_clock, good, bad):
    async with service_cluster(tmp_path) as it:
        await accept(it.here, "unknown-target-groups", "unknown-cloud-map")
        crashed = ContainerState(phase=Phase.STOPPED, failed_to_start=True)
        it.runtime.on_start = lambda local, _: crashed if "b" in local.task.security_groups else None
        ports = {"portMappings": [{"containerPort": 80}]}
        await it.define("d", container=ports, networkMode="awsvpc", cpu="256", memory="512")
        breaker = {"deploymentCircuitBreaker": {"enable": True, "rollback": True}}
        service = {"taskDefinition": "d", "desiredCount": 1, "deploymentConfiguration": breaker}
        breaker["minimumHealthyPercent"] = 0  # the machine has room for one task
        await it.aws("admin", "CreateService", serviceName="s", **service, **network("a"), **settings(good))
        await trio.sleep(10)
        before = it.state.service(CLUSTER, "s").service
        change = {"serviceConnectConfiguration": {"enabled": False}, **network("b"), **settings(bad)}
        change["capacityProviderStrategy"] = [{"capacityProvider": "FARGATE", "weight": 1}]
        await it.aws("admin", "UpdateService", service="s", **change)
        await it.until(lambda state: state.service(CLUSTER, "s").service.primary.rolls_back)
        after = it.state.service(CLUSTER, "s").service

        def in_effect(record):
            return {name: value for name, value in record.to_map().items() if value and name != "deployments"}

        assert in_effect(after) == in_effect(before)
        arns = [arn_of("revision", each) for each in (after.primary.id, after.primary.rolls_back)]
        shown = await it.aws("admin", "DescribeServiceRevisions", serviceRevisionArns=arns)
        for revision, name in zip(shown["serviceRevisions"], (good, bad), strict=True):
            assert {key: revision.get(key, []) for key in settings(name)} == settings(name)


async def test_a_rollback_leaves_out_names_that_were_taken_or_deleted(tmp_path, autojump_clock):
    def aliases(*names):
        port = {"portName": "p", "clientAliases": [{"dnsName": name, "port": 80} for name in names]}
        return {"serviceConnectConfiguration": {"enabled": True, "namespace": "n", "services": [port]}}

    def breaker(**more):
        circuit = {"deploymentCircuitBreaker": {"enable": True, **more}}
        return {"deploymentConfiguration": {"minimumHealthyPercent": 0, **circuit}}

    async def registry(name):
        made = await aws("servicediscovery:CreateService", Name=name, NamespaceId=namespace_id("n"))
        return made["Service"]["Id"], {"serviceRegistries": [{"registryArn": made["Service"]["Arn"]}]}

    async with service_cluster(tmp_path) as it:
        aws, crashed = partial(it.aws, "admin"), ContainerState(phase=Phase.STOPPED, failed_to_start=True)
        it.runtime.on_start = lambda local, _: crashed if "b" in local.task.security_groups else None
        ports = {"portMappings": [{"containerPort": 80, "name": "p"}]}
        await it.define("d", container=ports, networkMode="awsvpc", cpu="256", memory="512")
        await aws("servicediscovery:CreateHttpNamespace", Name="n")
        (old, in_old), (_, in_new) = await registry("old"), await registry("new")
        create = partial(aws, "CreateService", taskDefinition="d", **network("a"))
        await create(serviceName="s", desiredCount=1, **aliases("db", "web"), **in_old)
        await trio.sleep(10)
        await aws(
            "UpdateService", service="s", **aliases(), **in_new, **network("b"), **breaker(rollback=False)
        )
        await trio.sleep(10)
        await create(serviceName="heir", desiredCount=0, **aliases("db"))
        await aws("servicediscovery:DeleteService", Id=old)
        await aws("UpdateService", service="s", **breaker(rollback=True))
        await it.until(lambda state: state.service(CLUSTER, "s").service.primary.rolls_back)
        assert {alias.name: alias.service for alias in aliases_of(it.state)} == {"db": "heir", "web": "s"}
        [shown] = (await aws("DescribeServices", services=["s"]))["services"]
        assert shown["serviceRegistries"] == in_new["serviceRegistries"]
        assert f"{old} no longer exists; another service now has the alias db:80" in str(shown["events"])


async def test_a_deployment_that_no_scheduler_saw_is_stopped(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=0) as it, trio.open_nursery() as nursery:
        await it.aws("admin", "CreateService", serviceName="s", taskDefinition="data-f", desiredCount=1)
        arns = []
        for _ in range(2 * OUTCOMES_MAX):
            await trio.sleep(1)
            shown = await it.aws("admin", "UpdateService", service="s", forceNewDeployment=True)
            arns.insert(0, arn_of("deployment", shown["service"]["deployments"][0]["id"]))
        assert len(shown["service"]["deployments"]) <= OUTCOMES_MAX + 1

        async def statuses():
            found = await it.aws("admin", "DescribeServiceDeployments", serviceDeploymentArns=arns[1:])
            return [each["status"] for each in found["serviceDeployments"]]

        assert await statuses() == ["STOPPED"] * OUTCOMES_MAX
        nursery.start_soon(run_controllers, it.here.journal, controllers(grace_s=5, healthy_after_s=1))
        await it.until(lambda state: len(state.service(CLUSTER, "s").service.deployments) == 1)
        assert await statuses() == ["STOPPED"] * OUTCOMES_MAX
        nursery.cancel_scope.cancel()
