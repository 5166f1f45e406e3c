"""The pools of a cluster as a controller. Its keys are (cluster,). PURE."""

from collections.abc import Iterable

from cluster.controller import ALL, Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.pools import pool_names
lazy from schedulers.pools.decide import decide

_OWN = (Kind.CLUSTER, Kind.POOL, Kind.POOL_STATUS, Kind.MACHINE, Kind.PROVIDER)
_MACHINES = (Kind.INSTANCE, Kind.SETTINGS, Kind.ALIVE, Kind.AWAY, Kind.VOLUME, Kind.INVENTORY)
_WORK = (Kind.TASK, Kind.STATUS, Kind.SERVICE, Kind.ROLLOUT, Kind.QUEUE, Kind.JOB, Kind.JOB_STATUS)


class PoolController(Controller):
    """It remembers nothing: timers and backoff are in each pool's status."""

    name = "pools"
    kinds = (*_OWN, *_MACHINES, *_WORK, Kind.SHARE, Kind.QUOTA, Kind.TASK_DEFINITION)

    def keys(self, context: Context) -> Iterable[Key]:
        state = context.state
        return [(cluster,) for cluster in state.cluster_names() if pool_names(state, cluster)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        if not changed.cluster:
            return [ALL]
        return [(changed.cluster,)] if pool_names(context.state, changed.cluster) else []

    def reconcile(self, context: Context, key: Key) -> Result:
        return decide(context.state, key[0], context.now, context.rng, context.history)
