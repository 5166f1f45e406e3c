"""Picks the host ports of a container where the engine cannot."""

from __future__ import annotations

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit
from agent.docker import spec
from agent.net.ports import pick_port, pick_range
from cluster.records import ContainerDefinition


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


def pick_ports(local: LocalTask, container: ContainerDefinition) -> dict[str, int]:
    """Return dynamic host ports where some are reserved, which the engine cannot know. Raises ``Unfit``."""
    reserved = local.reserved()
    try:
        return {
            f"{mapping.container_port}/{mapping.protocol}": pick_port(mapping.protocol, reserved)
            for mapping in container.port_mappings
            if reserved and not mapping.host_port and not mapping.container_port_range
        }
    except OSError as error:
        raise Unfit(f"portMappings: {error.strerror}") from error
