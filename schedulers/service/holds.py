"""Reserves capacity for the tasks that a release or a drain lacks, so that other work cannot take it. PURE.

Room is held where a task is stopped for its successor, and where a new task has failed: a rollback needs it.
Until the stopped task has ended, its hold takes the room a second time, which can keep a neighbour waiting.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import islice, product

from cluster import keys
from cluster.containers.stop_hooks import stop_hooks_s
from cluster.fit.feasible import Judge, need_of_service
from cluster.kinds import Kind
from cluster.offers.shares import release_hold
from cluster.query import QueryInvalid
from cluster.records import InstanceStatus, LastStatus, ServiceStatus, TaskDefinition
from cluster.records.shares import SERVICE, Hold
from cluster.state import ClusterState, ServiceView, TaskView
from cluster.state.planned import PlannedState, less
from cluster.state.stages import serving_apart
from cluster.status.lifecycle import has_way_back, wanted_count
from journal.offers import Offer
from schedulers.service.making import Making, definition_of, service_for
from schedulers.service.rolling import STOPS_MAX
from schedulers.service.successors import holding_room
from schedulers.service.victims import Victims

HELD_S = 600.0
"""Beyond the time that the old task may take to end, and the backoff."""


def changes(making: Making) -> list[Offer]:
    """Return what leaves the service with no more holds than it lacks tasks after this step."""
    state, cluster, members = making.state, making.cluster, making.tasks.members
    if making.service.status is not ServiceStatus.ACTIVE:
        return []
    released = _released(making)
    kept = [
        where
        for where, hold in state.successor_holds(cluster).items()
        if hold.claimant == SERVICE + making.name and Kind.HOLD.key(cluster, *where) not in released
    ]
    is_releasing = len(making.service.deployments) > 1
    if not (kept or making.stops or is_releasing):
        return []
    missing = max(0, making.progress.wanted - _active_after_step(making))
    if missing <= len(kept):
        surplus = () if making.starts or making.stops else sorted(kept)[missing:][:STOPS_MAX]
        return [release_hold(state, cluster, *where) for where in surplus]
    leaving = {member.id for member in members if member.leaving}
    gone = [stop.view for stop in making.stops if is_releasing or stop.view.id in leaving]
    gone += _just_failed(making)
    definition = definition_of(making, making.successor)
    if not gone or definition is None:
        return []
    return list(islice(_new_holds(making, definition, gone), min(missing - len(kept), STOPS_MAX)))


def _active_after_step(making: Making) -> int:
    counts = Counter(member.deployment for member in making.tasks.members if member.active)
    counts.update(start.task.started_by for start in making.starts)
    counts.subtract(stop.view.task.started_by for stop in making.stops)
    staged = serving_apart(making.before)
    return counts[staged] if staged == making.progress.primary.id else counts.total()


def _released(making: Making) -> set[bytes]:
    """Return the keys of the holds that this step turns into tasks."""
    return {key for release in making.releases for key, _ in release.expect}


def _new_holds(making: Making, definition: TaskDefinition, gone: list[TaskView]) -> Iterator[Offer]:
    """Yield a hold for the successor of each task that has a place.

    If jobs still have that room, the job scheduler preempts them once the old task has ended.
    """
    claim, planned = definition.claim(None), _after_step(making, {view.instance for view in gone})
    held_s = HELD_S + max(container.stop_timeout_s for container in definition.container_definitions)
    held_s += max(0.0, making.progress.current.next_attempt_at - making.now)
    try:
        judge = Judge(planned, need_of_service(service_for(making, making.successor), definition))
    except QueryInvalid:
        return
    victims = Victims(making.state, making.cluster, making.service, definition, gone, len(gone))
    elsewhere = _places(judge, planned, making.cluster, victims)
    for view in gone:
        instance = view.instance if _fits_at_home(judge, view) else ""
        if not instance and not view.stopped and making.service.is_replica:
            instance = next(elsewhere, "")
        if not instance:
            continue
        planned.take(instance, claim, 1, making.service.group)
        hold = holding_room(
            making.state, view, claim, making.now, held_s + _drain_s(making.state, view), instance
        )
        if view.stopped or instance != view.instance or claim.numbers() != view.task.claim.numbers():
            # It counts on room that is free.
            hold = hold._replace(reads=(*hold.reads, keys.capacity(making.cluster, instance)))
        yield hold


def _drain_s(state: ClusterState, view: TaskView) -> float:
    """Return how long balancers, drain steps and ``pre_stop`` may put a task's SIGTERM off."""
    holds, definition = (
        state.seen(view.cluster, view.id).values(),
        state.definition(view.task.task_definition),
    )
    containers = definition.record.container_definitions if definition else ()
    delays_s = (target.drain_s for at in holds for target in at.record.targets)
    return max(delays_s, default=0) + sum(map(stop_hooks_s, containers))


def _after_step(making: Making, instances: set[str]) -> PlannedState:
    """Return the state with this step's new tasks, and without those that are stopping on the instances.

    Holds that only wait for tasks to finish do not count: the job scheduler drops them for a successor.
    """
    state, cluster = making.state, making.cluster
    planned, stopped = PlannedState(state, cluster), {stop.view.id for stop in making.stops}
    for start in making.starts:
        planned.take(start.instance, start.task.claim, 1, start.task.group)
    released = _released(making)
    for instance in instances:
        for view in state.live_tasks(cluster, instance):
            if (view.is_to_stop or view.id in stopped) and not view.task.claim_of:
                planned.take(instance, view.task.claim, -1)
    for instance, holds in state.room_held(cluster).items():
        for name, at in holds.items():
            if at.record.only_waits or Kind.HOLD.key(cluster, instance, name) in released:
                planned.take(instance, at.record.each, -at.record.tasks)
    return planned


def _fits_at_home(judge: Judge, view: TaskView) -> bool:
    """Only amounts count: the task that leaves still has its ports and volumes."""
    home = judge.state.instance(view.cluster, view.instance)
    if not (home and home.capacity and view.is_watched_by(home) and home.status is InstanceStatus.ACTIVE):
        return False
    is_meant = judge.looks_at_tasks or judge.belongs(home) is None
    return is_meant and not less(home.capacity.record, judge.need.claim).is_overdrawn


def _places(judge: Judge, planned: PlannedState, cluster: str, victims: Victims) -> Iterator[str]:
    """Yield each instance for as long as it has room, then again for as long as preemption makes some.

    The caller takes that room from ``planned``, which is the judge's state.
    """
    for preempts, name in product((False, True), planned.instance_ids(cluster)):
        while view := planned.instance(cluster, name):
            if judge.room(view):
                yield name
            elif not (preempts and victims.make_room(judge, planned, view)):
                break


def _just_failed(making: Making) -> Iterator[TaskView]:
    if making.progress.counted_to > making.before.rollout.counted_to:
        yield from _uncounted_failures(making.state, making.before)


def _uncounted_failures(state: ClusterState, service: ServiceView) -> Iterator[TaskView]:
    if has_way_back(service):
        for view in state.tasks(service.cluster, group=service.service.group, last=LastStatus.STOPPED):
            if (
                view.observed
                and view.observed.revision > service.rollout.counted_to
                and view.task.stopping_at is None
            ):
                yield view


Waiting = list[tuple[str, str, Hold]]
"""Holds that wait for tasks to finish, each after its instance and its name."""


def waiting(making: Making, freed: Mapping[str, list[str]]) -> Waiting:
    """Return them all, except those that are named in ``freed`` under their instance."""
    return [
        (instance, name, at.record)
        for instance, holds in sorted(making.state.room_held(making.cluster).items())
        for name, at in sorted(holds.items())
        if at.record.only_waits and name not in freed.get(instance, ())
    ]


def without(state: ClusterState, cluster: str, holds: Waiting) -> ClusterState:
    planned = PlannedState.on_top_of(state, cluster)
    for instance, _, hold in holds:
        planned.take(instance, hold.each, -hold.tasks)
    return planned


def given_up_to_starts(making: Making, holds: Waiting) -> list[Offer]:
    """Return the releases of those where this step starts tasks. The job scheduler takes them again."""
    used = {start.instance for start in making.starts}
    return [release_hold(making.state, making.cluster, *where) for *where, _ in holds if where[0] in used]


def without_room_of_others(state: ClusterState, making: Making) -> ClusterState:
    """Return the state for a release's placement, less the room that other releases are about to hold."""
    if len(making.service.deployments) == 1:
        return state
    planned = PlannedState.on_top_of(state, making.cluster)
    failed = [
        task
        for other in state.services(making.cluster)
        if len(other.service.deployments) > 1
        and other.name != making.name
        and len(state.service_index(other.cluster, other.name)) < wanted_count(other)
        for task in _uncounted_failures(state, other)
    ]
    for view in failed:
        planned.take(view.instance, view.task.claim)
    return planned if failed else state
