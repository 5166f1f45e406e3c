"""The events of the decisions on pools of machines. PURE."""

from collections.abc import Iterator, Sequence
from typing import Any

from cluster.keys import Kind, Parsed
from cluster.records.pools import Act, PoolDecision
from cluster.state import ClusterState
from synod.api.stream.event import iso

SOURCE = "synod.pools"

Before = dict[tuple[str, str], int]
"""By cluster and pool, the number of its latest decision."""


def before(state: ClusterState, changed: Sequence[Parsed]) -> Before:
    pools = sorted({(one.cluster, one.name) for one in changed if one.kind is Kind.POOL_STATUS})
    return {pool: max((it.number for it in _decisions(state, *pool)), default=0) for pool in pools}


def details(state: ClusterState, known: Before) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield the cluster, the pool and the detail of each new decision."""
    for (cluster, pool), number in known.items():
        for decision in (it for it in _decisions(state, cluster, pool) if it.number > number):
            detail = {
                "eventType": "WARN" if decision.act in (Act.GIVE_UP, Act.KEEP) else "INFO",
                "decision": decision.act,
                "machines": decision.machines,
                "message": decision.message,
                "size": decision.size,
                "needed": decision.needed,
                "desired": decision.desired,
                "createdAt": iso(decision.decided_at),
            }
            yield cluster, pool, detail


def _decisions(state: ClusterState, cluster: str, pool: str) -> Sequence[PoolDecision]:
    at = state.records(Kind.POOL_STATUS, cluster).get(pool)
    return at.record.decisions if at else ()
