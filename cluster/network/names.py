"""Service discovery: derives the endpoints under which tasks are published. PURE."""

from collections.abc import Iterable
from dataclasses import replace

from cluster.codec import RecordInvalid
from cluster.network.targets import address_of
from cluster.records import (
    ContainerDefinition,
    HealthStatus,
    InstanceStatus,
    Service,
    TargetState,
    Task,
    TaskDefinition,
)
from cluster.records.names import Endpoint, ServiceRegistry
from cluster.state import ClusterState, InstanceView, TaskView
from cluster.state.stages import is_on_trial
from cluster.state.views import Phase
from cluster.syntax.networks import NAMES_MAX, NETWORKS_LABEL, REACH, ROUTED, names_in, networks_label


def registries_of(service: Service) -> list[ServiceRegistry]:
    """Return a service's ``serviceRegistries``; none where they cannot be read."""
    given = service.extra.get("serviceRegistries")
    try:
        return [ServiceRegistry.from_map(each) for each in given] if isinstance(given, list) else []
    except RecordInvalid:
        return []


def endpoints_of(state: ClusterState, task: TaskView | None) -> dict[str, Endpoint]:
    """Return what a task should be in each registry: nothing unless it runs, and is to go on running."""
    if task is None or task.phase is not Phase.RUNNING:
        return {}
    view = state.service(task.cluster, task.task.service)
    if view is None or task.id not in state.service_index(task.cluster, view.name):
        return {}  # anybody may start a task in a service's group
    host = state.instance(task.cluster, task.instance)
    if host is None or host.status is InstanceStatus.INACTIVE:
        return {}
    found = {}
    for entry in registries_of(view.service):
        address, port = place_of(state, task, entry.container_name, entry.container_port)
        endpoint = Endpoint(
            id=task.id,
            address=address,
            port=entry.port or port,
            health=_health(state, view.service, task, host),
            cluster=task.cluster,
        )
        if address and entry.registry in state.names.registries and not endpoint.problem():
            found[entry.registry] = endpoint
    return found


def named_after_task(
    container: ContainerDefinition, task_id: str, task: Task, definition: TaskDefinition
) -> ContainerDefinition:
    """Return a container as it runs. Of a job's task, the first one in a network also has the task's id as a
    name there, and as its host name: PyTorch and MPI tell the others of a gang that name."""
    first = next(
        (it for it in definition.container_definitions if it.docker_labels.get(NETWORKS_LABEL)), None
    )
    if task.job is None or first is None or first.name != container.name:
        return container
    names = {it: (*own, task_id)[:NAMES_MAX] for it, own in names_in(container.docker_labels).items()}
    labels = {**container.docker_labels, NETWORKS_LABEL: networks_label(names)}
    return replace(container, docker_labels=labels, hostname=container.hostname or task_id)


def members_of(state: ClusterState, task: TaskView | None) -> dict[str, Endpoint]:
    """Return what other machines are to know of a task's containers that are in networks, by a key for each.

    One is listed from its placement, so that a look-up can wait for its address, and until it has stopped,
    so that firewalls let it finish its work.
    """
    if task is None or task.stopped or (host := state.instance(task.cluster, task.instance)) is None:
        return {}
    at = state.definition(task.task.task_definition)
    if at is None or host.attributes.get(REACH) != ROUTED or host.status is InstanceStatus.INACTIVE:
        return {}
    is_leaving = task.phase is Phase.STOPPING
    is_last_resort = is_leaving or not task.is_watched_by(host) or awaits_traffic(state, task)
    health = HealthStatus.UNKNOWN if is_last_resort else HealthStatus.HEALTHY
    if is_leaving and not task.is_watched_by(host):
        health = HealthStatus.UNHEALTHY
    addresses = {each.name: each.address for each in task.status.containers} if task.status else {}
    found = {
        f"networks-{number}": Endpoint(
            id=task.id,
            address=addresses.get(each.name, ""),
            health=health,
            cluster=task.cluster,
            networks=names,
        )
        for number, each in enumerate(at.record.container_definitions)
        if (names := names_in(named_after_task(each, task.id, task.task, at.record).docker_labels))
    }
    return {key: endpoint for key, endpoint in found.items() if not endpoint.problem()}


def awaits_traffic(state: ClusterState, task: TaskView) -> bool:
    """Say whether a task is of a staged release that has yet to get all requests."""
    return is_on_trial(state.service(task.cluster, task.task.service), task.task.started_by)


def place_of(state: ClusterState, task: TaskView, container: str, port: int) -> tuple[str, int]:
    """Return the address of a task, and where a port of one of its containers is there (0: nowhere)."""
    containers = task.status.containers if task.status else ()
    for each in containers:
        if each.network_interfaces:
            return each.network_interfaces[0].private_ipv4_address, port
    bindings = [binding for each in containers if each.name == container for binding in each.network_bindings]
    outside = next((out for each in bindings if (out := each.host_port_of(port))), 0)
    at = state.definition(task.task.task_definition)
    if not outside and at is not None and at.record.network_mode in ("host", "awsvpc"):
        outside = port
    return address_of(state.instance(task.cluster, task.instance)), outside


def usable(endpoints: Iterable[Endpoint]) -> list[Endpoint]:
    """Return the healthy endpoints; where there is none, those of which nothing bad is known.

    So a name outlives the agents of all its tasks, as the tasks do.
    """
    possible = [each for each in endpoints if each.health is not HealthStatus.UNHEALTHY]
    return [each for each in possible if each.health is HealthStatus.HEALTHY] or possible


def _health(state: ClusterState, service: Service, task: TaskView, host: InstanceView) -> HealthStatus:
    checked = task.status.health_status if task.status else None  # None: it has no health check
    seen = {target.state for at in state.seen(task.cluster, task.id).values() for target in at.record.targets}
    has_passed = TargetState.HEALTHY in seen
    if checked not in (None, HealthStatus.HEALTHY) or (TargetState.UNHEALTHY in seen and not has_passed):
        return HealthStatus.UNHEALTHY
    if (
        not task.is_watched_by(host)
        or (service.load_balancers and not has_passed)
        or awaits_traffic(state, task)
    ):
        return HealthStatus.UNKNOWN
    return HealthStatus.HEALTHY
