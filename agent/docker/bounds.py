"""Applies the machine's reserve (``agent.decide.reserve``) to a container's Docker Engine API settings."""

from typing import Any

from agent.decide.model import LocalTask
from agent.decide.reserve import Bounds
from cluster.records import ContainerDefinition


def bounded(
    config: dict[str, Any],
    local: LocalTask,
    container: ContainerDefinition,
    bounds: Bounds,
    in_slice: str,
    *,
    is_confined: bool = False,
) -> dict[str, Any]:
    """Return the body of a create call with the bounds that it does not set itself.

    A confined container can only tighten them: otherwise its neighbours would pay for its excess.
    """
    host = config["HostConfig"]
    defaults = {
        "CgroupParent": in_slice,
        "PidsLimit": bounds.processes_each,
        "OomScoreAdj": bounds.oom_score_adj(local, container),
    }
    added = {name: value for name, value in defaults.items() if value and not host.get(name)}
    if is_confined and 0 < bounds.processes_each < (host.get("PidsLimit") or 0):
        added["PidsLimit"] = bounds.processes_each
    if is_confined and (score := bounds.oom_score_adj(local, container)) > (host.get("OomScoreAdj") or 0):
        added["OomScoreAdj"] = score
    return {**config, "HostConfig": {**host, **added}}
