"""Checks that a task could start if others stopped for it. PURE. Use it before stopping a working task.

The answer comes from placement's own filters, on a state without the tasks that would make room.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from functools import partial

from cluster.fit.feasible import MEMBER_OF, VOLUME, Judge, need_of_service, over_quota
from cluster.keys import PRIORITY_MAX
from cluster.offers.shares import take_hold
from cluster.query import QueryInvalid
from cluster.records import Claim, InstanceStatus, Service, TaskDefinition
from cluster.records.shares import SERVICE, Hold
from cluster.state import ClusterState, ServiceView, TaskView
from cluster.state.planned import PlannedState
from cluster.storage.volumes import SHOWN, as_service_runs, volumes_of, volumes_of_task
from journal.offers import Offer
from schedulers.service.victims import Victims


def why_no_release(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition, only_on: str = ""
) -> str:
    """Return why the service would have fewer tasks than now if the older ones gave way to the primary."""
    return why_no_successor(
        state, cluster, service, definition, *_exchange(state, cluster, service, definition, only_on)
    )


def why_no_quota(state: ClusterState, cluster: str, service: Service, definition: TaskDefinition) -> str:
    """Return why a daemon's team could not afford all of its new tasks. Each instance is asked separately."""
    old, _, count = _exchange(state, cluster, service, definition, "")
    need = need_of_service(service, definition)
    return over_quota(_without(state, cluster, old), cluster, need, count - 1)


def why_no_move(state: ClusterState, view: ServiceView, instance: str) -> str:
    """Return why a service's task stays on a draining instance, if that is for lack of another place."""
    service, tasks = view.service, state.service_tasks(view.cluster, view.name)
    own = [task for task in tasks if task.instance == instance]
    is_moving = len(tasks) > service.desired_count or any(task.is_to_stop for task in tasks)
    if is_moving or not own or not service.is_replica:
        return ""
    reasons = []
    # While a release has no place, the one before it follows.
    for name in dict.fromkeys((service.task_definition, own[0].task.task_definition)):
        if (definition := state.definition(name)) is None or volumes_of(definition.record):
            return ""
        instances = state.instance_ids(view.cluster)
        reasons.append(why_no_successor(state, view.cluster, service, definition.record, own, instances))
    return reasons[-1] if all(reasons) else ""


def room_for_release(state: ClusterState, cluster: str, service: Service, definition: TaskDefinition) -> int:
    """Return for how many tasks there must be room beside the older ones, if ``why_no_release`` objects."""
    old, instances, count = _exchange(state, cluster, service, definition, "")
    shortfall = partial(_shortfall, state, cluster, service, definition)
    missing, _ = shortfall(old, instances, count)
    return missing and missing + count - shortfall((), instances, count)[0]


def _exchange(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition, only_on: str
) -> tuple[list[TaskView], list[str], int]:
    """Return the tasks that would leave, where their successors may go, and how many those must be."""
    primary = service.deployments[0].id
    tasks = (
        state.live_tasks(cluster, only_on) if only_on else state.service_tasks(cluster, service.service_name)
    )
    live = [view for view in tasks if view.task.group == service.group and not view.stopped]
    old = [view for view in live if view.task.started_by != primary or view.is_to_stop]
    instances = [only_on] if only_on else [*(view.instance for view in old), *state.instance_ids(cluster)]
    staying = [view for view in old if _could_stay(state, view)]
    if volumes_of(definition):  # an image's volume pins only one of the replicas
        staying = [view for view in staying if volumes_of_task(state, view)]
    count = 1 if only_on else min(len(staying), service.desired_count - len(live) + len(old))
    return old, instances, max(count, 1)


def _could_stay(state: ClusterState, view: TaskView) -> bool:
    instance = state.instance(view.cluster, view.instance)
    is_active = instance is not None and instance.status is InstanceStatus.ACTIVE
    return is_active and view.is_watched_by(instance) and not view.is_to_stop


def why_no_successor(
    state: ClusterState,
    cluster: str,
    service: Service,
    definition: TaskDefinition,
    leaving: Collection[TaskView],
    instances: Iterable[str],
    count: int = 1,
) -> str:
    """Return why the instances would not take so many tasks once those ``leaving`` have stopped."""
    return _shortfall(state, cluster, service, definition, leaving, instances, count)[1]


def why_not_following(state: ClusterState, cluster: str, tasks: Iterable[TaskView], target: str) -> str:
    """Return why a service could not start these tasks again on the instance that their volumes move to.

    The room must be free: jobs would be preempted only after the copy, and the hold would block daemons.
    """
    planned = PlannedState(state, cluster)
    for task in tasks:
        view = state.service(cluster, task.task.service)
        definition = state.definition(task.task.task_definition)
        if view is None or definition is None:
            continue
        as_run = as_service_runs(state, cluster, view.service, definition.record)
        _, why = _shortfall(planned, cluster, view.service, as_run, [task], [target], 1, moves_volumes=True)
        if why:
            return f"service {view.name} would not start again: {why}"
        planned.take(target, task.task.claim, 1, task.task.group)
    return ""


def _shortfall(
    state: ClusterState,
    cluster: str,
    service: Service,
    definition: TaskDefinition,
    leaving: Collection[TaskView],
    instances: Iterable[str],
    count: int,
    *,
    moves_volumes: bool = False,
) -> tuple[int, str]:
    """Return how many of the tasks would have no place, and why."""
    gone = [*leaving, *(() if moves_volumes else _stopping_jobs(state, cluster))]
    planned, claim = _without(state, cluster, gone), definition.claim(None)
    need = replace(need_of_service(service, definition), lost=frozenset(view.instance for view in leaving))
    victims = Victims(state, cluster, service, definition, leaving, count)
    try:
        judge = Judge(planned, need)
    except QueryInvalid as error:
        return count, str(error)
    if service.team and over_quota(planned, cluster, need, count - 1):
        victims.free_quota(planned, need, count)
        if why := over_quota(planned, cluster, need, count - 1):
            return count, why
    # These filters would still see the tasks that leave.
    skipped = (
        (VOLUME, MEMBER_OF)
        if any("runningTasksCount" in query.text for query in judge.queries)
        else (VOLUME,)
    )
    reasons: dict[bool, str] = {}
    for name in dict.fromkeys(instances):
        for view in state.live_tasks(cluster, name):
            if (claim.ports or claim.ports_udp) and _gives_up_ports(state, view):
                planned.free_ports(name, view.task.claim)
        for hold in (at.record for at in state.holds_on(cluster, name).values()):
            if hold.only_waits or hold.offered_to or hold.claimant == SERVICE + service.service_name:
                planned.take(name, hold.each, -hold.tasks)
        instance = planned.instance(cluster, name)
        if instance is None or (not moves_volumes and any(judge.whereabouts(cluster).elsewhere(instance))):
            continue
        while True:
            refusals = [refusal for refusal in judge.refusals(instance) if refusal.code not in skipped]
            may_preempt = not moves_volumes and all(refusal.short for refusal in refusals)
            if not refusals:
                if not (count := count - 1):
                    return 0, ""
                planned.take(name, claim, 1, service.group)
            elif not (may_preempt and victims.make_room(judge, planned, instance)):
                break
            instance = planned.instance(cluster, name) or instance
        is_active = instance.status is InstanceStatus.ACTIVE
        reasons.setdefault(is_active, f"instance {name[:SHOWN]} {refusals[0].reason}")
    return count, reasons[max(reasons)] if reasons else "no instance has its volumes"


def _stopping_jobs(state: ClusterState, cluster: str) -> Iterator[TaskView]:
    """Yield jobs' tasks that are about to free their room. A release must not give up on its own victims."""
    for view in state.stopping_tasks(cluster):
        has_claim = view.task.job and not (view.task.abandoned or view.task.claim_of)
        if has_claim and view.is_watched_by(state.instance(cluster, view.instance)):
            yield view


def _without(state: ClusterState, cluster: str, leaving: Iterable[TaskView]) -> PlannedState:
    planned = PlannedState.on_top_of(state, cluster)
    for view in (view for view in leaving if not view.stopped):
        planned.take(view.instance, view.task.claim, -1, "" if view.is_to_stop else view.task.group)
        planned.free_ports(view.instance, view.task.claim)
        if view.task.is_charged:
            planned.charge(view.task.team, view.task.claim, -1)
    return planned


def holding_room(
    state: ClusterState, view: TaskView, claim: Claim, now: float, for_s: float, instance: str = ""
) -> Offer:
    """Return the offer that keeps room for the successor of a task, by default on the task's instance."""
    hold = Hold(
        claimant=SERVICE + view.task.service,
        team=view.task.team,
        priority=PRIORITY_MAX,
        cpu=claim.cpu,
        memory=claim.memory,
        resources=claim.resources,
        preempts=True,
        is_for_successor=True,
        taken_at=now,
        held_until=now + for_s,
    )
    return take_hold(view.cluster, instance or view.instance, view.id, hold, at=state.revision)


def _gives_up_ports(state: ClusterState, view: TaskView) -> bool:
    """Two services that swap their host ports must not wait for each other."""
    service = state.service(view.cluster, view.task.service) if view.task.service else None
    definition = state.definition(service.service.task_definition) if service else None
    if definition is None:
        return False
    old, new = view.task.claim, definition.record.claim(None)
    others = (task.task.claim for task in state.live_tasks(view.cluster, view.instance) if task.id != view.id)
    return (old.ports, old.ports_udp) != (new.ports, new.ports_udp) and any(
        {*new.ports} & {*other.ports} or {*new.ports_udp} & {*other.ports_udp} for other in others
    )
