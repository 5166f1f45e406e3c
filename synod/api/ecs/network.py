"""Task networking and FARGATE: ECS's validation rules, and its description of a task's own address. PURE.

FARGATE is served by the cluster's own machines. What asks for it is checked as ECS does, so that a definition
that is taken here is taken there.
"""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any

from cluster.fit.strategies import ANY_MACHINE, FARGATE
from cluster.keys import uuid_of
from cluster.records import ContainerDefinition, LastStatus, NetworkMode, TaskDefinition
from cluster.state import ClusterState, TaskView
from synod.api.ecs.errors import client, invalid

PLATFORM_VERSION = "1.4.0"
"""What LATEST means, and what is not said."""
GIB = 1024
MEMORY_MIB = {
    256: (512, 1 * GIB, 2 * GIB),
    512: range(1 * GIB, 4 * GIB + 1, GIB),
    1024: range(2 * GIB, 8 * GIB + 1, GIB),
    2048: range(4 * GIB, 16 * GIB + 1, GIB),
    4096: range(8 * GIB, 30 * GIB + 1, GIB),
    8192: range(16 * GIB, 60 * GIB + 1, 4 * GIB),
    16384: range(32 * GIB, 120 * GIB + 1, 8 * GIB),
}
"""The sizes that FARGATE has, by CPU units."""
SHARED = "The task uses the host's network: its agent does not give processes their own."
_OWN = (NetworkMode.HOST, NetworkMode.AWSVPC)
"""Modes in which a container's ports are those of its network: nothing translates them."""


def check_definition(record: TaskDefinition) -> None:
    """Raise ``ApiError`` where ports do not fit the network mode, or FARGATE is asked for in vain."""
    mode = record.network_mode or NetworkMode.BRIDGE
    for container in record.container_definitions:
        if mode is NetworkMode.NONE and container.port_mappings:
            raise client("Port mappings are not supported when networkMode=none.")
        if mode in _OWN and container.links:
            raise client(f"Links are not supported when networkMode={mode}.")
        for mapping in container.port_mappings:
            if mapping.container_port_range:
                continue
            if not mapping.container_port:
                raise client(f"Container {container.name}: a port mapping needs a containerPort.")
            if mode in _OWN and mapping.host_port not in (0, mapping.container_port):
                raise client(
                    f"When networkMode={mode}, the host ports and container ports in port mappings"
                    " must match."
                )
    if FARGATE in record.requires_compatibilities and (problem := fargate_problem(record)):
        raise client(problem)


def has_port(container: ContainerDefinition, port: int | None) -> bool:
    """Say whether a container maps a port, by itself or in a range."""
    ranges = (each.container_ports() for each in container.port_mappings if each.container_port_range)
    in_range = any(first <= (port or 0) <= last for first, last in ranges)
    return in_range or any(each.container_port == port for each in container.port_mappings)


def fargate_problem(record: TaskDefinition) -> str:
    """Return why a definition cannot run on FARGATE, "" if it can."""
    if record.network_mode is not NetworkMode.AWSVPC:
        return "Fargate only supports network mode 'awsvpc'."
    for name, value in (("cpu", record.cpu), ("memory", record.memory)):
        if value is None:
            return f"Fargate requires that '{name}' be defined at the task level."
    if any(container.privileged for container in record.container_definitions):
        return "Fargate does not support privileged containers."
    if record.memory not in (sizes := MEMORY_MIB.get(record.cpu or 0, ())):
        return (
            f"No Fargate configuration exists for given values: {record.cpu} CPU, {record.memory} memory."
            f" Expected {'memory' if sizes else 'CPU'} {', '.join(map(str, sizes or MEMORY_MIB))}."
        )
    return ""


def compatibilities(record: TaskDefinition) -> list[str]:
    """Return the launch types that a definition fits."""
    found = ["EC2"] if record.network_mode is NetworkMode.AWSVPC else ["EXTERNAL", "EC2"]
    return found if fargate_problem(record) else [*found, FARGATE]


def launch_type_of(params: Mapping[str, Any]) -> str:
    """Return the launch type that a call asks for, or that its providers have. Raises ``ApiError``."""
    launch_type, strategy = params.get("launchType"), params.get("capacityProviderStrategy") or []
    if not strategy:
        return launch_type or "EC2"
    if launch_type:
        raise invalid("Specifying both a launch type and capacity provider strategy is not supported.")
    return FARGATE if all(item.get("capacityProvider") in ANY_MACHINE for item in strategy) else "EC2"


def check_launch(definition: TaskDefinition, launch_type: str, network: Mapping[str, Any] | None) -> None:
    """Raise ``ApiError`` where a definition cannot run as the call wants it."""
    if launch_type == FARGATE and fargate_problem(definition):
        raise invalid("Task definition does not support launch_type FARGATE.")
    has_own = definition.network_mode is NetworkMode.AWSVPC
    vpc = (network or {}).get("awsvpcConfiguration")
    if has_own and not vpc:
        raise invalid("Network Configuration must be provided when networkMode 'awsvpc' is specified.")
    if vpc and not has_own:
        raise invalid("Network Configuration is not valid for the given networkMode of this task definition.")
    if vpc and not vpc.get("subnets"):
        raise invalid("subnets can not be empty.")


def platform_version(asked: str) -> str:
    """Return the platform version that a task runs on, where it asked for one, or for the latest."""
    return PLATFORM_VERSION if asked in ("", "LATEST") else asked


# -- addresses ------------------------------------------------------------------------


def attachment_id(task: str) -> str:
    """Return the id of a task's network interface."""
    return uuid_of(f"{task}/eni")


def interface_id(task: str) -> str:
    """Return what EC2 calls it."""
    return f"eni-{hashlib.sha256(task.encode()).hexdigest()[:17]}"


def attachments(state: ClusterState, view: TaskView) -> list[dict[str, Any]]:
    """Return ``attachments`` of a task: its network interface, where it has a network of its own."""
    at = state.definition(view.task.task_definition)
    if at is None or at.record.network_mode is not NetworkMode.AWSVPC:
        return []
    own = [each for c in (view.status.containers if view.status else ()) for each in c.network_interfaces]
    has_none = not own and view.last_status is LastStatus.RUNNING
    status = "DELETED" if view.stopped else "ATTACHED" if own else "FAILED" if has_none else "PRECREATED"
    details = {
        "subnetId": subnet_of(state, view),
        "networkInterfaceId": interface_id(view.id),
        "macAddress": own[0].mac_address if own else "",
        "privateIPv4Address": own[0].private_ipv4_address if own else "",
        "reason": SHARED if has_none else "",
    }
    return [
        {
            "id": attachment_id(view.id),
            "type": "ElasticNetworkInterface",
            "status": status,
            "details": [{"name": name, "value": value} for name, value in details.items() if value],
        }
    ]


def vpc_of(state: ClusterState, view: TaskView) -> Mapping[str, Any]:
    """Return the ``awsvpcConfiguration`` that was given for a task, or for its service."""
    given: Mapping[str, Any] = view.task.network_configuration
    if not given and view.task.service:
        service = state.service(view.cluster, view.task.service)
        given = (service.service.to_map().get("networkConfiguration") or {}) if service else {}
    return given.get("awsvpcConfiguration") or {}


def subnet_of(state: ClusterState, view: TaskView) -> str:
    """Return the first subnet that was named."""
    subnets: Sequence[str] = vpc_of(state, view).get("subnets") or [""]
    return subnets[0]
