"""Random selection of the runs in which histories part (``divergence.py``)."""

import random
from dataclasses import replace

lazy from tests.sim.options import Options

SHARE = 0.06
"""The probability that a run is of this kind."""
KEPT_OPTIONS = """nodes election_timeout_s latency_s disk_s window_slots accept_ahead_windows learn_slots
    flush_interval_s loss repeat reorder reorder_s partition_s picky_s crash_s power_s pause_node_s transfer_s
    down_s log_slots_retained retain_revisions snapshot_idle_s""".split()  # noqa: SIM905


def with_divergence(options: Options) -> Options:
    rng = random.Random(f"synod-sim/divergence/{options.seed}")
    if rng.random() >= SHARE or options.link_mbit:
        return options
    return diverging(options, rng.choice(("put_back", "put_back", "wrong_fold")))


def diverging(options: Options, kind: str) -> Options:
    """Return options for a run of ``kind``, with the drawn faults that lose no data. Half are idle."""
    kept = type(options)(seed=options.seed, **{name: getattr(options, name) for name in KEPT_OPTIONS})
    return replace(kept, divergence=kind, storm_s=2.0, clients=options.seed // 2 % 2)
