"""Resolves the cluster's names for containers (``agent.dns``, whose server is loaded only if it is on)."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from typing import Self

import trio

from agent.decide.lifecycle import states_of
from agent.decide.model import ContainerState, LocalTask, Phase
from agent.decide.resolvers import Resolvers
from agent.dns import handover
from agent.dns.listening import Listening, parse_server
from agent.dns.standby import Predecessor, Standby
from agent.dns.updates import Setting
from agent.dns.upstream import Upstream
from agent.features import Context, Feature
from agent.features.host import HostChanged
from agent.net.repair import keep_repaired
from agent.repeat import repeat
from agent.serve.introspection import OFF
from agent.serve.task_metadata import engine_bridge
from cluster.records.names import DNS_ATTRIBUTE
from journal.util.endpoints import endpoint_of
from journal.util.lazy import dataclass
lazy from agent.dns.server import DnsServer

ENGINE_S_MAX = 30.0
"""How long a predecessor's stand-in goes on answering because Docker has not listed its networks."""
RETRY_S = 2.0


@dataclass
class Dns(Feature):
    listening: Listening
    resolvers: Resolvers
    predecessor: Predecessor

    def __post_init__(self) -> None:
        folder, surroundings = self.context.folder.path, self.context.surroundings
        self._upstreams = tuple(map(parse_server, self.context.options.dns_upstreams))
        self._standby = Standby(
            folder, self.listening.sockets, self.predecessor, self._setting, surroundings.name_records
        )
        surroundings.listen_to_names(self._standby.note)

    @classmethod
    async def open(cls, context: Context) -> Self | None:
        stand_in = None
        try:
            if context.options.dns == OFF:
                await trio.to_thread.run_sync(handover.dismiss, context.folder.path)
            else:
                stand_in = await trio.to_thread.run_sync(handover.connect, context.folder.path)
        except OSError as error:
            context.log.warning("dns.stand_in_unreachable", reason=str(error))
        if context.options.dns == OFF:
            return None
        connection, inherited = stand_in or (None, [])
        instance, engine = context.agent.instance, context.engine
        own = context.network.interface if context.network else None
        with ExitStack() as on_error:
            listening = on_error.enter_context(Listening(context.log, inherited))
            listening.callback((predecessor := Predecessor(connection)).close)
            await listening.at(parse_server(context.options.dns))
            bridge = await engine_bridge(engine) if engine else None
            resolvers = await listening.for_containers(instance, bridge, own, is_docker=engine is not None)
            if context.runtimes.processes and engine:
                of_processes = await listening.for_containers(instance, None, own, is_docker=False)
                resolvers = replace(resolvers, of_processes=of_processes)
            listening.close_unused()
            on_error.pop_all()
        endpoints = (endpoint_of(*address) for address in sorted(listening.addresses))
        context.log.info("dns.listening", at=",".join(endpoints))
        return cls(context, listening, resolvers, predecessor)

    async def run(self) -> None:
        context, names = self.context, self.context.surroundings.names
        docker, routed = context.runtimes.docker, context.runtimes.routed_bridges
        gateways, blocks = docker.bridges.gateways if docker else tuple, routed.blocks if routed else tuple
        if routed:
            context.nursery.start_soon(routed.guard, names, context.log)
        with self.listening as listening:
            upstream = Upstream(self._upstreams, listening.addresses)
            server = DnsServer(names, context.agent.cluster, upstream, listening.local, gateways, blocks)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(
                    server.serve, [it for it in listening.sockets if it not in listening.shared]
                )
                set_trouble = context.agent.presence.set_trouble
                keep = partial(keep_repaired, source="resolver", set_trouble=set_trouble, log=context.log)
                nursery.start_soon(keep, partial(self._repair, upstream))
                # Until this agent knows as much as the stand-in, that one gives the better answers.
                await _first_of(self._informed, self.predecessor.exited)
                nursery.start_soon(server.serve, listening.shared)
                self.predecessor.relieve()
                await context.surroundings.was_heard.wait()
                lost = partial(context.log.warning, "dns.stand_in_lost")
                await repeat(self._standby.keep, RETRY_S, OSError, lost)

    async def _repair(self, upstream: Upstream) -> None:
        await self.listening.repair()
        if await self.listening.has_become_free() and not self.context.agent.boots.is_shutting_down:
            raise HostChanged("port 53 is available")
        # Tasks are still placed here: most need neither, and a resolver that is down is so for all machines.
        warn = self.context.agent.presence.set_warning
        failure, problem = self.listening.failure, await upstream.problem()
        warn(failure and f"its tasks cannot resolve the cluster's names: {failure}", source="dns")
        warn(problem and f"its tasks cannot resolve outside names: {problem}", source="upstream")

    async def _informed(self) -> None:
        await self.context.surroundings.was_heard.wait()
        if docker := self.context.runtimes.docker:
            with trio.move_on_after(ENGINE_S_MAX):
                await docker.bridges.are_known.wait()

    def _setting(self) -> Setting:
        agent, runtimes = self.context.agent, self.context.runtimes
        return Setting(
            cluster=agent.cluster,
            upstreams=self._upstreams,
            local=(*self.listening.local, *(runtimes.docker.bridges.gateways() if runtimes.docker else ())),
            blocks=tuple(runtimes.routed_bridges.blocks() if runtimes.routed_bridges else ()),
            has_tasks=any(map(self._may_run, agent.local.values())),
        )

    def _may_run(self, local: LocalTask) -> bool:
        """Containers that were not looked at yet may run. Their end counts before it is reported."""
        agent = self.context.agent
        states = states_of(local, agent.machine.containers).values()
        return not (agent.has_stopped(local.id) or all(state.phase is Phase.STOPPED for state in states))

    def attributes(self) -> Mapping[str, str]:
        return {DNS_ATTRIBUTE: str(self.listening.mode)}

    def before_start(self, local: LocalTask) -> LocalTask:
        self._standby.wake()
        return self.resolvers.given_to(local)

    async def while_running(self, task: str, container: str, state: ContainerState) -> None:
        self._standby.wake()  # its network may be new


async def _first_of(*waits: Callable[[], Awaitable[None]]) -> None:
    async def wait_for(wait: Callable[[], Awaitable[None]]) -> None:
        await wait()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for wait in waits:
            nursery.start_soon(wait_for, wait)
