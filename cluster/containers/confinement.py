"""Confinement rules: reject task definitions that could take over the host. PURE.

Confinement applies to all tasks of an agent with ``--confine``, and on any agent to a task that a member of
a team submits to a shared cluster (``Task.confined``). Agents register what they do as attributes, so
placement asks ``Confinement.refusal`` before it places a task, and the agent asks again before it starts one.

Options are matched against lists of what is known to be safe: anything else is refused.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from cluster.containers.images import BUILT, plain_name, repository_of
from cluster.containers.runtimes import DOCKER, PROCESS, needs_container
from cluster.containers.sandbox import MARK
from cluster.records import ContainerDefinition, NetworkMode, TaskDefinition, Volume
from cluster.records.bundles import ProjectFiles
from cluster.records.logs import group_of, without_prefix
from journal.util.lazy import dataclass

CONFINED = "synod.confined"
"""The attribute of a confined instance. Its value is that of ``--runtime``."""
USERS = "synod.confined.users"
"""The values of ``user`` that its operator allows processes besides ``NOBODY``, separated by spaces."""
SINCE = "synod.confined.since"
"""Seconds since the epoch, by the agent's clock. Tasks that started earlier are not confined."""
CONFINES = "synod.confines-tasks"
"""The attribute of an instance whose agent can confine single tasks: the runtimes in which it can."""
AS_OWNER = "synod.runs-as-owner"
"""The attribute of an instance of ``synod up`` whose unconfined tasks have the account that owns all keys."""
AS_OWNER_VARIABLE = "SYNOD_RUNS_AS_OWNER"
"""Set for the API processes of ``synod up``, which must know that before any such instance has registered."""

NOBODY = frozenset({"nobody", "nobody:nobody", "nobody:nogroup", "65534", "65534:65534"})
CAPABILITIES = frozenset(
    {
        *("AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "NET_BIND_SERVICE"),
        *("NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"),
    }
)
"""Docker's defaults except MKNOD. Definitions often drop ALL and add some of these back."""
SECURITY_OPTIONS = frozenset({"no-new-privileges", "no-new-privileges:true", "no-new-privileges=true"})
LOG_DRIVERS = frozenset({"awslogs", "json-file", "local", "journald", "none"})
"""The other drivers make the engine, which is root, open files and sockets that the definition names."""
SCHEDULING_LIMITS = frozenset({"rtprio", "nice"})
"""Ulimits that would let a task starve the machine's other processes."""
OPTIONS = frozenset(
    {
        *("cpuLimit", "cpuset", "noEntrypoint", "stopSignal", "groupAdd", "domainname", "dnsOptions"),
        *("hostAddresses", "networkOf", "health", "files", "secretFiles", "mountOptions", "logDriver"),
        *("neverPulls", "postStart", "preStop", "existingMounts"),
    }
)
"""Of ``ContainerOptions``, those that are safe with any value, but for a hook's ``privileged``."""
OPTIONS_IF_POSITIVE = frozenset({"pidsLimit", "oomScoreAdj"})

_TMPFS_OPTION = re.compile(
    r"defaults|r[ow]|(no)?(exec|suid|atime|diratime|relatime|strictatime)|nodev|a?sync|dirsync"
    r"|(mode|uid|gid|size|nr_inodes|nr_blocks)=\w+"
)
_VOLUME_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*")
_QUOTED_MAX = 60


@dataclass(frozen=True, slots=True)
class Confinement:
    """The rules of one confined agent, or of one confined task."""

    runtime: str
    """An agent's may be both: ``under`` picks the task's."""
    users: frozenset[str] = frozenset()
    is_of_task: bool = False
    """Then a process gets no ``user`` at all: two teams that ran as nobody could read each other's memory."""

    @classmethod
    def of(cls, attributes: Mapping[str, str]) -> Confinement | None:
        """Return the rules that an instance's attributes state; None if it is not confined."""
        if CONFINED not in attributes:
            return None
        return cls(attributes[CONFINED], frozenset(attributes.get(USERS, "").split()))

    def under(self, runtime: str) -> Confinement:
        """Return the rules for a task of that runtime; "": the agent has only one."""
        return replace(self, runtime=runtime) if runtime else self

    def attributes(self, since: float) -> dict[str, str]:
        users = {USERS: " ".join(sorted(self.users))} if self.users else {}
        return {CONFINED: self.runtime, SINCE: f"{since:.3f}", **users}

    def refusal(self, hazards: Hazards) -> str | None:
        """Return why a task is refused, as a continuation of "instance x"; None if it may run."""
        who = "confines teams' tasks" if self.is_of_task else "is confined (synod agent --confine)"
        return next((f"{who} and refuses {what}" for what in self.refused(hazards)), None)

    def refused(self, hazards: Hazards) -> tuple[str, ...]:
        found = hazards.everywhere
        if self.runtime == DOCKER:
            found += hazards.in_docker
        else:
            found += tuple(
                f"user {_quoted(user)} (container {container}; without `user` it runs unprivileged)"
                for container, user in hazards.users
                if self.is_of_task or (user not in NOBODY and user not in self.users)
            )
        return found


@dataclass(frozen=True, slots=True)
class Hazards:
    """What a definition asks for that could reach the machine. Overrides cannot add to it."""

    everywhere: tuple[str, ...] = ()
    in_docker: tuple[str, ...] = ()
    """Harmless to processes, which ignore it or have it anyway."""
    users: tuple[tuple[str, str], ...] = ()
    """(container, user). A process's user is an account of the machine, and may own a node's files."""

    def __bool__(self) -> bool:
        return bool(self.everywhere or self.in_docker or self.users)


def hazards_of(
    definition: TaskDefinition,
    tenant: str = "",
    tenants: Iterable[str] = (),
    files: ProjectFiles | None = None,
) -> Hazards:
    """``tenant``: the team of a confined task, which gets only its own volumes, networks, logs and builds.

    ``tenants``: the other teams, whose names may begin with that one's.
    ``files``: those that travel with the task. A confined agent mounts its own copy in place of their paths.
    """
    containers = definition.container_definitions
    volumes = _as_copied(definition, files) if files and not tenant else definition.volumes
    return Hazards(
        everywhere=(
            *(f"{what} (container {c.name})" for c in containers for what in _privileges(c, definition)),
            *(f"{what} (volume {_quoted(v.name)})" for v in volumes for what in _host_paths(v)),
            *_namespaces(definition),
            *(_foreign(definition, tenant, (tenant, *tenants)) if tenant else ()),
        ),
        in_docker=tuple(_in_docker(definition)),
        users=tuple((container.name, container.user) for container in containers if container.user),
    )


def _as_copied(definition: TaskDefinition, files: ProjectFiles) -> Iterator[Volume]:
    """Whoever could write to one copy could put a link there, which the engine would follow for the next."""
    copied = {
        volume.name for volume in definition.volumes if volume.host and volume.host.source_path in files.sent
    }
    mounts = (mount for container in definition.container_definitions for mount in container.mount_points)
    is_safe = needs_container(definition) and all(
        mount.read_only for mount in mounts if mount.source_volume in copied
    )
    for volume in definition.volumes:
        is_copy = is_safe and volume.host and volume.host.source_path in files.sent
        yield replace(volume, host=None) if is_copy else volume


def tenant_refusal(definition: TaskDefinition, team: str, tenants: Iterable[str] = ()) -> str | None:
    """Return what no agent allows in a team's confined task; None if some may.

    A definition with images is judged as Docker would run it, and one without as processes.
    """
    runtime = DOCKER if all(each.image for each in definition.container_definitions) else PROCESS
    return next(
        iter(Confinement(runtime, is_of_task=True).refused(hazards_of(definition, team, tenants))), None
    )


def owner_of(name: str, teams: Iterable[str], separators: str = "-/:") -> str:
    """Return the team that a name is, or begins with before a separator; the longest if several fit."""
    fitting = (it for it in teams if name.startswith(it) and name[len(it) :][:1] in ("", *separators))
    return max(fitting, key=len, default="")


def _foreign(definition: TaskDefinition, team: str, teams: tuple[str, ...]) -> Iterator[str]:
    def why(name: str, owner: str, patterns: str) -> str:
        if owner not in ("", team) and name.startswith(team):
            return f"whose name is one of team {owner}"
        return f"which is not named {patterns}"

    for volume in definition.volumes:
        docker = volume.docker_volume_configuration
        names = [("shared volume", volume.name)] if docker and docker.scope == "shared" else []
        names += [("file system", volume.file_system.id)] if volume.file_system else []
        for kind, name in names:
            if (owner := owner_of(name, teams, "-_")) != team:  # Compose names them PROJECT_VOLUME
                yield f"{kind} {_quoted(name)}, {why(name, owner, f'{team}, {team}-* or {team}_*')}"
    for network in sorted(definition.networks):
        if (owner := owner_of(network, teams, "-_")) != team:
            yield f"network {_quoted(network)}, {why(network, owner, f'{team}, {team}-* or {team}_*')}"
    for group in filter(None, map(group_of, definition.container_definitions)):
        if owner_of(without_prefix(group, team), teams) != team:
            yield f"log group {_quoted(group)}, which is not named {team}, {team}-* or /ecs/{team}-*"
    for container in definition.container_definitions:
        repository = re.split("[:@]", container.image)[0]
        if repository == "sha256":  # the engine would look for it among all teams' images
            yield f"an image's id in place of its name (container {container.name})"
        elif repository.startswith(BUILT) and repository != repository_of(definition.family):
            family, is_rewritten, _ = repository.removeprefix(BUILT).partition(".")
            prefixes = {other: plain_name(other) if is_rewritten else other for other in teams}
            owner = owner_of(family, prefixes.values(), "-")
            if [other for other in prefixes if prefixes[other] == owner] != [team]:
                yield f"the image that was built for {_quoted(family)}, {why(family, owner, f'{team}-*')}"


def _privileges(container: ContainerDefinition, definition: TaskDefinition) -> Iterator[str]:
    if container.privileged:
        yield "privileged"
    if container.options.has_privileged_hook:
        yield "a privileged hook"
    for option in container.docker_security_options:
        # A copy of a sandboxed definition has only the mark, which confinement would drop: it must not start.
        if option not in SECURITY_OPTIONS and (option != MARK or definition.sandbox is None):
            yield f"security option {_quoted(option)}"
    for name, value in container.options.changed().items():
        if name not in OPTIONS and not (name in OPTIONS_IF_POSITIVE and value > 0):
            yield f"option {_quoted(name)}"
    for limit in container.ulimits:
        if limit.name in SCHEDULING_LIMITS:
            yield f"ulimit {limit.name}"
    if (linux := container.linux_parameters) is None:
        return
    for capability in linux.capabilities.add if linux.capabilities else ():
        if capability.upper().removeprefix("CAP_") not in CAPABILITIES:
            yield f"capability {_quoted(capability)}"
    for device in linux.devices:
        yield f"device {_quoted(device.host_path)}"
    for tmpfs in linux.tmpfs:
        for option in tmpfs.mount_options:
            if not _TMPFS_OPTION.fullmatch(option):
                yield f"tmpfs option {_quoted(option)}"


def _host_paths(volume: Volume) -> Iterator[str]:
    if not _VOLUME_NAME.fullmatch(volume.name):  # it becomes part of a path, or the source of a bind
        yield "a name with characters other than letters, digits, '_', '.' and '-'"
    if volume.host is not None and volume.host.source_path:
        yield f"host path {_quoted(volume.host.source_path)}"
    if (docker := volume.docker_volume_configuration) is not None:
        if docker.driver not in ("", "local"):
            yield f"volume driver {_quoted(docker.driver)}"
        if docker.driver_opts:
            yield "driverOpts"


def _namespaces(definition: TaskDefinition) -> Iterator[str]:
    for name, mode in (("pidMode", definition.pid_mode), ("ipcMode", definition.ipc_mode)):
        if mode not in ("", "task", "none"):
            yield f"{name} {_quoted(mode)}"


def _in_docker(definition: TaskDefinition) -> Iterator[str]:
    if definition.network_mode is NetworkMode.HOST:
        yield "networkMode host"
    for volume in definition.volumes:
        # Any task that mounts the file system can replace the directory by a link, which the engine follows.
        if volume.file_system is not None and volume.file_system.root:
            yield f"rootDirectory (volume {_quoted(volume.name)}; use an access point)"
    for container in definition.container_definitions:
        logs = container.log_configuration
        if logs is not None and logs.log_driver not in LOG_DRIVERS:
            yield f"log driver {_quoted(logs.log_driver)} (container {container.name})"
        if container.extra.get("firelensConfiguration"):  # the engine connects to a path that it controls
            yield f"firelensConfiguration (container {container.name})"


def _quoted(text: str) -> str:
    return repr(text[:_QUOTED_MAX])
