"""Where a task reaches the other members of its networks. PURE.

Instances with the same value of the attribute ``REACH`` form a *reach*: one Docker engine, or all machines
that route to each other. Networks that a service joins together stay in one reach. There is no record of
which: it is where their members and the members' pinned volumes are. So a project can move as a whole, and
leaves nothing to clean up.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from cluster import keys, offers
from cluster.networks import REACH
from cluster.offers.shares import exclusively
from cluster.records import DesiredStatus, InstanceStatus, ServiceStatus
from cluster.state import ClusterState, InstanceView, ServiceView
from cluster.volumes import SHOWN, locate, volumes_of_service
from journal.offers import Offer

GUARD = "networks"


@dataclass(frozen=True, slots=True)
class Anchor:
    """What keeps networks in a reach."""

    what: str
    instance: str
    reads: tuple[bytes, ...] = ()
    """It holds while these keys are unchanged."""


class Reach:
    """Where a task of these networks may go, at one revision.

    ``first``: the instance that an earlier task of the same plan got. ``daemon``: each instance is judged
    alone, so without members the largest reach is taken. ``lost``: see ``Need``.
    """

    def __init__(
        self,
        state: ClusterState,
        cluster: str,
        networks: frozenset[str],
        first: str,
        *,
        daemon: bool,
        lost: frozenset[str],
    ) -> None:
        self._state, self._cluster, self._at = state, cluster, state.revision
        self._network = min(networks)
        able = (it for it in state.instances_with(cluster, REACH) if it.status is not InstanceStatus.INACTIVE)
        self._reaches = {view.id: view.attributes[REACH] for view in able}
        sizes = Counter(self._reaches.values())
        self._has_choice = len(sizes) > 1
        self._anchors: dict[str, Anchor] = {}
        """By reach. With several, the members are apart already."""
        if not self._has_choice:
            return
        for anchor in self._find(networks, lost):
            self._anchors.setdefault(self._reaches[anchor.instance], anchor)
        if daemon:
            first = min(self._reaches, key=lambda it: (-sizes[self._reaches[it]], it))
        if not self._anchors and first in self._reaches:
            self._anchors[self._reaches[first]] = Anchor("its first task", first)

    @property
    def is_open(self) -> bool:
        """Say whether the next task decides where the others go."""
        return self._has_choice and not self._anchors

    def refusal(self, view: InstanceView) -> str | None:
        """Return why a task on an instance would be cut off; None if it would not."""
        for reach, anchor in self._anchors.items():
            if reach != view.attributes.get(REACH):
                return (
                    f"cannot reach network {self._network}, which is with {anchor.what} on instance"
                    f" {anchor.instance[:SHOWN]} (across machines, agents need --task-subnet and --dns)"
                )
        return None

    def conditions(self) -> tuple[Offer, ...]:
        """Return what belongs into each offer that places such tasks, so that no two choose differently."""
        if not self._has_choice:
            return (offers.nobody_registered(self._cluster, self._at),)
        if reads := tuple(key for anchor in self._anchors.values() for key in anchor.reads):
            return (Offer(mutations=(), reads=reads, at=self._at),)
        return (exclusively(self._cluster, GUARD, at=self._at),)

    def _find(self, networks: frozenset[str], lost: frozenset[str]) -> Iterator[Anchor]:
        state, cluster = self._state, self._cluster
        networks, services = _linked(state, cluster, networks)
        known: dict[str, bool] = {}
        for instance in self._reaches:
            host = state.instance(cluster, instance)
            is_left = instance in lost or (host is not None and host.status is InstanceStatus.DRAINING)
            for view in state.live_tasks(cluster, instance):
                task, name = view.task, view.task.task_definition
                if task.desired_status is DesiredStatus.STOPPED or (is_left and task.service):
                    continue  # it is on its way out
                if name not in known:
                    known[name] = not networks.isdisjoint(_networks(state, name))
                if known[name]:
                    where = cluster, instance, view.id
                    reads = keys.task(*where), keys.status(*where), keys.instance(cluster, instance)
                    yield Anchor(f"task {view.id[:SHOWN]}", instance, reads)
                    break
        for service in services:
            for volume in volumes_of_service(state, service) if service.service.is_replica else ():
                if (home := locate(state, cluster, volume).instance) in self._reaches:
                    yield Anchor(f"volume {volume.name}", home)


def _linked(
    state: ClusterState, cluster: str, networks: frozenset[str]
) -> tuple[frozenset[str], list[ServiceView]]:
    """Return the networks with all that services join them to, and these services."""
    active = (view for view in state.services(cluster) if view.service.status is ServiceStatus.ACTIVE)
    left = [(view, own) for view in active if (own := _networks(state, view.service.task_definition))]
    linked: list[ServiceView] = []
    while joined := [(view, own) for view, own in left if own & networks]:
        left = [(view, own) for view, own in left if not own & networks]
        linked += [view for view, _ in joined]
        networks = networks.union(*(own for _, own in joined))
    return networks, linked


def _networks(state: ClusterState, definition: str) -> frozenset[str]:
    at = state.definition(definition)
    return at.record.networks if at else frozenset()
