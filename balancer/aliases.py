"""Service Connect's aliases as ports of this balancer (``cluster.aliases``). PURE.

Each named port of a service is a target group that exists only here. So its tasks are checked, held and
drained like any other targets.
"""

from __future__ import annotations

from collections.abc import Iterator

from balancer.wanted import AliasPort, Wanted
from cluster.aliases import Alias, addresses_of, aliases_of
from cluster.keys import uuid_of
from cluster.records import HealthStatus, LoadBalancer, TargetGroup
from cluster.records.balancing import DELAY_ATTRIBUTE
from cluster.state import ClusterState
from cluster.targets import Target, targets_of_task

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
    """A port's name is looked up in each task's own definition: an update may move it."""
    for task in state.service_tasks(alias.cluster, alias.service):
        at = state.definition(task.task.task_definition)
        if at is None or task.status is None or task.status.health_status not in (None, HealthStatus.HEALTHY):
            continue
        for container in at.record.container_definitions:
            for mapping in container.port_mappings:
                if mapping.name == alias.port_name:
                    entry = LoadBalancer(container_name=container.name, container_port=mapping.container_port)
                    yield from targets_of_task(state, group, task, entry)
