"""Index of the services that refer to each record, for their warnings or their targets' health. PURE."""

from collections.abc import Iterator

from cluster.keys import Kind, Parsed
from cluster.network.aliases import connect_of, given_namespace
from cluster.network.memberships import network_ids
from cluster.network.names import registries_of
from cluster.network.targets import entries_of, group_of_arn
from cluster.records import Service, ServiceStatus
from cluster.records.names import namespace_id
from cluster.state import ClusterState
from cluster.state.indexes import Index, Label, put_in

REFERENCED = (
    Kind.CLUSTER,
    Kind.NAMESPACE,
    Kind.REGISTRY,
    Kind.SECURITY_GROUP,
    Kind.SUBNET,
    Kind.TARGET_GROUP,
    Kind.LISTENER,
    Kind.BALANCER,
    Kind.BALANCER_PROCESS,
)


class References:
    """What each service referred to when it was last reconciled. Whatever changes that wakes the service.

    A label is a kind and a name, whether or not that record exists; a kind alone stands for all its records.
    """

    def __init__(self) -> None:
        self._labels: dict[tuple[str, str], list[Label]] = {}
        self._index: Index[tuple[str, str]] = Index()

    def update(self, state: ClusterState, cluster: str, name: str) -> None:
        key, view, labels = (cluster, name), state.service(cluster, name), []
        if view and view.service.status is not ServiceStatus.INACTIVE:
            labels = list(_labels(state, cluster, view.service))
        self._index.change(key, self._labels.get(key, []), labels)
        put_in(self._labels, key, labels or None)

    def services(self, state: ClusterState, changed: Parsed) -> list[tuple[str, str]]:
        """Return (cluster, service) of those that a change concerns."""
        labels: list[Label] = [(changed.kind,), (changed.kind, changed.name or changed.cluster)]
        if changed.kind is Kind.LISTENER and (at := state.listeners.get(changed.name)):
            labels += [(Kind.TARGET_GROUP, group) for group in sorted(at.record.groups)]
        return [key for label in labels for key in self._index.members(label)]


def _labels(state: ClusterState, cluster: str, service: Service) -> Iterator[Label]:
    yield from ((Kind.SECURITY_GROUP, it) for it in network_ids(service, "securityGroups"))
    yield from ((Kind.SUBNET, it) for it in network_ids(service, "subnets"))
    yield from ((Kind.REGISTRY, it.registry) for it in registries_of(service))
    if connect := connect_of(service):
        given = given_namespace(state, cluster, connect)
        yield Kind.NAMESPACE, given.rpartition("/")[2] if given.startswith("arn:") else namespace_id(given)
        yield Kind.CLUSTER, cluster  # it has the default namespace
    groups = sorted({group_of_arn(entry.target_group_arn) for entry in entries_of(service)})
    if connect or groups:
        yield (Kind.BALANCER_PROCESS,)
    for group in groups:
        yield Kind.TARGET_GROUP, group
        for listener, at in state.forwarding.get(group, {}).items():
            yield Kind.LISTENER, listener
            yield Kind.BALANCER, at.record.balancer
