"""Lists the machines preparing for a service's newest deployment (``cluster.records.preparations``). PURE."""

from collections.abc import Iterator
from typing import NamedTuple

from cluster.kinds import Kind
from cluster.records.preparations import Preparation, Prepared
from cluster.state import ClusterState, ServiceView
from cluster.status.lifecycle import job_before

PREPARING = "getting the image, secrets and files"
NO_ROOM = "would have no room, so Docker Compose runs on"


class Asked(NamedTuple):
    instance: str
    request: Preparation
    answer: Prepared


def preparations_of(state: ClusterState, view: ServiceView) -> Iterator[Asked]:
    """Yield those that count: an agent that is away may have lost what it had."""
    primary = view.service.primary
    for instance in view.rollout.preparing:
        request = state.records(Kind.PREPARATION, view.cluster, instance).get(view.name)
        answer = state.records(Kind.PREPARED, view.cluster, instance).get(view.name)
        machine = state.instance(view.cluster, instance)
        if (
            request
            and primary
            and request.record.task.started_by == primary.id
            and machine
            and machine.connected
        ):
            is_current = answer is not None and answer.record.asked == request.revision
            yield Asked(
                instance, request.record, answer.record if answer and is_current else Prepared(asked=0)
            )


def preparing(state: ClusterState, view: ServiceView) -> str:
    """Return what a deployment waits for before it stops anything; "" if nothing."""
    for instance, _, answer in preparations_of(state, view):
        if not answer.is_ready:
            return f"instance {instance[:8]}: {answer.progress or PREPARING}"
    if takeover := view.service.takes_over:
        for event in view.rollout.events[:1]:
            if NO_ROOM in event.message:
                return event.message
        return f"Docker Compose runs on until instance {takeover.instance[:8]} is ready for all services"
    primary = view.service.primary
    if not (primary and primary.before):
        return ""
    unfinished = state.unfinished_jobs_from(view.cluster, f"service/{view.name}")
    return f"job {min(unfinished, default=job_before(view.name, primary))} runs first"
