"""How a node comes to stand: the silence it bears, the pre-vote, and phase 1. PURE.

``Silence`` measures how long no leader or candidate was heard. ``PreVoteRound`` asks
whether a ballot would be promised, before one is spent: a node that is cut off, or cut
off from the leader only, gets no quorum of yes and so disturbs nobody (Ongaro, "Consensus:
bridging theory and practice", 9.6). ``Phase1`` collects the promises of a ballot.
"""

from __future__ import annotations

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
"""Bulk data comes in bursts, with up to so many election timeouts between them."""


class Silence:
    """When the leader (or a candidate) was last heard, and how much silence is borne."""

    def __init__(self, timeout_s: float, timeouts: Timeouts, rng: random.Random, now: float) -> None:
        self._timeouts = timeouts
        self._timeout_s = timeout_s
        self._rng = rng
        self.since = now
        self.patience_s = 0.0
        self.candidate: NodeId | None = None
        """Whose phase 1 is being waited for; it may be this node's."""
        self._page_bytes = 0
        self.bulk_at = -inf
        """When the leader was last seen to send bulk data, behind which TCP may hold up its heartbeats."""
        self.challenge_at = inf
        """When to ask for pre-votes against a leader that is heard, but says that it is stalled."""
        self.draw()

    def draw(self) -> None:
        """Draw a new patience, of one to two timeouts, so that rivals do not stand in step."""
        self.patience_s = self._timeout_s * (1.0 + self._rng.random())

    def restart(self, now: float) -> None:
        """Somebody was heard, or this node did something that must be given time."""
        self.since, self.candidate = now, None

    def await_election(self, candidate: NodeId, page_bytes: int, now: float) -> None:
        """``candidate`` has begun phase 1, or advanced in it: allow for syncs and for a page of a promise."""
        self.since, self.candidate, self._page_bytes = now, candidate, page_bytes

    def must_wait(self, asker: NodeId, now: float) -> bool:
        """Whether a candidate has not had its time yet; or has failed, and wants to go before this node."""
        if asker == self.candidate:
            return now < self.ends_at
        shortest_s = self._timeouts.step_s(self._timeout_s, self._page_bytes)
        return self.candidate is not None and now < self.since + shortest_s

    def sit_out(self, now: float) -> None:
        """This node's phase 1 is overdue. It stays open for as long again, since its voters may have slower
        disks; but others may stand now, and go first. Otherwise a node that gets pre-votes, but never
        promises, would keep them waiting for ever."""
        self.draw()
        self.restart(now)
        # The first page of a promise may be large, whatever this node's own was.
        self.patience_s = self._timeouts.step_s(self.patience_s, max(self._page_bytes, BULK_BYTES))

    def let_others_go_first(self) -> None:
        """This node has led and heard no majority. If it won again, it would probably do no better."""
        self.patience_s += self._timeout_s + self._timeouts.tcp_stall_s

    def plan_challenge(self, now: float) -> None:
        self.challenge_at = now + self._timeout_s * (0.5 + self._rng.random())

    def hung_up(self, now: float, grace_s: float) -> None:
        """The leader's connection has ended: bear one to two ``grace_s`` more, unless it is heard again."""
        self.candidate, self.bulk_at = None, -inf
        self.since = min(self.since, now - self._timeout_s)
        grace_ends = now + grace_s * (1.0 + self._rng.random())
        self.patience_s = min(self.patience_s, grace_ends - self.since)

    @property
    def ends_at(self) -> float:
        if self.candidate is not None:
            return self.since + self._timeouts.step_s(self.patience_s, self._page_bytes)
        is_bulk = self.since < self.bulk_at + BULK_PAUSE_TIMEOUTS * self._timeout_s
        return self.since + self.patience_s + (self._timeouts.tcp_stall_s if is_bulk else 0.0)


class PreVoteRound:
    """Who would promise ``ballot``. Binds nobody."""

    def __init__(self, ballot: Ballot, node: NodeId, retry_at: float) -> None:
        self.ballot = ballot
        self.granted: set[NodeId] = {node}
        self.retry_at = retry_at


class Phase1:
    """The promises for ``ballot``, of all slots from ``first`` on.

    A node's promise comes in pages (``Acceptor.promises``). ``spoken`` says below which slot a
    node has spoken of all; a page that would leave a hole is not taken, and asked for again.
    A node is ``complete`` when it has spoken of every slot. It stays so: it has promised, so
    what it accepted at lower ballots cannot grow any more.

    A leader keeps its phase 1: a membership that comes to rule during its term has voters who
    have not promised yet, and none of their slots may be proposed before a quorum of *them* has.

    **Damaged records.** A promiser may have lost the value of a slot to its disk; it then says
    above which ballot it has certainly accepted nothing there (``LostValue``). Let k be the
    highest ballot of a value that arrived intact (zero if none did), v that value, and S the
    promisers that have certainly accepted nothing above k. ``is_settled``: **if every quorum of
    the slot's voters holds a member of S, v may be proposed** (anything, if k is zero). Else the
    slot waits: another promise may bring the value of a higher ballot, or enlarge S. Why:

    * Suppose w is, or will be, chosen at a ballot c below this one, and let c be the lowest such.
      All of a quorum Q accepted w at c, and all that was proposed for the slot from c up to this
      ballot is w (by induction over the ballots, of which this argument is the step).
    * A member of Q that promised this ballot accepted at c before that, and what it holds was
      never put back below c: a later acceptance is above it, and a learned value replaces it
      only at a ballot of c or more (``Learner``'s invariant). So it reports c or more, be it the
      ballot of a value or of a loss.
    * If k >= c, then v was proposed at k, from c on, so v = w.
    * If k < c, no member of Q that promised is in S; and S holds only promisers. So S does not
      meet Q, though it meets every quorum. Impossible.

    Where nothing is damaged, all promisers are in S, and this is the rule of the paper. Only the
    bound matters: a copy that lost its ballot too is bounded by what its node had promised
    before, and counts wherever k has come that far. Found in: Alagappan et al., "Protocol-Aware
    Recovery for Consensus-Based Storage" (FAST 2018), which decides the same for logs with one
    copy of each entry a node; there, too, what cannot be decided waits.
    """

    def __init__(self, ballot: Ballot, first: Slot, timeouts: Timeouts) -> None:
        self.ballot = ballot
        self.first = first
        self.page_bytes = 0
        """The largest page so far: the next may be as large."""
        self._timeouts = timeouts
        self._asked: dict[NodeId, tuple[float, int]] = {}
        """By voter: when its Prepare is due again, and how many went unanswered."""
        self.spoken: dict[NodeId, Slot] = {}
        self.complete: set[NodeId] = set()
        self.chosen_max = Slot(first - 1)
        """The furthest that any promiser knows: slots up to here must be learned, not proposed."""
        self.open_max = Slot(first - 1)
        """The last slot that any promiser has accepted a value for."""
        self.best: dict[Slot, AcceptedValue] = {}
        """The value of the highest ballot reported for a slot: the only one that may be proposed there."""
        self.lost: dict[Slot, dict[NodeId, Ballot]] = {}
        """Who has lost the value of a slot, and up to which ballot it may have been."""

    def due_prepares(self, voters: Iterable[NodeId], now: float) -> list[tuple[NodeId, Prepare]]:
        """Return the Prepares to send now, to those of ``voters`` whose promise is incomplete."""
        prepares = []
        for voter in voters:
            due_at, repeats = self._asked.get(voter, (now, 0))
            if voter not in self.complete and now >= due_at:
                wait_s = self._timeouts.repeat_s(repeats, self.page_bytes, syncs=2)
                self._asked[voter] = now + wait_s, repeats + 1
                prepares.append((voter, Prepare(self.ballot, self.first_missing(voter), paged=True)))
        return prepares

    @property
    def retry_at(self) -> float:
        return min(
            (due for voter, (due, _) in self._asked.items() if voter not in self.complete), default=inf
        )

    def take_page(self, sender: NodeId, promise: Promise, now: float) -> bool:
        """``on_promise``, and plan the next Prepare. Returns whether the page brought new values."""
        missing = self.first_missing(sender)
        self.on_promise(sender, promise)
        if promise.last is None or self.first_missing(sender) == missing:
            return False
        self.page_bytes = max(self.page_bytes, message_bytes(promise))
        self._asked[sender] = now + (0.0 if promise.more else self._timeouts.repeat_s(0, self.page_bytes)), 0
        return True

    def on_promise(self, sender: NodeId, promise: Promise) -> None:
        """Take one page. Raises ``ProtocolViolation`` if it is not one that an acceptor makes."""
        assert promise.ballot == self.ballot
        self._check(promise)
        self.chosen_max = max(self.chosen_max, promise.chosen)
        # What a promiser knows chosen needs no report: it will be learned.
        spoken = max(self.spoken.get(sender, self.first), Slot(promise.chosen + 1))
        self.spoken[sender] = spoken
        if promise.first > spoken:
            return  # a page before this one was lost
        for record in promise.accepted:
            best = self.best.get(record.slot)
            if best is None or best.ballot < record.ballot:
                self.best[record.slot] = record
        for slot, ballot in promise.lost:
            self.lost.setdefault(slot, {})[sender] = ballot
        last = promise.last
        if last is not None:
            self.spoken[sender] = max(spoken, Slot(last + 1))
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
        """Whether ``best``, or its absence, says what may be proposed for ``slot``, which ``membership``
        rules, whatever was in the records that are damaged."""
        lost = self.lost.get(slot)
        if not lost:
            return True
        best = self.best.get(slot)
        intact = Ballot.ZERO if best is None else best.ballot
        certain = {node for node in self.complete if lost.get(node, Ballot.ZERO) <= intact}
        return is_blocking(certain, membership.voter_ids)

    def first_missing(self, node: NodeId) -> Slot:
        """Return the slot from which on ``node`` has still to speak."""
        return self.spoken.get(node, self.first)

    def is_quorum(self, membership: Membership) -> bool:
        return is_quorum(self.complete, membership.voter_ids)
