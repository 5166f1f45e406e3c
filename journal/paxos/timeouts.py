"""Timeouts that adapt to slow disks and links. PURE.

The configured intervals suit small messages and fast syncs. A wait for values also allows for their transfer
over a thin link, and a wait for a vote allows for syncs like this node's last one. What is slower still is
covered by doubling after each failure. None of this bears on safety.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:  # clients use the constants, and need no messages
    from journal.paxos.config import PaxosConfig

THIN_LINK_BYTES_PER_S: Final = 1_000_000
"""What a link of 10 Mbit/s carries."""
BULK_BYTES: Final = 64 * 1024
TCP_ROUND_TRIPS: Final = 10
"""What TCP needs for bulk data on a long link: to get up to speed, or to recover from a burst of losses."""
DOUBLINGS_MAX: Final = 3
STALL_TIMEOUTS: Final = 3
"""Election timeouts after which a write counts as hung, and a slot as stalled."""
TOLERANCE_TIMEOUTS: Final = 600
SYNC_TIMEOUTS_MAX: Final = 10
"""Election timeouts: a longer sync was an outage of the disk, and no measure of its speed."""


class DiskTimes(NamedTuple):
    """How fast a node's own disk is."""

    under_way_s: float = 0.0
    """The age of the present write; 0 without one."""
    last_sync_s: float = 0.0
    last_sync_ended_at: float = -inf


def backoff(failures: int) -> int:
    """Return the factor by which a wait grows after so many failures in a row."""
    return 1 << min(max(failures, 0), DOUBLINGS_MAX)


class Timeouts:
    """The present timeouts of one node."""

    def __init__(self, config: PaxosConfig) -> None:
        self.disk = DiskTimes()
        self.round_trip_s = 0.0
        """To the slowest peer of the nearest majority, or to the leader if that is longer."""
        self.ballots_without_progress = 0
        """Ballots promised since a slot was last chosen. All voters count them, so they back off together."""
        self.tolerates_slowness_until = -inf
        """If the successor of a stalled leader is slow too, probably all are, and elections only do harm."""
        self._election_s = config.election_timeout_s
        self._retry_s = config.retry_interval_s

    @property
    def sync_s(self) -> float:
        return min(self.disk.last_sync_s, SYNC_TIMEOUTS_MAX * self._election_s)

    @property
    def tcp_stall_s(self) -> float:
        return min(TCP_ROUND_TRIPS * self.round_trip_s, STALL_TIMEOUTS * self._election_s)

    @property
    def disk_hangs(self) -> bool:
        """When LevelDB begins a new file, one write waits for several syncs: a slow disk gets more time."""
        limit_s = STALL_TIMEOUTS * self._election_s
        more_s = 3 * min(self.sync_s, self._election_s) if self.sync_s < limit_s else 0.0
        return self.disk.under_way_s >= limit_s + more_s

    def is_disk_healthy(self, now: float) -> bool:
        """A disk on which every sync counts as hung is not healthy between two of them either."""
        was_hung = self.sync_s >= STALL_TIMEOUTS * self._election_s
        return not self.disk_hangs and not (was_hung and now < self.disk.last_sync_ended_at + 2 * self.sync_s)

    def repeat_s(self, repeats: int, size_bytes: int, *, syncs: int = 0) -> float:
        """Return the wait for a response that needs ``size_bytes`` transferred and ``syncs`` in a row."""
        factor = backoff(repeats)
        # Small messages are cheap, and must be repeated a few times before the leader counts as stalled.
        loss_s = min(self._retry_s * factor, self._election_s)
        return loss_s + syncs * min(self.sync_s, self._election_s) + factor * self._sending_s(size_bytes)

    def note_stalled_leader(self, now: float) -> None:
        self.tolerates_slowness_until = now + TOLERANCE_TIMEOUTS * self._election_s

    def late_s(self, size_bytes: int) -> float:
        """Return the most that a slot takes on a thin link, with two syncs that do not count as hung."""
        return 2 * STALL_TIMEOUTS * self._election_s + size_bytes / THIN_LINK_BYTES_PER_S

    def slow_commit_s(self, size_bytes: int) -> float:
        """Return the time after which a slot is waiting for disks much slower than this node's."""
        return self._election_s + 4 * self.sync_s + self.round_trip_s + self._sending_s(size_bytes)

    def _sending_s(self, size_bytes: int) -> float:
        return size_bytes / THIN_LINK_BYTES_PER_S + (self.tcp_stall_s if size_bytes >= BULK_BYTES else 0.0)

    def transfer_s(self, size_bytes: int) -> float:
        return self._sending_s(size_bytes) * backoff(self.ballots_without_progress - 1)

    def step_s(self, base_s: float, size_bytes: int) -> float:
        """Return how long a step of an election or a commit may take, if ``base_s`` suits fast hardware.

        Phase 1 takes two syncs in a row, and the first may have to wait for a write that is under way."""
        return (
            base_s * backoff(self.ballots_without_progress - 1)
            + self.transfer_s(size_bytes)
            + 3 * self.sync_s
        )
