"""The cluster state as it will be if the offers that a scheduler has planned so far are accepted. PURE."""

from collections import ChainMap
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Self

from cluster.records import Capacity, Claim
from cluster.records.shares import Quota, charge_of
from cluster.state.state import ClusterState
from cluster.state.views import At, InstanceView


class PlannedState(ClusterState):
    """Shares the tables of a state, which it never changes, and overlays what placement reads of one cluster:
    capacities, groups and quotas. It is valid until that state changes."""

    def __init__(self, state: ClusterState, cluster: str) -> None:
        self._tables, self.revision, self._cluster = state._tables, state.revision, cluster
        self._instances: dict[str, InstanceView] = {}
        self._quotas: dict[str, At[Quota]] = {}
        self._groups: dict[str, Mapping[str, int]] = {}
        self._wanted: dict[str, Mapping[str, int]] = {}

    def copy(self) -> Self:
        twin = type(self)(self, self._cluster)
        twin._instances, twin._quotas = dict(self._instances), dict(self._quotas)
        twin._groups, twin._wanted = dict(self._groups), dict(self._wanted)
        return twin

    @classmethod
    def on_top_of(cls, state: ClusterState, cluster: str) -> PlannedState:
        """Return one that keeps what ``state`` has planned already, and does not change it."""
        return state.copy() if isinstance(state, PlannedState) else cls(state, cluster)

    def take(self, instance: str, claim: Claim, tasks: int = 1, group: str = "") -> None:
        """Claim room for tasks; a negative number gives it back, except for ports."""
        view = self.instance(self._cluster, instance)
        if view is None or view.capacity is None:
            return
        left = less(view.capacity.record, claim, tasks)
        self._instances[instance] = replace(view, capacity=At(left, view.capacity.revision))
        if group:
            self._groups[instance] = _more(self.groups_on(self._cluster, instance), group, tasks)
            self._wanted[instance] = _more(self.wanted_on(self._cluster, instance), group, tasks)

    def free_ports(self, instance: str, claim: Claim) -> None:
        if (view := self.instance(self._cluster, instance)) and view.capacity:
            left = view.capacity.record
            tcp, udp = set(left.ports) - set(claim.ports), set(left.ports_udp) - set(claim.ports_udp)
            left = replace(left, ports=tuple(tcp), ports_udp=tuple(udp))
            self._instances[instance] = replace(view, capacity=At(left, view.capacity.revision))

    def charge(self, team: str, claim: Claim, tasks: int = 1) -> None:
        if at := self.quota(self._cluster, team):
            left = at.record.extra
            for name, value in charge_of(claim).items():
                left = _more(left, name, -value * tasks)
            self._quotas[team] = At(Quota(extra=left), at.revision)

    @contextmanager
    def swapping(self, team: str, claim: Claim, tasks: int) -> Iterator[None]:
        """Plan tasks whose offer refunds as many others. What else is planned for the team does not count."""
        planned = self._quotas.pop(team, None)
        self.charge(team, claim, -tasks)
        try:
            yield
        finally:
            self._quotas.pop(team, None)
            if planned is not None:
                self._quotas[team] = planned

    def instance(self, cluster: str, instance: str) -> InstanceView | None:
        return self._instances.get(instance) or super().instance(cluster, instance)

    def instances(self, cluster: str) -> list[InstanceView]:
        return [self._instances.get(view.id, view) for view in super().instances(cluster)]

    def quota(self, cluster: str, team: str) -> At[Quota] | None:
        return self._quotas.get(team) or super().quota(cluster, team)

    def groups_on(self, cluster: str, instance: str) -> Mapping[str, int]:
        if instance not in self._groups:
            return super().groups_on(cluster, instance)
        return {group: count for group, count in self._groups[instance].items() if count > 0}

    def wanted_on(self, cluster: str, instance: str) -> Mapping[str, int]:
        return self._wanted.get(instance) or super().wanted_on(cluster, instance)

    def wanted(self, cluster: str) -> Mapping[str, Mapping[str, int]]:
        return ChainMap(self._wanted, dict(super().wanted(cluster)))


def less(left: Capacity, claim: Claim, tasks: int = 1) -> Capacity:
    """Return what is left after so many tasks."""
    named = {name: left.resources.get(name, 0) - n * tasks for name, n in claim.resources.items()}
    return replace(
        left,
        cpu=left.cpu - claim.cpu * tasks,
        memory=left.memory - claim.memory * tasks,
        ports=left.ports + claim.ports,
        ports_udp=left.ports_udp + claim.ports_udp,
        resources={**left.resources, **named},
    )


def _more(counts: Mapping[str, int], name: str, by: int) -> dict[str, int]:
    return {**counts, name: counts.get(name, 0) + by}
