"""Rejects targets whose address, from this machine, routes to a different host. PURE.

Task subnets are unique only within an ECS cluster, and an agent routes those of its own. A task of another
cluster may have an address in one of them, where a stranger would pass its checks and get its requests.
"""

from collections.abc import Callable, Iterator, Set
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Network

from balancer.holds import place_of
from balancer.slots import Place
from balancer.wanted import Wanted
from cluster.records import InstanceStatus
from cluster.state import ClusterState


def routed_clusters(state: ClusterState, addresses: Set[str]) -> set[str]:
    """Return the clusters whose task subnets the machine with these addresses is part of."""
    return {
        cluster
        for cluster in state.cluster_names()
        for view in state.instances(cluster)
        if view.registration and view.record.task_subnet and view.record.address in addresses
        if view.status is not InstanceStatus.INACTIVE
    }


def with_detours_refused(state: ClusterState, wanted: Wanted, addresses: Callable[[], Set[str]]) -> Wanted:
    if len(state.cluster_names()) < 2:
        return wanted
    routed = routed_clusters(state, addresses())
    targets = [
        target
        for group in wanted.targets.values()
        for target in group
        if target.task and target.leaving_since is None
    ]
    refused: dict[Place, str] = {}
    for cluster in sorted(routed):
        foreign = [target for target in targets if target.cluster != cluster]
        subnets = set(_subnets(state, cluster) if foreign else ())
        lengths = {subnet.partition("/")[2] for subnet in subnets}
        refused |= {
            place_of(target): f"The balancer's machine routes {subnet} to cluster {cluster}: give instance"
            f" {target.instance} of cluster {target.cluster} another --task-subnet, or remove its machine"
            " and join it again"
            for target in foreign
            for bits in lengths
            if (subnet := range_around(target.address, bits)) in subnets
        }
    troubles = (*wanted.troubles, *sorted(set(refused.values())))
    return wanted._replace(refused={**wanted.refused, **refused}, troubles=troubles)


def _subnets(state: ClusterState, cluster: str) -> Iterator[str]:
    for view in state.instances(cluster):
        if view.registration and view.status is not InstanceStatus.INACTIVE:
            yield view.record.task_subnet


@lru_cache(maxsize=20_000)
def range_around(address: str, bits: str) -> str | None:
    with suppress(ValueError):  # IPv6, or an instance without a subnet
        return str(IPv4Network(f"{address}/{bits}", strict=False))
    return None
