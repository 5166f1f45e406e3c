"""A simulated cluster with additional machines, to evaluate with the real placement rules. PURE."""

from collections import ChainMap
from collections.abc import Mapping
from dataclasses import replace

from cluster.pools.new_machines import NEW
from cluster.records import Claim, VolumeInventory
from cluster.state import At, ClusterState, InstanceView
from cluster.state.planned import PlannedState


class Sketch(PlannedState):
    """Room that is held, or that a stopping task still has, is free in it: what waits for it is counted."""

    def __init__(self, state: ClusterState, cluster: str) -> None:
        super().__init__(state, cluster)
        self._inventories = {NEW: At(VolumeInventory(), self.revision)}
        for instance, holds in state.room_held(cluster).items():
            for at in holds.values():
                self.take(instance, at.record.each, -at.record.tasks)
        for view in state.stopping_tasks(cluster):
            self.give_back(view.instance, view.task.claim)
            if view.task.is_charged:
                self.charge(view.task.team, view.task.claim, -1)

    def imagine(self, view: InstanceView) -> None:
        """Add a machine that ``instance`` returns, and that no listing has."""
        self._instances[view.id] = view
        self._inventories[view.id] = At(VolumeInventory(), self.revision)

    def view(self, instance: str) -> InstanceView:
        view = self.instance(self._cluster, instance)
        assert view is not None
        return view

    def give_back(self, instance: str, claim: Claim, tasks: int = 1, group: str = "") -> None:
        self.take(instance, replace(claim, ports=(), ports_udp=()), -tasks, group)
        view = self.instance(self._cluster, instance)
        if view is not None and view.capacity is not None and (claim.ports or claim.ports_udp):
            left = view.capacity.record
            ports = tuple(port for port in left.ports if port not in claim.ports)
            ports_udp = tuple(port for port in left.ports_udp if port not in claim.ports_udp)
            capacity = At(replace(left, ports=ports, ports_udp=ports_udp), view.capacity.revision)
            self._instances[instance] = replace(view, capacity=capacity)

    def inventories(self, cluster: str) -> Mapping[str, At[VolumeInventory]]:
        return ChainMap(self._inventories, super().inventories(cluster))  # type: ignore[arg-type]
