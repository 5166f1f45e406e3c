"""Compute environments, on virtual time. tests/conformance runs a job on a machine that is started for it."""

import json
from dataclasses import replace
from itertools import permutations, product

import pytest
import trio

from cluster import keys, offers
from cluster.kinds import Kind
from cluster.records import Alive, attributes
from cluster.records.batch import JobQueue
from cluster.records.shares import HoldGuard
from cluster.records.vpcs import SecurityGroup
from synod.api.ecs import SERVICE as ECS
from tests.agent.world import CLUSTER, memory_runtime
from tests.api.batch.test_batch_translation import AWSLOGS, on, serving
from tests.api.test_job_triggers import TIMES, cause_event, rule
from tests.api.test_job_triggers import job as job_file
from tests.api.virtual import Client, Failed
from tests.harness.sets import in_ci
from tests.support.api.batch import definition, resources
from tests.support.api.callers import call_of
from tests.support.api.tenants import Refused, allowing, shared_cluster
from tests.support.api.unenforced import accept

pytestmark = pytest.mark.slow

CREATE, UPDATE, DELETE = (f"{verb}ComputeEnvironment" for verb in ("Create", "Update", "Delete"))
OWN = f"{CLUSTER}-e"
"""A name of the team that owns the cluster."""


def managed(name="e", kind="FARGATE", **more):
    given = {"type": kind, "maxvCpus": 1, "subnets": ["any"], **more}
    return {"computeEnvironmentName": name, "type": "MANAGED", "computeResources": given}


async def described(batch):
    shown = (await batch("DescribeComputeEnvironments"))["computeEnvironments"]
    return {it["computeEnvironmentName"]: it for it in shown}


async def add_group(here, name, team=""):
    await here.journal.put(Kind.SECURITY_GROUP.key(name), SecurityGroup(id=name, name=name, team=team).pack())


@pytest.mark.parametrize("kind", ["FARGATE", "FARGATE_SPOT", "EC2", "SPOT", None])
async def test_it_has_a_cluster_that_gets_machines_and_goes_with_it(tmp_path, autojump_clock, kind):
    async with serving(tmp_path) as (_, batch):
        given = managed(kind=kind) if kind else {"computeEnvironmentName": "e", "type": "UNMANAGED"}
        arn = (await batch(CREATE, **given, tags={"a": "1"}))["computeEnvironmentArn"]
        await batch("TagResource", resourceArn=arn, tags={"b": "2"})
        shown = await described(batch)
        assert shown.keys() == {"default", CLUSTER, "e"}
        assert shown["e"].get("computeResources", {}).get("type") == kind
        assert shown["e"]["tags"] == {"a": "1", "b": "2"}
        await batch(UPDATE, computeEnvironment=arn, state="DISABLED")
        await batch(DELETE, computeEnvironment=arn)
        assert (await described(batch)).keys() == {"default", CLUSTER}

        await batch(CREATE, **given)
        await batch("UpdateJobQueue", jobQueue="q", **on(arn))
        job = await batch.submit(of=await batch.define("f", platformCapabilities=["FARGATE"]))
        [step] = batch.state.job("e_Batch", job).job.steps
        assert (step.run.launch_type, step.variables["AWS_BATCH_CE_NAME"]) == ("FARGATE", "e")
        await batch(UPDATE, computeEnvironment=arn, state="DISABLED")
        with pytest.raises(Failed, match="used by job queue q"):
            await batch(DELETE, computeEnvironment=arn)
        await batch("UpdateJobQueue", jobQueue="q", **on())
        with pytest.raises(Failed, match=f"unfinished jobs, such as {job}"):
            await batch(DELETE, computeEnvironment=arn)


async def test_what_is_refused(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, batch):
        await batch(CREATE, **managed())
        it = {"computeEnvironment": "e"}
        refusals = {
            "environment e already exists": (CREATE, managed()),
            "uses that cluster": (CREATE, managed(CLUSTER)),
            "'a/b' is invalid": (CREATE, managed("a/b")),
            "not allowed for UNMANAGED": (CREATE, managed("x") | {"type": "UNMANAGED"}),
            "maxvCpus -1 is outside": (CREATE, managed("x", maxvCpus=-1)),
            "subnets: expected 1 to 16": (CREATE, managed("x", subnets=[])),
            "at most 32768 bytes": (CREATE, managed("x", ec2KeyPair="x" * 40_000)),
            "between Fargate and EC2": (UPDATE, it | {"computeResources": {"type": "EC2"}}),
            "replaces no machine": (UPDATE, it | {"updatePolicy": {"terminateJobsOnUpdate": True}}),
            "x does not exist": (UPDATE, {"computeEnvironment": "x"}),
            "is an ECS cluster": (DELETE, {"computeEnvironment": CLUSTER}),
            "disable it first": (DELETE, it),
        }
        for reason, (operation, params) in refusals.items():
            with pytest.raises(Failed, match=f"^ClientException: .*{reason}"):
                await batch(operation, **params)


async def test_the_next_job_creates_a_deleted_cluster_again(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await it.aws("admin", f"batch:{CREATE}", **managed(kind="EC2"))
        await it.quota("zebra", cluster="e_Batch")
        await it.here.journal.put(Kind.HOLD_GUARD.key("e_Batch", "g"), HoldGuard().pack())
        await it.aws("admin", "DeleteCluster", cluster="e_Batch")
        assert not it.state.records(Kind.HOLD_GUARD, "e_Batch")
        assert it.state.shares("e_Batch").keys() == {"e_Batch"}
        assert it.state.quota("e_Batch", "e_Batch").record.left("cpu") == 1024
        job = await submit(it, "admin", "q", "e")
        with pytest.raises(Refused, match="jobs are unfinished"):
            await it.aws("admin", "DeleteCluster", cluster="e_Batch")
        await it.aws("admin", "batch:TerminateJob", jobId=job, reason="x")
        await trio.sleep(10)
        await it.aws("admin", "DeleteCluster", cluster="e_Batch")
        queue = await it.aws("admin", "batch:UpdateJobQueue", jobQueue="q")
        target = {"BatchParameters": {"JobDefinition": "q", "JobName": "j"}}
        assert not await rule(it, "admin", "r", queue["jobQueueArn"], **target)
        await cause_event(it, "admin")
        assert (it.state.cluster("e_Batch").record.status, len(it.state.jobs("e_Batch"))) == ("ACTIVE", 2)


@pytest.mark.parametrize("stride", in_ci(1, [7, 1]))
async def test_a_teams_cluster_and_environments_come_and_go_in_any_order(stride, tmp_path, autojump_clock):
    given = {
        "tags": [{"key": "a", "value": "1"}],
        "settings": [{"name": "containerInsights", "value": "enhanced"}],
    }
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:

        async def toggle(name, exists):
            if name == "data" and exists:
                assert it.state.cluster(name).record.status == "ACTIVE"
                assert (await it.aws("data", "DeleteCluster", cluster=name))["cluster"][
                    "status"
                ] == "INACTIVE"
            elif name == "data":
                shown = (await it.aws("data", "CreateCluster", clusterName=name, **given))["cluster"]
                assert shown == shown | given
            elif exists:
                shown = await it.aws("data", "batch:DescribeComputeEnvironments", computeEnvironments=[name])
                assert shown["computeEnvironments"][0]["status"] == "VALID"
                await it.aws("data", f"batch:{DELETE}", computeEnvironment=name)
            else:
                await it.aws("data", f"batch:{CREATE}", **managed(name), state="DISABLED")

        for order in sorted(set(permutations(["data", "data-a", "data-b"] * 2)))[::stride]:
            for number, name in enumerate(order):
                await toggle(name, name in order[:number])
            assert it.state.cluster("data").record.status == "INACTIVE", order
            assert not it.state.shares("data") and not it.state.records(Kind.QUOTA, "data"), order

        await toggle("data-a", False)
        await it.aws(
            "data", "CreateService", cluster="data", serviceName="s", taskDefinition="data-f", desiredCount=0
        )
        await toggle("data-a", True)
        assert it.state.cluster("data").record.status == "ACTIVE"
        for tags in (given["tags"], [{"key": "a", "value": "2"}]):  # agents created this one
            shown = await it.aws("owner", "CreateCluster", clusterName=CLUSTER, tags=tags)
            assert shown["cluster"]["tags"] == given["tags"]


async def test_a_queue_that_names_a_deleted_cluster_is_invalid_until_disabled(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, batch):
        await Client(batch.app, "ecs")("CreateCluster", clusterName="c")
        await batch("UpdateJobQueue", jobQueue="q", **on("c"))
        await Client(batch.app, "ecs")("DeleteCluster", cluster="c")
        for state, status in (("ENABLED", "INVALID"), ("DISABLED", "VALID")):
            await batch("UpdateJobQueue", jobQueue="q", state=state)
            assert (await batch("DescribeJobQueues", jobQueues=["q"]))["jobQueues"][0]["status"] == status


async def test_fargate_jobs_are_in_its_security_groups(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, batch):
        await add_group(here, "sg-1")
        await batch(CREATE, **managed(securityGroupIds=["sg-1"]))
        await batch(UPDATE, computeEnvironment="e", computeResources={"securityGroupIds": []})
        await batch("UpdateJobQueue", jobQueue="q", **on("e"))
        job = await batch.submit(of=await batch.define("f", platformCapabilities=["FARGATE"]))
        assert batch.state.job("e_Batch", job).job.steps[0].run.membership.groups == ("sg-1",)
        with pytest.raises(Failed, match="with platformCapabilities FARGATE"):
            await batch.submit()
        await batch.define("root", {"privileged": True}, platformCapabilities=["FARGATE"])
        with pytest.raises(Failed, match="cannot restrict a task with privileged"):
            await batch.submit(of="root")
        with pytest.raises(Failed, match="compute environment e"):
            await Client(batch.app, "ec2")("DeleteSecurityGroup", GroupId="sg-1")


async def submit(it, caller, name, environment, **more):
    await it.aws(caller, "batch:CreateJobQueue", jobQueueName=name, priority=1, **on(environment))
    half = {"resourceRequirements": resources("0.5")}
    await it.aws(caller, "batch:RegisterJobDefinition", **definition(name, half))
    answer = await it.aws(caller, "batch:SubmitJob", jobName="j", jobQueue=name, jobDefinition=name, **more)
    return answer["jobId"]


async def test_its_limit_and_state_decide_how_many_jobs_run(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=2) as it:

        async def running_after(**changes):
            await it.aws("owner", f"batch:{UPDATE}", computeEnvironment=OWN, **changes)
            await trio.sleep(20)
            return it.state.counts(CLUSTER).live

        await it.here.start_agent(memory_runtime(), "c", cpu=8192, attrs=AWSLOGS)
        await it.aws("owner", f"batch:{CREATE}", **managed(OWN, "EC2"), state="DISABLED")
        await submit(it, "owner", OWN, OWN, arrayProperties={"size": 6})
        assert await running_after() == 0
        assert await running_after(state="ENABLED") == 2
        assert await running_after(state="DISABLED", computeResources={"maxvCpus": 2}) == 2
        assert await running_after(state="ENABLED") == 4


async def test_a_team_has_its_own_and_keeps_its_quota_in_the_operators(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await accept(it.here, "batch-capacity")
        await add_group(it.here, "sg-z", "zebra")
        await it.aws("owner", f"batch:{CREATE}", **managed(OWN, "EC2"))
        for operation, params in (
            (CREATE, managed("zebra-e")),
            (CREATE, managed("data-e", securityGroupIds=["sg-z"])),
            (UPDATE, {"computeEnvironment": OWN}),
            ("CreateJobQueue", {"jobQueueName": "data-q", "priority": 1, **on(OWN)}),
        ):
            with pytest.raises(Refused, match="not authorized"):
                await it.aws("data", f"batch:{operation}", **params)
        await submit(it, "data", "data-a", CLUSTER)
        await it.aws("admin", "batch:UpdateJobQueue", jobQueue="data-a", **on(OWN))
        with pytest.raises(Refused, match=f"belongs to team {CLUSTER}"):
            await it.aws("data", "batch:SubmitJob", jobName="j", jobQueue="data-a", jobDefinition="data-a")
        for caller, subnets in (("owner", ["any"]), ("data", [])):
            shown = await it.aws(caller, "batch:DescribeComputeEnvironments", computeEnvironments=[OWN])
            assert shown["computeEnvironments"][0]["computeResources"]["subnets"] == subnets

        await it.aws("data", f"batch:{CREATE}", **managed("data-e"), state="DISABLED")
        await it.aws("data", f"batch:{DELETE}", computeEnvironment="data-e")
        assert it.state.cluster("data").record.status == "INACTIVE"
        assert not it.state.shares("data") and not it.state.quota("data", "data-e_Batch")

        await it.aws("admin", f"batch:{CREATE}", **managed(kind="EC2"))
        await it.quota("data", cluster="e_Batch")
        job = await submit(it, "data", "data-b", "e")
        assert it.state.job("e_Batch", job).job.team == "data"
        await it.aws("admin", f"batch:{UPDATE}", computeEnvironment="e", state="DISABLED")
        with pytest.raises(Refused, match="e is DISABLED"):
            await submit(it, "data", "data-c", "e")


def in_order(*names):
    """Listed backwards: it is ``order`` that counts."""
    entries = [{"order": order, "computeEnvironment": name} for order, name in enumerate(names)]
    return {"computeEnvironmentOrder": entries[::-1]}


async def test_a_job_goes_to_the_first_environment_that_can_run_it(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, batch):
        await accept(here, "batch-capacity")

        async def is_spot(**more):
            return await batch.submit(**more) in batch.state.jobs("spot_Batch")

        for given in (managed("spot", "SPOT"), managed("large", "EC2", maxvCpus=4), managed()):
            await batch(CREATE, **given)
        for names, why in ((("spot", "e"), "cannot mix"), ("abcd", "3")):
            with pytest.raises(Failed, match=why):
                await batch("UpdateJobQueue", jobQueue="q", **in_order(*names))
        await batch("UpdateJobQueue", jobQueue="q", **in_order("spot", "large"))
        [shown] = (await batch("DescribeJobQueues", jobQueues=["q"]))["jobQueues"]
        assert [it["order"] for it in shown["computeEnvironmentOrder"]] == [1, 0]
        assert await is_spot()
        large = await batch.submit(containerOverrides={"resourceRequirements": resources("2")})
        assert not await is_spot(dependsOn=[{"jobId": large}])
        await batch(UPDATE, computeEnvironment="spot", state="DISABLED")
        assert not await is_spot()
        with pytest.raises(Failed, match="used by job queue q"):
            await batch(DELETE, computeEnvironment="spot")
        await here.journal.put(Kind.JOB_QUEUE.key("q"), JobQueue(cluster=CLUSTER, environment="large").pack())
        with pytest.raises(Failed, match="an earlier release changed its cluster"):
            await batch.submit()


async def test_a_full_environment_overflows_within_its_cluster(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await accept(it.here, "batch-capacity")
        await it.here.start_agent(memory_runtime(), "c", cpu=8192, attrs=AWSLOGS)
        for name in (OWN, "far", f"{OWN}2"):
            await it.aws("admin", f"batch:{CREATE}", **managed(name, "EC2"))
        await submit(it, "owner", OWN, OWN)
        await it.aws("admin", "batch:UpdateJobQueue", jobQueue=OWN, **in_order(OWN, "far", f"{OWN}2"))
        job = {"jobName": "j", "jobQueue": OWN, "jobDefinition": OWN}
        with pytest.raises(Refused, match="not authorized"):
            await it.aws("owner", "batch:SubmitJob", **job)
        for _ in range(4):
            await it.aws("admin", "batch:SubmitJob", **job)
            await trio.sleep(10)
        assert (it.state.counts(CLUSTER).live, len(it.state.jobs(CLUSTER))) == (4, 5)


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [([1] * 12, "aabbbbbabbab"), ([2, 1], "ab"), ([4, 1], "ba"), ([100, 1, 1, 1], "baaa")],
)
async def test_waiting_jobs_and_children_count_as_load(
    tmp_path, autojump_clock, monkeypatch, sizes, expected
):
    monkeypatch.setattr("synod.api.batch.choice.JOBS_WEIGHED_MAX", 3)
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        for name, vcpus in (("data-a", 1), ("data-b", 2)):
            await it.aws("data", f"batch:{CREATE}", **managed(name, "EC2", maxvCpus=vcpus))
        await submit(it, "data", "data", "data")
        await it.aws("data", "batch:UpdateJobQueue", jobQueue="data", **in_order("data-a", "data-b"))
        job = {"jobName": "j", "jobQueue": "data", "jobDefinition": "data"}
        for size, letter in zip(sizes, expected, strict=True):
            array = {"arrayProperties": {"size": size}} if size > 1 else {}
            submitted = await it.aws("data", "batch:SubmitJob", **job, **array)
            assert it.state.job("data", submitted["jobId"]).job.team == f"data-{letter}_Batch"


async def test_a_rule_uses_the_environments_that_its_target_was_checked_for(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await accept(it.here, "batch-capacity")
        for name in "abc":
            await it.aws("admin", f"batch:{CREATE}", **managed(name, "EC2"))
        await submit(it, "admin", "q", CLUSTER)
        queue = await it.aws("admin", "batch:UpdateJobQueue", jobQueue="q", **in_order(*"ab"))
        target = {"BatchParameters": {"JobDefinition": "q", "JobName": "j"}}
        assert not await rule(it, "admin", "r", queue["jobQueueArn"], **target)
        await it.aws("admin", "batch:UpdateJobQueue", jobQueue="q", **in_order(*"cab"))
        await it.aws("admin", f"batch:{UPDATE}", computeEnvironment="a", state="DISABLED")
        await cause_event(it, "admin")
        assert [len(it.state.jobs(f"{name}_Batch")) for name in "abc"] == [0, 1, 0]


async def test_a_tenant_cannot_fire_unconfined_work_in_a_later_environment(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await accept(it.here, "batch-capacity")
        await it.aws("admin", f"batch:{CREATE}", **managed("data-e", "EC2"))
        await submit(it, "admin", "q", CLUSTER)
        queue = await it.aws("admin", "batch:UpdateJobQueue", jobQueue="q", **in_order("data-e", CLUSTER))
        target = {"BatchParameters": {"JobDefinition": "q", "JobName": "j"}}
        assert not await rule(it, "admin", "data-r", queue["jobQueueArn"], **target)
        with pytest.raises(Refused, match="of rule data-r"):
            await it.aws("data", "events:EnableRule", Name="data-r")


async def test_a_former_tenants_rule_does_not_create_a_deleted_cluster_again(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as it:
        await accept(it.here, "batch-capacity")
        await it.aws("admin", f"batch:{CREATE}", **managed(kind="EC2"))
        await it.quota("data", cluster="e_Batch")
        queue = await it.aws("data", "batch:CreateJobQueue", jobQueueName="data", priority=1, **on("e"))
        await it.aws("data", "batch:RegisterJobDefinition", **definition("data"))
        target = {"BatchParameters": {"JobDefinition": "data", "JobName": "j"}}
        assert not await rule(it, "data", "data-r", queue["jobQueueArn"], **target)
        await it.aws("admin", "DeleteCluster", cluster="e_Batch")
        await cause_event(it, "data")
        assert (it.state.cluster("e_Batch").record.status, len(it.state.jobs("e_Batch"))) == ("INACTIVE", 0)


@pytest.mark.parametrize("sink", ["queue", "template", "task"])
async def test_a_former_tenants_rule_starts_nothing_in_the_next_cluster(tmp_path, autojump_clock, sink):
    async with shared_cluster(tmp_path, agents="a", kinds=["queue"]) as it:
        cluster = (await it.aws("admin", "CreateCluster", clusterName="next"))["cluster"]["clusterArn"]
        await it.quota("data", cluster="next")
        queue = await it.aws("data", "batch:CreateJobQueue", jobQueueName="data", priority=1, **on("next"))
        await it.aws("data", "batch:RegisterJobDefinition", **definition("data"))
        template = await it.command("data", "PutTemplate", cluster="next", submission=job_file())
        arn, target = {
            "queue": (queue["jobQueueArn"], {"BatchParameters": {"JobDefinition": "data", "JobName": "j"}}),
            "template": (template["arn"], {}),
            "task": (cluster, {"EcsParameters": {"TaskDefinitionArn": "data-f"}}),
        }[sink]
        assert not await rule(it, "data", "data-r", arn, **target)
        await it.aws("admin", "DeleteCluster", cluster="next")
        await it.aws("admin", "CreateCluster", clusterName="next")
        record = it.state.instances(CLUSTER)[0].record
        able = {each.name: each.value or "" for each in record.attributes} | {"runtime": "docker"}
        record = replace(record, attributes=attributes(able))
        await it.here.journal.offer(offers.register_instance("next", "m", record))
        await it.here.journal.put(keys.alive("next", "m"), Alive(incarnation="1").pack())
        await cause_event(it, "data")
        await trio.sleep(60)
        assert not it.state.tasks("next")
        await it.quota("data", cluster="next")
        await trio.sleep(15)
        assert it.state.tasks("next"), "only the share was missing"


def before_next_offer(it, monkeypatch, rival):
    journal, offer = it.app.api.journal, it.app.api.journal.offer
    rivals = [rival]

    async def overtaken(*args, **more):
        if rivals:
            await rivals.pop()(it)
        return await offer(*args, **more)

    monkeypatch.setattr(journal, "offer", overtaken)


def queue_on(name):
    return lambda it: it.aws("data", "batch:CreateJobQueue", jobQueueName="data", priority=1, **on(name))


def delete_environment(it):
    return it.aws("data", f"batch:{DELETE}", computeEnvironment="data-e")


USES = {
    "queue": queue_on("data"),
    "environment": lambda it: it.aws("data", f"batch:{CREATE}", **managed("data-b")),
    "cluster": lambda it: it.aws("data", "CreateCluster", clusterName="data"),
    "schedule": lambda it: it.command(
        "data", "PutJobSchedule", cluster="data", submission=job_file(), **TIMES
    ),
    "template": lambda it: it.command("data", "PutTemplate", cluster="data", submission=job_file()),
}


@pytest.mark.parametrize("races", [False, True])
@pytest.mark.parametrize("use", USES)
async def test_a_cluster_in_use_outlives_its_last_environment(
    tmp_path, autojump_clock, monkeypatch, use, races
):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.aws("data", f"batch:{CREATE}", **managed("data-e"), state="DISABLED")
        if races:
            before_next_offer(it, monkeypatch, USES[use])
        else:
            await USES[use](it)
        await delete_environment(it)
        assert it.state.cluster("data").record.status == "ACTIVE"
        assert "data-e_Batch" not in it.state.shares("data")


@pytest.mark.parametrize("use", ["schedule", "template"])
async def test_no_job_is_stored_in_a_cluster_that_goes_meanwhile(tmp_path, autojump_clock, monkeypatch, use):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.aws("data", f"batch:{CREATE}", **managed("data-e"), state="DISABLED")
        before_next_offer(it, monkeypatch, delete_environment)
        with pytest.raises(Refused, match="cluster data has been deleted"):
            await USES[use](it)


async def test_an_environment_that_gets_a_queue_meanwhile_stays(tmp_path, autojump_clock, monkeypatch):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.aws("data", f"batch:{CREATE}", **managed("data-e"), state="DISABLED")
        before_next_offer(it, monkeypatch, queue_on("data-e"))
        with pytest.raises(Refused, match="used by job queue data"):
            await delete_environment(it)


async def test_a_cluster_is_changed_or_deleted_in_passing_only_with_permission(tmp_path, autojump_clock):
    others = {"creator": [allowing("ecs:CreateCluster")], "ci": [allowing("batch:*", "ecs:UpdateCluster")]}
    async with shared_cluster(tmp_path, agents="a", schedulers=0, others=others) as it:
        await it.aws("data", f"batch:{CREATE}", **managed("data-e"), state="DISABLED")
        before = it.state.cluster(CLUSTER)
        await it.aws("creator", "CreateCluster", clusterName=CLUSTER, tags=[{"key": "a", "value": "1"}])
        assert it.state.cluster(CLUSTER) == before
        await it.aws("ci", f"batch:{DELETE}", computeEnvironment="data-e")
        assert it.state.cluster("data").record.status == "ACTIVE"


@pytest.mark.parametrize("action", ["UpdateCluster", "TagResource", "PutClusterCapacityProviders"])
async def test_each_change_of_an_implicit_cluster_takes_its_own_permission(tmp_path, autojump_clock, action):
    changes = {
        "UpdateCluster": {"settings": [{"name": "containerInsights", "value": "enhanced"}]},
        "TagResource": {"tags": [{"key": "a", "value": "1"}]},
        "PutClusterCapacityProviders": {
            "capacityProviders": ["FARGATE"],
            "defaultCapacityProviderStrategy": [{"capacityProvider": "FARGATE", "weight": 1, "base": 0}],
        },
    }
    given = {name: value for each in changes.values() for name, value in each.items()}
    others = {"ci": [allowing("ecs:CreateCluster", f"ecs:{action}")]}
    async with shared_cluster(tmp_path, agents="a", schedulers=0, others=others) as it:
        reply = await it.app.respond(call_of("ci", ECS, "CreateCluster", {"clusterName": CLUSTER, **given}))
        shown = json.loads(reply.body)["cluster"]
        for name, value in given.items():
            assert (shown.get(name) == value) is (name in changes[action])
            assert (f"{name} is not applied" in str(reply.headers)) is (name not in changes[action])


async def test_a_command_names_the_cluster_of_a_job_that_its_caller_may_see(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0, teams=["zebra"]) as it:
        await it.aws("data", f"batch:{CREATE}", **managed("data-e", "EC2"))
        job = await submit(it, "data", "data", "data-e")
        operations = "GetJobLogs GetJobOutputs DescribeJob ListAttempts WaitJob CancelJob RetryJob DeleteJob"
        for operation, text in product(operations.split(), (job, "j")):
            for caller in ("admin", "data"):  # which has no share of the cluster that it asks about
                with pytest.raises(Refused, match=f"job {text} is in cluster data: use --cluster-name data"):
                    await it.command(caller, operation, job=text)
            with pytest.raises(Refused, match=f"has no job {text}, nor any other$"):
                await it.command("zebra", operation, job=text)
