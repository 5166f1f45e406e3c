"""Records as ECS shows them: each function returns the members of one shape of ECS's model. PURE.

``synod.api.aws.shapes.answer`` then leaves out what is None, and what the shape does not have.
"""

from collections.abc import Iterable
from typing import Any, Protocol

from cluster import records
from cluster.codec import Record
from cluster.fit.strategies import FARGATE
from cluster.keys import uuid_of
from cluster.records import ContainerStatus, LastStatus, NetworkMode, Resource, Tag
from cluster.records.pools import POOL_ATTRIBUTE
from cluster.records.tasks import NOWHERE
from cluster.state import At, ClusterState, InstanceView, TaskView
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.asked import as_asked
from synod.api.ecs.network import attachment_id, attachments, compatibilities, platform_version

ZONE = "ecs.availability-zone"
ASKED = "asked"
"""Beside a task definition's own fields: how what was sent differs from them (``synod.api.ecs.asked``)."""
CONTAINER_LISTS = ("portMappings", "environment", "mountPoints", "volumesFrom", "systemControls")
"""Members of a container definition that ECS shows even if they are empty."""


class Call(Protocol):
    """What this module needs of a call. Events are made by the same functions, without a request."""

    @property
    def state(self) -> ClusterState: ...
    @property
    def arns(self) -> EcsArns: ...
    def includes(self, what: str) -> bool: ...


def maps(items: Iterable[Record]) -> list[dict[str, Any]]:
    return [item.to_map() for item in items]


def tags(items: Iterable[Tag]) -> list[dict[str, str]]:
    return [{"key": tag.key, "value": tag.value} for tag in items]


def version(*parts: At[Any] | None) -> int:
    """Return a number that grows with every change of any of these records."""
    return max((part.revision for part in parts if part is not None), default=0)


def instance_version(view: InstanceView) -> int:
    """An expired lease leaves no record, so a disconnect counts once a scheduler has noted it."""
    return version(view.registration, view.settings, view.capacity, view.alive, view.away)


def task_version(view: TaskView, on: InstanceView | None) -> int:
    """Until a task has stopped, it also changes with the connectivity of its instance."""
    connection = (on.alive, on.away) if on and not view.stopped else ()
    if view.status and view.status.repeats and not view.stopped:
        return max(version(view.desired, *connection), view.status.repeats)
    return version(view.desired, view.observed, *connection)


def shown_version(state: ClusterState, on: InstanceView | None, task: TaskView | None = None) -> int:
    """Return the ``version`` of an instance, or of a task on it.

    Between a lease's end and the note of it, the record that had the highest revision may be gone. The
    present revision stands in: it is above every earlier version, and below the next one.
    """
    is_unnoted = on and not (on.alive or on.away) and on.status is not records.InstanceStatus.INACTIVE
    if is_unnoted and not (task and task.stopped):
        return state.revision
    return task_version(task, on) if task else instance_version(on) if on else 0


# -- clusters -----------------------------------------------------------------------


def cluster(call: Call, record: records.Cluster, *, everything: bool = False) -> dict[str, Any]:
    """Return a ``Cluster``; what is optional where ``include`` names it, or ``everything``."""
    name, state = record.cluster_name, call.state
    counts = state.counts(name)
    shown: dict[str, Any] = {
        "clusterArn": call.arns.cluster(name),
        "clusterName": name,
        "status": record.status,
        "registeredContainerInstancesCount": state.instance_count(name),
        "runningTasksCount": counts.running + counts.stopping - state.unwatched_count(name),
        "pendingTasksCount": counts.pending,
        "activeServicesCount": state.service_count(name),
        "capacityProviders": list(record.capacity_providers),
        "defaultCapacityProviderStrategy": maps(record.default_capacity_provider_strategy),
        "serviceConnectDefaults": dict(record.service_connect_defaults) or None,
        "statistics": [],
        "settings": [],
        "tags": [],
    }
    if everything or call.includes("SETTINGS"):
        shown["settings"] = maps(record.settings) or [{"name": "containerInsights", "value": "disabled"}]
    if everything or call.includes("CONFIGURATIONS"):
        shown["configuration"] = dict(record.configuration) or None
    if everything or call.includes("TAGS"):
        shown["tags"] = tags(record.tags)
    if call.includes("STATISTICS"):
        shown["statistics"] = [
            {"name": "runningEC2TasksCount", "value": str(counts.running + counts.stopping)},
            {"name": "pendingEC2TasksCount", "value": str(counts.pending)},
            {"name": "activeEC2ServiceCount", "value": str(state.service_count(name))},
        ]
    return shown


# -- container instances --------------------------------------------------------------


def instance(call: Call, view: InstanceView, *, with_tags: bool = False) -> dict[str, Any]:
    """Return a ``ContainerInstance``."""
    record = view.record
    tasks = call.state.counts(view.cluster, instance=view.id)
    return {
        "containerInstanceArn": call.arns.instance(view.cluster, view.id),
        "capacityProviderName": view.attributes.get(POOL_ATTRIBUTE) or None,
        "ec2InstanceId": record.ec2_instance_id or None,
        "version": shown_version(call.state, view),
        "versionInfo": record.version_info.to_map() if record.version_info else {},
        "remainingResources": _remaining(view),
        "registeredResources": [_resource(resource) for resource in record.registered_resources],
        "status": record.status,
        "statusReason": record.status_reason or None,
        "agentConnected": view.connected,
        "runningTasksCount": tasks.running + tasks.stopping,
        "pendingTasksCount": tasks.pending,
        "attributes": [
            {"name": name, "value": value or None} for name, value in sorted(view.attributes.items())
        ],
        "registeredAt": record.registered_at,
        "attachments": [],
        "tags": tags(view.settings.record.tags) if with_tags and view.settings else [],
    }


def _remaining(view: InstanceView) -> list[dict[str, Any]]:
    """Return what is left; of ports, those that are taken, as ECS does."""
    if view.capacity is None:
        return []
    left = view.capacity.record
    return [
        _resource(resource)
        for resource in records.resources(
            max(left.cpu, 0),  # a hold may take room that is still in use
            max(left.memory, 0),
            ports=left.ports,
            ports_udp=left.ports_udp,
            named={name: max(number, 0) for name, number in left.resources.items()},
        )
    ]


def _resource(resource: Resource) -> dict[str, Any]:
    return {
        "name": resource.name,
        "type": resource.type,
        "doubleValue": 0.0,
        "longValue": 0,
        "integerValue": resource.integer_value or 0,
        "stringSetValue": None if resource.string_set_value is None else list(resource.string_set_value),
    }


# -- task definitions -----------------------------------------------------------------


def definition(call: Call, record: records.TaskDefinition) -> dict[str, Any]:
    """Return a ``TaskDefinition``."""
    shown = record.to_map()
    shown.pop("tags", None)
    changes = shown.pop(ASKED, {})
    for volume in shown.get("volumes", []):
        if volume.get("efsVolumeConfiguration"):
            volume["efsVolumeConfiguration"] = {"rootDirectory": "/", **volume["efsVolumeConfiguration"]}
    shown.update(
        taskDefinitionArn=call.arns.definition(record.name),
        containerDefinitions=[
            _container_definition(c, record.network_mode) for c in record.container_definitions
        ],
        volumes=shown.get("volumes", []),
        placementConstraints=shown.get("placementConstraints", []),
        requiresAttributes=[],
        compatibilities=compatibilities(record),
        cpu=_text(record.cpu),
        memory=_text(record.memory),
        registeredBy=record.registered_by or call.arns.principal(),
    )
    return as_asked(shown, changes) if changes else shown


def _container_definition(record: records.ContainerDefinition, mode: NetworkMode | None) -> dict[str, Any]:
    shown = record.to_map()
    for name in CONTAINER_LISTS:
        shown.setdefault(name, [])
    for mapping in shown["portMappings"]:
        if mapping.get("containerPortRange"):
            mapping.pop("containerPort", None)
            mapping.pop("hostPort", None)
        elif mode in (NetworkMode.HOST, NetworkMode.AWSVPC) and not mapping.get("hostPort"):
            mapping["hostPort"] = mapping["containerPort"]
    _with_values(shown)
    return shown


def _with_values(container: dict[str, Any]) -> None:
    """Show an environment variable that is empty with its value, and not as a bare name."""
    for variable in container.get("environment", []):
        variable.setdefault("value", "")


# -- tasks ----------------------------------------------------------------------------


def task(call: Call, view: TaskView, *, with_tags: bool = False) -> dict[str, Any]:
    """Return a ``Task``."""
    wanted, status = view.task, view.status
    on = call.state.instance(view.cluster, view.instance)
    is_placed = on is not None or view.instance != NOWHERE
    is_fargate = wanted.launch_type == FARGATE
    mesos = wanted.framework.shown if wanted.framework else {}
    return {
        "attachments": attachments(call.state, view),
        "attributes": [{"name": f"mesos.{name}", "value": value} for name, value in mesos.items()],
        "availabilityZone": (on.attributes.get(ZONE) or None) if on else None,
        "capacityProviderName": wanted.capacity_provider_name or None,
        "clusterArn": call.arns.cluster(view.cluster),
        "connectivity": None if on is None else "CONNECTED" if view.is_watched_by(on) else "DISCONNECTED",
        "containerInstanceArn": call.arns.instance(view.cluster, view.instance) if is_placed else None,
        "containers": _containers(call, view),
        "cpu": str(wanted.cpu),
        "memory": str(wanted.memory),
        "createdAt": wanted.created_at,
        "desiredStatus": view.desired_status,
        "enableExecuteCommand": wanted.enable_execute_command,
        "group": wanted.group,
        "healthStatus": (status.health_status if status else None) or "UNKNOWN",
        "lastStatus": view.last_status if is_placed or view.stopped else "PROVISIONING",
        "launchType": wanted.launch_type or "EC2",
        "overrides": _overrides(view),
        "platformFamily": "Linux" if is_fargate else None,
        "platformVersion": platform_version(wanted.platform_version) if is_fargate else None,
        "pullStartedAt": status.pull_started_at if status else None,
        "pullStoppedAt": status.pull_stopped_at if status else None,
        "startedAt": status.started_at if status else None,
        "executionStoppedAt": status.execution_stopped_at if status else None,
        "startedBy": wanted.started_by or None,
        "stopCode": (status.stop_code if status else None) or wanted.stop_code,
        "stoppedAt": status.stopped_at if status else None,
        "stoppedReason": (status.stopped_reason if status else None) or wanted.stopped_reason,
        "stoppingAt": view.stopping_at,
        "tags": tags(wanted.tags) if with_tags else [],
        "taskArn": call.arns.task(view.cluster, view.id),
        "taskDefinitionArn": call.arns.definition(wanted.task_definition),
        "version": shown_version(call.state, on, view),
    }


def _containers(call: Call, view: TaskView) -> list[dict[str, Any]]:
    at = call.state.definition(view.task.task_definition)
    defined = at.record.containers(view.task.overrides) if at else ()
    observed = {c.name: c for c in view.status.containers} if view.status else {}
    names = [container.name for container in defined]
    shown = [_container(call, view, c.name, c, observed.get(c.name)) for c in defined]
    return shown + [_container(call, view, n, None, c) for n, c in observed.items() if n not in names]


def _container(
    call: Call,
    view: TaskView,
    name: str,
    defined: records.ContainerDefinition | None,
    observed: ContainerStatus | None,
) -> dict[str, Any]:
    last = observed.last_status if observed else LastStatus.STOPPED if view.stopped else LastStatus.PENDING
    return {
        "containerArn": call.arns.container(view.cluster, view.id, uuid_of(f"{view.id}/{name}")),
        "taskArn": call.arns.task(view.cluster, view.id),
        "name": name,
        "image": (defined.image if defined else None) or None,
        "imageDigest": (observed.image_digest if observed else None) or None,
        "runtimeId": observed.runtime_id if observed else None,
        "lastStatus": last,
        "exitCode": observed.exit_code if observed else None,
        "reason": observed.reason if observed else None,
        "networkBindings": maps(observed.network_bindings) if observed else [],
        "networkInterfaces": [
            {"attachmentId": attachment_id(view.id), "privateIpv4Address": each.private_ipv4_address}
            for each in (observed.network_interfaces if observed else ())
        ],
        "healthStatus": (observed.health_status if observed else None) or "UNKNOWN",
        "managedAgents": (maps(observed.managed_agents) or None) if observed else None,
        "cpu": str(defined.cpu if defined else 0),
        "memory": _text(defined.memory) if defined else None,
        "memoryReservation": _text(defined.memory_reservation) if defined else None,
    }


def _overrides(view: TaskView) -> dict[str, Any]:
    given = view.task.overrides
    shown = given.to_map() if given else {}
    for container in shown.setdefault("containerOverrides", []):
        _with_values(container)
    for name in ("cpu", "memory"):
        if name in shown:
            shown[name] = str(shown[name])
    return shown


def _text(number: int | None) -> str | None:
    return None if number is None else str(number)
