"""The console's routes on virtual time."""

import json
import random
from contextlib import asynccontextmanager
from types import SimpleNamespace
from urllib.parse import urlencode

import trio

from cluster.feed import share
from journal.http import Request
from journal.program.logs import get_logger
from schedulers.main import controllers
from synod.api.auth.gate import OPEN
from synod.api.auth.policy.principals import ROOT, Attached, Principal
from synod.api.console.routes import DATA, console_routes
from synod.api.core.app import App
from synod.api.core.calls import Api
from synod.api.core.live import LiveState
from synod.api.core.settings import ApiSettings
from synod.server.services import BUILTIN, SERVICES
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.support.controllers import run_controllers


def user(*statements):
    document = {
        "Statement": [dict(zip(("Effect", "Action", "Resource"), s, strict=True)) for s in statements]
    }
    return Principal("somebody", Attached(name="own", document=document).statements(BUILTIN))


class Console:
    """The application, asked as ``who``; and the rows that a browser would have by now."""

    def __init__(self, here, api, routes):
        async def identify(*_):
            return self.who

        gate = SimpleNamespace(identify=identify, spend=OPEN.spend, share=OPEN.share, holds=lambda *_: True)
        self.app = App(api, SERVICES, gate, routes=routes)
        self.here, self.who, self.head, self.rows = here, ROOT, {}, {}

    async def lines(self, name, body=b"", method="GET", **query):
        method = "POST" if name.startswith("terminal/") and name != "terminal/screen" else method
        reply = await self.app.respond(
            Request(method, DATA + name, urlencode({"cluster": CLUSTER, **query}), {}, body)
        )
        data = b"".join([piece async for piece in reply.stream]) if reply.stream else reply.body
        return [json.loads(line) for line in data.splitlines()]

    async def ask(self, name, **query):
        return (await self.lines(name, **query))[-1]

    async def go(self, **where):
        known = {"have": self.head["revision"], "epoch": self.head["epoch"]} if self.head else {}
        self.head, *parts, end = await self.lines("changes", **known, **where)
        assert end == {"end": True}
        if self.head["whole"]:
            self.rows = {}
        for part in parts:
            for row in part["rows"]:
                if isinstance(row, str):
                    self.rows.pop((part["kind"], row), None)
                else:
                    self.rows[part["kind"], row["id"]] = row
        return self.rows

    async def ecs(self, operation, **params):
        headers = {"x-amz-target": f"AmazonEC2ContainerServiceV20141113.{operation}"}
        where = {} if "TaskDefinition" in operation else {"cluster": CLUSTER}
        body = json.dumps({**where, **params}).encode()
        reply = await self.app.respond(Request("POST", "/", "", headers, body))
        assert reply.status == 200, reply.body
        await trio.sleep(3)

    async def task(self):
        return next(name for kind, name in await self.go() if kind == "tasks")


@asynccontextmanager
async def console(path):
    """With two machines, and a service of two tasks."""
    async with (
        world(path) as here,
        share(here.journal) as feed,
        trio.open_nursery() as nursery,
    ):
        live, parts = (
            LiveState(here.journal, feed),
            {"wall": trio.current_time, "rng": random.Random(1), "log": get_logger()},
        )
        nursery.start_soon(live.run)
        nursery.start_soon(
            run_controllers, here.journal, controllers(["service"], grace_s=5, healthy_after_s=1)
        )
        api = Api(settings=ApiSettings(), journal=here.journal, live=live, **parts)
        made = Console(here, api, console_routes(here.journal, feed, nursery))
        made.agents = [await here.start_agent(memory_runtime(), name) for name in "ab"]
        await here.until_connected(2)
        await here.define()
        await made.ecs("CreateService", serviceName="web", taskDefinition="f", desiredCount=2)
        yield made
        nursery.cancel_scope.cancel()
