"""A request through a balancer, and what became of it. PURE."""

from __future__ import annotations

from typing import NamedTuple


class Route(NamedTuple):
    """Where a service is asked for."""

    address: str
    port: int
    service: str


class Outcome(NamedTuple):
    route: Route
    began: float
    ended: float
    answer: str
    """The service and whatever else its task says; empty where the request failed."""
    failure: str

    @property
    def is_astray(self) -> bool:
        return not self.failure and self.answer.partition(" ")[0] != self.route.service
