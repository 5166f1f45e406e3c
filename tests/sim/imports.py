"""Bulk imports over bandwidth-limited links, and checks of their cost."""

import trio

from journal.client import connect
from journal.client.send_window import SendWindow
from journal.offers import Offer, Put
from synod.history.client import RecordingClient
from synod.testing.sim.edge import BALANCER, SimConnector
lazy from tests.sim.options import Options
lazy from tests.sim.world import World

IMPORTER, BYSTANDER = -2000, -2001
"""The simulated network addresses of the importing client, and of one that makes small writes meanwhile."""
VALUE_BYTES = (100_000, 1_300_000)
OVERHEAD_MAX = 1.6
"""The bytes that a link may carry in a run without faults, as a multiple of the imported bytes."""


class _NoWindow(SendWindow):
    available_bytes = 1 << 30


async def run_import(world: World) -> None:
    """Write ``import_bytes`` at once: either with the client's normal flow control, or without any."""
    options, rng = world.options, world.rng("import")
    await trio.sleep(2 + rng.random() * options.storm_s / 2)
    size, is_paced = rng.choice(VALUE_BYTES), rng.random() < 0.4
    offers = [Offer((Put(b"import", b"v" * size),))] * (options.import_bytes // size)
    async with _connect(world, IMPORTER) as journal, trio.open_nursery() as nursery:
        if not is_paced:
            journal._submitter._send_window = _NoWindow()
        if options.is_faultless and (
            _has_minimum_bandwidth(options) or (is_paced and size == min(VALUE_BYTES))
        ):
            nursery.start_soon(_write_meanwhile, world)
        world.log(0, f"IMPORT of {options.import_bytes} bytes")
        await RecordingClient(journal, world.recorder, "importer").offer_many(offers)


def _has_minimum_bandwidth(options: Options) -> bool:
    """Return whether each follower gets at least 10 Mbit/s."""
    return options.link_mbit >= 10 * (options.nodes - 1 if options.shared_uplink else 1)


def _connect(world: World, place: int) -> connect:
    endpoints = [BALANCER] if world.options.one_address else [host.endpoint for host in world.hosts.values()]
    return connect(endpoints, connector=SimConnector(world, place), rng=world.rng(f"import/{place}"))


async def _write_meanwhile(world: World) -> None:
    async with _connect(world, BYSTANDER) as journal:
        client = RecordingClient(journal, world.recorder, "bystander")
        for _ in range(3):
            await trio.sleep(2)
            outcome = await client.offer(Offer((Put(b"bystander", b""),)))
            if not isinstance(outcome, int):
                world.violate("an import makes no other offer fail", repr(outcome))


def check_cost(world: World) -> None:
    """Check that a fault-free import deposes no established leader, and is sent only about once."""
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
