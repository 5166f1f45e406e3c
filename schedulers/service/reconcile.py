"""Computes the service scheduler's next step: ``reconcile(state, cluster, service, …) -> Step``. PURE.

The rules are in the package's docstring. A step is everything that is decided from one revision of
the state; ``schedulers.service.offer`` makes one offer of it. Called again after every change, and
at ``wake_at``; it remembers nothing itself, so a crash between any two steps is harmless.
"""

import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from operator import add

from cluster.deployments.service_warnings import warnings_of
from cluster.fit.feasible import allowance, need_of_service
from cluster.network.targets import health_of, judged_groups
from cluster.offers import Placing
from cluster.records import (
    Deployment,
    DesiredStatus,
    InstanceStatus,
    LastStatus,
    Rollout,
    Service,
    ServiceStatus,
    TargetState,
    TaskDefinition,
)
from cluster.state import ClusterState, ServiceView, TaskView
from cluster.state.planned import PlannedState
from cluster.state.stages import is_apart, serving_apart
from cluster.status.lifecycle import WAITS, awaited, last_to_run, ran_last
from cluster.storage.volumes import Whereabouts, volumes_of_service, volumes_of_task
from journal.offers import Mutation, Offer
from journal.types import Revision
from journal.util.lazy import dataclass
from schedulers.losses import why_lost
from schedulers.service import alarms, before, events, holds, images, placing, preparing, staging
from schedulers.service.bounds import HEALTHY_AFTER_S_DEFAULT, Deadline
from schedulers.service.daemon import reconcile_daemon
from schedulers.service.making import (
    Making,
    Stop,
    by_illness,
    definition_of,
    new_task,
    placed_by_pool,
    service_for,
)
from schedulers.service.moves import begin_moves, follow_moves
from schedulers.service.registrations import announce
from schedulers.service.rolling import STOPS_MAX, Goal, keeps, lacking, starts, stops
from schedulers.service.rollout import Progress
from schedulers.service.view import Lost, Tasks, ends_of, healthy_after, running_since, tasks_of

UNREADABLE_AGAIN_S = 30.0
"""How often a service with an invalid task record is reconciled: deleting that record names no service."""
STARTS_MAX = 32
"""Tasks that one step starts at most: the rest follows in the next."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """What to do at once, or not at all; nothing to do where ``empty``."""

    at: Revision
    cluster: str
    before: ServiceView
    service: Service
    """The service's record as the step leaves it."""
    rollout: Rollout
    starts: tuple[Placing, ...] = ()
    stops: tuple[Stop, ...] = ()
    abandoned: tuple[Stop, ...] = ()
    """Tasks of lost instances."""
    volumes: tuple[Offer, ...] = ()
    """The conditions on pinned volumes that ``starts`` need, and the records of those that get a home."""
    releases: tuple[Offer, ...] = ()
    """Of the service's own holds whose room ``starts`` take."""
    holds: tuple[Offer, ...] = ()
    """See ``schedulers.service.holds``."""
    rescinds: tuple[Offer, ...] = ()
    """Of the resource offers whose room ``starts`` take."""
    preparations: tuple[Mutation, ...] = ()
    jobs: tuple[Offer, ...] = ()
    awaited_jobs: tuple[str, ...] = ()
    now: float = 0.0
    wake_at: float | None = None
    """When to ask again though nothing changed (seconds since the epoch)."""
    why: str = ""
    """Why a task that is wanted has no place."""
    awaits: bool = False
    """Whether it waits for the services that it starts after."""
    stays_uneven: bool = False
    """Whether it has looked in vain for room in another zone."""

    @property
    def empty(self) -> bool:
        has_work = (
            self.starts or self.stops or self.abandoned or self.volumes or self.preparations or self.jobs
        )
        return not (has_work or self.holds or self.changes_records)

    @property
    def changes_records(self) -> bool:
        return self.service != self.before.service or self.rollout != self.before.rollout


def reconcile(
    state: ClusterState,
    cluster: str,
    name: str,
    *,
    lost: Lost,
    now: float,
    rng: random.Random,
    batch: int = STARTS_MAX,
    healthy_after_s: float = HEALTHY_AFTER_S_DEFAULT,
    rebalances: bool = True,
    deadline: Deadline = add,
    patient_deadline: Deadline = add,
) -> Step | None:
    """Return the next step of a service; None for one that there is nothing to do for.

    ``lost`` says whether an instance is lost, ``now`` is in seconds since the epoch, ``batch`` is how
    many tasks to start at most, ``healthy_after_s`` after how long a task without a health check is healthy.
    ``rebalances``: whether to look for room in other zones. The same arguments give the same step.
    """
    view = state.service(cluster, name)
    if view is None:
        return None
    is_over = view.service.status is ServiceStatus.INACTIVE or not view.service.deployments
    if is_over and not (view.desired and view.rollout.preparing):
        return None
    progress, asked = Progress(view.service, view.rollout, now, rng, patient_deadline), {}
    if is_over:
        return _step(
            Making(state, cluster, view, Tasks(members=(), lost=(), views={}), progress, now, rng, batch)
        )
    healthy_after_s = healthy_after(view.service, healthy_after_s)
    # Ends and digests come first: they decide which tasks count as healthy, and which run the wrong image.
    if view.service.status is ServiceStatus.ACTIVE:
        _count_ends(state, cluster, progress, healthy_after_s)
        may_migrate = len(view.service.deployments) > 1 and volumes_of_service(state, view)
        progress.ran_last = (last_to_run if may_migrate else ran_last)(state, view)
        asked = preparing.take_answers(state, view, progress)
        images.pin(state, cluster, progress)
    tasks = tasks_of(
        state,
        cluster,
        progress.service,
        lost,
        now,
        healthy_after_s=healthy_after_s,
        outlive_s=progress.outlive_s,
        deadline=deadline,
    )
    making = Making(
        state,
        cluster,
        view,
        tasks,
        progress,
        now,
        rng,
        batch,
        rebalances=rebalances,
        asked=asked,
        healthy_after_s=healthy_after_s,
    )
    for task in tasks.views.values():
        making.wake(task.task.protected_until)
    making.wake(tasks.changes_at)
    announce(progress, tasks.views.values())
    is_incomplete = state.has_unreadable_tasks(cluster, name)
    if is_incomplete:
        making.wake(now + UNREADABLE_AGAIN_S)
    if view.service.status is ServiceStatus.DRAINING:
        _drain(making, is_incomplete)
    elif is_incomplete and _has_volumes(making):
        making.report_unable(
            "the record of one of its tasks is invalid, and that task may still use its volumes"
        )
    else:
        # Evidence before verdicts: a healthy task can reset the failures, or make its deployment a fallback.
        progress.observe(tasks.members)
        _look_at_health(making)
        _join_added_groups(making)
        # The breaker is the last verdict, because it also rolls back what exits and alarms have failed.
        progress.fail_on_exit(tasks.members)
        alarms.watch(state, progress)
        staging.judge(making)
        before.judge(making)
        progress.break_circuit(state, cluster)
        if progress.broke:
            making.asked.clear()
        preparing.look_for_newer_images(making)
        # Both of those can change the primary, so all that depends on the primary follows them.
        staging.finish_earlier(making)
        preparing.take_over(making)
        making.wake(progress.warn(warnings_of(state, cluster, progress.service)))
        _await_others(making)
        before.run(making)
        progress.drop_superseded({member.deployment for member in tasks.members})
        if view.service.is_replica:
            _replicas(making)
        else:
            reconcile_daemon(making)
    before.withdraw(making)
    # Both need this step's starts: a lost task is given up once it is replaced, and a start pins volumes.
    _abandon(making)
    _pin_found_volumes(making)
    return _step(making)


def _step(making: Making) -> Step:
    progress, preparations = making.progress, tuple(preparing.changes(making))
    if making.starts or making.stops or making.abandoned:
        progress.steady = False
    if making.starts:
        progress.tell(events.started(making.name, [start.task_id for start in making.starts]))
    if making.stops:
        progress.tell(events.stopped(making.name, [stop.view.id for stop in making.stops]))
    if leaving := {stop.view.id for stop in (*making.stops, *making.abandoned)}:
        announce(progress, making.tasks.views.values(), leaving)
    return Step(
        at=making.state.revision,
        cluster=making.cluster,
        before=making.before,
        service=progress.service,
        rollout=progress.rollout(),
        starts=tuple(making.starts),
        stops=tuple(making.stops),
        abandoned=tuple(making.abandoned),
        volumes=tuple(making.volumes),
        releases=tuple(making.releases),
        holds=tuple(holds.changes(making)),
        rescinds=tuple(making.rescinds),
        preparations=preparations,
        jobs=tuple(making.jobs),
        awaited_jobs=tuple(making.awaited_jobs),
        now=making.now,
        wake_at=making.wake_at,
        why=making.why,
        awaits=making.awaits,
        stays_uneven=making.stays_uneven,
    )


def _has_volumes(making: Making) -> bool:
    definitions = (definition_of(making, deployment) for deployment in making.service.deployments)
    return any(definition is None or definition.volumes for definition in definitions)


def _pin_found_volumes(making: Making) -> None:
    """Record the home of volumes that exist already, so that it is noticed if they vanish."""
    volumes = {volume.name: volume for volume in volumes_of_service(making.state, making.before)}
    if volumes and not making.starts:
        making.volumes += Whereabouts(making.state, making.cluster, volumes.values()).found()


def _abandon(making: Making) -> None:
    """Give the tasks of lost instances up: they are to stop whenever their agent is back.

    Those that nothing takes the place of are left alone: they may well run, and be found to when it was not
    the instances that were gone, but the way to them.
    """
    by_instance: dict[str, list[str]] = {}
    lost = _least_useful_first(making)
    kept = min(_missing(making), sum(_may_serve(making, view) for view in lost))
    del lost[max(making.refunded, len(lost) - kept) :]
    for view in lost[:STOPS_MAX]:
        by_instance.setdefault(view.instance, []).append(view.id)
        making.abandoned.append(Stop(view, why_lost(view)))
    for instance in sorted(by_instance):
        machine = making.state.instance(making.cluster, instance)
        is_connected = machine is not None and machine.connected
        making.progress.tell(events.lost(making.name, instance, by_instance[instance], is_connected))


def _least_useful_first(making: Making) -> list[TaskView]:
    def rank(view: TaskView) -> tuple[bool, bool, float, str]:
        is_of_primary = view.task.started_by == making.progress.primary.id
        return _may_serve(making, view), is_of_primary, view.task.created_at, view.id

    return sorted(making.tasks.lost, key=rank)


def _may_serve(making: Making, view: TaskView) -> bool:
    """Say whether a lost instance's task would be wanted, if its agent came back now."""
    instance = making.state.instance(making.cluster, view.instance)
    if making.service.status is not ServiceStatus.ACTIVE or view.is_to_stop or instance is None:
        return False
    if instance.status is InstanceStatus.DRAINING:
        return bool(volumes_of_task(making.state, view))  # it could run nowhere else
    return instance.status is InstanceStatus.ACTIVE


def _missing(making: Making) -> int:
    """Return how many tasks a service has too few, this step's counted, as far as its maximum has room.
    A daemon's are missing wherever they are lost: no other instance makes up for them."""
    service, members = making.service, making.tasks.members
    if service.status is not ServiceStatus.ACTIVE:
        return 0
    if not service.is_replica:
        return len(making.tasks.lost)
    goal = making.goal_for(making.progress.wanted)
    stopping = {stop.view.id for stop in making.stops}
    kept = sum(keeps(member, goal) and member.id not in stopping for member in members)
    started = Counter(start.task.started_by for start in making.starts)
    # While the fallback stands in, what the primary lacks is no reason to keep a lost task.
    of_primary = 0 if goal.fallback and goal.is_failing else goal.desired - kept - started[goal.primary]
    missing = max(of_primary, lacking(members, goal) - started[goal.fallback])
    return max(0, min(missing, goal.maximum - len(members) - len(making.starts)))


def _drain(making: Making, is_incomplete: bool) -> None:
    """The service is deleted: stop everything, then make it INACTIVE, unless a task is unaccounted for."""
    active = [member for member in making.tasks.members if member.active]
    making.stop(active[:STOPS_MAX], "Service deleted")
    if not making.tasks.members and not making.tasks.lost and not is_incomplete:
        making.progress.service = replace(making.service, status=ServiceStatus.INACTIVE, deployments=())


def _count_ends(state: ClusterState, cluster: str, progress: Progress, healthy_after_s: float) -> None:
    """Take note of tasks that ended by themselves, each once: the rollout says up to which revision."""
    service = progress.service
    ends, progress.counted_to = ends_of(state, cluster, service, progress.counted_to, healthy_after_s)
    ends = [end for end in ends if not progress.ends_for_good(end.deployment, end.task, end.exit_code)]
    progress.forget_ends()
    for end in ends:
        if not end.reason.startswith("ContainerVanishedError"):  # an engine's death says nothing of a release
            progress.ended(end.deployment, end.ran_s)
        if not end.failed:
            progress.ran_well(end.deployment)
    for deployment in service.deployments:
        failed = [end for end in ends if end.failed and end.deployment == deployment.id]
        progress.failed_tasks(deployment.id, len(failed), failed[-1].reason if failed else "")


def _look_at_health(making: Making) -> None:
    """See who shows that a deployment is well again, and tell who is ill."""
    for member in making.tasks.members:
        if member.healthy:
            since = running_since(making.tasks.views[member.id])
            making.wake(making.progress.runs(member.deployment, since))
    for how, ill in by_illness(making.tasks.members).items():
        making.wake(making.progress.tell_unhealthy([member.id for member in ill], how))


def _join_added_groups(making: Making) -> None:
    """Have groups that were added without a deployment judge the primary, once its tasks are healthy there.

    Until then a wrong health check cannot end the tasks that worked before it.
    """
    service, primary = making.service, making.progress.primary
    if not set(primary.load_balancers) < set(service.load_balancers):
        return
    judged = judged_groups(making.state)
    own = (view for view in making.tasks.views.values() if view.task.started_by == primary.id)
    verdicts = {
        verdict
        for view in own
        for verdict in health_of(making.state, service, view, judged, service.load_balancers).values()
    }
    if verdicts == {TargetState.HEALTHY}:
        making.progress.change_primary(load_balancers=service.load_balancers)


def _await_others(making: Making) -> None:
    """Hold the primary back until the services that it starts after are ready; from then on, never."""
    has_cause = making.service.starts_after or making.service.outgoing
    if not has_cause or making.progress.current.is_released or making.progress.broke:
        return
    if making.awaits:  # for its machine: what it starts after may be ready now, and no longer then
        return
    if wait := awaited(making.state, making.before):
        making.awaits = True
        kind = WAITS if wait.reason.startswith(WAITS) else wait.reason
        making.wake(making.progress.tell_again(events.waits(making.name, wait.reason), kind))
    else:
        making.progress.release()


def _replicas(making: Making) -> None:
    if staging.stop_given_up(making):
        return
    if is_apart(making.progress.primary, making.progress.current):
        staging.run_both(making, partial(_start, making))
        return
    follow_moves(making)
    members, progress = making.tasks.members, making.progress
    goal = making.goal_for(making.progress.wanted)
    wanted = starts(members, goal)
    _start_fallback(making, wanted.again)
    short = wanted.short
    is_short = bool(wanted.count or wanted.short)
    is_blocked = making.is_barred(is_short) or making.waits_for_volumes(is_short)
    held = is_blocked or making.is_held()
    if wanted.count and not held:
        short += _start(making, progress.primary, wanted.count)
    # A release without a place never fails, and must not keep the service from repairing itself.
    if is_short and (is_blocked or (short and not held)) and not goal.is_failing:
        fallback = making.usable_fallback(goal)
        if fallback and (is_blocked or preparing.reports_no_place(making)):
            making.stand_in = fallback
            goal = making.goal_for(progress.wanted)
            _start_fallback(making, 0 if making.starts else starts(members, goal).again)
    chosen = stops(members, goal, 0 if held else short, starting=bool(making.starts))
    if chosen and short and not held:
        chosen = preparing.those_replaceable(making, chosen, stops(members, goal, 0))
    making.stop_members(chosen)
    for member in chosen:
        progress.moves.pop(member.id, None)  # no longer needed, which says nothing about its zone
    if short and not held and not chosen and not making.starts:
        _stuck(making, goal)
    if making.settle(goal) and progress.steady:
        begin_moves(making, goal)


def _start_fallback(making: Making, count: int) -> None:
    if count and (fallback := making.progress.fallback) and not making.backs_off(fallback):
        _start(making, fallback, count)


def _start(making: Making, deployment: Deployment, count: int) -> int:
    """Start up to ``count`` tasks; return how many have no place (those beyond the batch not counted)."""
    definition = definition_of(making, deployment)
    if definition is None:
        making.report_unable(f"task definition {deployment.task_definition} does not exist")
        return 0
    if making.volumes:
        return 0  # another deployment's tasks may be deciding where its volumes live: wait for that step
    if making.starts and making.service.team:
        return 0  # they are not in the team's quota yet
    waiting, count = count, min(count, making.batch - len(making.starts))
    asked = making.cluster, service_for(making, deployment), definition
    is_held_for_other = serving_apart(making.before) == making.progress.primary.id != deployment.id
    state, held = (
        (making.state, {}) if making.starts or is_held_for_other else placing.held_room(making.state, *asked)
    )
    state = holds.without_room_of_others(state, making)
    lost = frozenset(view.instance for view in making.tasks.lost)
    turns = placed_by_pool(making, deployment), waiting, making.prepared or _trusted(making, deployment)
    leaving = _leaving(making)

    def choose(seen: ClusterState, most: int) -> placing.Chosen:
        return placing.choose(seen, *asked, most, making.rng, leaving, making.now, lost, *turns)

    chosen = choose(state, count)
    # A replacement goes before work that waits for room, as it would if the old task stopped first.
    overtaken = [] if chosen.instances or making.starts else holds.waiting(making, held)
    if overtaken and (replaced := count if making.stand_in else min(count, len(_going(making)))):
        chosen = replace(choose(holds.without(state, making.cluster, overtaken), replaced), why=chosen.why)
    # The offer that uses lost tasks' quota also gives them up. Between two offers, others could take it.
    needs_refund = making.service.team and making.tasks.lost and not (chosen.instances or making.starts)
    refunds = list(_refunds(making, state)) if needs_refund else []
    if refunds:
        chosen = choose(refunds[-1], count)
    for instance in chosen.instances:
        if making.awaits_first_task(deployment, definition, instance):
            break
        making.starts.append(new_task(making, deployment, definition, instance, chosen.alone))
        making.volumes = list(chosen.volumes)
        making.rescinds += [it for it in chosen.rescinds.get(instance, ()) if it not in making.rescinds]
        if held.get(instance):
            making.releases += placing.used_holds(
                making.state, making.cluster, instance, held[instance], definition
            )
    making.releases += holds.given_up_to_starts(making, overtaken)
    if refunds and making.starts:
        need = need_of_service(making.service, definition)
        allowances = (allowance(refund, making.cluster, need) for refund in refunds)
        making.refunded = 1 + sum(allowed < len(making.starts) for allowed in allowances)
    if unplaced := count - len(chosen.instances):
        making.report_unable(chosen.why + _way_out(making, definition))
    return unplaced


def _trusted(making: Making, deployment: Deployment) -> list[str]:
    """Return the instances to try first, if the engines of others have hung on this service's tasks.

    Those may still answer pings. They are not ruled out, because the task may be what hangs.
    """
    state, known = making.state, making.progress.of(deployment.id)
    suspects = {view.instance for view in making.tasks.lost if view.is_unseen}
    if known and known.failed_tasks:
        for view in state.tasks(making.cluster, started_by=deployment.id, last=LastStatus.STOPPED):
            if view.status and (view.status.stopped_reason or "").startswith("DockerTimeoutError"):
                suspects.add(view.instance)
    return [name for name in state.instance_ids(making.cluster) if name not in suspects] if suspects else []


def _refunds(making: Making, state: ClusterState) -> Iterator[ClusterState]:
    """Yield the states in which the team has the quota of one, two and more of the lost tasks back."""
    for view in _least_useful_first(making)[:STOPS_MAX]:
        state = planned = PlannedState.on_top_of(state, making.cluster)
        planned.charge(view.task.team, view.task.claim, -view.task.is_charged)
        yield planned


def _way_out(making: Making, definition: TaskDefinition) -> str:
    """Return what would let an update go on that can neither start a task, for quota, nor stop one."""
    goal, members = making.goal_for(making.progress.wanted), making.tasks.members
    is_updating = any(not keeps(member, goal) for member in members)
    if not is_updating or making.starts or goal.minimum < len(members):
        return ""
    is_over = placing.over_maximum(making.state, making.cluster, making.service, definition, 0)
    return "; raise it, or lower minimumHealthyPercent so that old tasks stop first" if is_over else ""


def _leaving(making: Making) -> Counter[str]:
    """Count by instance the tasks that should run as far as their records say, and are about to go."""
    lost = [v.instance for v in making.tasks.lost if v.task.desired_status is DesiredStatus.RUNNING]
    return Counter(_going(making) + lost)


def _going(making: Making) -> list[str]:
    """Return the instance of each member that is to be replaced."""
    goal = making.goal_for(making.progress.wanted)
    return [member.instance for member in making.tasks.members if member.active and not keeps(member, goal)]


def _stuck(making: Making, goal: Goal) -> None:
    """Nothing may be started for the maximum, nor stopped for the minimum, and nothing will change that."""
    if goal.maximum <= goal.minimum and all(member.healthy for member in making.tasks.members):
        making.wake(making.progress.tell_again(events.stuck(making.name), events.STUCK))
