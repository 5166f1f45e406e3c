"""Finds the ECS clusters that ``--wireguard always`` keeps from every balancer. PURE.

A balancer uses the tunnel of its machine's agent, which has peers only in its own ECS cluster.
``balancer.tunnels`` judges single targets. This is what can be known before there are any.
"""

from cluster.records import BalancerProcess, ContainerInstance, InstanceStatus
from cluster.state import ClusterState


def why_unreachable(state: ClusterState, cluster: str) -> str:
    """Return why no balancer could send a cluster's tasks a request without TLS; "" if one may."""
    balancers = [at.record for at in state.balancer_processes.values() if at.record.serves]
    own = _workers(state, cluster)
    if not balancers or any(_is_beside(it, worker) for it in balancers for worker in own):
        return ""
    strict = [it for name in state.cluster_names() for it in _workers(state, name) if _is_strict(it)]
    are_edges_strict = all(any(_is_beside(it, worker) for worker in strict) for it in balancers)
    if not (are_edges_strict or (own and all(map(_is_strict, own)))):
        return ""
    return (
        f"No balancer can reach the tasks of cluster {cluster}: --wireguard always needs a tunnel, and no"
        " edge is a worker of that cluster. Run them in the edges' cluster, where a team needs a share"
        " (`synod quota set`). Or give a worker of this cluster the role edge, and send its clients there."
    )


def _workers(state: ClusterState, cluster: str) -> list[ContainerInstance]:
    views = state.instances(cluster)
    return [view.record for view in views if view.registration and view.status is not InstanceStatus.INACTIVE]


def _is_strict(worker: ContainerInstance) -> bool:
    return bool(worker.tunnel and worker.tunnel.is_required)


def _is_beside(balancer: BalancerProcess, worker: ContainerInstance) -> bool:
    """A balancer reports only some of its machine's addresses, so its host name counts too."""
    return (
        worker.reached_at in (balancer.source, balancer.address, balancer.host)
        or worker.host == balancer.host
    )
