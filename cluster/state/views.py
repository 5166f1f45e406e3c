"""Views that ``ClusterState`` returns: related records, joined, with the revisions that wrote them. PURE."""

from collections.abc import Mapping
from dataclasses import field
from enum import StrEnum

from sortedcontainers import SortedDict

from cluster.codec import Record
from cluster.records import (
    Alive,
    Away,
    Capacity,
    ContainerInstance,
    DesiredStatus,
    InstanceSettings,
    InstanceStatus,
    LastStatus,
    Rollout,
    Schedule,
    ScheduledRun,
    ScheduleProgress,
    Service,
    Task,
    TaskStatus,
)
from cluster.records.tasks import is_machine_end
from journal.types import Revision
from journal.util.lazy import dataclass


class Phase(StrEnum):
    """Where a task is in its life: what is observed of it and what is desired, in one word."""

    PENDING = "PENDING"
    RUNNING = "RUNNING"
    STOPPING = "STOPPING"
    """It is to stop, and was not reported STOPPED yet."""
    STOPPED = "STOPPED"


@dataclass(frozen=True, slots=True)
class At[R: Record]:
    """A record, and the revision that wrote it."""

    record: R
    revision: Revision


@dataclass(slots=True)
class Counts:
    """How many tasks are in each phase; STOPPED ones are not counted. Only ``ClusterState`` changes it."""

    running: int = 0
    pending: int = 0
    stopping: int = 0

    @property
    def live(self) -> int:
        return self.running + self.pending + self.stopping

    def count(self, phase: Phase, by: int) -> None:
        match phase:
            case Phase.RUNNING:
                self.running += by
            case Phase.PENDING:
                self.pending += by
            case Phase.STOPPING:
                self.stopping += by


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceView:
    """All that the journal has of one container instance."""

    cluster: str
    id: str
    registration: At[ContainerInstance] | None = None
    settings: At[InstanceSettings] | None = None
    capacity: At[Capacity] | None = None
    alive: At[Alive] | None = None
    away: At[Away] | None = None
    attributes: Mapping[str, str] = field(default_factory=dict)
    """By name, the operators' over the agent's; "" where one has no value."""

    @property
    def status(self) -> InstanceStatus | None:
        return self.registration.record.status if self.registration else None

    @property
    def record(self) -> ContainerInstance:
        """Return the registration. Only for views that ``ClusterState`` hands out: they have one."""
        assert self.registration is not None, f"container instance {self.id} has no registration"
        return self.registration.record

    @property
    def connected(self) -> bool:
        return self.alive is not None

    @property
    def away_since(self) -> float | None:
        """Return since when its agent is away; None where it is not, or nobody has taken note yet."""
        return self.away.record.since if self.away and not self.connected else None


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskView:
    """All that the journal has of one task."""

    cluster: str
    instance: str
    id: str
    desired: At[Task] | None = None
    observed: At[TaskStatus] | None = None

    @property
    def task(self) -> Task:
        """Return the desired record. Only for views that ``ClusterState`` hands out: they have one."""
        assert self.desired is not None, f"task {self.id} has a status and no record"
        return self.desired.record

    @property
    def status(self) -> TaskStatus | None:
        return self.observed.record if self.observed else None

    @property
    def last_status(self) -> LastStatus:
        return self.observed.record.last_status if self.observed else LastStatus.PENDING

    @property
    def stopped(self) -> bool:
        return self.last_status is LastStatus.STOPPED

    @property
    def desired_status(self) -> DesiredStatus:
        """Return what ECS shows: of a task that has stopped, whoever wanted that, STOPPED."""
        return DesiredStatus.STOPPED if self.stopped else self.task.desired_status

    @property
    def stopping_at(self) -> float | None:
        """Return when it was asked to stop, or its agent began to stop it; None: neither."""
        asked_at = self.task.stopping_at
        return self.observed.record.stopping_at if asked_at is None and self.observed else asked_at

    @property
    def is_to_stop(self) -> bool:
        """Say whether its end is, or was, not its own doing."""
        return self.task.desired_status is DesiredStatus.STOPPED or self.stopping_at is not None

    @property
    def is_unseen(self) -> bool:
        """Say whether its agent has reported that it cannot inspect it, as without its Docker engine."""
        return (
            self.observed is not None and self.observed.record.unseen_since is not None and not self.stopped
        )

    def is_watched_by(self, instance: InstanceView | None) -> bool:
        """Say whether its status is current: the agent of its instance is connected, and can see it."""
        return instance is not None and instance.connected and not self.is_unseen

    @property
    def is_lost_with_machine(self) -> bool:
        """Say whether it stops, or has stopped, because its machine was shut down or restarted."""
        status = self.status
        return status is not None and is_machine_end(status.stop_code, status.stopped_reason)

    @property
    def phase(self) -> Phase:
        last = self.last_status
        if last is LastStatus.STOPPED:
            return Phase.STOPPED
        if self.is_to_stop:
            return Phase.STOPPING
        return Phase.RUNNING if last is LastStatus.RUNNING else Phase.PENDING


@dataclass(slots=True, kw_only=True)
class ScheduleView:
    """All that the journal has of one schedule. It goes with the state."""

    cluster: str
    name: str
    desired: At[Schedule] | None = None
    progress: At[ScheduleProgress] | None = None
    runs: SortedDict = field(default_factory=SortedDict)
    """{name: At[ScheduledRun]}, oldest first."""

    @property
    def schedule(self) -> Schedule:
        """Return its record. Only for views that ``ClusterState`` hands out: they have one."""
        assert self.desired is not None, f"schedule {self.name} has no record"
        return self.desired.record

    def open_runs(self) -> list[ScheduledRun]:
        """Return the runs whose end has not been recorded, oldest first."""
        names = self.progress.record.active if self.progress else ()
        return [self.runs[name].record for name in names if name in self.runs]


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceView:
    """All that the journal has of one service, but for its tasks."""

    cluster: str
    name: str
    desired: At[Service] | None = None
    progress: At[Rollout] | None = None

    @property
    def service(self) -> Service:
        """Return the service's record. Only for views that ``ClusterState`` hands out: they have one."""
        assert self.desired is not None, f"service {self.name} has no record"
        return self.desired.record

    @property
    def rollout(self) -> Rollout:
        """Return how far it is; an empty one where nothing was written yet."""
        return self.progress.record if self.progress else Rollout()
