"""Under ``synod up``, only an administrator gets tasks that run as the owner."""

from contextlib import asynccontextmanager

import pytest

from cluster.containers.confinement import AS_OWNER
from synod.api.auth.policy.principals import Attached
from tests.agent.world import CLUSTER
from tests.support.api.batch import definition
from tests.support.api.callers import arn
from tests.support.api.tenants import Refused, allowing, shared_cluster

WIDE = allowing("ecs:*", "events:*", "scheduler:*", "batch:*")
USERS = {"wide": [WIDE], "member": [WIDE, Attached(name="team", clusters=("data",))]}
AS_ITS_OWNER = "as its owner.*--admin"


@asynccontextmanager
async def up(path):
    async with shared_cluster(path, agents="a", schedulers=0, others=USERS) as it:
        await it.define("f")
        await it.run("wide", "f")  # elsewhere, the policy decides
        [instance] = it.state.instance_ids(CLUSTER)
        await it.aws("admin", "PutAttributes", attributes=[{"name": AS_OWNER, "targetId": instance}])
        yield it


def target(family):
    return {"Arn": arn("ecs", f"cluster/{CLUSTER}"), "EcsParameters": {"TaskDefinitionArn": family}}


def schedule(name, family):
    when = {"ScheduleExpression": "rate(1 day)", "FlexibleTimeWindow": {"Mode": "OFF"}}
    return {"Name": name, **when, "Target": {**target(family), "RoleArn": "arn:aws:iam::123456789012:role/x"}}


async def test_no_policy_starts_or_changes_unconfined_work(tmp_path, autojump_clock):
    async with up(tmp_path) as it:
        [instance] = it.state.instance_ids(CLUSTER)
        await it.aws("admin", "CreateService", serviceName="s", taskDefinition="f", desiredCount=0)
        await it.aws("wide", "CreateCluster", clusterName="other")
        await it.aws("wide", "events:PutRule", Name="r", ScheduleExpression="rate(1 day)")
        for caller in USERS:
            for action, params in (
                ("RunTask", {"taskDefinition": "f"}),
                ("RunTask", {"taskDefinition": "f", "cluster": "other"}),  # it would get a new machine
                ("StartTask", {"taskDefinition": "f", "containerInstances": [instance]}),
                ("CreateService", {"serviceName": "t", "taskDefinition": "f", "desiredCount": 1}),
                ("UpdateService", {"service": "s", "taskDefinition": "data-f"}),
                ("DeleteAttributes", {"attributes": [{"name": AS_OWNER, "targetId": instance}]}),
                ("scheduler:CreateSchedule", schedule("n", "f")),
                ("events:PutTargets", {"Rule": "r", "Targets": [{"Id": "t", **target("f")}]}),
            ):
                with pytest.raises(Refused, match=AS_ITS_OWNER):
                    await it.aws(caller, action, **params)
        assert (await it.run("member", "data-f")).task.confined
        await it.aws("wide", "StopTask", task=(await it.run("admin", "f")).id)
        await it.aws("admin", "CreateCluster", clusterName="data")
        await it.aws(
            "wide", "CreateService", cluster="data", serviceName="s", taskDefinition="f", desiredCount=0
        )


async def test_no_policy_decides_what_the_owners_schedules_and_rules_run(tmp_path, autojump_clock):
    async with up(tmp_path) as it:
        for family in ("timed", "fired", "pinned"):
            await it.define(family)
        await it.aws("admin", "scheduler:CreateSchedule", **schedule("a", "timed"))
        await it.aws("admin", "scheduler:CreateSchedule", **schedule("b", "pinned:1"))
        await it.aws("admin", "events:PutRule", Name="r", EventPattern='{"source": ["x"]}')
        await it.aws("admin", "events:PutTargets", Rule="r", Targets=[{"Id": "t", **target("fired")}])
        for family in ("timed", "fired"):
            with pytest.raises(Refused, match=AS_ITS_OWNER):
                await it.define(family, "wide")
            await it.define(family)
        await it.define("pinned", "wide")
        await it.aws("wide", "batch:RegisterJobDefinition", **definition("j"))
        order = [{"order": 1, "computeEnvironment": CLUSTER}]
        await it.aws(
            "admin", "batch:CreateJobQueue", jobQueueName="q", priority=1, computeEnvironmentOrder=order
        )
        job = {"Arn": arn("batch", "job-queue/q"), "BatchParameters": {"JobDefinition": "j", "JobName": "j"}}
        await it.aws("admin", "events:PutTargets", Rule="r", Targets=[{"Id": "j", **job}])
        with pytest.raises(Refused, match=AS_ITS_OWNER):
            await it.aws("wide", "batch:RegisterJobDefinition", **definition("j"))
        with pytest.raises(Refused, match=AS_ITS_OWNER):
            await it.aws("wide", "batch:SubmitJob", jobName="j", jobQueue="q", jobDefinition="j")
        with pytest.raises(Refused, match="only an operator can start it"):
            await it.aws("wide", "events:PutRule", Name="r", EventPattern='{"source": ["y"]}')
