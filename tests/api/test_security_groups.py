"""Every way to start a task carries its security groups. tests/agent/enclosed/groups.py has the packets."""

import random
from contextlib import asynccontextmanager

import pytest
import trio

from agent.decide.model import ContainerState, Phase
from cluster.containers.confinement import CONFINES
from cluster.fit.demands import SECURITY_GROUPS
from cluster.fit.feasible import need_of
from cluster.kinds import Kind
from cluster.records import QueuedRun, Service
from cluster.records.container_options import OPTIONS_LABEL, ContainerOptions
from cluster.records.environments import Environment, Release
from cluster.records.marathon import AppVersion, Verb
from cluster.records.memberships import Membership
from cluster.records.vpcs import DEFAULT_GROUP, SecurityGroup, Subnet
from journal.offers import Delete, Offer, Put
from schedulers.job.pending import need_of_run
from schedulers.marathon.steps import with_version
from schedulers.placement import Request
from synod.api.auth.policy.builtin import allow
from synod.api.auth.policy.principals import Attached
from synod.api.blox.environments import deploy
from synod.api.ecs.waiting import enqueuing
from tests.agent.world import CLUSTER, memory_runtime
from tests.support.api.tenants import Refused, shared_cluster
from tests.support.api.unenforced import accept

pytestmark = pytest.mark.slow

ARN = f"arn:aws:ecs:us-east-1:123456789012:cluster/{CLUSTER}"


def network(*groups, subnet="any"):
    return {"networkConfiguration": {"awsvpcConfiguration": {"subnets": [subnet], "securityGroups": groups}}}


def target(*groups):
    vpc = {"awsvpcConfiguration": {"Subnets": ["any"], "SecurityGroups": groups}}
    task = {"TaskDefinitionArn": "data-vpc:1", "NetworkConfiguration": vpc}
    return {"Arn": ARN, "RoleArn": "arn:aws:iam::123456789012:role/data-any", "EcsParameters": task}


@asynccontextmanager
async def cluster(path, why_not="", agents="ab", **more):
    """Only the agent c knows of security groups; ``agents`` do not."""
    async with shared_cluster(path, agents=agents, **more) as it:
        owners = {"data": "data", "zebra": "zebra", **dict.fromkeys("abcd", "")}
        records = {Kind.SECURITY_GROUP.key(n): SecurityGroup(id=n, name=n, team=t) for n, t in owners.items()}
        records[Kind.SUBNET.key("s")] = Subnet(
            id="s", vpc_id=DEFAULT_GROUP.vpc_id, zone="a", cidr_block="10.0.0.0/24", team="zebra"
        )
        await it.here.journal.offer(Offer(tuple(Put(key, each.pack()) for key, each in records.items())))
        attrs = {SECURITY_GROUPS.attribute: why_not, CONFINES: "docker"}
        it.runtime = memory_runtime()
        agent = (await it.here.start_agent(it.runtime, "c", attrs=attrs)).agent
        agent.confines, it.able = "docker", agent.instance
        await it.here.until_connected(len(agents) + 1)
        await it.define("data-vpc", "data", networkMode="awsvpc")
        yield it


def service_cluster(path, **more):
    """With only what services need."""
    return cluster(path, agents="", teams=(), kinds=["service"], **more)


async def delete(it, group):
    await it.here.journal.offer(Offer((Delete(Kind.SECURITY_GROUP.key(group)),)))


async def test_a_task_gets_what_exists_and_goes_where_that_is_enforced(tmp_path, autojump_clock):
    async with cluster(tmp_path) as it:
        await accept(it.here, "unknown-security-groups")
        view = await it.run("admin", "data-vpc", **network("a", "no/such", DEFAULT_GROUP.id, subnet="s"))
        assert view.task.membership == Membership(groups=("a", DEFAULT_GROUP.id), subnets=("s",))
        everywhere = {
            "taskDefinition": "data-vpc",
            "containerInstances": list(it.state.instance_ids(CLUSTER)),
        }
        assert len((await it.aws("admin", "StartTask", **everywhere, **network("a")))["tasks"]) == 1
        assert {each.instance for each in it.state.tasks(CLUSTER)} == {it.able}
        assert len((await it.aws("admin", "StartTask", **everywhere, **network("sg-1")))["tasks"]) == 3

        definition = it.state.definition("data-vpc").record
        [put] = enqueuing("t", view.task, Request(cluster=CLUSTER, need=need_of(definition)), "p").mutations
        assert SECURITY_GROUPS in need_of_run(QueuedRun.unpack(put.value), definition, "").demands


async def test_a_groups_name_or_arn_is_not_taken_for_an_unknown_id(tmp_path, autojump_clock):
    async with cluster(tmp_path) as it:
        await accept(it.here, "unknown-security-groups")
        for group in (
            SecurityGroup(id="sg-1", name="db"),
            SecurityGroup(id="sg-2", name="any", team="zebra"),
        ):
            await it.here.journal.put(Kind.SECURITY_GROUP.key(group.id), group.pack())
        for given in ("db", "arn:aws:ec2:us-east-1:123456789012:security-group/sg-1"):
            with pytest.raises(Refused, match="Use its id, sg-1"):
                await it.run("admin", "data-vpc", **network(given))
        assert (await it.run("admin", "data-vpc", **network("any"))).task.membership is None


async def test_what_cannot_be_enforced_is_refused_with_the_reason(tmp_path, autojump_clock):
    async with cluster(tmp_path, "its agent does not run as root") as it:
        await accept(it.here, "unknown-security-groups")
        failures = (await it.aws("admin", "RunTask", taskDefinition="data-vpc", **network("a")))["failures"]
        assert {each["detail"] for each in failures} == {
            f"cannot enforce security groups: {why}"
            for why in ("it does not run `synod agent`", "its agent does not run as root")
        }
        with pytest.raises(Refused, match="at most 5 groups, got 6"):
            await it.run("admin", "data-vpc", **network(*"abcd", "data", "zebra"))
        await it.aws(
            "admin",
            "CreateService",
            serviceName="s",
            taskDefinition="data-vpc",
            desiredCount=0,
            **network("a"),
        )
        await it.define(
            "vpn",
            container={"linuxParameters": {"capabilities": {"add": ["NET_ADMIN"]}}},
            networkMode="awsvpc",
        )
        with pytest.raises(Refused, match="cannot restrict a task with capability NET_ADMIN"):
            await it.aws("admin", "UpdateService", service="s", taskDefinition="vpn")
        await it.run("admin", "vpn", **network("sg-1"))
        labels = {OPTIONS_LABEL: ContainerOptions(oci_runtime="runsc").label()}
        await it.define("gvisor", container={"dockerLabels": labels}, networkMode="awsvpc")
        with pytest.raises(Refused, match="cannot restrict a task with OCI runtime runsc"):
            await it.run("admin", "gvisor", **network("a"))


async def test_each_deployment_has_its_own_groups_and_keeps_a_deleted_one(tmp_path, autojump_clock):
    async with cluster(tmp_path) as it:

        async def deployed(operation, **params):
            shown = await it.aws("admin", operation, **params)
            await trio.sleep(10)
            views = it.state.tasks(CLUSTER, started_by=shown["service"]["deployments"][0]["id"])
            return {(view.instance, *view.task.security_groups) for view in views}

        service = {"serviceName": "s", "taskDefinition": "data-vpc", "desiredCount": 3}
        assert await deployed("CreateService", **service, **network("a")) == {(it.able, "a")}
        assert await deployed("UpdateService", service="s", **network("b")) == {(it.able, "b")}
        await delete(it, "b")
        assert await deployed("UpdateService", service="s", forceNewDeployment=True) == {(it.able, "b")}


async def test_a_release_after_a_rollback_has_the_groups_that_were_restored(tmp_path, autojump_clock):
    async with cluster(tmp_path) as it:
        crashed = ContainerState(phase=Phase.STOPPED, failed_to_start=True)
        it.runtime.on_start = lambda local, _: crashed if "b" in local.task.security_groups else None
        breaker = {"deploymentCircuitBreaker": {"enable": True, "rollback": True}}
        service = {"serviceName": "s", "taskDefinition": "data-vpc", "desiredCount": 3}
        service["platformVersion"] = "1.3.0"
        await it.aws("admin", "CreateService", **service, **network("a"), deploymentConfiguration=breaker)
        await trio.sleep(10)
        await it.aws("admin", "UpdateService", service="s", **network("b"), platformVersion="1.4.0")
        await it.until(lambda state: state.service(CLUSTER, "s").service.primary.rolls_back)
        assert it.state.service(CLUSTER, "s").service.platform_version == "1.3.0"
        shown = (await it.aws("admin", "UpdateService", service="s", forceNewDeployment=True))["service"]
        assert shown["networkConfiguration"]["awsvpcConfiguration"]["securityGroups"] == ["a"]
        assert it.state.service(CLUSTER, "s").service.primary.membership.groups == ("a",)


async def test_marathon_and_blox_keep_the_groups_of_a_service(tmp_path, autojump_clock):
    async with cluster(tmp_path) as it:
        daemon = {"serviceName": "blox-e", "schedulingStrategy": "DAEMON", "clientToken": "id"}
        await it.aws("admin", "CreateService", **daemon, taskDefinition="data-vpc", **network("a"))
        view = it.state.service(CLUSTER, "blox-e")
        same = {"task_definition": "data-vpc:1", "minimum_healthy_percent": 0}
        version = AppVersion(version=1, config_version=1, instances=1, maximum_percent=100, **same)
        restarted = with_version(it.state, view, version, Verb.RESTART, 1.0, random.Random(2))
        environment = Environment(name="e", id="id", cluster=CLUSTER, token="t", release=Release(**same))
        [put] = deploy(it.state, environment, "d", 1.0).of_service.mutations
        before = view.service.primary
        for new in (restarted.primary, Service.unpack(put.value).primary):
            assert new.id != before.id
            assert (new.membership, new.extra) == (Membership(groups=("a",)), before.extra)


@pytest.mark.parametrize("is_put_again", [False, True])
async def test_schedules_and_rules_keep_their_groups_even_if_deleted(tmp_path, autojump_clock, is_put_again):
    async with cluster(tmp_path) as it:
        when = {"Name": "s", "ScheduleExpression": "rate(1 minute)"}
        schedule = {**when, "FlexibleTimeWindow": {"Mode": "OFF"}, "Target": target("a")}
        await it.aws("admin", "scheduler:CreateSchedule", **schedule)
        await delete(it, "a")
        if is_put_again:
            await it.aws("admin", "scheduler:UpdateSchedule", **schedule)
        await it.aws("admin", "events:PutRule", **when)
        await it.aws("admin", "events:PutRule", Name="e", EventPattern='{"source": ["x"]}')
        for rule, group in ("sb", "ec"):
            await it.aws("admin", "events:PutTargets", Rule=rule, Targets=[{"Id": "t", **target(group)}])
            await delete(it, group)
            if is_put_again:
                await it.aws("admin", "events:PutTargets", Rule=rule, Targets=[{"Id": "t", **target(group)}])
        await it.aws(
            "admin", "events:PutEvents", Entries=[{"Source": "x", "DetailType": "t", "Detail": "{}"}]
        )
        await trio.sleep(65)
        started = {(view.instance, *view.task.security_groups) for view in it.state.tasks(CLUSTER)}
        assert started == {(it.able, group) for group in "abc"}


async def test_a_later_group_does_not_stop_a_rule_that_has_its_name(tmp_path, autojump_clock):
    async with cluster(tmp_path) as it:
        await accept(it.here, "unknown-security-groups")
        await it.aws("admin", "events:PutRule", Name="e", EventPattern='{"source": ["x"]}')
        await it.aws("admin", "events:PutTargets", Rule="e", Targets=[{"Id": "t", **target("db")}])
        await it.here.journal.put(Kind.SECURITY_GROUP.key("sg-1"), SecurityGroup(id="sg-1", name="db").pack())
        event = {"Source": "x", "DetailType": "t", "Detail": "{}"}
        await it.aws("admin", "events:PutEvents", Entries=[event])
        await trio.sleep(30)
        assert [view.task.membership for view in it.state.tasks(CLUSTER)] == [None]


async def test_a_policy_lends_groups_by_their_owner(tmp_path, autojump_clock):
    condition = {"ArnLike": {"synod:owner": "arn:aws:ecs:*:*:cluster/zebra"}}
    statement = {**allow(["ec2:CreateNetworkInterface"]), "Condition": condition}
    lent = Attached(name="own", document={"Version": "2012-10-17", "Statement": [statement]})
    async with cluster(tmp_path, others={"guest": [Attached(name="team", clusters=("data",)), lent]}) as it:
        await it.run("guest", "data-vpc", **network("zebra", subnet="s"))
        with pytest.raises(Refused, match="ec2:CreateNetworkInterface"):
            await it.run("guest", "data-vpc", **network("a"))


async def test_a_team_joins_only_its_own_groups_and_subnets(tmp_path, autojump_clock):
    async with cluster(tmp_path) as it:
        await accept(it.here, "unknown-security-groups")
        service = {"serviceName": "data-s", "taskDefinition": "data-vpc", "desiredCount": 0}
        for operation, params in {
            "RunTask": {"taskDefinition": "data-vpc"},
            "StartTask": {"taskDefinition": "data-vpc", "containerInstances": [it.able]},
            "CreateService": service,
            "UpdateService": {"service": "data-s"},
        }.items():
            for foreign in (network("zebra"), network("a"), network(DEFAULT_GROUP.id), network(subnet="s")):
                with pytest.raises(Refused, match="ec2:CreateNetworkInterface"):
                    await it.aws("data", operation, **params, **foreign)
            await it.aws("data", operation, **params, **network("data", "sg-1"))
        when = {"ScheduleExpression": "rate(1 day)", "FlexibleTimeWindow": {"Mode": "OFF"}}
        with pytest.raises(Refused, match="ec2:CreateNetworkInterface"):
            await it.aws("data", "scheduler:CreateSchedule", Name="data-s", **when, Target=target("zebra"))
