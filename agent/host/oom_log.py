"""The containers in which the kernel has killed a process for memory, according to its log.

Docker misses a kill that comes before its start has returned, or just before the container's exit. By then
the control group that counted it is gone, but the log names it.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

import trio

from agent.host.size import read_or_empty

LOG = Path("/dev/kmsg")
STATISTICS = Path("/proc/vmstat")
RECORD_BYTES_MAX = 8192
# A priority below 8 is the kernel's own: programs that write to the log cannot have it.
_KILL = re.compile(rb"[0-7],(\d+),[^;]*;oom-kill:constraint=.*?,task_memcg=[^,]*([0-9a-f]{64})")
_COUNT = re.compile(r"^oom_kill (\d+)$", re.MULTILINE)


class OomLog:
    """It is empty for an agent that may not read the log."""

    def __init__(self) -> None:
        self._count = ["0"]
        self._kills: dict[str, int] = {}
        self._reading = trio.Lock()

    async def last_kill(self, container_id: str) -> int | None:
        """Return the number of the log's record of the last kill in a container; None if there is none."""
        async with self._reading:
            # The kernel logs, then counts, then kills. So the log is read only when it has news.
            count = _COUNT.findall(read_or_empty(STATISTICS))
            if count != self._count:
                self._kills = await trio.to_thread.run_sync(kills_in, _records())
                self._count = count
        return self._kills.get(container_id)


def kills_in(records: Iterable[bytes]) -> dict[str, int]:
    """Return the number of the last record of a kill, by the container's id. PURE."""
    return {kill[2].decode(): int(kill[1]) for record in records if (kill := _KILL.match(record))}


def _records() -> Iterator[bytes]:
    with suppress(OSError):  # at its end, or it is not ours to read
        log = os.open(LOG, os.O_RDONLY | os.O_NONBLOCK)
        try:
            while True:
                with suppress(BrokenPipeError):  # records were overwritten meanwhile
                    if not (record := os.read(log, RECORD_BYTES_MAX)):
                        return
                    yield record
        finally:
            os.close(log)
