"""Tasks that wait for a pool to grow: PROVISIONING. PURE.

Each is a queued run of one task, named by the task's id, which holds the task's record. The job scheduler
places it in its turn. One that is stopped first, or waits too long, becomes a STOPPED task on the instance
``NOWHERE``, and so is described, listed, announced and swept like any other. Both offers delete the run, so
only one of them is accepted.
"""

from dataclasses import replace

from cluster import keys, offers
from cluster.offers.common import put_if
from cluster.offers.tasks import stopped
from cluster.records import LastStatus, QueuedRun, StopCode, Task, TaskStatus
from cluster.records.tasks import NOWHERE
from cluster.state import At, ClusterState, TaskView
from journal.offers import Offer


def any_task(state: ClusterState, cluster: str, task_id: str) -> TaskView | None:
    """Return a task, whether it has a place or waits for one."""
    return state.task(cluster, task_id) or _view(cluster, task_id, state.queue(cluster).get(task_id))


def waiting_tasks(state: ClusterState, cluster: str) -> list[TaskView]:
    """Return them in the order of ids."""
    return [view for name, at in state.queue(cluster).items() if (view := _view(cluster, name, at))]


def _view(cluster: str, name: str, at: At[QueuedRun] | None) -> TaskView | None:
    if at is None or at.record.task is None:
        return None
    return TaskView(cluster=cluster, instance=NOWHERE, id=name, desired=At(at.record.task, at.revision))


def is_waiting(view: TaskView) -> bool:
    return view.instance == NOWHERE and view.observed is None


def changing(state: ClusterState, view: TaskView, new: Task) -> Offer:
    at = state.queue(view.cluster)[view.id]
    return offers.change_queued(view.cluster, view.id, replace(at.record, task=new), at.revision)


def ending(view: TaskView, code: StopCode, reason: str, now: float) -> Offer:
    """Return the offer that makes a waiting task STOPPED. It has no claim to give back."""
    assert view.desired is not None
    where, task = (view.cluster, NOWHERE, view.id), stopped(view.task, code=code, reason=reason, now=now)
    status = TaskStatus(last_status=LastStatus.STOPPED, stop_code=code, stopped_reason=reason, stopped_at=now)
    return offers.together(
        offers.dequeue(view.cluster, view.id, view.desired.revision),
        put_if(keys.task(*where), 0, task, ""),
        put_if(keys.status(*where), 0, status, ""),
        label=f"stop {view.id}, which has no place",
    )
