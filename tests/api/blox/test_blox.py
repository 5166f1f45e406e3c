"""Blox's two ports, with agents and service schedulers behind them, on virtual time."""

import base64
import json
from contextlib import aclosing, asynccontextmanager
from functools import partial

import pytest
import trio

from agent.decide import model
from cluster.state import Phase
from journal.http import Request
from journal.program.logs import get_logger
from schedulers.main import controllers
from synod.api.blox import daemon, state
from synod.api.blox.rest import dialect
from synod.api.core.ports import port
from synod.api.ecs.arns import EcsArns
from synod.api.stream.hub import Hub
from synod.server.services import BUILTIN
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.api.virtual import Client, Failed, api_process, call_with, pin_digests
from tests.support.api.rivals import always_two, scheduler_count
from tests.support.controllers import run_controllers

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("rivalry")]

ARNS = EcsArns("us-east-1", "123456789012")
NEW = {"name": "e", "instanceGroup": {"cluster": CLUSTER}, "taskDefinition": "f:1"}
E = "environments/e"
UUID = "00000000-0000-0000-0000-000000000000"


class Blox:
    def __init__(self, here, app, hub):
        self.here, self.app, self.hub, self.ecs = here, app, hub, Client(app, "ecs")
        self.respond = port(app, dialect(app.api, [*state.calls(hub), *daemon.CALLS]))
        self.runtimes = {}
        self.running = []
        """How many tasks ran, after each commit."""

    async def open(self, method, target, body=None):
        path, _, query = target.partition("?")
        sent = b"" if body is None else json.dumps(body).encode()
        reply = await self.respond(Request(method, f"/v1/{path}", query, {}, sent))
        if reply.status != 200:
            assert reply.content_type == "text/plain; charset=utf-8" and reply.body.endswith(b"\n")
            raise Failed(f"{reply.status} {reply.body.decode()}")
        return reply

    async def __call__(self, method, target, body=None):
        reply = await self.open(method, target, body)
        whole = reply.body + (b"".join([piece async for piece in reply.stream]) if reply.stream else b"")
        return json.loads(whole) if whole else None

    async def items(self, target):
        return (await self("GET", target))["items"]

    async def deploy(self, **changes):
        environment = await (self("PUT", E, changes) if changes else self("POST", "environments", NEW))
        return await self("POST", f"{E}/deployments?deploymentToken={environment['deploymentToken']}")

    async def statuses(self):
        return [deployment["status"] for deployment in await self.items(f"{E}/deployments")]

    async def settled(self):
        """Return which revision runs on each instance when there has been time for a whole deployment."""
        await trio.sleep(8)
        tasks = (await self.here.now()).tasks(CLUSTER)
        return " ".join(
            sorted(it.instance[-1] + it.task.task_definition[-1] for it in tasks if not it.stopped)
        )

    async def add(self, name, **options):
        self.runtimes[name] = memory_runtime()
        await self.here.start_agent(self.runtimes[name], name, attrs={"rack": name}, **options)

    def look(self, _commit):
        tasks = [
            task for task in self.here.feed.state.tasks(CLUSTER, group="service:blox-e") if not task.stopped
        ]
        assert len({task.instance for task in tasks}) == len(tasks), "two of a daemon's tasks on one instance"
        self.running.append(sum(task.phase is Phase.RUNNING for task in tasks))


@asynccontextmanager
async def serving(path, agents="abc"):
    async def schedule(seed):
        async with here.client() as journal:
            await run_controllers(journal, controllers(["service"], healthy_after_s=1.0), seed=seed)

    async with world(path) as here, api_process(here) as app, trio.open_nursery() as nursery:
        blox = Blox(here, app, Hub(app.api.journal, ARNS, get_logger()))
        here.feed.listener = blox.look
        nursery.start_soon(blox.hub.run)
        for seed in range(1, scheduler_count() + 1):
            nursery.start_soon(schedule, seed)
        for name in agents:
            await blox.add(name)
        await here.until_connected(len(agents))
        await here.define(cpu=100)
        await here.define(cpu=200)
        yield blox
        nursery.cancel_scope.cancel()


@always_two
async def test_every_instance_keeps_one_task_and_one_without_room_is_named(tmp_path, autojump_clock):
    async with serving(tmp_path, "a") as blox:
        await blox.add("s", cpu=50)
        deployment = await blox.deploy()
        assert (deployment["status"], await blox.settled()) == ("pending", "a1")
        shown = await blox("GET", f"{E}/deployments/{deployment['id']}")
        assert (shown["status"], shown["failedInstances"]) == ("completed", [ARNS.instance(CLUSTER, "i-s")])
        assert (await blox("GET", E))["health"] == "unhealthy"
        await blox.ecs("UpdateContainerInstancesState", containerInstances=["i-s"], status="DRAINING")
        (task,) = await blox.items(f"tasks?startedBy={deployment['id']}")
        await blox.ecs("StopTask", task=task["entity"]["taskARN"])
        await blox.add("b")
        assert await blox.settled() == "a1 b1"
        assert (await blox("GET", E))["health"] == "healthy"
        (listed,) = (await blox.ecs("ListServiceDeployments", service="blox-e"))["serviceDeployments"]
        assert listed["status"] == "SUCCESSFUL"


async def test_a_page_of_deployments_ends_at_an_arn_as_in_release_0_2_0(tmp_path, autojump_clock):
    async with serving(tmp_path, "ab") as blox:
        await blox.deploy()
        await blox.settled()
        await blox.ecs("UpdateService", service="blox-e", forceNewDeployment=True)
        first = await blox.ecs("ListServiceDeployments", service="blox-e", maxResults=1)
        (newest,), token = first["serviceDeployments"], first["nextToken"]
        assert base64.urlsafe_b64decode(token).decode().endswith(newest["serviceDeploymentArn"])
        rest = await blox.ecs("ListServiceDeployments", service="blox-e", nextToken=token)
        (older,) = rest["serviceDeployments"]
        assert older["serviceDeploymentArn"] != newest["serviceDeploymentArn"]


async def test_an_instance_where_the_task_keeps_failing_is_named(tmp_path, autojump_clock):
    async with serving(tmp_path, "ab") as blox:
        blox.runtimes["b"].on_start = lambda *_: model.ContainerState(phase=model.Phase.STOPPED, exit_code=1)
        await blox.deploy()
        await blox.settled()
        (shown,) = await blox.items(f"{E}/deployments")
        assert (shown["status"], shown["failedInstances"]) == ("completed", [ARNS.instance(CLUSTER, "i-b")])


@pytest.mark.parametrize(("percent", "least"), [(50, 2), (100, 3)])
@always_two
async def test_an_update_rolls_within_its_minimum_and_is_rolled_back(
    tmp_path, autojump_clock, percent, least
):
    async with serving(tmp_path, "abcd") as blox:
        await blox.deploy()
        await blox.settled()
        blox.running.clear()
        await blox.deploy(taskDefinition="f", minimumHealthyPercent=percent)
        with pytest.raises(Failed, match="400 There is already a deployment in progress"):
            await blox.deploy(taskDefinition="f")
        assert (await blox.settled(), min(blox.running)) == ("a2 b2 c2 d2", least)
        await blox("POST", f"{E}/rollback")
        assert await blox.settled() == "a1 b1 c1 d1"
        assert await blox.statuses() == ["completed"] * 3


async def test_a_rollback_returns_to_the_digest_that_ran(tmp_path, autojump_clock):
    async with serving(tmp_path, "a") as blox:
        await blox.deploy()
        await blox.settled()
        await pin_digests(blox.app.api, CLUSTER, "blox-e", {"main": "sha256:old"})
        await blox.deploy(taskDefinition="f:2")
        await blox.settled()
        await blox("POST", f"{E}/rollback")
        primary = (await blox.here.now()).service(CLUSTER, "blox-e").service.primary
        assert (primary.task_definition, primary.image_digests) == ("f:1", {"main": "sha256:old"})


async def test_an_invalid_environment_is_named_unlisted_and_deletable(tmp_path, autojump_clock):
    async with serving(tmp_path, "a") as blox:
        await blox.here.journal.put(b"blox/environment/e", b"\xc1")
        assert await blox.items("environments") == []
        with pytest.raises(Failed, match="400 The record blox/environment/e is invalid"):
            await blox("GET", E)
        with pytest.raises(Failed, match="already exists"):
            await blox("POST", "environments", NEW)
        await blox("DELETE", E)
        await blox("POST", "environments", NEW)


async def test_a_team_creates_half_of_the_environments(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.api.blox.daemon.ENVIRONMENTS_MAX", 2)
    monkeypatch.setattr("synod.api.auth.policy.teams.Teams.owner", lambda _, name: name)
    async with serving(tmp_path, "a") as blox:
        await blox("POST", "environments", NEW)
        with pytest.raises(Failed, match=f"Team {CLUSTER} has used its share of the 2 environments"):
            await blox("POST", "environments", {**NEW, "name": "another"})


async def test_a_secrets_policy_binds_whoever_deploys_with_it(tmp_path, autojump_clock):
    async with serving(tmp_path, "a") as blox:
        manager = Client(blox.app, "secretsmanager")
        await manager("CreateSecret", Name="s")
        await manager("PutResourcePolicy", SecretId="s", ResourcePolicy='{"Statement": {"Effect": "Deny"}}')
        container = {"name": "c", "image": "i", "memory": 8, "secrets": [{"name": "S", "valueFrom": "s"}]}
        await blox.ecs("RegisterTaskDefinition", family="g", containerDefinitions=[container])
        with pytest.raises(Failed, match=r"403 .* resource-based policy"):
            await blox("POST", "environments", {**NEW, "taskDefinition": "g:1"})


async def test_a_stopped_deployment_goes_no_further_and_leaves_no_instance_empty(tmp_path, autojump_clock):
    async with serving(tmp_path) as blox:
        await blox.deploy()
        await blox.settled()
        deployment = await blox.deploy(taskDefinition="f:2")
        await blox.here.until(lambda it: len(it.tasks(CLUSTER, started_by=deployment["id"])) == 2)
        assert (await blox("POST", f"{E}/deployments/{deployment['id']}/stop"))["status"] == "stopped"
        await blox.add("d")
        assert sorted(task[1] for task in (await blox.settled()).split()) == ["1", "1", "2", "2"]
        assert len(blox.here.feed.state.tasks(CLUSTER, instance="i-d")) == 1
        await blox("POST", f"{E}/rollback")
        assert await blox.settled() == "a1 b1 c1 d1"
        assert await blox.statuses() == ["completed", "stopped", "completed"]


async def test_a_query_chooses_instances_and_only_force_stops_the_tasks(tmp_path, autojump_clock):
    async with serving(tmp_path) as blox:
        await blox.deploy()
        await blox.settled()
        await blox.deploy(taskDefinition="f:2", instanceGroup={"query": "attribute:rack != b"})
        assert await blox.settled() == "a2 c2"
        assert [await blox("DELETE", E), await blox("DELETE", E)] == [None, None]
        await blox.add("d")
        assert await blox.settled() == "a2 c2"
        await blox.deploy()
        assert await blox.settled() == "a1 b1 c1 d1"
        await blox("DELETE", f"{E}?force=true")
        assert (await blox.settled(), await blox.items("environments")) == ("", [])


async def test_a_token_deploys_once_and_a_service_of_the_same_name_is_left_alone(tmp_path, autojump_clock):
    async with serving(tmp_path, "a") as blox:
        await blox.ecs("CreateService", serviceName="blox-e", taskDefinition="f", desiredCount=0)
        with pytest.raises(Failed, match="400 Cluster default has another service blox-e"):
            await blox.deploy()
        await blox.ecs("DeleteService", service="blox-e")
        token, refusals = (await blox("GET", E))["deploymentToken"], []

        async def deploy():
            try:
                await blox("POST", f"{E}/deployments?deploymentToken={token}")
            except Failed as error:
                refusals.append(str(error))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(deploy)
            nursery.start_soon(deploy)
        assert refusals == [f"400 Deployment with token '{token}' already exists\n"]


async def lines(reply):
    """Return what a stream sends within two seconds."""
    found = []
    async with aclosing(reply.stream) as pieces:
        with trio.move_on_after(2):
            async for piece in pieces:
                found += map(json.loads, piece.splitlines())
    return found


async def test_lists_gets_and_streams_agree_and_a_stream_replays_from_a_version(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr(state, "ITEMS_AT_ONCE", 2)
    async with serving(tmp_path) as blox:
        streams = [await blox.open("GET", f"stream/{kind}") for kind in ("tasks", "instances")]
        task = await blox.here.run_one(await blox.here.define())
        running = await blox.here.until_status(task, "RUNNING")
        await blox.ecs("StopTask", task=task)
        tasks, instances = [await lines(stream) for stream in streams]
        assert [it["entity"]["lastStatus"] for it in (tasks[0], tasks[-1])] == ["PENDING", "STOPPED"]
        assert await blox.items(f"tasks?status=sTopped&cluster={ARNS.cluster(CLUSTER)}") == tasks[-1:]
        for nothing in (
            "tasks?status=running",
            "tasks?startedBy=x",
            "tasks?cluster=xx",
            "instances?status=inactive",
        ):
            assert await blox.items(nothing) == []
        for arn in (ARNS.task(CLUSTER, task), ARNS.of(f"task/{task}")):
            assert await blox("GET", f"tasks/{CLUSTER}/{arn}") == tasks[-1]
        assert (
            await blox("GET", f"instances/{CLUSTER}/{ARNS.instance(CLUSTER, running.instance)}")
            == instances[-1]
        )
        assert len(await blox.items("instances?status=active")) == 3
        assert {"name": "CPU", "type": "INTEGER", "value": "900"} in instances[0]["entity"][
            "remainingResources"
        ]

        resumed = f"stream/tasks?entityVersion={running.observed.revision}"
        replayed = await lines(await blox.open("GET", resumed))
        assert replayed[0]["metadata"] == {"entityVersion": str(running.observed.revision)}
        assert replayed == tasks[-len(replayed) :]
        await blox.here.journal.compact(await blox.here.journal.revision())
        with pytest.raises(Failed, match="400 Entity version is out of range"):
            await blox.open("GET", resumed)


async def test_errors_have_bloxs_texts(tmp_path, autojump_clock):
    filters, not_valid = "400 At least one of the filters provided is", "400 validation failure list:\n"
    async with serving(tmp_path, "a") as blox:
        await blox("POST", "environments", NEW)
        await blox.ecs("DeregisterTaskDefinition", taskDefinition="f:2")
        for said, *request in (
            ("400 Invalid status", "GET", "instances?status=draining"),
            ("400 Invalid cluster ARN or name", "GET", "tasks?cluster=a/b"),
            (f"{filters} unsupported", "GET", "instances?startedBy=a"),
            (f"{filters} not supported", "GET", "environments?status=a"),
            (f"{filters} specified multiple times", "GET", "tasks?cluster=aa&cluster=aa"),
            ("400 Invalid entity version", "GET", "stream/tasks?entityVersion=x"),
            ("400 Entity version is out of range", "GET", "stream/instances?entityVersion=999999"),
            ("404 Task not found", "GET", f"tasks/default/{ARNS.of('task/t')}"),
            ("404 Instance not found", "GET", f"instances/default/{ARNS.instance('other', 'i-a')}"),
            ("404 404 page not found", "GET", f"tasks//{ARNS.of('task/t')}"),
            ("404 404 page not found", "GET", f"tasks/default/{ARNS.instance('default', 'i-a')}"),
            ("404 404 page not found", "POST", "tasks"),
            ("404 404 page not found", "POST", f"{E}/deployments?deploymentToken=x"),
            ("404 Environment x%1B does not exist", "GET", "environments/x%1b"),
            ("404 Deployment d does not exist", "GET", f"{E}/deployments/d"),
            (f"400 Token '{UUID}' is outdated", "POST", f"{E}/deployments?deploymentToken={UUID}"),
            ("400 Environment e has no completed deployment", "POST", f"{E}/rollback"),
            ("400 An environment with name e already exists", "POST", "environments", NEW),
            (f"{not_valid}name", "POST", "environments", NEW | {"name": " "}),
            (f"{not_valid}instanceGroup.cluster", "POST", "environments", {"instanceGroup": {"cluster": 1}}),
            (f"{not_valid}'qeury'", "PUT", E, {"instanceGroup": {"qeury": "x"}}),
            (f"{not_valid}Invalid expression", "PUT", E, {"instanceGroup": {"query": "=="}}),
            ("400 The body is not a JSON object", "PUT", E, []),
            ("404 Cluster not found", "POST", "environments", NEW | {"instanceGroup": {"cluster": "none"}}),
            ("404 TaskDefinition is inactive", "PUT", E, {"taskDefinition": "f:2"}),
        ):
            with pytest.raises(Failed) as raised:
                await blox.open(*request)
            assert str(raised.value).startswith(said)


async def test_callers_see_and_change_what_their_policies_allow(tmp_path, autojump_clock, monkeypatch):
    become = partial(call_with, monkeypatch)

    async def seen():
        listed = [await blox.items(kind) for kind in ("tasks", "instances", "environments")]
        streams = [
            await blox.open("GET", f"stream/{kind}?entityVersion=1") for kind in ("tasks", "instances")
        ]
        return {bool(found) for found in listed + [await lines(stream) for stream in streams]}

    async def refused(*requests):
        for request in requests:
            with pytest.raises(Failed, match=r"403 .* is not authorized"):
                await blox(*request)

    async with serving(tmp_path, "a") as blox:
        deployment = f"{E}/deployments/{(await blox.deploy())['id']}"
        await blox.settled()
        runs = [("POST", "environments", NEW | {"name": "n"}), ("PUT", E, {})]
        runs.append(("POST", f"{E}/rollback?deploymentId={deployment[-36:]}"))
        changes = [
            *runs,
            ("POST", f"{E}/deployments?deploymentToken={UUID}"),
            ("POST", f"{deployment}/stop"),
            ("DELETE", E),
        ]
        reads = [E, deployment, f"{E}/deployments", f"tasks/default/{ARNS.of('task/t')}"]
        reads.append(f"instances/default/{ARNS.instance(CLUSTER, 'i-a')}")
        become(BUILTIN.team("other"))
        assert await seen() == {False}
        await refused(*changes, *(("GET", path) for path in reads))
        become(BUILTIN.ready("read-only"))
        assert await seen() == {True}
        await refused(*changes)
        become({"Statement": {"Effect": "Allow", "Action": "ecs:*Service", "Resource": "*"}})
        await refused(*runs)
        become({"Statement": {"Effect": "Allow", "Action": ["ecs:*Service", "ecs:RunTask"], "Resource": "*"}})
        for request in (*runs, ("DELETE", E)):
            await blox(*request)
