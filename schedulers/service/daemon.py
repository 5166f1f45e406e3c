"""The step of a daemon service: one task on each eligible instance. PURE."""

from collections.abc import Sequence
from dataclasses import replace

from cluster.offers.shares import release_hold
from cluster.records import Deployment, DesiredStatus, InstanceStatus
from cluster.state import TaskView
from schedulers.service import placing
from schedulers.service.making import Making, definition_of, new_task, service_for
from schedulers.service.preparing import reports_no_place, those_replaceable
from schedulers.service.rolling import Goal, Member, Phase, daemon_starts, daemon_stops, keeps


def reconcile_daemon(making: Making) -> None:
    progress = making.progress
    definition = definition_of(making, progress.primary)
    if definition is None:
        making.report_unable(f"task definition {progress.primary.task_definition} does not exist")
        return
    state, cluster = making.state, making.cluster
    eligibility = placing.eligibility(state, cluster, making.service, definition)
    unchecked = eligibility.unchecked
    wanted = {*eligibility.eligible, *(m.instance for m in making.tasks.members if m.instance in unchecked)}
    lost = {task.instance for task in making.tasks.lost}
    connected = [i for i in sorted(wanted - lost) if (view := state.instance(cluster, i)) and view.connected]
    members = [
        replace(member, leaving=_daemon_leaves(making, member, wanted)) for member in making.tasks.members
    ]
    away = {m.instance for m in members if m.phase is Phase.AWAY and m.instance in wanted}
    desired = len(set(connected) | away)
    if making.service.desired_count != desired:
        progress.service = replace(making.service, desired_count=desired)
    goal = making.goal_for(desired)
    if not progress.current.was_healthy:  # a machine that is lost with a task on trial has had its turn
        trials = sum(task.task.started_by == goal.primary for task in making.tasks.lost)
        goal = replace(goal, minimum=min(desired, making.goal_for(desired + trials).minimum))
    waits = making.waits_for_volumes(not any(keeps(member, goal) for member in members))
    held = waits or making.is_held()
    new, again = daemon_starts(members, goal, connected, tries=0 if progress.stalled else 1)
    if progress.fallback is not None and again and not making.backs_off(progress.fallback):
        _start_on(making, progress.fallback, again)
    if not held:
        _start_on(making, progress.primary, new)
    stand_ins = set() if held else _fill_in(making, goal, members, new)
    stopping = daemon_stops(members, goal, held=held, starting=bool(making.starts))
    stopping = [member for member in stopping if member.id not in stand_ins]
    if stopping and not held:
        unwanted = [member for member in stopping if member.leaving]
        stopping = those_replaceable(making, stopping, [*unwanted, *daemon_stops(members, goal, held=True)])
    # On an instance that was not checked, no task would follow.
    making.stop_members([member for member in stopping if member.instance not in unchecked])
    making.tasks = replace(making.tasks, members=tuple(members))
    if unchecked:
        making.report_unable(f"instance {min(unchecked)} {unchecked[min(unchecked)]}")
    elif not making.why or not waits:
        making.settle(goal)


def _fill_in(making: Making, goal: Goal, members: Sequence[Member], free: Sequence[str]) -> set[str]:
    """Start the fallback where the primary has no room. Return its pending tasks on such instances."""
    if (fallback := making.usable_fallback(goal)) is None:
        return set()
    if not (making.starts or making.backs_off(fallback)):
        _start_on(making, fallback, [instance for instance in free if reports_no_place(making, instance)])
    own = (member for member in members if member.deployment == fallback.id and not member.leaving)
    return {
        task.id for task in own if task.phase is Phase.PENDING and reports_no_place(making, task.instance)
    }


def _start_on(making: Making, deployment: Deployment, instances: Sequence[str]) -> None:
    """Start a daemon's tasks on these instances, as far as they have room."""
    definition = definition_of(making, deployment)
    if definition is None or not instances:
        return
    if making.starts and making.service.team:
        return  # they are not in the team's quota yet
    state, held = placing.held_room(making.state, making.cluster, making.service, definition)
    refused = []
    for instance in instances[: making.batch - len(making.starts)]:
        if making.volumes:
            break  # a task with pinned volumes is placed, and they are on one instance only
        asked = state, making.cluster, service_for(making, deployment), definition
        why = placing.refusal(*asked, instance)
        freeing = placing.offers_in_the_way(*asked, instance, making.now) if why else ()
        why = placing.over_maximum(*asked, len(making.starts)) or ("" if freeing else why)
        if why:
            refused.append(why)
        elif not making.awaits_first_task(deployment, definition, instance):
            making.starts.append(new_task(making, deployment, definition, instance, alone=False))
            making.rescinds += freeing
            making.releases += (
                release_hold(making.state, making.cluster, instance, name) for name in held.get(instance, ())
            )
            making.volumes += placing.volume_conditions(*asked, instance)
    if refused:
        making.report_unable(refused[0])


def _daemon_leaves(making: Making, member: Member, wanted: set[str]) -> bool:
    """Say whether a daemon's task should go: of a draining instance the last one of all."""
    view = making.state.instance(making.cluster, member.instance)
    if view is None or view.status is not InstanceStatus.DRAINING:
        return member.instance not in wanted or (view is not None and member.leaving)
    others = making.state.tasks(making.cluster, instance=member.instance, desired=DesiredStatus.RUNNING)
    return all(other.stopped or _is_daemons(making, other) for other in others)


def _is_daemons(making: Making, view: TaskView) -> bool:
    service = making.state.service(making.cluster, view.task.service) if view.task.service else None
    return service is not None and not service.service.is_replica
