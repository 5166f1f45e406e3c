"""Capacity providers in ECS's API and in commands, with real agents and schedulers on virtual time."""

import json
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from cluster import keys, offers
from cluster.containers.confinement import CONFINES
from cluster.fit.demands import JOB_DIRECTORIES
from cluster.fit.strategies import Item
from cluster.kinds import Kind
from cluster.records import Cluster, ContainerInstance, VolumeHome, attributes, resources
from cluster.records.pools import MACHINE_ATTRIBUTE, POOL_ATTRIBUTE, Machine, MachineState, PoolStatus
from cluster.records.providers import Provider
from journal.offers import Offer, Put
from synod.api.ecs import waiting
from synod.api.ecs.sweep import outlived
from synod.jobs.file import read_job
from tests.agent.world import CLUSTER, memory_runtime
from tests.support.api.tenants import Refused, shared_cluster
from tests.synod.cli.test_up_fargate import DEFINITION, SERVICE

pytestmark = pytest.mark.slow

GROUP = {"autoScalingGroupArn": "arn:group", "managedScaling": {"status": "ENABLED", "targetCapacity": 50}}
CLUSTER_ARN = f"arn:aws:ecs:us-east-1:123456789012:cluster/{CLUSTER}"
QUEUE_ARN, QUEUE_URL = "arn:aws:sqs:us-east-1:123456789012:q", "http://api.example/123456789012/q"


def strategy(**weights):
    return [{"capacityProvider": name, "weight": weight, "base": 0} for name, weight in weights.items()]


def job(pool):
    text = f"tasks: {{a: {{command: x, count: 4, cpu: 1, memory: 10, pool: {pool}}}}}"
    return read_job(text.encode(), "j.yaml", "/j.yaml").to_params()


async def put(it, key, record):
    await it.here.journal.offer(Offer((Put(key, record.pack()),)))


async def join(it, pool, cpu=1000):
    attrs = {POOL_ATTRIBUTE: pool, "runtime": "process", CONFINES: "docker", JOB_DIRECTORIES.attribute: ""}
    running = await it.here.start_agent(memory_runtime(), pool, cpu=cpu, attrs=attrs)
    running.agent.confines = "docker"
    await trio.sleep(3)


async def listing(it, *pools, default=(), caller="admin"):
    params = {"capacityProviders": list(pools), "defaultCapacityProviderStrategy": list(default)}
    return await it.aws(caller, "PutClusterCapacityProviders", cluster=CLUSTER, **params)


@asynccontextmanager
async def pooled(path):
    """It lists the pools ``small`` and ``large``, which have no machines."""
    async with shared_cluster(path) as it:
        for name in ("small", "large"):
            await it.aws("admin", "CreateCapacityProvider", name=name, autoScalingGroupProvider=GROUP)
        await listing(it, "small", "large")
        yield it


async def described(it, *arns, caller="data"):
    return (await it.aws(caller, "DescribeTasks", tasks=list(arns), include=["TAGS"]))["tasks"]


def by_pool(it, **which):
    views = it.state.tasks(CLUSTER, desired="RUNNING", **which)
    assert all(view.instance == f"i-{view.task.capacity_provider_name}" for view in views)
    return Counter(view.task.capacity_provider_name for view in views)


async def test_a_capacity_provider_from_creation_to_deletion(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=0, teams=()) as it:
        params = {"name": "gpu", "autoScalingGroupProvider": GROUP, "tags": [{"key": "k", "value": "v"}]}
        created = await it.aws("admin", "CreateCapacityProvider", **params)
        assert await it.aws("admin", "CreateCapacityProvider", **params) == created  # a client's retry
        arn = created["capacityProvider"]["capacityProviderArn"]
        change = {"managedScaling": {"minimumScalingStepSize": 2}, "managedDraining": "DISABLED"}
        await it.aws("admin", "UpdateCapacityProvider", name="gpu", autoScalingGroupProvider=change)
        await it.aws("admin", "TagResource", resourceArn=arn, tags=[{"key": "l", "value": "w"}])
        found = await it.aws(
            "data", "DescribeCapacityProviders", capacityProviders=[arn, "x"], include=["TAGS"]
        )
        [shown], [failure] = found["capacityProviders"], found["failures"]
        assert (shown["status"], failure["reason"], len(shown["tags"])) == ("ACTIVE", "MISSING", 2)
        assert shown["autoScalingGroupProvider"] == {
            "autoScalingGroupArn": "arn:group",
            "managedScaling": {
                **GROUP["managedScaling"],
                "minimumScalingStepSize": 2,
                "maximumScalingStepSize": 10_000,
                "instanceWarmupPeriod": 300,
            },
            "managedTerminationProtection": "DISABLED",
            "managedDraining": "DISABLED",
        }
        page = await it.aws("admin", "DescribeCapacityProviders", maxResults=2)
        rest = await it.aws("admin", "DescribeCapacityProviders", nextToken=page["nextToken"])
        names = [each["name"] for each in page["capacityProviders"] + rest["capacityProviders"]]
        assert names == ["FARGATE", "FARGATE_SPOT", "gpu"]

        with pytest.raises(Refused, match=r"not authorized.*capacity-provider/gpu"):
            await listing(it, "gpu", caller="owner")
        written = it.state.records(Kind.POOL)["gpu"].revision
        await listing(it, "gpu")
        assert it.state.records(Kind.POOL)["gpu"].revision > written  # so a deletion under way conflicts
        steps = {"managedScaling": {"maximumScalingStepSize": 1}}
        for operation, given, why in (
            ("Create", {**params, "tags": []}, "ClientException.*already exists"),
            ("Create", {**params, "name": "Fargate-2"}, "cannot begin with"),
            ("Create", {**params, "name": "a/b"}, "Invalid capacity-provider identifier"),
            ("Create", {"name": "b"}, "autoScalingGroupArn must have"),
            ("Create", {**params, "cluster": CLUSTER}, "UnsupportedFeatureException"),
            (
                "Update",
                {"name": "gpu", "autoScalingGroupProvider": steps},
                "maximumScalingStepSize: expected 2",
            ),
            ("Update", {"name": "none"}, "does not exist"),
            ("Delete", {"capacityProvider": "FARGATE"}, "built in"),
            ("Delete", {"capacityProvider": arn}, f"in use by cluster {CLUSTER}"),
        ):
            with pytest.raises(Refused, match=why):
                await it.aws("admin", f"{operation}CapacityProvider", **given)
        await listing(it)
        await it.aws("admin", "DeleteCapacityProvider", capacityProvider=arn)
        assert not it.state.records(Kind.POOL)


async def test_strategies_are_checked_and_every_kind_of_work_follows_its_own(tmp_path, autojump_clock):
    async with pooled(tmp_path) as it:
        mixed, task = strategy(small=3, large=1), {"taskDefinition": "data-f"}
        service = {**task, "serviceName": "data-web", "desiredCount": 4}
        for given, why in (
            (strategy(other=1), "which has small, large"),
            (strategy(small=0, large=0), "above 0"),
        ):
            for operation, params in (("RunTask", task), ("CreateService", service)):
                with pytest.raises(Refused, match=f"InvalidParameterException.*{why}"):
                    await it.aws("data", operation, **params, capacityProviderStrategy=given)
        daemon = {**task, "serviceName": "data-d", "schedulingStrategy": "DAEMON"}
        with pytest.raises(Refused, match="daemon"):
            await it.aws("data", "CreateService", **daemon, capacityProviderStrategy=mixed)
        [failure] = (await it.aws("data", "RunTask", **task, capacityProviderStrategy=mixed))["failures"]
        assert failure["reason"] == "No Container Instances were found in your capacity provider."
        assert "pool small has no room and has no provider" in failure["detail"]

        await join(it, "small")
        await join(it, "large")
        shown = await it.aws("data", "DescribeContainerInstances", containerInstances=["i-small", "i-a"])
        assert [each.get("capacityProviderName") for each in shown["containerInstances"]] == ["small", None]
        await it.aws("data", "CreateService", **service, capacityProviderStrategy=mixed)
        await it.aws("data", "RunTask", **task, count=4, startedBy="call", capacityProviderStrategy=mixed)
        target = {"TaskDefinitionArn": "data-f:1", "TaskCount": 4, "CapacityProviderStrategy": mixed}
        target = {"Arn": CLUSTER_ARN, "RoleArn": "arn:aws:iam::123456789012:role/r", "EcsParameters": target}
        await it.aws("admin", "events:PutRule", Name="r", EventPattern=json.dumps({"source": ["s"]}))
        await it.aws("admin", "events:PutTargets", Rule="r", Targets=[{"Id": "t", **target}])
        await it.aws(
            "admin", "events:PutEvents", Entries=[{"Source": "s", "DetailType": "d", "Detail": "{}"}]
        )
        command = {
            "command": ["x"],
            "cpu": 1,
            "memory": 1,
            "count": 4,
            "stop_timeout_s": 1,
            "environment": {},
        }
        for family, queue in (("now", False), ("queued", True)):
            given = {**command, "attributes": {}, "family": family, "queue": queue}
            await it.command("admin", "RunCommand", **given, pools=["small:3", "large"])
        with pytest.raises(Refused, match="--pool: expected a pool as NAME"):
            await it.command("admin", "RunCommand", **given, pools=["small:x"])
        await it.command("admin", "SubmitJob", submission=job("[small:3, large]"))
        with pytest.raises(Refused, match=r"tasks.a: other is not a capacity provider.*FARGATE_SPOT"):
            await it.command("admin", "SubmitJob", submission=job("other"))
        with pytest.raises(ValueError, match=r"tasks.a.pool: small is named twice"):
            job("[small, small]")
        await trio.sleep(10)
        assert by_pool(it) == {"small": 18, "large": 6}

        await it.command("data", "EditService", name="data-web", pools=["large"])
        await trio.sleep(20)
        assert by_pool(it, group="service:data-web") == {"large": 4}
        for pools, default, why in (
            (["small"], (), "ResourceInUseException.*large is in use by service data-web"),
            (["large", "other"], (), "other does not exist"),
            (["large"], strategy(small=1), "small is not in capacityProviders"),
        ):
            with pytest.raises(Refused, match=why):
                await listing(it, *pools, default=default)
        await it.command("data", "EditService", name="data-web", pools=[""])
        await listing(it, "small", "large", default=strategy(small=1))
        assert (await it.run("data", "data-f")).instance == "i-small"


async def test_a_cluster_of_an_earlier_release_may_name_providers_that_never_existed(
    tmp_path, autojump_clock
):
    async with shared_cluster(tmp_path) as it:
        default = (Item(capacity_provider="asg"), Item(capacity_provider="unlisted"))
        old = Cluster(
            cluster_name=CLUSTER, capacity_providers=("asg",), default_capacity_provider_strategy=default
        )
        await put(it, keys.cluster(CLUSTER), old)
        assert (await it.run("data", "data-f")).task.capacity_provider_name == ""
        settings = [{"name": "containerInsights", "value": "enabled"}]
        await it.aws("admin", "UpdateCluster", cluster=CLUSTER, settings=settings)
        await listing(it, "asg", "FARGATE", default=strategy(asg=1))


async def test_a_task_waits_as_provisioning_for_a_pool_that_can_grow(tmp_path, autojump_clock, monkeypatch):
    async with pooled(tmp_path) as it:
        await put(it, Kind.PROVIDER.key("large", "s"), Provider(cpu=1000, memory=1000))
        await join(it, "small")
        params = {"taskDefinition": "data-f", "capacityProviderStrategy": strategy(large=4, small=1)}
        await it.aws("admin", "sqs:CreateQueue", QueueName="q")
        pattern = json.dumps({"detail": {"lastStatus": ["PROVISIONING", "STOPPED"]}})
        await it.aws("admin", "events:PutRule", Name="r", EventPattern=pattern)
        await it.aws("admin", "events:PutTargets", Rule="r", Targets=[{"Id": "t", "Arn": QUEUE_ARN}])
        answer = await it.aws("data", "RunTask", **params, count=5, clientToken="t")
        small, *tasks = answer["tasks"]
        assert not answer["failures"] and (small["capacityProviderName"], len(tasks)) == ("small", 4)
        assert {(t["lastStatus"], t["capacityProviderName"]) for t in tasks} == {("PROVISIONING", "large")}
        assert not any("containerInstanceArn" in task for task in tasks)
        assert (await it.aws("data", "RunTask", **params, count=5, clientToken="t"))["tasks"][1:] == tasks
        stopped, unqueued, late, placed = arns = [task["taskArn"] for task in tasks]
        await trio.sleep(5)

        listed, token = [], {}
        while token is not None:
            page = await it.aws("data", "ListTasks", maxResults=2, **token)
            listed, token = (
                listed + page["taskArns"],
                page.get("nextToken") and {"nextToken": page["nextToken"]},
            )
        assert listed == sorted([small["taskArn"], *arns])
        for caller, only in (
            ("zebra", {}),
            ("data", {"family": "other"}),
            ("data", {"desiredStatus": "STOPPED"}),
        ):
            assert not (await it.aws(caller, "ListTasks", **only))["taskArns"]
        with pytest.raises(Refused, match="not authorized"):
            await it.aws("zebra", "StopTask", task=stopped)
        with pytest.raises(Refused, match="on no container instance"):
            await it.aws("admin", "SubmitTaskStateChange", task=stopped, status="STOPPED")
        monkeypatch.setattr(waiting, "WAITING_MAX", 4)
        with pytest.raises(Refused, match="at most 4 may wait"):
            await it.aws("data", "RunTask", **params)
        await it.quota("zebra", maximum={"tasks": 1})
        some = await it.aws("zebra", "RunTask", **{**params, "taskDefinition": "zebra-f"}, count=2)
        assert (len(some["tasks"]), some["failures"][0]["reason"]) == (1, "QUOTA")
        more = await it.aws("zebra", "RunTask", **{**params, "taskDefinition": "zebra-f"})
        assert (more["tasks"], more["failures"][0]["reason"]) == ([], "QUOTA")

        await it.aws("data", "TagResource", resourceArn=placed, tags=[{"key": "k", "value": "v"}])
        await it.aws("data", "StopTask", task=stopped, reason="no more")
        await it.command("data", "DequeueRuns", runs=[unqueued.rpartition("/")[2]])
        at = it.state.queue(CLUSTER)[name := late.rpartition("/")[2]]
        now = trio.current_time()
        old = replace(
            at.record, not_after=now, task=replace(at.record.task, created_at=now - waiting.WAIT_S_MAX)
        )
        await put(it, keys.queued(CLUSTER, name), old)
        await join(it, "large")
        await it.app.api.live.latest()
        [ending] = outlived(it.state, CLUSTER, trio.current_time(), token_keep_s=1e6, stopped_keep_s=1e6)
        await it.here.journal.offer(ending)
        found = await described(it, *arns)
        assert [(t["lastStatus"], t.get("stopCode")) for t in found] == [
            *[("STOPPED", "UserInitiated")] * 2,
            ("STOPPED", "TaskFailedToStart"),
            ("RUNNING", None),
        ]
        assert found[0]["stoppedReason"] == "no more" and "within 30 minutes" in found[2]["stoppedReason"]
        assert found[3]["containerInstanceArn"].endswith("/i-large") and found[3]["tags"]
        assert all(new["version"] > before["version"] for new, before in zip(found, tasks, strict=True))
        await trio.sleep(5)
        events = await it.aws("admin", "sqs:ReceiveMessage", QueueUrl=QUEUE_URL, MaxNumberOfMessages=10)
        details = (json.loads(message["Body"])["detail"] for message in events["Messages"])
        assert [each["lastStatus"] for each in details if each["taskArn"] == stopped] == [
            "PROVISIONING",
            "STOPPED",
        ]
        assert not it.state.queue(CLUSTER) and not it.state.invalid
        assert len((await it.command("data", "ListTasks", include_stopped=True))["tasks"]) == 5
        assert len([*outlived(it.state, CLUSTER, now + 99, token_keep_s=1e6, stopped_keep_s=1)]) == 3


async def test_a_fargate_task_in_a_new_cluster_waits_for_a_provider_that_is_late(tmp_path, autojump_clock):
    async def announce():
        await trio.sleep(0.5)
        await put(it, Kind.PROVIDER.key("FARGATE", "s"), Provider())

    async with pooled(tmp_path) as it:
        await it.aws("admin", "CreateCluster", clusterName="own")
        await it.aws("admin", "RegisterTaskDefinition", **DEFINITION)
        params = {name: SERVICE[name] for name in ("taskDefinition", "launchType", "networkConfiguration")}
        assert (await it.aws("admin", "RunTask", cluster="own", **params))["failures"]
        it.here.nursery.start_soon(announce)
        [task] = (await it.aws("admin", "RunTask", cluster="own", **params))["tasks"]
        assert task["lastStatus"] == "PROVISIONING"


async def test_a_started_machine_stays_in_its_pool_and_its_data_keeps_the_cluster(tmp_path, autojump_clock):
    async with pooled(tmp_path) as it:
        await it.aws("admin", "CreateCluster", clusterName="own")
        given = attributes({POOL_ATTRIBUTE: "FARGATE", MACHINE_ATTRIBUTE: "m"})
        instance = ContainerInstance(registered_resources=resources(1, 1), attributes=given)
        await it.here.journal.offer(offers.register_instance("own", "i", instance))
        await put(it, keys.volume("own", "v"), VolumeHome(name="v", instance="i"))
        await put(
            it,
            Kind.MACHINE.key("own", "FARGATE", "m"),
            Machine(name="m", state=MachineState.JOINED, instance="i"),
        )
        await put(it, Kind.POOL_STATUS.key("own", "FARGATE"), PoolStatus(history=it.here.journal.cluster))
        for name, value, why in [
            (POOL_ATTRIBUTE, "small", "its pool started it"),
            (POOL_ATTRIBUTE, "FARGATE", "only an agent"),
            (MACHINE_ATTRIBUTE, "other", "only an agent"),
        ]:
            changes = [{"name": name, "value": value, "targetId": "i"}]
            with pytest.raises(Refused, match=why):
                await it.aws("admin", "PutAttributes", cluster="own", attributes=changes)
        with pytest.raises(Refused, match="machine m may hold data"):
            await it.aws("admin", "DeleteCluster", cluster="own")
        await it.here.journal.delete(keys.volume("own", "v"))
        await it.aws("admin", "DeleteCluster", cluster="own")
