"""The actions that ``agent.decide.reconcile`` asks an agent to perform. PURE."""

from agent.decide.model import LocalTask
from cluster.records import Task, TaskStatus
from cluster.state import At
from journal.types import Revision
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class Drain:
    """Run the container's drain step, unless that is under way."""

    task: str
    container: str


@dataclass(frozen=True, slots=True)
class Terminate:
    """SIGTERM to the container."""

    task: str
    container: str


@dataclass(frozen=True, slots=True)
class Kill:
    """SIGKILL to the container."""

    task: str
    container: str


@dataclass(frozen=True, slots=True)
class Report:
    """Offer ``status`` in place of ``before``."""

    task: str
    desired: At[Task]
    status: TaskStatus
    before: At[TaskStatus] | None
    unreadable_at: int = 0
    """The revision of a status that is there though ``before`` is None."""


@dataclass(frozen=True, slots=True)
class WriteDown:
    """Write the task into the folder, durably."""

    local: LocalTask


@dataclass(frozen=True, slots=True)
class FetchDefinition:
    """Read a task definition from the journal."""

    name: str
    at_least: Revision


@dataclass(frozen=True, slots=True)
class FetchSecrets:
    """Get the secrets and environment files that a task refers to, and a job's inputs and checkpoint."""

    local: LocalTask


@dataclass(frozen=True, slots=True)
class Confirm:
    """Ask the journal by a consistent read whether it has this task."""

    task: str


@dataclass(frozen=True, slots=True)
class Inspect:
    """Ask the runtime about a task's containers: now, or after a while and in order to confirm the task."""

    local: LocalTask
    confirm_in_s: float | None = None


@dataclass(frozen=True, slots=True)
class Start:
    """Start a container. Each attempt starts once at most, however often this is asked for."""

    local: LocalTask
    container: str
    attempt: int = 0

    @property
    def task(self) -> str:
        return self.local.id


@dataclass(frozen=True, slots=True)
class ForgetRecords:
    """Delete a task from the journal that stopped long ago, or one without a report that is handed back."""

    task: str
    desired: At[Task]
    reported: At[TaskStatus] | None


@dataclass(frozen=True, slots=True)
class ForgetFolder:
    """Delete the task's folder, logs and all."""

    task: str


Action = (
    Drain
    | Terminate
    | Kill
    | Report
    | WriteDown
    | FetchDefinition
    | FetchSecrets
    | Confirm
    | Inspect
    | Start
    | ForgetRecords
    | ForgetFolder
)
"""They are performed in this order."""
