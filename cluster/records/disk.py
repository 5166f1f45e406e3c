"""Stop reasons of tasks that an agent evicts for their disk usage. PURE."""

from cluster.records.common import StopCode

DISK_LIMIT, DISK_PRESSURE = "DiskLimitError", "DiskPressureError"
"""How the reason begins: the task is over its claim, or it was filling the machine's disk."""
EVICTED = StopCode.ESSENTIAL_CONTAINER_EXITED
"""As for a task that is killed for its memory. Users cannot stop a task with this code."""


def is_eviction(code: StopCode | None, reason: str | None) -> bool:
    return code is EVICTED and (reason or "").startswith((DISK_LIMIT, DISK_PRESSURE))
