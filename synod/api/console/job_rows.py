"""Jobs, steps and attempts as commands and the console show them. No row grows with a step's count. PURE."""

from collections import Counter
from collections.abc import Sequence
from itertools import islice
from typing import Any

from cluster.records import LastStatus
from cluster.records.jobs import Attempt, Step
from cluster.state import ClusterState, JobView
from cluster.state.jobs import Tally
from cluster.syntax import index_sets
lazy from schedulers.job.why import Waiting, waiting

Json = dict[str, Any]
RUNNING_SHOWN = 20
_EXITED = "Essential container in task exited"
"""ECS's stop reason that says no more than the exit code does."""


def job_row(view: JobView) -> Json:
    job, status, tasks = view.job, view.status, Counter[str]()
    for tally in view.tallies().values():
        tasks.update(_counts(tally))
    return {
        "job": view.id,
        "name": job.name,
        "state": str(status.state),
        "cancelling": job.cancellation is not None and not status.state.has_ended,
        "held": job.held_at is not None and not status.state.has_ended,
        "team": job.team,
        "owner": job.owner,
        "priority": job.priority,
        "source": job.source,
        "retries": job.retries,
        "submitted_at": job.submitted_at,
        "started_at": status.started_at,
        "ended_at": status.ended_at,
        "reason": status.reason,
        "count": tasks.total(),
        "tasks": dict(tasks),
    }


def step_rows(state: ClusterState, view: JobView, waiting: Sequence[Waiting]) -> list[Json]:
    tallies = view.tallies()
    waits = {row.step: row.reason for row in reversed(waiting)}  # of the tasks that are next
    away: dict[str, set[str]] = {}
    for attempt in (at.record for at in view.open.values()):
        if _is_unreachable(state, view.cluster, attempt):
            away.setdefault(attempt.step, set()).add(attempt.instance)
    return [
        _step_row(view, step, tallies[step.name], waits.get(step.name, ""))
        | {"unreachable": sorted(away.get(step.name, ()))}
        for step in view.job.ordered_steps()
    ]


def _is_unreachable(state: ClusterState, cluster: str, attempt: Attempt) -> bool:
    """Say whether an attempt is on an instance whose agent is away, so that its status may be out of date."""
    if attempt.outcome is not None or not attempt.instance:
        return False
    instance = state.instance(cluster, attempt.instance)
    task = state.task(cluster, attempt.task)
    return instance is None or not instance.connected or (task is not None and task.is_unseen)


def _step_row(view: JobView, step: Step, tally: Tally, waits: str) -> Json:
    progress, is_open = view.progress(step.name), bool(tally.waiting or tally.running)
    has_trouble = tally.failed or tally.skipped or tally.cancelled
    return {
        "step": step.name,
        "state": next(name for name in _PRECEDENCE if getattr(tally, name) or name == "succeeded").upper(),
        "definition": step.run.task_definition,
        "after": ["/".join(filter(None, (it.job, it.step))) for it in step.after],
        "when": str(step.when),
        "count": step.count,
        "tasks": _counts(tally),
        "indexes": {name: index_sets.shown(indexes) for name, indexes in tally._asdict().items() if indexes},
        "started_at": progress.started_at,
        "ended_at": None if is_open else progress.ended_at,
        "waiting": waits if tally.waiting else "",
        "reason": progress.reason if has_trouble else "",
        "not_kept": progress.not_kept,
        "left_out": progress.left_out,
    }


_PRECEDENCE = ("running", "waiting", "failed", "cancelled", "skipped", "succeeded")
"""A step has the first of these states that one of its tasks has."""


def _counts(tally: Tally) -> dict[str, int]:
    return {name: indexes.bit_count() for name, indexes in tally._asdict().items()}


def waiting_of(state: ClusterState, view: JobView, now: float) -> list[Waiting]:
    if view.state.has_ended:
        return []

    return [row for row in waiting(state, view.cluster, now) if row.job == view.id]


def running_rows(state: ClusterState, view: JobView) -> list[Json]:
    placed = (at.record for at in view.open.values() if at.record.is_placed)
    oldest = sorted(placed, key=lambda attempt: (attempt.placed_at or 0.0, attempt.step, attempt.index))
    return [attempt_row(state, view.cluster, attempt) for attempt in islice(oldest, RUNNING_SHOWN)]


def attempt_row(state: ClusterState, cluster: str, attempt: Attempt, step: Step | None = None) -> Json:
    """Its ``state`` is its outcome, or its task's status until it has one."""
    shown, started_at = str(attempt.outcome or LastStatus.PENDING), attempt.started_at
    reasons = [attempt.reason, "" if attempt.stopped_reason == _EXITED else attempt.stopped_reason]
    if attempt.outcome is None and (task := state.task(cluster, attempt.task)):
        shown = str(task.phase)
        started_at = task.status.started_at if task.status else None
        reasons = [each.reason or "" for each in task.status.containers] if task.status else []
    value = step.value(attempt.index) if step and attempt.index < step.count else None
    if _is_unreachable(state, cluster, attempt):
        reasons.append("its agent is unreachable")
    return {
        "step": attempt.step,
        "index": attempt.index,
        **({} if value is None else {"value": value}),
        "attempt": attempt.number,
        "state": shown,
        "exit_code": attempt.exit_code,
        "task": attempt.task,
        "instance": attempt.instance,
        "started_at": started_at,
        "ended_at": attempt.ended_at,
        "cpu_s": attempt.cpu_s,
        "peak_memory_bytes": attempt.peak_memory_bytes,
        "reason": "; ".join(dict.fromkeys(filter(None, reasons))),
    }
