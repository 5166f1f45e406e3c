"""Watches a deployment's alarms (``deploymentConfiguration.alarms``), by ECS's rules. PURE.

If one is in ALARM when the deployment begins, none is watched: that deployment may be the repair. Neither is
a rollback watched. Otherwise they are until the bake time is over, which begins when all tasks are replaced.
"""

from __future__ import annotations

from cluster import alarms
from cluster.alarms import AlarmView
from cluster.records import RolloutState
from cluster.records.alarms import StateValue
from cluster.state import ClusterState
from schedulers.service import events
from schedulers.service.rollout import Progress


def watch(state: ClusterState, progress: Progress) -> None:
    """Give the primary up if an alarm says so; else set how long it has to bake."""
    configuration, current = progress.service.deployment_configuration, progress.current
    is_watched = current.rollout_state is RolloutState.IN_PROGRESS and not current.ignores_alarms
    if not (configuration.watched_alarms and is_watched) or progress.primary.rolls_back:
        return
    service, views = progress.service.service_name, []
    for name in configuration.watched_alarms:
        if view := alarms.find(state, name):
            views.append(view)
        else:
            progress.tell_again(events.no_alarm(service, name), events.no_alarm(service, name))
    firing = [view for view in views if view.state.value is StateValue.ALARM]
    if earlier := [view.alarm.name for view in firing if view.state.since < progress.primary.created_at]:
        progress.ignore_alarms(earlier[0])
    elif firing:
        progress.fail_on_alarms([view.alarm.name for view in firing])
    elif (minutes := configuration.bake_time_in_minutes) is not None:
        progress.bake_s = 60.0 * minutes
    else:
        progress.bake_s = max(map(_reaction_s, views), default=0.0)


def _reaction_s(view: AlarmView) -> float:
    """Return by when an alarm has judged evaluation periods that all lie after now."""
    alarm = view.alarm
    return alarm.evaluation_periods * alarm.period_s + 2 * alarm.interval_s
