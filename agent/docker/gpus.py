"""Assigns the machine's GPUs to containers. PURE.

The journal counts them, so there are always enough for a task that has a place. Which ones is the agent's to
say: the engine, told a number only, would give each container the first ones. A container's label says which
are its own.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from agent.decide.volumes import Unfit
from cluster.records import ContainerDefinition

GPU = "GPU"
LABEL = "io.synod.gpus"


def asked(container: ContainerDefinition) -> int | None:
    """Return how many GPUs a container is to have; None: all that are left."""
    wanted = [each for each in container.resource_requirements if each.type == GPU]
    return None if any(each.wants_all for each in wanted) else sum(int(each.value) for each in wanted)


def pick(number: int | None, total: int, held: Collection[str]) -> tuple[str, ...]:
    """Return ``number`` of ``total`` GPUs, by their places, of which none is ``held``. Raises ``Unfit``."""
    free = [str(place) for place in range(total) if str(place) not in held]
    if not free or (number or 0) > len(free):
        raise Unfit(f"{number or 'all'} GPUs are requested, and {len(free)} of {total} are free here")
    return tuple(free[:number])


def of_labels(labels: Iterable[Mapping[str, str]]) -> set[str]:
    """Return the GPUs of containers, by their labels."""
    return {place for each in labels for place in each.get(LABEL, "").split()}


def giving(config: Mapping[str, Any], gpus: Collection[str]) -> dict[str, Any]:
    """Return the body of a container's create call, with GPUs."""
    request = {"Driver": "", "DeviceIDs": [*gpus], "Capabilities": [["gpu"]]}
    return {
        **config,
        "Labels": {**config["Labels"], LABEL: " ".join(gpus)},
        "HostConfig": {**config["HostConfig"], "DeviceRequests": [request]},
    }
