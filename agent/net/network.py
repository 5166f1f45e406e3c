"""Configures the network of this machine's tasks, as computed by ``agent.decide.network``.

What is there is looked at each time, so an agent that was killed at any step leaves nothing that the next one
does not know of. A namespace lives as long as a process is in it, and its link with it: nobody has to tidy up
after a task. It has a name for a moment only, while it is made.
"""

import errno
import json
import os
import random
import shlex
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.blocks import Pair, free_blocks
from agent.decide.host_ports import BALANCED
from agent.decide.nat import TasksGroup, Untranslated, nat_table
from agent.decide.network import (
    INSIDE,
    PROTOCOL,
    RARE_TABLES,
    TABLES,
    Command,
    Found,
    Link,
    Network,
    admitted_in,
    bridge_of,
    clearing,
    has_tasks,
    joining,
    link_of,
    mac_of,
    mending,
    metric_of,
    name_of,
    number_of,
    pick,
    routing,
    tunnel_of,
    used_addresses,
)
from agent.decide.sources import pinning
from agent.decide.subnets import parse_subnet, untold_subnet
from agent.host.scope import SLICE
from agent.net.uplinks import link_mtu
from agent.supervision.state import write_json
from cluster.records import NetworkInterface
from journal.util.files import exists

NOTE = "network.json"
"""In the agent's folder: its subnet. In a task's: its address."""
NAMES = Path("/run/netns")
CGROUPS = Path("/sys/fs/cgroup")
"""Where nft looks for control groups."""
FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
COMMAND_S_MAX = 20.0
LOOK_AGAIN_S = 0.05
ENDED_S_MAX = 3.0
"""How long the kernel may take to remove the link of a task that has ended."""
PROBES: tuple[Command, ...] = (
    ("ip", "link", "add", "name", INSIDE, "type", "veth", "peer", "name", f"{INSIDE}-1"),
    ("ip", "link", "add", "name", INSIDE, "type", "bridge"),
    ("iptables", "-w", "-t", "nat", "-A", "POSTROUTING", "-j", "MASQUERADE"),
)
"""What it takes, tried in a network that nobody else is in."""
SOURCES_PROBE: Command = ("iptables", "-w", "-t", "raw", "-A", "PREROUTING", "-m", "rpfilter")
Reserved = Callable[[], frozenset[str]]
"""Returns the addresses that no new task may get: a balancer may still send to them, for one."""


class SubnetRefused(Exception):
    """This machine cannot have the subnet that its agent was told."""


class TaskNetwork:
    """The network of one agent's tasks."""

    def __init__(
        self, network: Network, reserved: Reserved, log: FilteringBoundLogger, last: int, has_nat_table: bool
    ) -> None:
        """``last``: after which number of an address the next is looked for."""
        self._reserved = reserved
        self.has_nat_table = has_nat_table
        self._untranslated: Untranslated | None = None
        self._nat_script = ""
        self._tasks_group: TasksGroup | None = None
        self._unmatched_group: TasksGroup | None = None
        self._network = network
        self._mended: Network | None = None
        """What was last set up whole."""
        self._log = log
        self._last = last
        self._unreached: set[str] = set()
        self._lock = trio.Lock()

    @classmethod
    def open(
        cls, folder: Path, instance: str, told: str, reserved: Reserved, log: FilteringBoundLogger
    ) -> TaskNetwork | str:
        """Return the network of an agent, or why this machine has none. ``told``: the subnet, "" for any.

        Raises ``SubnetRefused``.
        """
        if os.geteuid() != 0:
            return "the agent does not run as root"
        try:
            for probe in PROBES:
                run("unshare", "--net", "--", *probe)
            name = name_of(instance)
            for left in NAMES.glob(f"{name}-*"):  # of an agent that was killed just then
                run("ip", "netns", "del", left.name)
            found = look(name)
            subnet = _choose(folder / NOTE, instance, told, found)
            if subnet is None:
                return "no subnet is free: set one with --task-subnet"
        except OSError as error:
            return str(error.strerror or error)
        network = Network(
            name=name,
            subnet=subnet,
            is_open=bool(told),
            others={**found.routes, **found.tunnelled},
            indirect=frozenset(found.tunnelled),
            pins_sources=_can_pin_sources(),
        )
        network = replace(network, checks_sources=network.is_open and _can_check_sources(log))
        has_nat_table = _works("nft", "-f", "-", given=nat_table(network, Untranslated()))
        return cls(network, reserved, log, random.randrange(subnet.num_addresses), has_nat_table)

    @property
    def subnet(self) -> str:
        """Where other machines reach its tasks; "" where they do not."""
        return str(self._network.subnet) if self._network.is_open else ""

    @property
    def own_subnet(self) -> IPv4Network:
        """Its tasks' addresses, whether or not other machines reach them."""
        return self._network.subnet

    @property
    def others(self) -> Mapping[IPv4Network, IPv4Address]:
        """The subnets of other machines, and the addresses of these."""
        return self._network.others

    @property
    def has_tunnel(self) -> bool:
        return _exists(tunnel_of(self._network.name))

    @property
    def pins_sources(self) -> bool:
        return self._network.pins_sources

    @property
    def guards_balancer(self) -> bool:
        """Whether security groups admit a balancer on this machine."""
        return self._untranslated is not None and bool(self._untranslated.balancer_uids)

    @property
    def gateway(self) -> str:
        """The machine's address in the network of its tasks."""
        return str(self._network.gateway.ip)

    @property
    def interface(self) -> IPv4Interface:
        """The same, with that network."""
        return self._network.gateway

    def allow(self, metadata_port: int, services: tuple[IPv4Network, ...]) -> None:
        """Let tasks through the machine's firewall to what the agent serves them: see ``Network``."""
        self._network = replace(self._network, metadata_port=metadata_port, services=services)

    async def open_blocks(self) -> None:
        """Guard blocks from now on; until ``admit``, as an earlier agent left them. Raises ``OSError``."""
        found = await trio.to_thread.run_sync(look, self._network.name, ("mangle",))
        self._network = replace(self._network, admitted=admitted_in(self._network.name, found))

    @asynccontextmanager
    async def new_block(self, *, is_cut_off: bool) -> AsyncIterator[list[tuple[IPv4Network, str]]]:
        """Give the free blocks, each with the name for its bridge. No task gets their addresses meanwhile."""
        async with self._lock:
            found = await trio.to_thread.run_sync(self._mend)
            used = [*used_addresses(self._network, found), *map(IPv4Address, self._reserved())]
            free = free_blocks(self._network.subnet, used)
            yield [(block, bridge_of(self._network.name, block, is_cut_off=is_cut_off)) for block in free]
            self._mended = None  # the new bridge needs a rule, which is no repair

    async def admit(self, pairs: frozenset[Pair]) -> None:
        """Let these connect to its blocks, and no others. Raises ``OSError``."""
        async with self._lock:
            self._network = replace(self._network, admitted=pairs)
            if self._network != self._mended:
                await trio.to_thread.run_sync(self._mend)

    async def keep_sources(self, untranslated: Untranslated) -> None:
        """Exempt these connections from NAT, and no others. Raises ``OSError``."""
        self._untranslated = untranslated
        if (
            self.has_nat_table
            and nat_table(self._network, untranslated, self._tasks_group) != self._nat_script
        ):
            async with self._lock:
                if _exists(self._network.name):
                    await trio.to_thread.run_sync(self._mend_nat_table)
                else:  # Docker gave all addresses, but ``repair`` and ``clear`` look for the bridge
                    await trio.to_thread.run_sync(self._mend)

    async def repair(self) -> None:
        """Restore what somebody removed, once the bridge was needed. Raises ``OSError``."""
        if self._mended is not None or any(self._network.name in link for _, link in socket.if_nameindex()):
            async with self._lock:
                await trio.to_thread.run_sync(self._route if self._network.others else self._mend)

    async def make(self, task: str, folder: Path) -> int:
        """Return an open namespace for a task that has none, connected. ``folder`` is the task's.

        Raises ``OSError``.
        """
        async with self._lock:
            return await trio.to_thread.run_sync(self._join, task, folder, None)

    async def connect(self, task: str, folder: Path, pid: int) -> None:
        """Connect the namespace of a process as a task's, if it is not. Raises ``OSError``."""
        async with self._lock:
            os.close(await trio.to_thread.run_sync(self._join, task, folder, pid))

    async def reach(
        self,
        others: Mapping[IPv4Network, IPv4Address],
        indirect: frozenset[IPv4Network] = frozenset(),
        address: str = "",
    ) -> None:
        """Have routes to these subnets by their machines' addresses, but not to those that are ``indirect``.

        To be called again from time to time: whoever configures a machine's network may remove them.
        ``address``: as in ``Network``.
        """
        async with self._lock:
            self._network = replace(self._network, others=dict(others), indirect=indirect, address=address)
            await trio.to_thread.run_sync(self._route)

    def _join(self, task: str, folder: Path, pid: int | None) -> int:
        found = self._mend()
        note = folder / NOTE
        known = address_of(folder)
        number = number_of(self._network, known.private_ipv4_address if known else "")
        picked = pick(self._network, found, task, number, self._last, self._reserved())
        if picked is None:
            raise OSError(errno.EADDRNOTAVAIL, f"no address of {self._network.subnet} is free")
        if picked != number:
            self._last, address = picked, self._network.subnet[picked]
            interface = NetworkInterface(private_ipv4_address=str(address), mac_address=mac_of(address))
            write_json(str(note), interface.to_map())
        name = link_of(self._network.name, picked)
        if exists(NAMES / name):
            run("ip", "netns", "del", name)
        run("ip", "netns", *(("add", name) if pid is None else ("attach", name, str(pid))))
        try:
            namespace = os.open(NAMES / name, os.O_RDONLY | os.O_CLOEXEC)
            try:
                for command in joining(self._network, found, task, picked, name, is_new=pid is None):
                    run(*command)
            except OSError:
                os.close(namespace)
                raise
        finally:
            run("ip", "netns", "del", name)
        return namespace

    def _mend(self) -> Found:
        """Have the bridge and the rules as they should be; return what there was."""
        found = look(self._network.name, self._network.tables)
        network, commands = self._network, list(mending(self._network, found))
        for command in commands:
            run(*command)
        # With routes, it cannot know whether another machine's tasks have groups.
        if self.has_nat_table and (network.is_open or self._untranslated is not None):
            self._mend_nat_table()
        if commands and network == self._mended:
            self._log.warning("network.repaired", why="its firewall rules or its bridge were changed")
        self._mended = network
        if FORWARDING.read_text().strip() == "0":
            FORWARDING.write_text("1")
            self._log.warning("network.forwarding", why="tasks with addresses of their own need it", now="on")
        return found

    def _mend_nat_table(self) -> None:
        self._tasks_group = self._find_tasks_group()
        script = nat_table(self._network, self._untranslated, self._tasks_group)
        with suppress(OSError):  # the table is gone
            if script == self._nat_script and "ttl" in run(
                "nft", f"list chain ip {self._network.name} after"
            ):
                return
        run("nft", "-f", "-", given=script)
        self._nat_script = script

    def _find_tasks_group(self) -> TasksGroup | None:
        """Return None if there is none, or if a rule for it would make nft refuse the whole table."""
        try:
            group = TasksGroup(SLICE, (CGROUPS / SLICE).stat().st_ino)
        except OSError:
            return None
        if group == self._tasks_group or _works(
            "nft", "-f", "-", given=nat_table(self._network, None, group)
        ):
            return group
        if group != self._unmatched_group:
            why = "nftables cannot match control groups, so a task that has a balancer's user passes for it"
            self._log.warning("network.tasks_unmatched", why=why)
        self._unmatched_group = group
        return None

    def _route(self) -> None:
        """One machine that cannot be reached is no reason to lose the others."""
        for command in routing(self._network, self._mend()):
            subnet = command[3]
            try:
                run(*command)
            except OSError as error:
                if subnet not in self._unreached:
                    self._log.error("network.no_route", subnet=subnet, reason=error.strerror)
                self._unreached.add(subnet)
            else:
                self._unreached.discard(subnet)
                self._log.info("network.route", change=command[2], subnet=subnet)


def clear(instance: str, patience_s: float = 0.0) -> None:
    """Remove what an agent has made, unless tasks of it are left. Raises ``OSError``.

    ``patience_s``: how long to wait for their links, which the kernel removes some time after their end.
    """
    name, deadline = name_of(instance), time.monotonic() + patience_s
    if not _exists(name):
        return  # the bridge is made first, and removed last
    tables = (*TABLES, *(table for table in RARE_TABLES if _has_chains(name, table)))
    while has_tasks(name, found := look(name, tables)) and time.monotonic() < deadline:
        time.sleep(LOOK_AGAIN_S)
    if not has_tasks(name, found):
        for table in (f"ip {name}", f"inet {name}-{BALANCED}"):
            with suppress(OSError):  # it has none
                run("nft", f"delete table {table}")
    for command in clearing(name, found):
        run(*command)


def _has_chains(name: str, table: str) -> bool:
    try:
        return f"-N {name}-" in run("iptables", "-w", "-t", table, "-S")
    except OSError:
        return False  # the kernel has no such table


def _can_check_sources(log: FilteringBoundLogger) -> bool:
    try:
        run("unshare", "--net", "--", *SOURCES_PROBE)
    except OSError as error:
        why = "a container here can send packets to networks that it is not a member of"
        log.warning("network.sources_unchecked", reason=error.strerror, why=why)
        return False
    return True


def _can_pin_sources() -> bool:
    commands = pinning("lo", IPv4Address(0), mac_of(IPv4Address(0)))
    return _works("sh", "-ec", "; ".join(map(shlex.join, commands)))


def _works(*command: str, given: str = "") -> bool:
    """Try a command in a network that nobody else is in."""
    try:
        run("unshare", "--net", "--", *command, given=given)
    except OSError:
        return False
    return True


def _exists(link: str) -> bool:
    try:
        socket.if_nametoindex(link)
    except OSError:
        return False
    return True


def address_of(folder: Path) -> NetworkInterface | None:
    """Return the address that a task has, or had, by its folder."""
    try:
        return NetworkInterface.from_map(json.loads((folder / NOTE).read_text("utf-8")))
    except OSError, ValueError:
        return None


def look(name: str, tables: Sequence[str] = TABLES) -> Found:
    """Return what there is on this machine; of routes only those of the agent with this name."""
    routes = _ask("-4", "route", "show", "proto", str(PROTOCOL))

    def having(field: str, value: object) -> dict[IPv4Network, IPv4Address]:
        matching = (each for each in routes if each.get(field) == value and "gateway" in each)
        return {IPv4Network(each["dst"]): IPv4Address(each["gateway"]) for each in matching}

    return Found(
        links=links(),
        routes=having("metric", metric_of(name)),
        tunnelled=having("dev", tunnel_of(name)),
        link_mtu=link_mtu(),
        rules={table: run("iptables", "-w", "-t", table, "-S").splitlines() for table in tables},
    )


def links() -> dict[str, Link]:
    """Return this machine's network interfaces by name. Raises ``OSError``."""
    return {
        each["ifname"]: Link(
            master=each.get("master", ""),
            owner=each.get("ifalias", ""),
            is_up="UP" in each["flags"],
            mtu=each["mtu"],
            addresses=frozenset(
                IPv4Interface(f"{a['local']}/{a['prefixlen']}")
                for a in each["addr_info"]
                if a["family"] == "inet"
            ),
        )
        for each in _ask("-d", "addr", "show")
    }


def run(*command: str, given: str = "") -> str:
    """Run a command; return its output. Raises ``OSError`` where it fails, unless it deletes what is gone."""
    path = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", "/sbin"])
    try:
        done = subprocess.run(
            command,
            input=given,
            capture_output=True,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
            env={**os.environ, "PATH": path},
        )
    except subprocess.TimeoutExpired:
        raise OSError(errno.ETIMEDOUT, f"`{' '.join(command)}` timed out") from None
    if done.returncode and "del" not in command[:3]:
        raise OSError(errno.EIO, f"`{' '.join(command)}`: {done.stderr.strip()[-500:]}")
    return done.stdout


def _ask(*words: str) -> list[dict[str, Any]]:
    return [each for each in json.loads(run("ip", "-j", *words) or "[]") if each]


def noted_subnet(folder: Path) -> IPv4Network | None:
    """Return the subnet that the agent of a folder had last."""
    try:
        return parse_subnet(json.loads((folder / NOTE).read_text("utf-8"))["subnet"])
    except OSError, ValueError, KeyError, TypeError:
        return None


def routed_elsewhere(instance: str) -> list[IPv4Network]:
    """Return what this machine has routes to, but for an agent's own tasks. Raises ``OSError``."""
    name, routes = name_of(instance), _ask("-4", "route", "show")
    others = (each["dst"] for each in routes if not each.get("dev", "").startswith(name))
    return [IPv4Network(each) for each in others if each != "default"]


def _choose(note: Path, instance: str, told: str, found: Found) -> IPv4Network | None:
    """Return the subnet of an agent's tasks, and write it down: what runs keeps its addresses."""
    known, name = noted_subnet(note.parent), name_of(instance)
    subnet: IPv4Network | None
    if told:
        subnet = parse_subnet(told)
        own = {each.ip: link for link, facts in found.links.items() for each in facts.addresses}
        for address, link in sorted(own.items()):
            if address in subnet and link != name and not link.startswith(f"{name}b"):
                raise SubnetRefused(f"task subnet {told} holds this machine's own address {address} ({link})")
    elif known is not None and has_tasks(name, found):
        subnet = known
    else:
        taken = routed_elsewhere(instance)
        free = known is not None and not any(known.overlaps(each) for each in taken)
        subnet = known if free else untold_subnet(instance, taken)
    if subnet is not None and subnet != known:
        if known is not None and has_tasks(name, found):
            raise SubnetRefused(
                f"running tasks have addresses in {known}: stop them before changing it to {told}"
            )
        clear(instance)
        write_json(str(note), {"subnet": str(subnet)})
    return subnet
