"""Runs that tell one story, in place of the usual workload: restores, or the replacement of all nodes.

The usual checkers know one history with dense revisions, so these runs check only what their clients see.
"""

from collections.abc import Awaitable, Callable

import trio

from synod.testing.sim import faults
from synod.testing.sim.world import World
from tests.sim.followers import replace_all_nodes
from tests.sim.options import Options
from tests.sim.restores import restore_repeatedly

STORIES: dict[str, Callable[[World], Awaitable[None]]] = {
    "restores": restore_repeatedly,
    "followers": replace_all_nodes,
}
FAULTS: dict[str, faults.Fault] = {
    "partition_s": faults.partition,
    "crash_s": faults.crash,
    "power_s": faults.power,
    "pause_node_s": faults.pause_node,
    "transfer_s": faults.transfer,
}


async def _inject(world: World, name: str, fault: faults.Fault, mean_s: float) -> None:
    """Inject a fault whenever there is a storm: a story may begin several."""
    rng = world.rng(f"fault/{name}")
    while True:
        await trio.sleep(rng.expovariate(1 / mean_s))
        if world.is_storm:
            await fault(world, rng)


async def tell_story(world: World) -> None:
    options = world.options
    assert isinstance(options, Options)
    async with trio.open_nursery() as nursery:
        for name, fault in FAULTS.items():
            if mean_s := getattr(options, name):
                nursery.start_soon(_inject, world, name, fault, mean_s)
        await STORIES[options.story](world)
        nursery.cancel_scope.cancel()
