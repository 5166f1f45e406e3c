"""Health and readiness checks of a local cluster's agents, schedulers and API."""

import contextlib
import threading
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from synod.local.api import health, trusted_by
lazy from synod.local.cluster import LocalCluster

ASKED_AT_ONCE_MAX = 16


class ProgramView(NamedTuple):
    """One process; ``health`` is "ok", or why it is not ready."""

    name: str
    pid: int | None
    http: str
    """Where it serves ``/metrics``, ``/livez`` and ``/readyz``."""
    health: str
    scheme: str = "http"

    def as_json(self) -> dict[str, object]:
        return {"program": self.name, "pid": self.pid, "http": self.http, "health": self.health}


def wait_programs(cluster: LocalCluster, names: Collection[str], timeout_s: float) -> None:
    """Give programs time to get ready. One that does not is no error: its view says why.

    Raises ``NotReady`` if one has exited.
    """
    programs = cluster.programs()

    def are_starting() -> bool:
        said = (health(programs[name], 1.0, trusted_by(cluster)) for name in names if name in programs)
        return any(it != "ok" and not it.startswith("degraded") for it in said)

    cluster.wait_for(are_starting, timeout_s)


def view_programs(cluster: LocalCluster, timeout_s: float = 2.0) -> list[ProgramView]:
    """Return how the processes are that are no nodes, all asked within ``timeout_s``."""
    programs, running = cluster.programs(), cluster.running()

    def view(name: str) -> ProgramView:
        pid = running.get(name)
        said = health(programs[name], timeout_s, trusted_by(cluster)) if pid else "down"
        return ProgramView(name, pid, programs[name], said, cluster.scheme)

    return view_each(list(programs), view)


def view_each(programs: Sequence[str], view: Callable[[str], ProgramView]) -> list[ProgramView]:
    """Return the view of each program. They are asked together, so that their timeouts do not add up."""
    views: dict[str, ProgramView] = {}
    waiting = list(programs)

    def ask() -> None:
        while waiting:
            with contextlib.suppress(IndexError):  # another thread took the last one
                name = waiting.pop()
                views[name] = view(name)

    threads = [threading.Thread(target=ask) for _ in waiting[:ASKED_AT_ONCE_MAX]]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return [views[name] for name in programs]
