"""Where load balancers send requests: derived from services and their tasks, written down by nobody. PURE.

A task is a target of its deployment's groups while it runs. A balancer writes a hold (``SeenTargets``) before
it sends anything there, and deletes it once the target has drained. The agent stops a task when its holds are
gone, so it makes no difference who asked for the stop.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Set
from typing import NamedTuple

from cluster.kinds import NAME, Kind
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


def group_of_arn(arn: str) -> str:
    """Return the name in a target group's ARN: ``…:targetgroup/NAME/ID``."""
    parts = arn.rpartition(":")[2].split("/")
    return parts[1] if len(parts) == 3 and parts[0] == "targetgroup" else ""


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


def balanced_services(state: ClusterState) -> Mapping[str, list[ServiceView]]:
    """Return by target group the services whose tasks are its targets."""
    found: dict[str, list[ServiceView]] = {}
    for cluster in state.cluster_names():
        for view in state.services(cluster):
            if view.desired and view.service.status is not ServiceStatus.INACTIVE:
                for group in {group_of_arn(entry.target_group_arn) for entry in entries_of(view.service)}:
                    found.setdefault(group, []).append(view)
    return found


def targets_of(state: ClusterState, group: str, services: Mapping[str, list[ServiceView]]) -> list[Target]:
    """Return the targets of a group, in a fixed order. ``services``: ``balanced_services``."""
    at = state.target_groups.get(group)
    if at is None:
        return []
    found = [
        target
        for view in services.get(group, ())
        for task in state.tasks(view.cluster, group=view.service.group, last=LastStatus.RUNNING)
        # Tasks from before the service had any balancer serve at once, and need not be replaced first.
        for entry in deployed_with(view.service, task) or view.service.load_balancers
        if group_of_arn(entry.target_group_arn) == group
        for target in targets_of_task(state, at.record, task, entry)
    ]
    for registered in state.registered_targets(group).values():
        target = registered.record
        by_address = at.record.target_type is TargetType.IP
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
    state: ClusterState, service: Service, task: TaskView, judged: Set[str]
) -> dict[str, TargetState]:
    """Return a task's health in each of its groups, by ARN. ``judged``: ``judged_groups``."""
    found = {}
    for entry in deployed_with(service, task):
        if (group := group_of_arn(entry.target_group_arn)) in judged:
            seen = {
                name: target.state
                for name, at in state.seen(task.cluster, task.id).items()
                for target in at.record.targets
                if target.group == group and target.state is not TargetState.DRAINING
            }
            found[entry.target_group_arn] = verdict(state, seen)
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
