"""Tracks balancers' holds on this machine's tasks, and the actions that must wait for their release. PURE.

A balancer's hold is accepted only while the task runs and is not asked to stop (``balancer.holds``). Holds
come by the same tail as stops and reports, so an agent that has heard of a stop, or of its own report of an
end, knows every hold that the task will ever have.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from agent.decide.model import LocalTask
from cluster.records import (
    ContainerDefinition,
    LastStatus,
    NetworkMode,
    SeenTargets,
    TaskDefinition,
    TaskStatus,
)
from cluster.records.memberships import ipv4_or_empty

DELAY_S_MAX = 3_600
"""The longest deregistration delay that a group can have. No hold keeps a task for longer."""
MARGIN_S = 5.0
"""On top of the deregistration delay: the time for a balancer to hear of the stop, and to answer."""


def is_reachable(definition: TaskDefinition) -> bool:
    """Say whether a task takes a port or an address."""
    has_ports = any(container.port_mappings for container in definition.container_definitions)
    return has_ports or definition.network_mode is NetworkMode.AWSVPC


def picks_port(definition: TaskDefinition, container: ContainerDefinition) -> bool:
    """Say whether each start of a container may give it another port of this machine."""
    is_dynamic = any(not mapping.host_port for mapping in container.port_mappings)
    return is_dynamic and definition.network_mode is not NetworkMode.HOST


class Held(NamedTuple):
    """Who may send to a port, and for which service."""

    balancer: str
    service: str


class Traffic:
    """The holds on one instance's tasks. Threads may call ``ports`` and ``addresses``: they read copies."""

    def __init__(self) -> None:
        self._holds: dict[tuple[str, str], SeenTargets] = {}
        self._published: dict[str, TaskStatus] = {}
        """Of tasks that may have ended, but on which a balancer can still get a hold."""
        self._stop_heard_at: dict[str, float] = {}
        self._is_heard = False
        self.announced: set[str] = set()
        """Running tasks whose status, as the tail brought it, says that this agent is stopping them."""

    def clear(self) -> None:
        """A snapshot follows."""
        self._holds, self._published = {}, {}
        self._is_heard = True

    def hear_hold(self, task: str, balancer: str, hold: SeenTargets | None) -> None:
        if hold is None:
            self._holds.pop((task, balancer), None)
        else:
            self._holds[task, balancer] = hold

    def publish(self, task: str, status: TaskStatus) -> None:
        """A status is about to be offered."""
        if status.last_status is LastStatus.RUNNING:
            self._published[task] = status

    def hear_status(self, task: str, status: TaskStatus | None) -> None:
        """The tail has brought a status."""
        if status is None or status.last_status is LastStatus.STOPPED:
            self._published.pop(task, None)
            self.announced.discard(task)
        else:
            self.publish(task, status)
            if status.stopping_at is not None:
                self.announced.add(task)

    def draining(
        self, is_to_stop: Callable[[str], bool], now: float, local: Iterable[LocalTask] = ()
    ) -> dict[str, float]:
        """Return until when each task that is to stop may run on: a held one, for which only a dead balancer
        takes so long, or one of ``local`` whose definition asks for time to drain."""
        delays: dict[str, float] = {}
        for (task, _balancer), hold in self._holds.items():
            if is_to_stop(task):
                longest = max((target.drain_s for target in hold.targets), default=0)
                delays[task] = max(delays.get(task, 0), min(longest, DELAY_S_MAX) + MARGIN_S)
        for each in local:
            if (sandbox := each.definition.mesos_sandbox) and sandbox.drain_s and is_to_stop(each.id):
                delays[each.id] = max(delays.get(each.id, 0), min(sandbox.drain_s, DELAY_S_MAX))
        self._stop_heard_at = {task: self._stop_heard_at.get(task, now) for task in delays}
        return {task: self._stop_heard_at[task] + delay for task, delay in delays.items()}

    def held_ports(self) -> dict[int, list[Held]]:
        """Return the host ports that are held."""
        found: dict[int, list[Held]] = {}
        for (_task, balancer), hold in self._holds.copy().items():
            for target in () if hold.has_own_address else hold.targets:
                found.setdefault(target.port, []).append(Held(balancer, hold.service))
        return found

    @property
    def is_heard(self) -> bool:
        return self._is_heard

    def sources(self) -> frozenset[str]:
        """Return the addresses of the balancers that hold host ports; "" stands for unknown ones."""
        return frozenset(
            ipv4_or_empty(hold.source) for hold in self._holds.values() if not hold.has_own_address
        )

    def balancers(self) -> frozenset[str]:
        """Return the known addresses of the balancers that hold any task."""
        return frozenset(hold.source for hold in self._holds.values() if hold.source)

    def ports(self) -> frozenset[int]:
        """Return what must not be given away as a dynamic port."""
        published = [
            port
            for status in self._published.copy().values()
            for container in status.containers
            for binding in container.network_bindings
            for _, port in binding.pairs()
        ]
        return frozenset((*published, *self.held_ports()))

    def addresses(self) -> frozenset[str]:
        """Return what must not be given away as a task's address."""
        published = [
            interface.private_ipv4_address
            for status in self._published.copy().values()
            for container in status.containers
            for interface in container.network_interfaces
        ]
        held = (target.address for hold in self._holds.copy().values() for target in hold.targets)
        return frozenset((*published, *held))

    def may_reach(self, address: str) -> bool:
        """Say whether a balancer may send to an address. Before the journal was heard, that is any."""
        return not self._is_heard or address in self.addresses()
