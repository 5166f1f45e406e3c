"""A client that tries to fill the nodes' memory, within all limits. ``memory.py`` checks that it fails."""

import random
from contextlib import suppress

from journal.client import Journal
from journal.errors import JournalError
from journal.offers import Delete, DeleteRange, LeaseGrant, LeaseRevoke, Offer, Put, prefix_range
from synod.history.client import RecordingClient
lazy from tests.sim.workload import connect_client
lazy from tests.sim.world import World

ROUNDS = 5
"""Few, since the history checker gets every value, also with each scan of other clients."""
KEY_BYTES = VALUE_BYTES = 4_000
FILLING = b"hoarded " * 8
"""Each large value contains this."""
HOARD_KEYS, ABSENT_KEYS = 24, 200
LONG_KEYS = [(b"long/%d" % number).ljust(KEY_BYTES, b"/") for number in range(2)]


async def run_hoarder(world: World, place: int) -> None:
    rng = world.rng("hoarder")
    async with connect_client(world, place) as journal:
        client = RecordingClient(journal, world.recorder, f"c{-place}")
        for number in range(ROUNDS):
            await _read_absent_keys(journal, number)
            await client.offer(Offer((rng.choice((Put(key := rng.choice(LONG_KEYS), b""), Delete(key))),)))
            await _hoard_and_drop(world, client, b"hoard/%d/" % number, rng)


async def _read_absent_keys(journal: Journal, number: int) -> None:
    keys = [(b"absent/%d/%d" % (number, index)).ljust(KEY_BYTES, b"/") for index in range(ABSENT_KEYS)]
    with suppress(JournalError):
        await journal.get_many(keys)


async def _hoard_and_drop(world: World, client: RecordingClient, prefix: bytes, rng: random.Random) -> None:
    """Write many large values, and delete them at one revision: by revocation, expiry or range."""
    ending = rng.choice(("revoke", "expire", "range"))
    lease = 0 if ending == "range" else rng.randrange(1, 2**62)
    if lease:
        await client.offer(Offer((LeaseGrant(lease, 1_000 if ending == "expire" else 3_000),)))
    value = FILLING.ljust(VALUE_BYTES, b".")
    keys = [prefix + b"%02d" % index for index in range(HOARD_KEYS)]
    for first in range(0, HOARD_KEYS, 6):
        await client.offer_many([Offer((Put(key, value, lease),)) for key in keys[first : first + 6]])
    await world.sleep(rng.random() * 0.4)
    if ending != "expire":
        await client.offer(Offer((LeaseRevoke(lease) if lease else DeleteRange(*prefix_range(prefix)),)))
        await client.get(rng.sample(keys, 2), at=max(1, len(world.watch.commits) - 2))
