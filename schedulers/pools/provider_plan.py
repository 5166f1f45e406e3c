"""Determines the calls to a provider program that are due. PURE."""

from collections.abc import Collection, Iterator, Set
from typing import Final, NamedTuple

from cluster.fit.strategies import FARGATE
from cluster.kinds import Kind
from cluster.pools import pool_names
from cluster.pools.fargate import could_use_pool
from cluster.records.pools import Machine, MachineState
from cluster.state import At, ClusterState
from journal.util.lazy import dataclass

ANY_POOL: Final = "*"
START, STOP = "start", "stop"
PROVIDER_CALLS_MAX = 8
"""Starts and stops of one pool's machines that a scheduler runs at once."""
START_ATTEMPTS_MAX = 3
"""Failed starts of one machine, after which it is given up."""


@dataclass(frozen=True, slots=True)
class Timing:
    """In seconds."""

    read_s: float = 30.0
    """The time limit of ``describe`` and ``list``."""
    change_s: float = 300.0
    """That of ``start`` and ``stop``."""
    list_every_s: float = 300.0
    retry_s: float = 1.0
    """The first pause after a failure. It doubles up to ``retry_s_max``."""
    retry_s_max: float = 60.0
    lease_s: float = 10.0
    """How long after a scheduler's death another one takes over."""


class Host(NamedTuple):
    """Names one machine, whether or not it has a record."""

    cluster: str
    pool: str
    name: str

    def record(self, state: ClusterState) -> At[Machine] | None:
        return state.records(Kind.MACHINE, self.cluster, self.pool).get(self.name)


def served_pools(state: ClusterState, configured: Collection[str]) -> set[str]:
    """Return the pools to call a program for. ``*`` stands only for those that there are."""
    pools = set(configured) - {ANY_POOL}
    if ANY_POOL in configured:
        pools.update(state.records(Kind.POOL))
        for cluster in state.cluster_names():
            pools.update(pool_names(state, cluster))
            if could_use_pool(state, cluster):
                pools.add(FARGATE)
    return pools


def has_turn(state: ClusterState, cluster: str, pool: str, scheduler: str) -> bool:
    """Say whether it is for this scheduler to start and stop the pool's machines in a cluster.

    That is the newest one whose program works, so one that restarts does not wait for its own old lease. It
    only saves calls: programs must tolerate duplicates anyway.
    """
    copies = {
        name: at.record
        for name, at in state.records(Kind.PROVIDER, pool).items()
        if at.record.serves(cluster)
    }
    ranks = ((it.is_described, not it.error, name) for name, it in copies.items() if not it.is_pending)
    return any(name == scheduler for *_, name in sorted(ranks)[-1:])


def hosts_of(state: ClusterState, pool: str) -> Iterator[tuple[Host, Machine]]:
    for cluster in state.cluster_names():
        for name, at in state.records(Kind.MACHINE, cluster, pool).items():
            yield Host(cluster, pool, name), at.record


def due(machine: Machine) -> str:
    """Return the call that a machine's record asks for, if any."""
    if machine.state is MachineState.STOPPING:
        return STOP
    is_new = machine.state is MachineState.REQUESTED and machine.started_at is None and not machine.error
    return START if is_new else ""


def orphans(state: ClusterState, listed: Set[Host]) -> list[Host]:
    """Return the listed machines that have ended: they were started late. One without a record is kept."""
    return [host for host in sorted(listed) if (at := host.record(state)) and at.record.has_ended]
