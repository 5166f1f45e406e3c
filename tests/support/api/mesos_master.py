"""A Mesos master in a cluster that teams share, on virtual time, behind the real gate."""

import json
from contextlib import AsyncExitStack, asynccontextmanager

import trio
from botocore.awsrequest import AWSRequest

from cluster import offers
from cluster.fit.demands import MESOS_SANDBOXES
from cluster.offers import frameworks
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import Hold
from synod.api.auth.policy.principals import Attached
from synod.api.core.ports import port
from synod.api.mesos import streams
from synod.server.mesos import dialect
from tests.agent.world import CLUSTER
from tests.support.api.callers import signed_by
from tests.support.api.mesos import PATH, accept, statuses, value
from tests.support.api.tenants import shared_cluster


def policy(effect, *actions):
    statement = {"Effect": effect, "Action": list(actions), "Resource": "*"}
    return Attached(name=effect, document={"Version": "2012-10-17", "Statement": [statement]})


DATA = Attached(name="team", clusters=("data",))
OTHERS = {
    "reader": [Attached(name="read-only")],
    "outsider": [Attached(name="team", clusters=("elsewhere",))],
    "colleague": [DATA],
    "limited": [policy("Allow", "ecs:RunTask", "ecs:DescribeTasks")],
}
DOCKER = {"docker": {"image": "x", "network": "BRIDGE"}}


class Master:
    def __init__(self, shared, respond, stack):
        self.shared, self.respond, self.stack, self.holds = shared, respond, stack, 0

    async def ask(self, caller, method, path, body=b"", stream=""):
        headers = {"mesos-stream-id": stream} if stream else {}
        request = AWSRequest(method, f"http://api.example{path}", data=body, headers=headers)
        reply = await self.respond(signed_by(caller, "synod", request))
        if reply.stream is not None:
            self.stack.push_async_callback(reply.stream.aclose)
        return reply

    async def try_subscribe(self, caller, **info):
        call = {"type": "SUBSCRIBE", "subscribe": {"framework_info": {"name": f"of-{caller}", **info}}}
        return await self.ask(caller, "POST", PATH, json.dumps(call).encode())

    async def subscribe(self, caller, **info):
        """Return a framework's id, and the reply that has its stream."""
        reply = await self.try_subscribe(caller, **info)
        assert reply.status == 200, reply.body
        return (await next_event(reply))["subscribed"]["framework_id"]["value"], reply

    async def call(self, caller, framework, kind, body=None):
        call = {"type": kind, "framework_id": value(framework[0]), kind.lower(): body}
        return await self.ask(
            caller, "POST", PATH, json.dumps(call).encode(), framework[1].headers["Mesos-Stream-Id"]
        )

    def record(self, framework):
        return frameworks.framework_of(self.shared.state, CLUSTER, framework[0]).record

    async def hold(self, framework):
        """Return the id of a new resource offer."""
        state, self.holds = self.shared.state, self.holds + 1
        instance, name = state.instance_ids(CLUSTER)[0], f"h{self.holds}"
        hold = Hold(claimant=FRAMEWORK + framework[0], cpu=200, memory=64, held_until=1e9)
        await self.shared.here.journal.offer(
            offers.take_hold(CLUSTER, instance, name, hold, at=state.revision)
        )
        await self.shared.app.api.live.latest()
        return f"{instance}.{name}"

    async def launch(self, caller, framework, task):
        """Return the status that refuses a task; None if it was placed."""
        call = accept([await self.hold(framework)], [task])
        assert (await self.call(caller, framework, "ACCEPT", call)).status == 202
        if frameworks.launched_task(self.shared.state, CLUSTER, framework[0], task["name"]):
            return None
        while True:
            for status in statuses([await next_event(framework[1])]):
                if status["task_id"] == task["task_id"]:
                    return status


async def next_event(reply):
    return json.loads((await anext(reply.stream)).partition(b"\n")[2])


@asynccontextmanager
async def master(path, schedulers=0, agents="ab"):
    async with (
        shared_cluster(path, schedulers=schedulers, others=OTHERS, agents=agents) as shared,
        trio.open_nursery() as nursery,
    ):
        api = shared.app.api
        for instance in shared.state.instance_ids(CLUSTER):
            given = {MESOS_SANDBOXES.attribute: "1", "runtime": "any"}
            listed = [{"name": name, "value": text, "targetId": instance} for name, text in given.items()]
            await shared.aws("admin", "PutAttributes", cluster=CLUSTER, attributes=listed)
        served = streams.Streams(api, api.live._feed, CLUSTER, trio.Event(), nursery)
        async with AsyncExitStack() as stack:
            yield Master(shared, port(shared.app, dialect(CLUSTER, served)), stack)
        nursery.cancel_scope.cancel()
