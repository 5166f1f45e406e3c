"""The leader (proposer): phase 2, heartbeats and leadership transfer at one ballot. PURE.

A ``Leadership`` is created when phase 1 succeeds and discarded when the node steps down, so no state leaks
from one ballot into the next. Its proposals are discarded too: any that were accepted are in the acceptors'
logs, where a later phase 1 can find them.

Rules for proposing in a slot (Paxos Made Simple, 2.2, P2c):

* Slots that any promise reported as chosen are learned first, and never proposed.
* A quorum *of the membership that governs the slot* must have promised (``_may_propose``).
* The value is the highest-ballot value that phase 1 found. If it found none, the value is a no-op up to the
  end of the fence (below). These slots are *inherited* from earlier leaders. New values go only above them.
* If corrupt records leave phase 1 unable to tell which value may have been chosen (``Phase1.is_settled``),
  the leader waits at that slot. It keeps asking for more promises, and for the slot's chosen value.
* At most one value is proposed per slot and ballot: ``next_slot`` never decreases.

An Accepted counts only at this ballot (``Paxos.on_accepted`` drops others), and only from a voter of the
membership that governs its slot.

**The fence.** A deposed leader may have left values on a minority that phase 1 did not reach. Any later
election could find and choose them: say, the expiry of a lease that has since been renewed, or a membership
change that has since been refused. So a new leader serves no request until every slot that could hold such a
value is chosen. The no-ops that fill those slots are the *fence*.

Let f be the first slot for which phase 1 finds no value. A quorum of f's membership reported it empty, so f
can never be chosen at a lower ballot; and a leader that learns of a higher ballot steps down. So no earlier
leader's chosen prefix reaches f, and none proposes beyond f - 1 + ``window_slots_max``, whichever memberships
apply. The fence ends at that slot. Raft needs only one no-op because it truncates conflicting entries.
"""

from collections.abc import Iterable, Sequence
from dataclasses import field
from math import inf

from journal.entries import NOOP
from journal.paxos.acceptor import Acceptor
from journal.paxos.config import PaxosConfig, PeerProgress
from journal.paxos.election import Phase1
from journal.paxos.learner import Learner
from journal.paxos.membership import Membership
from journal.paxos.membership_history import MembershipHistory
from journal.paxos.messages import (
    Accept,
    AcceptedValue,
    Heartbeat,
    HeartbeatReply,
    Promise,
    Reached,
    TakeOver,
)
from journal.paxos.outbox import Outbox
from journal.paxos.quorum import is_quorum, quorum_reached
from journal.paxos.reads import LeaderReads
from journal.paxos.timeouts import STALL_TIMEOUTS, Timeouts
from journal.types import Ballot, NodeId, Slot
from journal.util.lazy import dataclass

NOTHING = Slot(0)
IN_FLIGHT_BYTES_MAX = 8 * 1024 * 1024
"""Proposals pause at this many unchosen bytes, because a successor must fetch and resend all of them."""
BUFFERED_BYTES_MAX = 512 * 1024
"""Assumed capacity of the network buffers on the path to one peer."""


@dataclass(slots=True)
class _Proposal:
    """A slot in flight: proposed at this ballot, not yet in the chosen prefix."""

    record: AcceptedValue
    membership: Membership
    sent_at: float
    late_at: float
    """If the slot is not chosen by this time, the leader counts as slow and asks to be replaced."""
    repeats: int = 0
    acks: set[NodeId] = field(default_factory=set)
    """Voters of ``membership`` that accepted it at this ballot."""


@dataclass(slots=True)
class _Peer:
    last_heard: float
    chosen: Slot = NOTHING
    probe: int = 0
    """The highest heartbeat number (``Heartbeat.probe``) that the peer has acknowledged."""
    full: bool = False
    compact_to: int = 0
    overfull: bool = False
    rests: bool = False
    for_room: int = 0
    disk_hangs: bool = False
    disk_is_behind: bool = False
    accepted: Slot = NOTHING


@dataclass(slots=True)
class _Transfer:
    """A leadership transfer to ``to``. Proposals pause until it completes, or until ``fails_at``."""

    to: NodeId
    fails_at: float
    retry_at: float


class Leadership:
    def __init__(
        self,
        config: PaxosConfig,
        phase1: Phase1,
        acceptor: Acceptor,
        learner: Learner,
        memberships: MembershipHistory,
        outbox: Outbox,
        timeouts: Timeouts,
        now: float,
    ) -> None:
        assert acceptor.promised == phase1.ballot
        self.ballot: Ballot = phase1.ballot
        self.reads = LeaderReads(config.node, outbox)
        self.transfer: _Transfer | None = None
        self.excused: tuple[NodeId, ...] = ()
        self.snapshot_bytes = 0
        self._config = config
        self._phase1 = phase1
        self._acceptor = acceptor
        self._learner = learner
        self._memberships = memberships
        self._outbox = outbox
        self._timeouts = timeouts
        self._now = now
        self.next_slot = Slot(learner.chosen + 1)
        self._in_flight: dict[Slot, _Proposal] = {}
        self._in_flight_bytes = 0
        self._fence_end: Slot | None = None
        """The last slot that a new leader fills with a no-op. None until it reaches the first empty slot."""
        self._lost_before = -inf
        """The time of the last Accept timeout. Earlier Accepts still unacknowledged are presumed lost too."""
        self._promised_membership: Membership | None = None
        """Cache: the last membership found to have a quorum of promises."""
        self._announced_chosen = Slot(0)
        """The chosen prefix last broadcast to all peers, in an Accept or a Heartbeat."""
        self._peers = {node: _Peer(now) for node in memberships.nodes_since(self.next_slot)}
        self._peer_nodes: tuple[NodeId, ...] = ()
        self._peer_membership: Membership | None = None
        self._progress_at = now
        """The last time a slot was chosen, or a proposal ended an idle period."""
        self._commit_s = 0.0
        """Commit latency of the last slot. Unlike the local fsync time, it reflects the followers' disks."""
        self._slow_until = -inf
        self.invites_replacement = False
        """True if the last heartbeat told the followers that they may replace this leader."""
        self.is_full = False
        self.has_full_peer = False
        self._last_chosen = learner.chosen
        self._heartbeat_at = now
        self.tick(now)
        self.advance(now)

    # -- conditions for proposing ------------------------------------------------

    @property
    def open_max(self) -> Slot:
        """The highest slot that any promise reported as accepted or chosen."""
        return max(self._phase1.chosen_max, self._phase1.open_max)

    def _is_inherited(self, slot: int) -> bool:
        """Return whether an earlier leader may have proposed a value for ``slot``."""
        phase1, fence_end = self._phase1, self._fence_end
        return fence_end is None or slot <= fence_end or slot <= phase1.chosen_max or slot <= phase1.open_max

    @property
    def is_recovered(self) -> bool:
        """True once all slots that earlier leaders may have used are chosen. Requests wait until then."""
        slot = self._learner.chosen + 1
        return not self._is_inherited(slot) and self._has_promise_quorum(self._memberships.at(slot))

    @property
    def can_propose(self) -> bool:
        slot = self.next_slot
        if self._is_inherited(self._learner.chosen + 1) or self._in_flight_bytes >= IN_FLIGHT_BYTES_MAX:
            return False
        if self.transfer is not None or not self._may_propose(slot):
            return False
        # A leader that is being removed does not propose in slots where it is no longer a voter.
        return self._config.node in self._memberships.at(slot).voter_ids

    def _may_propose(self, slot: Slot) -> bool:
        chosen = self._learner.chosen
        return (
            slot <= chosen + self._config.window_slots_max
            and chosen >= self._phase1.chosen_max
            and self._has_promise_quorum(self._memberships.at(slot))
        )

    def _has_promise_quorum(self, membership: Membership) -> bool:
        if membership is self._promised_membership:
            return True
        if self._phase1.is_quorum(membership):
            self._promised_membership = membership
            return True
        return False

    @property
    def slots_in_flight(self) -> int:
        return self.next_slot - 1 - self._learner.chosen

    def is_proposed(self, slot: Slot) -> bool:
        """Return whether ``slot`` is in flight. If so, only a quorum of Accepted may mark it chosen."""
        return slot in self._in_flight

    # -- phase 2 -----------------------------------------------------------------

    def propose(self, value: bytes, now: float) -> Slot | None:
        self._now = now
        return self._start_phase2(value) if self.can_propose else None

    def _start_phase2(self, value: bytes) -> Slot:
        """Phase 2a: propose ``value`` for the next slot. Every proposal starts here."""
        slot = self.next_slot
        assert self._may_propose(slot)
        assert slot not in self._in_flight
        self.next_slot = Slot(slot + 1)
        record = AcceptedValue(slot, self.ballot, value)
        membership = self._memberships.at(slot)
        if not self._in_flight:
            self._progress_at = self._now
        self._in_flight_bytes += len(value)
        peers = self._peers_of(membership)
        late_at = self._now + self._timeouts.late_s(self._in_flight_bytes * len(peers))
        self._in_flight[slot] = _Proposal(record, membership, self._now, late_at)
        # The leader is one of its own acceptors. Its vote returns as an Accepted after its own fsync, which
        # runs in parallel with sending the Accepts.
        self._acceptor.accept(record)
        self._outbox.ack(self.ballot, slot)
        self._outbox.send_all(peers, self._accept_for(record))
        self._announced_chosen = self._learner.chosen
        return slot

    def _accept_for(self, record: AcceptedValue) -> Accept:
        slot = record.slot
        return Accept(self.ballot, slot, record.value, self._learner.chosen, self._is_inherited(slot))

    def _peers_of(self, membership: Membership) -> tuple[NodeId, ...]:
        if membership is not self._peer_membership:
            self._peer_membership = membership
            self._peer_nodes = tuple(node for node in membership.nodes if node != self._config.node)
        return self._peer_nodes

    def on_accepted(self, sender: NodeId, slots: Sequence[Slot], now: float) -> None:
        """Count the votes of ``sender``, which has durably accepted ``slots`` at this ballot."""
        self._now = now
        peer = self._peers.get(sender)
        if peer is not None:
            peer.last_heard, peer.accepted = now, max((peer.accepted, *slots))
        in_flight = self._in_flight
        for slot in slots:
            proposal = in_flight.get(slot)
            if proposal is not None and sender in proposal.membership.voter_ids:
                proposal.acks.add(sender)
        proposal = in_flight.get(Slot(self._learner.chosen + 1))
        if proposal is not None and len(proposal.acks) >= proposal.membership.quorum:
            self.advance(now)

    def advance(self, now: float) -> None:
        """Mark slots with a quorum of votes as chosen, in order. Then resume recovery, if unfinished."""
        self._now = now
        learner, in_flight = self._learner, self._in_flight
        while True:
            proposal = in_flight.get(Slot(learner.chosen + 1))
            if proposal is None or len(proposal.acks) < proposal.membership.quorum:
                break
            del in_flight[proposal.record.slot]
            self._in_flight_bytes -= len(proposal.record.value)
            self._commit_s = now - proposal.sent_at
            learner.choose(proposal.record)
        if learner.chosen != self._last_chosen:
            self._last_chosen = learner.chosen
            self._progress_at = self._now
            if self._memberships.latest is not self._promised_membership:
                self._request_missing_promises()
            if self.transfer is not None:
                self._send_take_over()
        self._recover()

    def _recover(self) -> None:
        """Complete the slots that earlier leaders may have used: propose phase 1's values, or else no-ops."""
        self.next_slot = max(self.next_slot, Slot(self._learner.chosen + 1))
        while (
            self._is_inherited(slot := self.next_slot) and self._may_propose(slot) and self._is_settled(slot)
        ):
            best = self._phase1.best.pop(slot, None)
            if best is None and self._fence_end is None:
                self._fence_end = Slot(slot - 1 + self._fence_slots)
            else:
                self._start_phase2(NOOP if best is None else best.value)
        if self._phase1.best and self.next_slot > self.open_max:
            self._phase1.best.clear()  # every value is proposed or learned: free the memory

    @property
    def _fence_slots(self) -> int:
        return self._config.window_slots_max

    def _is_settled(self, slot: Slot) -> bool:
        return self._phase1.is_settled(slot, self._memberships.at(slot))

    @property
    def waits_for(self) -> Slot | None:
        """The slot, if any, that cannot be proposed because too many of its copies are corrupt."""
        slot = self.next_slot
        waits = slot <= self.open_max and self._may_propose(slot) and not self._is_settled(slot)
        return slot if waits else None

    # -- phase 1, continued ---------------------------------------------------------

    def on_promise(self, sender: NodeId, promise: Promise, now: float) -> None:
        """Handle a promise that arrives after the election. It is used only if a membership still lacks a
        quorum of promises, or a slot has corrupt copies. Otherwise it could only revive unchosen values."""
        self._now = now
        if self._memberships_lacking_promises() or self.waits_for is not None:
            had_to_learn = self.must_learn
            if self._phase1.take_page(sender, promise, now) or (self.must_learn and not had_to_learn):
                self._progress_at = now
                self._request_missing_promises()
            self._recover()

    def _memberships_lacking_promises(self) -> list[Membership]:
        """Return the current and pending memberships that still lack a quorum of promises."""
        return [
            m for m in self._memberships.since(self._learner.chosen + 1) if not self._has_promise_quorum(m)
        ]

    def _request_missing_promises(self) -> None:
        """Send Prepare to the voters of any membership that lacks a quorum of promises, and to those of a
        slot that is blocked by corrupt copies."""
        lacking = self._memberships_lacking_promises()
        if self.waits_for is not None:
            lacking.append(self._memberships.at(self.next_slot))
        voters = sorted({voter for membership in lacking for voter in membership.voter_ids})
        for voter, prepare in self._phase1.due_prepares(voters, self._now):
            # Like the first Prepare, this waits for the leader's own promise, which may not be durable yet.
            self._outbox.send_durable(voter, prepare)

    # -- heartbeat replies and leader health -------------------------------------------

    def on_heartbeat_reply(self, sender: NodeId, reply: HeartbeatReply, now: float) -> None:
        self._now = now
        peer = self._peers.get(sender)
        if peer is None:
            return  # not a member
        peer.last_heard = now
        peer.chosen = reply.chosen
        peer.probe = max(peer.probe, reply.probe)
        peer.full, peer.compact_to, peer.overfull = reply.full, reply.compact_to, reply.overfull
        peer.rests, peer.for_room, peer.disk_hangs = reply.rests, reply.for_room, reply.disk_hangs
        peer.disk_is_behind = reply.disk_is_behind
        if reply.full or self.has_full_peer:
            self.has_full_peer = any(peer.full for peer in self._peers.values())
        if self.reads.is_confirming:
            self._confirm_reads()
        if self.transfer is not None:
            self._send_take_over()

    def _confirm_reads(self) -> None:
        answered = {node: peer.probe for node, peer in self._peers.items()}
        # The leader confirms its own probe: while it leads at ballot b, it has promised nothing above b.
        answered[self._config.node] = self.reads.probe
        self.reads.confirm(answered)

    @property
    def quorum_timeout_s(self) -> float:
        """The check-quorum timeout, allowing for network delay. Heartbeats overtake entries in the send
        queue, but not in socket and router buffers. Replies may also queue behind forwarded offers."""
        buffered_bytes = min(self._in_flight_bytes, BUFFERED_BYTES_MAX) * len(self._peer_nodes)
        delay_s = max(self._timeouts.transfer_s(buffered_bytes), self._timeouts.tcp_stall_s)
        return self._config.election_timeout_s + delay_s

    def has_quorum_contact(self, now: float) -> bool:
        """Check-quorum: return whether a quorum has responded within ``quorum_timeout_s``."""
        membership = self._memberships.at(self._learner.chosen + 1)
        for node in membership.nodes:
            self._peers.setdefault(node, _Peer(now))
        last_contact: dict[NodeId, float] = {node: peer.last_heard for node, peer in self._peers.items()}
        last_contact[self._config.node] = now
        return now - quorum_reached(last_contact, membership.voter_ids, -1e300) < self.quorum_timeout_s

    def is_stuck(self, now: float) -> bool:
        """Return whether fetching the slots that a Promise reported as chosen has timed out. Its sender may
        be down. A new phase 1 without that acceptor finds the values as accepted, and proposes them again."""
        if not self.must_learn:
            return False
        size_bytes = max(
            self._phase1.page_bytes, self._learner.response_bytes, self._config.message_bytes_max
        )
        return now >= self._progress_at + self._timeouts.step_s(self._config.election_timeout_s, size_bytes)

    def stalled_s(self, now: float) -> float:
        """Return the seconds without a commit, if that is longer than slow hardware explains; otherwise 0."""
        proposal = self._in_flight.get(Slot(self._learner.chosen + 1))
        if proposal is None and self.is_recovered:
            return 0.0
        # The copies for all peers may share one uplink.
        size_bytes = len(proposal.record.value) * len(self._peer_nodes) if proposal else 0
        limit_s = self._timeouts.step_s(STALL_TIMEOUTS * self._config.election_timeout_s, size_bytes)
        return now - self._progress_at if now >= self._progress_at + limit_s else 0.0

    def should_be_replaced(self, now: float) -> bool:
        """Return whether to invite a majority of healthy voters to replace this leader.

        The leader flags its heartbeats rather than stepping down, since there may be no such majority (all
        disks slow or full). It can then still confirm reads and lease renewals, which a successor could not
        do until it had committed its initial no-ops."""
        if self.is_full or self._timeouts.disk_hangs or self.stalled_s(now) or now < self._slow_until:
            return True
        since = now - self.quorum_timeout_s
        storing = {
            node
            for node, peer in self._peers.items()
            if peer.last_heard > since and not (peer.full or peer.disk_hangs)
        }
        voters = self._memberships.at(self._learner.chosen + 1).voter_ids
        return not is_quorum(storing | {self._config.node}, voters)

    def _check_speed(self, now: float) -> None:
        """Flag this leader as slow, so that it can be replaced, if its first unchosen slot is overdue."""
        oldest = self._in_flight.get(Slot(self._learner.chosen + 1))
        if oldest is not None and now >= max(oldest.late_at, self._timeouts.tolerates_slowness_until):
            self._slow_until = now + STALL_TIMEOUTS * self._config.election_timeout_s  # time for pre-votes

    def explain(self, reason: str, now: float) -> str:
        """Return ``reason`` for stepping down, extended with the likely cause."""
        if self.transfer is not None:
            return f"{reason}, during a transfer to node {self.transfer.to}"
        if self._timeouts.disk_hangs:
            return f"{reason}, while this node's disk hangs"
        if now - self._heartbeat_at >= self._config.election_timeout_s / 2:
            return f"{reason}, after this process was busy or paused for {now - self._heartbeat_at:.1f} s"
        if stalled_s := self.stalled_s(now):
            return f"{reason}, after {stalled_s:.1f} s without a commit"
        return f"{reason}, after slow commits" if now < self._slow_until else reason

    @property
    def must_learn(self) -> bool:
        return self._learner.chosen < self._phase1.chosen_max

    @property
    def is_removed(self) -> bool:
        """True if this node is not a voter for the next slot and has nothing in flight."""
        chosen = self._learner.chosen
        return not self._in_flight and self._config.node not in self._memberships.at(chosen + 1).voter_ids

    def stored_since(self, slot: int) -> set[NodeId]:
        oldest = self._learner.chosen - self._config.accept_ahead_slots_max  # laggards ignore new slots
        return {
            node
            for node, peer in self._peers.items()
            if peer.accepted >= slot and (peer.chosen >= oldest or node == self._config.node)
        }

    def progress(self) -> dict[NodeId, PeerProgress]:
        me = self._config.node
        return {
            node: PeerProgress(
                peer.chosen,
                peer.last_heard,
                peer.full,
                peer.compact_to,
                peer.overfull,
                peer.rests,
                peer.for_room,
                peer.disk_hangs,
                peer.disk_is_behind,
            )
            for node, peer in sorted(self._peers.items())
            if node != me
        }

    # -- time --------------------------------------------------------------------------

    def tick(self, now: float, reached: tuple[Reached, ...] = ()) -> None:
        """Send the heartbeat and retransmissions that are due. ``reached``: the members' fsync counts."""
        self._now = now
        if now >= self._heartbeat_at:
            self._heartbeat_at = now + self._config.heartbeat_interval_s
            self._check_speed(now)
            self.invites_replacement = self.should_be_replaced(now)
            self._heartbeat(self.reads.probe, reached)
        if self.transfer is not None:
            if now >= self.transfer.fails_at:
                self.transfer = None
            else:
                self._send_take_over()
        self._request_missing_promises()
        self._retry_accepts()

    def _heartbeat(self, probe: int, reached: tuple[Reached, ...] = ()) -> None:
        """Broadcast a heartbeat with the chosen prefix. Replies echo ``probe``; 0 requests no reply."""
        self._announced_chosen = chosen = self._learner.chosen
        self._outbox.send_all(self._memberships.nodes_since(chosen + 1), self._heartbeat_for(probe, reached))

    def _heartbeat_for(self, probe: int, reached: tuple[Reached, ...] = ()) -> Heartbeat:
        return Heartbeat(
            self.ballot,
            self._learner.chosen,
            probe,
            reached,
            self.excused,
            self.snapshot_bytes,
            stalled=self.invites_replacement,
        )

    def notify(self, nodes: Iterable[NodeId]) -> None:
        """Tell ``nodes`` alone of the slots that were chosen since the last broadcast, if there are any."""
        if self._learner.chosen > self._announced_chosen:
            self._outbox.send_all(nodes, self._heartbeat_for(0))

    def _retry_accepts(self) -> None:
        """Resend overdue Accepts that lack a quorum to the peers that have not voted, up to a byte budget."""
        chosen = self._learner.chosen
        oldest = self._in_flight.get(Slot(chosen + 1))
        if oldest is not None and self._is_overdue(oldest):
            self._lost_before = self._now
        elif oldest is None or oldest.sent_at >= self._lost_before:
            return
        overdue = self._lost_before - self._config.retry_interval_s / 2
        budget = self._config.message_bytes_max
        for slot in range(chosen + 1, self.next_slot):
            proposal = self._in_flight[Slot(slot)]
            if proposal.sent_at > overdue or len(proposal.acks) >= proposal.membership.quorum:
                continue
            size = len(proposal.record.value)
            if size > budget and budget < self._config.message_bytes_max:
                break  # the first Accept is always sent, whatever its size
            budget -= size
            proposal.sent_at, proposal.repeats = self._now, proposal.repeats + 1
            lacking = [node for node in self._peers_of(proposal.membership) if node not in proposal.acks]
            self._outbox.send_all(lacking, self._accept_for(proposal.record))

    def _is_overdue(self, oldest: _Proposal) -> bool:
        """Return whether to resend an Accept. Each commit restarts its timeout, as it may just be queued."""
        wait_s = self._timeouts.repeat_s(
            oldest.repeats, len(oldest.record.value) * len(self._peer_nodes), syncs=2
        )
        return self._now >= max(oldest.sent_at, self._progress_at) + wait_s

    @property
    def owes_notice(self) -> bool:
        """True if peers have not been told of the last chosen slots, and no proposal is in flight."""
        return self._learner.chosen > self._announced_chosen and not self._in_flight

    def flush(self, *, sends_notice: bool = True) -> None:
        """Broadcast one heartbeat to confirm the read index of all newly arrived reads. If there are none,
        and ``sends_notice``, announce newly chosen slots. Called before the effects are drained."""
        if self.reads.waiting and self.is_recovered:
            # The read index is the chosen prefix now. The new probe is sent after all these reads arrived.
            chosen = self._learner.chosen
            voters = self._memberships.at(chosen + 1).voter_ids
            self._heartbeat(self.reads.start_round(chosen, voters))
            self._confirm_reads()
        elif sends_notice and self.owes_notice:
            self._heartbeat(0)

    def next_deadline(self) -> float:
        """Return the time of the next heartbeat or transfer timeout. Retries and check-quorum run then."""
        return (
            self._heartbeat_at if self.transfer is None else min(self._heartbeat_at, self.transfer.fails_at)
        )

    # -- transfer ------------------------------------------------------------------------

    @property
    def transfer_timeout_s(self) -> float:
        timeout_s = self._config.election_timeout_s
        draining_s = min(2 * self._commit_s, STALL_TIMEOUTS * timeout_s)
        return draining_s + self._timeouts.step_s(timeout_s, self._in_flight_bytes)

    def start_transfer(self, to: NodeId, now: float) -> None:
        """Start to transfer leadership. Raises ``ValueError`` with the reason if ``to`` cannot take over."""
        membership = self._memberships.at(self._learner.chosen + 1)
        peer = self._peers.get(to)
        if to == self._config.node:
            raise ValueError(f"node {to} is the leader already")
        if to not in membership.voter_ids:
            raise ValueError(f"node {to} is not a voter")
        if self.transfer is not None and self.transfer.to != to:
            raise ValueError(f"a transfer to node {self.transfer.to} is under way")
        if peer is None or now - peer.last_heard >= self._config.election_timeout_s:
            raise ValueError(f"node {to} has not responded within {self._config.election_timeout_s:g} s")
        if peer.rests:
            raise ValueError(f"the disk of node {to} is full")
        if peer.disk_hangs:
            raise ValueError(f"the disk of node {to} hangs")
        lag = self._learner.chosen - peer.chosen
        if lag > self._config.accept_ahead_slots_max:
            raise ValueError(f"node {to} is {lag} slots behind")
        if self.transfer is None:
            self.transfer = _Transfer(to, now + self.transfer_timeout_s, now)
        self._now = now
        self._heartbeat(self.reads.probe)  # the reply reports the target's current chosen prefix
        self._send_take_over()

    def _send_take_over(self) -> None:
        """Send TakeOver once nothing is in flight and the target has the whole chosen prefix."""
        transfer = self.transfer
        assert transfer is not None
        if self._in_flight or not self.is_recovered:
            return
        chosen = self._learner.chosen
        if self._peers[transfer.to].chosen < chosen:
            if self._announced_chosen < chosen:
                self._heartbeat(self.reads.probe)
        elif self._now >= transfer.retry_at:
            transfer.retry_at = self._now + self._config.retry_interval_s
            self._outbox.send(transfer.to, TakeOver(self.ballot, chosen))
