"""How long the hooks of a container may delay its stop signal. PURE."""

from cluster.records import ContainerDefinition
from cluster.records.container_hooks import DRAIN_TIMEOUT_S_DEFAULT, HOOK_S_MAX, drain_step


def pre_stop_s(container: ContainerDefinition) -> int:
    """Return the time limit of all ``pre_stop`` commands together; 0 if there are none."""
    if not container.options.pre_stop:
        return 0
    return min(max(int(container.stop_timeout_s), DRAIN_TIMEOUT_S_DEFAULT), HOOK_S_MAX)


def stop_hooks_s(container: ContainerDefinition) -> int:
    """Return the time limits of the drain step and of ``pre_stop``, added; 0 if it has neither."""
    step = drain_step(container.docker_labels)
    return (step.seconds if step else 0) + pre_stop_s(container)
