"""Lets RunTask's tasks wait for a pool to grow (``cluster.pools.provisioning``), in ECS's limits. PURE."""

from collections.abc import Iterator
from dataclasses import replace

from cluster import offers
from cluster.pools.provisioning import ending, waiting_tasks
from cluster.records import QueuedRun, StopCode, Task
from cluster.state import ClusterState
from journal.model.clocks import is_future
from journal.offers import Offer
from schedulers.job.why import why_waiting
from schedulers.placement import Request

WAIT_S_MAX = 1_800.0
WAITING_MAX = 500
"""Of one team in one cluster."""


def enqueuing(task_id: str, task: Task, request: Request, pool: str) -> Offer:
    """Return the offer that lets a task wait for a pool. As a base of 1, that pool keeps the first turn."""
    need = request.need
    run = QueuedRun(
        task_definition=task.task_definition,
        count=1,
        submitted_at=task.created_at,
        not_after=task.created_at + WAIT_S_MAX,
        overrides=task.overrides,
        placement_constraints=need.constraints,
        placement_strategy=request.strategy,
        capacity_provider_strategy=tuple(
            replace(item, base=int(item.capacity_provider == pool)) for item in need.pools
        ),
        started_by=task.started_by,
        group=task.group,
        launch_type=task.launch_type,
        membership=task.membership,
        team=task.team,
        confined=task.confined,
        task=replace(task, capacity_provider_name=pool if need.pools else ""),
    )
    return offers.enqueue(request.cluster, task_id, run)


def overdue(state: ClusterState, cluster: str, now: float) -> Iterator[Offer]:
    """Yield an offer for each task that has waited too long, or that a wrong clock dated in the future."""
    views = [
        view
        for view in waiting_tasks(state, cluster)
        if now >= view.task.created_at + WAIT_S_MAX or is_future(view.task.created_at, now)
    ]
    reasons = why_waiting(state, cluster, (view.id for view in views)) if views else {}
    for view in views:
        why = reasons[view.id] or "no scheduler placed it"
        reason = f"No capacity within {WAIT_S_MAX / 60:g} minutes: {why}"
        yield ending(view, StopCode.TASK_FAILED_TO_START, reason, now)
