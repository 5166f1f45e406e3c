"""The leader's batching policy: propose the next slot now, or wait for more offers. PURE.

A slot has a nearly fixed cost: one fsync per node, four messages and three loop iterations. So under load
offers should share slots, while a lone offer should not wait. There are three rules:

* *Natural batching.* Offers accumulate while enough slots are in flight, or a disk write is in progress. The
  wait for a write is short, because a quorum can commit without this disk and it might be stalled.
* *A full slot does not wait.*
* *Waiting for concurrent clients.* Clients that send one offer per request return one by one as their earlier
  requests are answered. A fast disk would start a slot for every one or two of them, leaving the node no time
  to read more requests, so slots would stay small. So if recent slots carried several requests, the next one
  waits briefly, or until that many are queued. A lone client never waits, however many offers it batches.

Each Accept also tells the followers what has been chosen. So the *commit notice* after the last slot waits
briefly if the next proposal is likely to make it needless, which saves every node a message and a loop
iteration. That delays only readers at followers, and only while writes follow each other closely.
"""

from math import inf
from typing import Final

GATHER_S_MAX: Final = 0.02
"""The longest that the leader delays a proposal to batch more offers while its disk write is in progress."""

DELAY_PER_CALL_S: Final = 0.0005
"""Batching delay per concurrent request. It slightly exceeds a node's time to handle one request, so that
batches grow with the load."""
DELAY_S_MAX: Final = 0.005
CONCURRENCY_MIN: Final = 1.5
"""With fewer requests per slot than this, the leader does not delay proposals to batch more."""
CONCURRENCY_DECAY: Final = 0.9
"""Decay factor, per slot, of the estimated number of concurrent requests."""
NOTICE_DELAY_S: Final = 0.003
"""How long a commit notice waits for the next Accept, if one followed the last commit within this time."""


class BatchingPolicy:
    """Computes the batching delay from the number of requests in recent slots."""

    def __init__(self, *, slots_max: int, full_bytes: int) -> None:
        """``slots_max`` slots in flight make new offers wait, until ``full_bytes`` of offers are queued."""
        self._slots_max = slots_max
        self._full_bytes = full_bytes
        self._concurrency = 0.0
        self._proposed_at = self._notice_due_at = -inf
        self._delays_notice = self._is_notice_timed = False

    def proposed(self, calls: int, now: float) -> None:
        """Record that a slot was proposed with the offers of ``calls`` requests."""
        self._concurrency = max(float(calls), self._concurrency * CONCURRENCY_DECAY)
        self._proposed_at = now
        self._delays_notice, self._is_notice_timed = now < self._notice_due_at, False

    def notice_wait_s(self, now: float) -> float:
        """Return how much longer a commit notice should wait. Call it as soon as one is owed."""
        if not self._is_notice_timed:
            self._is_notice_timed, self._notice_due_at = True, now + NOTICE_DELAY_S
        return max(0.0, self._notice_due_at - now) if self._delays_notice else 0.0

    def wait_s(
        self, now: float, *, bytes: int, slots_in_flight: int, write_s: float | None, calls: int = 1
    ) -> float:
        """Return how much longer the queued offers should wait: 0 to propose now, or inf to wait for an event
        that wakes the node anyway (a finished write or a chosen slot).

        ``bytes`` are queued in ``calls`` requests. ``write_s`` is the age of the current disk write, if any.
        """
        if bytes >= self._full_bytes:
            return 0.0
        if (write_s is not None and write_s < GATHER_S_MAX) or slots_in_flight >= self._slots_max:
            return inf
        if self._concurrency < CONCURRENCY_MIN or calls >= self._concurrency:
            return 0.0
        pause_s = min(self._concurrency * DELAY_PER_CALL_S, DELAY_S_MAX)
        return max(0.0, self._proposed_at + pause_s - now)
