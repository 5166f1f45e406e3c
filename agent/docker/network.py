"""Docker Engine API settings for a task that has its own network namespace. PURE.

In the network mode awsvpc all containers of a task are in the network namespace of its pause container
(``agent.docker.pause``), which has an address in the engine's bridge, or in the agent's own subnet
(``agent.net.network``). What the engine refuses of a container that has joined another's network is the
pause's: names of hosts, DNS servers, kernel parameters.
"""

from collections.abc import Mapping
from typing import Any

from agent.decide.network import has_own_network
from cluster.records import ContainerDefinition, TaskDefinition

NONE = "none"
JOINED = "container:"
"""Before the name of the container whose namespace another one joins."""


def joining(host: Mapping[str, Any], pause: str) -> dict[str, Any]:
    """Return a container's ``HostConfig`` for the network of its task's pause."""
    kept = {
        name: value for name, value in host.items() if name not in ("Dns", "DnsSearch", "ExtraHosts", "Links")
    }
    return {**kept, "NetworkMode": JOINED + pause, "PortBindings": {}}


def of_pause(definition: TaskDefinition, mode: str) -> dict[str, Any]:
    """Return what the ``HostConfig`` of a pause has of the network that it holds: one of that ``mode``."""
    if not has_own_network(definition):
        return {"NetworkMode": NONE}
    containers = definition.container_definitions
    return {
        "NetworkMode": mode,
        "Dns": _once(containers, lambda container: container.dns_servers),
        "DnsSearch": _once(containers, lambda container: container.dns_search_domains),
        "ExtraHosts": _once(
            containers,
            lambda container: [f"{each.hostname}:{each.ip_address}" for each in container.extra_hosts],
        ),
    }


def _once(containers: tuple[ContainerDefinition, ...], texts: Any) -> list[str]:
    return list(dict.fromkeys(text for container in containers for text in texts(container)))
