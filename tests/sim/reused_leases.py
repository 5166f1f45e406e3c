"""A workload that revokes leases and grants their ids again, often just as they expire or are renewed."""

import random
from contextlib import suppress

import trio

from journal.errors import JournalError
from journal.offers import LeaseGrant, LeaseRevoke, Offer, Put
from synod.history.client import RecordingClient
from synod.testing.sim.edge import SimConnection
from tests.sim.workload import connect_client
from tests.sim.world import World

UNRENEWED, RENEWED = 7, (8, 9)
TTLS_MS = (500, 500, 1000)


async def run_reused_leases(world: World, place: int) -> None:
    rng = world.rng("reused leases")
    async with connect_client(world, place) as journal, trio.open_nursery() as nursery:
        for lease in (UNRENEWED, *RENEWED):
            client = RecordingClient(journal, world.recorder, f"lease{lease}")
            nursery.start_soon(_grant_repeatedly, world, client, lease, rng)
        while True:
            await world.sleep(rng.random() * 0.4)
            connection = SimConnection(world, place, rng.choice(list(world.hosts.values())), forwards=True)
            for lease in RENEWED:  # together, so that they share a batch
                nursery.start_soon(_renew, connection, lease, rng.random() < 0.7)


async def _grant_repeatedly(world: World, client: RecordingClient, lease: int, rng: random.Random) -> None:
    options, revoke = world.options, Offer((LeaseRevoke(lease),))
    while True:
        ttl_ms = rng.choice(TTLS_MS)
        grant = Offer((LeaseGrant(lease, ttl_ms), Put(b"reused/%d" % lease, b"", lease)))
        await client.offer_many([revoke, grant])
        # The leader notices an expiry within two ticks; the next offers should be in flight then.
        commit_s = 4 * options.latency_s + options.disk_s
        await world.sleep(ttl_ms / 1000 + rng.uniform(-commit_s, options.election_timeout_s / 5))
        if lease in RENEWED and rng.random() < 0.5:
            await client.offer(revoke)
            await world.sleep(rng.random())


async def _renew(connection: SimConnection, lease: int, is_batched: bool) -> None:
    """Renew a lease once. With ``is_batched``, the node batches the renewal with those of other clients."""
    with trio.move_on_after(3), suppress(JournalError):
        await (connection.lease_renew if is_batched else connection.lease_keep_alive)(lease)
