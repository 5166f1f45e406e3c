"""The engine's networks for containers with the label ``io.synod.networks``.

Each is a bridge network in which the container has its names as aliases, as under Compose: the engine
resolves them and keeps networks apart, with or without an agent. Agents that share an engine share them,
if they are of one cluster in one journal's history.
``agent.docker.routed`` is the variant for machines that route to each other.

A network is removed when no container has run in it for a while. So every start checks that the container's
networks are there, and are the ones that it was connected to.

An internal network is another network of the engine's. Members that do not call it internal are in both.
"""

import hashlib
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Interface, IPv4Network, ip_interface
from typing import Any

import psutil
import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.blocks import share_refusal
from agent.decide.model import LocalTask
from agent.decide.network import OF_ENGINE
from agent.decide.subnets import SPARE, free_subnets
from agent.decide.volumes import Unfit
from agent.docker.api import DockerApi, DockerError, DockerRefused
from agent.docker.spec import INSTANCE, LABEL
from agent.net.uplinks import link_mtu
from agent.repeat import repeat
from cluster.syntax.networks import NETWORKS_LABEL, TRAEFIK_NETWORK, internal_in, names_in

CLUSTER, NETWORK, KEY, TENANT = (LABEL + name for name in ("cluster", "network", "key", "tenant"))
"""Labels of a network. Agents find it by its key."""
OWN_NAMES = ("synod_", "synod-")
"""How the names of these networks, and of routed ones, begin."""
SWEEP_S = 30.0
CREATE_TRIES, CREATE_AGAIN_S = 5, 0.2
"""Another agent may be creating the same network, or taking the same addresses."""
NO_POOL = ("non-overlapping", "fully subnetted")
"""What old and new engines say when their address pools are used up."""
OPTION = "com.docker.network.bridge."
MTU = "com.docker.network.driver.mtu"

Provided = list[tuple[dict[str, Any], Sequence[str]]]
"""The engine's networks, each with a container's aliases in it."""


def engine_id(info: Mapping[str, Any]) -> str:
    """Return what tells engines apart. Their ``ID`` alone is copied with a machine's image."""
    return digest(*(str(info.get(name)) for name in ("ID", "Name", "DockerRootDir")))


class Bridges:
    """The networks of one cluster at one engine. ``engine``: see ``engine_id``.

    ``history`` returns what tells its journal from others, which is known before any task is.
    """

    def __init__(
        self, api: DockerApi, cluster: str, instance: str, engine: str = "", history: Callable[[], str] = str
    ) -> None:
        self._api = api
        self._cluster = cluster
        self._instance = instance
        self._engine = engine
        self._history = history
        self._lock = trio.Lock()
        self._known: dict[str, dict[str, Any]] = {}
        """What the engine says of each network, by its name there."""
        self._gateways: list[IPv4Interface] = []
        self.are_known = trio.Event()
        self._idle: set[str] = set()
        """The ids of those that the last sweep found unused."""

    @property
    def reach(self) -> str:
        """The value of the instance's attribute ``REACH``."""
        return f"engine-{self._engine}"

    async def run(self, log: FilteringBoundLogger) -> None:
        """Keep running containers in their networks, and remove unused ones, until cancelled."""
        async with trio.open_nursery() as nursery:
            not_joined = partial(log.warning, "network.not_joined")
            nursery.start_soon(repeat, self.gather, SWEEP_S, (DockerError, Unfit), not_joined)
            await repeat(self.sweep, SWEEP_S, DockerError, partial(log.warning, "network.not_removed"))

    def gateways(self) -> Iterable[IPv4Interface]:
        """Return this machine's address in each network."""
        return self._gateways

    async def configured(self, config: dict[str, Any], tenant: str) -> dict[str, Any]:
        """Return the body of a create call with the container's first network. Raises ``Unfit``."""
        if not names_in(config["Labels"]):
            return config
        provided = await self._provide_all(config["Labels"], config["HostConfig"], tenant)
        (network, aliases), labels = provided[0], dict(config["Labels"])
        for known, _ in reversed(provided):
            if config["Labels"].get(TRAEFIK_NETWORK) in known["Labels"][NETWORK].split(","):
                labels[TRAEFIK_NETWORK] = known["Name"]
        return {
            **config,
            "Labels": labels,
            "HostConfig": {**config["HostConfig"], "NetworkMode": network["Name"]},
            "NetworkingConfig": {"EndpointsConfig": {network["Name"]: {"Aliases": list(aliases)}}},
        }

    async def join(self, container: str, labels: Mapping[str, str], tenant: str) -> None:
        """Connect a container to all of its networks; unless it runs, to no others. Raises ``Unfit``."""
        if not (names_in(labels) and (found := await self._api.inspect(container))):
            return
        provided = await self._provide_all(labels, found["HostConfig"], tenant)
        if (first := found["HostConfig"]["NetworkMode"]) not in (network["Name"] for network, _ in provided):
            await self._provide_placeholder(first)
        for network, aliases in provided:
            await self._connect(found, network, aliases)
        if not found["State"]["Running"]:
            for name in sorted(_attached(found) - {network["Name"] for network, _ in provided}):
                await self._api.disconnect(name, found["Id"])

    async def gather(self) -> None:
        """Connect this agent's running containers to the networks that new members get. Raises ``Unfit``.

        Those are others after an upgrade, a restore of the journal, or once a network is internal.
        """
        running = await self._api.containers([f"{INSTANCE}={self._instance}", NETWORKS_LABEL])
        known = await self._list() if running else {}
        errors: list[Exception] = []
        for each in running:
            ours = [known[name]["Labels"] for name in _attached(each) if name in known]
            if each["State"] != "running" or not ours:
                continue  # without any, the label may be its image's, which nobody has checked
            present = {labels.get(KEY) for labels in ours}
            if not present.issuperset(self._key(*it) for it in self._wanted(each["Labels"], known)):
                try:
                    await self.join(each["Id"], each["Labels"], "")
                except (DockerRefused, Unfit) as error:
                    errors.append(error)
        if errors:
            raise errors[0]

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
        self.are_known.set()

    def _use(self, network: dict[str, Any]) -> dict[str, Any]:
        self._idle.discard(network["Id"])
        self._know({**self._known, network["Name"]: network})
        return network

    def _key(self, network: str, is_internal: bool) -> str:
        return digest(self._engine, self._history(), self._cluster, network, "internal" * is_internal)

    def _wanted(self, labels: Mapping[str, str], known: Mapping[str, Any]) -> list[tuple[str, bool]]:
        """Return a container's networks, each with whether it is internal. Those come last."""
        names, internal = names_in(labels), internal_in(labels)
        keys = {each["Labels"].get(KEY) for each in known.values()}
        return [
            *((network, False) for network in names if network not in internal),
            *(
                (network, True)
                for network in names
                if network in internal or self._key(network, True) in keys
            ),
        ]

    async def _provide_all(self, labels: Mapping[str, str], host: Mapping[str, Any], tenant: str) -> Provided:
        """Return the engine's networks for a container with these labels and this ``HostConfig``."""
        names = names_in(labels)
        async with self._lock:
            self._know(await self._list())
            return [
                (self._use(await self._provide(network, is_internal, tenant)), names[network])
                for network, is_internal in self._wanted(labels, self._known)
            ]

    async def _provide(self, network: str, is_internal: bool, tenant: str) -> dict[str, Any]:
        key, tries = self._key(network, is_internal), 0
        body: dict[str, Any] = {
            # A container's gateway, with its published ports, is in the network whose name sorts first. So a
            # later network sorts later: ``gather`` must not move them.
            "Name": f"synod_{int(time.time()):x}-{network[:40]}-{key}",
            "Internal": is_internal,
            "Labels": {CLUSTER: self._cluster, NETWORK: network, KEY: key, TENANT: tenant},
            # Two agents may ask at once, but the engine never creates two networks on one bridge.
            "Options": {OPTION + "name": OF_ENGINE + key[:8], MTU: str(link_mtu())},
        }
        while not (found := [it for it in self._known.values() if it["Labels"].get(KEY) == key]):
            if tenant:
                self._check_share(network, tenant, len(await self._spare(network)))
            try:
                await self._api.create_network(body)
            except DockerRefused as refused:
                if (tries := tries + 1) == CREATE_TRIES:
                    raise Unfit(f"network {network}: {refused}") from None
                if "IPAM" in body or any(words in str(refused) for words in NO_POOL):
                    if not (spare := await self._spare(network)):
                        why = f"no addresses are free in Docker's pools, nor in {SPARE.within}"
                        raise Unfit(f"network {network}: {why}") from None
                    body["IPAM"] = ipam(spare[0])
                await trio.sleep(CREATE_AGAIN_S * (tries - 1))
            self._know(await self._list())
        return found[0]

    async def _provide_placeholder(self, name: str) -> None:
        """Ensure that a network has the name of the one that a container was created in.

        That name stays its ``NetworkMode``, and newer engines neither start nor connect it unless the name
        exists. The placeholder has no bridge and no addresses, and is swept like any unused network.
        """
        if not name.startswith(OWN_NAMES):
            return
        body = {"Name": name, "ConfigOnly": True, "Labels": {CLUSTER: self._cluster}}
        async with self._lock:
            if network := await self._api.network(name):
                self._idle.discard(network["Id"])
                return
            try:
                await self._api.create_network(body)
            except DockerRefused:
                if not await self._api.network(name):  # else another agent was first
                    raise

    def _check_share(self, network: str, tenant: str, free: int) -> None:
        held = sum(each["Labels"].get(TENANT) == tenant for each in self._known.values())
        if refusal := share_refusal(tenant, held, free):
            raise Unfit(f"network {network}: {refusal}")

    async def _spare(self, network: str) -> list[IPv4Network]:
        """Return the free addresses for networks beyond the engine's pools, which hold about 30."""
        taken = [it.network for each in await self._api.networks([]) if (it := gateway_of(each))]
        for addresses in psutil.net_if_addrs().values():
            ours = (it for it in addresses if it.family == trio.socket.AF_INET and it.netmask)
            taken += [IPv4Network(f"{it.address}/{it.netmask}", strict=False) for it in ours]
        return list(free_subnets(SPARE, network, set(taken)))


def tenant_of(local: LocalTask) -> str:
    """Return the team whose share of the addresses a task's networks take; "" for the operator's tasks."""
    return local.task.team if local.task.confined else ""


def _attached(container: Mapping[str, Any]) -> set[str]:
    return set(container["NetworkSettings"]["Networks"] or ())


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
