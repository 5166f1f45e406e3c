"""A network for an agent's tasks: its firewall, and their security groups."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Self

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.groups import Groups, why_unenforceable
from agent.control.loop import Agent
from agent.control.presence import AgentError, Deregistered
from agent.decide.groups import Site
from agent.decide.model import LEFT
from agent.decide.subnets import OF_AUTO, UNTOLD, auto_subnet, instances_of
from agent.dns.listening import ROUTED
from agent.dns.upstream import PORT as DNS_PORT
from agent.features import Context, Feature
from agent.host.folder import AgentFolder
from agent.net import tunnel
from agent.net.network import (
    ENDED_S_MAX,
    Reserved,
    SubnetRefused,
    TaskNetwork,
    clear,
    noted_subnet,
    routed_elsewhere,
)
from agent.net.repair import keep_repaired
from agent.process.names import machine_resolvers
from cluster import keys
from cluster.fit.demands import SECURITY_GROUPS
from cluster.keys import Kind
from journal.client import Journal
from journal.errors import JournalError, PermissionDenied
from journal.offers import prefix_range
from journal.program.process import leaves

RETRY_S = 5.0


class Network(Feature):
    async def run(self) -> None:
        context, network, log = self.context, self.context.network, self.context.log
        context.nursery.start_soon(context.surroundings.run, context.journal, log)
        if network is not None:
            keep = partial(keep_repaired, set_trouble=context.agent.presence.set_trouble, log=log)
            context.nursery.start_soon(partial(keep, network.repair, source="network"))


class SecurityGroups(Feature):
    def __init__(self, context: Context, why_not: str) -> None:
        super().__init__(context)
        agent, folder, network = context.agent, context.folder.path, context.network
        services = [listener.socket.getsockname() for listener in context.metadata_sockets]
        services += [(resolver, DNS_PORT) for resolver in (str(ROUTED), *machine_resolvers())]
        host, is_routed = context.registration.host, bool(context.registration.task_subnet)
        site = Site(cluster=agent.cluster, host=host, is_routed=is_routed, services=tuple(services))
        network_of, log = context.runtimes.network_of, context.log
        self.groups = Groups(site, folder, lambda: agent.local, agent.is_unclaimed, network_of, log, network)
        self.restriction = None if why_not else self.groups.restrict
        self._why_not = why_not

    @classmethod
    async def open(cls, context: Context) -> Self:
        probe = partial(why_unenforceable, context.network, has_processes=bool(context.runtimes.processes))
        of_engine = context.runtimes.attributes.get(SECURITY_GROUPS.attribute, "")
        return cls(context, of_engine or await trio.to_thread.run_sync(probe))

    async def run(self) -> None:
        await self.groups.run(self.context.journal)

    def attributes(self) -> Mapping[str, str]:
        return {SECURITY_GROUPS.attribute: self._why_not}


async def choose_subnet(
    journal: Journal, folder: AgentFolder, is_taken: bool, log: FilteringBoundLogger
) -> str:
    """Return the subnet for ``--task-subnet auto``; registering claims it. Raises ``AgentError``.

    The journal is needed only the first time, and if the last choice ``is_taken``.
    """
    known, identity = noted_subnet(folder.path), folder.identity
    if known is not None and not known.subnet_of(UNTOLD.within) and not is_taken:
        return str(known)
    while True:
        try:
            found = await journal.scan(*prefix_range(keys.within(identity.cluster, Kind.INSTANCE)))
            break
        except JournalError as error:
            log.warning("network.waits", why="--task-subnet auto needs the journal once", reason=str(error))
            await trio.sleep(RETRY_S)
    try:
        routed = await trio.to_thread.run_sync(routed_elsewhere, identity.instance)
    except OSError as error:
        raise AgentError(f"--task-subnet auto is unavailable: {error.strerror}") from None
    if (subnet := auto_subnet(instances_of(found.items), identity.instance, routed)) is None:
        raise AgentError(f"--task-subnet auto: no part of {OF_AUTO.within} is free; name a subnet instead")
    log.info("network.subnet", subnet=str(subnet))
    return str(subnet)


def open_network(
    folder: AgentFolder, told: str, reserved: Reserved, log: FilteringBoundLogger
) -> TaskNetwork | None:
    """Return what gives tasks addresses of their own, in the subnet that the agent was ``told`` ("" for any).

    None: this machine cannot, and nobody said that it must. Raises ``AgentError``.
    """
    try:
        found = TaskNetwork.open(folder.path, folder.identity.instance, told, reserved, log)
    except SubnetRefused as refused:
        raise AgentError(str(refused)) from refused
    if isinstance(found, TaskNetwork):
        return found
    if told:
        raise AgentError(f"task subnet {told} is unavailable: {found}")
    log.warning("network.shared", reason=found, why="tasks in mode awsvpc are in this machine's network")
    return None


@asynccontextmanager
async def leaving_network(
    agent: Agent, network: TaskNetwork, log: FilteringBoundLogger
) -> AsyncIterator[None]:
    """At the agent's end, remove what was made for the network of tasks, unless something needs it.

    A balancer here needs the routes to other machines while the agent restarts. So with those, the network
    stays until the instance is removed.
    """
    is_removed = False
    try:
        yield
    except BaseExceptionGroup as group:
        is_removed = any(isinstance(error, Deregistered | PermissionDenied) for error in leaves(group))
        raise
    finally:
        has_tasks = any(state.phase in LEFT for state in agent.machine.containers.values())
        if not has_tasks and (is_removed or not network.others):
            with trio.CancelScope(shield=True):
                try:
                    if is_removed:
                        await trio.to_thread.run_sync(
                            tunnel.remove, agent.instance, agent.presence.folder.path
                        )
                    await trio.to_thread.run_sync(clear, agent.instance, ENDED_S_MAX)
                except OSError as error:
                    log.warning("network.left", reason=str(error))
