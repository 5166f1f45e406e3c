"""Gives a container its Mesos sandbox, and ports that are known before it starts."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from agent.decide.model import LocalTask
from agent.mesos import sandbox
from cluster.records import ContainerDefinition, NetworkBinding


def with_ports(container: ContainerDefinition, bindings: Sequence[NetworkBinding]) -> ContainerDefinition:
    """Return a container whose mappings say where they are. Each has one binding."""
    mappings = (
        mapping
        if mapping.container_port_range
        else replace(mapping, container_port=binding.container_port or 0, host_port=binding.host_port or 0)
        for mapping, binding in zip(container.port_mappings, bindings, strict=True)
    )
    return replace(container, port_mappings=tuple(mappings))


def range_starts(bindings: Sequence[NetworkBinding]) -> dict[str, int]:
    """Return the first host port of each range, as ``spec.create_config`` takes them."""
    ranges = (binding for binding in bindings if binding.container_port_range)
    return {f"{each.container_port_range}/{each.protocol}": each.pairs()[0][1] for each in ranges}


def with_sandbox(
    config: dict[str, Any],
    local: LocalTask,
    task_folder: Path,
    bindings: Sequence[NetworkBinding],
    address: str,
) -> dict[str, Any]:
    """Return the body of a create call with the task's sandbox, if it has one. Raises ``OSError``."""
    if local.definition.mesos_sandbox is None:
        return config
    source = sandbox.create(task_folder, for_anyone=True)
    given = {variable.partition("=")[0] for variable in config["Env"]}
    variables = sandbox.variables(local, sandbox.IN_CONTAINER, bindings, address)
    host = config["HostConfig"]
    mount = {"Type": "bind", "Source": str(source), "Target": sandbox.IN_CONTAINER}
    return {
        **config,
        "Env": [
            *config["Env"],
            *(f"{name}={value}" for name, value in variables.items() if name not in given),
        ],
        "HostConfig": {**host, "Mounts": [*host.get("Mounts", ()), mount]},
    }
