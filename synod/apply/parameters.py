"""The parameters of a member's service: those of the file, those that it inherits, and defaults."""

from collections.abc import Mapping
from typing import Any

from cluster.autoscaling.scaling import scaled
from cluster.deployments.projects import is_active
from cluster.state import ServiceView
from synod.apply import adoption, routes
from synod.apply.draft import Draft
from synod.compose.project import GRACE, GRACE_S, Member

_DEFAULTS: Mapping[str, Any] = {
    "desiredCount": 1,
    "placementConstraints": [],
    "placementStrategy": [],
    GRACE: 0,
}
_CONFIGURATION = "deploymentConfiguration"
_CONFIGURATION_DEFAULTS: Mapping[str, Any] = {
    "maximumPercent": 200,
    "minimumHealthyPercent": 100,
    "deploymentCircuitBreaker": {"enable": False, "rollback": False},
}
"""What a parameter returns to when the file no longer has it."""
_OWN_GRACES = (None, 0, GRACE_S)


def parameters_of(draft: Draft, member: Member, name: str, view: ServiceView | None) -> dict[str, Any]:
    """Return what a member's service is to have; whatever else it has stays."""
    known = draft.record.record.members if draft.record and view and is_active(view) else ()
    stated = {key for each in known if each.service == name for key in each.stated}
    sources = adoption.holders(draft.state, draft.views, draft.wanted[name])
    params = {key: value for key, value in _DEFAULTS.items() if key in stated}
    params |= routes.entries_left(draft, view) if view and is_active(view) else {}
    params |= adoption.inherited(view, sources, draft.wanted, name)
    if member.service.get("schedulingStrategy") == "DAEMON":
        params.pop("desiredCount", None)
    elif view is not None and is_active(view):
        params["schedulingStrategy"] = "REPLICA"
    params |= member.service
    if scaled(draft.state, draft.cluster, name):
        params.pop("desiredCount", None)
    has_breaker = "deploymentCircuitBreaker" in member.service.get(_CONFIGURATION, ())
    is_exposed = params.get("loadBalancers") or (view and is_active(view) and view.service.load_balancers)
    if is_exposed and not has_breaker:
        params[GRACE] = GRACE_S  # as `synod expose` has set it
    if view and is_active(view) and view.service.health_check_grace_period_seconds not in _OWN_GRACES:
        params.pop(GRACE, None)
    if reset := {key: value for key, value in _CONFIGURATION_DEFAULTS.items() if key in stated}:
        params[_CONFIGURATION] = reset | params.get(_CONFIGURATION, {})
    return params


def stated_by(member: Member) -> tuple[str, ...]:
    given = {*member.service, *member.service.get(_CONFIGURATION, ())}
    return tuple(sorted(given & {*_DEFAULTS, *_CONFIGURATION_DEFAULTS}))
