"""View of a job with all its records in the cluster state. PURE."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from cluster.records.jobs import Attempt, Job, JobState, JobStatus, Step, StepProgress
from cluster.state.views import At
from cluster.syntax.index_sets import below, unpacked
from journal.util.lazy import dataclass

_NOT_BEGUN = StepProgress()


def status_of(job: Job, observed: At[JobStatus] | None) -> JobStatus:
    """A job that is to be retried is waiting, even before the scheduler has seen that."""
    return observed.record if observed and observed.record.retries == job.retries else JobStatus()


class Tally(NamedTuple):
    """The tasks of a step by progress, as ``cluster.syntax.index_sets``. Each task is in exactly one."""

    waiting: int
    """For their dependencies, for room, or for a retry."""
    running: int
    succeeded: int
    failed: int
    skipped: int
    cancelled: int


@dataclass(frozen=True, slots=True, kw_only=True)
class JobView:
    cluster: str
    id: str
    desired: At[Job]
    observed: At[JobStatus] | None
    steps: Mapping[str, At[StepProgress]]
    open: Mapping[str, At[Attempt]]
    """By the id of their task. This and ``steps`` change with the state: do not keep a view."""

    @property
    def job(self) -> Job:
        return self.desired.record

    @property
    def status(self) -> JobStatus:
        return status_of(self.job, self.observed)

    @property
    def state(self) -> JobState:
        return self.status.state

    @property
    def is_queued(self) -> bool:
        """Whether it has tasks that are yet to be placed."""
        is_open = not self.state.has_ended and self.job.cancellation is None
        return is_open and any(tally.waiting for tally in self.tallies().values())

    def progress(self, step: str) -> StepProgress:
        at = self.steps.get(step)
        return at.record if at else _NOT_BEGUN

    def tallies(self, steps: Iterable[Step] | None = None) -> dict[str, Tally]:
        """Return the tally of these steps, or of all in the order of the job's record."""
        running: dict[str, int] = {}
        for attempt in (at.record for at in self.open.values() if at.record.is_placed):
            running[attempt.step] = running.get(attempt.step, 0) | 1 << attempt.index
        steps = self.job.steps if steps is None else steps
        return {step.name: self._tally(step, running.get(step.name, 0)) for step in steps}

    def _tally(self, step: Step, running: int) -> Tally:
        progress = self.progress(step.name)
        succeeded = unpacked(progress.succeeded)
        failed, skipped, cancelled = map(unpacked, (progress.failed, progress.skipped, progress.cancelled))
        if self.observed and self.observed.record.retries != self.job.retries:
            kept = ~unpacked(self.job.retried.get(step.name, "")) if self.job.retried else 0
            failed, skipped, cancelled = failed & kept, skipped & kept, cancelled & kept
        waiting = below(step.count) & ~(running | succeeded | failed | skipped | cancelled)
        return Tally(waiting, running, succeeded, failed, skipped, cancelled)
