"""Maintains the firewall rules of Docker containers, as computed by ``agent.decide.engine_rules``."""

import errno
import json
import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, field, replace
from pathlib import Path
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.engine_rules import (
    Bridge,
    Wanted,
    dockers_rules,
    drops_input,
    has_dockers_chains,
    mending,
    missing_anchors,
    peers_in,
    restoring,
    was_flushed,
)
from agent.decide.host_ports import PROXIED, proxied_rules
from agent.docker.api import DockerApi, DockerError
from agent.docker.bridges import OPTION, gateway_of
from agent.net.engine import apply, has_other_backend, read_rules
from agent.net.tables import Table
from agent.supervision.state import write_json
from journal.util.files import exists
from journal.util.lazy import dataclass

NOTE = "docker-rules.json"
"""In the agent's directory: Docker's rules, for a flush that happens while the agent is down."""
ASK_S_MAX = 3.0
"""A Docker that is starting accepts requests long before it answers them."""
LOST = (
    "Docker's firewall rules are gone, so containers cannot use the network: run `systemctl restart docker`"
)


@dataclass(frozen=True, slots=True)
class Remembered:
    """Docker's rules. They are void once it has made its default ``network`` again, or was upgraded."""

    network: str = ""
    version: str = ""
    rules: dict[str, list[str]] = field(default_factory=dict)


class EngineRules:
    """The rules of one agent's containers. ``folder`` is the agent's."""

    def __init__(self, api: DockerApi, folder: Path, name: str, log: FilteringBoundLogger) -> None:
        self.bridges: tuple[Bridge, ...] = ()
        """Those of Docker's that are on this machine, when it last answered."""
        self.default_bridge = ""
        self.guards_ports = True
        """Whether dynamic ports are to be closed to outsiders, as of the last repair."""
        self._api = api
        self._note = folder / NOTE
        self._name = name
        self._log = log
        self._remembered = Remembered()
        self._proxied = Table(f"{name}-{PROXIED}")
        self._is_lost = False
        self._missing: set[tuple[str, str]] = set()
        with suppress(OSError, ValueError, TypeError):
            self._remembered = Remembered(**json.loads(self._note.read_text("utf-8")))

    async def repair_dockers(self) -> None:
        """Remember Docker's rules, or restore them. While it is away it is left alone. Raises ``OSError``."""
        with suppress(DockerError, trio.TooSlowError):
            with trio.fail_after(ASK_S_MAX):
                networks = await self._api.networks([])
            local = {
                bridge: each for each in networks if (bridge := _bridge_of(each)) and _exists(bridge.name)
            }
            self.bridges = tuple(local)
            default = next((bridge for bridge, each in local.items() if each["Name"] == "bridge"), None)
            self.default_bridge = default.name if default else ""
            self._is_lost = default is not None and not await self._repair_dockers(local[default])
        if self._is_lost:
            raise OSError(errno.ENOENT, LOST)

    async def repair_own(self, wanted: Wanted, *, has_firewall: bool, knows_peers: bool) -> None:
        """``has_firewall``: one that drops by default is known outside iptables. Raises ``OSError``."""
        present = await trio.to_thread.run_sync(read_rules)
        self.guards_ports = has_firewall or drops_input(present)
        if not knows_peers:  # until the journal is heard, an earlier agent's stay
            wanted = replace(wanted, peers=peers_in(self._name, present))
        if not self.guards_ports:  # the proxy would hide clients' addresses for nothing
            wanted = replace(wanted, peers=None)
        if knows_peers:
            await trio.to_thread.run_sync(self._guard_other_backend, wanted)
        if not has_dockers_chains(self._remembered.rules):  # it leaves the firewall alone, or uses nftables
            wanted = replace(wanted, ports=())
        if script := mending(wanted, present):
            if not exists(self._note):  # by which ``synod down`` knows that there are chains
                self._remember(self._remembered)
            await trio.to_thread.run_sync(apply, script)

    def _guard_other_backend(self, wanted: Wanted) -> None:
        """A chain of iptables cannot keep outsiders from the DNAT in Docker's own nftables table."""
        ports = [(port.protocol, port.host_port) for port in wanted.ports if port.is_dynamic]
        if not ports or wanted.peers is None or has_dockers_chains(self._remembered.rules):
            self._proxied.keep([])
        else:
            self._proxied.keep(proxied_rules(self._name, ports, wanted.peers) if has_other_backend() else [])

    async def _repair_dockers(self, default: Mapping[str, Any]) -> bool:
        """Return whether Docker has the rules that it needs."""
        links, known = [bridge.name for bridge in self.bridges], self._remembered
        present = await trio.to_thread.run_sync(read_rules)
        missing = missing_anchors(known.rules, present, self.default_bridge)
        before, self._missing = self._missing, missing
        if missing and known.network == default["Id"] and known.version == await self._version():
            if not was_flushed(missing, before):
                return True
            script = restoring(self._name, dockers_rules(known.rules, links), present)
            await trio.to_thread.run_sync(apply, script)
            self._log.warning("network.repaired", why="Docker's firewall rules were removed")
            return True
        rules = dockers_rules(present, links)
        if (known.network, known.rules) != (default["Id"], rules):
            self._remember(Remembered(default["Id"], await self._version(), rules))
        # Docker turns masquerading off if it is not to write rules.
        if has_dockers_chains(rules) or default["Options"].get(OPTION + "enable_ip_masquerade") != "true":
            return True
        return await trio.to_thread.run_sync(has_other_backend)

    async def _version(self) -> str:
        return str((await self._api.version())["Version"])

    def _remember(self, remembered: Remembered) -> None:
        self._remembered = remembered
        with suppress(OSError):  # a full disk must not stop repairs
            write_json(str(self._note), asdict(remembered))


def _bridge_of(network: Mapping[str, Any]) -> Bridge | None:
    if network.get("Driver") != "bridge" or (gateway := gateway_of(network)) is None:
        return None
    name = (network.get("Options") or {}).get(OPTION + "name") or f"br-{network['Id'][:12]}"
    return Bridge(name, gateway, bool(network.get("Internal")))


def _exists(link: str) -> bool:
    return any(name == link for _, name in socket.if_nameindex())
