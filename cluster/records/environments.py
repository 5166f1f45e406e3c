"""Blox environments, at ``blox/environment/<name>``. They are read on demand, never tailed. PURE."""

from enum import StrEnum

from cluster.codec import Record
from journal.util.lazy import dataclass

ENVIRONMENTS = b"blox/environment/"


class Status(StrEnum):
    PENDING = "pending"
    RUNNING = "running"
    COMPLETED = "completed"
    STOPPED = "stopped"

    @property
    def is_in_progress(self) -> bool:
        return self in (Status.PENDING, Status.RUNNING)


@dataclass(frozen=True, slots=True, kw_only=True)
class Release(Record):
    """What to run where, and how fast to get there."""

    task_definition: str
    query: str = ""
    minimum_healthy_percent: int = 50


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployed(Record):
    """A deployment. How it went is written down when the next begins; until then its service tells."""

    id: str
    token: str
    release: Release
    status: Status = Status.PENDING
    failed_instances: tuple[str, ...] = ()
    is_healthy: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment(Record):
    name: str
    id: str
    """Its service has it as ``clientToken``: one that merely has the same name is somebody else's."""
    cluster: str
    token: str
    release: Release
    """What the next deployment brings."""
    deployments: tuple[Deployed, ...] = ()
    """The newest first."""
    team: str = ""
    confined: bool = False
    """As in ``Service``."""

    @property
    def service_name(self) -> str:
        return f"blox-{self.name}"


def environment_key(name: str) -> bytes:
    return ENVIRONMENTS + name.encode()
