"""A cluster for projects behind the API's gate, with schedulers and agents, on virtual time."""

from contextlib import asynccontextmanager

import pytest
import trio

from cluster.containers.confinement import CONFINES
from synod.api.auth.policy.principals import Attached
from tests.agent.world import CLUSTER, memory_runtime
from tests.support.api.projects import STOP_FIRST, definition, spec
from tests.support.api.rivals import scheduler_count
from tests.support.api.tenants import allowing, shared_cluster

SETTLED_S = 6
OTHERS = {
    "lake": [Attached(name="team", clusters=("data-lake",))],
    "looker": [allowing("ecs:Describe*", "ecs:List*")],
    "maker": [allowing("ecs:Describe*", "ecs:List*", "ecs:Register*", "ecs:Create*", "ecs:Update*")],
}


class Site:
    def __init__(self, shared):
        self.shared, self.command, self.aws = shared, shared.command, shared.aws
        self.runtimes, self.agents = {}, {}

    async def start(self, name, **more):
        runtime = self.runtimes.setdefault(f"i-{name}", memory_runtime())
        attrs = {"here": "", CONFINES: "docker", **more}
        self.agents[name] = await self.shared.here.start_agent(runtime, name, attrs=attrs)
        self.agents[name].agent.confines = "docker"

    async def apply(self, *members, name="shop", by="admin", inactive=(), settle=True, **more):
        """Return what was done to each service that changed."""
        self.said = await self.command(
            by, "ApplyProject", spec=spec(name, *members, inactive=inactive), **more
        )
        await trio.sleep(SETTLED_S if settle else 0)
        steps = self.said["steps"]
        return {
            it["name"]: it["action"] for it in steps if it["kind"] == "service" and it["action"] != "keep"
        }

    def service(self, name):
        return self.shared.state.service(CLUSTER, name).service

    def running(self, name=None):
        tasks = self.shared.state.tasks(CLUSTER, group=name and f"service:{name}")
        return [task for task in tasks if not task.stopped]

    def writers(self, path):
        """Return the containers that have a path mounted, and may be running."""
        records = (self.shared.state.definition(task.task.task_definition).record for task in self.running())
        return [
            f"{record.family}/{container.name}"
            for record in records
            for container in record.container_definitions
            if any(it.container_path == path for it in container.mount_points)
        ]

    async def end(self, name, code):
        [task] = self.running(f"shop-{name}")
        self.runtimes[task.instance].finish(task.id, name, exit_code=code)
        await trio.sleep(SETTLED_S)

    async def row(self, name="shop"):
        return (await self.command("admin", "ListProjects", name=name))["projects"][0]

    async def merged(self, family, *containers, count=1, **more):
        """Create a service as 45a87bd made it of a Compose file."""
        await self.aws("admin", "RegisterTaskDefinition", **definition(family, *containers))
        params = {"desiredCount": count, "deploymentConfiguration": STOP_FIRST, **more}
        await self.aws("admin", "CreateService", serviceName=family, taskDefinition=family, **params)
        await trio.sleep(SETTLED_S)


@asynccontextmanager
async def site(path, kinds=("service",)):
    """Fails if any revision has two writers of ``/data``."""
    async with (
        shared_cluster(
            path, schedulers=scheduler_count(), others=OTHERS, agents="", teams=(), kinds=kinds
        ) as shared,
        trio.open_nursery() as nursery,
    ):
        it = Site(shared)
        await it.start("c")
        await shared.here.until_connected()
        for team in ("data", "zebra"):
            await shared.quota(team)
        nursery.start_soon(
            shared.here.feed.until, lambda _: len(it.writers("/data")) > 1 and pytest.fail("two")
        )
        yield it
        nursery.cancel_scope.cancel()
