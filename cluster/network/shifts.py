"""Traffic shifting during a staged release (``cluster.records.staging``). PURE.

The new tasks are targets of an *alternate* group: that of ``advancedConfiguration``, or else a twin of the
service's, which has no record. Balancers give it its share of what any rule forwards to the service's group.
In the end the new tasks join that too. So no listener is ever rewritten, and none is left half-way.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from cluster.records import Action, ForwardTo, Listener, LoadBalancer, ServiceStatus, TargetGroup
from cluster.records.staging import WHOLE
from cluster.state import ClusterState
from cluster.state.stages import shifted_to

ADVANCED = "advancedConfiguration"
TWIN = "_next"
"""After a group's name. ELBv2 allows no underscore in one."""


class Split(NamedTuple):
    """Of one group's requests."""

    group: str
    alternate: str
    deployment: str
    """Empty: no release is under way, and only the test rule is concerned."""
    share: int
    is_tested: bool
    test_rule: str
    """The id of a rule or a listener."""


def group_of_arn(arn: str) -> str:
    """Return the name in a target group's ARN: ``…:targetgroup/NAME/ID``."""
    parts = arn.rpartition(":")[2].split("/")
    return parts[1] if len(parts) == 3 and parts[0] == "targetgroup" else ""


def advanced(entry: LoadBalancer, name: str) -> str:
    given = entry.extra.get(ADVANCED)
    return str(given.get(name) or "") if isinstance(given, Mapping) else ""


def alternate_arn(entry: LoadBalancer) -> str:
    head, _, group_id = entry.target_group_arn.rpartition("/")
    return advanced(entry, "alternateTargetGroupArn") or f"{head}{TWIN}/{group_id}"


def group_named(state: ClusterState, name: str) -> TargetGroup | None:
    """Return a target group, or the twin of one."""
    at = state.target_groups.get(name.removesuffix(TWIN))
    return None if at is None else at.record if at.record.name == name else replace(at.record, name=name)


def splits_of(state: ClusterState) -> Iterator[Split]:
    for view in (view for cluster in state.cluster_names() for view in state.services(cluster)):
        service, primary = view.service, view.service.primary
        if primary is None or service.status is not ServiceStatus.ACTIVE:
            continue
        if not (primary.staging or service.deployment_configuration.is_staged):
            continue
        deployment, step = shifted_to(view) or (primary, None)
        for entry in service.load_balancers:
            yield Split(
                group=group_of_arn(entry.target_group_arn),
                alternate=group_of_arn(alternate_arn(entry)),
                deployment=deployment.id if step else "",
                share=step.share if step else 0,
                is_tested=step is not None and step.is_tested,
                test_rule=advanced(entry, "testListenerRule").rpartition("/")[2],
            )


def with_split(listener: Listener, split: Split) -> Listener:
    """Return a listener as it is served. The alternate group comes first, and has all that is its share."""
    pair = split.group, split.alternate

    def served(actions: tuple[Action, ...], rule: str) -> tuple[Action, ...]:
        return tuple(replace(it, forward=shares(it.forward, rule)) if it.forward else it for it in actions)

    def shares(forward: tuple[ForwardTo, ...], rule: str) -> tuple[ForwardTo, ...]:
        is_test = rule == split.test_rule and all(to.group in pair for to in forward)
        if not is_test and not (split.deployment and any(to.group == split.group for to in forward)):
            return forward
        share = WHOLE * split.is_tested if is_test else split.share
        weight = 1 if is_test else sum(to.weight for to in forward if to.group in pair)
        others = (replace(to, weight=to.weight * WHOLE) for to in forward if to.group not in pair)
        own = ForwardTo(group=split.group, weight=weight * (WHOLE - share))
        if not split.deployment:
            return (own,)
        return _reduced((ForwardTo(group=split.alternate, weight=weight * share), own, *others))

    rules = tuple(replace(rule, actions=served(rule.actions, rule.id)) for rule in listener.rules)
    return replace(listener, rules=rules, default_actions=served(listener.default_actions, listener.id))


def _reduced(forward: tuple[ForwardTo, ...]) -> tuple[ForwardTo, ...]:
    """HAProxy draws numbers of 32 bits, and each split of one rule multiplies its weights."""
    divisor = 1 + sum(to.weight for to in forward) // (1 << 30)
    return tuple(replace(to, weight=-(-to.weight // divisor)) for to in forward)
