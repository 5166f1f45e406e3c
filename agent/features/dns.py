"""The DNS server as a part of an agent."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.loop import Agent
from agent.control.surroundings import Surroundings
from agent.dns.listening import Listening, parse_server
from agent.dns.server import DnsServer
from agent.dns.upstream import Upstream
from agent.docker import DockerRuntime
from agent.docker.api import DockerApi
from agent.docker.routed import RoutedBridges
from agent.net.network import TaskNetwork
from agent.process import ProcessRuntime
from agent.serve.task_metadata import engine_bridge
from cluster.records.names import DnsMode
from journal.endpoints import endpoint_of


async def serve_names(
    listen: str,
    upstreams: Sequence[str],
    agent: Agent,
    surroundings: Surroundings,
    engine: DockerApi | None,
    docker: DockerRuntime | None,
    processes: ProcessRuntime | None,
    network: TaskNetwork | None,
    log: FilteringBoundLogger,
    *,
    task_status: trio.TaskStatus[DnsMode],
) -> None:
    """Serve until cancelled; started once the agent knows what to tell containers. Raises ``AgentError``."""
    with Listening(log) as listening:
        await listening.at(parse_server(listen))
        agent.resolvers = await listening.for_containers(
            agent.instance,
            await engine_bridge(engine) if engine else None,
            network.interface if network else None,
            is_docker=engine is not None,
        )
        if processes is not None and engine is not None:
            own = network.interface if network else None
            of_processes = await listening.for_containers(agent.instance, None, own, is_docker=False)
            agent.resolvers = replace(agent.resolvers, of_processes=of_processes)
        if processes is not None:
            processes.gives_resolvers = bool((agent.resolvers.of_processes or agent.resolvers).machine)
        upstream = Upstream([parse_server(each) for each in upstreams], listening.addresses)
        log.info(
            "dns.listening", at=",".join(endpoint_of(*address) for address in sorted(listening.addresses))
        )
        bridges = docker.bridges if docker else None
        gateways = bridges.gateways if bridges else tuple
        blocks = bridges.blocks if isinstance(bridges, RoutedBridges) else tuple
        server = DnsServer(surroundings.names, agent.cluster, upstream, listening.local, gateways, blocks)
        async with trio.open_nursery() as nursery:
            if isinstance(bridges, RoutedBridges):
                bridges.resolver, surroundings.on_names = agent.resolvers.bridge, bridges.wake
                nursery.start_soon(bridges.guard, surroundings.names, log)
            task_status.started(listening.mode)
            await server.serve(listening.sockets)
