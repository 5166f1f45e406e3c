"""Records of HTTP requests sent through a load balancer, and their results. PURE."""

from typing import NamedTuple


class Route(NamedTuple):
    """A balancer's address and port, and the service to request from it."""

    address: str
    port: int
    service: str


class Outcome(NamedTuple):
    route: Route
    began: float
    ended: float
    answer: str
    """The response body, which starts with the service's name; empty if the request failed."""
    failure: str

    @property
    def is_misrouted(self) -> bool:
        return not self.failure and self.answer.partition(" ")[0] != self.route.service
