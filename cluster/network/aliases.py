"""Service Connect aliases, with their visibility and addresses. PURE.

There is no proxy in each task. Each alias has a virtual address, the same on every machine, at which that
machine's balancer listens. So any number of aliases share a port, with each other and with a load balancer,
and none is open at the addresses where traffic comes in.
"""

import zlib
from collections.abc import Iterator
from ipaddress import IPv4Network
from typing import NamedTuple

from cluster.codec import RecordInvalid
from cluster.records import Service, ServiceStatus
from cluster.records.names import ALIAS_NUMBERS, PORT_MAX, ServiceConnect
from cluster.state import ClusterState, ServiceView, TaskView

FOR_MACHINE = IPv4Network("127.192.0.0/10")
FOR_CONTAINERS = IPv4Network("240.192.0.0/10")
"""For those with a loopback of their own. Reserved addresses, which no network routes."""


class Alias(NamedTuple):
    namespace: str
    name: str
    port: int
    cluster: str
    service: str
    port_name: str
    number: int = 0
    """Of its addresses; one for each name of a namespace."""

    @property
    def is_qualified(self) -> bool:
        """All tasks of a cluster share a resolver, so a tenant adds only names within the namespace."""
        return self.name.endswith(f".{self.namespace}")

    def collides_with(self, other: Alias) -> bool:
        """A cluster's tasks share one resolver, so there a name belongs to one namespace."""
        if other.namespace == self.namespace:
            return (other.name, other.port) == (self.name, self.port)
        return (other.name, other.cluster) == (self.name, self.cluster)


def addresses_of(number: int) -> tuple[str, str]:
    """Return an alias's address for the machine's own network, and that for containers."""
    return str(FOR_MACHINE[number]), str(FOR_CONTAINERS[number])


def connect_of(service: Service) -> ServiceConnect | None:
    """Return a service's ``serviceConnectConfiguration``, where it has one that is switched on."""
    given = service.extra.get("serviceConnectConfiguration")
    try:
        found = ServiceConnect.from_map(given) if given else None
    except RecordInvalid:
        return None
    return found if found and found.enabled else None


def given_namespace(state: ClusterState, cluster: str, connect: ServiceConnect) -> str:
    """Return the name or ARN that a service gives, or else its cluster's default; "" for none."""
    at = state.cluster(cluster)
    return connect.namespace or str((at and at.record.service_connect_defaults.get("namespace")) or "")


def namespace_of(state: ClusterState, cluster: str, connect: ServiceConnect) -> str:
    """Return the name of the namespace, given by name or ARN or as the cluster's default; "" for none."""
    given = given_namespace(state, cluster, connect)
    if not given.startswith("arn:"):
        return given.lower()
    known = state.names.namespaces.get(given.rpartition("/")[2])
    return known.record.name.lower() if known else ""


def asked_for(cluster: str, service: str, namespace: str, connect: ServiceConnect) -> Iterator[Alias]:
    for port in connect.services:
        for each in port.client_aliases:
            name = each.dns_name or f"{port.discovery_name or port.port_name}.{namespace}"
            yield Alias(namespace, name.lower(), each.port, cluster, service, port.port_name)


def connected(state: ClusterState) -> list[tuple[ServiceView, str, ServiceConnect]]:
    """Return the services that use Service Connect, each with its namespace, the oldest first."""
    found = [
        (view, namespace, connect)
        for cluster in state.cluster_names()
        for view in state.services(cluster)
        if view.service.status is not ServiceStatus.INACTIVE
        and (connect := connect_of(view.service))
        and (namespace := namespace_of(state, cluster, connect))
    ]
    return sorted(found, key=lambda each: each[0].service.created_at)


def aliases_of(state: ClusterState) -> list[Alias]:
    """Return all aliases. Of two services that ask for the same name and port, the older one has it."""
    found: dict[tuple[int, int], Alias] = {}
    owners: dict[int, str] = {0: "", ALIAS_NUMBERS - 1: ""}  # the ends of a network are nobody's
    for view, namespace, connect in connected(state):
        for alias in asked_for(view.cluster, view.name, namespace, connect):
            whole = f"{namespace} {alias.name}"
            number = zlib.crc32(whole.encode()) % ALIAS_NUMBERS
            while owners.setdefault(number, whole) != whole:
                number = (number + 1) % ALIAS_NUMBERS
            if 0 < alias.port <= PORT_MAX:
                found.setdefault((number, alias.port), alias._replace(number=number))
    return list(found.values())


def ports_of(state: ClusterState, task: TaskView, alias: Alias) -> Iterator[tuple[str, int]]:
    """Yield the container and port that an alias leads to. An update may move it, so it differs by task."""
    at = state.definition(task.task.task_definition)
    for container in at.record.container_definitions if at else ():
        for mapping in container.port_mappings:
            if mapping.name == alias.port_name and mapping.container_port:
                yield container.name, mapping.container_port


def seen_by_clusters(state: ClusterState) -> dict[str, dict[str, int]]:
    """Return by cluster the numbers of the names in its services' namespaces; its own aliases come first."""
    joined: dict[str, set[tuple[str, bool]]] = {}
    for view, namespace, _ in connected(state):
        joined.setdefault(namespace, set()).add((view.cluster, view.service.confined))
    aliases = aliases_of(state)
    seen: dict[str, dict[str, int]] = {}
    for alias in aliases:
        seen.setdefault(alias.cluster, {}).setdefault(alias.name, alias.number)
    for alias in aliases:
        for cluster, by_tenant in sorted(joined[alias.namespace]):
            if alias.is_qualified or not by_tenant:
                seen.setdefault(cluster, {}).setdefault(alias.name, alias.number)
    return seen
