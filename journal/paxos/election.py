"""Leader election: the election timer, pre-vote and phase 1. PURE.

``ElectionTimer`` measures the time since the last contact with a leader or candidate. ``PreVoteRound`` checks
that a quorum would promise before a new ballot is used, so that a node partitioned from the cluster, or only
from the leader, cannot disrupt it (Ongaro, "Consensus: bridging theory and practice", 9.6). ``Phase1``
collects the promises for a ballot.
"""

import random
from collections.abc import Iterable
from math import inf

from journal.errors import ProtocolViolation
from journal.paxos.membership import Membership
from journal.paxos.messages import AcceptedValue, Prepare, Promise, message_bytes
from journal.paxos.quorum import is_blocking, is_quorum
from journal.paxos.timeouts import BULK_BYTES, Timeouts
from journal.types import Ballot, NodeId, Slot

BULK_PAUSE_TIMEOUTS = 10
"""For this many election timeouts after a large Accept, a follower allows for TCP delaying heartbeats."""


class ElectionTimer:
    """The election timer: the time of the last leader or candidate contact, and a randomized timeout."""

    def __init__(self, timeout_s: float, timeouts: Timeouts, rng: random.Random, now: float) -> None:
        self._timeouts = timeouts
        self._timeout_s = timeout_s
        self._rng = rng
        self.since = now
        self.drawn_timeout_s = 0.0
        self.candidate: NodeId | None = None
        """The candidate whose phase 1 is in progress, possibly this node."""
        self._page_bytes = 0
        self.bulk_at = -inf
        """The last time the leader was sending bulk data, which can delay its heartbeats in TCP."""
        self.challenge_at = inf
        """When to request pre-votes to replace a live leader whose heartbeats say that it cannot commit."""
        self.draw()

    def draw(self) -> None:
        """Pick a random timeout of 1 to 2 election timeouts, so that candidates rarely collide."""
        self.drawn_timeout_s = self._timeout_s * (1.0 + self._rng.random())

    def restart(self, now: float) -> None:
        self.since, self.candidate = now, None

    def await_election(self, candidate: NodeId, page_bytes: int, now: float) -> None:
        """Reset the timer when ``candidate``'s phase 1 advances, adding time to fsync and send a Promise."""
        self.since, self.candidate, self._page_bytes = now, candidate, page_bytes

    def must_wait(self, asker: NodeId, now: float) -> bool:
        """Return whether to refuse ``asker`` a pre-vote because an election is in progress. A candidate that
        asks again is refused until this node's own timer expires, so that this node can try first."""
        if asker == self.candidate:
            return now < self.ends_at
        shortest_s = self._timeouts.step_s(self._timeout_s, self._page_bytes)
        return self.candidate is not None and now < self.since + shortest_s

    def extend_overdue_phase1(self, now: float) -> None:
        """Extend this node's overdue phase 1 by one more timeout, since its voters may have slower disks, but
        grant other nodes' pre-votes meanwhile. Otherwise a node that wins pre-votes but never receives
        promises would block elections forever."""
        self.draw()
        self.restart(now)
        # A peer's first Promise page may be large even if this node's own was small.
        self.drawn_timeout_s = self._timeouts.step_s(self.drawn_timeout_s, max(self._page_bytes, BULK_BYTES))

    def delay_next_election(self) -> None:
        """Lengthen the timeout of a leader that lost its quorum, as it would probably lose it again."""
        self.drawn_timeout_s += self._timeout_s + self._timeouts.tcp_stall_s

    def plan_challenge(self, now: float) -> None:
        self.challenge_at = now + self._timeout_s * (0.5 + self._rng.random())

    def hung_up(self, now: float, grace_s: float) -> None:
        """Shorten the timer to 1 to 2 times ``grace_s``, because the leader's connection has closed."""
        self.candidate, self.bulk_at = None, -inf
        self.since = min(self.since, now - self._timeout_s)
        grace_ends = now + grace_s * (1.0 + self._rng.random())
        self.drawn_timeout_s = min(self.drawn_timeout_s, grace_ends - self.since)

    @property
    def ends_at(self) -> float:
        if self.candidate is not None:
            return self.since + self._timeouts.step_s(self.drawn_timeout_s, self._page_bytes)
        is_bulk = self.since < self.bulk_at + BULK_PAUSE_TIMEOUTS * self._timeout_s
        return self.since + self.drawn_timeout_s + (self._timeouts.tcp_stall_s if is_bulk else 0.0)


class PreVoteRound:
    """One round of pre-votes: the voters that said they would promise ``ballot``. It binds none of them."""

    def __init__(self, ballot: Ballot, node: NodeId, retry_at: float) -> None:
        self.ballot = ballot
        self.granted: set[NodeId] = {node}
        self.retry_at = retry_at


class Phase1:
    """The promises collected for ``ballot``, covering all slots from ``first`` on.

    A promise arrives in pages (``Acceptor.promises``). ``next_unreported`` holds the first slot that each
    node has not yet reported. A page that would leave a gap is dropped and requested again. A node is
    ``complete`` once it has reported every slot. It stays complete, because after promising it accepts
    nothing at lower ballots.

    A leader keeps this object. A membership that takes effect while it leads may include voters that have
    not promised, and its slots may be proposed only after a quorum of *that* membership has promised.

    **Corrupt records.** An acceptor that has lost a slot's value reports an upper bound on the ballot at
    which it accepted it (``LostValue``). Let k be the highest ballot of any intact reported value (zero if
    there is none), v that value, and S the acceptors that promised and certainly accepted nothing above k.
    The rule (``is_settled``): **if S intersects every quorum of the slot's voters, v may be proposed** (any
    value, if k is zero). Otherwise the slot waits for another promise, which may raise k or enlarge S. Proof:

    * Suppose w is, or will be, chosen at a ballot below this one, and let c be the lowest such ballot. Then
      a quorum Q accepted w at c, and every proposal for the slot from c up to this ballot is w (by induction
      on ballots, with this argument as the step).
    * A member of Q that promised this ballot accepted at c before promising, and its record never drops
      below c: a later acceptance has a higher ballot, and a learned value replaces it only at a ballot >= c
      (``Learner``'s invariant). So it reports a ballot >= c, for either an intact or a lost value.
    * If k >= c, then v was proposed at a ballot >= c, so v = w.
    * If k < c, no member of Q that promised is in S, and S contains only acceptors that promised. So S does
      not intersect the quorum Q: a contradiction.

    Without corruption, S contains every acceptor that promised, and this is the standard Paxos rule. Only the
    bound matters: if a record's ballot is lost too, the acceptor's earlier promise is the bound, and the
    acceptor is in S once k reaches it. See Alagappan et al., "Protocol-Aware Recovery for Consensus-Based
    Storage" (FAST 2018), which solves this for logs with one copy of each entry per node, and also waits in
    the undecidable case.
    """

    def __init__(self, ballot: Ballot, first: Slot, timeouts: Timeouts) -> None:
        self.ballot = ballot
        self.first = first
        self.page_bytes = 0
        """The size of the largest Promise message so far, used to set the timeout for the next one."""
        self._timeouts = timeouts
        self._prepare_retries: dict[NodeId, tuple[float, int]] = {}
        """Per voter: the time to resend its Prepare, and the number of unanswered ones."""
        self.next_unreported: dict[NodeId, Slot] = {}
        self.complete: set[NodeId] = set()
        self.chosen_max = Slot(first - 1)
        """The longest chosen prefix in any promise. Slots up to here must be learned, not proposed."""
        self.open_max = Slot(first - 1)
        """The highest slot for which any promise reports an accepted value."""
        self.best: dict[Slot, AcceptedValue] = {}
        """Per slot, the reported value with the highest ballot: the only value that may be proposed there."""
        self.lost: dict[Slot, dict[NodeId, Ballot]] = {}
        """Per slot, the acceptors that lost its value, each with an upper bound on that value's ballot."""

    def due_prepares(self, voters: Iterable[NodeId], now: float) -> list[tuple[NodeId, Prepare]]:
        """Return the Prepares to send now, to those of ``voters`` whose promise is incomplete."""
        prepares = []
        for voter in voters:
            due_at, repeats = self._prepare_retries.get(voter, (now, 0))
            if voter not in self.complete and now >= due_at:
                wait_s = self._timeouts.repeat_s(repeats, self.page_bytes, syncs=2)
                self._prepare_retries[voter] = now + wait_s, repeats + 1
                prepares.append((voter, Prepare(self.ballot, self.first_missing(voter))))
        return prepares

    @property
    def retry_at(self) -> float:
        return min(
            (due for voter, (due, _) in self._prepare_retries.items() if voter not in self.complete),
            default=inf,
        )

    def take_page(self, sender: NodeId, promise: Promise, now: float) -> bool:
        """Record a Promise message, schedule the next Prepare, and return whether it reported new slots."""
        missing = self.first_missing(sender)
        self.on_promise(sender, promise)
        if promise.last is None or self.first_missing(sender) == missing:
            return False
        self.page_bytes = max(self.page_bytes, message_bytes(promise))
        self._prepare_retries[sender] = (
            now + (0.0 if promise.more else self._timeouts.repeat_s(0, self.page_bytes)),
            0,
        )
        return True

    def on_promise(self, sender: NodeId, promise: Promise) -> None:
        """Merge a Promise message's values into ``best``. Raises ``ProtocolViolation`` if it is invalid."""
        assert promise.ballot == self.ballot
        self._check(promise)
        self.chosen_max = max(self.chosen_max, promise.chosen)
        # The acceptor does not report its chosen prefix: those slots will be learned.
        next_slot = max(self.next_unreported.get(sender, self.first), Slot(promise.chosen + 1))
        self.next_unreported[sender] = next_slot
        if promise.first > next_slot:
            return  # an earlier page was lost
        for record in promise.accepted:
            best = self.best.get(record.slot)
            if best is None or best.ballot < record.ballot:
                self.best[record.slot] = record
        for slot, ballot in promise.lost:
            self.lost.setdefault(slot, {})[sender] = ballot
        last = promise.last
        if last is not None:
            self.next_unreported[sender] = max(next_slot, Slot(last + 1))
            self.open_max = max(self.open_max, last)
        else:
            self.complete.add(sender)

    def _check(self, promise: Promise) -> None:
        previous = promise.first - 1
        for record in promise.accepted:
            if record.slot <= previous or record.slot <= promise.chosen:
                raise ProtocolViolation(f"promise of {promise.ballot} is out of order at slot {record.slot}")
            if record.ballot > promise.ballot:
                raise ProtocolViolation(
                    f"promise of {promise.ballot} reports slot {record.slot} accepted at {record.ballot}"
                )
            best = self.best.get(record.slot)
            if best is not None and best.ballot == record.ballot and best.value != record.value:
                raise ProtocolViolation(f"slot {record.slot} has two values at ballot {record.ballot}")
            previous = record.slot
        previous = promise.first - 1
        for slot, ballot in promise.lost:
            if slot <= previous or slot <= promise.chosen:
                raise ProtocolViolation(f"promise of {promise.ballot} is out of order at slot {slot}")
            if ballot > promise.ballot:
                raise ProtocolViolation(f"promise of {promise.ballot} reports slot {slot} lost at {ballot}")
            previous = slot

    def is_settled(self, slot: Slot, membership: Membership) -> bool:
        """Return whether it is safe to propose the highest-ballot intact value for ``slot`` (any value, if
        there is none), whatever the acceptors' corrupt records held. ``membership`` governs ``slot``."""
        lost = self.lost.get(slot)
        if not lost:
            return True
        best = self.best.get(slot)
        intact = Ballot.ZERO if best is None else best.ballot
        certain = {node for node in self.complete if lost.get(node, Ballot.ZERO) <= intact}
        return is_blocking(certain, membership.voter_ids)

    def first_missing(self, node: NodeId) -> Slot:
        """Return the first slot that the Promise messages from ``node`` have not yet covered."""
        return self.next_unreported.get(node, self.first)

    def is_quorum(self, membership: Membership) -> bool:
        return is_quorum(self.complete, membership.voter_ids)
