"""Converts a task definition to a sandboxed one, and reports settings that a sandbox forbids. PURE.

A copy that is made through ECS's API loses ``TaskDefinition.sandbox``, and must not run outside a sandbox. So
``sandboxed`` also sets fields that are copied, and with which such a task fails to start: a process cannot
have a read-only root, and Docker rejects the security option ``MARK``.

Fields are matched against lists of what is known to be safe: one that is added later is refused.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from cluster.codec import RecordInvalid
from cluster.records import (
    ConstraintType,
    ContainerDefinition,
    NetworkMode,
    PlacementConstraint,
    Sandbox,
    TaskDefinition,
    TaskOverride,
)
from cluster.records.container_hooks import has_hooks
from cluster.records.container_options import OPTIONS_LABEL
from cluster.records.sandboxes import RANGES
from cluster.syntax.networks import NETWORKS_LABEL

ATTRIBUTE = "synod.sandbox"
"""Of an instance whose agent provides sandboxes. Its value says how: bubblewrap, docker or gvisor."""
UNAVAILABLE = "synod.sandbox.unavailable"
"""Of any other instance. Its value says why. With both runtimes, ``.process`` or ``.docker`` follows it."""
CONSTRAINT = PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=f"attribute:{ATTRIBUTE} exists")
MARK = "synod-sandbox"
MEMORY_MIB_DEFAULT = 256

_OF_DEFINITION = frozenset(
    {
        *("family", "revision", "cpu", "memory", "containerDefinitions", "volumes", "placementConstraints"),
        *("requiresCompatibilities", "runtimePlatform", "executionRoleArn", "sandbox", "tags", "status"),
        *("registeredAt", "registeredBy", "deregisteredAt", "deleteRequestedAt", "erasedAt", "networkMode"),
        *("jobDigest", "unusedSince"),
        "asked",  # how the API was told all this
    }
)
_OF_CONTAINER = frozenset(
    {
        *("name", "image", "repositoryCredentials", "versionConsistency", "cpu", "memory"),
        *("memoryReservation", "command", "entryPoint", "environment", "environmentFiles", "secrets"),
        *("workingDirectory", "essential", "startTimeout", "stopTimeout", "mountPoints", "dockerLabels"),
        *("disableNetworking", "readonlyRootFilesystem", "dockerSecurityOptions", "logConfiguration"),
    }
)
_LOG_DRIVERS = frozenset({"awslogs", "json-file", "local"})


class SandboxRefused(ValueError):
    """A definition asks for something that a sandbox cannot have. The message names it."""


def sandboxed(definition: TaskDefinition, limits: Sandbox | None = None) -> TaskDefinition:
    """Return ``definition`` in a sandbox: with ``limits``, else those that it has, else the defaults.

    Without a memory limit it gets its reservation as one, or ``MEMORY_MIB_DEFAULT``. Idempotent.
    Raises ``SandboxRefused``.
    """
    limits = limits or definition.sandbox or Sandbox()
    if problem := limits.problem():
        raise SandboxRefused(f"sandbox: {problem}")
    if why := refusal(definition):
        raise SandboxRefused(why)
    (container,) = definition.container_definitions
    if not (container.memory or definition.memory):
        container = replace(container, memory=container.memory_reservation or MEMORY_MIB_DEFAULT)
    container = replace(container, readonly_root_filesystem=True, docker_security_options=(MARK,))
    others = tuple(each for each in definition.placement_constraints if each != CONSTRAINT)
    return replace(
        definition,
        sandbox=limits,
        memory=definition.memory or None,
        network_mode=NetworkMode.NONE,
        container_definitions=(container,),
        placement_constraints=(*others, CONSTRAINT),
    )


def limits_of(given: Mapping[str, int]) -> Sandbox:
    """Return the default limits, with those that are given by name. Raises ``SandboxRefused``."""
    if unknown := sorted(given.keys() - RANGES.keys()):
        raise SandboxRefused(f"sandbox: unknown limit {unknown[0][:60]!r}; expected {', '.join(RANGES)}")
    try:
        return Sandbox.from_map(dict(given), "sandbox")
    except RecordInvalid as error:
        raise SandboxRefused(str(error)) from None


def refusal(definition: TaskDefinition, overrides: TaskOverride | None = None) -> str | None:
    """Return why a task of ``definition`` cannot run in a sandbox; None if it can."""
    found = next(_contradictions(definition, overrides), None)
    return found and f"a sandbox cannot have {found}"


def memory_mib(definition: TaskDefinition, overrides: TaskOverride | None = None) -> int:
    """Return the memory limit of a sandboxed task. No override removes it."""
    of_task = overrides.memory if overrides and overrides.memory is not None else definition.memory
    limits = (of_task, *(container.memory for container in definition.containers(overrides)))
    return min(filter(None, limits), default=MEMORY_MIB_DEFAULT)


def _contradictions(definition: TaskDefinition, overrides: TaskOverride | None) -> Iterator[str]:
    if len(definition.container_definitions) != 1:
        yield "more than one container"
    if definition.network_mode not in (None, NetworkMode.NONE):
        yield f"networkMode {definition.network_mode}"
    if overrides and overrides.task_role_arn:
        yield "taskRoleArn"
    yield from _others(definition, _OF_DEFINITION)
    if definition.sandbox is not None:
        yield from (f"the unknown limit {name[:60]!r}" for name in definition.sandbox.extra)
    for volume in definition.volumes:
        if volume.host is not None and volume.host.source_path:
            yield f"a host path (volume {volume.name})"
        elif volume.file_system is None:
            yield f"volume {volume.name}: only shared file systems can be mounted, read-only"
        elif volume.file_system.root:  # whoever writes to the file system can replace it by a link
            yield f"rootDirectory (volume {volume.name}; use an access point)"
    for container in definition.containers(overrides):
        yield from _of_container(container)


def _of_container(container: ContainerDefinition) -> Iterator[str]:
    yield from _others(container, _OF_CONTAINER)
    if container.docker_labels.get(NETWORKS_LABEL):
        yield f"networks (label {NETWORKS_LABEL})"
    if OPTIONS_LABEL in container.docker_labels:
        yield f"the label {OPTIONS_LABEL}"
    if has_hooks(container.docker_labels):
        yield "a drain step or idle probe"
    if container.readonly_root_filesystem is False:
        yield "readonlyRootFilesystem false"
    if set(container.docker_security_options) - {MARK}:
        yield "dockerSecurityOptions"
    if (logs := container.log_configuration) is not None and logs.log_driver not in _LOG_DRIVERS:
        yield f"log driver {logs.log_driver[:60]!r}"
    for mount in container.mount_points:
        if not mount.read_only:
            yield f"a writable mount (volume {mount.source_volume}; set readOnly)"


def _others(record: TaskDefinition | ContainerDefinition, allowed: frozenset[str]) -> list[str]:
    """Return the fields that are set, and not allowed."""
    return [name[:60] for name, value in record.to_map().items() if value and name not in allowed]
