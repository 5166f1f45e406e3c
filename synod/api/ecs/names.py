"""Validates and authorizes a service's ``serviceRegistries`` and ``serviceConnectConfiguration``."""

from collections.abc import Iterator

from cluster.network.aliases import aliases_of, asked_for, connect_of, namespace_of
from cluster.network.names import registries_of
from cluster.records import NetworkMode, Protocol, Service, TaskDefinition
from cluster.records.names import PORT_MAX, ServiceConnect, ServiceRegistry, name_problem, namespace_id
from cluster.records.protections import Protection
from cluster.state import ClusterState
from synod.api.auth.policy.needs import Need
from synod.api.aws.arns import Arns
from synod.api.core.unenforced import require_accepted
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import invalid
from synod.api.ecs.network import has_port

REGISTRIES_MAX = 5
ALIASES_MAX = 20
CONNECT = "serviceConnectConfiguration"


def check_names(state: ClusterState, cluster: str, service: Service, before: Service | None = None) -> None:
    """Raise ``ApiError`` where a service cannot have the names that it asks for, unless it asked before."""
    at = state.definition(service.task_definition)
    if at is None:
        return
    entries, connect = registries_of(service), connect_of(service)
    known = registries_of(before) if before else []
    if before and (before.task_definition, known, connect_of(before)) == (at.record.name, entries, connect):
        return
    if len(entries) > REGISTRIES_MAX or len({entry.registry for entry in entries}) < len(entries):
        raise invalid(
            f"serviceRegistries can have at most {REGISTRIES_MAX} items, each with its own registry."
        )
    for entry in entries:
        if registry := state.names.registries.get(entry.registry):
            _check_registry(entry, at.record, needs_port="SRV" in registry.record.ttls)
        elif entry not in known:
            if _are_names_used(state):
                raise invalid(f"serviceRegistries: Cloud Map has no service {entry.registry_arn[:200]!r}.")
            require_accepted(
                state, Protection.UNKNOWN_CLOUD_MAP, f"serviceRegistries {entry.registry_arn[:200]!r}"
            )
    if connect:
        _check_ports(connect, at.record)
        if before and (connect_of(before), before.confined) == (connect, service.confined):
            return
        _check_aliases(state, cluster, service, connect)


def _are_names_used(state: ClusterState) -> bool:
    """Until they are, an operator can have ids stored that exist only at AWS."""
    return bool(state.names.namespaces or state.balancer_processes)


def _check_registry(entry: ServiceRegistry, definition: TaskDefinition, *, needs_port: bool) -> None:
    name, port = entry.container_name, entry.container_port
    if definition.network_mode is NetworkMode.NONE:
        raise invalid("serviceRegistries: tasks in the network mode none have no address.")
    if not 0 <= entry.port <= PORT_MAX or (entry.port and port):
        raise invalid(
            f"serviceRegistries: give a port between 1 and {PORT_MAX}, or a containerPort, not both."
        )
    if needs_port and not (entry.port or port):
        raise invalid("serviceRegistries: an SRV record needs containerName and containerPort, or port.")
    container = next((each for each in definition.container_definitions if each.name == name), None)
    if container is None and (name or port):
        raise invalid(f"serviceRegistries: the container {name!r} does not exist in the task definition.")
    if container and port and not has_port(container, port):
        raise invalid(f"serviceRegistries: the container {name} has no container port {port}.")


def _check_ports(connect: ServiceConnect, definition: TaskDefinition) -> None:
    mappings = [each for container in definition.container_definitions for each in container.port_mappings]
    named = {
        each.name for each in mappings if each.name and each.container_port and each.protocol is Protocol.TCP
    }
    for port in connect.services:
        if port.port_name not in named:
            raise invalid(
                f"{CONNECT}: portName {port.port_name!r} names no TCP port mapping of {definition.name}."
            )


def _check_aliases(state: ClusterState, cluster: str, record: Service, connect: ServiceConnect) -> None:
    service, namespace = record.service_name, namespace_of(state, cluster, connect)
    wanted = list(asked_for(cluster, service, namespace, connect))
    if wanted and not namespace:
        if not _are_names_used(state):
            require_accepted(state, Protection.UNKNOWN_CLOUD_MAP, f"{CONNECT}.namespace")
            return
        raise invalid(f"{CONNECT}: namespace is missing or unknown, and the cluster has no default.")
    if len(wanted) > ALIASES_MAX:
        raise invalid(f"{CONNECT} can have at most {ALIASES_MAX} clientAliases.")
    others = [each for each in aliases_of(state) if (each.cluster, each.service) != (cluster, service)]
    for alias in wanted:
        if problem := name_problem(alias.name) or (not alias.port and "port must not be 0"):
            raise invalid(f"{CONNECT}: clientAliases: {problem}.")
        if record.confined and not alias.is_qualified:
            raise invalid(f"{CONNECT}: in a shared cluster, the alias {alias.name} must end in .{namespace}.")
        for other in others:
            if alias.collides_with(other):
                whose = (
                    f"service {other.service} of cluster {other.cluster}, in the namespace {other.namespace}"
                )
                whose = "another service" if record.confined else whose
                raise invalid(f"{CONNECT}: the alias {other.name}:{other.port} is already used by {whose}.")
        others.append(alias)


# -- rights ---------------------------------------------------------------------------


def to_be_named(call: Call) -> Iterator[Need]:
    """Yield what it takes to answer to the names that a call gives a service: others send traffic there."""
    for entry in call.get("serviceRegistries", []):
        yield need_on(call.state, call.arns, "RegisterInstance", ServiceRegistry.from_map(entry).registry)
    connect = ServiceConnect.from_map(call.get(CONNECT, {}))
    if connect.enabled and connect.services:
        yield _in_namespace(
            call, namespace_of(call.state, call.arns.read_cluster(call.get("cluster")), connect)
        )
    if default := call.get("serviceConnectDefaults", {}).get("namespace"):  # a cluster's services follow it
        yield _in_namespace(call, namespace_of(call.state, "", ServiceConnect(namespace=default)))


def _in_namespace(call: Call, name: str) -> Need:
    return need_on(call.state, call.arns, "RegisterInstance", namespace_id(name), name)


def need_on(state: ClusterState, arns: Arns, operation: str, resource: str, name: str = "") -> Need:
    """Return the need of an operation of Cloud Map on an id. ``name``: of a namespace that may not exist."""
    registry = state.names.registries.get(resource)
    namespace = state.names.namespaces.get(registry.record.namespace if registry else resource)
    name = namespace.record.name if namespace else name
    context = {"synod:namespace": arns.arn("servicediscovery", f"namespace/{name.lower()}")}
    return Need(f"servicediscovery:{operation}", arn_of(arns, resource), context)


def arn_of(arns: Arns, resource: str) -> str:
    """Return the ARN of a namespace or a registry, by its id."""
    return arns.arn(
        "servicediscovery", f"{'namespace' if resource.startswith('ns-') else 'service'}/{resource}"
    )
