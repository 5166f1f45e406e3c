"""Data of 0.2.0: the runs that its scheduler stored in the queue, and that have not ended. PURE."""

from dataclasses import replace

from cluster import offers
from cluster.offers.tasks import stopping
from cluster.records import RunState, ScheduledRun, StopCode
from cluster.state import ClusterState, TaskView
from journal.offers import Offer
from schedulers.job.runs import task_id


def task_ids(run: ScheduledRun) -> list[str]:
    return [task_id(run.queued, number) for number in range(run.count)]


def _tasks(state: ClusterState, cluster: str, run: ScheduledRun) -> list[TaskView]:
    return [task for each in task_ids(run) if (task := state.task(cluster, each)) is not None]


def stops(state: ClusterState, cluster: str, run: ScheduledRun, reason: str, now: float) -> list[Offer]:
    """Return what ends a run: its place in the queue, and its tasks."""
    queued = state.queue(cluster).get(run.queued)
    dequeued = [offers.dequeue(cluster, run.queued, queued.revision)] if queued else []
    stopped = (stopping(task, StopCode.USER_INITIATED, reason, now) for task in _tasks(state, cluster, run))
    return [*dequeued, *filter(None, stopped)]


def ended(state: ClusterState, cluster: str, run: ScheduledRun, now: float) -> ScheduledRun | None:
    """Return what to write down of a run that has ended; None: it goes on."""
    tasks = _tasks(state, cluster, run)
    if run.queued in state.queue(cluster) or not all(task.stopped for task in tasks):
        return None
    if not tasks:
        why = "it was removed from the queue, or the records of its tasks have expired"
        return replace(run, state=RunState.FAILED, ended_at=now, reason=why)
    statuses = [task.status for task in tasks if task.status]
    bad = next((status for status in statuses if not status.has_succeeded), None)
    ended_at = max((status.stopped_at or now for status in statuses), default=now)
    if bad is None:
        return replace(run, state=RunState.SUCCEEDED, ended_at=ended_at, reason="")
    why = ": ".join(filter(None, (bad.stopped_reason, f"exit code {bad.exit_code}" if bad.exit_code else "")))
    return replace(run, state=RunState.FAILED, ended_at=ended_at, reason=why)
