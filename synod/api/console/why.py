"""Explains why tasks are not running and suggests fixes, using the schedulers' own logic. PURE."""

import random

from cluster.fit.feasible import Need, Refusal, need_of_service
from cluster.fit.strategies import Placed, placed_of
from cluster.query import QueryInvalid
from cluster.records import DesiredStatus, QueuedRun
from cluster.state import ClusterState, Phase, ServiceView, TaskView
from cluster.status.health import State, last_failed, service_health
from cluster.status.lifecycle import awaited, left_to_run, progress_of
from cluster.storage.volumes import as_service_runs
from schedulers.dry_run import dry_run
from schedulers.job.pending import need_of_run
from schedulers.placement import Request
from schedulers.service.placing import desired_count
from synod.api.console.rows import Json

REASONS_MAX = 5


def of_service(state: ClusterState, view: ServiceView) -> Json | None:
    """Return why a service's newest deployment lacks tasks; None: it lacks none."""
    service, cluster = view.service, view.cluster
    if service.primary is None:
        return None
    counts = state.counts(cluster, started_by=service.primary.id)
    health = service_health(state, view, desired_count(state, view))
    if health.state in (State.FAILING, State.FAILED, State.EXITED) and (last := last_failed(state, view)):
        progress = view.rollout.deployment(service.primary.id)
        return {
            "reasons": ["Its tasks fail. The last one:", *_ends(last)],
            "help": ["a corrected task definition"],
            "task": last.id,
            "nextAttempt": progress.next_attempt_at if progress and health.state is State.FAILING else None,
        }
    if counts.running + counts.pending >= left_to_run(desired_count(state, view), progress_of(view)):
        return None
    if wait := awaited(state, view):
        return {"reasons": [f"It {wait.reason}."], "help": []}
    at = state.definition(service.task_definition)
    if at is None:
        return _no_definition(service.task_definition)
    need = need_of_service(service, as_service_runs(state, cluster, service, at.record))
    placed = placed_of(
        view.task
        for view in state.tasks(cluster, started_by=service.primary.id, desired=DesiredStatus.RUNNING)
    )
    if no_room := _no_room(state, cluster, need, placed):
        return no_room
    if health.state is not State.WAITING or len(service.deployments) > 1:
        return None  # a rolling update takes its steps; its events say where it is stuck
    return _has_room()


def of_run(state: ClusterState, cluster: str, run: QueuedRun, reason: str) -> Json:
    """``reason``: the scheduler's, which counts where there is room."""
    at = state.definition(run.task_definition)
    if at is None:
        return _no_definition(run.task_definition)
    if no_room := _no_room(state, cluster, need_of_run(run, at.record, run.team)):
        return no_room
    return {"reasons": [reason], "help": []} if reason else _has_room()


def of_task(state: ClusterState, view: TaskView) -> Json | None:
    if view.stopped:
        return {"reasons": _ends(view), "help": []}
    if view.phase is not Phase.PENDING:
        return None
    machine = state.instance(view.cluster, view.instance)
    if machine is None or not machine.connected:
        return {"reasons": ["The agent on its machine is disconnected."], "help": ["restarting that agent"]}
    is_pulling = view.status and view.status.pull_started_at and not view.status.pull_stopped_at
    doing = "Its images are being pulled." if is_pulling else "Its agent is starting it."
    return {"reasons": [doing, *_ends(view)], "help": []}


def _ends(view: TaskView) -> list[str]:
    status = view.status
    if status is None:
        return []
    said = [status.stopped_reason or view.task.stopped_reason]
    said += [
        f"Container {each.name}: {each.reason or f'exit code {each.exit_code}'}"
        for each in status.containers
        if each.reason or each.exit_code is not None
    ]
    return [line for line in said if line]


def _no_room(state: ClusterState, cluster: str, need: Need, placed: Placed | None = None) -> Json | None:
    try:
        tried = dry_run(state, Request(cluster=cluster, need=need, placed=placed or {}), random.Random(0))
    except QueryInvalid as error:
        return {"reasons": [str(error)], "help": ["a corrected placement constraint"]}
    if not tried.plan.unplaced:
        return None
    alike: dict[str, list[Refusal]] = {}
    for refusal in tried.plan.refused.values():
        alike.setdefault(refusal.code if refusal.short else refusal.reason, []).append(refusal)
    reasons = [_told(some) for some in sorted(alike.values(), key=len, reverse=True)[:REASONS_MAX]]
    if pools := tried.plan.why_pools:
        reasons.insert(0, f"{pools[0].upper()}{pools[1:]}.")
    return {"reasons": reasons or ["The cluster has no machines."], "help": list(map(str, tried.changes))}


def _told(alike: list[Refusal]) -> str:
    """Tell of machines that lack the same by the one that lacks least."""
    nearest = min(alike, key=lambda refusal: refusal.short)
    if len(alike) == 1:
        return f"1 machine: {nearest.reason}"
    return f"{len(alike):,} machines: {nearest.reason}{' at best' if nearest.short else ''}"


def _has_room() -> Json:
    return {"reasons": ["There is capacity, but no scheduler has placed it yet."], "help": []}


def _no_definition(name: str) -> Json:
    return {"reasons": [f"The task definition {name} does not exist."], "help": ["another task definition"]}
