"""How an agent lists a stream. PURE."""

from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """A stream that an agent has."""

    group: str
    name: str
    task: str
    container: str
    created_ms: int
    """When its container started."""
    ended_ms: int
    """When its last line came, or its container ended."""
    size: int = 0
    """Bytes on the disk."""
    parts: tuple[tuple[int, int, int], ...] = ()
    """Of each archived part: the place of its first line, the end of its last, and when that one came."""
    first_ms: int = 0
    """When its oldest stored line came; 0 if that is not known."""
    cluster: str = ""
    """That of its task, if it was moved here from another machine."""
    job: str = ""
    team: str = ""
    has_failed: bool = False
    """These three are set while the log of a job's task, which is in no group, is handed over."""

    def to_map(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_map(cls, told: Mapping[str, Any]) -> Kept:
        """Raises ``ValueError``, ``TypeError`` or ``KeyError``."""
        texts = {name: str(told[name]) for name in ("group", "name", "task", "container")}
        texts |= {name: str(told.get(name, "")) for name in ("cluster", "job", "team")}
        numbers = {name: int(told[name]) for name in ("created_ms", "ended_ms", "size")}
        parts = tuple((int(first), int(end), int(last_ms)) for first, end, last_ms in told["parts"])
        numbers["first_ms"] = int(told.get("first_ms", 0))
        has_failed = bool(told.get("has_failed"))
        return cls(**texts, **numbers, parts=parts, has_failed=has_failed)  # type: ignore[arg-type]
