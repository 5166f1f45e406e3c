"""How a container learns where it is told of itself (``agent.serve.task_metadata``). PURE."""

from __future__ import annotations

from collections.abc import Mapping

VARIABLE = "ECS_CONTAINER_METADATA_URI_V4"


def own_address(environment: Mapping[str, str], task: str, container: str) -> dict[str, str]:
    """Return the variable that names a container's own address, out of what all of them have."""
    root = environment.get(VARIABLE)
    return {VARIABLE: f"{root}/{task}/{container}"} if root else {}
