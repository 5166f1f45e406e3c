"""Keeps requests to other machines inside WireGuard, if either end has ``--wireguard always``. PURE.

Only task subnets are routed into the tunnel. So a machine's host ports are reached at its *gateway*, the
first address of its subnet, where its agent serves them too (``agent.decide.nat``). That address leads
nowhere else: if the tunnel is down, a connection fails. Only HAProxy and the probes use gateways. Holds,
health and security groups keep the machine's address, so a target stays the same one when its path changes.

A target without a tunnel is refused, unless its group uses TLS. Two kinds are served with a warning:
addresses outside the cluster, and (data of 1.0.0) those on a machine that has had no tunnel since then.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Network
from typing import NamedTuple

from balancer.detours import range_around
from balancer.holds import place_of
from balancer.slots import Place, Slot
from balancer.wanted import Wanted
from cluster import keys
from cluster.network.targets import Target
from cluster.records import ContainerInstance, InstanceStatus
from cluster.records.balancing import TLS_PROTOCOLS
from cluster.records.instances import Tunnel
from cluster.records.memberships import ipv4_or_empty
from cluster.state import ClusterState

NAMED_MAX = 3
"""Machines that a message names."""
_NO_AGENT = (
    "this machine runs no agent of their cluster: send their clients to an edge that does, or, if this one"
    " has no agent at all, give it the role worker in that cluster"
)
_NO_SUBNET = "their agent has no --task-subnet that other machines reach"
_NO_WIREGUARD = "one of the two machines has no WireGuard; `synod status` says why"
_OBSTACLES = (_NO_AGENT, _NO_SUBNET, _NO_WIREGUARD)
_NO_ROUTE = "this machine's agent has no tunnel to them; `synod status` says why"
_NO_GATEWAY = "their agent does not serve host ports in the tunnel; `synod status` says why"
_OUTSIDE = "no agent of this machine's cluster runs there: use a target group with HTTPS or TLS"

Instance = tuple[str, str]
"""A cluster, and an instance in it."""


class _Worker(NamedTuple):
    cluster: str
    record: ContainerInstance

    @property
    def tunnel(self) -> Tunnel:
        return self.record.tunnel or Tunnel()

    @property
    def label(self) -> str:
        return f"{self.record.host} ({self.record.reached_at})"


class Tunnels:
    """How this balancer reaches each machine, at one revision.

    ``addresses``: returns its own machine's. ``before``: the one of the previous revision.
    """

    def __init__(
        self, state: ClusterState, addresses: Callable[[], Set[str]], before: Tunnels | None
    ) -> None:
        self._workers: dict[Instance, _Worker] = _workers_of(state, before._workers if before else {})
        self._required = {it.record.reached_at for it in self._workers.values() if it.tunnel.is_required}
        workers = list(self._workers.values()) if self._required else []
        self._own = addresses() if workers else frozenset[str]()
        self._is_required_here = not self._required.isdisjoint(self._own)
        local = (it for it in workers if it.record.task_subnet and it.record.address in self._own)
        self._local = {it.cluster: it for it in sorted(local, key=lambda it: it.tunnel.public_key)}
        """By cluster, this machine's agent: if it has several, one with a key."""
        # Of several instances at one address the last counts: the newest that has a tunnel from here.
        workers.sort(key=lambda it: (not self._obstacle(it), not it.tunnel.why_not, it.record.registered_at))
        self._by_address = {worker.record.reached_at: worker for worker in workers}
        self._by_subnet = {it.record.task_subnet: it for it in workers if it.record.task_subnet}
        self._prefix_lengths = {subnet.partition("/")[2] for subnet in self._by_subnet}
        used = before.gateways if before else {}
        # Its own machine has one too: a sticky cookie is a hash of the address, and all balancers must agree.
        self.gateways: Mapping[str, str] = {
            address: _gateway(worker.record.task_subnet)
            for address, worker in self._by_address.items()
            if self._requires(address) and not self._obstacle(worker)
            if worker.tunnel.serves_host_ports
        }
        """By a machine's address, where its host ports are reached."""
        # HAProxy may still have a gateway that is no longer needed, even from an earlier balancer process.
        records = (it.record for it in self._workers.values() if it.record.task_subnet)
        self._machines = {_gateway(record.task_subnet): record.reached_at for record in records}
        self._machines |= {gateway: at for each in (used, self.gateways) for at, gateway in each.items()}

    @property
    def is_used(self) -> bool:
        return bool(self._required)

    @property
    def lacking(self) -> frozenset[str]:
        """The addresses of the machines that must be reached by a tunnel, and cannot be."""
        return frozenset(
            address
            for address, worker in self._by_address.items()
            if self._is_remote(address) and self._requires(address) and self._obstacle(worker)
        )

    def to_gateways(self, slots: Iterable[Slot]) -> list[Slot]:
        """Return the slots as HAProxy is to have them."""
        return [_moved(slot, self.gateways) for slot in slots]

    def from_gateways(self, slots: Mapping[str, list[Slot]], held: Set[Place]) -> dict[str, list[Slot]]:
        """Return HAProxy's slots with their targets' addresses. A gateway may be a target itself."""
        return {
            group: [slot if (group, slot.address) in held else _moved(slot, self._machines) for slot in each]
            for group, each in slots.items()
        }

    def judge(self, wanted: Wanted, tunnelled: Set[str], exempt: Set[str]) -> Wanted:
        """Add the gateways, refusals and warnings.

        ``tunnelled``: the subnets that this machine routes into its tunnel now. ``exempt``: the addresses
        of machines that have lacked a tunnel ever since 1.0.0 or earlier ran this balancer.
        """
        refused: dict[Place, str] = {}
        names: dict[tuple[bool, str], set[str]] = {}
        for target, worker, cause in self._without_tunnel(wanted, tunnelled):
            address, name = (worker.record.reached_at, worker.label) if worker else (target.address,) * 2
            is_refused = cause in (_NO_ROUTE, _NO_GATEWAY) or (cause in _OBSTACLES and address not in exempt)
            names.setdefault((is_refused, cause), set()).add(name)
            if is_refused:
                refused[place_of(target)] = _message({name}, cause, is_refused=True)
        troubles = (_message(each, cause, is_refused=it) for (it, cause), each in sorted(names.items()))
        return wanted._replace(
            gateways=self.gateways,
            refused={**refused, **wanted.refused},
            troubles=(*wanted.troubles, *troubles),
        )

    def _without_tunnel(
        self, wanted: Wanted, tunnelled: Set[str]
    ) -> Iterator[tuple[Target, _Worker | None, str]]:
        """Yield each target that needs a tunnel and has none, with its machine and the cause."""
        for group, targets in wanted.targets.items() if self.is_used else ():
            has_tls = wanted.groups[group].protocol in TLS_PROTOCOLS
            for target in targets:
                worker = self._worker_of(target)
                address = worker.record.reached_at if worker else target.address
                if target.leaving_since is not None or not self._is_remote(address):
                    continue
                cause = self._cause(target, worker, tunnelled) if self._requires(address) else ""
                if cause and not has_tls:
                    yield target, worker, cause

    def _cause(self, target: Target, worker: _Worker | None, tunnelled: Set[str]) -> str:
        if worker is None:
            return _NO_ROUTE if target.task else _OUTSIDE
        if obstacle := self._obstacle(worker):
            return obstacle
        if target.address == worker.record.reached_at and target.address not in self.gateways:
            return _NO_GATEWAY
        # After a boot, a router that knows the subnets would carry the requests until the agent is up.
        return "" if worker.record.task_subnet in tunnelled else _NO_ROUTE

    def _obstacle(self, worker: _Worker) -> str:
        """Return why this machine cannot have a tunnel to a worker; "" if it can."""
        if not (_gateway(worker.record.task_subnet) and ipv4_or_empty(worker.record.address)):
            return _NO_SUBNET
        if (local := self._local.get(worker.cluster)) is None:
            return _NO_AGENT
        return "" if local.tunnel.public_key and worker.tunnel.public_key else _NO_WIREGUARD

    def _worker_of(self, target: Target) -> _Worker | None:
        if worker := self._by_address.get(target.address) or self._workers.get(
            (target.cluster, target.instance)
        ):
            return worker
        subnets = (range_around(target.address, bits) or "" for bits in self._prefix_lengths)
        return next(filter(None, map(self._by_subnet.get, subnets)), None)

    def _requires(self, address: str) -> bool:
        return self._is_required_here or address in self._required

    def _is_remote(self, address: str) -> bool:
        return address not in self._own and not address.startswith("127.") and address not in ("", "::1")


def _workers_of(state: ClusterState, before: Mapping[Instance, _Worker]) -> dict[Instance, _Worker]:
    """Return the instances. One whose record is set aside stays as it was, and so stays encrypted."""
    invalid = (
        {at: it for at, it in before.items() if keys.instance(*at) in state.invalid} if state.invalid else {}
    )
    return invalid | {
        (cluster, view.id): _Worker(cluster, view.record)
        for cluster in state.cluster_names()
        for view in state.instances(cluster)
        if view.registration and view.status is not InstanceStatus.INACTIVE
    }


@lru_cache(maxsize=2_000)
def _gateway(subnet: str) -> str:
    with suppress(ValueError, IndexError):
        return str(IPv4Network(subnet)[1])
    return ""


def _moved(slot: Slot, addresses: Mapping[str, str]) -> Slot:
    host, port = slot.address
    return slot._replace(address=(addresses[host], port)) if host in addresses else slot


def _message(names: Set[str], cause: str, *, is_refused: bool) -> str:
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    targets = f"targets on {', '.join(sorted(names)[:NAMED_MAX])}{more}"
    outcome = "get no requests because of" if is_refused else "get unencrypted requests despite"
    return f"{targets} {outcome} --wireguard always: {cause}"
