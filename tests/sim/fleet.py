"""A scenario in which all nodes lose power, and no client may lose its lease when they are back.

It has only a few clients, in low-traffic mode (``is_quiet``). They are told that there are a thousand, so
they back off as a large fleet would. During the outage, their handshakes time out.
"""

from contextlib import AsyncExitStack
from dataclasses import replace

import trio

from journal.client import ClientConfig, connect
from journal.connection import NotAdmitted
from journal.fleet import Fleet
from journal.status import NodeStatus
from synod.history.client import RecordedJournal, RecordingClient
from synod.testing.sim.edge import SimConnection, SimConnector
from tests.sim.scenario_options import FLEET_AFTER_S, FLEET_BEFORE_S
from tests.sim.world import World

RULE = "a fleet returns without losing a lease"
CLIENTS, SIZE = 6, 1_000
HANDSHAKE_S = 2.5


class _FleetConnection(SimConnection):
    async def _to_node(self) -> None:
        if not self._host.is_up:
            await trio.sleep(HANDSHAKE_S)
            raise NotAdmitted(f"{self.endpoint}: no response within {HANDSHAKE_S:g} s")
        await super()._to_node()

    async def status(self) -> NodeStatus:
        return replace(await super().status(), leases=SIZE, quiet_tails=SIZE)


async def run_fleet(world: World, first_place: int) -> None:
    hosts, leases = list(world.hosts.values()), []
    async with AsyncExitStack() as stack:
        for place in range(first_place, first_place - CLIENTS, -1):
            client = connect(
                [host.endpoint for host in hosts],
                connector=SimConnector(world, place, _FleetConnection),
                config=ClientConfig(is_quiet=True),
                rng=world.rng(f"client/{place}"),
            )
            plain = await stack.enter_async_context(client)
            journal = RecordedJournal(RecordingClient(plain, world.recorder, f"c{-place}"))
            lease = journal.lease(Fleet(SIZE).scaled_ttl_s(0), cancel_on_loss=False)
            leases.append(await stack.enter_async_context(lease))
            await stack.enter_async_context(journal.replica(b"fleet/"))
        world.watch.leases.update({lease.id: lease for lease in leases})
        await trio.sleep_until(FLEET_BEFORE_S)
        for host in hosts:
            host.kill(power=True)
        await trio.sleep_until(world.options.storm_s - FLEET_AFTER_S)
        for host in hosts:
            host.start_if_down()
        await trio.sleep(FLEET_AFTER_S)
        if missing := sum(not lease.sure for lease in leases):
            world.violate(RULE, f"{missing} of {CLIENTS} have none {FLEET_AFTER_S:g} s after the restart")
