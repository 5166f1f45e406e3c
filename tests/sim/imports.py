"""Bulk imports over thin links, and what they may cost."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from journal.client import connect
from journal.offers import Offer, Put
from synod.history.client import RecordingClient
from tests.sim.edge import SimConnector

if TYPE_CHECKING:
    from tests.sim.world import World

IMPORTER = -2000
"""Its place in the network."""
VALUE_BYTES = (100_000, 1_300_000)
OVERHEAD_MAX = 1.6
"""How many times the imported bytes a link may carry when nothing fails."""


async def run_import(world: World) -> None:
    """Offer ``import_bytes`` at once, with a client's default settings."""
    options, rng = world.options, world.rng("import")
    await trio.sleep(2 + rng.random() * options.storm_s / 2)
    size = rng.choice(VALUE_BYTES)
    offers = [Offer((Put(b"import", b"v" * size),))] * (options.import_bytes // size)
    endpoints = [host.endpoint for host in world.hosts.values()]
    async with connect(endpoints, connector=SimConnector(world, IMPORTER), rng=rng) as journal:
        world.log(0, f"IMPORT of {options.import_bytes} bytes")
        await RecordingClient(journal, world.recorder, "importer").offer_many(offers)


def check_cost(world: World) -> None:
    """Without faults, an import unseats no leader that has committed, and is sent about once."""
    first_commit_at = world.watch.times[0]
    for line in world.lines:
        if line.text.startswith("leader.lost") and line.time > first_commit_at:
            world.violate(
                "bulk data unseats no leader", f"node {line.column} at {line.time:.2f}: {line.text}"
            )
            return
    carried = max(link.carried_bytes for link in world.network.thin_links.values())
    if carried > OVERHEAD_MAX * world.options.import_bytes + 1_000_000:
        world.violate("bulk data is sent about once", f"{carried} bytes for {world.options.import_bytes}")
