"""What a task uses, on the agent's port: for those who may read its logs.

Only the console of release 0.2.0 asks for it, during an upgrade.
"""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from http import HTTPStatus
from typing import Any

from agent.decide.model import ContainerState
from journal.http import Reply, Request, Respond, text

PATH = "/usage"


def with_usage(
    others: Respond,
    containers_of: Callable[[str], Iterable[ContainerState]],
    stats: Callable[[ContainerState], Awaitable[Mapping[str, Any] | None]],
) -> Respond:
    """Return what answers ``/usage?task=ID`` with sums over its containers; ``others`` get the rest."""

    async def respond(request: Request) -> Reply:
        if request.path != PATH:
            return await others(request)
        states = list(containers_of(request.query.get("task", "")))
        found = [said for state in states if (said := await stats(state))]
        if not found:
            return text("not found: no such task runs here", HTTPStatus.NOT_FOUND)
        used_ns = sum(each.get("cpu_stats", {}).get("cpu_usage", {}).get("total_usage", 0) for each in found)
        memory = sum(each.get("memory_stats", {}).get("usage", 0) for each in found)
        told = {"time": time.time(), "cpuSeconds": used_ns / 1e9, "memoryBytes": memory}
        return Reply(json.dumps(told).encode(), HTTPStatus.OK, "application/json")

    return respond
