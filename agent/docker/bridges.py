"""The engine's networks for containers with the label ``io.synod.networks``.

Each is a bridge network in which the container has its names as aliases, as under Compose: the engine
resolves them and keeps networks apart, with or without an agent. Agents that share an engine share them.
``agent.docker.routed`` is the variant for machines that route to each other.

A network is removed when no container has run in it for a while. So every start checks that the container's
networks are there, and are the ones that it was connected to.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Interface, IPv4Network, ip_interface
from typing import Any

import psutil
import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.subnets import SPARE, free_subnet
from agent.decide.volumes import Unfit
from agent.docker.api import DockerApi, DockerError, DockerRefused
from agent.docker.spec import LABEL
from agent.repeat import repeat
from cluster.networks import names_in

CLUSTER, NETWORK = LABEL + "cluster", LABEL + "network"
"""Labels of a network."""
SWEEP_S = 30.0
CREATE_TRIES, CREATE_AGAIN_S = 5, 0.2
"""Another agent may be creating the same network, or taking the same addresses."""
NO_POOL = ("non-overlapping", "fully subnetted")
"""What old and new engines say when their address pools are used up."""
OPTION = "com.docker.network.bridge."

Provided = list[tuple[dict[str, Any], Sequence[str]]]
"""The engine's networks, each with a container's aliases in it."""


def engine_id(info: Mapping[str, Any]) -> str:
    """Return what tells engines apart. Their ``ID`` alone is copied with a machine's image."""
    return digest(*(str(info.get(name)) for name in ("ID", "Name", "DockerRootDir")))


class Bridges:
    """The networks of one cluster at one engine. ``engine``: see ``engine_id``."""

    def __init__(self, api: DockerApi, cluster: str, engine: str) -> None:
        self._api = api
        self._cluster = cluster
        self._engine = engine
        self._lock = trio.Lock()
        self._known: dict[str, dict[str, Any]] = {}
        """What the engine says of each network, by its name there."""
        self._gateways: list[IPv4Interface] = []
        self._idle: set[str] = set()
        """The ids of those that the last sweep found unused."""

    @property
    def reach(self) -> str:
        """The value of the instance's attribute ``REACH``."""
        return f"engine-{self._engine}"

    async def run(self, log: FilteringBoundLogger) -> None:
        """Remove unused networks, until cancelled."""
        await repeat(self.sweep, SWEEP_S, DockerError, partial(log.warning, "network.not_removed"))

    def gateways(self) -> Iterable[IPv4Interface]:
        """Return this machine's address in each network."""
        return self._gateways

    async def configured(self, config: dict[str, Any]) -> dict[str, Any]:
        """Return the body of a create call with the container's first network. Raises ``Unfit``."""
        if not (names := names_in(config["Labels"])):
            return config
        (network, aliases), *_ = await self._provide_all(names, config["HostConfig"])
        return {
            **config,
            "HostConfig": {**config["HostConfig"], "NetworkMode": network["Name"]},
            "NetworkingConfig": {"EndpointsConfig": {network["Name"]: {"Aliases": list(aliases)}}},
        }

    async def join(self, container: str, labels: Mapping[str, str]) -> None:
        """Connect a container that is about to start to all of its networks. Raises ``Unfit``."""
        if (names := names_in(labels)) and (found := await self._api.inspect(container)):
            for network, aliases in await self._provide_all(names, found["HostConfig"]):
                await self._connect(found, network, aliases)

    async def sweep(self) -> None:
        """Remove the networks that are unused, and were so at the last sweep."""
        async with self._lock:
            self._know(await self._list())
            idle = {it["Id"] for name, it in self._known.items() if not await self._api.is_network_used(name)}
            due, self._idle = idle & self._idle, idle
            for network in due:
                with suppress(DockerRefused):  # another agent has just started a container in it
                    await self._api.remove_network(network)
                    self._know({name: it for name, it in self._known.items() if it["Id"] != network})

    async def _connect(
        self, found: Mapping[str, Any], network: Mapping[str, Any], names: Sequence[str]
    ) -> None:
        known = (found["NetworkSettings"]["Networks"] or {}).get(network["Name"])
        if known is not None and known.get("NetworkID") in ("", None, network["Id"], network["Name"]):
            return
        if known is not None:  # to an earlier network of that name
            await self._api.disconnect(network["Name"], found["Id"])
        await self._api.connect(network["Name"], found["Id"], names)

    async def _list(self) -> dict[str, dict[str, Any]]:
        return {each["Name"]: each for each in await self._api.networks([f"{CLUSTER}={self._cluster}"])}

    def _know(self, networks: dict[str, dict[str, Any]]) -> None:
        self._gateways = [it for each in networks.values() if (it := gateway_of(each))]
        self._known = networks

    def _use(self, network: dict[str, Any]) -> dict[str, Any]:
        self._idle.discard(network["Id"])
        self._know({**self._known, network["Name"]: network})
        return network

    async def _provide_all(self, names: Mapping[str, Sequence[str]], host: Mapping[str, Any]) -> Provided:
        """Return the engine's networks for a container with these names and this ``HostConfig``."""
        return [(await self._provide(network), aliases) for network, aliases in names.items()]

    async def _provide(self, network: str) -> dict[str, Any]:
        own = digest(self._engine, self._cluster, network)
        name = f"synod-{network[:40]}-{own}"
        body: dict[str, Any] = {
            "Name": name,
            "Labels": {CLUSTER: self._cluster, NETWORK: network},
            # Old engines create two networks of one name if asked at once, but never two on one bridge.
            "Options": {OPTION + "name": f"br-{own}"},
        }
        async with self._lock:
            tries = 0
            while (found := await self._api.network(name)) is None:
                try:
                    await self._api.create_network(body)
                except DockerRefused as refused:
                    if (tries := tries + 1) == CREATE_TRIES:
                        raise Unfit(f"network {network}: {refused}") from None
                    if "IPAM" in body or any(words in str(refused) for words in NO_POOL):
                        body["IPAM"] = ipam(await self._spare(network))
                    await trio.sleep(CREATE_AGAIN_S * (tries - 1))
            return self._use(found)

    async def _spare(self, network: str) -> IPv4Network:
        """Return addresses for a network beyond the engine's pools, which hold about 30."""
        taken = [it.network for each in await self._api.networks([]) if (it := gateway_of(each))]
        for addresses in psutil.net_if_addrs().values():
            ours = (it for it in addresses if it.family == trio.socket.AF_INET and it.netmask)
            taken += [IPv4Network(f"{it.address}/{it.netmask}", strict=False) for it in ours]
        if (subnet := free_subnet(SPARE, network, taken)) is None:
            raise Unfit(f"network {network}: no addresses are free in Docker's pools, nor in {SPARE.within}")
        return subnet


def ipam(subnet: IPv4Network) -> dict[str, Any]:
    return {"Config": [{"Subnet": str(subnet), "Gateway": str(subnet[1])}]}


def gateway_of(network: Mapping[str, Any]) -> IPv4Interface | None:
    for each in (network.get("IPAM") or {}).get("Config") or ():
        subnet = ip_interface(each.get("Subnet") or "::").network
        if isinstance(subnet, IPv4Network) and subnet.num_addresses > 1:
            return IPv4Interface((each.get("Gateway") or subnet[1], subnet.prefixlen))
    return None


def digest(*parts: str) -> str:
    return hashlib.sha256("\n".join(parts).encode()).hexdigest()[:12]
