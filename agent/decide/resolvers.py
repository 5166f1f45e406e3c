"""Chooses the DNS resolver to configure in a container. PURE."""

from dataclasses import replace

from agent.decide.model import LocalTask
from cluster.records import NetworkMode
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Resolvers:
    """Where the agent's DNS server has port 53, for containers in each network; "" where it has not."""

    machine: str = ""
    bridge: str = ""
    """For the network mode bridge, wherever the runtime has such containers."""
    own: str = ""
    """For the network mode awsvpc."""
    of_processes: Resolvers | None = None
    """On an agent with both runtimes, where the others are Docker's."""

    def given_to(self, local: LocalTask) -> LocalTask:
        """Return a task whose containers ask the agent, unless they name ``dnsServers`` themselves.

        The machine's resolvers are not listed behind it: musl asks all at once, and believes the first that
        says "no such name".
        """
        if self.of_processes is not None and local.is_process:
            return self.of_processes.given_to(local)
        definition = local.definition
        mode, containers = definition.network_mode or NetworkMode.BRIDGE, definition.container_definitions
        by_mode = {
            NetworkMode.HOST: self.machine,
            NetworkMode.BRIDGE: self.bridge,
            NetworkMode.AWSVPC: self.own,
        }
        server = by_mode.get(mode)
        if not server or (mode is NetworkMode.AWSVPC and any(each.dns_servers for each in containers)):
            return local
        told = tuple(replace(each, dns_servers=each.dns_servers or (server,)) for each in containers)
        return replace(local, definition=replace(definition, container_definitions=told))
