"""The record that advertises where an API process listens. PURE."""

from cluster.codec import Record
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiProcess(Record):
    address: str
    """``host:port``."""
