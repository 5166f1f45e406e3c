"""Random selection of the additional workloads (``scenarios.py``) that a run has besides its main clients."""

import random
from dataclasses import replace

lazy from tests.sim.options import Options

DRAWN = ("lock", "quiet", "leases", "one_shots", "etcd", "long_folds", "queue", "transactions")
SHARE, FLEET_SHARE = 0.2, 0.02
"""The probability that a run includes a given scenario of ``DRAWN``, and the probability that it consists
only of ``fleet``: a power loss on all nodes, which clients' leases must survive."""
FLEET_BEFORE_S, FLEET_AFTER_S = 8.0, 25.0
"""Seconds before and after the power loss on all nodes, in the scenario that tests mass reconnection."""


def with_scenarios(options: Options, *, may_be_fleet: bool) -> Options:
    if options.fill_disks_s or options.pause_s >= 1 or not options.clients:  # these rely on a light load
        return options
    rng = random.Random(f"synod-sim/scenarios/{options.seed}")
    if rng.random() < FLEET_SHARE and may_be_fleet:
        return only_a_fleet(options)
    return replace(options, scenarios=",".join(name for name in DRAWN if rng.random() < SHARE))


def only_a_fleet(options: Options) -> Options:
    outage_s = random.Random(f"synod-sim/fleet/{options.seed}").choice((5, 30, 60, 120))
    return type(options)(
        seed=options.seed,
        scenarios="fleet",
        clients=0,
        storm_s=FLEET_BEFORE_S + outage_s + FLEET_AFTER_S,
        election_timeout_s=1.0,
        latency_s=options.latency_s,
        disk_s=options.disk_s,
    )


def scenarios_of(options: Options) -> list[str]:
    return options.scenarios.split(",") if options.scenarios else []
