"""Enforces the security groups of an agent's tasks: loads what ``agent.decide.groups`` compiles.

It has a tail of its own, from the first task that belongs to a group or subnet: most agents never need it.
Without the journal, or the agent, the last rules stay.
"""

import errno
import math
import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.groups import Compiled, Compiler, Site
from agent.decide.model import LocalTask
from agent.host.resolv_conf import DNS_PORT
from agent.net.namespaces import within
from agent.net.network import TaskNetwork, address_of, links, run
from agent.process.names import machine_resolvers
from agent.repeat import repeat
from cluster import keys
from cluster.feed import follow
from cluster.keys import Kind
from cluster.network.group_rules import PROXIES, Members
from cluster.records.memberships import ipv4_or_empty
from cluster.state import ClusterState
from journal.client import Journal
from journal.commits import Commit
from journal.errors import JournalError
from journal.util.lazy import dataclass

GATHER_S = 0.2
RETRY_S = 2.0
FIRST_READ_S_MAX = 5.0
QUARANTINE_S = 30.0
"""A former member's address stays unused this long, so that other agents have dropped it by then."""
_PROBE = "add table inet t; add chain inet t c; add rule inet t c ct direction reply th dport 53 accept"


def why_unenforceable(network: TaskNetwork | None, *, has_processes: bool) -> str:
    """Return why this machine cannot enforce security groups; "" if it can."""
    if os.geteuid() != 0:
        return "its agent does not run as root"
    if network is None and has_processes:
        return "its agent gives processes no network of their own"
    if network is not None and not network.pins_sources:
        return "it needs tc, and the kernel modules sch_ingress and cls_bpf"
    try:
        links()
        run("unshare", "--net", "--", "nft", _PROBE)
    except OSError:
        return "it needs iproute2, and nftables with connection tracking"
    if network is not None and not network.has_nat_table:
        return "it needs nftables with NAT"
    return ""


@dataclass(eq=False)
class Groups:
    """``network_of``: opens a task's network namespace; None if it has none now."""

    site: Site
    folder: Path
    tasks: Callable[[], Mapping[str, LocalTask]]
    is_over: Callable[[str], bool]
    network_of: Callable[[LocalTask], Awaitable[int | None]]
    log: FilteringBoundLogger
    network: TaskNetwork | None = None

    def __post_init__(self) -> None:
        self._state = ClusterState()
        self._members = Members(self._state)
        self._is_needed, self._is_heard, self._changed = trio.Event(), trio.Event(), trio.Event()
        self._lock = trio.Lock()
        self._loaded: dict[str, str] = {}
        """By task, the script that is in force."""
        self._compiler = Compiler(self._state, self._members, self.site)
        self._reserved: dict[tuple[str, str], float] = {}
        """By (task, address), until when others may take that address for a member's."""

    def reserved(self) -> frozenset[str]:
        """Return the addresses that no new task may get. Threads may call it."""
        if self._is_heard.is_set():
            return frozenset(address for _, address in self._reserved.copy())
        members = (local.id for local in list(self.tasks().values()) if local.task.membership)
        return frozenset(
            it.private_ipv4_address for task in members if (it := address_of(self.folder / "tasks" / task))
        )

    async def restrict(self, local: LocalTask, namespace: int) -> None:
        """Load a task's rules before a container starts in its namespace. Raises ``OSError``."""
        self._is_needed.set()
        with trio.move_on_after(FIRST_READ_S_MAX):
            await self._is_heard.wait()
        if not self._is_heard.is_set():
            raise OSError(errno.EAGAIN, "its security groups have not been read from the journal yet")
        async with self._lock:
            await self._locate()
            await self._update_nat()
            await self._load(local.id, namespace, self._compile(local))

    async def run(self, journal: Journal) -> None:
        """Keep the rules of running tasks up to date, until cancelled."""
        async with trio.open_nursery() as nursery:
            if self.site.is_routed:
                nursery.start_soon(self._await_balancer, journal)
            while not (self._is_needed.is_set() or any(it.task.membership for it in self.tasks().values())):
                with trio.move_on_after(RETRY_S):
                    await self._is_needed.wait()
            nursery.cancel_scope.cancel()
        warn = partial(self.log.warning, "groups.not_followed")
        refused = partial(self.log.error, "machine.refused", action="security groups")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(repeat, partial(self._follow, journal), RETRY_S, JournalError, warn)
            await self._is_heard.wait()
            nursery.start_soon(repeat, self._release, RETRY_S, (), warn)
            await repeat(self._keep, RETRY_S, OSError, refused)

    async def _await_balancer(self, journal: Journal) -> None:
        """Even without members here, a balancer's neighbours must not pass for it on other machines."""
        while True:
            with suppress(JournalError, OSError):
                async with follow(journal, [Kind.BALANCER_MEMBER.key()]) as feed:
                    seen: Mapping[str, object] = {}
                    while not self.site.balancers(feed.state):
                        if seen == (present := dict(feed.state.records(Kind.BALANCER_MEMBER))):
                            await feed.step()
                        else:
                            seen = present
                            await self._locate()
                self._is_needed.set()
                return
            await trio.sleep(RETRY_S)

    async def _follow(self, journal: Journal) -> None:
        async with follow(journal, [Kind.SECURITY_GROUP.area]) as feed:
            self._state, feed.listener = feed.state, self._hear
            self._hear(None)
            self._is_heard.set()
            while True:
                await feed.step()

    def _hear(self, commit: Commit | None) -> None:
        if commit is None:
            self._members = Members(self._state)
            for task in self.tasks():
                self._reserve(task)
            self._start_over()
            return
        for parsed in filter(None, (keys.parse(change.key) for change in commit.changes)):
            if parsed.kind in (Kind.SUBNET, Kind.SECURITY_GROUP):
                self._start_over()
            elif parsed.kind is Kind.BALANCER_USER:
                self._changed.set()
            elif parsed.kind in (Kind.TASK_MEMBER, Kind.BALANCER_MEMBER):
                ids = self._members.update(self._state, (parsed.cluster, parsed.task or parsed.name))
                self._reserve(parsed.task)
                if self._compiler.forget(ids) or PROXIES in ids or parsed.task in self.tasks():
                    self._changed.set()

    def _start_over(self) -> None:
        self._compiler = Compiler(self._state, self._members, self.site)
        self._changed.set()

    def _reserve(self, task: str) -> None:
        if task in self.tasks() and (member := self._members.by_key.get((self.site.cluster, task))):
            self._reserved[task, member.address] = math.inf

    async def _release(self) -> None:
        await trio.lowlevel.checkpoint()
        now = trio.current_time()
        for (task, address), until in list(self._reserved.items()):
            if until <= now:
                del self._reserved[task, address]
            elif (self.site.cluster, task) not in self._members.by_key:
                self._reserved[task, address] = min(until, now + QUARANTINE_S)

    async def _keep(self) -> None:
        while True:
            async with self._lock:
                self._changed = trio.Event()
                is_complete = await self._update()
            with trio.move_on_after(math.inf if is_complete else RETRY_S):
                await self._changed.wait()
            await trio.sleep(GATHER_S)

    async def _update(self) -> bool:
        """Load the rules that have changed; return False if a task had no namespace to be found."""
        tasks = [it for it in self.tasks().values() if it.task.security_groups and not self.is_over(it.id)]
        self._loaded = {it.id: self._loaded[it.id] for it in tasks if it.id in self._loaded}
        if tasks or (self.network and self._state.records(Kind.BALANCER_MEMBER)):
            await self._locate()
        is_complete, errors = True, []
        for local in tasks:
            await trio.lowlevel.checkpoint()
            rules = self._compile(local)
            try:
                if self._loaded.get(local.id) != rules.script:
                    is_complete &= await self._reload(local, rules)
            except OSError as error:  # it must not delay the other tasks' rules
                errors.append(error)
        await self._update_nat()
        if errors:
            raise errors[0]
        return is_complete

    async def _update_nat(self) -> None:
        if self.network is not None:
            await self.network.keep_sources(self._compiler.untranslated(self.tasks()))

    async def _reload(self, local: LocalTask, rules: Compiled) -> bool:
        if (namespace := await self.network_of(local)) is None:
            return False
        try:
            await self._load(local.id, namespace, rules)
        finally:
            os.close(namespace)
        return True

    async def _locate(self) -> None:
        """The machine gains an address with each bridge, and may gain resolvers."""
        present = await trio.to_thread.run_sync(links)
        addresses = (str(address.ip) for link in present.values() for address in link.addresses)
        resolvers = ((server, DNS_PORT) for server in machine_resolvers())
        services = tuple(dict.fromkeys((*self.site.services, *resolvers)))  # running tasks ask the old ones
        site = replace(self.site, addresses=frozenset(filter(ipv4_or_empty, addresses)), services=services)
        if site != self.site:
            self.site = site
            self._start_over()

    def _compile(self, local: LocalTask) -> Compiled:
        return self._compiler.table(local.id, local.task.security_groups)

    async def _load(self, task: str, namespace: int, rules: Compiled) -> None:
        self._loaded.pop(task, None)
        await within(namespace, partial(run, "nft", "-f", "-", given=rules.script))
        self._loaded[task] = rules.script
        if rules.missing:
            why = "a group that is deleted or invalid allows nothing"
            self.log.warning("groups.missing", task=task, groups=" ".join(rules.missing), why=why)
