"""A wrong reference is refused, or announced as a service event. On virtual time."""

from dataclasses import replace

import pytest
import trio

from agent.decide.model import ContainerState, Phase
from cluster import keys
from cluster.fit.demands import SECURITY_GROUPS
from cluster.kinds import Kind
from cluster.records import (
    Action,
    Balancer,
    BalancerProcess,
    ForwardTo,
    LastStatus,
    Listener,
    TargetGroup,
    TargetType,
)
from cluster.records.balancing import SeenTargets, certificate_trouble, is_ssl_policy
from cluster.records.services import WARNING
from cluster.records.vpcs import DEFAULT_GROUP, SecurityGroup, Subnet, derived_id
from journal.offers import Delete, Offer
from synod.api import elbv2
from tests.agent.world import CLUSTER, memory_runtime
from tests.api.test_security_groups import network, service_cluster, target
from tests.support.api.callers import call_of
from tests.support.api.tenants import Refused
from tests.support.api.unenforced import accept

pytestmark = pytest.mark.slow

ELB = "arn:aws:elasticloadbalancing:us-east-1:123456789012"
DEFAULT_SUBNET = derived_id("subnet", "eu-west-1a")


async def put(it, kind, name, record):
    await it.here.journal.put(kind.key(name), record.pack())


async def create(it, **params):
    ports = [{"containerPort": 80, "name": "http"}, {"containerPort": 81}]
    await it.define("d", container={"portMappings": ports}, networkMode="awsvpc")
    service = {"serviceName": "s", "taskDefinition": "d", "desiredCount": 0, **network(subnet=DEFAULT_SUBNET)}
    await it.aws("admin", "CreateService", **service | params)


async def events(it, containing=WARNING):
    await trio.sleep(10)
    [service] = (await it.aws("admin", "DescribeServices", services=["s"]))["services"]
    return [each["message"] for each in reversed(service["events"]) if containing in each["message"]]


def behind(group, port=80):
    arn = f"{ELB}:targetgroup/web/{group}"
    return {"loadBalancers": [{"targetGroupArn": arn, "containerName": "main", "containerPort": port}]}


async def balance(it, group, groups=(), **listener):
    forward = (Action(forward=(ForwardTo(group="web"),)),)
    await put(it, Kind.TARGET_GROUP, "web", TargetGroup(name="web", id=group, target_type=TargetType.IP))
    await put(it, Kind.BALANCER, "lb", Balancer(name="lb", id="1", security_groups=groups))
    await put(it, Kind.LISTENER, "l", Listener(id="l", balancer="lb", default_actions=forward, **listener))


async def test_a_warning_is_announced_once_for_each_deployment_until_it_is_fixed(tmp_path, autojump_clock):
    async with service_cluster(tmp_path) as it:
        await accept(it.here, "unknown-security-groups")
        await create(it, **network("a", "sg-typo", subnet="subnet-123"))
        group, subnet = await events(it)
        assert "group 'sg-typo' is not enforced" in group and "'subnet-123' does not exist" in subnet
        await it.aws("admin", "UpdateService", service="s", desiredCount=1)
        assert await events(it) == [group, subnet]
        assert len((await it.command("admin", "DescribeService", name="s"))["warnings"]) == 2
        await it.aws("admin", "UpdateService", service="s", forceNewDeployment=True)
        assert await events(it) == [group, subnet] * 2
        await it.aws("admin", "UpdateService", service="s", **network("a", subnet=DEFAULT_SUBNET))
        assert await events(it) == [group, subnet] * 2
        assert (await it.command("admin", "DescribeService", name="s"))["warnings"] == []


async def test_names_and_groups_that_cannot_work_are_announced(tmp_path, autojump_clock):
    async with service_cluster(tmp_path) as it:
        await accept(it.here, "unknown-target-groups", "unknown-cloud-map", "service-connect-tls")
        await it.here.start_agent(memory_runtime(), "d", attrs={"synod.dns": "off"})
        await it.here.until_connected(2)
        port = {
            "portName": "http",
            "clientAliases": [{"port": 80}],
            "tls": {"issuerCertificateAuthority": {}},
        }
        connect = {"enabled": True, "namespace": "shop", "services": [port]}
        registries = [{"registryArn": "arn:aws:servicediscovery:us-east-1:123456789012:service/srv-1"}]
        await create(it, serviceConnectConfiguration=connect, serviceRegistries=registries, **behind("1"))
        expected = "srv-1", "namespace 'shop'", "tls", "synod balancer", "without --dns", "web/1' does not"
        for part, event in zip(expected, await events(it), strict=True):
            assert part in event
        await it.aws("admin", "servicediscovery:CreateHttpNamespace", Name="shop")
        await trio.sleep(10)
        assert "namespace" not in str(it.state.service(CLUSTER, "s").rollout.warnings)
        # Now tls would be refused, but this call does not mention it.
        await it.define(
            "e", container={"portMappings": [{"containerPort": 80, "name": "http"}]}, networkMode="awsvpc"
        )
        await it.aws("admin", "UpdateService", service="s", taskDefinition="e")


async def test_a_service_announces_what_is_wrong_with_its_listeners(tmp_path, autojump_clock):
    async with service_cluster(tmp_path) as it:
        await balance(it, "1", ("a",))
        await create(it, **behind("1"))
        assert await events(it) == []
        await balance(it, "1", ("sg-typo",), protocol="HTTPS", certificates=("pem",), ssl_policy="TLS13")
        await trio.sleep(1)
        troubles = (certificate_trouble("pem", "the secret does not exist"),)
        await put(
            it, Kind.BALANCER_PROCESS, "p", BalancerProcess(troubles=troubles, listeners_revision=1 << 40)
        )
        await trio.sleep(1)
        await it.here.journal.offer(Offer((Delete(Kind.LISTENER.key("l")),)))
        announced = str(await events(it))
        for part in ("unknown SslPolicy", "security groups", "certificate", "no listener forwards"):
            assert announced.count(part) == 1
        assert "steady state" in (await events(it, ""))[-1]


async def test_a_warning_that_comes_and_goes_does_not_flood_the_events(tmp_path, autojump_clock):
    async with service_cluster(tmp_path) as it:
        await balance(it, "1")
        await create(it, **behind("1"))
        for _ in range(3):
            await balance(it, "1")
            await trio.sleep(1)
            await it.here.journal.offer(Offer((Delete(Kind.LISTENER.key("l")),)))
            assert len(await events(it)) == 1
            assert len(await events(it, "steady state")) == 2
            assert it.state.service(CLUSTER, "s").rollout.warnings


@pytest.mark.parametrize(("option", "count"), [("awslogs-group", 0), ("awslogs-gruop", 1)])
async def test_awslogs_without_a_group_is_announced(tmp_path, autojump_clock, option, count):
    async with service_cluster(tmp_path) as it:
        await it.define(
            "d", container={"logConfiguration": {"logDriver": "awslogs", "options": {option: "g"}}}
        )
        await it.aws("admin", "CreateService", serviceName="s", taskDefinition="d", desiredCount=0)
        assert len(await events(it, "container 'main' has no awslogs-group")) == count


async def test_a_service_shows_that_its_running_tasks_have_no_keys(tmp_path, autojump_clock):
    reason = "NoCredentials: task role r did not exist"
    async with service_cluster(tmp_path) as it:
        agent = await it.here.start_agent(memory_runtime(), "d", attrs={"own": "yes"})
        there = [{"type": "memberOf", "expression": "attribute:own exists"}]
        await create(it, desiredCount=3, placementConstraints=there)
        await trio.sleep(10)
        agent.scope.cancel()  # or it would correct the statuses
        await agent.ended.wait()
        for task, why in zip(
            list(it.state.service_tasks(CLUSTER, "s")), (reason, reason, "other"), strict=True
        ):
            status = replace(task.status, containers=(replace(task.status.containers[0], reason=why),))
            await it.here.journal.put(keys.status(CLUSTER, task.instance, task.id), status.pack())
        assert (await it.command("admin", "DescribeService", name="s"))["warnings"] == [reason]
        for task in list(it.state.service_tasks(CLUSTER, "s")):
            status = replace(task.status, last_status=LastStatus.STOPPED)
            await it.here.journal.put(keys.status(CLUSTER, task.instance, task.id), status.pack())
        assert (await it.command("admin", "DescribeService", name="s"))["warnings"] == []


def test_an_ssl_policy_is_known_by_its_form():
    known = "2016-08 FS-2018-06 FS-1-2-Res-2020-10 TLS-1-2-Ext-2018-06 TLS13-1-2-Ext0-FIPS-PQ-2025-09"
    assert all(is_ssl_policy(f"ELBSecurityPolicy-{it}") for it in known.split())
    assert is_ssl_policy("TLS13-1-3")
    typos = "TLS13-13-2021-06 TLS-1-3-2021-06 TLS13-2021-06 TLS13-1-2"
    assert not any(is_ssl_policy(f"ELBSecurityPolicy-{it}") for it in typos.split())


async def test_in_a_created_vpc_mistakes_are_refused(tmp_path, autojump_clock):
    async with service_cluster(tmp_path, schedulers=0) as it:
        await accept(it.here, "unknown-security-groups")
        await put(it, Kind.SUBNET, "n", Subnet(id="n", vpc_id="v", zone="a", cidr_block="10.0.0.0/24"))
        await put(it, Kind.SECURITY_GROUP, "g", SecurityGroup(id="g", name="db", vpc_id="v", team="zebra"))
        await create(it, **network("g", "sg-typo", subnet="n"))
        for group, subnet, why, code in (
            ("g", "subnet-123", "does not exist in v", "InvalidSubnet"),
            ("g", DEFAULT_SUBNET, "does not exist in v", "InvalidSubnet"),
            ("a", "n", "group a belongs to", "InvalidSecurityGroup"),
            (DEFAULT_GROUP.id, "n", "but n to v", "InvalidSecurityGroup"),
            ("db", "n", "Use its id, g", "InvalidSecurityGroup"),
        ):
            for operation, params in {
                "CreateService": {"serviceName": "t", "desiredCount": 0},
                "UpdateService": {"service": "s"},
                "RunTask": {},
            }.items():
                with pytest.raises(Refused, match=f"InvalidParameterException.*{why}"):
                    await it.aws(
                        "admin", operation, taskDefinition="d", **params, **network(group, subnet=subnet)
                    )
            with pytest.raises(Refused, match=why):
                await environment(it, group, subnet)
            with pytest.raises(Refused, match=code):
                await it.aws(
                    "admin", "elbv2:CreateLoadBalancer", Name="x", Subnets=[subnet], SecurityGroups=[group]
                )
        await balance(it, "1", ("g",))
        with pytest.raises(Refused, match="SSLPolicyNotFound"):
            await it.aws(
                "admin", "elbv2:ModifyListener", ListenerArn=f"{ELB}:listener/app/lb/1/l", SslPolicy="x"
            )


async def environment(it, group, subnet="any"):
    resources = {"type": "FARGATE", "maxvCpus": 1, "subnets": [subnet], "securityGroupIds": [group]}
    params = {"computeEnvironmentName": "e", "type": "MANAGED", "computeResources": resources}
    await it.aws("admin", "batch:CreateComputeEnvironment", **params)


@pytest.mark.parametrize("service", ["batch", "elbv2"])
async def test_a_partial_update_must_fit_the_vpc_of_what_stays(tmp_path, autojump_clock, service):
    async with service_cluster(tmp_path, schedulers=0) as it:
        await accept(it.here, "unknown-security-groups")
        for name in ("v1", "v2", "w1"):
            subnet = Subnet(id=f"n{name}", vpc_id=name[0], zone="a", cidr_block="10.0.0.0/24")
            await put(it, Kind.SUBNET, subnet.id, subnet)
            await put(it, Kind.SECURITY_GROUP, name, SecurityGroup(id=name, name=name, vpc_id=name[0]))
        await environment(it, "v1", "nv1")
        await put(
            it, Kind.BALANCER, "b", Balancer(name="b", id="1", subnets=("nv1",), security_groups=("v1",))
        )

        async def update(name, *ids):
            if service == "batch":
                given = {"subnets" if name == "Subnets" else "securityGroupIds": ids}
                params = {"computeEnvironment": "e", "computeResources": given}
                await it.aws("admin", "batch:UpdateComputeEnvironment", **params)
            else:
                params = {"LoadBalancerArn": f"{ELB}:loadbalancer/app/b/1", name: list(ids)}
                reply = await it.app.respond(call_of("admin", elbv2.SERVICE, f"Set{name}", params))
                if reply.status >= 300:
                    raise Refused(reply.body.decode())

        for name, wrong, why in (
            ("Subnets", "nw1", "v1 belongs to v, but nw1 to w"),
            ("Subnets", "typo", "does not exist in v"),
            ("SecurityGroups", "w1", "w1 belongs to w, but nv1 to v"),
        ):
            with pytest.raises(Refused, match=why):
                await update(name, wrong)
        await update("SecurityGroups", "v2", "later")
        await put(it, Kind.SECURITY_GROUP, "sg-1", SecurityGroup(id="sg-1", name="later"))
        await update("Subnets", "nv2")


async def test_a_stored_name_fails_no_call_that_does_not_mention_it(tmp_path, autojump_clock):
    async with service_cluster(tmp_path, schedulers=0) as it:
        await accept(it.here, "unknown-security-groups")
        await create(it, **network("db"))
        await environment(it, "db")
        await it.aws("admin", "events:PutRule", Name="r", EventPattern='{"source": ["x"]}')
        await it.aws("admin", "events:PutTargets", Rule="r", Targets=[{"Id": "t", **target("db")}])
        await put(it, Kind.SECURITY_GROUP, "sg-1", SecurityGroup(id="sg-1", name="db"))

        await it.aws("admin", "UpdateService", service="s", forceNewDeployment=True)
        await it.aws("admin", "events:PutRule", Name="r", ScheduleExpression="rate(1 day)")
        await it.aws(
            "admin",
            "batch:UpdateComputeEnvironment",
            computeEnvironment="e",
            computeResources={"maxvCpus": 2},
        )
        order = [{"order": 1, "computeEnvironment": "e"}]
        await it.aws(
            "admin", "batch:CreateJobQueue", jobQueueName="q", priority=1, computeEnvironmentOrder=order
        )
        size = [{"type": "VCPU", "value": "0.25"}, {"type": "MEMORY", "value": "512"}]
        job = {"type": "container", "platformCapabilities": ["FARGATE"]}
        job["containerProperties"] = {"image": "x", "command": ["x"], "resourceRequirements": size}
        await it.aws("admin", "batch:RegisterJobDefinition", jobDefinitionName="j", **job)
        await it.aws("admin", "batch:SubmitJob", jobName="j", jobQueue="q", jobDefinition="j")


@pytest.mark.parametrize(
    ("port", "kind", "groups"), [(80, "ip", ["2"]), (81, "ip", []), (80, "instance", ["2"])]
)
async def test_a_rollback_restores_no_deleted_target_group(tmp_path, autojump_clock, port, kind, groups):
    async with service_cluster(tmp_path) as it:
        await accept(it.here, "unknown-target-groups")
        crashed = ContainerState(phase=Phase.STOPPED, failed_to_start=True)
        it.runtime.on_start = lambda local, _: crashed if local.task.family == "e" else None
        breaker = {"deploymentCircuitBreaker": {"enable": True, "rollback": True}}
        await create(it, desiredCount=1, deploymentConfiguration=breaker, **network("a"), **behind("1"))
        await trio.sleep(10)
        await balance(it, "2")
        await put(it, Kind.TARGET_GROUP, "web", TargetGroup(name="web", id="2", target_type=TargetType(kind)))
        await it.define("e", container={"portMappings": [{"containerPort": port}]}, networkMode="bridge")
        here = [{"type": "memberOf", "expression": f"attribute:{SECURITY_GROUPS.attribute} exists"}]
        release = {"taskDefinition": "e", "networkConfiguration": {}, "placementConstraints": here}
        await it.aws("admin", "UpdateService", service="s", **release, **behind("2", port))
        await it.until(lambda state: state.service(CLUSTER, "s").service.primary.rolls_back)
        service = it.state.service(CLUSTER, "s").service
        assert [each.target_group_arn[-1] for each in service.load_balancers] == groups
        assert service.primary.load_balancers == service.load_balancers
        assert await events(it, "target group web no longer exists")


@pytest.mark.parametrize(
    "hold", [Kind.SEEN_REGISTERED.key("other", "dead"), Kind.SEEN_TARGETS.key("other", "i", "t", "dead")]
)
async def test_a_deployment_goes_on_when_the_last_dead_balancer_is_forgotten(tmp_path, autojump_clock, hold):
    async with service_cluster(tmp_path) as it:
        await balance(it, "1")
        await it.here.journal.put(hold, SeenTargets().pack())
        await create(it, desiredCount=1, **network("a"), **behind("1"))
        await trio.sleep(60)
        assert not await events(it, "steady state")
        await it.here.journal.delete(hold)
        assert await events(it, "steady state")
