"""An event, its position in the history, and filters. PURE."""

import re
from collections.abc import Collection
from datetime import UTC, datetime
from enum import StrEnum
from typing import NamedTuple

from cluster.records.events import DEFAULT_BUS
from journal.util.lazy import dataclass

LAST = 10**9
"""The number of a commit's last event, however many it has."""

_POSITION = re.compile(r"([0-9]{1,18})(?:\.([1-9][0-9]{0,8}))?")


class Type(StrEnum):
    TASK = "task"
    INSTANCE = "instance"
    SERVICE = "service"
    DEPLOYMENT = "deployment"
    JOB = "job"
    STEP = "step"
    BATCH = "batch"
    ALARM = "alarm"
    POOL = "pool"
    SCHEDULED = "scheduled"
    CUSTOM = "custom"


class Position(NamedTuple):
    """Where a reader is: ``17`` has seen all of revision 17, and ``17.2`` its first two events.

    A revision alone would not do, because a connection can break between two events of one commit.
    """

    revision: int
    number: int = LAST

    def __str__(self) -> str:
        return str(self.revision) if self.number == LAST else f"{self.revision}.{self.number}"

    @property
    def complete(self) -> int:
        """The last revision of which everything was seen."""
        return self.revision if self.number == LAST else max(self.revision - 1, 0)

    @classmethod
    def read(cls, text: str) -> Position:
        """Raises ``ValueError``."""
        found = _POSITION.fullmatch(text)
        if found is None:
            raise ValueError(f"{text[:40]!r} is not a revision such as 17, or a position such as 17.2")
        return cls(int(found[1]), int(found[2] or LAST))


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """An event as it is sent, and what it is filtered by."""

    position: Position
    type: Type
    time_ms: int
    cluster: str
    service: str
    resource: str
    """The first of its ``resources``; empty if it has none."""
    json: bytes
    """EventBridge's envelope on one line. It is encoded once, for any number of readers."""
    team: str = ""
    """Whose work it is about, in a shared cluster."""
    bus: str = DEFAULT_BUS


@dataclass(frozen=True, slots=True, kw_only=True)
class Filter:
    """Which events a reader wants. What is empty lets all pass."""

    types: frozenset[Type] = frozenset()
    clusters: Collection[str] = ()
    services: Collection[str] = ()

    def passes(self, event: Event) -> bool:
        return (
            (not self.types or event.type in self.types)
            and (not self.clusters or event.cluster in self.clusters)
            and (not self.services or event.service in self.services)
        )


def iso(seconds: float, timespec: str = "milliseconds") -> str:
    """Return a time as events have it. One that no calendar has becomes the epoch."""
    try:
        moment = datetime.fromtimestamp(seconds, UTC)
    except ValueError, OverflowError, OSError:
        moment = datetime.fromtimestamp(0, UTC)
    return moment.isoformat(timespec=timespec).replace("+00:00", "Z")
