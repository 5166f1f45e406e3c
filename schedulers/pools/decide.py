"""The next step for the pools of one cluster. PURE."""

import random
from math import inf

from cluster.controller import Result
from cluster.records.pools import Act
from cluster.state import ClusterState
from schedulers.pools.changes import Changes, offer_of
from schedulers.pools.members import Census
from schedulers.pools.outlook import Forecast
from schedulers.pools.resize import Resize
from schedulers.pools.upkeep import Upkeep

PAUSE_S = 0.2
PAUSE_S_PER_ITEM = 1e-3
PAUSE_S_MAX = 10.0
"""A step looks at every instance, task, job and run, so the next one waits in proportion."""


def decide(state: ClusterState, cluster: str, now: float, rng: random.Random, history: str = "") -> Result:
    """Record what became of machines first; sizes are computed only from records that are up to date."""
    census = Census(state, cluster, now)
    every, wake_at = [Changes(census, pool) for pool in census.pools.values()], inf
    for changes in every:
        upkeep = Upkeep(census, changes)
        upkeep.run(history)
        wake_at = min(wake_at, upkeep.wake_at)
        if offer := offer_of(every):
            return Result([offer], warning=_given_up(changes))
    forecast = Forecast(census)
    for outlook, changes in zip(forecast.outlooks, every, strict=True):
        resize = Resize(forecast, outlook, changes, rng)
        resize.run()
        wake_at = min(wake_at, resize.wake_at, *(it.lost_at for it in outlook.pool.running))
        if changes.touched:
            break
    offer, wake_at = offer_of(every), min(wake_at, forecast.changes_at)
    work = state.counts(cluster).live + len(state.jobs(cluster)) + len(state.queue(cluster))
    least_s = 0.0 if any(changes.touched for changes in every) else PAUSE_S
    pause_s = min(PAUSE_S_MAX, least_s + (state.instance_count(cluster) + work) * PAUSE_S_PER_ITEM)
    return Result([offer] if offer else [], None if wake_at == inf else wake_at, pause_s=pause_s)


def _given_up(changes: Changes) -> str:
    decisions = changes.status.decisions[len(changes.pool.status.decisions) :]
    return "; ".join(
        f"gave up machine {it.machines[0]}: {it.message}" for it in decisions if it.act is Act.GIVE_UP
    )
