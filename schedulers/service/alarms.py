"""Watches a deployment's alarms (``deploymentConfiguration.alarms``), by ECS's rules. PURE.

If one is in ALARM when the deployment begins, none is watched: that deployment may be the repair. Neither is
a rollback watched. Otherwise they are until the bake time is over, which begins when all tasks are replaced.
Unlike in ECS, it goes on until each has been evaluated near its end: a frozen state proves nothing.
A composite alarm bakes as the metric alarms below it do, and must have caught up with them.

A rollback waits for quota rather than stop the failed tasks first: they may serve most requests, and other
work could take the quota that they free.
"""

from cluster.alarms import composites
from cluster.alarms.alarms import AlarmView, CompositeView
from cluster.alarms.composites import with_descendants
from cluster.records import DeploymentConfiguration, RolloutState
from cluster.records.alarms import StateValue
from cluster.state import ClusterState
from cluster.status.lifecycle import progress_of
from schedulers.service import events
from schedulers.service.rollout import Progress


def watch(state: ClusterState, progress: Progress) -> None:
    """Give the primary up if an alarm says so; else set how long it has to bake."""
    configuration, current = progress.service.deployment_configuration, progress.current
    is_watched = current.rollout_state is RolloutState.IN_PROGRESS and not current.ignores_alarms
    if not (configuration.watched_alarms and is_watched) or progress.primary.rolls_back:
        return
    service, reached = progress.service.service_name, with_descendants(state, configuration.watched_alarms)
    for name in (name for name, view in reached.items() if view is None):
        progress.tell_again(events.no_alarm(service, name), events.no_alarm(service, name))
    watched = (reached[name] for name in configuration.watched_alarms)
    firing = [view for view in watched if view and view.state.value is StateValue.ALARM]
    if earlier := [view.alarm.name for view in firing if view.state.since < progress.primary.created_at]:
        progress.ignore_alarms(earlier[0])
    elif firing:
        progress.fail_on_alarms([view.alarm.name for view in firing])
    else:
        views = [view for view in reached.values() if isinstance(view, AlarmView)]
        progress.bake_s = _bake_s(configuration, views)
        due = _due(configuration, views, current.baking_since)
        behind = [
            name
            for name, it in reached.items()
            if due and isinstance(it, CompositeView) and composites.due(state, it)
        ]
        progress.unevaluated = [it.alarm.name for it, end in due if it.state.confirmed_through < end] + behind


def awaited(state: ClusterState) -> dict[str, list[float]]:
    """Return by alarm the times through which baking deployments need it to be evaluated."""
    ends: dict[str, list[float]] = {}
    for service in (it for cluster in state.cluster_names() for it in state.services(cluster)):
        configuration = service.service.deployment_configuration
        if configuration.watched_alarms and progress_of(service).rollout_state is RolloutState.IN_PROGRESS:
            reached = with_descendants(state, configuration.watched_alarms)
            views = [view for view in reached.values() if isinstance(view, AlarmView)]
            for view, end in _due(configuration, views, progress_of(service).baking_since):
                ends.setdefault(view.alarm.name, []).append(end)
    return ends


def _due(
    configuration: DeploymentConfiguration, views: list[AlarmView], since: float | None
) -> list[tuple[AlarmView, float]]:
    """Two intervals before the end, so that an alarm that is evaluated on time delays nothing."""
    if since is None or not (bake_s := _bake_s(configuration, views)):
        return []
    return [(view, since + max(0, bake_s - 2 * view.alarm.interval_s)) for view in views]


def _bake_s(configuration: DeploymentConfiguration, views: list[AlarmView]) -> float:
    minutes = configuration.bake_time_in_minutes
    return max(map(_reaction_s, views), default=0.0) if minutes is None else 60.0 * minutes


def _reaction_s(view: AlarmView) -> float:
    """Return by when an alarm has judged evaluation periods that all lie after now."""
    alarm = view.alarm
    return alarm.evaluation_periods * alarm.period_s + 2 * alarm.interval_s
