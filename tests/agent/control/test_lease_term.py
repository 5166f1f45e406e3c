"""An agent's lease grows and shrinks with the number of machines, and the agent stays connected meanwhile."""

from contextlib import asynccontextmanager

import pytest
import trio

from cluster import keys
from journal.client import OfferUnknown
from journal.errors import Overloaded
from journal.fleet import Fleet
from tests.agent.world import CLUSTER, memory_runtime, world


@asynccontextmanager
async def connected(tmp_path, monkeypatch):
    monkeypatch.setattr(Fleet, "learn", lambda *_arguments, **_options: None)
    async with world(tmp_path) as here:
        presence = (await here.start_agent(memory_runtime())).agent.presence
        await here.until_connected()
        yield here, presence


async def sign_of_life(here):
    """Return since when it exists, and its term."""
    record = await here.journal.get(keys.alive(CLUSTER, "i-a"))
    assert (await here.journal.status()).leases == 1
    return record.create, await here.journal.keep_alive(record.lease) / 1000


async def test_the_term_follows_the_fleet(tmp_path, monkeypatch, autojump_clock):
    async with connected(tmp_path, monkeypatch) as (here, presence):
        created, _ = await sign_of_life(here)
        connected_at = here.instance().alive.record.connected_at
        for machines, term_s in ((700, 10), (1_000, 20), (800, 20), (600, 12), (3, 10)):
            presence.journal.fleet.size = machines
            await trio.sleep(21)
            presence.set_warning(f"among {machines}", source="test")
            await trio.sleep(1)
            assert await sign_of_life(here) == (created, term_s)
            alive = (await here.now()).instance(CLUSTER, "i-a").alive.record
            assert (alive.warning, alive.connected_at) == (f"among {machines}", connected_at)


@pytest.mark.parametrize("is_committed", [False, True])
async def test_a_failed_move_leaves_the_agent_connected(tmp_path, monkeypatch, autojump_clock, is_committed):
    async def fail(offer, **options):
        if not offer.label.startswith("instance"):
            return await original(offer, **options)
        if is_committed:
            await original(offer, **options)
            raise OfferUnknown(None, "the answer was lost")
        raise Overloaded("offers", 1, 1)

    async with connected(tmp_path, monkeypatch) as (here, presence):
        before, original = await sign_of_life(here), presence.journal.offer
        presence.journal.offer, presence.journal.fleet.size = fail, 1_000
        await trio.sleep(15)
        after = await sign_of_life(here)
        assert after[1] == 20 if is_committed else after == before
