"""Moves a route to another target group once that group can serve requests.

Until then the rule names the new group with weight 0, so that the balancers check its targets.
"""

from collections.abc import Iterable
from dataclasses import replace

from cluster import keys
from cluster.controller import Context, Controller, Key, Result
from cluster.kinds import Kind
from cluster.network.targets import balanced_services
from cluster.offers.common import put_if
from cluster.records import Action, ForwardTo, Rule, ServiceStatus, Tag
from cluster.state import ClusterState
from synod.api.elbv2.targets import health_in

PROJECT_TAG = "synod:project"
"""Of a rule that a Compose file asks for: ``CLUSTER/PROJECT``."""
MOVING = Tag(key="synod:moving", value="true")


def groups_of(rule: Rule) -> list[str]:
    return [to.group for action in rule.actions for to in action.forward]


def is_moving(rule: Rule) -> bool:
    return MOVING in rule.tags and [to.weight for action in rule.actions for to in action.forward] == [1, 0]


def destinations_of(rule: Rule) -> list[str]:
    """Return the groups that a rule has once it has moved."""
    return groups_of(rule)[1:] if is_moving(rule) else groups_of(rule)


def towards(state: ClusterState, rule: Rule, group: str) -> Rule:
    """Return a rule that forwards to a group, or is moving there if only its present group can answer."""
    present, tags = next(iter(groups_of(rule)), group), tuple(tag for tag in rule.tags if tag != MOVING)
    if present == group or "healthy" in _health(state, group) or not may_answer(state, present):
        return replace(rule, actions=(Action(forward=(ForwardTo(group=group),)),), tags=tags)
    forward = ForwardTo(group=present, weight=1), ForwardTo(group=group, weight=0)
    return replace(rule, actions=(Action(forward=forward),), tags=(*tags, MOVING))


def _health(state: ClusterState, group: str) -> set[str]:
    return {health["State"] for health in health_in(state, group).values()}


def may_answer(state: ClusterState, group: str) -> bool:
    """Targets that serve are ``initial`` again while a new balancer checks them."""
    services = balanced_services(state).get(group, ())
    is_active = any(view.service.status is ServiceStatus.ACTIVE for view in services)
    return is_active and bool(_health(state, group) & {"healthy", "initial"})


class RouteMoves(Controller):
    """Its keys are the listeners that have a moving rule."""

    name = "route-moves"
    kinds = (Kind.LISTENER, Kind.SERVICE, Kind.SEEN_TARGETS, Kind.BALANCER_PROCESS)

    def keys(self, context: Context) -> Iterable[Key]:
        return [
            (name,) for name, at in context.state.listeners.items() if any(map(is_moving, at.record.rules))
        ]

    def reconcile(self, context: Context, key: Key) -> Result:
        state = context.state
        if (at := state.listeners.get(key[0])) is None:
            return Result()
        rules = tuple(
            towards(state, rule, *destinations_of(rule)) if is_moving(rule) else rule
            for rule in at.record.rules
        )
        if rules == at.record.rules:
            return Result()
        label = f"move a route at port {at.record.port}"
        return Result([put_if(keys.listener(key[0]), at.revision, replace(at.record, rules=rules), label)])
