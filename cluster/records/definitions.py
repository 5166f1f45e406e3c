"""Task definitions: containers, volumes, and the resources that each task claims. PURE."""

import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import field
from typing import Any

from cluster.codec import Record, empty_map
from cluster.keys import NameInvalid, check_name
from cluster.records.common import (
    ALL_THERE_IS,
    Claim,
    ConstraintType,
    DefinitionStatus,
    PlacementConstraint,
    Tag,
)
from cluster.records.containers import (
    ACCELERATOR,
    ContainerDefinition,
    DependencyCondition,
    NetworkMode,
    Protocol,
    TaskOverride,
)
from cluster.records.health_checks import ECS_RANGES
from cluster.records.sandboxes import Sandbox
from cluster.syntax.networks import INTERNAL_LABEL, NETWORKS_LABEL, internal_in, is_cut_off, names_in
from journal.util.lazy import dataclass

PINNED = "io.synod.pinned"
YES, EXCLUSIVE, NO = "true", "exclusive", "false"
"""The label that pins a volume to one machine (``cluster.records.pins``), and its values."""
VOLUME_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,254}")


@dataclass(frozen=True, slots=True, kw_only=True)
class HostVolume(Record):
    source_path: str = ""
    """"": a folder of the task's own, that goes with it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DockerVolume(Record):
    scope: str = "task"
    autoprovision: bool | None = None
    driver: str = ""
    driver_opts: Mapping[str, str] = empty_map()
    labels: Mapping[str, str] = empty_map()


@dataclass(frozen=True, slots=True)
class FileSystem:
    """A shared file system, and the folder of it that a volume is."""

    id: str
    """The file system's, or that of an access point, which is a folder of its own."""
    root: str = ""
    """Below the file system's root, without a slash at either end; "" is all of it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Volume(Record):
    """At most one of its configurations is given; without any it is a folder of the task's own."""

    name: str
    host: HostVolume | None = None
    docker_volume_configuration: DockerVolume | None = None
    efs_volume_configuration: Mapping[str, Any] | None = field(default=None, hash=False)
    fsx_windows_file_server_volume_configuration: Mapping[str, Any] | None = field(default=None, hash=False)
    s3files_volume_configuration: Mapping[str, Any] | None = field(default=None, hash=False)
    configured_at_launch: bool | None = None

    @property
    def file_system(self) -> FileSystem | None:
        """Return the shared file system that it is a folder of, None where it is of none."""
        given = (
            self.efs_volume_configuration
            or self.fsx_windows_file_server_volume_configuration
            or self.s3files_volume_configuration
        )
        if not given:
            return None
        access = given.get("accessPointArn") or (given.get("authorizationConfig") or {}).get("accessPointId")
        name = access or given.get("fileSystemId") or given.get("fileSystemArn") or ""
        # The parts of a path that go up end at the root, as they do in a file system of its own.
        root = posixpath.normpath("/" + str(given.get("rootDirectory") or "").replace("\\", "/").lstrip("/"))
        return FileSystem(str(name).rpartition("/")[2], "" if access else root.lstrip("/"))

    @property
    def unknown(self) -> str:
        """Return the kind of volume that it is, where no agent has such; "" for all others."""
        if self.configured_at_launch:
            return "volume that is configured at launch"
        return next((name for name in sorted(self.extra) if name.endswith("Configuration")), "")


@dataclass(frozen=True, slots=True, kw_only=True)
class Download(Record):
    """A file for a Mesos sandbox: a ``URI`` of a ``CommandInfo``."""

    uri: str
    extract: bool = True
    executable: bool = False
    output_file: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class MesosSandbox(Record):
    """The task runs as Mesos and Marathon run theirs. It has one container, which gets a directory as
    ``MESOS_SANDBOX``, with these files in it; and ``HOST``, and its port mappings as ``PORT0`` and so on."""

    downloads: tuple[Download, ...] = ()
    drain_s: int = 0
    """How long it runs on after it was asked to stop: for balancers that take no holds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskDefinition(Record):
    """What to run. Never changed once registered, but for ``status``, its times, and ``tags``."""

    family: str
    revision: int
    cpu: int | None = None
    memory: int | None = None
    """Of the whole task; None: what its containers say."""
    disk: int | None = None
    """Not ECS's: ``ephemeralStorage`` in MiB."""
    container_definitions: tuple[ContainerDefinition, ...]
    volumes: tuple[Volume, ...] = ()
    network_mode: NetworkMode | None = None
    placement_constraints: tuple[PlacementConstraint, ...] = ()
    requires_compatibilities: tuple[str, ...] = ()
    runtime_platform: Mapping[str, Any] = empty_map()
    inference_accelerators: tuple[Mapping[str, Any], ...] = field(default=(), hash=False)
    pid_mode: str = ""
    ipc_mode: str = ""
    task_role_arn: str = ""
    execution_role_arn: str = ""
    sandbox: Sandbox | None = None
    """Not ECS's. Set it with ``cluster.containers.sandbox.sandboxed``."""
    mesos_sandbox: MesosSandbox | None = None
    """Not ECS's."""
    job_digest: str = ""
    """Not ECS's. Of its content, if it was registered for a job: it is deleted once nothing refers to it."""
    unused_since: float | None = None
    """Of such a definition: since when nothing has. Whoever reuses it clears this."""
    tags: tuple[Tag, ...] = ()
    status: DefinitionStatus = DefinitionStatus.ACTIVE
    registered_at: float = 0.0
    registered_by: str = ""
    deregistered_at: float | None = None
    delete_requested_at: float | None = None
    erased_at: float | None = None
    """Set in the placeholder that reserves the number of a family's highest revision after its deletion."""

    @property
    def is_erased(self) -> bool:
        return self.erased_at is not None

    @property
    def name(self) -> str:
        return f"{self.family}:{self.revision}"

    def containers(self, overrides: TaskOverride | None = None) -> tuple[ContainerDefinition, ...]:
        """Return the containers as they run under ``overrides``."""
        by_name = {override.name: override for override in overrides.container_overrides} if overrides else {}
        return tuple(
            by_name[container.name].applied(container) if container.name in by_name else container
            for container in self.container_definitions
        )

    def claim(self, overrides: TaskOverride | None = None) -> Claim:
        """Return what a task of it takes from an instance.

        CPU and memory are the task's where given (its override before its definition), else the
        sum of the containers': ``memoryReservation`` where given, ``memory`` otherwise.
        """
        containers = self.containers(overrides)
        cpu = overrides.cpu if overrides and overrides.cpu is not None else self.cpu
        memory = overrides.memory if overrides and overrides.memory is not None else self.memory
        named: dict[str, int] = {}
        accelerators = self._accelerators(overrides)
        for container in containers:
            for requirement in container.resource_requirements:
                name, number = requirement.type, ALL_THERE_IS
                if name == ACCELERATOR:
                    name, number = accelerators.get(requirement.value, ACCELERATOR), 1
                elif not requirement.wants_all:
                    number = int(requirement.value)
                named[name] = named.get(name, 0) + number
        return Claim(
            cpu=sum(c.cpu for c in containers) if cpu is None else cpu,
            memory=sum(c.memory_claim for c in containers) if memory is None else memory,
            ports=tuple(sorted(self._ports(Protocol.TCP))),
            ports_udp=tuple(sorted(self._ports(Protocol.UDP))),
            resources=named,
        )

    def disk_mib(self, overrides: TaskOverride | None = None) -> int:
        """Return how much a task of it may write; 0: no limit. Placement does not count it."""
        for record in (overrides or self, self):
            storage = record.extra.get("ephemeralStorage")
            gib = storage.get("sizeInGiB") if isinstance(storage, Mapping) else None
            if (mib := record.disk or (gib * 1024 if isinstance(gib, int) else 0)) > 0:
                return mib
        return 0

    def _accelerators(self, overrides: TaskOverride | None = None) -> dict[str, str]:
        """Return the types of its inference accelerators by their names: each is a resource of that type."""
        given = [*self.inference_accelerators]
        given += (overrides.extra.get("inferenceAcceleratorOverrides") or ()) if overrides else ()
        return {str(each.get("deviceName")): str(each.get("deviceType")) for each in given}

    def _ports(self, protocol: Protocol) -> Iterator[int]:
        mode = self.network_mode or NetworkMode.BRIDGE
        for container in self.container_definitions:
            for mapping in container.port_mappings:
                if mapping.protocol is protocol:
                    yield from mapping.claimed(mode)

    @property
    def networks(self) -> frozenset[str]:
        """Those that any of its containers is in (``cluster.syntax.networks``)."""
        return frozenset(it for each in self.container_definitions for it in names_in(each.docker_labels))

    def problem(self) -> str | None:
        try:
            check_name(self.family, "family")
        except NameInvalid as error:
            return str(error)
        if (self.cpu or 0) < 0 or (self.memory or 0) < 0:
            return f"cpu {self.cpu} and memory {self.memory} must not be negative"
        names = [container.name for container in self.container_definitions]
        if not names or len(set(names)) != len(names):
            return "containerDefinitions must hold at least one container, each with a name of its own"
        if not any(container.essential for container in self.container_definitions):
            return "at least one container must be essential"
        for protocol in Protocol:
            ports = list(self._ports(protocol))
            if len(set(ports)) != len(ports):
                return f"two containers ask for the same hostPort ({protocol})"
        if any(c.type is not ConstraintType.MEMBER_OF for c in self.placement_constraints):
            return "placementConstraints of a task definition are memberOf only"
        return (
            _limits_problem(self)
            or _resource_problem(self)
            or _volume_problem(self)
            or _dependency_problem(self)
            or _mesos_problem(self)
            or _networks_problem(self)
        )


def _limits_problem(definition: TaskDefinition) -> str | None:
    containers = definition.container_definitions
    if definition.memory is not None:
        for container in containers:
            if max(container.memory or 0, container.memory_claim) > definition.memory:
                return (
                    f"container {container.name} asks for more memory than the task's {definition.memory} MiB"
                )
    if definition.cpu is not None and sum(container.cpu for container in containers) > definition.cpu:
        return f"the containers ask for more cpu than the task's {definition.cpu} units"
    return None


def _networks_problem(definition: TaskDefinition) -> str | None:
    for container in definition.container_definitions:
        where = f"container {container.name}: label {NETWORKS_LABEL}"
        try:
            names = names_in(container.docker_labels)
        except ValueError as error:
            return f"{where}: {error}"
        if unknown := internal_in(container.docker_labels) - names.keys():
            return f"{where} lacks network {min(unknown)[:60]!r}, which {INTERNAL_LABEL} names"
        if not names:
            continue
        if definition.network_mode not in (None, NetworkMode.BRIDGE):
            return f"{where} needs networkMode bridge, not {definition.network_mode}"
        if container.disable_networking or container.links:
            return f"{where} cannot be combined with {'links' if container.links else 'disableNetworking'}"
        if other := container.options.network_of:
            return f"{where} cannot be combined with networkOf: put it on container {other}"
        if container.port_mappings and is_cut_off(container.docker_labels):
            return f"{where} has only internal networks, which cannot publish portMappings"
    return None


def _mesos_problem(definition: TaskDefinition) -> str | None:
    containers = definition.container_definitions
    if definition.mesos_sandbox is not None:
        return None if len(containers) == 1 else "a task with a Mesos sandbox has one container"
    for container in containers:
        check = container.health_check
        if check is not None and check.probe is None and (outside := check.outside(ECS_RANGES)):
            return f"container {container.name}: {outside}"
    return None


def _resource_problem(definition: TaskDefinition) -> str | None:
    accelerators, all_of = definition._accelerators(), set[str]()
    for container in definition.container_definitions:
        for requirement in container.resource_requirements:
            if requirement.type == ACCELERATOR and requirement.value not in accelerators:
                return f"container {container.name}: there is no inference accelerator {requirement.value!r}"
            if requirement.wants_all and requirement.type in all_of:
                return f"two containers ask for ALL of {requirement.type}"
            if requirement.wants_all:
                all_of.add(requirement.type)
    return None


def _volume_problem(definition: TaskDefinition) -> str | None:
    volumes = [volume.name for volume in definition.volumes]
    if len(set(volumes)) != len(volumes):
        return "two volumes have the same name"
    names = {container.name for container in definition.container_definitions}
    for container in definition.container_definitions:
        for mount in container.mount_points:
            if mount.source_volume not in volumes:
                return f"container {container.name}: volume {mount.source_volume!r} is not defined"
        for source in container.volumes_from:
            if source.source_container not in names - {container.name}:
                return f"container {container.name}: volumesFrom {source.source_container!r} is not defined"
    return next(filter(None, map(_pin_problem, definition.volumes)), None)


def _pin_problem(volume: Volume) -> str | None:
    """Return what is wrong with a volume's request to be pinned; None if nothing is."""
    docker = volume.docker_volume_configuration
    mode = docker.labels.get(PINNED, NO) if docker else NO
    if docker is None or mode == NO:
        return None
    if mode not in (YES, EXCLUSIVE):
        return f"volume {volume.name}: label {PINNED}: expected {YES}, {EXCLUSIVE} or {NO}, got {mode[:40]!r}"
    if docker.scope != "shared":
        return f"volume {volume.name}: label {PINNED} needs scope shared, got {docker.scope[:40]!r}"
    if not VOLUME_NAME.fullmatch(volume.name):
        return (
            f"volume {volume.name[:60]!r}: the name of a pinned volume starts with a letter or digit, and has"
            " at most 255 letters, digits, dots, hyphens and underscores"
        )
    return None


def _dependency_problem(definition: TaskDefinition) -> str | None:
    by_name = {container.name: container for container in definition.container_definitions}
    for container in definition.container_definitions:
        for dependency in container.dependencies:
            name, condition = dependency.container_name, dependency.condition
            other = by_name.get(name)
            if other is None or other is container:
                what = "dependsOn" if dependency in container.depends_on else "links"
                return f"container {container.name}: {what} {name!r} is not defined"
            if condition is DependencyCondition.HEALTHY and not (other.health_check or other.is_checked):
                return f"container {container.name}: dependsOn {name} HEALTHY, which has no healthCheck"
            if other.essential and condition in _ENDS:
                return f"container {container.name}: dependsOn {name} {condition}, which is essential"
    circle = _circle({c.name: {d.container_name for d in c.dependencies} for c in by_name.values()})
    return f"dependsOn has a cycle: {' -> '.join(circle)}" if circle else None


_ENDS = (DependencyCondition.COMPLETE, DependencyCondition.SUCCESS)
"""An essential container's end is the task's, so nothing can wait for it."""


def _circle(depends: Mapping[str, set[str]]) -> list[str]:
    """Return a circle of names, empty if there is none."""
    left = {name: set(others) for name, others in depends.items()}
    while free := [name for name, others in left.items() if not others]:
        for name in free:
            del left[name]
        for others in left.values():
            others.difference_update(free)
    if not left:
        return []
    path = [min(left)]
    while path[-1] not in path[:-1]:
        path.append(min(left[path[-1]]))
    return path[path.index(path[-1]) :]
