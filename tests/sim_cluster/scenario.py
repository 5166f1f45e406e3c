"""Directed runs of the simulated cluster, for what random runs do not draw."""

import random

import trio

from cluster.alarms import built_in
from synod.testing.sim import determinism
from tests.sim_cluster import faults
from tests.sim_cluster.site import running_site
from tests.sim_cluster.work import WantedService, Work

NO_BREAKER = {"deploymentCircuitBreaker": {"enable": False, "rollback": False}}
BAKE = {"strategy": "BLUE_GREEN", "bakeTimeInMinutes": 3}


def scenario(machines, seed=1):
    """Make a test of a coroutine function that takes a ``Scenario``."""

    def decorate(play):
        async def main():
            shape = {"node_count": 1, "machine_count": machines, "is_balanced": False}
            async with running_site(seed, random.Random(seed), print, **shape) as (site, app):
                await play(Scenario(site, app, site.rng))

        def test():
            determinism.run(seed, main)

        return test

    return decorate


class Scenario(Work):
    def __init__(self, site, app, rng):
        super().__init__(site, app, rng)
        self.site = site

    async def create(self, name, count=1, minimum=0, maximum=100, options=(), **definition):
        """Create a service, and let it settle. A count of 0 makes a daemon. ``shop`` has a health check."""
        self.services[name] = WantedService(minimum, name == "shop")
        await self.call(
            "CreateService",
            serviceName=name,
            taskDefinition=(await self._define(name, "old", **definition))[0],
            deploymentConfiguration={
                "minimumHealthyPercent": minimum,
                "maximumPercent": maximum,
                "deploymentCircuitBreaker": {"enable": True, "rollback": True},
            },
            **({"desiredCount": count} if count else {"schedulingStrategy": "DAEMON"}),
            **dict(options),
        )
        await trio.sleep(100)

    async def create_on_first(self, *arguments, **options):
        others = [machine.name for machine in self.site.machines[1:]]
        await self.call("UpdateContainerInstancesState", containerInstances=others, status="DRAINING")
        await self.create(*arguments, **options)
        await self.call("UpdateContainerInstancesState", containerInstances=others, status="ACTIVE")

    def running(self, name, release=""):
        containers = (container for machine in self.site.machines for container in machine.engine.running())
        own = (container for container in containers if container.work == name)
        return [container for container in own if container.variables["RELEASE"].startswith(release)]

    async def set_status(self, machine, status):
        await self.call("UpdateContainerInstancesState", containerInstances=[machine], status=status)

    def crash(self, name, release=""):
        """End the running tasks of a service once."""
        for machine in self.site.machines:
            for container in machine.engine.running():
                if container in self.running(name, release):
                    machine.engine._end_in(0.1, container, 1)

    def is_raised(self, subject):
        return any(subject in name for name in built_in.raised(self.site.feed.state))

    def fault(self, kind, victim=None):
        return faults.KINDS[kind].harm(victim or self.site, self.site.rng)

    async def until(self, condition, within_s=600):
        with trio.fail_after(within_s):
            while not condition():
                await determinism.sleep(0.5)


async def baking(cluster, **definition):
    await cluster.create("web", 1, 100, 200)
    await cluster.release("web", "new", BAKE, **definition)
    await trio.sleep(90)
