"""Routes to the tasks of other machines: direct, or by WireGuard (``agent.decide.paths``).

Who is there comes from the journal's tail. Without it the routes stay as they are.
"""

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address
from typing import Self

import trio

from agent.decide import paths
from agent.decide.network import name_of, tunnel_of
from agent.decide.paths import ALWAYS, NO_COUNTERS, OFF, REASON_CHARACTERS_MAX, Counters, Path, Probe, Stage
from agent.decide.subnets import ways
from agent.decide.tunnel import ANYWHERE, Setup, wanted
from agent.features import Context, Feature
from agent.net import echo, tunnel
from agent.net.network import TaskNetwork
from agent.net.repair import keep_repaired
from agent.net.uplinks import link_mtu, neighbourhood
from cluster.records import ContainerInstance, InstanceStatus
from cluster.records.instances import Tunnel
from cluster.records.memberships import ipv4_or_empty
from cluster.records.names import is_ipv4
from journal.errors import JournalError
from journal.util.endpoints import address_of
from journal.util.files import exists

LOOK_AGAIN_S = 30.0
"""So often missing tools are looked for."""
ROUND_S_MIN = 0.2
"""Machines that join together are handled together."""
UNENCRYPTED = (
    "traffic to its tasks crosses the network unencrypted: give it --wireguard always, or accept that with"
    " --wireguard auto"
)

Machines = Mapping[str, ContainerInstance]


class Routes(Feature):
    def __init__(self, context: Context, network: TaskNetwork) -> None:
        super().__init__(context)
        self._network, self._instance = network, context.agent.instance
        self._name = name_of(self._instance)
        self._own = Tunnel(is_required=context.options.wireguard == ALWAYS, serves_host_ports=True)
        """What the registration should say, but for ``_error``."""
        self._error = ""
        """Why the device could not be set up."""
        self._paths: dict[str, Path] = {}
        self._is_unused = False
        """There was no tunnel at the last look, and none was made since: no command has to look again."""
        self._reached: object = None
        """What the direct routes were last made from."""
        self._looked_at = -math.inf
        self._warning = ""

    @classmethod
    async def open(cls, context: Context) -> Self | None:
        if context.network is None or not context.network.subnet:
            if exists(context.folder.path / tunnel.KEY):  # it had a subnet before
                with suppress(OSError):
                    await trio.to_thread.run_sync(tunnel.remove, context.agent.instance, context.folder.path)
            return None
        if not context.options.wireguard and context.registration.address:
            context.watched.unsafe.append(UNENCRYPTED)
        routes = cls(context, context.network)
        await routes._look_at_tools()
        await routes._look_for_old_rule()
        routes._report({})  # the first registration has the key
        return routes

    async def run(self) -> None:
        presence, log = self.context.agent.presence, self.context.log
        await keep_repaired(
            self._round, source="routing table", set_trouble=presence.set_trouble, log=log, is_due=self._due
        )

    async def _due(self) -> None:
        await trio.sleep(ROUND_S_MIN)
        with trio.move_on_at(min((path.due for path in self._paths.values()), default=math.inf)):
            await self.context.surroundings.machines_changed.wait()

    async def _round(self) -> None:
        machines = self.context.surroundings.machines()
        here = machines.get(self._instance)
        if here is not None and here.status is InstanceStatus.INACTIVE:
            self._paths = {}
            await trio.to_thread.run_sync(tunnel.remove, self._instance, self.context.folder.path)
            return
        if trio.current_time() - self._looked_at >= LOOK_AGAIN_S:
            await self._look_at_tools()
        if here is None or here.task_subnet != self._network.subnet:
            self._paths = {}
        else:
            present = await self._look()
            self._follow(machines, present)
            await self._apply(machines, present)
            if await self._probe(machines, present.counters):
                await self._apply(machines, await self._look())
        self._report(machines)

    async def _look_at_tools(self) -> None:
        self._looked_at, folder = trio.current_time(), self.context.folder.path
        if self._own.public_key and exists(folder / tunnel.KEY):
            return
        key = ""
        if self.context.options.wireguard == OFF:
            why_not = "it is turned off (--wireguard off)"
        elif not is_ipv4(self.context.registration.address):
            why_not = "the machine does not reach the journal from an IPv4 address of its own"
        elif not self._network.has_nat_table:
            why_not = "`nft` does not work: install nftables, and restart the agent"
        elif not (why_not := await trio.to_thread.run_sync(tunnel.why_unavailable)):
            try:
                key = await trio.to_thread.run_sync(tunnel.public_key, folder)
            except OSError as error:
                why_not = f"its key is unavailable: {error.strerror}"
        self._own = replace(self._own, public_key=key, why_not=why_not)

    async def _look_for_old_rule(self) -> None:
        """Data of 1.0.0: balancers must wait until its rule is replaced, but not at every restart."""
        with suppress(OSError):
            self._own = replace(self._own, serves_host_ports=(await self._look()).sources <= {ANYWHERE})

    async def _look(self) -> Setup:
        present = Setup() if self._is_unused else await trio.to_thread.run_sync(tunnel.look, self._name)
        self._is_unused = present == Setup()
        return present

    def _follow(self, machines: Machines, present: Setup) -> None:
        """Have a path for each other machine."""
        before, tunnelled, neighbours = self._paths, present.tunnelled, neighbourhood()
        self._paths = {
            name: before[name]
            if name in before and before[name].peer == peer
            else paths.first_path(
                peer,
                was_tunnelled=peer.subnet in tunnelled,
                is_on_link=any(peer.address in network for network in neighbours),
            )
            for name, peer in paths.peers_of(machines, self._instance, self._own).items()
        }

    async def _apply(self, machines: Machines, present: Setup) -> None:
        """A route through the tunnel is there before the direct one goes."""
        theirs = (
            machines[name].tunnel for name, path in self._paths.items() if path.stage is not Stage.DIRECT
        )
        mtu = min([self._link_mtu(), *(each.link_mtu for each in theirs if each and each.link_mtu > 0)])
        address = machines[self._instance].address
        setup = wanted(self._name, address, self._own.public_key, mtu, self._paths.values())
        await self._set_up(setup, present)
        others, neighbours = ways(machines, self._instance), neighbourhood()
        beyond_router = {to for to, via in others.items() if not any(via in each for each in neighbours)}
        reached = (
            others,
            frozenset(setup.tunnelled | beyond_router),
            ipv4_or_empty(address) if self._own.is_required else "",
        )
        if reached != self._reached:
            await self._network.reach(*reached)
            self._reached = reached
        self._own = replace(self._own, serves_host_ports=True)

    def _link_mtu(self) -> int:
        return link_mtu(path.peer.address for path in self._paths.values())

    async def _set_up(self, setup: Setup, present: Setup) -> None:
        """A tunnel that cannot be set up is no reason to lose the direct routes."""
        log, error = self.context.log, ""
        if setup != Setup() or present != Setup():
            self._is_unused = False
            try:
                folder = self.context.folder.path
                await trio.to_thread.run_sync(tunnel.apply, self._name, folder, setup, present)
            except OSError as failure:
                cause = " ".join(str(failure.strerror).rpartition("`: ")[2].split())
                error = f"it cannot be set up on UDP port {paths.PORT}: {cause}"[:REASON_CHARACTERS_MAX]
                if error != self._error:
                    log.error("machine.refused", action="wireguard", reason=str(failure))
            else:
                if setup.device and not present.device:
                    log.info("network.wireguard", device=tunnel_of(self._name), mtu=setup.device.mtu)
        self._error = error

    async def _probe(self, machines: Machines, counters: Mapping[str, Counters]) -> bool:
        """Probe the machines that are due; return whether a path has changed."""
        due = {name: self._paths[name] for name in paths.due(self._paths, counters, trio.current_time())}
        if not due:
            return False
        try:
            arrivals = await echo.ping(self._network.gateway, {path.peer.gateway for path in due.values()})
        except OSError as error:  # that says nothing about the paths, and tasks do not depend on it
            self.context.log.warning("network.not_probed", reason=str(error))
            later = trio.current_time() + paths.SETTLED_S
            self._paths |= {name: replace(path, due=later) for name, path in due.items()}
            return False
        answered = {
            name
            for name, path in due.items()
            if (link := arrivals.get(path.peer.gateway))
            and (link == tunnel_of(self._name)) == (path.stage is Stage.TUNNEL)
        }
        ports = {name: _agent_port(machines[name], due[name].peer.address) for name in due.keys() - answered}
        running = await echo.knock({name: port for name, port in ports.items() if port})
        for name, before in due.items():
            probe = Probe(name in answered, name in running, counters.get(before.peer.key, NO_COUNTERS))
            path = self._paths[name] = paths.after(before, probe, trio.current_time())
            if (path.stage is Stage.TUNNEL) != (before.stage is Stage.TUNNEL):
                way = "wireguard" if path.stage is Stage.TUNNEL else "direct"
                self.context.log.info("network.path", subnet=str(path.peer.subnet), way=way)
        return any(self._paths[name].stage is not before.stage for name, before in due.items())

    def _report(self, machines: Machines) -> None:
        presence, log, now = self.context.agent.presence, self.context.log, trio.current_time()
        own = replace(self._own, why_not=self._own.why_not or self._error, link_mtu=self._link_mtu())
        warning = paths.warning(
            machines, own, [name for name, path in self._paths.items() if path.is_faulty(now)]
        )
        if warning and warning != self._warning:
            log.error("network.cut_off", why=warning)
        elif self._warning and not warning:
            log.info("network.whole")
        self._warning = warning
        presence.set_tunnel(own)
        presence.set_warning(warning, source="routes")
        is_unfit = own.is_required and own.why_not
        presence.set_trouble(
            f"--wireguard always is set, but {own.why_not}" if is_unfit else "", source="wireguard"
        )


def _agent_port(record: ContainerInstance, address: IPv4Address) -> tuple[str, int] | None:
    with suppress(ValueError, JournalError):
        return str(address), address_of(record.logs)[1]
    return None
