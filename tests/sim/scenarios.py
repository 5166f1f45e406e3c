"""Scenarios: additional clients, each of which exercises one feature. Select with ``--set scenarios=a,b``."""

from collections.abc import Awaitable, Callable
from functools import partial
from unittest.mock import patch

import trio

from journal.node.lease import renewals
from tests.sim.applications import run_applications
from tests.sim.etcd import run_etcd_clients
from tests.sim.fleet import run_fleet
from tests.sim.greedy import KINDS, run_greedy
from tests.sim.hoarder import run_hoarder
from tests.sim.locks import run_contenders
from tests.sim.one_shots import run_one_shots
from tests.sim.reused_leases import run_reused_leases
from tests.sim.scenario_options import scenarios_of
from tests.sim.transactions import run_transactors
from tests.sim.workload import run_queue, run_range_deleter
from tests.sim.world import World

FIRST_PLACE, PLACES = -5_000, 100
"""The first client address for scenarios in the simulated network, and how many addresses each scenario gets.
They count downwards."""


async def _batch_short_leases(_world: World, _place: int) -> None:
    """Make nodes batch lease renewals even at the simulator's short TTLs, until cancelled."""
    with patch.multiple(renewals, BATCH_INTERVAL_S=0.1, GATHERED_TTL_MS_MIN=900):
        await trio.sleep_forever()


SCENARIOS: dict[str, Callable[[World, int], Awaitable[None]]] = {
    "lock": run_contenders,
    "idle_lock": partial(run_contenders, hold_s=30.0),
    "quiet": _batch_short_leases,
    "leases": run_reused_leases,
    "one_shots": run_one_shots,
    "etcd": run_etcd_clients,
    "long_folds": run_range_deleter,
    "queue": run_queue,
    "fleet": run_fleet,
    "greedy": run_greedy,
    **{f"greedy{kind.__name__}": partial(run_greedy, kinds=[kind]) for kind in KINDS},
    "transactions": run_transactors,
    "hoarder": run_hoarder,
    "applications": run_applications,
}


async def run_scenarios(world: World, stop: trio.Event) -> None:
    async with trio.open_nursery() as nursery:
        for index, name in enumerate(scenarios_of(world.options)):
            nursery.start_soon(SCENARIOS[name], world, FIRST_PLACE - index * PLACES)
        await stop.wait()
        nursery.cancel_scope.cancel()
