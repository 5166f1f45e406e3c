"""Records of Mesos frameworks, their tasks and executors, and the messages between them. PURE.

A resource offer is a ``cluster.records.shares.Hold``. Mesos's own messages are kept as JSON text: they are
passed on whole, also the fields that Synod does not know.
"""

from collections.abc import Mapping

from cluster.codec import Record, empty_map
from cluster.kinds import NAME
from journal.util.lazy import dataclass

FRAMEWORK = "framework/"
"""Before a framework's id, as the claimant of a resource offer."""
FRAMEWORK_GROUP = "framework:"
"""Before a framework's name, as the group of its tasks."""
UNHEALTHY = "Task failed its health check"
"""As the reason for a stop, it makes the task's last update say so: never change it."""
EXECUTORS = "synod.mesos-executors"
"""The attribute of an instance whose agent serves the executor API."""
DISK = "synod.disk"
"""The attribute that gives the size of the disk under an agent's sandboxes, in MiB."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Framework(Record):
    """Written when it subscribes. The scheduler notes its absence, removes it, and deletes it at last."""

    name: str
    info: str
    """Its ``FrameworkInfo``, with its id."""
    role: str = "*"
    team: str = ""
    """Who its offers and tasks are charged to; empty: the operator."""
    confined: bool = False
    """Whether a tenant runs it: see ``cluster.containers.confinement``."""
    owner: str = ""
    """The user who registered it."""
    wants_gpus: bool = False
    failover_timeout_s: float = 0.0
    registered_at: float = 0.0
    disconnected_at: float | None = None
    """Since when it has no ``Subscription``."""
    spared_until: float | None = None
    """It lost its master, so it is not removed before then, whatever its failover timeout."""
    removed_at: float | None = None
    """It was torn down, or stayed away too long: its tasks are stopped, and it cannot subscribe again."""

    def problem(self) -> str | None:
        if self.team and not NAME.fullmatch(self.team):
            return f"team {self.team[:100]!r} is not a name"
        return "failoverTimeoutS must not be negative" if self.failover_timeout_s < 0 else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscription(Record):
    """A framework is connected. Bound to the lease of the process that serves its stream."""

    stream: str
    """Its ``Mesos-Stream-Id``."""
    suppressed: bool = False
    """It wants no offers until it revives them."""
    subscribed_at: float = 0.0
    revived_at: float = 0.0
    is_slow: bool = False
    """It has lost tasks by accepting an offer that had gone. So it is given more time to answer."""
    lease: int = 0
    """Its own. Any process that changes the record, or leaves a ``Notice``, binds that to it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice(Record):
    """Replies to a call that reached another process than the one that serves the framework's stream."""

    events: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class OfferFilter(Record):
    """A framework has declined room on an instance, and is not offered the same or less there for a time."""

    refused_until: float
    amounts: Mapping[str, int] = empty_map()
    """With the keys of ``Claim.numbers``."""
    rescinded: bool = False
    """It did not decline: the offer was taken back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaunchedTask(Record):
    """A framework's task, from its launch until the framework has acknowledged its end.

    The updates that are due follow from this, the task's own records, and its ``ExecutorEvent``s.
    """

    task_id: str
    """The framework's name for it."""
    instance: str
    task: str
    executor_id: str = ""
    """Of its custom executor."""
    acknowledged: str = ""
    """The state of the latest update that was acknowledged, such as ``TASK_RUNNING``."""
    healthy: bool | None = None
    """As the framework last acknowledged it."""
    updates: int = 0
    """How many it has acknowledged."""
    listed: str = ""
    """The labels and the discovery information of its ``TaskInfo``, for tools."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaunchedExecutor(Record):
    """The one task that is this executor on this instance, until the framework has been told of its end."""

    executor_id: str
    instance: str
    task: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch(Record):
    """What a framework said when it launched a task or an executor.

    It is deleted with the ``LaunchedTask`` or ``LaunchedExecutor``. Until then the task is not forgotten.
    """

    info: str
    """The ``TaskInfo`` or ``ExecutorInfo``."""
    framework_info: str = ""
    """For an executor."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecutorEvent(Record):
    """An executor's update of a task, until it is acknowledged; or its message, until it is passed on.

    Its key has the task that it is about (for a message, the executor's), and a number that sorts by age.
    """

    status: str = ""
    """The ``TaskStatus``. A terminal one is written before the task is reported STOPPED, and only one."""
    data: str = ""
    """Of a message, in Base64."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FrameworkMessage(Record):
    """A message for the executor whose task is in the key, until its agent has taken it."""

    data: str = ""
    """In Base64."""
