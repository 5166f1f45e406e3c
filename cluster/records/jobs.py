"""Records of jobs: the user's specification (``Job``), and the scheduler's progress (all others). PURE.

A job is a graph of steps, a step is an array of tasks, and an attempt is one run of one task. Tasks that have
not begun have no record: they are the indexes that are missing from ``StepProgress.begun``.
"""

import base64
import heapq
import weakref
import zlib
from collections.abc import Mapping
from enum import StrEnum
from functools import lru_cache
from graphlib import CycleError, TopologicalSorter
from typing import Any, Self

import msgpack

from cluster.codec import Record, RecordInvalid, empty_map
from cluster.keys import PRIORITY_MAX
from cluster.kinds import NAME
from cluster.records.bundles import FilesUse, JobFiles
from cluster.records.clusters import QueuedRun
from cluster.records.usage import MONTH, Usage
from cluster.syntax import index_sets, numbers
from journal.util.lazy import dataclass

STEPS_MAX, DEPENDENCIES_MAX = 10_000, 100_000
"""The second is of all steps of a job together."""
PLAIN_STEPS_MAX, PLAIN_DEPENDENCIES_MAX = 1_000, 10_000
"""A larger job stores its steps compressed."""
STEPS_BYTES_MAX = 16 << 20
"""Before they are compressed."""
_INDEXED_FROM_STEPS = 50
_INDEXES: dict[int, dict[str, Step]] = {}
"""By the ``id`` of a job in memory: a record has no room for what is derived from it."""
GANG_TASKS_MAX = 64
GANG_BYTES_MAX = 300_000
"""A gang starts in one offer, and the journal limits the size of an offer."""
ATTEMPTS_MAX = 100
KEEP_S_DEFAULT = 7 * 86_400


class When(StrEnum):
    """What must have become of a step's dependencies for it to run."""

    SUCCESS = "success"
    """All have succeeded."""
    FAILURE = "failure"
    """All have ended, and one has failed, was cancelled, or was skipped because of that."""
    ALWAYS = "always"
    """All have ended."""


class JobState(StrEnum):
    WAITING = "WAITING"
    RUNNING = "RUNNING"
    """A task of it has been placed."""
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    CANCELLED = "CANCELLED"

    @property
    def has_ended(self) -> bool:
        return self not in (JobState.WAITING, JobState.RUNNING)


class Outcome(StrEnum):
    """How an attempt ended. ``FAILED`` and ``TIMED_OUT`` use up the step's ``attempts``."""

    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    TIMED_OUT = "TIMED_OUT"
    CANCELLED = "CANCELLED"
    """With its job, or by somebody who stopped its task. It is not tried again."""
    PREEMPTED = "PREEMPTED"
    LOST = "LOST"
    """Its machine was given up, could not start it, or could not fetch its inputs."""
    ABORTED = "ABORTED"
    """Stopped because another task of its gang did not succeed."""


class Awaited(StrEnum):
    """What a dependency on another job waits for in place of its success."""

    START = "start"
    """A task of it has been placed, or it has ended."""
    END = "end"
    FAILURE = "failure"
    """It has failed or was cancelled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dependency(Record):
    step: str
    """Empty: all of another job."""
    job: str = ""
    """The id of another job of the cluster; empty: the same job."""
    each: bool = False
    """Whether task n waits only for task n of that step."""
    awaits: Awaited | None = None
    """Only for all of another job."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryRule(Record):
    """Decides on a failed attempt that fits all its patterns. A pattern may end in ``*``; "" fits all."""

    retry: bool
    outcome: Outcome | None = None
    exit_code: str = ""
    reason: str = ""
    """Of the container."""
    stopped_reason: str = ""
    """Of the task."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Step(Record):
    name: str
    run: QueuedRun
    """Its tasks: definition (``family:revision``), ``count``, overrides, placement, tags. A ``priority``
    above the job's counts; ``not_after`` cancels the tasks that have not begun by then."""
    after: tuple[Dependency, ...] = ()
    when: When = When.SUCCESS
    attempts: int = 1
    """Of each task, the first included."""
    retry_rules: tuple[RetryRule, ...] = ()
    """The first that fits decides. If none does, a task is retried while it has attempts left."""
    retry_delay_s: float = 1.0
    """Before the second attempt; it doubles with each failure."""
    timeout_s: float | None = None
    """Of each attempt, from its start."""
    grace_s: float | None = None
    """How long a task's machine may be unreachable before it is replaced; None: as the scheduler has it."""
    gang: bool = False
    """Its tasks start together, and succeed or are retried together."""
    sequential: bool = False
    """Task n waits for task n - 1 to succeed."""
    parallel: int = 0
    """The most tasks that run at once; 0: no limit."""
    preemptible: bool = True
    directories: bool = False
    """Whether its tasks get ``SYNOD_CHECKPOINT``, ``SYNOD_OUTPUT`` and ``SYNOD_INPUTS``."""
    variables: Mapping[str, str] = empty_map()
    """Further environment variables, in whose values ``{index}`` and ``{attempt}`` are filled in."""
    values: tuple[str, ...] = ()
    numbers: str = ""
    """Either gives each task a ``SYNOD_TASK_VALUE``. Numbers are written as ``cluster.syntax.numbers``."""
    stop_after_failures: int | None = None
    """Once so many of its tasks have failed, the others are cancelled."""
    max_memory: int | None = None
    """MiB. After a kill for memory the next attempt gets twice as much, up to this."""
    files: FilesUse | None = None
    """How its tasks get the job's files, if that has any."""
    script: str | None = None
    """The name of the file in which its tasks save their script. All else that they write is output."""
    checkpoint_every_s: float | None = None
    """How often a running task's checkpoint is saved. 0: never. None: the default."""
    max_wait_s: float | None = None
    """Once tasks of it have waited for room for this long while none ran, they are cancelled."""
    waits_if_it_fits: bool | None = None
    """Then only the time counts in which no instance could ever take one, as in Batch."""

    @property
    def count(self) -> int:
        return self.run.count

    def value(self, index: int) -> str | None:
        if self.numbers:
            return str(numbers.nth(self.numbers, index))
        return self.values[index] if self.values else None

    def _problem_of_values(self) -> str | None:
        try:
            given = len(self.values) + (numbers.count(self.numbers) if self.numbers else 0)
        except ValueError as error:
            return f"numbers: {error}"
        if self.values and self.numbers:
            return "it has both values and numbers"
        return f"it has {given} values for {self.count} tasks" if given not in (0, self.count) else None

    def problem(self) -> str | None:
        if not NAME.fullmatch(self.name):
            return f"name {self.name[:60]!r} is not 1 to 255 letters, digits, hyphens and underscores"
        if self.count < 1:
            return "count must be at least 1"
        if self.gang and self.count > GANG_TASKS_MAX:
            return f"a gang has at most {GANG_TASKS_MAX} tasks, not {self.count}"
        if self.gang and self.run.overrides and self.count * len(self.run.overrides.pack()) > GANG_BYTES_MAX:
            return f"the overrides of a gang's tasks take at most {GANG_BYTES_MAX} bytes together"
        if self.gang and (self.sequential or self.parallel or any(each.each for each in self.after)):
            return "the tasks of a gang start together, so they cannot wait one by one"
        if not 1 <= self.attempts <= ATTEMPTS_MAX:
            return f"attempts {self.attempts} is outside 1 to {ATTEMPTS_MAX}"
        if self.parallel < 0 or self.retry_delay_s < 0 or (self.grace_s or 0) < 0:
            return "parallel, the retry delay and the grace must not be negative"
        if any(limit is not None and limit <= 0 for limit in (self.timeout_s, self.max_wait_s)):
            return "the timeout and the longest wait must be above 0"
        if (self.checkpoint_every_s or 0) < 0:
            return "checkpointEveryS must not be negative"
        if self.run.group.startswith("service:"):
            return f"group {self.run.group[:60]!r} is a service's"
        if not all(NAME.fullmatch(it.step or it.job) and NAME.fullmatch(it.job or "-") for it in self.after):
            return "after: expected names of steps and ids of jobs"
        if any(other.awaits and other.step for other in self.after):
            return "after: awaits is only for a whole job"
        if any(limit is not None and limit < 1 for limit in (self.stop_after_failures, self.max_memory)):
            return "stopAfterFailures and maxMemory must be at least 1"
        return self._problem_of_values()


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancellation(Record):
    reason: str
    requested_at: float = 0.0
    stops_tasks: bool = True
    """False: tasks that have been placed may finish."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Job(Record):
    """Its key holds its id. Several jobs may have one name."""

    name: str
    steps: tuple[Step, ...]
    team: str = ""
    """Who is charged for it; empty: the operator."""
    owner: str = ""
    """Within a team and a priority, owners take turns."""
    priority: int = 0
    rank: int = 0
    """Among the jobs of one owner and priority, higher goes first. It never preempts."""
    submitted_at: float = 0.0
    source: str = ""
    """What submitted it, if no person did: ``schedule/nightly``."""
    environment: Mapping[str, str] = empty_map()
    """Variables for all its tasks, by which a schedule or a rule says why it has started the job."""
    is_run: bool = False
    """Whether it is a queued run: one step, which commands also show in the form of a ``QueuedRun``."""
    keep_s: float = KEEP_S_DEFAULT
    """How long its records stay after it has ended."""
    cancellation: Cancellation | None = None
    retries: int = 0
    """Raised by one to run again what has not succeeded."""
    retried: Mapping[str, str] = empty_map()
    """By step, the only tasks that the latest retry is for, as ``cluster.syntax.index_sets``."""
    cancelled: Mapping[str, str] = empty_map()
    """The same for the tasks that were cancelled while the rest goes on."""
    held_at: float | None = None
    """While it is held, none of its tasks is started."""
    stop_after_failures: int | None = None
    """Once so many of its tasks have failed, those of all steps that run on success are cancelled."""
    files: JobFiles | None = None
    dialect: Mapping[str, Any] = empty_map()
    """What the protocol that it came by shows again. The scheduler does not read it."""

    @property
    def is_large(self) -> bool:
        dependencies = sum(len(step.after) for step in self.steps)
        return len(self.steps) > PLAIN_STEPS_MAX or dependencies > PLAIN_DEPENDENCIES_MAX

    def to_map(self) -> dict[str, Any]:
        fields = Record.to_map(self)
        # Too many bytes stay as they are, so that whoever stores the job refuses it for its size.
        if self.is_large and len(steps := msgpack.packb(fields["steps"])) <= STEPS_BYTES_MAX:
            fields["steps"] = base64.b64encode(zlib.compress(steps)).decode()
        return fields

    @classmethod
    def from_map(cls, value: object, where: str = "") -> Self:
        if isinstance(value, dict) and isinstance(value.get("steps"), str):
            try:
                packed = zlib.decompressobj().decompress(base64.b64decode(value["steps"]), STEPS_BYTES_MAX)
                value = {**value, "steps": msgpack.unpackb(packed)}
            except ValueError, TypeError, zlib.error, msgpack.UnpackException:
                raise RecordInvalid(where, "steps: expected a list, or one that is compressed") from None
        return super(Job, cls).from_map(value, where)  # ``slots`` makes another class

    def step(self, name: str) -> Step | None:
        if len(self.steps) >= _INDEXED_FROM_STEPS:
            return self._index().get(name)
        return next((step for step in self.steps if step.name == name), None)

    def ordered_steps(self) -> list[Step]:
        """Return its steps as they were written, except that each comes after those that it depends on.

        Raises ``graphlib.CycleError``.
        """
        return [*self._index().values()] if len(self.steps) >= _INDEXED_FROM_STEPS else self._sorted()

    def _index(self) -> dict[str, Step]:
        if id(self) not in _INDEXES:
            _INDEXES[id(self)] = {step.name: step for step in self._sorted()}
            weakref.finalize(self, _INDEXES.pop, id(self), None)
        return _INDEXES[id(self)]

    def _sorted(self) -> list[Step]:
        places = {step.name: place for place, step in enumerate(self.steps)}
        graph = {step.name: [it.step for it in step.after if not it.job] for step in self.steps}
        sorter, ready, ordered = TopologicalSorter(graph), list[int](), list[Step]()
        sorter.prepare()
        while sorter.is_active():
            for name in sorter.get_ready():
                heapq.heappush(ready, places[name])
            ordered.append(self.steps[heapq.heappop(ready)])
            sorter.done(ordered[-1].name)
        return ordered

    def problem(self) -> str | None:
        counts = {step.name: step.count for step in self.steps}
        if not 1 <= len(self.steps) <= STEPS_MAX:
            return f"a job has 1 to {STEPS_MAX} steps, not {len(self.steps)}"
        if len(counts) < len(self.steps):
            return "two steps have the same name"
        if sum(len(step.after) for step in self.steps) > DEPENDENCIES_MAX:
            return f"a job has at most {DEPENDENCIES_MAX} dependencies"
        if not 0 <= self.priority <= PRIORITY_MAX:
            return f"priority {self.priority} is outside 0 to {PRIORITY_MAX}"
        if self.team and not NAME.fullmatch(self.team):
            return f"team {self.team[:60]!r} is not 1 to 255 letters, digits, hyphens and underscores"
        if self.keep_s < 0 or self.retries < 0:
            return "keepS and retries must not be negative"
        if self.stop_after_failures is not None and self.stop_after_failures < 1:
            return "stopAfterFailures must be at least 1"
        if problem := index_sets.problem(**self.retried) or index_sets.problem(**self.cancelled):
            return problem[:300]
        for step in self.steps:
            for other in (it for it in step.after if not it.job):
                if other.step not in counts:
                    return f"step {step.name} is after {other.step}, which does not exist"
                if other.each and counts[other.step] != step.count:
                    return f"step {step.name} is paired with {other.step}, which has another count"
        try:
            self.ordered_steps()
        except CycleError as error:
            return f"its steps form a cycle: {' -> '.join(error.args[1])}"
        return None


@lru_cache(maxsize=16)
def recent_job(packed: bytes) -> Job:
    """``Job.unpack`` for an agent, which reads a job for each task. A large one takes a second to decode."""
    return Job.unpack(packed)


@dataclass(frozen=True, slots=True, kw_only=True)
class JobStatus(Record):
    """Every offer of the scheduler for a job rewrites this record, and is conditional on it."""

    state: JobState = JobState.WAITING
    retries: int = 0
    """The ``Job.retries`` that it has taken into account."""
    started_at: float | None = None
    ended_at: float | None = None
    reason: str = ""
    """Why it did not succeed."""
    collected: int = 0
    """How many parts of its attempts' records have been deleted. Once any is, it cannot be retried."""
    usage: Mapping[str, Usage] = empty_map()
    """Of its ended attempts, by month. It is added to its team's when the job is deleted."""

    def problem(self) -> str | None:
        if not all(map(MONTH.fullmatch, self.usage)):
            return "usage: expected months, as in 2026-12"
        return "collected must not be negative" if self.collected < 0 else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Suspect(Record):
    """An instance on which a step's latest attempts have all failed."""

    instance: str
    failures: int
    failed_at: float


@dataclass(frozen=True, slots=True, kw_only=True)
class StepProgress(Record):
    """The tasks of a step by progress, as ``cluster.syntax.index_sets``. The last four do not overlap."""

    begun: str = ""
    """Those that have an open attempt, or have ended with one."""
    succeeded: str = ""
    failed: str = ""
    skipped: str = ""
    """They do not run, because of what became of their dependencies."""
    cancelled: str = ""
    rerun: str = ""
    """Those that had attempts before they were set back to waiting. They go on at ``rerun_from``."""
    rerun_from: int = 1
    earlier_failures: int | None = None
    """Tasks that had failed before the latest retry, and were left out of it. They stop nothing."""
    highest_attempt: int = 0
    outputs: int = 0
    """How many of its attempts have succeeded and left an output."""
    not_kept: str = ""
    """As the first of its tasks reported that succeeded and lost files."""
    left_out: str = ""
    """As the first of its tasks reported that wrote something that does not count as output."""
    recomputed_at: float | None = None
    """When tasks of it were last set back to waiting because their output was lost."""
    suspects: tuple[Suspect, ...] = ()
    started_at: float | None = None
    placed_at: float | None = None
    """Of its latest task."""
    starved_at: float | None = None
    """Since when tasks could start, and none runs. Only for a step with ``max_wait_s``."""
    ended_at: float | None = None
    reason: str = ""
    """Why the first of its tasks that did not succeed did not."""

    def problem(self) -> str | None:
        if not 0 <= self.highest_attempt < ATTEMPT_NUMBERS or not 1 <= self.rerun_from < ATTEMPT_NUMBERS:
            return f"attempts are numbered from 1 to {ATTEMPT_NUMBERS - 1}"
        sets = ("begun", "succeeded", "failed", "skipped", "cancelled", "rerun")
        return index_sets.problem(**{name: getattr(self, name) for name in sets})


@dataclass(frozen=True, slots=True, kw_only=True)
class JobData(Record):
    """Attempts have left something on the disk of a pool's machine, which therefore stays.

    Ended attempts say the same, but they are too many to follow.
    """

    has_output: bool = False
    """Otherwise only checkpoints, which are of no use once the job has succeeded."""


ATTEMPT_NUMBERS = 10_000
"""A task's attempts have numbers below this, however often its job is retried."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt(Record):
    """One run of one task. It is open until it has its one outcome, and then moves to a key of its own.

    An open attempt without an ``instance`` is a retry that waits for its turn.
    """

    step: str
    index: int
    number: int
    """From 1."""
    task: str
    """The id of its task, which follows from job, step, index and number."""
    instance: str = ""
    failures: int = 0
    """How many of the step's ``attempts`` the task had used up before this one."""
    preemptions: int = 0
    losses: int = 0
    memory: int | None = None
    """MiB, if that is more than its step's."""
    avoid: tuple[str, ...] = ()
    """Instances on which the task has failed."""
    ready_at: float = 0.0
    """It is not placed earlier."""
    placed_at: float | None = None
    is_ahead: bool | None = None
    """Whether it was placed in a relay, behind another task. It counts as waiting: it may be handed back."""
    unreachable_at: float | None = None
    """When its instance had been unreachable for the grace period. It may well run on, so it stays open, and
    waits for room for the next attempt."""
    outcome: Outcome | None = None
    started_at: float | None = None
    ended_at: float | None = None
    exit_code: int | None = None
    reason: str = ""
    """Of the container."""
    stopped_reason: str = ""
    output_bytes: int = 0
    checkpoint_bytes: int = 0
    """What it left on its instance."""
    output_copy: str = ""
    """Another instance that has its output."""
    cpu_s: float | None = None
    peak_memory_bytes: int | None = None

    @property
    def is_placed(self) -> bool:
        """Say whether it has an instance, and will get an outcome there."""
        return bool(self.instance) and not self.is_ahead

    def problem(self) -> str | None:
        if not 0 <= self.index < index_sets.COUNT_MAX or not 1 <= self.number < ATTEMPT_NUMBERS:
            return f"there is no attempt {self.number} of a task {self.index}"
        if not all(map(NAME.fullmatch, (self.step, self.task, self.instance or "-"))):
            return "step, task and instance must be names"
        if not min(self.failures, self.preemptions, self.losses) >= 0 or self.failures > ATTEMPTS_MAX:
            return f"failures, preemptions and losses must not be negative, nor failures over {ATTEMPTS_MAX}"
        return "memory must be at least 1" if self.memory is not None and self.memory < 1 else None
