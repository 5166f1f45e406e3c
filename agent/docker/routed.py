"""The engine's networks on a machine that routes to the others' tasks: one for each block.

See ``agent.decide.blocks``. Containers have no aliases here, since the engine would answer with the replicas
on this machine alone. It passes their queries on to the agent.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.blocks import Block, admitted
from agent.decide.volumes import Unfit
from agent.docker.api import DockerApi
from agent.docker.bridges import (
    CLUSTER,
    MTU,
    NETWORK,
    OPTION,
    TENANT,
    Bridges,
    Provided,
    digest,
    gateway_of,
    ipam,
)
from agent.docker.spec import INSTANCE, LABEL
from agent.net.network import TaskNetwork
from agent.net.uplinks import link_mtu
from agent.task_hooks import Link
from cluster.state.names import NameTable
from cluster.syntax.networks import ROUTED, is_cut_off, names_in

HAS_RESOLVERS, IS_CUT_OFF = LABEL + "has-resolvers", LABEL + "is-cut-off"
RETRY_S = 1.0
GUARDS_SINCE = 28
"""From this version on, the engine drops what other machines send to its containers, unless told."""


class RoutedBridges(Bridges):
    """The blocks of one agent. ``version``: the engine's."""

    def __init__(
        self, api: DockerApi, cluster: str, instance: str, network: TaskNetwork, version: str, link: Link
    ) -> None:
        super().__init__(api, cluster, instance)
        self._resolvers = link.resolvers
        self._network = network
        major = version.partition(".")[0]
        self._options = {OPTION + "enable_ip_masquerade": "false"}  # the agent does, but not to other tasks
        if major.isdecimal() and int(major) >= GUARDS_SINCE:
            self._options[OPTION + "gateway_mode_ipv4"] = "nat-unprotected"
        self._blocks: list[Block] | None = None
        """None until the engine was asked."""
        self._changed = trio.Event()

    @property
    def reach(self) -> str:
        return ROUTED

    def blocks(self) -> Iterable[Block]:
        return self._blocks or ()

    def wake(self) -> None:
        """Have ``guard`` look again."""
        self._changed.set()

    async def guard(self, names: Callable[[], NameTable | None], log: FilteringBoundLogger) -> None:
        """Keep the firewall in line with the blocks and with the members elsewhere, until cancelled."""
        while True:
            self._changed = trio.Event()
            try:
                if self._blocks is not None and (known := names()) is not None:
                    await self._network.admit(admitted(self._blocks, known, self._cluster))
            except OSError as error:
                log.error("machine.refused", action="firewall", reason=str(error))
                await trio.sleep(RETRY_S)
            else:
                await self._changed.wait()

    async def gather(self) -> None:
        """A container keeps its block: the names and the firewall follow it."""

    async def configured(self, config: dict[str, Any], tenant: str) -> dict[str, Any]:
        if not names_in(config["Labels"]):
            return config
        if not (resolver := self._resolvers().bridge):
            raise Unfit("its networks need the agent's DNS server: see dns.not_for_containers in the log")
        servers = list(dict.fromkeys((resolver, *config["HostConfig"]["Dns"])))
        host = {**config["HostConfig"], "Dns": servers}
        return await super().configured({**config, "HostConfig": host}, tenant)

    def _know(self, networks: dict[str, dict[str, Any]]) -> None:
        super()._know(networks)
        self._blocks = [
            Block(
                gateway.network,
                frozenset(labels[NETWORK].split(",")),
                bool(labels.get(HAS_RESOLVERS)),
                bool(labels.get(IS_CUT_OFF)),
            )
            for each in networks.values()
            if (labels := each["Labels"]).get(INSTANCE) == self._instance and (gateway := gateway_of(each))
        ]
        self.wake()

    async def _provide_all(self, labels: Mapping[str, str], host: Mapping[str, Any], tenant: str) -> Provided:
        names = names_in(labels)
        kind = {
            NETWORK: ",".join(names),
            HAS_RESOLVERS: "yes" if len(host.get("Dns") or ()) > 1 else "",
            **({IS_CUT_OFF: "yes"} if is_cut_off(labels) else {}),
        }
        name = f"synod-{min(names)[:40]}-{digest(self._instance, self._network.subnet, *kind.values())}"
        own = {CLUSTER: self._cluster, INSTANCE: self._instance, TENANT: tenant, **kind}
        async with self._lock:
            if self._blocks is None:  # the firewall must not forget the others
                self._know(await self._list())
            while (found := await self._api.network(name)) is None:
                await self._create(name, own)
            return [(self._use(found), ())]

    async def _create(self, name: str, labels: Mapping[str, str]) -> None:
        async with self._network.new_block(is_cut_off=IS_CUT_OFF in labels) as free:
            if not free:
                raise Unfit(
                    f"network {labels[NETWORK]}: task subnet {self._network.subnet} has no free block"
                )
            self._check_share(labels[NETWORK], labels[TENANT], len(free))
            block, bridge = free[0]
            options = {**self._options, OPTION + "name": bridge, MTU: str(link_mtu())}
            body = {"Name": name, "Labels": labels, "Options": options, "IPAM": ipam(block)}
            await self._api.create_network(body)
