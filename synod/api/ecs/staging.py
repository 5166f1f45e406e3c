"""Converts ``deploymentConfiguration.strategy`` and related settings to a deployment's ``Staging``."""

from collections.abc import Mapping
from typing import Any

from cluster.deployments.fallback import trust_in
from cluster.network.shifts import advanced, group_of_arn
from cluster.network.targets import has_group
from cluster.records import Service
from cluster.records.pins import holds_data
from cluster.records.staging import WHOLE, Pause, Stage, Staging
from cluster.state import ClusterState, ServiceView
from cluster.storage.handover import uses_of
from cluster.storage.volumes import as_service_runs, volumes_of
from synod.api.ecs.errors import invalid, unsupported

MINUTES_MAX, PAUSE_MINUTES_MAX, HOOKS_MAX = 1_440, 20_160, 10
BAKE_MINUTES = 15
_STEPS = {
    "CANARY": ("canaryConfiguration", "canaryPercent", 0.1, 5.0, "canaryBakeTimeInMinutes", 10),
    "LINEAR": ("linearConfiguration", "stepPercent", 3.0, 10.0, "stepBakeTimeInMinutes", 6),
}
"""By strategy: its parameter; the percent's name, least and default; the time's name and default."""
_UNHOOKED = (Stage.SCALE_UP, Stage.BAKE_TIME, Stage.CLEAN_UP)


def check_given(given: Mapping[str, Any], strategy: str) -> None:
    """Raise ``ApiError`` for what a call gives that its service's strategy would ignore."""
    for owner, (name, *_) in _STEPS.items():
        if given.get(name) and strategy != owner:
            raise invalid(f"deploymentConfiguration.{name} needs the strategy {owner}.")
    if given.get("lifecycleHooks") and strategy in ("", "ROLLING"):
        raise unsupported(
            "deploymentConfiguration.lifecycleHooks need the strategy BLUE_GREEN, CANARY or LINEAR."
        )


def staging_of(service: Service) -> Staging | None:
    """Return what a service's configuration asks of its deployments. Raises ``ApiError``."""
    configuration = service.deployment_configuration
    if not configuration.is_staged:
        return None
    if configuration.strategy not in ("BLUE_GREEN", *_STEPS):
        raise invalid("deploymentConfiguration.strategy must be ROLLING, BLUE_GREEN, CANARY or LINEAR.")
    shares, step_s = list[int](), 0.0
    if configuration.strategy in _STEPS:
        name, of_percent, least, percent, of_time, minutes = _STEPS[configuration.strategy]
        given = configuration.extra.get(name) or {}
        percent, minutes = given.get(of_percent, percent), given.get(of_time, minutes)
        share = share_of(percent, least, f"{name}.{of_percent}")
        if not 0 <= minutes <= MINUTES_MAX:
            raise invalid(f"{name}.{of_time} must be between 0 and {MINUTES_MAX}.")
        shares, step_s = [*range(share, WHOLE, share)], 60.0 * minutes
        shares = shares[:1] if configuration.strategy == "CANARY" else shares
    hooks = configuration.extra.get("lifecycleHooks") or ()
    if len(hooks) > HOOKS_MAX:
        raise invalid(f"lifecycleHooks can have at most {HOOKS_MAX} items.")
    bake = configuration.bake_time_in_minutes
    return Staging(
        shares=tuple(shares),
        step_s=step_s,
        bake_s=60.0 * (BAKE_MINUTES if bake is None else bake),
        pauses=tuple(pause for hook in hooks for pause in _pauses(hook)),
    )


def share_of(percent: float, least: float, place: str) -> int:
    if not least <= percent <= 100 or abs(10 * percent - round(10 * percent)) > 1e-6:
        raise invalid(f"{place} must be a multiple of 0.1 between {least:g} and 100.")
    return round(10 * percent)


def _pauses(hook: Mapping[str, Any]) -> list[Pause]:
    if hook.get("targetType") != "PAUSE":
        raise unsupported("lifecycleHooks: only the targetType PAUSE is supported here.")
    timeout, stages = hook.get("timeoutConfiguration") or {}, dict.fromkeys(hook.get("lifecycleStages") or ())
    if not stages or not all(stage in set(Stage).difference(_UNHOOKED) for stage in stages):
        raise invalid("lifecycleHooks.lifecycleStages must name stages at which a hook can run.")
    if not 1 <= (minutes := timeout.get("timeoutInMinutes", MINUTES_MAX)) <= PAUSE_MINUTES_MAX:
        raise invalid(f"timeoutConfiguration.timeoutInMinutes must be between 1 and {PAUSE_MINUTES_MAX}.")
    continues = timeout.get("action") == "CONTINUE"
    return [Pause(stage=Stage(stage), timeout_s=60.0 * minutes, continues=continues) for stage in stages]


def check_stageable(state: ClusterState, cluster: str, service: Service) -> None:
    """Raise ``ApiError`` unless two releases of a service can run side by side, and be told apart."""
    if not service.is_replica:
        raise invalid("The daemon scheduling strategy supports only rolling deployments.")
    at = state.definition(service.task_definition)
    for volume in volumes_of(as_service_runs(state, cluster, service, at.record)) if at else ():
        if volume.writes:
            raise invalid(f"Two releases cannot run side by side: the tasks write to volume {volume.name}.")
    if at and service.maximum_percent <= 100:  # its rolling updates never have two writers either
        for path in sorted(use.data for use in uses_of(at.record) if holds_data(use.data)):
            raise invalid(
                f"Two releases cannot run side by side: the tasks write to {path}. Mount it read-only, or if"
                " they can share it, raise maximumPercent (in a Compose file, `order: start-first`)."
            )
    groups = {entry.target_group_arn for entry in service.load_balancers}
    for entry in service.load_balancers if state.balancers else ():
        alternate, group = advanced(entry, "alternateTargetGroupArn"), group_of_arn(entry.target_group_arn)
        if alternate and (alternate in groups or not has_group(state, alternate)):
            raise invalid(f"alternateTargetGroupArn: {alternate} does not exist, or is the service's own.")
        for name, allowed in (
            ("productionListenerRule", {group}),
            ("testListenerRule", {group, group_of_arn(alternate)}),
        ):
            if (arn := advanced(entry, name)) and not allowed & _forwarded_by(state, arn.rpartition("/")[2]):
                raise invalid(f"{name}: {arn} does not exist, or does not forward to target group {group}.")


def _forwarded_by(state: ClusterState, rule_id: str) -> set[str]:
    for listener in (at.record for at in state.listeners.values()):
        actions = {listener.id: listener.default_actions} | {rule.id: rule.actions for rule in listener.rules}
        if rule_id in actions:
            return {to.group for action in actions[rule_id] for to in action.forward}
    return set()


def has_old_release(state: ClusterState, view: ServiceView) -> bool:
    """Without tasks that have worked, a staged release would only hold up the repair."""
    running = {line.record.deployment for line in state.service_index(view.cluster, view.name).values()}
    return any(trust_in(view.rollout.deployment(name), view.service.desired_count) for name in running)
