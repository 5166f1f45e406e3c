"""Marathon's port with agents and schedulers behind it, on virtual time."""

import json
from contextlib import aclosing, asynccontextmanager

import pytest
import trio

from cluster.fit.demands import MESOS_SANDBOXES, PROBES
from cluster.records import HealthStatus
from cluster.records.instances import HOST_ATTRIBUTE
from journal.http import Request
from schedulers.main import controllers
from synod.api.core.ports import port
from synod.api.marathon import change, parts
from synod.api.marathon.port import Port
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.api.virtual import Client, api_process
from tests.harness.sets import in_ci
from tests.support.api.rivals import scheduler_count
from tests.support.controllers import run_controllers

CAPABLE = {MESOS_SANDBOXES.attribute: "", PROBES.attribute: ""}
SETTLED_S = 20


@pytest.fixture(params=in_ci(1, [6, change.CHANGED_MAX]))
def changed_max(request, monkeypatch):
    """How many apps one deployment may change."""
    for module in (change, parts):
        monkeypatch.setattr(module, "CHANGED_MAX", request.param)


def app(id, **fields):
    return {"id": id, "cmd": "serve", "cpus": 0.01, "mem": 8, **fields}


class Refused(Exception):
    """``status message``"""

    def __init__(self, status, body):
        super().__init__(f"{status} {body['message']}")
        self.body = body


class Marathon:
    def __init__(self, here, api):
        self.here, self.ecs, self.port = here, Client(api, "ecs"), Port(api.api, CLUSTER)
        self.respond = port(api, self.port.dialect)
        self.runtimes = {}
        self.events = []
        self.status = 0

    async def open(self, method, target, body=None, **headers):
        path, _, query = target.partition("?")
        sent = body if isinstance(body, bytes) else b"" if body is None else json.dumps(body).encode()
        reply = await self.respond(Request(method, f"/v2/{path}", query, headers, sent))
        self.status = reply.status
        if reply.status >= 300:
            raise Refused(reply.status, json.loads(reply.body))
        return reply

    async def __call__(self, method, target, body=None):
        reply = await self.open(method, target, body)
        return json.loads(reply.body) if reply.body else None

    async def listen(self, events, query="", *, task_status=trio.TASK_STATUS_IGNORED):
        async with aclosing((await self.open("GET", f"events?{query}")).stream) as pieces:
            task_status.started()
            async for piece in pieces:
                events += [json.loads(it[5:]) for it in piece.splitlines() if it.startswith(b"data:")]

    def heard(self, name, member):
        return [event[member] for event in self.events if event["eventType"] == name]

    async def app(self, id):
        return (await self("GET", f"apps/{id}"))["app"]

    async def tasks(self, id):
        return {task["id"]: task["state"] for task in (await self.app(id))["tasks"]}

    async def settled(self):
        """Return the deployments that are left when there has been time for them."""
        await trio.sleep(SETTLED_S)
        return await self("GET", "deployments")

    async def deployed(self, method, target, body=None):
        result = await self(method, target, body)
        assert await self.settled() == []
        return result

    async def service(self, name):
        return (await self.here.now()).service(CLUSTER, name).service

    async def judge(self, id, health=HealthStatus.HEALTHY, state="TASK_STARTING"):
        """Have the health check of an app's tasks in this state give a result."""
        await trio.sleep(2)
        for task in (await self.app(id))["tasks"]:
            if task["state"] == state:
                self.runtimes[task["slaveId"]].set_health(task["id"], "main", health)
        await trio.sleep(2)


@asynccontextmanager
async def serving(path, agents="ab"):
    async def schedule(seed):
        async with here.client() as journal:
            await run_controllers(journal, controllers(["service"]), seed=seed)

    async with world(path) as here, api_process(here) as api, trio.open_nursery() as nursery:
        marathon = Marathon(here, api)
        marathon.nursery = nursery
        nursery.start_soon(marathon.port.hub.run)
        for seed in range(1, scheduler_count() + 1):
            nursery.start_soon(schedule, seed)
        for name in agents:
            runtime = marathon.runtimes[f"i-{name}"] = memory_runtime()
            await here.start_agent(
                runtime, name, attrs={**CAPABLE, HOST_ATTRIBUTE: name, "rack": f"r-{name}"}
            )
        await here.until_connected(len(agents))
        await nursery.start(marathon.listen, marathon.events)
        yield marathon
        nursery.cancel_scope.cancel()
