"""Translates Batch's container properties and overrides to those of ECS. PURE."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from cluster.containers.runtimes import CONTAINER_FIRST, RUNTIME_LABEL
from cluster.records import ContainerDefinition, ContainerOverride, TaskDefinition
from cluster.records.logs import AWSLOGS
from synod.api.aws.errors import invalid, shortened
from synod.api.batch.checks import Json, record_of, refuse

CONTAINER = "default"
"""As on AWS, so a log stream is ``DEFINITION/default/TASK``."""
LOG_GROUP = "/aws/batch/job"
UNITS_PER_VCPU = 1024
MEMORY_MIB_MIN = 4
REFERENCE = "Ref::"

OVERRIDABLE = "vcpus memory command environment(name value) resourceRequirements(type value)"
NOT_MULTINODE = {"instanceType": "it is for multi-node jobs"}
EMPTY_LISTS: Json = {
    name: []
    for name in (
        "command",
        "environment",
        "mountPoints",
        "resourceRequirements",
        "secrets",
        "ulimits",
        "volumes",
    )
}
"""AWS shows these even if they were not sent, and clients index them."""

_OF_CONTAINER = (
    *("image", "command", "environment", "mountPoints", "readonlyRootFilesystem", "privileged", "ulimits"),
    *("user", "secrets", "repositoryCredentials"),
)
_OF_TASK = {
    "jobRoleArn": "taskRoleArn",
    **{name: name for name in ("executionRoleArn", "volumes", "runtimePlatform", "ephemeralStorage")},
}
_WHOLE = re.compile(r"[0-9]{1,9}")
_AMOUNTS = {"VCPU": re.compile(r"[0-9]{1,6}(\.[0-9]{1,6})?|\.[0-9]{1,6}"), "MEMORY": _WHOLE, "GPU": _WHOLE}


def as_ecs(name: str, properties: Json, log_group: str) -> dict[str, Any]:
    """Return the parameters of RegisterTaskDefinition for a job definition, except for its resources."""
    container = {"name": CONTAINER, **{it: properties[it] for it in _OF_CONTAINER if it in properties}}
    if linux := properties.get("linuxParameters"):
        devices = [
            {**device, "permissions": [each.lower() for each in device.get("permissions") or ()]}
            for device in linux.get("devices") or ()
        ]
        container["linuxParameters"] = {**linux, "devices": devices}
    logs = dict(properties.get("logConfiguration") or {"logDriver": AWSLOGS})
    if logs.get("logDriver") == AWSLOGS:
        logs["options"] = {"awslogs-group": log_group, **(logs.get("options") or {})}
        logs["options"]["awslogs-stream-prefix"] = logs["options"].get("awslogs-stream-prefix") or name
    task = {theirs: properties[ours] for ours, theirs in _OF_TASK.items() if ours in properties}
    return {"family": name, "containerDefinitions": [{**container, "logConfiguration": logs}], **task}


def task_definition(name: str, properties: Json, log_group: str, **fields: Any) -> TaskDefinition:
    """Return the task definition of a job definition, with further ``fields``. Raises ``ApiError``."""
    refuse(properties, NOT_MULTINODE)
    resources = _resources("containerProperties", properties)
    if not properties.get("image"):
        raise invalid("containerProperties.image is required.")
    if not {"cpu", "memory"} <= resources.keys():
        raise invalid("containerProperties.resourceRequirements must have VCPU and MEMORY.")
    if (gib := (properties.get("ephemeralStorage") or {}).get("sizeInGiB") or 0) < 0:
        raise invalid(f"containerProperties.ephemeralStorage: expected a size in GiB, got {gib}.")
    params = as_ecs(name, properties, log_group)
    params["containerDefinitions"][0] |= {**resources, "dockerLabels": {RUNTIME_LABEL: CONTAINER_FIRST}}
    return record_of(TaskDefinition, params | fields)


def override(container: ContainerDefinition, given: Json, parameters: Mapping[str, str]) -> ContainerOverride:
    """Return SubmitJob's ``containerOverrides``, with the parameters filled in. Raises ``ApiError``."""
    refuse(given, NOT_MULTINODE)
    command = substituted(given.get("command") or container.command, parameters)
    fields = {
        "name": container.name,
        "command": None if tuple(command) == container.command else command,
        "environment": given.get("environment"),
        **_resources("containerOverrides", given),
    }
    record = record_of(ContainerOverride, fields)
    if problem := record.applied(container).problem():
        raise invalid(f"containerOverrides: {problem}.")
    return record


def substituted(command: Sequence[str], parameters: Mapping[str, str]) -> list[str]:
    """Replace each argument that is ``Ref::NAME`` as a whole. Values are not expanded again."""
    values = {REFERENCE + name: value for name, value in parameters.items()}
    for argument in command:
        if argument.startswith(REFERENCE) and argument not in values:
            raise invalid(f"The command has {shortened(argument)}, but no parameter has that name.")
    return [values.get(argument, argument) for argument in command]


def _resources(where: str, given: Json) -> dict[str, Any]:
    """Return the fields of ECS's container for those resources that are given."""
    older = {"VCPU": given.get("vcpus"), "MEMORY": given.get("memory")}
    listed = [(each["type"], each["value"]) for each in given.get("resourceRequirements") or ()]
    amounts: dict[str, float] = {}
    for kind, text in (*((kind, str(value)) for kind, value in older.items() if value is not None), *listed):
        if kind in amounts:
            raise invalid(f"{where}: {kind} is given twice.")
        if not _AMOUNTS[kind].fullmatch(text):
            expected = "a number" if kind == "VCPU" else "a whole number"
            raise invalid(f"{where}: {kind}: expected {expected}, got {shortened(text)!r}.")
        amounts[kind] = float(text)
    fields: dict[str, Any] = {}
    if "VCPU" in amounts:
        fields["cpu"] = round(amounts["VCPU"] * UNITS_PER_VCPU)
    if "MEMORY" in amounts:
        fields["memory"] = int(amounts["MEMORY"])
    if "GPU" in amounts:
        fields["resourceRequirements"] = [{"type": "GPU", "value": str(int(amounts["GPU"]))}]
    if fields.get("cpu") == 0 or fields.get("memory", MEMORY_MIB_MIN) < MEMORY_MIB_MIN:
        raise invalid(f"{where}: VCPU must be at least 0.001, and MEMORY at least {MEMORY_MIB_MIN}.")
    return fields


def shown_resources(container: ContainerDefinition) -> dict[str, Any]:
    """Return what a container claims, in both of Batch's forms."""
    vcpus, memory = round(container.cpu / UNITS_PER_VCPU, 3), container.memory_claim
    listed = [{"type": "VCPU", "value": f"{vcpus:g}"}, {"type": "MEMORY", "value": str(memory)}]
    listed += (each.to_map() for each in container.resource_requirements)
    whole = int(vcpus) if vcpus.is_integer() else None
    return {"vcpus": whole, "memory": memory, "resourceRequirements": listed}
