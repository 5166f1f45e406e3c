"""Every operation and route, by a member of a team with a share: it reaches its team's work and no other.

Requests are made from botocore's models and the lists of routes and commands, so a new one is tried without a
line here. Each is aimed at the work of another team, at the operator's, and at the caller's own.
"""

import json
import re
from dataclasses import dataclass
from urllib.parse import quote, unquote

import pytest
import trio
from botocore.awsrequest import AWSRequest

from cluster import offers
from cluster.records import QueuedRun
from journal.offers import prefix_range
from synod import commands
from synod.api.auth.policy import tenants
from synod.jobs.file import read_job
from synod.server.services import SERVICES
from tests.agent.world import CLUSTER
from tests.api.auth.test_matrix_routes import REFUSED, of_commands
from tests.support.api.blox_requests import of_blox
from tests.support.api.callers import arn, call_of, model_of, sample, signed_by
from tests.support.api.tenants import read, shared_cluster
from tests.support.cluster.records import run_name

ECS_FOR_TENANTS = r"""
    (Run|Start|Stop)Task | (Describe|List)(Tasks|Services|Clusters|ContainerInstances) | .*TaskProtection
    | (Create|Update|Delete)Service | .*Service(Deployments|Revisions) | (Tag|Untag|ListTagsFor)Resource
    | ListAttributes | ListAccountSettings | DescribeCapacityProviders | .*TaskDefinition.*
    | (Continue|Stop)ServiceDeployment
"""
OF_BACKUPS = "BackUpVolume|(List|Stop)Backups|WaitBackup|FindSnapshots|RestoreVolume|ListVolumes"
ROUTES_NOT_FOR_TENANTS = rf".*/(nodes|commits|(Put|Delete)Quota|PutUnenforced|[A-Za-z]+Pools?|{OF_BACKUPS})"


@dataclass
class Work:
    """What somebody has in the cluster."""

    owner: str
    task: str
    deployment: str
    run: str
    batch_job: str
    ids: set[str]

    @property
    def name(self):
        """Of its service, its schedule and its job."""
        return f"{self.owner}-hidden"

    @property
    def secrets(self):
        return {self.name, self.deployment, f"of-{self.owner}", *self.ids}


async def work_of(it, owner, caller):
    family, name, tags = f"{owner}-f", f"{owner}-hidden", [{"key": "k", "value": f"of-{owner}"}]
    before = {view.id for view in it.state.tasks(CLUSTER)}
    task = await it.run(caller, family, startedBy=f"of-{owner}", tags=tags)
    await it.aws(caller, "CreateService", serviceName=name, taskDefinition=family, desiredCount=1, tags=tags)
    timing = {"expression": "@yearly", "timezone": "UTC", "overlap": "allow", "deadline": 1}
    size = {"count": 1, "cpu": 1, "memory": 1, "environment": {}}
    await it.command(caller, "PutSchedule", name=name, definition=family, **timing, **size)
    steps = b"tasks: {a: {command: x, cpu: 1, memory: 1}, large: {command: x, cpu: 9999}}"
    job = await it.command(caller, "SubmitJob", submission=read_job(steps, name, f"/{name}").to_params())
    container = {"image": "x", "command": ["x"], "vcpus": 9, "memory": 4}
    await it.aws(
        caller,
        "batch:RegisterJobDefinition",
        jobDefinitionName=f"{owner}-b",
        type="container",
        containerProperties=container,
    )
    submitted = {"jobName": f"of-{owner}", "jobQueue": "default", "jobDefinition": f"{owner}-b"}
    batch = (await it.aws(caller, "batch:SubmitJob", **submitted))["jobId"]
    await it.define(f"{owner}-large", container={"cpu": 9999})
    run = QueuedRun(task_definition=f"{owner}-large:1", count=1, owner=f"of-{owner}", team=task.task.team)
    await it.here.journal.offer(offers.enqueue(CLUSTER, queued := run_name(0, 0, task.id[:8]), run))
    await trio.sleep(60)  # until nothing changes by itself
    deployment = it.state.service(CLUSTER, name).service.primary.id.rpartition("/")[2]
    ids = {view.id for view in it.state.tasks(CLUSTER)} - before
    assert len(ids) == 3
    return Work(owner, task.id, deployment, queued, batch, {*ids, job["job"], queued, batch})


def of_aws(work):
    """Yield each operation of each service, with the parameters that name this work."""
    service = f"{CLUSTER}/{work.name}"
    given = {
        **dict.fromkeys(("cluster", "clusters", "clusterName"), CLUSTER),
        **dict.fromkeys(("service", "services", "serviceName", "Name"), work.name),
        **dict.fromkeys(("task", "tasks"), work.task),
        **dict.fromkeys(("containerInstance", "containerInstances", "targetId"), "i-a"),
        **dict.fromkeys(("taskDefinition", "taskDefinitions"), f"{work.owner}-f:1"),
        **dict.fromkeys(("jobId", "jobs"), work.batch_job),
        "jobQueue": "default",
        "family": f"{work.owner}-other",
        "serviceDeploymentArn": arn("ecs", f"service-deployment/{service}/{work.deployment}"),
        "serviceDeploymentArns": arn("ecs", f"service-deployment/{service}/{work.deployment}"),
        "serviceRevisionArns": arn("ecs", f"service-revision/{service}/{work.deployment}"),
    }
    for each in SERVICES:
        for name in sorted(each.handlers, key=lambda name: name.startswith(("Delete", "Deregister", "Stop"))):
            shape = model_of(each.name, each.version).operation_model(name).input_shape
            tagged = [arn("ecs", it) for it in (f"service/{service}", f"task/{CLUSTER}/{work.task}")]
            for resource in [arn("batch", f"job/{work.batch_job}")] if each.name == "batch" else tagged:
                named = {**given, "resourceArn": resource}
                params = sample(shape, named) if shape else {}
                params |= {
                    key: enum[0] for key in params if (enum := shape.members[key].metadata.get("enum"))
                }
                if name == "ListJobs":
                    params["jobStatus"] = "RUNNABLE"
                if each.name == "ecs" and name.startswith("List") and name != "ListServiceDeployments":
                    yield (
                        each,
                        name,
                        {key: it for key, it in params.items() if key in ("cluster", "resourceArn")},
                    )
                yield each, name, params
                if "resourceArn" not in params:
                    break


def of_routes(it, work):
    for route in it.app.routes:
        for method in ("GET", "POST") if route.path != commands.PATH else ():
            for about in (
                f"id={work.task}&ids={work.task}",
                f"id={work.name}",
                f"service={work.name}",
                "id=i-a",
                f"id={work.run}",
            ):
                query = (
                    "after=0" if route.path.endswith("/events") else f"cluster={CLUSTER}&{about}&terminal=x"
                )
                yield it.app.respond, method, route.path, query, b""
    for respond, method, path, query, *body in (
        *of_blox(it.app, it.hub, work.task),
        *of_commands(it.app, work.task),
    ):
        text = b"".join(body).decode() or unquote(query.partition("params=")[2])
        for old, new in (
            (f"{CLUSTER}-x", work.name),
            ('"job": "x', f'"job": "{work.name}'),
            ('["x"]', f'["{work.run}"]'),
        ):
            text = text.replace(old, new)
        yield (
            respond,
            method,
            path,
            *((f"params={quote(text)}", b"") if "params=" in query else (query, text.encode())),
        )


async def records(it):
    found = await it.here.journal.scan(*prefix_range(f"cluster/{CLUSTER}".encode()))
    return {key: record.value for key, record in found.items}


async def attempts(it, work, only=""):
    """Yield each request by a member of data: its name, its text, and its answer. ``only``: a service."""
    for respond, method, path, query, body in () if only else dict.fromkeys(of_routes(it, work)):
        reply = await respond(
            signed_by("data", "synod", AWSRequest(method, f"http://api.example{path}?{query}", data=body))
        )
        yield f"{method} {path}", unquote(f"{path} {query} {body}"), reply.status, await read(reply)
    for service, name, params in of_aws(work):
        if only not in ("", service.name):
            continue
        reply = await it.app.respond(call_of("data", service, name, params))
        yield f"{service.name}:{name}", json.dumps(params), reply.status, await read(reply)


async def trespasses(it, others, only=""):
    found, secrets = set(), set().union(*(work.secrets for work in others))

    async def theirs():
        stored = await records(it)
        await it.app.api.live.latest()
        own = (
            b"data",
            b"/capacity/",
            *(job.encode() for job, at in it.state.jobs(CLUSTER).items() if at.record.team == "data"),
            *(view.id.encode() for view in it.state.tasks(CLUSTER) if view.task.team == "data"),
        )
        return {key: value for key, value in stored.items() if not any(word in key for word in own)}

    for work in others:
        seen, before = await it.here.journal.revision(), await theirs()
        async for name, asked, status, said in attempts(it, work, only):
            assert status != 500, (name, said)
            found |= {
                f"{name} shows {secret}" for secret in secrets if secret in said and secret not in asked
            }
            is_aimed = name.startswith("ecs:") and any(secret in asked for secret in secrets)
            if is_aimed and status < 300:
                found.add(f"{name} is allowed")
            if name.startswith("GET") or seen == (revision := await it.here.journal.revision()):
                continue
            seen = revision
            if before != (after := await theirs()):
                found.add(f"{name} changes {min(key for key, _ in before.items() ^ after.items())}")
                before = after
    return found


@pytest.mark.slow
async def test_a_tenant_sees_and_touches_nothing_of_others(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path) as it:
        await it.define("ops-f")
        others = [await work_of(it, "zebra", "zebra"), await work_of(it, "ops", "admin")]
        found = await trespasses(it, others)
        assert not found, "\n".join(sorted(found))


async def test_the_console_shows_a_tenant_no_definition_of_another(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:

        async def said(path):
            request = AWSRequest("GET", f"http://api.example/_synod/console/{path}&cluster={CLUSTER}")
            return await read(await it.app.respond(signed_by("data", "synod", request)))

        await it.define("zebra-secret")
        await it.define("data-own")
        listed = await said("definitions?a=1")
        assert "data-own:1" in listed and "zebra" not in listed
        assert '"settings"' in await said("definition?id=data-own")
        for query in ("id=zebra-secret", "against=zebra-secret&id=data-own"):
            assert "no such task definition" in await said(f"definition?{query}")


@pytest.mark.slow
async def test_planted_holes_are_caught(tmp_path, autojump_clock, monkeypatch):
    async with shared_cluster(tmp_path) as it:
        work = await work_of(it, "zebra", "zebra")
        monkeypatch.setattr("synod.api.ecs.tasks.only_teams", lambda *_: None)
        monkeypatch.setattr(
            tenants, "ON_CLUSTER", {*tenants.ON_CLUSTER, "ecs:UpdateCluster", "ecs:ListTagsForResource"}
        )
        found = await trespasses(it, [work], only="ecs")
        assert {f"ecs:ListTasks shows {work.task}", "ecs:ListTagsForResource shows of-zebra"} < found


@pytest.mark.slow
async def test_a_tenant_may_use_its_own_work_and_not_the_cluster(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path) as it:
        work, wrong, shown = await work_of(it, "data", "data"), set(), {}
        async for name, _, _, said in attempts(it, work):
            shown[name] = shown.get(name, "") + said
            if name.startswith("ecs:") and "TaskDefinition" not in name:
                is_allowed = re.fullmatch(ECS_FOR_TENANTS, name.removeprefix("ecs:"), re.VERBOSE)
                if bool(is_allowed) == bool(re.search(REFUSED, said)):
                    wrong.add(f"{name}: {said}")
            elif commands.PATH in name and bool(re.fullmatch(ROUTES_NOT_FOR_TENANTS, name)) != bool(
                re.search(REFUSED, said)
            ):
                wrong.add(f"{name}: {said}")
        assert not wrong, "\n".join(sorted(wrong))
        for name in (
            "GET /_synod/commands/synod/ListTasks",
            "GET /_synod/events",
            "GET /_synod/console/changes",
            "GET /v1/tasks",
            "GET /v1/stream/tasks",
        ):
            assert work.task in shown[name], name
        for name in (
            "ecs:ListServices",
            *(f"GET {commands.PATH}synod/List{it}" for it in ("Schedules", "Jobs")),
        ):
            assert work.name in shown[name], name
        for name in ("batch:ListJobs", "batch:DescribeJobs", "GET /_synod/events"):
            assert work.batch_job in shown[name], name
        assert '"Job State Change"' in shown["GET /_synod/events"]
        for name in ("tasks", "services", "schedules", "jobs"):
            assert '"may":' in shown[f"GET /_synod/console/{name}"], name
