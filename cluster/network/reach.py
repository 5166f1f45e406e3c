"""Placement rule that keeps a task where it can reach the other members of its networks. PURE.

Instances with the same value of the attribute ``REACH`` form a *reach*: one Docker engine, or all machines
that route to each other. Networks that a service joins together stay in one reach. There is no record of
which: it is where their members and the members' pinned volumes are. So a project can move as a whole, and
leaves nothing to clean up.
"""

from collections import Counter
from collections.abc import Iterator

from cluster import keys, offers
from cluster.offers.shares import exclusively
from cluster.records import InstanceStatus
from cluster.state import ClusterState, InstanceView, ServiceView, TaskView
from cluster.storage.volumes import SHOWN, locate, volumes_of_service
from cluster.syntax.networks import REACH
from journal.offers import Offer
from journal.util.lazy import dataclass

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
        definitions, services = _linked(state, cluster, networks)
        members = (view for name in definitions for view in state.desired_tasks_of(cluster, name))
        first: dict[str, TaskView] = {}
        for view in sorted(members, key=lambda view: (view.instance, view.id)):
            reach, host = self._reaches.get(view.instance), state.instance(cluster, view.instance)
            if reach is None or host is None or view.stopped:
                continue
            is_left = host.id in lost or host.status is InstanceStatus.DRAINING
            if not (is_left and view.task.service):  # else it is on its way out
                first.setdefault(reach, view)
        for view in first.values():
            where = cluster, view.instance, view.id
            reads = keys.task(*where), keys.status(*where), keys.instance(cluster, view.instance)
            yield Anchor(f"task {view.id[:SHOWN]}", view.instance, reads)
        for service in services:
            for volume in volumes_of_service(state, service) if service.service.is_replica else ():
                if (home := locate(state, cluster, volume).instance) in self._reaches:
                    yield Anchor(f"volume {volume.name}", home)


def _linked(
    state: ClusterState, cluster: str, networks: frozenset[str]
) -> tuple[set[str], list[ServiceView]]:
    """Return the definitions in the networks and in all that services join them to, and these services.

    The work depends on these networks alone, not on what else the cluster runs.
    """
    seen, due = set(networks), list(networks)
    definitions: set[str] = set()
    services: list[ServiceView] = []
    while due:
        for definition in state.definitions_in(due.pop()):
            if (name := definition.name) in definitions:
                continue
            definitions.add(name)
            users = state.services_of_definition(cluster, name)
            if current := [view for view in users if view.service.task_definition == name]:
                services += current
                due += definition.networks - seen
                seen.update(due)
    return definitions, sorted(services, key=lambda view: view.name)
