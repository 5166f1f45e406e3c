"""Blue/green, canary and linear releases, as states of a rollout (``cluster.state.stages``). PURE.

Until CLEAN_UP both releases have all their tasks, and each makes up for its own losses. A step is over when
the new tasks are healthy, every balancer does what it says, and its time or its pause has ended. From
CLEAN_UP on it is a rolling update whose new tasks are all there.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from cluster.network.aliases import connect_of
from cluster.network.shifts import group_of_arn
from cluster.records import BalancerProcess, Deployment
from cluster.records.staging import Position, Shift, Stage
from cluster.state.stages import Step, is_apart, position_of, shared, shifted_to, step_of, steps_of
from cluster.status.health import balancer_names
from journal.model.clocks import is_future
from schedulers.service import events
from schedulers.service.making import Making
from schedulers.service.rolling import STOPS_MAX, Goal, Member, Phase, keeps, starts, stops
from schedulers.service.rollout import ERRORS, TIMED_OUT, UNEVALUATED_AGAIN_S

ERRORS_MIN = 5
DEVIATIONS_MIN = 4.0
"""The rates are compared every few seconds, so a difference must be far less likely by chance than once."""
FACTOR_MIN, EXCESS_MIN = 2.0, 0.01
"""With many requests, a trifle is significant."""
FINISH_S_MAX = 120.0
"""That a release waits for the one before to be finished: it may be what repairs that."""
COUNTED_S = 180.0
"""A timed step ends only when a balancer has counted errors for so long, or for all of its time."""
NAMED_BAKE_S_MIN = 15.0
"""Callers by name learn of the new tasks only now: the old ones stay while caches expire and checks pass."""


def is_clearly_worse(counts: Shift) -> bool:
    """Say whether the new release's error rate is: by a two-proportion z-test, and by a margin."""
    if counts.new_errors < ERRORS_MIN or not counts.old_requests:
        return False
    new, old = counts.new_errors / counts.new_requests, counts.old_errors / counts.old_requests
    both = (counts.new_errors + counts.old_errors) / (counts.new_requests + counts.old_requests)
    deviation = math.sqrt(both * (1 - both) * (1 / counts.new_requests + 1 / counts.old_requests))
    return new >= max(FACTOR_MIN * old, old + EXCESS_MIN, old + DEVIATIONS_MIN * deviation)


def judge(making: Making) -> None:
    """Give the primary up if its errors say so, or a pause has lasted too long."""
    progress, primary = making.progress, making.progress.primary
    if (step := step_of(primary, progress.current)) is None or step.stage is Stage.CLEAN_UP:
        return
    reports = [shift for it in _balancers(making) if (shift := (it.shifts or {}).get(primary.id))]
    names = "new_requests", "new_errors", "old_requests", "old_errors"
    totals: dict[str, Any] = {name: sum(getattr(report, name) for report in reports) for name in names}
    counts = Shift(**totals)
    position = progress.current.position
    if is_clearly_worse(counts):
        progress.give_up(f"{ERRORS} {events.error_rates(counts)}")
    elif position and step.pause and making.now >= progress.deadline(position.since, step.pause.timeout_s):
        goes_on = step.pause.continues or position.is_continued or position.is_promoted
        if not goes_on:
            progress.give_up(f"{TIMED_OUT} at {step.stage}.")


def finish_earlier(making: Making) -> None:
    """Promote a release that had all requests when it was replaced. The primary waits for its old tasks."""
    progress, members = making.progress, making.tasks.members
    earlier, _ = shifted_to(making.before) or (progress.primary, None)
    if earlier.id == progress.primary.id or earlier.staging is None or progress.broke:
        return
    making.awaits, position = True, position_of(progress.of(earlier.id))
    if not position.is_cleaning_up:
        works = any(member.healthy and member.deployment == earlier.id for member in members)
        last = Position(step=len(steps_of(earlier.staging)) - 1, since=making.now, is_cleaning_up=True)
        progress.move_to(last if works else Position(), earlier.id)
    elif abs(making.now - position.since) >= FINISH_S_MAX or all(
        member.deployment == earlier.id for member in members
    ):
        progress.end_staging(earlier.id)
    else:
        making.wake(position.since + FINISH_S_MAX)


def stop_given_up(making: Making) -> bool:
    """Stop the tasks of staged releases that were rolled back or replaced; say whether there are any."""
    earlier = making.service.deployments[1:]
    apart = {it.id for it in earlier if is_apart(it, making.progress.of(it.id))}
    doomed = [member for member in making.tasks.members if member.active and member.deployment in apart]
    making.stop_members(doomed[:STOPS_MAX])
    return bool(making.stops)


def run_both(making: Making, start: Callable[[Deployment, int], int]) -> None:
    """Keep both releases at the desired count. ``start`` returns how many tasks have no place."""
    progress, primary, members = making.progress, making.progress.primary, making.tasks.members
    goal = making.goal_for(making.service.desired_count)
    new = [member for member in members if member.deployment == primary.id]
    if (fallback := progress.fallback) and goal.fallback:
        old = [member for member in members if member.deployment != primary.id]
        _keep(making, fallback, old, replace(goal, primary=fallback.id, fallback=""), start)
    goal = Goal(primary=primary.id, desired=goal.desired, minimum=0, maximum=2 * goal.desired)
    step = _advance(making, is_whole=sum(keeps(it, goal) and it.healthy for it in new) >= goal.desired)
    if step and step.has_tasks and not (making.is_held() or making.is_barred(len(new) < goal.desired)):
        _keep(making, primary, new, goal, start)


def _keep(
    making: Making,
    deployment: Deployment,
    members: Sequence[Member],
    goal: Goal,
    start: Callable[[Deployment, int], int],
) -> None:
    wanted, short = starts(members, goal), 0
    if not making.backs_off(deployment):
        short = wanted.short + (start(deployment, wanted.count) if wanted.count else 0)
    is_ill = any(member.ailing for member in members)  # only such a one gives up its room
    making.stop_members(stops(members, goal, short if is_ill else 0, starting=bool(making.starts)))


def _advance(making: Making, *, is_whole: bool) -> Step | None:
    """Go on as far as may be; return the step that the primary is at, or None if it cannot go on."""
    progress, primary, now = making.progress, making.progress.primary, making.now
    step = step_of(primary, progress.current)
    if step is None or primary.staging is None or making.awaits:
        return None
    position, steps = position_of(progress.current), steps_of(primary.staging)
    if not position.since or is_future(position.since, now):
        position = replace(position, since=now)
    if step.wait_s and not (step.pause or position.is_promoted) and _is_silent(making):
        progress.move_to(replace(position, silent_since=position.silent_since or now))
        return step
    if position.silent_since:
        since = min(now, position.since + max(0.0, now - position.silent_since))
        position = replace(position, since=since, silent_since=None)
    if step.wait_s and step.has_tasks and not (step.pause or position.is_promoted):
        position = replace(position, since=_tried_since(making, position.since))
    while step.stage is not Stage.CLEAN_UP and _is_over(making, step, position, is_whole=is_whole):
        before, step = step, steps[min(position.step + 1, len(steps) - 1)]
        is_last = step.stage is Stage.CLEAN_UP
        position = Position(
            step=position.step + 1, since=now, is_promoted=position.is_promoted, is_cleaning_up=is_last
        )
        if step.share != before.share:
            progress.tell(events.of_deployment(making.name, primary.id, shared(step)))
        if step.stage is Stage.BAKE_TIME:
            progress.begin_baking()
    if step.pause and position != progress.current.position and not position.is_continued:
        progress.tell(events.of_deployment(making.name, primary.id, f"is paused at {step.stage}"))
    progress.move_to(position)
    return step


def _tried_since(making: Making, since: float) -> float:
    """Return when a timed step begins again, if all its tasks were lost with their machines; else ``since``.

    After a power cut of the whole cluster, no scheduler has seen the silence.
    """
    primary = making.progress.primary.id
    members = (member for member in making.tasks.members if member.deployment == primary)
    oldest = min((member.created_at for member in members), default=since)
    if not since < oldest <= making.now:
        return since
    tasks = making.state.tasks(making.cluster, started_by=primary)
    is_lost = any(view.is_lost_with_machine and view.task.created_at <= since for view in tasks)
    return oldest if is_lost else since


def _is_over(making: Making, step: Step, position: Position, *, is_whole: bool) -> bool:
    progress, wait_s = making.progress, step.wait_s
    if step.stage is Stage.RECONCILE_SERVICE and len({it.deployment for it in making.tasks.members}) <= 1:
        return True
    if step.stage is Stage.BAKE_TIME and wait_s is not None:
        wait_s = max(wait_s, progress.bake_s)
        if making.now < position.since + NAMED_BAKE_S_MIN and _has_names(making):
            making.wake(position.since + NAMED_BAKE_S_MIN)
            return False
    if not (position.is_promoted or position.is_continued):
        ends_at = None if wait_s is None else progress.deadline(position.since, wait_s)
        if ends_at is None or making.now < ends_at:
            making.wake(ends_at)
            return False
        if not (step.pause or _was_counted(making, step)):
            return False
        if step.stage is Stage.BAKE_TIME and progress.awaits_alarms():
            making.wake(making.now + UNEVALUATED_AGAIN_S)
            return False
    reports = ((it.shifts or {}).get(progress.primary.id) for it in _balancers(making))
    is_served = all(it and (it.share, it.is_tested) == (step.share, step.is_tested) for it in reports)
    return not step.has_tasks or (is_whole and is_served and not _is_unheard(making))


def _is_unheard(making: Making) -> bool:
    """Whether all balancers are dead. Their HAProxies still send requests to the old tasks."""
    return bool(_is_balanced(making) and balancer_names(making.state) and not _balancers(making))


def _is_silent(making: Making) -> bool:
    new = (member for member in making.tasks.members if member.deployment == making.progress.primary.id)
    return {member.phase for member in new if member.active} == {Phase.AWAY} or _is_unheard(making)


def _was_counted(making: Making, step: Step) -> bool:
    """Whether one balancer has counted errors for long enough. A restarted one has lost its counts."""
    shifts = ((balancer.shifts or {}).get(making.progress.primary.id) for balancer in _balancers(making))
    minutes = [shift.counted_minutes or 0 for shift in shifts if shift]
    if not (minutes and making.service.desired_count):
        return True
    return any(counted >= min(step.wait_s or 0, COUNTED_S) // 60 for counted in minutes)


def _has_names(making: Making) -> bool:
    published = making.state.names.published
    return bool(connect_of(making.service)) or any(
        (making.cluster, member.id) in published for member in making.tasks.members
    )


def _is_balanced(making: Making) -> bool:
    return any(group_of_arn(entry.target_group_arn) for entry in making.service.load_balancers)


def _balancers(making: Making) -> list[BalancerProcess]:
    """Return those that send the service its requests."""
    if not _is_balanced(making):
        return []
    return [at.record for at in making.state.balancer_processes.values() if at.record.serves]
