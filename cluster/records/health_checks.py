"""A container's health check: a command, or a probe that the agent makes. PURE."""

import re
from collections.abc import Mapping

from cluster.codec import Record
from journal.util.lazy import dataclass

HTTP, HTTPS, TCP = "HTTP", "HTTPS", "TCP"
PATH_CHARACTERS_MAX = 1024
ECS_RANGES = {"interval": (5, 300), "timeout": (2, 120), "retries": (1, 10), "startPeriod": (0, 300)}
"""Of a command, unless its task has a Mesos sandbox."""
RANGES = {"interval": (1, 86_400), "timeout": (1, 3600), "retries": (1, 100_000), "startPeriod": (0, 86_400)}

_PATH = re.compile(r"/[!-~]*")
_FORMS = {HTTP: "HTTP, PORT, PATH", HTTPS: "HTTPS, PORT, PATH", TCP: "TCP, PORT"}


@dataclass(frozen=True, slots=True)
class Probe:
    """A connection or a request to one of the container's own ports."""

    protocol: str
    port: str
    """A container port's number, or the name of a port mapping."""
    path: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthCheck(Record):
    """``command`` begins with ``CMD``, ``CMD-SHELL`` or ``NONE``, or is a ``Probe``. Times are in seconds."""

    command: tuple[str, ...]
    interval: int = 30
    timeout: int = 5
    retries: int = 3
    start_period: int | None = None

    @property
    def probe(self) -> Probe | None:
        """Only of a checked record."""
        return Probe(*self.command) if self.command[0] in _FORMS else None

    @property
    def is_of_ecs(self) -> bool:
        """Say whether ECS, and so an agent of any release, takes it."""
        return self.probe is None and self.outside(ECS_RANGES) is None

    def problem(self) -> str | None:
        kind = self.command[0] if self.command else ""
        if kind not in ("CMD", "CMD-SHELL", "NONE", *_FORMS):
            return "healthCheck.command must begin with CMD, CMD-SHELL, HTTP, HTTPS, TCP or NONE"
        if kind in _FORMS and len(self.command) != _FORMS[kind].count(",") + 1:
            return f"healthCheck.command must be [{_FORMS[kind]}]"
        if kind != "NONE" and len(self.command) < 2:
            return "healthCheck.command has nothing to run"
        if kind in (HTTP, HTTPS):
            path = self.command[2]
            if len(path) > PATH_CHARACTERS_MAX or not _PATH.fullmatch(path):
                return (
                    f"healthCheck.command: the path {path[:60]!r} must begin with /, and have at most"
                    f" {PATH_CHARACTERS_MAX} ASCII characters without spaces"
                )
        outside = self.outside(RANGES)
        return outside if outside is None or kind in _FORMS else self.outside(ECS_RANGES)

    def outside(self, ranges: Mapping[str, tuple[int, int]]) -> str | None:
        """Return which of its numbers is out of range; None if none is."""
        values = (self.interval, self.timeout, self.retries, self.start_period or 0)
        for value, (name, (low, high)) in zip(values, ranges.items(), strict=True):
            if not low <= value <= high:
                return f"healthCheck.{name} {value} is outside {low} to {high}"
        return None
