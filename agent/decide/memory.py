"""The limits of a task's memory and swap, which are the same in every runtime. PURE.

Swap is given only by ``maxSwap``. Otherwise a limit would not kill on a machine with swap: the container
would fill that, and slow its neighbours down.
"""

from collections.abc import Mapping
from typing import NamedTuple

from agent.decide.model import LocalTask
from cluster.records import ContainerDefinition


class MemoryLimit(NamedTuple):
    """``swap_mib`` is in addition to ``mib``."""

    mib: int
    swap_mib: int = 0


def task_limit(local: LocalTask) -> MemoryLimit | None:
    """Return what all containers of a task may use together, if it says."""
    overrides = local.task.overrides
    mib = overrides.memory if overrides and overrides.memory is not None else local.definition.memory
    return MemoryLimit(mib, sum(max_swap(each) or 0 for each in local.containers)) if mib else None


def container_limit(
    local: LocalTask, container: ContainerDefinition, *, has_parent: bool
) -> MemoryLimit | None:
    """Return the limit of a container's own group. ``has_parent``: a group above it has ``task_limit``."""
    mib = container.memory
    # Swap is limited only together with memory, and a container must not use that of the others.
    says_swap = any(max_swap(each) is not None for each in local.containers)
    if not mib and (says_swap or not has_parent) and (of_task := task_limit(local)):
        mib = of_task.mib
    return MemoryLimit(mib, max_swap(container) or 0) if mib else None


def is_limited(local: LocalTask) -> bool:
    return task_limit(local) is not None or any(container.memory for container in local.containers)


def over_limit(local: LocalTask, used: Mapping[str, int]) -> list[str]:
    """Return the containers to kill. ``used``: the bytes of each one that runs.

    Those over their own limit go. If the rest are over the task's, so does the largest of them.
    """

    def exceeds(size: int, limit: MemoryLimit | None) -> bool:
        return limit is not None and size > limit.mib << 20

    limits = {name: container_limit(local, local.container(name), has_parent=True) for name in used}
    over = [name for name, size in used.items() if exceeds(size, limits[name])]
    rest = {name: size for name, size in used.items() if name not in over}
    return (
        [*over, max(rest, key=rest.__getitem__)] if exceeds(sum(rest.values()), task_limit(local)) else over
    )


def max_swap(container: ContainerDefinition) -> int | None:
    return container.linux_parameters.max_swap if container.linux_parameters else None


def swappiness(container: ContainerDefinition) -> int | None:
    """Return a container's own. Without ``maxSwap`` it means nothing, as in ECS."""
    linux = container.linux_parameters
    return linux.swappiness if linux is not None and linux.max_swap is not None else None
