"""The record by which an operator declares that one journal replaces another. PURE."""

from enum import StrEnum

from cluster.codec import Record
from journal.util.lazy import dataclass


class UnknownTasks(StrEnum):
    """What becomes of tasks that run, and that the successor does not know."""

    KEEP = "KEEP"
    """They run on, and are entered into the successor as tasks of no service, for people to look at."""
    STOP = "STOP"


@dataclass(frozen=True, slots=True, kw_only=True)
class Succession(Record):
    """Agents that followed the journal in this record's key are to follow ``successor``."""

    successor: str
    """Its cluster id. A copy of the record in yet another journal says nothing about that one."""
    unknown_tasks: UnknownTasks = UnknownTasks.KEEP
    said_at: float = 0.0
