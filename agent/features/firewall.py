"""Keeps the firewall rules of containers and host ports, and reports other programs' that cut tasks off."""

import os
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from ipaddress import IPv4Network
from typing import Self

import trio

from agent.decide.engine_rules import Wanted, may_wait, ports_of
from agent.decide.firewall import RESOLVERS, complaints
from agent.decide.host_ports import BALANCED, balanced_rules
from agent.decide.model import LEFT, ContainerState, Phase
from agent.decide.network import OF_ENGINE, name_of
from agent.decide.paths import ALWAYS
from agent.docker.firewall import EngineRules
from agent.features import Context, Feature
from agent.net.engine import clear, read_rules
from agent.net.firewall import Inspection, inspect
from agent.net.network import TaskNetwork
from agent.net.repair import keep_repaired
from agent.net.tables import Table
from agent.serve.introspection import OFF
from cluster.network.aliases import FOR_CONTAINERS
from cluster.records import ContainerDefinition
from cluster.records.names import PORT_MAX

INSPECT_S = 15.0
"""Longer than a repair's pause, because all rules of the machine are read."""
POLL_S = 0.5
"""For ports that have come or gone. It runs no program."""


class Firewall(Feature):
    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._name = name_of(context.agent.instance)
        self._inspection = Inspection()
        self._rules: EngineRules | None = None
        self._mended_for: set[object] = set()

    @classmethod
    async def open(cls, context: Context) -> Self | None:
        return cls(context) if os.geteuid() == 0 and (context.engine or context.network) else None

    @property
    def bridges(self) -> list[str]:
        """The links of Docker's networks."""
        return [bridge.name for bridge in self._rules.bridges] if self._rules else []

    async def run(self) -> None:
        context = self.context
        if context.engine:
            with suppress(OSError):  # without iptables, Docker has no rules either
                await trio.to_thread.run_sync(read_rules)
                self._rules = EngineRules(context.engine, context.folder.path, self._name, context.log)
                await self._rules.repair_dockers()
        await self._inspect()
        context.nursery.start_soon(self._keep_inspecting)
        if context.network is not None and context.network.subnet and context.network.has_nat_table:
            context.nursery.start_soon(self._keep_balanced, context.network)
        if self._rules is not None:
            await self._keep_rules(self._rules)

    async def _keep_inspecting(self) -> None:
        while True:
            await trio.sleep(INSPECT_S)
            await self._inspect()

    async def _inspect(self) -> None:
        context, before = self.context, self._inspection.blocks
        of_docker = self._rules.default_bridge if self._rules else ""

        def is_bridge(link: str) -> bool:
            is_own = link == self._name or link.startswith(f"{self._name}b")
            return is_own or (bool(of_docker) and (link == of_docker or link.startswith(OF_ENGINE)))

        inspection = await trio.to_thread.run_sync(inspect, is_bridge, context.registration.address)
        self._inspection = inspection or self._inspection  # one failed read must not open the dynamic ports
        for bridge, block in self._inspection.blocks:
            if (bridge, block) not in before:
                chain, why = f"{block.family} {block.table} {block.chain}", block.describe(bridge)
                context.log.warning("network.blocked", chain=chain, why=why, action=block.remedy(bridge))
        if before and not self._inspection.blocks:
            context.log.info("network.unblocked")
        trouble, warning = complaints(self._inspection.blocks, self._inspection.bridges)
        presence, trouble = context.agent.presence, trouble if context.options.dns != OFF else ""
        presence.set_trouble(trouble, source="blocked", takes_processes=bool(context.runtimes.processes))
        presence.set_warning("" if trouble else warning, source="blocked")

    async def _keep_rules(self, rules: EngineRules) -> None:
        context = self.context
        agent = context.agent

        async def repair() -> None:
            self._mended_for = self._inputs()
            await rules.repair_dockers()
            has_firewall, knows_peers = self._inspection.drops_outsiders, agent.traffic.is_heard
            await rules.repair_own(self._wanted(rules), has_firewall=has_firewall, knows_peers=knows_peers)

        def is_due() -> bool:
            starting = sum(state.phase is Phase.STARTING for state in agent.machine.containers.values())
            guards = rules.guards_ports
            return not may_wait(self._mended_for, self._inputs(), guards_ports=guards, starting=starting)

        try:
            await self._keep("firewall", repair, is_due, takes_processes=bool(context.runtimes.processes))
        finally:
            if not any(state.phase in LEFT for state in agent.machine.containers.values()):
                with trio.CancelScope(shield=True), suppress(OSError):
                    await trio.to_thread.run_sync(clear, agent.instance)

    async def _keep_balanced(self, network: TaskNetwork) -> None:
        """Until the holds and the machines are known, the table stays as an earlier agent left it."""
        context, agent = self.context, self.context.agent
        table, kept = Table(f"{self._name}-{BALANCED}"), frozenset[int]()

        async def repair() -> None:
            nonlocal kept
            kept = self._balanced(network)
            if agent.traffic.is_heard:
                await trio.to_thread.run_sync(table.keep, balanced_rules(self._name, kept))

        await context.surroundings.was_heard.wait()
        await self._keep("firewall of host ports", repair, lambda: self._balanced(network) != kept)

    async def _keep(
        self,
        source: str,
        repair: Callable[[], Awaitable[None]],
        is_due: Callable[[], bool],
        *,
        takes_processes: bool = False,
    ) -> None:
        """Repair a set of rules at intervals, and sooner whenever ``is_due``."""
        agent = self.context.agent

        async def until_changed() -> None:
            await trio.sleep(POLL_S)
            while not is_due():  # noqa: ASYNC110
                await trio.sleep(POLL_S)

        for container in list(agent.machine.unseen):  # or the rules of their ports would be removed
            await agent.machine.adopted(container)
        await keep_repaired(
            repair,
            source=source,
            set_trouble=agent.presence.set_trouble,
            log=self.context.log,
            takes_processes=takes_processes,
            is_due=until_changed,
        )

    def _balanced(self, network: TaskNetwork) -> frozenset[int]:
        agent, is_required = self.context.agent, self.context.options.wireguard == ALWAYS
        if not (is_required or network.has_tunnel):
            return frozenset()
        held = frozenset(port for port in agent.traffic.held_ports() if 0 < port <= PORT_MAX)
        if not held:
            return held
        bound = defaultdict[str, set[int]](set)
        for (task, _), state in agent.machine.containers.items():
            bindings = state.network_bindings if state.phase is Phase.RUNNING else ()
            bound[task].update(port for binding in bindings for _, port in binding.pairs() if port)
        # A target's health may be checked at another of its ports.
        return held.union(*(ports for ports in bound.values() if not held.isdisjoint(ports)))

    def _publishing(self) -> Iterator[tuple[ContainerDefinition, ContainerState]]:
        agent = self.context.agent
        for (task, name), state in agent.machine.containers.items():
            if state.phase is Phase.RUNNING and state.network_bindings and task in agent.local:
                yield agent.local[task].container(name), state

    def _peers(self) -> frozenset[IPv4Network] | None:
        """Return the cluster's machines, tasks and balancers; None if some are unknown."""
        network = self.context.network
        if network is None or not network.subnet or "" in self.context.agent.traffic.sources():
            return None
        balancers = self.context.agent.traffic.sources()
        return frozenset((*network.others, *map(IPv4Network, (*network.others.values(), *balancers))))

    def _inputs(self) -> set[object]:
        published = {(state.network_bindings, state.addresses) for _, state in self._publishing()}
        return {*published, self._peers()} if published else set()

    def _wanted(self, rules: EngineRules) -> Wanted:
        context, network = self.context, self.context.network
        address = context.agent.presence.wanted.address
        listeners = (listener.socket.getsockname() for listener in context.metadata_sockets)
        gateways = {str(bridge.address.ip) for bridge in rules.bridges}
        return Wanted(
            name=self._name,
            gateways={address: network.gateway} if address and network and network.subnet else {},
            default_bridge=rules.default_bridge,
            bridges=tuple(bridge.name for bridge in rules.bridges),
            services=(RESOLVERS, FOR_CONTAINERS) if context.options.dns != OFF else (),
            metadata=tuple((host, port) for host, port in listeners if host in gateways),
            ports=tuple(port for each in self._publishing() for port in ports_of(*each, rules.bridges)),
            peers=self._peers(),
        )
