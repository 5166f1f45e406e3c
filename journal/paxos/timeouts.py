"""Timeouts that adapt to slow disks and links. PURE.

The configured intervals suit small messages and fast fsyncs. A timeout for values also allows for sending
them over a slow link, and a timeout for a vote allows for fsyncs as slow as this node's last one. Exponential
backoff covers anything slower. None of this affects safety.
"""

from math import inf
from typing import Final, NamedTuple

lazy from journal.paxos.config import PaxosConfig

THIN_LINK_BYTES_PER_S: Final = 1_000_000
"""The throughput of a 10 Mbit/s link, the slowest supported."""
BULK_BYTES: Final = 64 * 1024
TCP_ROUND_TRIPS: Final = 10
"""Round trips that TCP needs for bulk data on a high-latency link, in slow start or after a burst of loss."""
DOUBLINGS_MAX: Final = 3
STALL_TIMEOUTS: Final = 3
"""Election timeouts after which a write counts as hung, and a slot as stalled."""
TOLERANCE_TIMEOUTS: Final = 600
SYNC_TIMEOUTS_MAX: Final = 10
"""Cap on the estimated fsync time, in election timeouts. A longer fsync is treated as an outage."""


class DiskTimes(NamedTuple):
    under_way_s: float = 0.0
    """The age of the write in progress; 0 if there is none."""
    last_sync_s: float = 0.0
    last_sync_ended_at: float = -inf


def backoff(failures: int) -> int:
    """Return the backoff factor after ``failures`` consecutive failures."""
    return 1 << min(max(failures, 0), DOUBLINGS_MAX)


class Timeouts:
    def __init__(self, config: PaxosConfig) -> None:
        self.disk = DiskTimes()
        self.round_trip_s = 0.0
        """Round-trip time to the slowest peer of the nearest majority, or to the leader if that is longer."""
        self.ballots_without_progress = 0
        """The number of ballots promised since the last commit. Election timeouts back off with it."""
        self.tolerates_slowness_until = -inf
        """A slow leader is not replaced before this time, which is set when one has just been replaced. If
        its successor is slow too, probably every node is, and more elections would only do harm."""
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
        """True if the current write is overdue. A slow disk gets extra time, because one write waits for
        several fsyncs when LevelDB starts a new file."""
        limit_s = STALL_TIMEOUTS * self._election_s
        more_s = 3 * min(self.sync_s, self._election_s) if self.sync_s < limit_s else 0.0
        return self.disk.under_way_s >= limit_s + more_s

    def is_disk_healthy(self, now: float) -> bool:
        """Return False if the disk hangs, or its last fsync was recent and slow enough to count as hung."""
        was_hung = self.sync_s >= STALL_TIMEOUTS * self._election_s
        return not self.disk_hangs and not (was_hung and now < self.disk.last_sync_ended_at + 2 * self.sync_s)

    def repeat_s(self, repeats: int, size_bytes: int, *, syncs: int = 0) -> float:
        """Return the retry timeout for a response that needs ``size_bytes`` sent and ``syncs`` fsyncs."""
        factor = backoff(repeats)
        # Small messages are cheap, and must be retried a few times before the leader counts as stalled.
        loss_s = min(self._retry_s * factor, self._election_s)
        return loss_s + syncs * min(self.sync_s, self._election_s) + factor * self._sending_s(size_bytes)

    def note_stalled_leader(self, now: float) -> None:
        self.tolerates_slowness_until = now + TOLERANCE_TIMEOUTS * self._election_s

    def late_s(self, size_bytes: int) -> float:
        """Return the time allowed for a commit: ``size_bytes`` on the slowest link, and two slow fsyncs."""
        return 2 * STALL_TIMEOUTS * self._election_s + size_bytes / THIN_LINK_BYTES_PER_S

    def slow_commit_s(self, size_bytes: int) -> float:
        """Return the commit latency above which the quorum's disks must be much slower than this node's."""
        return self._election_s + 4 * self.sync_s + self.round_trip_s + self._sending_s(size_bytes)

    def _sending_s(self, size_bytes: int) -> float:
        return size_bytes / THIN_LINK_BYTES_PER_S + (self.tcp_stall_s if size_bytes >= BULK_BYTES else 0.0)

    def transfer_s(self, size_bytes: int) -> float:
        return self._sending_s(size_bytes) * backoff(self.ballots_without_progress - 1)

    def step_s(self, base_s: float, size_bytes: int) -> float:
        """Return the timeout for an election step or a commit: ``base_s`` with backoff, plus time to send
        ``size_bytes`` and for three fsyncs (phase 1 takes two, and may first wait for one in progress)."""
        return (
            base_s * backoff(self.ballots_without_progress - 1)
            + self.transfer_s(size_bytes)
            + 3 * self.sync_s
        )
