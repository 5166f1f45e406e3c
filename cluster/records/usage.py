"""Monthly resource usage of a team's job attempts. PURE."""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Self

from cluster.codec import Record
from journal.util.lazy import dataclass

MONTH = re.compile(r"[0-9]{4}-(0[1-9]|1[0-2])")
LATEST = 253_370_764_800.0
"""The year 9999. Agents' clocks may say anything."""
ATTEMPT_S_MAX = 5 * 366 * 86_400
CORES_MAX, GIB_MAX = 4_096, 65_536


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage(Record):
    """Whole numbers, so that the journal can add to them. All but the first two are of what was reserved."""

    attempts: int = 0
    cpu_ms: int = 0
    """Measured."""
    core_ms: int = 0
    gib_ms: int = 0
    gpu_ms: int = 0
    team: str | None = None
    """Only in a team's own record."""

    def __add__(self, other: Self) -> Self:
        names = ("attempts", "cpu_ms", "core_ms", "gib_ms", "gpu_ms")
        return type(self)(**{name: getattr(self, name) + getattr(other, name) for name in names})


def month_of(at: float) -> str:
    return f"{datetime.fromtimestamp(min(max(at, 0), LATEST), UTC):%Y-%m}"


def by_month(
    start: float, end: float, *, cpu_s: float, cores: float, gib: float, gpus: int
) -> Iterator[tuple[str, Usage]]:
    """Divide one attempt among the months, by UTC, in which it ran. It is counted in its last."""
    end = min(max(end, 0), LATEST)
    at = start = min(max(start, end - ATTEMPT_S_MAX, 0), end)
    cpu_s = min(cpu_s, CORES_MAX * (end - start + 1)) if cpu_s > 0 else 0  # an agent may say anything
    cores, gib = min(cores, CORES_MAX), min(gib, GIB_MAX)
    while True:
        day = datetime.fromtimestamp(at, UTC).replace(day=28, hour=0, minute=0, second=0, microsecond=0)
        until = min((day + timedelta(days=4)).replace(day=1).timestamp(), end)
        ms, part = 1000 * (until - at), (until - at) / (end - start) if end > start else 1
        usage = Usage(
            attempts=int(until == end),
            cpu_ms=round(1000 * cpu_s * part),
            core_ms=round(cores * ms),
            gib_ms=round(gib * ms),
            gpu_ms=round(gpus * ms),
        )
        yield month_of(at), usage
        if (at := until) == end:
            return
