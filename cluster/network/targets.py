"""Load balancer targets, which are derived from services and their tasks and never stored. PURE.

A task is a target of its deployment's groups while it runs. A balancer writes a hold (``SeenTargets``) before
it sends anything there, and deletes it once the target has drained. The agent stops a task when its holds are
gone, so it makes no difference who asked for the stop.
"""

from collections.abc import Iterable, Iterator, Mapping, Set
from typing import NamedTuple

from cluster.kinds import NAME, Kind
from cluster.network.shifts import alternate_arn, group_named
from cluster.network.shifts import group_of_arn as group_of_arn
from cluster.records import (
    Action,
    InstanceStatus,
    LastStatus,
    LoadBalancer,
    NetworkMode,
    Service,
    ServiceStatus,
    TargetGroup,
    TargetState,
    TargetType,
)
from cluster.state import ClusterState, InstanceView, ServiceView, TaskView
from cluster.state.stages import is_apart, shifted_to


class Target(NamedTuple):
    """One place of a target group."""

    group: str
    id: str
    """As ELBv2 names it: a container instance's id, or an address."""
    address: str
    port: int
    cluster: str = ""
    instance: str = ""
    task: str = ""
    """Empty: it was registered by hand."""
    leaving_since: float | None = None
    """When its task was told to stop; None: it takes requests."""


def has_group(state: ClusterState, arn: str) -> bool:
    """Say whether a target group exists, even if it is invalid. A later one of the same name is another."""
    name = group_of_arn(arn)
    if at := state.target_groups.get(name):
        return arn.endswith(f"/{at.record.id}")
    return bool(NAME.fullmatch(name)) and Kind.TARGET_GROUP.key(name) in state.invalid


def entries_of(service: Service) -> tuple[LoadBalancer, ...]:
    """Return the ``loadBalancers`` of a service and of all its deployments."""
    return (*service.load_balancers, *(entry for one in service.deployments for entry in one.load_balancers))


def deployed_with(service: Service, task: TaskView) -> tuple[LoadBalancer, ...]:
    """Return the ``loadBalancers`` that a task was started for."""
    return next((one.load_balancers for one in service.deployments if one.id == task.task.started_by), ())


def serves_for(service: Service, task: TaskView) -> tuple[LoadBalancer, ...]:
    """Return those for which it gets requests. It need not be replaced first if the service had no balancer
    when it started, or has gained one without a deployment."""
    own = deployed_with(service, task)
    is_primary = service.primary is not None and service.primary.id == task.task.started_by
    return tuple(dict.fromkeys((*own, *service.load_balancers))) if is_primary or not own else own


def arns_of(state: ClusterState, service: Service, task: TaskView, entry: LoadBalancer) -> list[str]:
    """Return the groups that a task is in for an entry: see ``cluster.network.shifts``."""
    deployment = next((it for it in service.deployments if it.id == task.task.started_by), None)
    if deployment is None or deployment.staging is None:
        return [entry.target_group_arn]
    view = state.service(task.cluster, service.service_name)
    known = view.rollout.deployment(deployment.id) if view else None
    own = [] if is_apart(deployment, known) else [entry.target_group_arn]
    shifted = shifted_to(view) if view else None
    return [*own, alternate_arn(entry)] if shifted and shifted[0].id == deployment.id else own


def balanced_services(state: ClusterState) -> Mapping[str, list[ServiceView]]:
    """Return by target group the services whose tasks are its targets."""
    found: dict[str, list[ServiceView]] = {}
    for cluster in state.cluster_names():
        for view in state.services(cluster):
            if view.desired and view.service.status is not ServiceStatus.INACTIVE:
                arns = [entry.target_group_arn for entry in entries_of(view.service)]
                if view.service.primary and view.service.primary.staging:
                    arns += map(alternate_arn, view.service.load_balancers)
                for group in set(map(group_of_arn, arns)):
                    found.setdefault(group, []).append(view)
    return found


def targets_of(state: ClusterState, group: str, services: Mapping[str, list[ServiceView]]) -> list[Target]:
    """Return the targets of a group, in a fixed order. ``services``: ``balanced_services``."""
    if (record := group_named(state, group)) is None:
        return []
    found = [
        target
        for view in services.get(group, ())
        for task in state.tasks(view.cluster, group=view.service.group, last=LastStatus.RUNNING)
        for entry in serves_for(view.service, task)
        if group in map(group_of_arn, arns_of(state, view.service, task, entry))
        for target in targets_of_task(state, record, task, entry)
    ]
    for registered in state.registered_targets(group).values():
        target = registered.record
        by_address = record.target_type is TargetType.IP
        if address := target.id if by_address else address_of(instance_named(state, target.id)):
            found.append(Target(group, target.id, address, target.port))
    return sorted(found, key=lambda target: (target.task, target.address, target.port))


def instance_named(state: ClusterState, name: str) -> InstanceView | None:
    """Return the container instance of that id, in whichever cluster."""
    return next(filter(None, (state.instance(cluster, name) for cluster in state.cluster_names())), None)


def verdict(state: ClusterState, seen: Mapping[str, TargetState]) -> TargetState:
    """Return the health of a target from what each balancer says of it.

    It is initial until every serving balancer has judged it: one that lags would otherwise lose the old tasks
    before it has the new. It is unhealthy only if all agree: one that is cut off must not get tasks killed.
    While none is alive, what was healthy stays so and nothing else is judged.
    """
    serving = [name for name, at in state.balancer_processes.items() if at.record.serves]
    if not serving:
        return TargetState.HEALTHY if TargetState.HEALTHY in seen.values() else TargetState.INITIAL
    said = {seen.get(name) for name in serving}
    if not said <= {TargetState.HEALTHY, TargetState.UNHEALTHY}:
        return TargetState.INITIAL
    return TargetState.HEALTHY if TargetState.HEALTHY in said else TargetState.UNHEALTHY


def judged_groups(state: ClusterState) -> set[str]:
    """Return the groups in which a task has to be healthy: none where no balancer runs or has left holds."""
    return used_groups(state) if state.balancer_processes or state.holds else set()


def health_of(
    state: ClusterState,
    service: Service,
    task: TaskView,
    judged: Set[str],
    entries: Iterable[LoadBalancer] | None = None,
) -> dict[str, TargetState]:
    """Return a task's health in its groups, or these ``entries``, by ARN. See ``judged_groups``."""
    found = {}
    for entry in deployed_with(service, task) if entries is None else entries:
        is_judged = group_of_arn(entry.target_group_arn) in judged
        for arn in arns_of(state, service, task, entry) if is_judged else ():
            seen = {
                name: target.state
                for name, at in state.seen(task.cluster, task.id).items()
                for target in at.record.targets
                if target.group == group_of_arn(arn) and target.state is not TargetState.DRAINING
            }
            found[arn] = verdict(state, seen)
    return found


def used_groups(state: ClusterState) -> set[str]:
    """Return the target groups that some listener sends to."""
    return set(state.forwarding)


def forwarded_to(actions: Iterable[Action]) -> set[str]:
    """Return the target groups that get requests by these actions: those of weight 0 get none."""
    return {to.group for action in actions for to in action.forward if to.weight}


def address_of(instance: InstanceView | None) -> str:
    """Return where other machines reach an instance; empty where nobody knows."""
    if instance is None or instance.registration is None:
        return ""
    return instance.registration.record.reached_at


def targets_of_task(
    state: ClusterState, group: TargetGroup, task: TaskView, entry: LoadBalancer
) -> Iterator[Target]:
    """Yield where a running task's container and port are reached."""
    if task.last_status is not LastStatus.RUNNING or task.status is None:
        return
    host = state.instance(task.cluster, task.instance)
    leaves = task.is_to_stop or host is None or host.status is InstanceStatus.INACTIVE
    leaving = (task.stopping_at or 0.0) if leaves else None
    where = (task.cluster, task.instance, task.id, leaving)
    wanted = entry.container_port or 0
    for container in task.status.containers:
        if container.name != entry.container_name:
            continue
        if container.network_interfaces:  # it has a network of its own
            address = container.network_interfaces[0].private_ipv4_address
            yield Target(group.name, address, address, wanted, *where)
            return
        instance = address_of(host)
        host_port = next(
            (
                out
                for each in container.network_bindings
                if each.protocol == "tcp" and (out := each.host_port_of(wanted))
            ),
            wanted if _is_in_hosts_network(state, task) else None,
        )
        if instance and host_port:
            of_instance = group.target_type is TargetType.INSTANCE
            yield Target(group.name, task.instance if of_instance else instance, instance, host_port, *where)
        return


def _is_in_hosts_network(state: ClusterState, task: TaskView) -> bool:
    at = state.definition(task.task.task_definition)
    return at is not None and at.record.network_mode is NetworkMode.HOST
