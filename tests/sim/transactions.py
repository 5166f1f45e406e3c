"""Clients whose workers share them, and make transfers, list appends and scans through ``transact``."""

import trio

from synod.history.shared_clients import SharedClient
from tests.sim.workload import connect_client
from tests.sim.world import World

CLIENTS, WORKERS, PAUSE_S = 2, 3, 0.15


async def run_transactors(world: World, place: int) -> None:
    """Run until cancelled."""
    async with trio.open_nursery() as nursery:
        for own in range(place, place - CLIENTS, -1):
            nursery.start_soon(_run_client, world, own)


async def _run_client(world: World, place: int) -> None:
    rng = world.rng(f"transactions/{place}")
    client = SharedClient(f"c{-place}", world.recorder, rng, WORKERS, PAUSE_S, lambda: False)
    async with connect_client(world, place) as journal:
        await client.use(journal)
