"""The agent's data model of a task and its containers. PURE."""

import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import field
from enum import StrEnum

from cluster.containers.runtimes import PROCESS
from cluster.records import (
    ContainerDefinition,
    HealthStatus,
    NetworkBinding,
    NetworkInterface,
    Task,
    TaskDefinition,
)
from cluster.records.tasks import is_machine_end
from cluster.secrets.task_keys import task_role
from journal.types import Revision
from journal.util.lazy import dataclass

PID_DIGITS_MAX = 10
PREPARATION = "prepare:"
"""Before a service's name, the id of a task that is only prepared for. It has no directory."""

STOPPED_BEFORE_START = "CannotStartContainerError: the task was stopped before this container started"


class Phase(StrEnum):
    """What the runtime has of a container."""

    CREATED = "CREATED"
    """It was never started (or, after an end, not started again yet)."""
    STARTING = "STARTING"
    """It is being started, or cannot be looked at: something of it may run."""
    RUNNING = "RUNNING"
    STOPPED = "STOPPED"
    """Nothing of it is left, and only a restart policy makes it start again."""
    REVIVED = "REVIVED"
    """It had stopped, and somebody started it again (``docker restart``): for its task it has ended, and it
    is to stop with it. What is known of it is how it ended the first time."""


LEFT = (Phase.STARTING, Phase.RUNNING, Phase.REVIVED)
"""Something may be there that needs the task's claim."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerState:
    """One container as the runtime sees it."""

    phase: Phase = Phase.CREATED
    attempt: int = 0
    """How often it was started again: the phase is that of this attempt."""
    exit_code: int | None = None
    """128 + the signal's number where a signal ended it. None: unknown, or never started."""
    reason: str | None = None
    """``Name: message`` where something other than its own end stopped it."""
    failed_to_start: bool = False
    runtime_id: str | None = None
    health: HealthStatus | None = None
    """None: it has no health check."""
    network_bindings: tuple[NetworkBinding, ...] = ()
    network_interfaces: tuple[NetworkInterface, ...] = ()
    addresses: tuple[str, ...] = field(default=(), compare=False)
    """In the engine's networks. Only the task itself and the members of its networks are told of them."""
    image_digest: str = ""
    started_at: float | None = None
    stopped_at: float | None = None
    pull_started_at: float | None = None
    pull_stopped_at: float | None = None
    """Seconds since the epoch."""
    used: tuple[float, int] | None = field(default=None, compare=False)
    """Of a process that has ended: its CPU seconds, and the most bytes that it or one descendant had."""

    @property
    def pid(self) -> int:
        """Return 0 unless it is a process: Docker's ids are much longer."""
        name = self.runtime_id or ""
        return int(name) if name.isdecimal() and len(name) <= PID_DIGITS_MAX else 0


@dataclass(frozen=True, slots=True)
class Given:
    """What a task's containers are given besides its definition. It is only ever in memory."""

    texts: Mapping[str, str] = field(default_factory=dict, repr=False)
    """Secrets by their ``valueFrom``, and environment files by their ``value``."""
    problem: str = ""
    """Why the task cannot have what it refers to, so that it ends."""
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    """By which its containers fetch the keys of its role."""
    sdk_settings: Mapping[str, str] = field(default_factory=dict)
    """Variables that give way to a container's own (``agent.decide.sdk``)."""
    account: str = ""
    """Of the queues that those settings lead to."""
    lacks_keys: bool = False
    """Whether its role gave it none, in a cluster where roles do."""

    def hidden_in(self, text: str) -> str:
        """Return an error's text without any secret that it quotes: reasons are for everybody to read."""
        for secret in sorted(filter(None, map(str.strip, self.texts.values())), key=len, reverse=True):
            text = text.replace(secret, "***").replace(json.dumps(secret)[1:-1], "***")
        return text


NOTHING_GIVEN = Given()


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalTask:
    """A task as it was written down in the agent's folder."""

    id: str
    task: Task
    revision: Revision
    """Where the task's record stood in the journal."""
    definition: TaskDefinition
    runtime: str = field(default="", compare=False)
    """Chosen when it is recorded, for life: ``cluster.containers.runtimes``. "": whichever its agent has."""
    boot: str = field(default="", compare=False)
    """The boot of the machine in which it runs (``agent.decide.machine_end``). "": not known."""
    given: Given = field(default=NOTHING_GIVEN, compare=False, repr=False)
    """Never written down: there when a container is started."""
    reserved: Callable[[], frozenset[int]] = field(default=frozenset, compare=False, repr=False)
    """Returns the host ports that it must not be given. Asked when they are picked: a pull takes minutes."""
    is_withdrawn: Callable[[], Awaitable[bool]] | None = field(default=None, compare=False, repr=False)
    """Asked last before a start: the task may have been given up during a pull, or while a disk hung."""
    containers: tuple[ContainerDefinition, ...] = field(init=False, compare=False, repr=False)
    """As they run: overrides applied."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "containers", self.definition.containers(self.task.overrides))

    def container(self, name: str) -> ContainerDefinition:
        return next(container for container in self.containers if container.name == name)

    @property
    def main(self) -> ContainerDefinition:
        """Return the container that does a job's work: the first essential one."""
        return next((each for each in self.containers if each.essential), self.containers[0])

    @property
    def is_process(self) -> bool:
        return self.runtime == PROCESS

    @property
    def is_preparation(self) -> bool:
        return self.id.startswith(PREPARATION)

    @property
    def is_lost(self) -> bool:
        """Say whether it was written down as lost with its machine."""
        return is_machine_end(self.task.stop_code, self.task.stopped_reason)

    @property
    def executor(self) -> str:
        """Return the task that runs this one inside itself (``agent.executors``); "": it has processes."""
        return self.task.framework.executor if self.task.framework is not None else ""

    @property
    def has_directories(self) -> bool:
        return self.task.job is not None and self.task.job.directories

    @property
    def needs_data(self) -> bool:
        """Say whether it has inputs, or may have a checkpoint."""
        job = self.task.job
        return (
            job is not None and job.directories and bool(job.attempt > 1 or job.inputs or job.paired_inputs)
        )

    @property
    def role(self) -> str:
        return task_role(self.task, self.definition)

    @property
    def files(self) -> list[str]:
        """Return the ARNs of what it wants from buckets: environment files, a log router's configuration."""
        found = {file.value for container in self.containers for file in container.environment_files}
        for container in self.containers:
            options = (container.extra.get("firelensConfiguration") or {}).get("options") or {}
            if options.get("config-file-type") == "s3" and options.get("config-file-value"):
                found.add(options["config-file-value"])
        return sorted(found)


@dataclass(frozen=True, slots=True)
class Signalled:
    """When this agent process sent which signal to a container (monotonic)."""

    terminated_at: float
    killed_at: float | None = None
