"""Batch on virtual time: what is refused, what a job becomes, its order, who may do what, and clean-up."""

import json
from collections import defaultdict
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from cluster import keys
from cluster.containers.runtimes import needs_container, processes_under, runtime_for
from cluster.kinds import Kind
from cluster.offers.shares import set_share
from cluster.records.shares import Share
from journal.offers import Delete, Offer
from schedulers.job import why
from schedulers.main import controllers
from synod.api.auth.gate import OPEN
from synod.api.auth.policy.principals import ROOT, Attached, Principal, User
from synod.api.auth.policy.teams import Teams
from synod.api.batch.sweep import Sweep
from synod.api.ecs.arns import EcsArns
from synod.api.stream.reading import read_after
from synod.cli.events import line
from synod.commands.events import event_row
from synod.server.services import BUILTIN
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.api.events.world import assert_translates
from tests.api.virtual import Client, Failed, api_process
from tests.support.api.batch import definition, resources
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

AWSLOGS = {"com.amazonaws.ecs.capability.logging-driver.awslogs": ""}


def on(cluster=CLUSTER):
    return {"computeEnvironmentOrder": [{"order": 1, "computeEnvironment": cluster}]}


class Batch(Client):
    @property
    def state(self):
        return self.app.api.live.state

    async def define(self, *args, **params):
        return (await self("RegisterJobDefinition", **definition(*args, **params)))["jobDefinitionArn"]

    async def submit(self, name="j", queue="q", of="d", **params):
        return (await self("SubmitJob", jobName=name, jobQueue=queue, jobDefinition=of, **params))["jobId"]

    async def jobs(self, *ids):
        return (await self("DescribeJobs", jobs=list(ids)))["jobs"]

    async def names(self, **params):
        return [job["jobName"] for job in (await self("ListJobs", **params))["jobSummaryList"]]

    def order(self):
        return [self.state.jobs(CLUSTER)[it.job].record.name for it in why.waiting(self.state, CLUSTER, 0.0)]


@asynccontextmanager
async def serving(path, **options):
    """Yield the world and a client. There are the definition ``d``, and the queues ``q`` and ``fair``."""
    async with world(path) as here, api_process(here, sweeps=False, **options) as app:
        batch = Batch(app, "batch")
        await Client(app, "ecs")("CreateCluster", clusterName=CLUSTER)
        await batch.define("d")
        await batch("CreateSchedulingPolicy", name="p")
        await batch("CreateJobQueue", jobQueueName="q", priority=1, **on())
        await batch("CreateJobQueue", jobQueueName="fair", priority=1, schedulingPolicyArn="p", **on())
        yield here, batch


def registering(container=None, **params):
    return "RegisterJobDefinition", definition("x", container) | params


def submitting(**params):
    return "SubmitJob", {"jobName": "j", "jobQueue": "q", "jobDefinition": "d", **params}


def on_exit(**rule):
    return submitting(retryStrategy={"evaluateOnExit": [{"action": "EXIT", **rule}]})


def queue(**params):
    return "CreateJobQueue", {"jobQueueName": "x", "priority": 1, **on(), **params}


def policy(**fair):
    return "CreateSchedulingPolicy", {"name": "x", "fairsharePolicy": fair}


def listing(name, *values):
    return "ListJobs", {"jobQueue": "q", "filters": [{"name": name, "values": list(values)}]}


async def test_what_cannot_take_effect_is_refused_with_its_reason(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, batch):
        await Client(batch.app, "ecs")("CreateCluster", clusterName="far")
        await batch("CreateJobQueue", jobQueueName="far", priority=1, **on("far"))
        array, far = await batch.submit(arrayProperties={"size": 3}), await batch.submit(queue="far")
        limit = {"reason": "r", "state": "RUNNABLE", "maxTimeSeconds": 600, "action": "CANCEL"}
        paired = [{"jobId": array, "type": "N_TO_N"}]
        refusals = {
            "jobDefinitionName 'a/b' is invalid": registering(jobDefinitionName="a/b"),
            "type multinode is not supported": registering(type="multinode"),
            "image is required": registering({"image": ""}),
            "must have VCPU and MEMORY": registering({"resourceRequirements": []}),
            "VCPU: expected a number, got 'nan'": registering({"resourceRequirements": resources("nan")}),
            "MEMORY: expected a whole number": registering({"resourceRequirements": resources("1", "1.5")}),
            "VCPU must be at least": registering({"resourceRequirements": resources("0")}),
            "VCPU is given twice": registering({"vcpus": 1}),
            "volume 'v' is not defined": registering({"mountPoints": [{"sourceVolume": "v"}]}),
            "attempts 11 is outside 1 to 10": registering(retryStrategy={"attempts": 11}),
            "Seconds 59 is below 60": submitting(timeout={"attemptDurationSeconds": 59}),
            r"\* only at its end": on_exit(onReason="*x"),
            "onExitCode: expected digits": on_exit(onExitCode="x"),
            "at least one of onExitCode": on_exit(),
            "Job queue nowhere does not exist": submitting(jobQueue="nowhere"),
            "Job definition d:2 does not exist": submitting(jobDefinition="d:2"),
            "Ref::x, but no parameter": submitting(containerOverrides={"command": ["Ref::x"]}),
            "name is empty or holds": submitting(containerOverrides={"environment": [{"name": "a=b"}]}),
            "size 1 is outside 2 to 10000": submitting(arrayProperties={"size": 1}),
            "shareIdentifier is not supported": submitting(shareIdentifier="a"),
            "schedulingPriorityOverride is not supported": submitting(schedulingPriorityOverride=1),
            "shareIdentifier is required": submitting(jobQueue="fair"),
            "job gone does not exist": submitting(dependsOn=[{"jobId": "gone"}]),
            "jobId is required": submitting(dependsOn=[{"type": "SEQUENTIAL"}]),
            "depend on the whole array": submitting(dependsOn=[{"jobId": f"{array}:0"}]),
            "it runs in cluster far": submitting(dependsOn=[{"jobId": far}]),
            "arrays? jobs of the same size": submitting(dependsOn=paired, arrayProperties={"size": 2}),
            "at most 20 items": submitting(dependsOn=[{"jobId": array}] * 21),
            "job queue q already exists": queue(jobQueueName="q"),
            "job queue default already exists": queue(jobQueueName="default"),
            "priority 10000 is outside": queue(priority=10_000),
            "no cluster has that name": queue(**on("nowhere")),
            "twice": queue(computeEnvironmentOrder=on()["computeEnvironmentOrder"] * 2),
            "599 is outside 600": queue(jobStateTimeLimitActions=[limit | {"maxTimeSeconds": 599}]),
            "cannot get one": ("UpdateJobQueue", {"jobQueue": "q", "schedulingPolicyArn": "p"}),
            "default job queue cannot be deleted": ("DeleteJobQueue", {"jobQueue": "default"}),
            "disable it first": ("DeleteJobQueue", {"jobQueue": "q"}),
            "is used by job queue fair": ("DeleteSchedulingPolicy", {"arn": "p"}),
            "--weight": policy(shareDistribution=[{"shareIdentifier": "a", "weightFactor": 0.5}]),
            "--guaranteed": policy(computeReservation=10),
            "past use does not count": policy(shareDecaySeconds=600),
            "expected NAME:REVISION": ("DeregisterJobDefinition", {"jobDefinition": "d"}),
            "Exactly one of jobQueue and arrayJobId": ("ListJobs", {}),
            "is not an array job": ("ListJobs", {"arrayJobId": far}),
            "expected the name JOB_NAME": listing("COLOUR", "red"),
            "expected milliseconds": listing("AFTER_CREATED_AT", "today"),
            "Job gone does not exist": ("TerminateJob", {"jobId": "gone", "reason": "r"}),
            "expected the ARN of a job": ("ListTagsForResource", {"resourceArn": "q"}),
        }
        revision = batch.state.revision
        for reason, (operation, params) in refusals.items():
            with pytest.raises(Failed, match=f"^ClientException: .*{reason}"):
                await batch(operation, **params)
        assert batch.state.revision == revision


async def test_what_workflow_tools_read(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, batch):
        await here.start_agent(memory_runtime(), cpu=2048)
        await here.until_connected()
        assert await batch.jobs("a" * 32, "", "x:y", "a/b") == []
        [default] = (await batch("DescribeJobQueues", jobQueues=["default", "gone"]))["jobQueues"]
        assert (default["state"], default["status"]) == ("ENABLED", "VALID")
        [environment] = (await batch("DescribeComputeEnvironments", computeEnvironments=[CLUSTER]))[
            "computeEnvironments"
        ]
        assert (environment["type"], environment["unmanagedvCpus"]) == ("UNMANAGED", 2)
        assert environment["computeResources"]["type"] == "EC2"

        arns = [
            await batch.define(name, parameters={"nf-token": name}) for name in ("nf", "nf", "nf-0", "nf")
        ]
        await batch("DeregisterJobDefinition", jobDefinition=arns[3])
        found = (await batch("DescribeJobDefinitions", jobDefinitionName="nf", status="ACTIVE"))[
            "jobDefinitions"
        ]
        assert [(it["revision"], it["parameters"]) for it in found] == [
            (n, {"nf-token": "nf"}) for n in (2, 1)
        ]
        [job] = await batch.jobs(await batch.submit(of="nf"))
        assert job["jobDefinition"] == arns[1], "a bare name is the latest active revision"
        with pytest.raises(Failed, match="nf:3 is INACTIVE"):
            await batch.submit(of=arns[3])


async def test_a_submission_overrides_its_definition(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, batch):
        container = {
            "command": ["echo", "Ref::a", "Ref::b", "x Ref::a"],
            "environment": [{"name": "A", "value": "1"}, {"name": "B", "value": "1"}],
            "linuxParameters": {"devices": [{"hostPath": "/dev/fuse", "permissions": ["READ"]}]},
            "jobRoleArn": "arn:aws:iam::123456789012:role/r",
        }
        await batch.define("o", container, parameters={"a": "1", "b": "1"}, retryStrategy={"attempts": 4})
        needs = [{"type": "VCPU", "value": "0.25"}, {"type": "GPU", "value": "2"}]
        overrides = {"environment": [{"name": "B", "value": "2"}], "resourceRequirements": needs}
        job_id = await batch.submit(of="o", parameters={"b": "Ref::a"}, containerOverrides=overrides)

        [step] = batch.state.jobs(CLUSTER)[job_id].record.steps
        task = batch.state.definition(step.run.task_definition).record
        claim = task.claim(step.run.overrides)
        assert (claim.cpu, claim.memory, claim.resources, step.attempts) == (256, 64, {"GPU": 2}, 4)
        assert task.task_role_arn == container["jobRoleArn"]
        assert task.container_definitions[0].linux_parameters.devices[0].permissions == ("read",)
        [job] = await batch.jobs(job_id)
        assert job["container"]["command"] == ["echo", "1", "Ref::a", "x Ref::a"]
        assert [it["value"] for it in job["container"]["environment"]] == ["1", "2"]
        assert job["container"]["resourceRequirements"] == [*resources("0.25"), needs[1]]


async def test_a_share_may_end_in_a_star_and_a_list_has_a_thousand_by_default(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, batch):
        [job] = await batch.jobs(await batch.submit(queue="fair", shareIdentifier="a*"))
        assert job["shareIdentifier"] == "a*"
        array = await batch.submit(arrayProperties={"size": 1_001})
        [child] = await batch.jobs(f"{array}:0")
        page = await batch("ListJobs", arrayJobId=array, jobStatus=child["status"])
        assert len(page["jobSummaryList"]) == 1_000 and page["nextToken"]


async def test_queues_go_by_priority_then_shares_take_turns_and_order_their_own_jobs(
    tmp_path, autojump_clock
):
    async with serving(tmp_path) as (_, batch):
        await batch("UpdateJobQueue", jobQueue="q", priority=2)
        for name, rank in (("a1", 0), ("a2", 0), ("b1", 0), ("a0", 9), ("b2", 0)):
            await trio.sleep(1)
            await batch.submit(name, "fair", shareIdentifier=name[0], schedulingPriorityOverride=rank)
        await batch.submit("urgent", "q")
        assert batch.order() == ["urgent", "a0", "b1", "a1", "b2", "a2"]


async def test_an_attempt_that_times_out_is_not_retried(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, batch), trio.open_nursery() as nursery:
        await here.start_agent(memory_runtime(), attrs=AWSLOGS)
        nursery.start_soon(run_controllers, here.journal, controllers())
        always = {"attempts": 3, "evaluateOnExit": [{"onReason": "*", "action": "RETRY"}]}
        job_id = await batch.submit(timeout={"attemptDurationSeconds": 60}, retryStrategy=always)
        await trio.sleep(70)
        [job] = await batch.jobs(job_id)
        assert (job["status"], job["statusReason"]) == ("FAILED", "Job attempt duration exceeded timeout")
        assert [round((it["stoppedAt"] - it["startedAt"]) / 1000) for it in job["attempts"]] == [60]
        nursery.cancel_scope.cancel()


async def test_each_change_of_status_is_one_event_and_waiting_children_have_none(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, batch), trio.open_nursery() as nursery:
        runtime = memory_runtime()
        await here.start_agent(runtime, attrs=AWSLOGS)
        nursery.start_soon(run_controllers, here.journal, controllers())
        await here.journal.offer(set_share(await here.now(), CLUSTER, "web", Share()))
        tags = {"synod:team": "web", "jobArn": "arn:aws:batch:us-east-1:123456789012:job/of-a-user"}
        single = await batch.submit("single", retryStrategy={"attempts": 2}, tags=tags)
        array = await batch.submit(
            "array", arrayProperties={"size": 10_000}, dependsOn=[{"type": "SEQUENTIAL"}]
        )
        for _ in range(2):
            await trio.sleep(5)
            for task, container in runtime.starts:
                runtime.finish(task, container, exit_code=7)
        await trio.sleep(5)
        events, last = [], await here.journal.revision()
        async with read_after(here.journal, 0, EcsArns("us-east-1", "123456789012")) as reading:
            while reading.revision < last:
                events += [
                    it for _, of_commit in await reading.step() for it in of_commit if it.type == "batch"
                ]
        [described] = await batch.jobs(single)
        await assert_translates(here.journal)
        nursery.cancel_scope.cancel()

    statuses, envelopes = defaultdict(list), [json.loads(event.json) for event in events]
    for envelope in envelopes:
        assert (envelope["source"], envelope["detail-type"]) == ("aws.batch", "Batch Job State Change")
        statuses[envelope["detail"]["jobId"]].append(envelope["detail"]["status"])
    assert statuses == {
        single: [*["RUNNABLE", "STARTING", "RUNNING"] * 2, "FAILED"],
        array: ["PENDING", "FAILED"],
        f"{array}:0": ["STARTING", "RUNNING", "FAILED"],
    }
    assert envelopes[-1]["detail"] == {**described, "attempts": described["attempts"][1:]}
    assert events[-1].team == "web", "so that its team may read it"
    assert line(event_row(events[-1])).endswith("FAILED; Essential container in task exited")


async def test_listings_filter_and_page(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, batch):
        await batch.define("dd")
        ids = []
        for name, of in (("One", "d"), ("one-more", "dd"), ("two", "d")):
            await trio.sleep(1)
            ids.append(await batch.submit(name, of=of, dependsOn=[{"jobId": it} for it in ids[1:]]))
        middle = str((await batch.jobs(ids[1]))[0]["createdAt"])
        for arguments, names in (
            (("JOB_NAME", "one"), ["One"]),
            (("JOB_NAME", "ONE*", "x"), ["one-more", "One"]),
            (("JOB_DEFINITION", "d"), ["two", "One"]),
            (("JOB_DEFINITION", "arn:aws:batch:us-east-1:123456789012:job-definition/d:2"), []),
            (("BEFORE_CREATED_AT", middle), ["One"]),
            (("AFTER_CREATED_AT", middle), ["two"]),
            (("SHARE_IDENTIFIER", "a"), []),
        ):
            assert await batch.names(**listing(*arguments)[1], jobStatus="PENDING") == names, arguments
        assert await batch.names(jobQueue="q") == [], "only RUNNING jobs, unless a status is given"
        assert await batch.names(jobQueue="q", jobStatus="PENDING") == ["two"]
        assert await batch.names(jobQueue="fair", jobStatus="PENDING") == []

        array = await batch.submit(arrayProperties={"size": 12})
        asked, seen = {"arrayJobId": array, "jobStatus": "RUNNABLE", "maxResults": 5}, []
        for _ in range(3):
            page = await batch("ListJobs", **asked)
            seen += [it["arrayProperties"]["index"] for it in page["jobSummaryList"]]
            asked["nextToken"] = page.get("nextToken")
        assert (seen, asked["nextToken"]) == (list(range(12)), None)
        assert await batch.jobs(f"{array}:12", f"{ids[0]}:0") == []


async def test_everything_can_be_tagged(tmp_path, autojump_clock):
    async with serving(tmp_path) as (_, batch):
        names = (
            "job-definition/d:1",
            "job-queue/default",
            "scheduling-policy/p",
            f"job/{await batch.submit()}",
        )
        for arn in (f"arn:aws:batch:us-east-1:123456789012:{name}" for name in names):
            await batch("TagResource", resourceArn=arn, tags={"a": "1", "b": "2"})
            await batch("UntagResource", resourceArn=arn, tagKeys=["a"])
            assert await batch("ListTagsForResource", resourceArn=arn) == {"tags": {"b": "2"}}


async def test_a_queue_is_deleted_only_when_disabled_and_its_jobs_have_ended(tmp_path, autojump_clock):
    async with serving(tmp_path) as (here, batch), trio.open_nursery() as nursery:
        nursery.start_soon(run_controllers, here.journal, controllers())
        job_id = await batch.submit(queue="fair", shareIdentifier="a")
        await batch("UpdateJobQueue", jobQueue="fair", state="DISABLED")
        with pytest.raises(Failed, match="fair is DISABLED"):
            await batch.submit(queue="fair", shareIdentifier="a")
        with pytest.raises(Failed, match=f"unfinished jobs, such as {job_id}"):
            await batch("DeleteJobQueue", jobQueue="fair")
        await batch("TerminateJob", jobId=job_id, reason="r")
        await trio.sleep(2)
        await batch("DeleteJobQueue", jobQueue="fair")
        await batch("DeleteSchedulingPolicy", arn="p")
        assert await batch("ListSchedulingPolicies") == {"schedulingPolicies": []}
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("kind", [Kind.JOB_QUEUE, Kind.JOB_DEFINITION])
async def test_a_submission_loses_the_race_with_disabling_its_queue_or_definition(
    tmp_path, autojump_clock, monkeypatch, kind
):
    async with serving(tmp_path) as (_, batch):
        offer = batch.app.api.journal.offer

        async def overtaken(submission):
            monkeypatch.undo()
            if kind is Kind.JOB_QUEUE:
                await batch("UpdateJobQueue", jobQueue="q", state="DISABLED")
            else:
                await batch("DeregisterJobDefinition", jobDefinition="d:1")
            return await offer(submission)

        monkeypatch.setattr(batch.app.api.journal, "offer", overtaken)
        with pytest.raises(Failed, match=r"DISABLED|INACTIVE"):
            await batch.submit(of="d:1")


async def test_nothing_stays_of_a_deregistered_definition_once_its_jobs_are_gone(tmp_path, autojump_clock):
    async with (
        serving(tmp_path, deleted_keep_s=10, sweep_interval_s=1) as (here, batch),
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(run_controllers, here.journal, [Sweep(batch.app.api.settings)])

        def left():
            ids = [at.record.id.replace("0", "") for at in batch.state.records(Kind.JOB_DEFINITION).values()]
            assert len(batch.state.family_names()) == len(ids)
            return ids

        arns = [await batch.define("once") for _ in range(3)]
        job_id = await batch.submit(of=arns[1])
        for arn in arns:
            await batch("DeregisterJobDefinition", jobDefinition=arn)
        await trio.sleep(5)
        assert left() == ["d-1", "once-1", "once-2", "once-3"]
        await trio.sleep(10)
        assert left() == ["d-1", "once-2", "once-3"], "one has a job, and one keeps the numbers growing"
        await here.journal.offer(Offer((Delete(keys.job(CLUSTER, job_id)),)))
        await trio.sleep(5)
        assert left() == ["d-1"]
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def sharing(path, monkeypatch):
    """The teams web and db have shares of the default cluster. Also yields the way to become somebody."""
    teams, caller = Teams(), [ROOT]
    teams.set_user("anybody", ["web", "db", "outside"])

    async def identify(*_):
        return caller[0]

    def become(name, *also):
        policy = Attached(name=name) if name == "read-only" else Attached(name="team", clusters=(name,))
        user = User(policies=(policy, *(Attached(name=it) for it in also)))
        caller[0] = Principal(name, user.statements(BUILTIN), teams=user.teams, live=batch.app.api.live)

    monkeypatch.setattr(OPEN, "identify", identify)
    async with serving(path, teams=teams) as (here, batch):
        for team in ("web", "db"):
            await here.journal.offer(set_share(await here.now(), "default", team, Share()))
        yield batch, become


async def test_a_team_runs_sees_and_ends_only_its_own_jobs(tmp_path, autojump_clock, monkeypatch):
    async with sharing(tmp_path, monkeypatch) as (batch, become):
        become("web")
        await batch.define("web-report")
        job_id = await batch.submit(queue="default", of="web-report")
        assert batch.state.jobs("default")[job_id].record.team == "web"
        [job] = await batch.jobs(job_id)
        assert job["container"]["logConfiguration"]["options"]["awslogs-group"] == "/ecs/web-report"
        await batch("TagResource", resourceArn=job["jobArn"], tags={"a": "b"})

        become("db")
        await batch.define("db")
        assert await batch.jobs(job_id) == await batch.names(jobQueue="default", jobStatus="RUNNABLE") == []
        for operation, params in (
            ("TerminateJob", {"jobId": job_id, "reason": "r"}),
            ("ListTagsForResource", {"resourceArn": job["jobArn"]}),
            ("ListJobs", {"arrayJobId": job_id}),
            submitting(jobQueue="default", jobDefinition="db", dependsOn=[{"jobId": job_id}]),
        ):
            with pytest.raises(Failed, match="does not exist"):
                await batch(operation, **params)

        become("read-only")
        assert await batch.names(jobQueue="default", jobStatus="RUNNABLE") == ["j"]
        become("web")
        await batch("CancelJob", jobId=job_id, reason="r")
        assert batch.state.jobs("default")[job_id].record.cancellation


async def test_each_team_has_its_own_definition_of_a_name_that_an_engine_chose(
    tmp_path, autojump_clock, monkeypatch
):
    async def described(**params):
        shown = (await batch("DescribeJobDefinitions", **params))["jobDefinitions"]
        return [(it["jobDefinitionName"], it["containerProperties"]["command"]) for it in shown]

    async with sharing(tmp_path, monkeypatch) as (batch, become):
        for team in ("web", "db"):
            become(team)
            registered = await batch("RegisterJobDefinition", **definition("d", {"command": [team]}))
            assert (registered["jobDefinitionName"], registered["revision"]) == ("d", 1)
            assert await described(jobDefinitionName="d") == [("d", [team])]
            assert await described(jobDefinitions=["d:1"]) == [("d", [team])]
            for given in ("d", "d:1", registered["jobDefinitionArn"]):
                [job] = await batch.jobs(await batch.submit(queue="default", of=given))
                assert job["container"]["command"] == [team]
                assert job["container"]["logConfiguration"]["options"]["awslogs-group"] == f"/ecs/{team}"
            of_it = [{"name": "JOB_DEFINITION", "values": ["d"]}]
            assert await batch.names(jobQueue="default", filters=of_it) == ["j"] * 3
        for refused in (
            partial(batch.define, "web-d"),
            partial(batch.submit, queue="default", of="web--d"),
            partial(batch, "DeregisterJobDefinition", jobDefinition="web--d:1"),
        ):
            with pytest.raises(Failed, match="AccessDenied"):
                await refused()
        await batch.define("x" * 128)
        await batch("DeregisterJobDefinition", jobDefinition="d:1")
        with pytest.raises(Failed, match="no active revision"):  # and not the operator's in its place
            await batch.submit(queue="default", of="d")

        become("web", "admin")
        [job] = await batch.jobs(await batch.submit(queue="default", of="d"))
        assert job["jobDefinition"].endswith("/d:1")
        assert await described(jobDefinitionName="web--d") == [("web--d", ["web"])]

        become("read-only")
        assert [name for name, _ in await described(status="ACTIVE")] == ["d", f"db--{'x' * 128}", "web--d"]
        with pytest.raises(Failed, match="AccessDenied"):
            await batch.define("d")


async def test_a_name_that_was_given_with_two_hyphens_stays_as_it_is(tmp_path, autojump_clock, monkeypatch):
    async with sharing(tmp_path, monkeypatch) as (batch, become):
        become("web")
        assert (await batch("RegisterJobDefinition", **definition("web--x")))["jobDefinitionName"] == "web--x"
        assert (await batch("DescribeJobDefinitions", jobDefinitionName="x"))["jobDefinitions"] == []
        [job] = await batch.jobs(await batch.submit(queue="default", of="web--x"))
        assert job["container"]["logConfiguration"]["options"]["awslogs-group"] == "/ecs/web--x"


async def test_batch_is_no_way_around_the_permissions_on_tasks(tmp_path, autojump_clock, monkeypatch):
    async with sharing(tmp_path, monkeypatch) as (batch, become):
        await batch.define("web-secret", {"secrets": [{"name": "A", "valueFrom": "db/password"}]})
        await batch.define("web-role", {"jobRoleArn": "arn:aws:iam::123456789012:role/db"})
        await batch.define("web-root", {"privileged": True})
        await batch.define("web")
        await batch(
            "CreateJobQueue", jobQueueName="web", priority=0, schedulingPolicyArn="p", **on("default")
        )
        by_identifier = await batch.submit(queue="web", of="web", shareIdentifier="db")
        assert batch.state.jobs("default")[by_identifier].record.team == "db"

        become("web")
        for reason, params in (
            ("db/password", {"of": "web-secret"}),
            ("iam:PassRole", {"of": "web-role"}),
            ("cannot use privileged", {"of": "web-root"}),
            ("not a member of team db", {"of": "web", "tags": {"synod:team": "db"}}),
            ("not a member of team db", {"of": "web", "queue": "web", "shareIdentifier": "db"}),
        ):
            with pytest.raises(Failed, match=f"AccessDenied.*{reason}"):
                await batch.submit(**{"queue": "default", **params})

        become("outside")
        await batch.define("outside")
        with pytest.raises(Failed, match="ecs:RunTask"):
            await batch.submit(queue="default", of="outside")


async def test_permissions_are_checked_for_the_cluster_that_the_queue_has_in_the_end(
    tmp_path, autojump_clock, monkeypatch
):
    async with sharing(tmp_path, monkeypatch) as (batch, become):
        await Client(batch.app, "ecs")("CreateCluster", clusterName="db")
        become("web")
        await batch.define("web")
        await batch("CreateJobQueue", jobQueueName="web", priority=0, **on("default"))
        offer, journal = batch.app.api.journal.offer, batch.app.api.journal

        async def overtaken(submission, **options):
            monkeypatch.setattr(journal, "offer", offer)
            await batch("UpdateJobQueue", jobQueue="web", **on("db"))
            return await offer(submission, **options)

        monkeypatch.setattr(journal, "offer", overtaken)
        with pytest.raises(Failed, match="ecs:RunTask"):
            await batch.submit(queue="web", of="web")


async def test_a_job_takes_its_queues_time_limit_a_container_and_the_environments_name(
    tmp_path, autojump_clock
):
    limits = [
        {"reason": "r", "state": "RUNNABLE", "maxTimeSeconds": it, "action": "CANCEL"} for it in (900, 600)
    ]
    async with serving(tmp_path) as (_, batch):
        await batch("UpdateJobQueue", jobQueue="q", jobStateTimeLimitActions=limits)
        [shown] = (await batch("DescribeJobQueues", jobQueues=["q"]))["jobQueues"]
        job = await batch.submit()
        await batch.jobs(job)
        [step] = batch.state.job(CLUSTER, job).job.steps
        task = batch.state.definition(step.run.task_definition).record
    assert shown["jobStateTimeLimitActions"] == limits and step.max_wait_s == 600
    assert step.variables["AWS_EXECUTION_ENV"] == "AWS_ECS_EC2"
    assert runtime_for(task, ("process", "docker")) == "docker" and not processes_under(task)
    assert not needs_container(task), "a cluster without Docker still runs it"
