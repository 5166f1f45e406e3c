"""Resolves the cluster's names for containers (``agent.dns``, whose server is loaded only if it is on)."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Self

from agent.decide.model import LocalTask
from agent.decide.resolvers import Resolvers
from agent.dns.listening import Listening, parse_server
from agent.dns.upstream import Upstream
from agent.features import Context, Feature
from agent.serve.introspection import OFF
from agent.serve.task_metadata import engine_bridge
from cluster.records.names import DNS_ATTRIBUTE
from journal.endpoints import endpoint_of


@dataclass
class Dns(Feature):
    listening: Listening
    resolvers: Resolvers

    @classmethod
    async def open(cls, context: Context) -> Self | None:
        if context.options.dns == OFF:
            return None
        instance, engine = context.agent.instance, context.engine
        own = context.network.interface if context.network else None
        with ExitStack() as on_error:
            listening = on_error.enter_context(Listening(context.log))
            await listening.at(parse_server(context.options.dns))
            bridge = await engine_bridge(engine) if engine else None
            resolvers = await listening.for_containers(instance, bridge, own, is_docker=engine is not None)
            if context.runtimes.processes and engine:
                of_processes = await listening.for_containers(instance, None, own, is_docker=False)
                resolvers = replace(resolvers, of_processes=of_processes)
            on_error.pop_all()
        endpoints = (endpoint_of(*address) for address in sorted(listening.addresses))
        context.log.info("dns.listening", at=",".join(endpoints))
        return cls(context, listening, resolvers)

    async def run(self) -> None:
        from agent.dns.server import DnsServer

        context, names = self.context, self.context.surroundings.names
        docker, routed = context.runtimes.docker, context.runtimes.routed_bridges
        gateways, blocks = docker.bridges.gateways if docker else tuple, routed.blocks if routed else tuple
        if routed:
            context.nursery.start_soon(routed.guard, names, context.log)
        with self.listening as listening:
            upstream = Upstream(list(map(parse_server, context.options.dns_upstreams)), listening.addresses)
            server = DnsServer(names, context.agent.cluster, upstream, listening.local, gateways, blocks)
            await server.serve(listening.sockets)

    def attributes(self) -> Mapping[str, str]:
        return {DNS_ATTRIBUTE: str(self.listening.mode)}

    def before_start(self, local: LocalTask) -> LocalTask:
        return self.resolvers.given_to(local)
