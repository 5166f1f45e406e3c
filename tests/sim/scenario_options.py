"""Random selection of the additional workloads (``scenarios.py``) that a run has besides its main clients."""

import random
from dataclasses import replace

lazy from tests.sim.options import Options

DRAWN = ("lock", "quiet", "leases", "one_shots", "etcd", "long_folds", "queue", "transactions")
SHARE, FLEET_SHARE = 0.2, 0.02
"""The probability that a run includes a given scenario of ``DRAWN``, and the probability that it consists
only of ``fleet``: a power loss on all nodes, which clients' leases must survive."""
GREEDY_SHARE = 0.04
"""The probability that a run consists only of ``greedy``, whose checker needs a cluster without faults."""
HOARDER_SHARE = 0.1
FLEET_BEFORE_S, FLEET_AFTER_S = 8.0, 25.0
"""Seconds before and after the power loss on all nodes, in the scenario that tests mass reconnection."""


def with_scenarios(options: Options, *, may_be_fleet: bool) -> Options:
    if options.fill_disks_s or options.pause_s >= 1 or not options.clients:  # these rely on a light load
        return options
    rng = random.Random(f"synod-sim/scenarios/{options.seed}")
    if rng.random() < FLEET_SHARE and may_be_fleet:
        return only_a_fleet(options)
    if may_be_fleet and random.Random(f"synod-sim/greedy/{options.seed}").random() < GREEDY_SHARE:
        return only_greedy(options)
    names = [name for name in DRAWN if rng.random() < SHARE]
    if random.Random(f"synod-sim/applications/{options.seed}").random() < SHARE:
        names.append("applications")
    return _with_hoarder(replace(options, scenarios=",".join(names)))


def _with_hoarder(options: Options) -> Options:
    """Add a hoarder to some runs. Only limits in bytes may then bound what it reads (``memory.py``)."""
    if random.Random(f"synod-sim/hoarder/{options.seed}").random() >= HOARDER_SHARE:
        return options
    return replace(
        options,
        scenarios=",".join([*scenarios_of(options), "hoarder"]),
        cache_records=10_000,
        scan_keys=1_000,
        tail_recent_bytes=min(options.tail_recent_bytes, 5_000),
    )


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


def only_greedy(options: Options) -> Options:
    return type(options)(
        seed=options.seed,
        scenarios="greedy",
        clients=0,
        storm_s=12.0,
        election_timeout_s=1.0,
        latency_s=0.002,
        disk_s=0.002,
        window_slots=32,
        pipeline_slots=options.pipeline_slots,
        offers_inflight=256,
        recent_bytes=300,
    )


def scenarios_of(options: Options) -> list[str]:
    return options.scenarios.split(",") if options.scenarios else []
