"""A job's running tasks that may be interrupted, in groups of which one verdict holds for all. PURE."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from cluster.records.shares import Amounts, charge_of
from cluster.state import ClusterState, JobView
from schedulers.job.outcomes import PREEMPTIONS_MAX


@dataclass(frozen=True, slots=True)
class Peers:
    """Tasks of one step that claim the same."""

    team: str
    priority: int
    charge: Amounts
    """Of each."""
    tasks: dict[str, list[str]]
    """By instance, the youngest first."""


def peers_of(state: ClusterState, view: JobView, priorities: Mapping[str, int]) -> list[Peers]:
    """``priorities``: of the steps whose tasks may be preempted."""
    groups: dict[tuple[str, str], Peers] = {}
    for attempt in sorted((at.record for at in view.open.values()), key=lambda it: -(it.placed_at or 0.0)):
        if attempt.step not in priorities or attempt.preemptions >= PREEMPTIONS_MAX:
            continue
        task = state.task(view.cluster, attempt.task)
        if task is None or task.stopped:
            continue
        key = attempt.step, task.task.task_definition  # a family may have got a new revision meanwhile
        if key not in groups:
            groups[key] = Peers(view.job.team, priorities[attempt.step], charge_of(task.task.claim), {})
        groups[key].tasks.setdefault(task.instance, []).append(task.id)
    return list(groups.values())
