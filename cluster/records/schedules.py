"""Records of schedules: their targets and times, and the outcome of each run. PURE."""

from collections.abc import Mapping
from dataclasses import replace
from enum import StrEnum
from operator import attrgetter
from typing import Any

from cluster.codec import Record, empty_map
from cluster.kinds import NAME
from cluster.records.clusters import RUN_COUNT_MAX, QueuedRun
from cluster.records.events import Entry
from cluster.records.jobs import Job
from journal.util.lazy import dataclass

SOURCE = "schedule/"
"""With a schedule's name, the ``source`` of the jobs that it submits."""
STARTING_DEADLINE_S = 3600
SCHEDULES_MAX = 10_000
"""In one cluster."""

_TIMING = attrgetter("expression", "timezone", "start_date", "end_date", "enabled")


class Overlap(StrEnum):
    """What happens when a run is due and the one before it still goes."""

    ALLOW = "ALLOW"
    """Both run."""
    FORBID = "FORBID"
    """The new one is skipped."""
    REPLACE = "REPLACE"
    """The old one is stopped."""


class RunState(StrEnum):
    STARTED = "STARTED"
    """It is in the queue, or runs."""
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    SKIPPED = "SKIPPED"


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleGroup(Record):
    """A namespace of EventBridge Scheduler's."""

    name: str
    token: str = ""
    tags: Mapping[str, str] = empty_map()
    created_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin(Record):
    """How EventBridge Scheduler knows a schedule that was made through it."""

    group: str
    name: str
    token: str = ""
    asked: Mapping[str, Any] = empty_map()
    """Parameters that are shown again as they were sent."""
    modified_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduledMessage(Record):
    """What is sent to a message queue for a run."""

    queue: str
    body: str
    group: str = ""
    attributes: Mapping[str, str] = empty_map()


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule(Record):
    """What people want to run, and when."""

    expression: str
    """``cluster.syntax.schedules`` has what it may say."""
    timezone: str = "UTC"
    run: QueuedRun | None = None
    """What is queued when it is due; of a task definition without a revision the newest is taken then."""
    message: ScheduledMessage | None = None
    job: Job | None = None
    event: Entry | None = None
    """One of these in place of ``run``. Releases without jobs or buses set such a schedule aside."""
    dead_letter: ScheduledMessage | None = None
    """For each run that could not be started, or was missed."""
    overlap: Overlap = Overlap.ALLOW
    starting_deadline: int = STARTING_DEADLINE_S
    """Seconds: a run that could not be started for longer, because nobody was there, is skipped."""
    start_date: float | None = None
    end_date: float | None = None
    enabled: bool = True
    delete_after: bool = False
    """Whether it goes when nothing is due any more."""
    description: str = ""
    created_at: float = 0.0
    changed_at: float = 0.0
    """What was due before then is not this schedule's."""
    origin: Origin | None = None

    @property
    def team(self) -> str:
        """Return who its runs are charged to."""
        return self.run.team if self.run else self.job.team if self.job else ""

    @property
    def tasks(self) -> list[QueuedRun]:
        """Return all that it runs."""
        return [step.run for step in self.job.steps] if self.job else [self.run] if self.run else []

    @property
    def target(self) -> str:
        """Return the task definition, the job, the bus or the queue, for people."""
        if self.event:
            return f"bus {self.event.bus}"
        if self.job:
            return f"job {self.job.name}"
        return self.run.task_definition if self.run else f"queue {self.queues[0]}"

    @property
    def queues(self) -> list[str]:
        return [each.queue for each in (self.message, self.dead_letter) if each]

    def following(self, before: Schedule | None) -> Schedule:
        """Return it as a change of ``before``. Unless its times change, what is due already stays due."""
        if before is None:
            return self
        changed_at = before.changed_at if _TIMING(before) == _TIMING(self) else self.changed_at
        return replace(self, created_at=before.created_at, changed_at=changed_at)

    def problem(self) -> str | None:
        if sum(target is not None for target in (self.run, self.message, self.job, self.event)) != 1:
            return "a schedule has either a run or a message or a job or an event"
        if self.starting_deadline < 0:
            return f"startingDeadline {self.starting_deadline} must not be negative"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleProgress(Record):
    """How far a schedule is. The scheduler's."""

    through: float
    """Everything that was due up to then is decided."""
    open: tuple[str, ...] = ()
    """Data of 0.2.0: runs that it stored in the queue, and that have not ended, as far as is known."""
    open_jobs: tuple[str, ...] = ()
    """The runs that have not ended, as far as is known, and that are jobs."""
    missed: int = 0
    """Runs that were skipped because nobody was there, ever."""
    future_change: tuple[float, ...] = ()
    """A ``changedAt`` of the schedule that a wrong clock put in the future, and the time used instead."""
    ran_early: tuple[float, ...] = ()
    """Due times after ``through`` whose runs took place while a clock was ahead. They are not repeated."""

    @property
    def active(self) -> list[str]:
        """Return all runs that have not ended, oldest first."""
        return sorted({*self.open, *self.open_jobs})

    def problem(self) -> str | None:
        return None if all(map(NAME.fullmatch, self.active)) else "open: expected names of runs"


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduledRun(Record):
    """One time at which a schedule was due, and what became of it."""

    due_at: float
    state: RunState
    job: str = ""
    queued: str = ""
    """The id of its job, or else (data of 0.2.0) the name under which it was stored in the queue."""
    count: int = 0
    decided_at: float = 0.0
    ended_at: float | None = None
    reason: str = ""
    cancelled: bool = False
    """Whether it FAILED because its job was cancelled."""

    def problem(self) -> str | None:
        return None if self.count <= RUN_COUNT_MAX else f"count {self.count} is over {RUN_COUNT_MAX}"
