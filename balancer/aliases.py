"""Service Connect's aliases as ports of this balancer (``cluster.network.aliases``). PURE.

Each named port of a service is a target group that exists only here. So its tasks are checked, held and
drained like any other targets.
"""

from collections.abc import Iterator

from balancer.wanted import AliasPort, Wanted
from cluster.keys import uuid_of
from cluster.network.aliases import Alias, addresses_of, aliases_of, ports_of
from cluster.network.names import awaits_traffic
from cluster.network.targets import Target, targets_of_task
from cluster.records import HealthStatus, LoadBalancer, TargetGroup
from cluster.records.balancing import DELAY_ATTRIBUTE
from cluster.state import ClusterState

DRAIN_S = 30
CHECK_S = 10


def with_aliases(state: ClusterState, wanted: Wanted) -> Wanted:
    groups, targets, ports = dict(wanted.groups), dict(wanted.targets), []
    for alias in aliases_of(state):
        group = _group_of(alias)
        if group.name not in groups:
            groups[group.name], targets[group.name] = group, list(_targets(state, alias, group))
        ports.append(AliasPort(alias.name, addresses_of(alias.number), alias.port, group.name))
    return wanted._replace(groups=groups, targets=targets, aliases=tuple(ports))


def _group_of(alias: Alias) -> TargetGroup:
    digest = uuid_of(f"{alias.cluster} {alias.service} {alias.port_name}").replace("-", "")[:16]
    return TargetGroup(
        name=f"alias_{alias.service[:32]}_{digest}",  # ELBv2's names have no underscore
        id=digest,
        protocol="TCP",
        health_check_protocol="TCP",
        health_check_interval_seconds=CHECK_S,
        healthy_threshold_count=2,
        attributes={DELAY_ATTRIBUTE: str(DRAIN_S)},
    )


def _targets(state: ClusterState, alias: Alias, group: TargetGroup) -> Iterator[Target]:
    for task in state.service_tasks(alias.cluster, alias.service):
        is_well = task.status is not None and task.status.health_status in (None, HealthStatus.HEALTHY)
        if is_well and not awaits_traffic(state, task):
            for container, port in ports_of(state, task, alias):
                entry = LoadBalancer(container_name=container, container_port=port)
                yield from targets_of_task(state, group, task, entry)
