"""A job as DescribeJobs, ListJobs and events show it. PURE.

Ended attempts are not in the state, and the state changes while they are read. So a ``Snapshot`` takes what
it needs of one state first, and is given the ended attempts afterwards.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from cluster.kinds import Kind
from cluster.records import ContainerDefinition
from cluster.records.batch import JobDefinition, definition_id
from cluster.records.jobs import Attempt, Outcome
from cluster.records.logs import group_of, stream_name
from cluster.state import ClusterState
from cluster.syntax.index_sets import unpacked
from journal.util.lazy import dataclass
from synod.api.batch import containers
from synod.api.batch.arns import JOB, QUEUE, BatchArns
from synod.api.batch.find import BatchJob
from synod.api.batch.statuses import Status, Statuses, status_of

DEPENDENCY_FAILED = "Dependent Job failed"
CHILD_FAILED = "Array Child Job failed"
TIMED_OUT = "Job attempt duration exceeded timeout"
"""These three are AWS's words, which clients look for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    job: BatchJob
    """Of its view, only the job's own records are still read: they are immutable."""
    status: Status
    statuses: Statuses
    current: Attempt | None
    """The attempt that has been placed and has not ended."""
    is_skipped: bool
    is_cancelled: bool
    definition: JobDefinition | None
    container: ContainerDefinition | None
    """As it runs."""

    @property
    def has_attempts(self) -> bool:
        """Whether it can have ended attempts."""
        return not self.job.is_parent and self.status is not Status.PENDING


def snapshot(state: ClusterState, job: BatchJob, statuses: Statuses) -> Snapshot:
    view, run, submission = job.view, job.step.run, job.submission
    bit, current = 0 if job.is_parent else 1 << (job.child or 0), None
    if bit & (statuses[Status.STARTING] | statuses[Status.RUNNING]):
        current = next(at.record for at in view.open.values() if at.record.index == (job.child or 0))
        task = state.task(view.cluster, current.task)
        current = replace(current, started_at=task.status.started_at if task and task.status else None)
    progress = view.progress(job.step.name)
    defined = state.records(Kind.JOB_DEFINITION).get(
        definition_id(submission.definition, submission.revision)
    )
    task_definition = state.definition(run.task_definition)
    return Snapshot(
        job=job,
        status=status_of(job, statuses),
        statuses=statuses,
        current=current,
        is_skipped=bool(unpacked(progress.skipped) & (bit or -1)),
        is_cancelled=bool(unpacked(progress.cancelled) & (bit or -1)),
        definition=defined.record if defined else None,
        container=task_definition.record.containers(run.overrides)[0] if task_definition else None,
    )


def detail(arns: BatchArns, of: Snapshot, ended: Sequence[Attempt], why_waiting: str = "") -> dict[str, Any]:
    """Return a ``JobDetail``, which also has all that a ``JobSummary`` has."""
    job, submission, record = of.job, of.job.submission, of.job.view.job
    ended = [each for each in ended if of.current is None or each.number < of.current.number]
    last = of.current or (ended[-1] if ended and of.status.has_ended else None)
    started_at, stopped_at = (last.started_at, last.ended_at) if last else (None, None)
    if job.is_parent:
        started_at = job.view.status.started_at
    if of.status.has_ended and stopped_at is None:
        stopped_at = job.view.status.ended_at
    cancellation = record.cancellation
    return {
        "jobArn": arns.of(JOB, job.id),
        "jobId": job.id,
        "jobName": record.name,
        "jobQueue": arns.of(QUEUE, submission.queue),
        "jobDefinition": arns.definition(submission.definition, submission.revision),
        "status": of.status,
        "statusReason": _reason(of, last, why_waiting) or None,
        "createdAt": milliseconds(record.submitted_at),
        "startedAt": milliseconds(started_at),
        "stoppedAt": milliseconds(stopped_at),
        "attempts": [_attempt(arns, of, each) for each in ended],
        "container": _container(of) | (_where(arns, of, last) if last else {}),
        "arrayProperties": _array(of),
        "dependsOn": [each.to_map() for each in submission.depends_on],
        "shareIdentifier": submission.share_identifier or None,
        "platformCapabilities": list(of.definition.platform_capabilities) if of.definition else [],
        "parameters": {},
        **submission.settings.to_map(),
        "tags": submission.tags,
        "isCancelled": cancellation and not cancellation.stops_tasks,
        "isTerminated": cancellation and cancellation.stops_tasks,
    }


def milliseconds(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


def _reason(of: Snapshot, last: Attempt | None, why_waiting: str) -> str:
    cancellation = of.job.view.job.cancellation
    if not of.status.has_ended:
        return why_waiting if of.status in (Status.PENDING, Status.RUNNABLE) else ""
    if of.status is Status.FAILED:
        if of.is_cancelled and cancellation:
            return cancellation.reason
        if of.is_skipped and (not of.job.is_parent or of.job.view.status.started_at is None):
            return DEPENDENCY_FAILED
        if of.job.is_parent:
            return CHILD_FAILED
    return _reason_of(last) if last else of.job.view.status.reason


def _reason_of(attempt: Attempt) -> str:
    return TIMED_OUT if attempt.outcome is Outcome.TIMED_OUT else attempt.stopped_reason


def _attempt(arns: BatchArns, of: Snapshot, attempt: Attempt) -> dict[str, Any]:
    return {
        "container": _where(arns, of, attempt),
        "startedAt": milliseconds(attempt.started_at),
        "stoppedAt": milliseconds(attempt.ended_at),
        "statusReason": _reason_of(attempt) or None,
    }


def _where(arns: BatchArns, of: Snapshot, attempt: Attempt) -> dict[str, Any]:
    """Return where an attempt ran, and how it ended."""
    cluster, container = of.job.view.cluster, of.container
    if not attempt.instance:
        return {}
    return {
        "containerInstanceArn": arns.ecs.instance(cluster, attempt.instance),
        "taskArn": arns.ecs.task(cluster, attempt.task),
        "logStreamName": stream_name(container, attempt.task, "")
        if container and group_of(container)
        else None,
        "exitCode": attempt.exit_code,
        "reason": attempt.reason or None,
        "networkInterfaces": [],
    }


def _container(of: Snapshot) -> dict[str, Any]:
    shown = {**containers.EMPTY_LISTS, **(of.definition.container_properties if of.definition else {})}
    if container := of.container:
        shown |= containers.shown_resources(container)
        shown["command"] = list(container.command)
        shown["environment"] = [{"name": each.name, "value": each.value} for each in container.environment]
        if container.log_configuration:
            shown["logConfiguration"] = container.log_configuration.to_map()
    return shown


def _array(of: Snapshot) -> dict[str, Any] | None:
    if not of.job.is_parent:
        return None if of.job.child is None else {"index": of.job.child, "statusSummary": {}}
    summary = {str(status): indexes.bit_count() for status, indexes in of.statuses.items()}
    return {"size": of.job.step.count, "statusSummary": summary}
