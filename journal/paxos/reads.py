"""Linearizable reads by read index, on the leader and on followers. PURE.

1. After a read arrives, the leader of ballot b notes the end r of its chosen prefix: the *read index*.
2. It then broadcasts a *probe*, a heartbeat with a new number (``Leadership.flush``).
3. Once a quorum has acknowledged that probe, it releases r (``LeaderReads.confirm``).
4. The node serves the read once it has folded slot r. A follower obtains r with a ReadIndex request.

The probe must be **sent after the read arrived**. Proof that this suffices: suppose a client saw the effect
of a slot above r before the read arrived. Slots are folded in order, so slot t = r + 1 was chosen by then.
Let c be the lowest ballot at which it was chosen. Each case is a contradiction:

* c = b: only this leader counts votes at b, and it did not know that t was chosen.
* c < b: a quorum of t's membership accepted t at c. The promises for b include a quorum of the same
  membership (``Leadership.is_recovered`` checks this for slot r + 1), so one of them reported t as accepted
  or chosen. But reads wait until **all slots reported in phase 1** are chosen, so t <= r.
* c > b: a quorum of t's membership promised c before t was proposed at c. One of them later acknowledged the
  probe of ballot b < c, which an acceptor never does.

So a probe's quorum is counted in the membership that governs slot r + 1. Acknowledgements need no fsync: a
promise is durable before it is sent, so a restarted node rejects the probe too. No clock is involved.
"""

import random
from collections import deque
from collections.abc import Mapping
from dataclasses import field

from journal.paxos.messages import ReadIndex, ReadIndexReply
from journal.paxos.outbox import Outbox
from journal.paxos.quorum import quorum_reached
from journal.types import NodeId, Slot
from journal.util.lazy import dataclass


@dataclass(slots=True)
class _Round:
    """The reads that wait for a quorum to acknowledge heartbeat number ``probe``. ``slot`` is their read
    index, the chosen prefix when that heartbeat was sent. ``voters`` are the voters of the following slot."""

    probe: int
    slot: Slot
    voters: frozenset[NodeId]
    reads: list[tuple[NodeId, int]]


class LeaderReads:
    """Read-index requests at the leader, both local and from followers. Discarded when it steps down."""

    def __init__(self, node: NodeId, outbox: Outbox) -> None:
        self.probe = 1
        """The number of the latest heartbeat round. Numbers are per ballot, and ballots are never reused."""
        self.waiting: list[tuple[NodeId, int]] = []
        """(requesting node, its read id) for each read that arrived since the last heartbeat round began."""
        self._node = node
        self._outbox = outbox
        self._rounds: deque[_Round] = deque()

    def add(self, origin: NodeId, read: int) -> None:
        self.waiting.append((origin, read))

    def start_round(self, chosen: Slot, voters: frozenset[NodeId]) -> int:
        """Assign the waiting reads a new heartbeat number, and return it. The caller must send it now."""
        assert self.waiting
        self.probe += 1
        self._rounds.append(_Round(self.probe, chosen, voters, self.waiting))
        self.waiting = []
        return self.probe

    def confirm(self, answered: Mapping[NodeId, int]) -> None:
        """Release the read index of each heartbeat round that a quorum has acknowledged. ``answered`` maps
        each node to the highest round that it has acknowledged."""
        while self._rounds:
            head = self._rounds[0]
            if quorum_reached(answered, head.voters, 0) < head.probe:
                return
            self._rounds.popleft()
            for origin, read in head.reads:
                self._answer(origin, read, head.slot)

    @property
    def is_confirming(self) -> bool:
        return bool(self._rounds)

    def fail_all(self) -> None:
        """Fail all pending reads when the leader steps down. They must be retried at its successor."""
        for head in self._rounds:
            self.waiting.extend(head.reads)
        self._rounds.clear()
        for origin, read in self.waiting:
            self._answer(origin, read, None)
        self.waiting = []

    def _answer(self, origin: NodeId, read: int, slot: Slot | None) -> None:
        if origin == self._node:
            self._outbox.read_ready(read, slot)
        else:
            self._outbox.send(origin, ReadIndexReply(read, slot))


@dataclass(slots=True)
class _ReadIndexRequest:
    """The local reads that share one ReadIndex request."""

    reads: list[int] = field(default_factory=list)
    fails_at: float = 0.0
    retry_at: float = 0.0


class FollowerReads:
    """Linearizable reads on a follower, which asks the leader for one read index per batch. Request ids start
    at a random number, so that a reply from before a crash is not mistaken for a current one."""

    def __init__(
        self, outbox: Outbox, rng: random.Random, now: float, *, timeout_s: float, retry_s: float
    ) -> None:
        self._outbox = outbox
        self._timeout_s = timeout_s
        self._retry_s = retry_s
        # The time is added for simulations that restart a node with the seed it had before.
        self._next = (rng.getrandbits(62) + int(now * 1e9)) % 2**62
        self._new: list[int] = []
        self._pending: dict[int, _ReadIndexRequest] = {}

    def add(self, read: int) -> None:
        self._new.append(read)

    def flush(self, leader: NodeId | None, now: float) -> None:
        """Send the leader one ReadIndex request for all reads received since the last call."""
        if not self._new:
            return
        request = _ReadIndexRequest(self._new, now + self._timeout_s, now + self._retry_s)
        self._new = []
        self._pending[self._next] = request
        if leader is not None:
            self._outbox.send(leader, ReadIndex(self._next))
        self._next += 1

    def leader_changed(self, now: float) -> None:
        """Resend all pending requests to the new leader at the next tick."""
        for request in self._pending.values():
            request.retry_at = now

    def on_reply(self, number: int, slot: Slot | None) -> None:
        if slot is None:
            return  # the responder is not the leader: the next retry goes to its successor
        request = self._pending.pop(number, None)
        if request is not None:
            for read in request.reads:
                self._outbox.read_ready(read, slot)

    def tick(self, leader: NodeId | None, now: float) -> None:
        """Retry or fail the requests whose reply is overdue."""
        for number, request in list(self._pending.items()):
            if now >= request.fails_at:
                del self._pending[number]
                for read in request.reads:
                    self._outbox.read_ready(read, None)
            elif now >= request.retry_at:
                request.retry_at = now + self._retry_s
                if leader is not None:
                    self._outbox.send(leader, ReadIndex(number))

    def next_deadline(self) -> float:
        return min(
            (min(request.fails_at, request.retry_at) for request in self._pending.values()), default=1e300
        )

    def take_all(self) -> list[int]:
        """Remove and return all pending reads. This node has become leader and confirms them itself."""
        reads = self._new + [read for request in self._pending.values() for read in request.reads]
        self._new, self._pending = [], {}
        return reads
