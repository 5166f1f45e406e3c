"""Growing a cluster on this machine while it runs: each new node is added, started and promoted."""

from collections.abc import Callable

import trio

from journal.client import ClientConfig, connect
from journal.errors import InvalidRequest
from journal.paxos.changes import AddLearner
from journal.types import NodeId
from synod.admin.members import ensure, promote
from synod.local.state import ADD, PROMOTE, LocalClusterError, NodePlan
lazy from journal.client import Journal
lazy from synod.local.plan import ClusterPlan


async def grow(
    cluster: ClusterPlan,
    nodes: int,
    timeout_s: float,
    tell: Callable[[str], None],
    start_node: Callable[[int], object],
    forget_node: Callable[[int], None],
) -> list[int]:
    """See ``LocalCluster.grow``. Each node is added, started, and promoted when it has caught up, one after
    the other. What an interrupted call left undone is done first."""
    grown = []
    config = ClientConfig(timeout_s=timeout_s)
    known = [plan.endpoint for plan in cluster.plans() if plan.todo != ADD]
    async with connect(known, cluster=cluster.cluster_id, config=config, **cluster.terms) as journal:
        while (plan := _next(cluster, nodes)) is not None:
            if plan.todo == ADD:
                tell(f"node {plan.node} is added")
                if not await _add(journal, plan, forget_node):
                    continue
                cluster.set_todo(plan.node, PROMOTE)
            await trio.to_thread.run_sync(start_node, plan.node)
            await promote(journal, plan.node, plan.endpoint, timeout_s, tell)
            cluster.set_todo(plan.node, "")
            grown.append(plan.node)
    return grown


def _next(cluster: ClusterPlan, nodes: int) -> NodePlan | None:
    """Return the next node to work on: one left unfinished, or a new one."""
    plans = cluster.plans()
    unfinished = next((plan for plan in plans if plan.todo), None)
    if unfinished is not None:
        return unfinished
    return cluster.plan_joiner() if len(plans) < nodes else None


async def _add(journal: Journal, plan: NodePlan, forget_node: Callable[[int], None]) -> bool:
    """Add a planned node. False: its number turned out to be used up, and it is planned anew."""
    try:
        await ensure(journal, AddLearner(NodeId(plan.node), plan.endpoint))
    except InvalidRequest as error:
        forget_node(plan.node)
        if "never given again" in str(error) or "is a member already" in str(error):
            return False
        raise LocalClusterError(f"node {plan.node} cannot be added: {error}") from error
    return True
