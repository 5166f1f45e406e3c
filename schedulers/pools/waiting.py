"""A cluster's unmet demand for capacity, as counts of tasks with identical requirements. PURE."""

from collections.abc import Callable, Hashable, Iterator
from dataclasses import replace
from functools import partial
from math import inf
from typing import NamedTuple

from cluster.fit.strategies import placed_of, strategy_in
from cluster.records import InstanceStatus
from cluster.state import ClusterState, ServiceView
from cluster.status.lifecycle import wanted_count
from schedulers.job.draft import JobDraft
from schedulers.job.pending import PendingRequest, Source
from schedulers.job.runs import RunDraft
from schedulers.job.services import ServiceDraft
from schedulers.losses import Absences
from schedulers.service import rolling
from schedulers.service.successors import room_for_release
from schedulers.service.view import goal_of, tasks_of, with_room_to_scale


class Waiting(NamedTuple):
    requests: list[PendingRequest]
    """The most urgent first, and of those the largest."""
    changes_at: float
    """When more may wait though nothing is written."""


def waiting(state: ClusterState, cluster: str, now: float) -> Waiting:
    """Return what the job scheduler sees waiting, and the replacements that services start first."""
    merged: dict[Hashable, PendingRequest] = {}
    changes_at = inf
    for draft in _drafts(state, cluster, now):
        try:
            source = draft()
        except Exception:  # the job scheduler reports it; it must not keep machines from the others
            continue
        changes_at = min(changes_at, source.wake_at if source.wake_at > now else inf)
        for request in source.requests:
            if request.is_service and request.waiting_since > now:  # it backs off
                continue
            need = request.need
            is_divided = len(strategy_in(state, cluster, need.pools, need.launch_type).items) > 1
            alike = request.shape(state, cluster), need.networks, request.team, request.priority
            key = len(merged) if request.gang or request.is_service or is_divided else alike
            if key in merged:
                merged[key].count += request.count
            else:
                merged[key] = request
    return Waiting(sorted(merged.values(), key=_order), changes_at)


def _order(request: PendingRequest) -> tuple[float, ...]:
    return -request.priority, -request.need.claim.cpu, -request.need.claim.memory, request.submitted_at


def _drafts(state: ClusterState, cluster: str, now: float) -> Iterator[Callable[[], Source]]:
    for service in state.services(cluster):
        yield partial(_of_service, state, service, now)
    for name, run in state.queue(cluster).items():
        yield partial(RunDraft, state, cluster, name, run, now)
    for name in state.jobs(cluster):
        if (job := state.job(cluster, name)) and not job.state.has_ended:
            yield partial(JobDraft, state, job, now, Absences())


def _of_service(state: ClusterState, view: ServiceView, now: float) -> Source:
    """Beyond its missing tasks, it needs room for the successors of those on a draining instance, and for
    those of a deployment that may not stop an old task first."""
    service, cluster = view.service, view.cluster
    primary = service.primary.id if service.primary else ""
    lines = [at.record for at in state.service_index(cluster, view.name).values()]
    hosts = (state.instance(cluster, name) for name in {line.instance for line in lines})
    is_deploying = any(line.deployment != primary for line in lines)
    if not is_deploying and all(host and host.status is InstanceStatus.ACTIVE for host in hosts):
        return ServiceDraft(state, view, now, now)
    tasks = tasks_of(state, cluster, service, lambda _instance: False, now)
    goal = goal_of(service, wanted_count(view))
    goal = with_room_to_scale(state, view, goal, tasks.members)
    starts, active = rolling.starts(tasks.members, goal), [it for it in tasks.members if it.active]
    count = starts.count + starts.short
    if is_deploying:
        starts_first = rolling.least_of(tasks.members, goal) >= goal.desired
        count = max(goal.desired - sum(not it.leaving for it in active), starts.count * starts_first)
        if count <= 0 < starts.count + starts.short and (
            definition := state.definition(service.task_definition)
        ):
            count = room_for_release(state, cluster, service, definition.record)
    draft = ServiceDraft(state, view, now, now, missing=count)
    placed = placed_of(tasks.views[it.id].task for it in active if rolling.keeps(it, goal))
    draft.requests = [replace(request, placed=placed) for request in draft.requests]
    return draft
