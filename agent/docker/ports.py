"""Picks the host ports of a container where the engine cannot."""

from collections.abc import Sequence
from typing import Any

from agent.decide.model import LocalTask
from agent.decide.network import has_own_network
from agent.decide.volumes import Unfit
from agent.docker import spec
from agent.net.ports import pick_port, pick_range
from agent.process.spec import bind_ports
from cluster.records import ContainerDefinition, NetworkBinding, NetworkMode


def pick_ranges(local: LocalTask, container: ContainerDefinition) -> dict[str, int]:
    """Return the first host port for each range of ports. Raises ``Unfit`` where there are not so many."""
    found: dict[str, int] = {}
    taken = set(local.reserved())
    for name, (protocol, count) in spec.port_ranges(local, container).items():
        try:
            first, last = pick_range(protocol, count, taken)
        except OSError as error:
            raise Unfit(f"containerPortRange {name}: {error.strerror}") from error
        taken.update(range(first, last + 1))
        found[name] = first
    return found


def pick_ports(
    local: LocalTask, container: ContainerDefinition, *, is_guarded: bool = False
) -> dict[str, int]:
    """Return dynamic host ports, unless the engine can pick them. Raises ``Unfit``.

    It cannot if some are reserved, or if a firewall must know them before the start (``is_guarded``).
    """
    reserved = local.reserved()
    try:
        return {
            f"{mapping.container_port}/{mapping.protocol}": pick_port(mapping.protocol, reserved)
            for mapping in container.port_mappings
            if (reserved or is_guarded) and not mapping.host_port and not mapping.container_port_range
        }
    except OSError as error:
        raise Unfit(f"portMappings: {error.strerror}") from error


def pick_bindings(local: LocalTask, container: ContainerDefinition) -> tuple[NetworkBinding, ...]:
    """Return a binding for each mapping, for a container that is told of its ports. Raises ``Unfit``."""
    try:
        return bind_ports(local, container, has_network=has_own_network(local.definition))
    except OSError as error:
        raise Unfit(f"portMappings: {error.strerror}") from error


def ports_note(
    local: LocalTask, container: ContainerDefinition, bindings: Sequence[NetworkBinding]
) -> dict[str, Any]:
    """Return what is to be noted: the bindings that were picked, and where a probe goes.

    Labels would not do, since a definition and an image can set any.
    """
    mode = NetworkMode.NONE if container.disable_networking else local.definition.network_mode
    note: dict[str, Any] = {}
    if bindings and mode not in (NetworkMode.AWSVPC, NetworkMode.NONE):
        note["bindings"] = [binding.to_map() for binding in bindings]
    if (probed := container.probed()) and container.health_check:
        index, port = probed
        if mode is NetworkMode.HOST:  # the one that it has claimed
            port = container.port_mappings[index].host_port or port
        note["probe"] = {
            "check": container.health_check.to_map(),
            "port": port or (bindings[index].host_port if bindings else 0),
            "isOnHost": mode is NetworkMode.HOST,
        }
    return note
