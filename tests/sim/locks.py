"""Clients that contend for one lock through ``recipes.lock``. ``Watch.locked`` checks each new holder."""

import random
from functools import partial

import trio

from journal import recipes
from journal.client import Journal
from journal.errors import JournalError
from synod.history.client import RecordedJournal, RecordingClient
from tests.sim.workload import connect_client
from tests.sim.world import World

TTLS_S = (0.6, 1.0, 2.0)


async def run_contender(world: World, place: int, stop: trio.Event, *, hold_s: float = 30.0) -> None:
    """Run a client that only takes the lock, and holds it for up to ``hold_s`` each time, until ``stop``.

    It writes nothing while it holds the lock or waits for it.
    """
    async with connect_client(world, place) as journal, trio.open_nursery() as nursery:
        recorded = RecordedJournal(RecordingClient(journal, world.recorder, f"c{-place}-lock"))
        nursery.start_soon(_contend, world, recorded, f"c{-place}", world.rng(f"lock/{place}"), hold_s)
        await stop.wait()
        nursery.cancel_scope.cancel()


async def run_contenders(world: World, place: int, hold_s: float = 1.5) -> None:
    """Run two clients that pass the lock between them, until cancelled."""
    async with trio.open_nursery() as nursery:
        for own in (place, place - 1):
            nursery.start_soon(partial(run_contender, world, own, trio.Event(), hold_s=hold_s))


async def _contend(world: World, journal: Journal, name: str, rng: random.Random, hold_s: float) -> None:
    while True:
        try:
            async with recipes.lock(journal, b"lock", ttl_s=rng.choice(TTLS_S)) as held:
                with world.watch.locked(name, held):
                    await trio.sleep(rng.random() * hold_s)
        except JournalError as error:
            world.log(0, f"{name} has no lock: {error}")
            await trio.sleep(0.1)
