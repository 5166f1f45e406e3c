"""Instance attributes that a task definition requires implicitly, without a placement constraint. PURE.

A file system is on some machines only, and a program is made for one kind of machine: a task that lands
elsewhere starts with an empty folder, or not at all. So placement asks the instance's attributes, which its
agent registers.
"""

from collections.abc import Iterator, Mapping

from cluster.containers.confinement import CONFINED, CONFINES, Confinement, Hazards, hazards_of
from cluster.containers.images import KEEPS_IMAGES, is_built
from cluster.containers.runtimes import (
    DOCKER,
    NO_DOCKER,
    PROCESS,
    RUNTIME,
    RUNTIMES,
    has_image,
    ignores_images,
    needs_container,
    needs_processes,
    runtime_for,
    runtimes_of,
)
from cluster.containers.sandbox import ATTRIBUTE, UNAVAILABLE
from cluster.records import NetworkMode, TaskDefinition, TaskOverride
from cluster.records.bundles import ProjectFiles
from cluster.records.container_hooks import has_hooks
from cluster.records.container_options import OPTIONS_LABEL, ContainerOptions
from cluster.records.pins import BORROWS_FROM
from cluster.records.preparations import PREPARES
from cluster.storage.bundles import KEEPS_FILES
from cluster.syntax.networks import REACH
from journal.util.lazy import dataclass

FILE_SYSTEM = "volume."
"""Before the id of a file system, as the attribute of an instance that has it; its value is the folder."""
OS_TYPE, OS_FAMILY, CPU_ARCHITECTURE = "ecs.os-type", "ecs.os-family", "ecs.cpu-architecture"
LINUX, X86_64 = "linux", "x86_64"
"""What an instance counts as that does not say what it is."""


@dataclass(frozen=True, slots=True)
class Demand:
    """An attribute that an instance must have."""

    attribute: str
    value: str | None
    """None: any."""
    unsaid: str | None = None
    """What an instance without the attribute counts as; None: as one that does not have it."""
    reason: str = ""
    """Why an instance without it does not take the task; goes on from "instance x"."""

    def refusal(self, attributes: Mapping[str, str]) -> str | None:
        """Return why an instance with these attributes does not take the task, None if it does."""
        found = attributes.get(self.attribute, self.unsaid)
        if found is not None and self.value in (None, found):
            return None
        return self.reason or f"needs attribute {self.attribute}={self.value}, has {found or 'no value'}"

    @property
    def needs(self) -> str:
        """Return what would have to be there, for a person."""
        return f"attribute {self.attribute}" + (f"={self.value}" if self.value is not None else "")


NO_AGENT = "it does not run `synod agent`"
"""An instance that was registered through the API lacks the attributes that every agent has."""
JOB_DIRECTORIES = Demand(
    "synod.job-directories", None, reason=f"cannot provide a job's directories: {NO_AGENT}"
)
"""Of a job's step with ``directories``."""
JOB_FILES = Demand(KEEPS_FILES, None, reason=f"cannot provide a job's files: {NO_AGENT}")
RELAYS = "synod.relays"
"""The attribute of an instance whose agent runs relays. Any other gets an array's tasks one by one."""
SHARED_DIRECTORIES = "shared"
"""The value of that attribute on an instance that has the shared file system."""
MESOS_SANDBOXES = Demand("synod.mesos-sandboxes", None, reason=f"cannot provide a Mesos sandbox: {NO_AGENT}")
NETWORKS = Demand(REACH, None, reason="cannot provide networks: it has no Docker")
BUILT_IMAGES = Demand(KEEPS_IMAGES, None, reason="cannot fetch a built image: its agent has no Docker")
PROBES = Demand("synod.health-probes", None, reason=f"cannot make this health check: {NO_AGENT}")
"""Of a health check that ECS would refuse: HTTP, HTTPS, TCP, or times outside its ranges."""
PROJECT_FILES = Demand(PREPARES, None, reason=f"cannot mount a project's files: {NO_AGENT}")
HOOKS = Demand("synod.hooks", None, reason=f"cannot run a drain step or idle probe: {NO_AGENT}")
COMPOSE_OPTIONS = Demand(
    "synod.compose-options",
    None,
    reason="knows no post_start, pre_stop, create_host_path or secret from a file: its agent is too old",
)
"""Upgrade from 1.1.0: its agents lack the attribute."""
BORROWED_VOLUMES = Demand(
    "synod.lends-volumes", None, reason=f"cannot give the command its service's data: {NO_AGENT}"
)
OPTIONS = Demand("synod.container-options", None, reason=f"cannot set a container's options: {NO_AGENT}")


@dataclass(frozen=True, slots=True, kw_only=True)
class _OfRuntime(Demand):
    """A demand on the runtime that the task would get."""

    gets: tuple[str, str]
    """On an agent with both: if its first is ``process``, and if that is ``docker``."""

    def runtime(self, attributes: Mapping[str, str]) -> str:
        """Return "" for an instance that has only one."""
        return self.gets[runtimes_of(attributes)[0] == DOCKER] if RUNTIMES in attributes else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class _NotRefused(_OfRuntime):
    """An instance that is not confined, or whose confinement allows what the definition asks for."""

    hazards: Hazards

    def refusal(self, attributes: Mapping[str, str]) -> str | None:
        confinement = Confinement.of(attributes)
        return confinement.under(self.runtime(attributes)).refusal(self.hazards) if confinement else None

    @property
    def needs(self) -> str:
        return "an agent without --confine"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Sandboxes(_OfRuntime):
    """An instance whose agent provides sandboxes."""

    def refusal(self, attributes: Mapping[str, str]) -> str | None:
        why = attributes.get(f"{UNAVAILABLE}.{self.runtime(attributes)}", attributes.get(UNAVAILABLE))
        if ATTRIBUTE in attributes and why is None:
            return None
        return f"cannot provide a sandbox: {why or NO_AGENT}"

    @property
    def needs(self) -> str:
        return "an agent that provides sandboxes"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Confines(_OfRuntime):
    """An instance whose agent confines tenants' tasks, and allows them what the definition asks for."""

    hazards: Hazards

    def refusal(self, attributes: Mapping[str, str]) -> str | None:
        runtime = self.runtime(attributes)
        if CONFINES not in attributes or runtime not in ("", *attributes[CONFINES].split(",")):
            return (
                "cannot confine a team's task: its agent runs processes without being root, or is not Synod's"
            )
        return Confinement(attributes[CONFINES], is_of_task=True).under(runtime).refusal(self.hazards)

    @property
    def needs(self) -> str:
        return "an agent that can confine the task"


@dataclass(frozen=True, slots=True)
class _NotDocker(Demand):
    """An instance that can run a container without an image."""

    def refusal(self, attributes: Mapping[str, str]) -> str | None:
        only_docker = RUNTIME in attributes and runtimes_of(attributes) == (DOCKER,)
        return "runs Docker, and the task has no image" if only_docker else None

    @property
    def needs(self) -> str:
        return "an agent with --runtime process"


@dataclass(frozen=True, slots=True)
class _NotProcesses(Demand):
    """An instance that does not ignore a container's image."""

    def refusal(self, attributes: Mapping[str, str]) -> str | None:
        return "runs processes, and the task has an image" if runtimes_of(attributes) == (PROCESS,) else None

    @property
    def needs(self) -> str:
        return "an agent with --runtime docker"


@dataclass(frozen=True, slots=True, kw_only=True)
class _RunsImages(_OfRuntime):
    """An instance that runs a task in its images, or whose agent was asked to ignore them."""

    def refusal(self, attributes: Mapping[str, str]) -> str | None:
        if (self.runtime(attributes) or attributes.get(RUNTIME)) != PROCESS or ignores_images(attributes):
            return None
        return "runs no task with only some images" if RUNTIMES in attributes else NO_DOCKER

    @property
    def needs(self) -> str:
        return "an agent with Docker, or with --ignore-images"


@dataclass(frozen=True, slots=True)
class _EnforcesGroups(Demand):
    """The attribute's value is empty, or why the agent cannot."""

    def refusal(self, attributes: Mapping[str, str]) -> str | None:
        why = attributes.get(self.attribute, NO_AGENT)
        return f"cannot enforce security groups: {why}" if why else None

    @property
    def needs(self) -> str:
        return "an agent that enforces security groups"


SECURITY_GROUPS = _EnforcesGroups("synod.security-groups", None)
_ABOVE_GROUPS = frozenset({"ALL", "NET_ADMIN", "NET_RAW", "SYS_ADMIN", "SYS_MODULE"})
_IN_KERNEL = frozenset({"", "runc", "crun", "nvidia"})
"""OCI runtimes that are known to use the machine's network stack, unlike gVisor and Kata."""


def escape_by_engine(default_runtime: str) -> str:
    """Return why a Docker engine's containers might bypass security groups; "" if they cannot."""
    if default_runtime in _IN_KERNEL | {"io.containerd.runc.v2"}:
        return ""
    return "the default runtime of its Docker engine is not runc or crun or nvidia"


def escape_from_groups(definition: TaskDefinition) -> str:
    """Return what would let a task change or bypass the rules in its network namespace; "" if nothing."""
    if definition.network_mode is not NetworkMode.AWSVPC:
        return "a network mode other than awsvpc"
    if definition.sandbox is not None:
        return "a sandbox"  # gVisor has a network stack of its own
    for container in definition.container_definitions:
        if container.privileged:
            return f"privileged (container {container.name})"
        if container.options.has_privileged_hook:
            return f"a privileged hook (container {container.name})"
        if (runtime := container.options.oci_runtime) not in _IN_KERNEL:
            return f"OCI runtime {runtime[:60]} (container {container.name})"
        linux = container.linux_parameters
        for capability in linux.capabilities.add if linux and linux.capabilities else ():
            if capability.upper().removeprefix("CAP_") in _ABOVE_GROUPS:
                return f"capability {capability} (container {container.name})"
    return ""


def demands_of(
    definition: TaskDefinition,
    tenant: str = "",
    overrides: TaskOverride | None = None,
    files: ProjectFiles | None = None,
) -> tuple[Demand, ...]:
    """Return what a definition demands of each instance. ``tenant``: the team, if the task is confined."""
    hazards = hazards_of(definition, tenant, files=files)
    gets = runtime_for(definition, (PROCESS, DOCKER), overrides), runtime_for(definition, (DOCKER, PROCESS))
    privileges: tuple[Demand, ...] = (
        (_NotRefused(CONFINED, None, gets=gets, hazards=hazards),) if hazards else ()
    )
    if tenant:  # which is stricter
        privileges = (_Confines(CONFINES, None, gets=gets, hazards=hazards),)
    return (
        *_runtime(definition, gets),
        *_file_systems(definition),
        *_platform(definition),
        *privileges,
        *_sandbox(definition, gets),
        *_extensions(definition),
        *((PROJECT_FILES,) if files and files.digest else ()),
    )


def _extensions(definition: TaskDefinition) -> Iterator[Demand]:
    """Yield the demands of what a definition has beyond ECS."""
    if definition.mesos_sandbox is not None:
        yield MESOS_SANDBOXES
    if any(it.health_check and not it.health_check.is_of_ecs for it in definition.container_definitions):
        yield PROBES
    if any(is_built(it.image) for it in definition.container_definitions):
        yield BUILT_IMAGES
    if definition.networks:
        yield NETWORKS
    if any(OPTIONS_LABEL in it.docker_labels for it in definition.container_definitions):
        yield OPTIONS
    if any(has_hooks(it.docker_labels) for it in definition.container_definitions):
        yield HOOKS
    if any(_has_compose_options(it.options) for it in definition.container_definitions):
        yield COMPOSE_OPTIONS
    if any(BORROWS_FROM in container.docker_labels for container in definition.container_definitions):
        yield BORROWED_VOLUMES


def _has_compose_options(options: ContainerOptions) -> bool:
    mounts_secret = any(file.is_mounted for file in options.secret_files)
    return mounts_secret or bool(options.post_start or options.pre_stop or options.existing_mounts)


def _runtime(definition: TaskDefinition, gets: tuple[str, str]) -> Iterator[Demand]:
    if needs_processes(definition):
        yield _NotDocker(RUNTIME, None)
    if needs_container(definition):
        yield _NotProcesses(RUNTIME, None)
    elif has_image(definition):
        yield _RunsImages(RUNTIME, None, gets=gets)


def _sandbox(definition: TaskDefinition, gets: tuple[str, str]) -> Iterator[Demand]:
    if definition.sandbox is not None:
        yield _Sandboxes(ATTRIBUTE, None, gets=gets)
    # No agent registers this attribute: a task that asks for ECS's isolation must not run without it.
    given = definition.extra.get("trustedExecutionConfiguration")
    mode = given.get("isolationMode") if isinstance(given, Mapping) else None
    if mode not in (None, "SHARED"):
        yield Demand(f"isolation-mode.{mode}", None, reason=f"does not support the isolationMode {mode}")


def _file_systems(definition: TaskDefinition) -> Iterator[Demand]:
    for volume in definition.volumes:
        unknown = volume.unknown
        if unknown:
            # No agent registers such an attribute: no instance has such volumes.
            yield Demand(f"volume-type.{unknown}", None, reason=f"has no {unknown} (volume {volume.name})")
        elif volume.file_system is not None:
            system = volume.file_system.id
            why = f"has no file system {system} (synod agent --volume {system}=FOLDER)"
            yield Demand(FILE_SYSTEM + system, None, reason=why)


def _platform(definition: TaskDefinition) -> Iterator[Demand]:
    platform = definition.runtime_platform
    family, architecture = platform.get("operatingSystemFamily"), platform.get("cpuArchitecture")
    if isinstance(family, str) and family:
        kind = "windows" if family.startswith("WINDOWS") else family.lower()
        yield Demand(OS_TYPE, kind, unsaid=LINUX)
        yield Demand(OS_FAMILY, family, unsaid=family)
    if isinstance(architecture, str) and architecture:
        yield Demand(CPU_ARCHITECTURE, architecture.lower(), unsaid=X86_64)
