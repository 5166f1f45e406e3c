"""Groups preemptible running tasks so that one preemption decision holds for a whole group. PURE."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import field

from cluster.records.shares import Amounts, charge_of
from cluster.state import ClusterState, JobView, TaskView
from journal.util.lazy import dataclass
from schedulers.preemption import PREEMPTIONS_MAX


@dataclass(frozen=True, slots=True)
class Peers:
    """Tasks of one step or framework that claim the same."""

    team: str
    priority: int
    charge: Amounts
    """Of each."""
    tasks: dict[str, list[str]]
    """By instance, the youngest first."""
    loans: dict[str, list[str]] = field(default_factory=dict)
    """By lender, those that run on borrowed quota."""


def peers_of(state: ClusterState, view: JobView, priorities: Mapping[str, int]) -> list[Peers]:
    """``priorities``: of the steps whose tasks may be preempted."""
    groups: dict[tuple[str, str], Peers] = {}
    for attempt in sorted((at.record for at in view.open.values()), key=lambda it: -(it.placed_at or 0.0)):
        if attempt.step not in priorities or attempt.preemptions >= PREEMPTIONS_MAX:
            continue
        task = state.task(view.cluster, attempt.task)
        if task is None or task.stopped or task.task.claim_of:
            continue
        key = attempt.step, task.task.task_definition  # a family may have got a new revision meanwhile
        if key not in groups:
            groups[key] = Peers(view.job.team, priorities[attempt.step], charge_of(task.task.claim), {})
        groups[key].tasks.setdefault(task.instance, []).append(task.id)
        if task.task.job and task.task.job.lender:
            groups[key].loans.setdefault(task.task.job.lender, []).append(task.id)
    return list(groups.values())


def peers_of_framework(
    state: ClusterState, cluster: str, framework: str, team: str, priority: int
) -> list[Peers]:
    """An executor stands for its tasks too, since only its end is sure to end them."""
    views = state.framework_tasks(cluster).get(framework, {}).values()
    charges: dict[str, Counter[str]] = {}
    for view in views:
        assert view.task.framework is not None
        charges.setdefault(view.task.framework.executor or view.id, Counter()).update(
            charge_of(view.task.claim)
        )
    groups: dict[frozenset[tuple[str, int]], Peers] = {}
    for view in sorted((it for it in views if it.id in charges), key=lambda it: (-it.task.created_at, it.id)):
        charge = dict(charges[view.id])
        peers = groups.setdefault(frozenset(charge.items()), Peers(team, priority, charge, {}))
        peers.tasks.setdefault(view.instance, []).append(view.id)
    return list(groups.values())


def with_its_tasks(state: ClusterState, view: TaskView) -> list[TaskView]:
    """Return a framework's task; of an executor, also those that run inside it."""
    others = state.live_tasks(view.cluster, view.instance)
    return [view, *(it for it in others if it.task.framework and it.task.framework.executor == view.id)]
