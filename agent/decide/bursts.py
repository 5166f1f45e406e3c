"""Tracks the services that are starting containers on this machine. PURE.

A stop costs Docker's engine about as much as a start. In an update the stops of old tasks, which no longer
get requests, would slow down the starts of the new ones. So they wait for those, for a limited time.
"""

from collections.abc import Mapping

from agent.decide.model import ContainerState, Phase

BURST_S_MAX = 30.0
"""From a service's first start. Starts that follow each other without a gap do not prolong it."""

Where = tuple[str, str]
"""A task and a container."""


class Bursts:
    def __init__(self) -> None:
        self._starts: dict[str, set[Where]] = {}
        self._until: dict[str, float] = {}

    def begin(self, service: str, where: Where, now: float) -> None:
        self._starts.setdefault(service, set()).add(where)
        self._until.setdefault(service, now + BURST_S_MAX)

    def under_way(self, containers: Mapping[Where, ContainerState]) -> dict[str, float]:
        """Return the services that have a container starting, and until when their stops wait at most."""
        for service, starts in list(self._starts.items()):
            starts -= {
                at for at in starts if at not in containers or containers[at].phase is not Phase.STARTING
            }
            if not starts:
                del self._starts[service], self._until[service]
        return dict(self._until)
