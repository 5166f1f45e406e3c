"""Closes tasks' dynamic host ports and own addresses to everybody outside the cluster."""

import socket
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Self

import trio

from agent.decide.model import LEFT, Phase
from agent.decide.paths import ALWAYS
from agent.decide.private_ports import PRIVATE, HostPort, Private, dynamic_ports
from agent.features import Context, Feature
from agent.features.firewall import POLL_S, Firewall
from agent.net import port_guard
from agent.net.port_guard import PortGuard, why_no_firewall
from agent.net.repair import keep_repaired
from cluster.records import ContainerInstance
from journal.util.endpoints import host_of

KEPT_PUBLIC = (
    "its tasks' dynamic ports are open to the whole network: give it --dynamic-ports private, or accept that"
    " with --dynamic-ports public"
)


def is_alone(registration: ContainerInstance) -> bool:
    """Say whether the cluster knows an instance only by loopback, as under ``synod up``."""
    with suppress(ValueError):
        return ip_address(registration.reached_at).is_loopback
    return registration.reached_at in ("", "localhost")


class PrivatePorts(Feature):
    """An agent that keeps public ports closes only balancers' targets, under ``--wireguard always``."""

    def __init__(self, context: Context, why_not: str) -> None:
        super().__init__(context)
        alone, chosen = is_alone(context.registration), context.options.dynamic_ports
        self._guard = PortGuard(context.agent.instance, context.folder.path, why_not, is_alone=alone)
        self._closes_all = chosen == PRIVATE
        self._closes_targets = not chosen and context.options.wireguard == ALWAYS
        self._servers: frozenset[str] = frozenset()
        self.guard = self._guard if self._closes_all else None
        """For the runtimes."""
        if not chosen:
            context.watched.unsafe.append(KEPT_PUBLIC)

    @classmethod
    async def open(cls, context: Context) -> Self:
        return cls(context, await trio.to_thread.run_sync(why_no_firewall))

    async def run(self) -> None:
        if self._guard.why_not:
            return
        agent = self.context.agent
        is_used = self._closes_all or self._closes_targets
        try:
            if is_used:
                await self._keep()
        finally:
            if not (is_used and any(state.phase in LEFT for state in agent.machine.containers.values())):
                with trio.CancelScope(shield=True), suppress(OSError):
                    await trio.to_thread.run_sync(port_guard.clear, agent.instance, self.context.folder.path)

    async def _keep(self) -> None:
        context = self.context
        context.nursery.start_soon(self._resolve_servers)

        async def repair() -> None:
            self._update()
            await self._guard.load()

        async def until_changed() -> None:
            await trio.sleep(POLL_S)
            while not self._update():  # noqa: ASYNC110
                await trio.sleep(POLL_S)

        await keep_repaired(
            repair,
            source="firewall of dynamic ports",
            set_trouble=context.agent.presence.set_trouble,
            log=context.log,
            is_due=until_changed,
        )

    async def _resolve_servers(self) -> None:
        for endpoint in self.context.options.endpoints:
            with suppress(OSError, ValueError):
                answers = await trio.socket.getaddrinfo(host_of(endpoint), 0, type=socket.SOCK_STREAM)
                self._servers |= {str(address[0]) for *_, address in answers}

    def _update(self) -> bool:
        """Tell the guard about the present tasks and machines; return whether its rules have changed."""
        agent, network = self.context.agent, self.context.network
        bound = defaultdict[str, set[HostPort]](set)
        addresses, with_groups = {str(network.own_subnet)} if network else set(), set[str]()
        for (task, name), state in agent.machine.containers.items():
            if state.phase is Phase.RUNNING and (local := agent.local.get(task)):
                own = (*state.addresses, *(each.private_ipv4_address for each in state.network_interfaces))
                (with_groups if local.task.security_groups else addresses).update(own)
                if bindings := state.network_bindings:
                    bound[task] |= dynamic_ports(local.definition, local.container(name), bindings)
        private = Private(peers=self._peers(), bridges=self._bridges())
        if self._closes_all:
            private = private._replace(addresses=frozenset(addresses), with_groups=frozenset(with_groups))
        else:
            held = {("tcp", port) for port in agent.traffic.held_ports()}
            bound = defaultdict(set, {task: ports & held for task, ports in bound.items()})
        return self._guard.update(private, bound, agent.is_unclaimed, self._named_ports())

    def _named_ports(self) -> Iterator[HostPort]:
        agent = self.context.agent
        for task, local in agent.local.items():
            if (local.task.ports or local.task.ports_udp) and not agent.is_unclaimed(task):
                yield from (("tcp", port) for port in local.task.ports)
                yield from (("udp", port) for port in local.task.ports_udp)

    def _peers(self) -> frozenset[str]:
        """Until the journal is heard, those of an earlier agent stay."""
        context = self.context
        if is_alone(context.registration):
            return frozenset()
        machines, traffic = context.surroundings.addresses(), context.agent.traffic
        known = self._servers | traffic.balancers() | (machines or frozenset())
        return known if machines is not None and traffic.is_heard else known | self._guard.peers

    def _bridges(self) -> frozenset[str]:
        with suppress(LookupError):
            return frozenset(self.context.feature(Firewall).bridges)
        return frozenset()
