"""The agent's startup options and their validation."""

import os
import re
from collections.abc import Mapping
from dataclasses import field
from enum import StrEnum
from pathlib import Path

from agent.decide import paths
from agent.decide.private_ports import PRIVATE, PUBLIC
from agent.decide.reserve import ReserveFor
from agent.decide.subnets import AUTO, parse_subnet
from agent.decide.view import KEEP_STOPPED_S_DEFAULT
from agent.decide.volumes import Unfit
from agent.dns.listening import parse_server
from agent.docker import Pull
from agent.docker.api import SOCKET_DEFAULT
from agent.docker.images import ImageLimits
from agent.host import job_directories
from agent.host.cgroups import PARENT_DEFAULT
from agent.process.spec import (
    LOG_BUFFER_BYTES_DEFAULT,
    LOG_BYTES_MAX_DEFAULT,
    LOG_FILES_MAX_DEFAULT,
    unprivileged_user,
)
from agent.serve.introspection import OFF, Names
from cluster.containers.confinement import CONFINED, Confinement
from cluster.keys import DEFAULT_CLUSTER, check_name
from cluster.measure.history import INTERVAL_S
from cluster.records.instances import NOT_NAMED
from journal.fleet import TTL_S_DEFAULT
from journal.program.exposure import named_peer_port
from journal.program.skeleton import ProgramOptions
from journal.security.access import Access, find_access
from journal.util.lazy import dataclass
lazy from journal.program.node_tls import find_identity

_CGROUP = re.compile(r"[A-Za-z0-9_.-]+(/[A-Za-z0-9_.-]+)*")


class RuntimeKind(StrEnum):
    """What runs containers."""

    PROCESS = "process"
    DOCKER = "docker"
    PROCESS_DOCKER = "process,docker"
    DOCKER_PROCESS = "docker,process"

    @property
    def each(self) -> tuple[str, ...]:
        """Return its runtimes, the preferred one first."""
        return tuple(self.split(","))


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentOptions(ProgramOptions):
    """What an agent is started with. ``validate`` checks it."""

    folder: Path
    cluster: str = DEFAULT_CLUSTER
    cpu: int | None = None
    """CPU units to offer: 1024 a core. None: all that the machine has."""
    memory: int | None = None
    """MiB to offer. None: all that the machine has."""
    reserve_for: ReserveFor | None = None
    """Offer less than all by default, and keep tasks from taking more memory than is offered."""
    resources: Mapping[str, int] = field(default_factory=dict)
    """Further resources to offer, by name."""
    reserved_ports: tuple[int, ...] = ()
    """TCP ports that no task gets."""
    attributes: Mapping[str, str] = field(default_factory=dict)
    file_systems: Mapping[str, str] = field(default_factory=dict)
    """Shared file systems that volumes name, by id: the folders where they are on this machine."""
    lease_ttl_s: float = TTL_S_DEFAULT
    """How long after its last word an agent counts as connected."""
    keep_stopped_s: float = KEEP_STOPPED_S_DEFAULT
    """How long stopped tasks and their logs are kept."""
    keep_logs_days: int | None = None
    kept_logs_bytes_max: int | None = None
    """For both, see ``agent.logs.retention.Limits``."""
    log_bytes_max: int = LOG_BYTES_MAX_DEFAULT
    log_files_max: int = LOG_FILES_MAX_DEFAULT
    """Without ``awslogs``, a log is kept in this many files of this size, unless its definition sets them."""
    log_buffer_bytes_max: int = LOG_BUFFER_BYTES_DEFAULT
    """How much of a container's ``awslogs`` output can wait for the agent to collect it."""
    job_directory_bytes_max: int = job_directories.DIRECTORY_BYTES_MAX_DEFAULT
    """Of the files in a task's ``SYNOD_OUTPUT``, and of those in its ``SYNOD_CHECKPOINT``."""
    kept_job_bytes_max: int = job_directories.KEPT_BYTES_MAX_DEFAULT
    """What saved outputs and checkpoints may take on this machine together."""
    job_data_wait_s: float = job_directories.WAIT_S_DEFAULT
    """How long an agent that has an input or a checkpoint may be unreachable before that counts as lost."""
    runtime: RuntimeKind = RuntimeKind.PROCESS
    ignore_images: bool | None = None
    """Run tasks with an image as processes, if those come first. None: ``agent.decide.ignored_images``."""
    confine: bool = False
    """Run only tasks that cannot take this machine over: ``cluster.containers.confinement``."""
    confines_by_default: bool = False
    """Nobody has chosen: ``agent.features.defaults`` sets ``confine``."""
    allowed_users: tuple[str, ...] = ()
    """Values of ``user`` that confined processes may have, besides nobody."""
    docker_socket: Path = SOCKET_DEFAULT
    pull: Pull = Pull.DEFAULT
    images: ImageLimits = field(default_factory=ImageLimits)
    """When images that the agent pulled are removed."""
    cgroup_parent: str = PARENT_DEFAULT
    """Control group above those of this machine's tasks; "": none are made, and nothing is limited."""
    introspection: str = OFF
    """``host:port`` of the introspection endpoint, or ``off``."""
    names: Names = field(default_factory=Names)
    task_subnet: str = ""
    """Addresses for tasks in the network mode awsvpc, such as ``10.5.1.0/24``, which all machines reach. "":
    any, for this one alone. ``off``: they are in its own network (or the Docker engine's). ``auto``: a
    free one that all machines reach."""
    wireguard: str = ""
    """When to use it: ``auto`` (where direct routes to other machines' tasks fail), ``always``, ``off``.
    "": nobody has chosen, so it is ``auto``."""
    dynamic_ports: str = ""
    """Who reaches tasks' dynamic host ports and own addresses: the cluster (``private``) or everybody
    (``public``). "": see ``agent.features.defaults``."""
    dns: str = OFF
    """Where the DNS server listens, ``[address:]port``, or ``off``."""
    dns_upstreams: tuple[str, ...] = ()
    """Whom it asks for other names, ``address[:port]``. Empty: those of ``/etc/resolv.conf``."""
    logs_listen: str = ""
    """Where what tasks wrote is served to the cluster, ``host:port``, or ``off``; "": any port, where the
    journal reaches this machine."""
    sample_every_s: int = INTERVAL_S

    def access(self) -> Access | None:
        """Without ``identity`` it is ``folder/identity``, if that exists."""
        return find_access(find_identity(self.identity, self.folder), self.tls)

    def listeners(self) -> dict[str, str]:
        listeners = ProgramOptions.listeners(self)
        listeners |= named_peer_port("--introspection", self.introspection, ())
        return listeners | named_peer_port("--logs", self.logs_listen, self.endpoints)

    def state_file(self) -> Path:
        return self.folder / "agent.json"

    def validate(self) -> None:
        """Raise ``ValueError`` that names the option that is wrong."""
        ProgramOptions.validate(self)
        check_name(self.cluster, "cluster")
        for name in (
            "cpu",
            "memory",
            "lease_ttl_s",
            "log_bytes_max",
            "log_files_max",
            "log_buffer_bytes_max",
            "job_directory_bytes_max",
            "kept_job_bytes_max",
        ):
            value = getattr(self, name)
            if value is not None and value <= 0:
                raise ValueError(f"{name} must be positive, not {value}")
        for name in ("keep_stopped_s", "keep_logs_days", "kept_logs_bytes_max", "job_data_wait_s"):
            if (getattr(self, name) or 0) < 0:
                raise ValueError(f"{name} must not be negative, but is {getattr(self, name)}")
        if self.cgroup_parent and not _CGROUP.fullmatch(self.cgroup_parent):
            raise ValueError(
                f"cgroup_parent {self.cgroup_parent!r} is not a path of letters, digits, '-', '_', '.'"
            )
        for name in self.resources:
            if name in NOT_NAMED:
                raise ValueError(f"resource {name} is offered by its own option")
        for name in self.attributes:
            if not name:
                raise ValueError("an attribute needs a name")
            if name.startswith(CONFINED):
                raise ValueError(f"attribute {name} is set by --confine")
        self._validate_confinement()
        if self.task_subnet not in ("", OFF, AUTO):
            try:
                parse_subnet(self.task_subnet)
            except ValueError as error:
                raise ValueError(f"task_subnet: {error}") from None
        if self.dynamic_ports not in ("", PRIVATE, PUBLIC):
            raise ValueError(f"dynamic_ports: expected {PRIVATE} or {PUBLIC}, got {self.dynamic_ports!r}")
        if self.wireguard not in ("", *paths.MODES):
            raise ValueError(f"wireguard: expected one of {', '.join(paths.MODES)}, got {self.wireguard!r}")
        if self.wireguard == paths.ALWAYS and self.task_subnet in ("", OFF):
            raise ValueError(
                "--wireguard always needs a --task-subnet that other machines reach, such as auto"
            )
        if self.dns_upstreams and self.dns == OFF:
            raise ValueError("dns_upstreams cannot be used while dns is off")
        for name, texts in (("dns", {self.dns} - {OFF}), ("dns_upstreams", self.dns_upstreams)):
            for text in texts:
                try:
                    parse_server(text)
                except ValueError as error:
                    raise ValueError(f"{name}: {error}") from None
        for name, folder in self.file_systems.items():
            if not folder.startswith("/"):
                raise ValueError(f"directory {folder!r} of file system {name} must be an absolute path")

    def _validate_confinement(self) -> None:
        confines_processes = self.confine and RuntimeKind.PROCESS in self.runtime.each
        if confines_processes and os.geteuid() != 0:
            raise ValueError(
                "--confine runs processes as other users, which requires root: run the agent as root, or with"
                " --runtime docker, or with --no-confine on a machine without a node or an API"
            )
        if self.allowed_users and not (confines_processes or self.confines_by_default):
            raise ValueError("--allow-user applies only to --confine with --runtime process")
        for user in self.allowed_users:
            try:
                if user.split() != [user]:
                    raise Unfit("expected USER or USER:GROUP")
                unprivileged_user(user)
            except Unfit as error:
                raise ValueError(f"--allow-user {user!r}: {error}") from None

    @property
    def shared_jobs(self) -> str | None:
        """Return the mount point of the shared file system for jobs' outputs and checkpoints."""
        return self.file_systems.get(job_directories.SHARED_VOLUME)

    @property
    def task_file_systems(self) -> dict[str, str]:
        """Return those that tasks may use. That of jobs has every team's data."""
        return {name: at for name, at in self.file_systems.items() if name != job_directories.SHARED_VOLUME}

    @property
    def confinement(self) -> Confinement | None:
        return Confinement(str(self.runtime), frozenset(self.allowed_users)) if self.confine else None
