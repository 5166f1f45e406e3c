"""The sentences of ``synod status`` about protections that are not enforced. PURE."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import batched

from cluster.arn import Arn
from cluster.autoscaling.alarms import find_any
from cluster.kinds import Kind
from cluster.network.aliases import connect_of
from cluster.network.memberships import is_group, network_ids
from cluster.network.names import registries_of
from cluster.network.targets import has_group
from cluster.records import Service, ServiceStatus
from cluster.records.protections import Protection
from cluster.records.vpcs import DEFAULT_VPC
from cluster.state import ClusterState

NAMES_PER_SENTENCE = 10
"""A heartbeat shortens a long sentence."""
NAME_CHARACTERS_MAX = 80


def accepted(state: ClusterState) -> list[str]:
    """Return sentences that name what operators have accepted."""
    return [
        f"accepted as unenforced: {', '.join(names)}; see `synod unenforced list`"
        for names in batched(state.records(Kind.ACCEPTANCE), NAMES_PER_SENTENCE, strict=False)
    ]


def kept(state: ClusterState) -> list[str]:
    """Return a sentence for each protection that stored resources ask for, and that nobody has accepted."""
    users: dict[Protection, list[str]] = {}
    for protection, resource in _asked(state):
        if protection not in state.records(Kind.ACCEPTANCE):
            users.setdefault(protection, []).append(resource[:NAME_CHARACTERS_MAX])
    return [
        f"{first}{f' and {len(others)} more' if others else ''}: {protection.why}."
        f" Change that, or run `synod unenforced accept {protection}`"
        for protection, (first, *others) in sorted(users.items())
    ]


def _asked(state: ClusterState) -> Iterator[tuple[Protection, str]]:
    for cluster in state.clusters:
        for view in state.services(cluster):
            if view.desired and view.service.status is ServiceStatus.ACTIVE:
                yield from ((it, f"service {cluster}/{view.name}") for it in _of_service(state, view.service))
    for name, balancer in state.balancers.items():
        if not all(is_group(state, group) for group in balancer.record.security_groups):
            yield Protection.UNKNOWN_SECURITY_GROUPS, f"load balancer {name}"
    for kind in (Kind.ALARM, Kind.COMPOSITE_ALARM):
        for alarm in (at.record for at in state.records(kind).values()):
            if any((arn := Arn.parse(action)) and arn.service == "sns" for action in alarm.all_actions):
                yield Protection.ALARM_ACTIONS, f"alarm {alarm.name}"
    for name in state.records(Kind.VPC):
        if name != DEFAULT_VPC:
            yield Protection.VPC_ISOLATION, name


def _of_service(state: ClusterState, service: Service) -> Iterator[Protection]:
    if not all(is_group(state, group) for group in network_ids(service, "securityGroups")):
        yield Protection.UNKNOWN_SECURITY_GROUPS
    if not all(has_group(state, entry.target_group_arn) for entry in service.load_balancers):
        yield Protection.UNKNOWN_TARGET_GROUPS
    if not all(entry.registry in state.names.registries for entry in registries_of(service)):
        yield Protection.UNKNOWN_CLOUD_MAP
    if (connect := connect_of(service)) and any(port.extra.get("tls") for port in connect.services):
        yield Protection.SERVICE_CONNECT_TLS
    if not all(find_any(state, name) for name in service.deployment_configuration.watched_alarms):
        yield Protection.UNKNOWN_ALARMS
