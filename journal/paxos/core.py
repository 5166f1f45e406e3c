"""One Multi-Paxos node, as a deterministic function of messages and time. PURE.

The core has no clock, no I/O, and no randomness except the ``rng`` passed in. Its caller (the *shell*)
executes the ``Effects`` that ``drain`` returns, and gives it all its inputs through these methods:

* Events: ``step`` (a peer's message), ``tick`` (time), ``hung_up``, ``install`` (a snapshot).
* Requests: ``propose``, ``read``, ``transfer``, ``notify``, ``excuse``, ``abstain``, ``distrust``,
  ``stand_aside``.
* Measurements: ``note_applied``, ``note_disk_state``, ``note_positions``, ``note_disk``,
  ``note_round_trips``.

It dispatches messages, by ballot and role, to ``Acceptor``, ``PreVoteRound``, ``Phase1``, ``Leadership``
(phase 2), ``Learner`` (the chosen prefix, and catch-up from peers), ``LeaderReads`` and ``FollowerReads``.

**Durability.** ``Acceptor.promise`` and ``Acceptor.accept`` queue disk writes. The Promise (``on_prepare``)
and Accepted (``on_accept``) responses go through ``Outbox.send_durable``, and the shell sends those only
after it has fsynced the writes (``effects.py``). A node's votes for itself take the same path.

**Linearizable reads** use a read index, not clocks. The leader notes its chosen prefix and confirms its
ballot with a quorum of heartbeat replies; the read is served once that prefix is applied (``reads.py``).

**Ballots.** A leader's or candidate's ballot is always its promised ballot, so promising a higher one *is*
stepping down (``_promise``). Messages of stale ballots are nacked or dropped, so delayed, duplicated and
reordered messages are harmless. A ballot is never used twice: a candidate picks one above its promise, its
own promise is durable before its Prepare is sent, and all its other messages at that ballot follow from
responses to the Prepare. After a crash it reads the promise from disk and picks a higher ballot.
"""

import random
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from math import inf
from typing import Any

from journal.errors import ProtocolViolation
from journal.paxos.acceptor import Acceptor
from journal.paxos.commit_watch import CommitWatch
from journal.paxos.config import (
    FAR_BYTES_MAX,
    FAR_SLOTS_MAX,
    DiskState,
    PaxosConfig,
    PeerProgress,
    Recovered,
    Role,
)
from journal.paxos.effects import Effects
from journal.paxos.election import ElectionTimer, Phase1, PreVoteRound
from journal.paxos.leader import Leadership
from journal.paxos.learner import Learner
from journal.paxos.membership import Membership, membership_of
from journal.paxos.membership_history import MembershipHistory
from journal.paxos.messages import (
    Accept,
    Accepted,
    AcceptedValue,
    Envelope,
    Heartbeat,
    HeartbeatReply,
    Learn,
    Learned,
    Nack,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    Reached,
    ReadIndex,
    ReadIndexReply,
    TakeOver,
    message_bytes,
)
from journal.paxos.outbox import Outbox
from journal.paxos.quorum import is_quorum
from journal.paxos.reads import FollowerReads
from journal.paxos.timeouts import BULK_BYTES, DiskTimes, Timeouts
from journal.types import Ballot, NodeId, Slot


class Paxos:
    """One Multi-Paxos node. Not thread-safe. All times are seconds on one monotonic clock."""

    def __init__(
        self,
        config: PaxosConfig,
        recovered: Recovered,
        *,
        rng: random.Random,
        now: float,
        check_value: Callable[[bytes], object] = membership_of,
    ) -> None:
        """Start as a follower. Raises ``ValueError`` if ``config`` or ``recovered`` is invalid.

        ``rng`` draws election timeouts and ReadIndex ids. ``check_value`` raises ``ProtocolViolation`` for a
        value that must not be accepted, in any message. It must at least validate membership entries.
        """
        config.validate()
        self.config = config
        self._node = config.node
        self._now = now
        self._outbox = Outbox(config.node)
        self._timeouts = Timeouts(config)
        self._memberships = MembershipHistory(recovered.memberships, recovered.relocation)
        accepted = [record for record in recovered.accepted if record.slot > recovered.applied]
        lost = [damaged for damaged in recovered.lost if damaged.slot > recovered.applied]
        self._acceptor = Acceptor(recovered.promised, accepted, self._outbox, lost)
        self._learner = Learner(
            config, recovered.applied, self._acceptor, self._memberships, self._outbox, self._timeouts, now
        )
        self._acceptor.check_value = check_value
        self._election_timer = ElectionTimer(config.election_timeout_s, self._timeouts, rng, now)
        self._commit_watch = CommitWatch(self._timeouts)
        self._reads = FollowerReads(
            self._outbox, rng, now, timeout_s=config.election_timeout_s, retry_s=config.retry_interval_s
        )
        self.leader: NodeId | None = None
        """The leader of the promised ballot (possibly this node), or None without recent contact."""
        self._seen = Ballot.ZERO
        """The highest ballot that peers have reported. This node's next ballot will be higher."""
        self._pre_vote: PreVoteRound | None = None
        self._phase1: Phase1 | None = None
        self._lead: Leadership | None = None
        self.step_down_reason = ""
        self._prepared = (Ballot.ZERO, Slot(0))
        """(ballot, first slot) of the highest Prepare answered so far. One at or below it is a resend."""
        self.disk_state = DiskState()
        self._abstains = self._stands_aside = self._is_backlogged = False
        self._durable: Slot | None = None
        """The chosen prefix that this node would recover after a restart. None: the same as ``chosen``."""
        self._positions: Mapping[NodeId, Reached] = {}
        self.excused_at = now
        """When a heartbeat last allowed this node to stop storing entries if its disk is full. It starts as
        ``now``, so that a restarted node does not fill its disk before it hears from a leader."""
        self.leader_snapshot_bytes = 0
        """The approximate size of a snapshot, as reported in the heartbeat of ``excused_at``."""
        self._checked = (recovered.promised, recovered.applied)
        """(promised ballot, chosen prefix) at the last ``check_invariants``. Neither may decrease."""
        self._handlers: dict[type, Callable[[NodeId, Any], None]] = {
            PreVote: self.on_pre_vote,
            PreVoteReply: self.on_pre_vote_reply,
            Prepare: self.on_prepare,
            Promise: self.on_promise,
            Nack: self.on_nack,
            Accept: self.on_accept,
            Accepted: self.on_accepted,
            Heartbeat: self.on_heartbeat,
            HeartbeatReply: self.on_heartbeat_reply,
            Learn: self.on_learn,
            Learned: self.on_learned,
            ReadIndex: self.on_read_index,
            ReadIndexReply: self.on_read_index_reply,
            TakeOver: self.on_take_over,
        }
        if self._is_only_voter:
            self._election_timer.drawn_timeout_s = 0.0  # the only voter elects itself on the first tick

    # -- status, read by the shell ------------------------------------------------------

    @property
    def role(self) -> Role:
        if self._lead is not None:
            return Role.LEADER
        return Role.FOLLOWER if self._phase1 is None else Role.CANDIDATE

    @property
    def ballot(self) -> Ballot:
        """The promised ballot. On a leader or candidate, this is its own ballot."""
        return self._acceptor.promised

    @property
    def chosen(self) -> Slot:
        """The end of the chosen prefix: every slot up to this one is known to be chosen."""
        return self._learner.chosen

    @property
    def chosen_for_good(self) -> Slot:
        """The chosen prefix to report to the leader: ``chosen``, but held back before the first slot of a new
        membership until this node has durably applied all earlier slots. Until then removed voters are still
        needed: if all other nodes restarted, choosing those slots again would take the old membership."""
        first, _newest = self.newest_membership
        if self._durable is None or self._durable >= first - 1:
            return self.chosen
        return min(self.chosen, Slot(first - 2))

    @property
    def known_chosen(self) -> Slot:
        """The longest chosen prefix that this node has, or that any peer has reported."""
        return max([self.chosen, self._learner.announced, *self._learner.known.values()])

    @property
    def can_propose(self) -> bool:
        return self._lead is not None and self._lead.can_propose

    @property
    def is_recovered(self) -> bool:
        """True if this node leads and every slot that an earlier leader may have used is chosen."""
        return self._lead is not None and self._lead.is_recovered

    @property
    def slots_in_flight(self) -> int:
        return 0 if self._lead is None else self._lead.slots_in_flight

    @property
    def owes_notice(self) -> bool:
        """True if this leader would send a *commit notice*: a heartbeat that only announces chosen slots."""
        return self._lead is not None and self._lead.owes_notice

    @property
    def has_full_disk(self) -> bool:
        """True if this node's disk is full, or it leads and a peer has reported that."""
        return self.disk_state.full or (self._lead is not None and self._lead.has_full_peer)

    @property
    def waits_for(self) -> Slot | None:
        """The slot, if any, that this leader cannot propose until it finds an uncorrupted copy of it."""
        return None if self._lead is None else self._lead.waits_for

    @property
    def stalled_s(self) -> float:
        """Seconds for which this leader has been unable to commit; 0 if it is not stalled or not leading."""
        return 0.0 if self._lead is None else self._lead.stalled_s(self._now)

    @property
    def disk_hangs(self) -> bool:
        return self._timeouts.disk_hangs

    @property
    def transfer_timeout_s(self) -> float:
        """The longest that proposals would pause for a leadership transfer started now."""
        return self.config.election_timeout_s if self._lead is None else self._lead.transfer_timeout_s

    @property
    def sync_s(self) -> float:
        return self._timeouts.sync_s

    def sending_s(self, size_bytes: int) -> float:
        """Return the time to allow for sending ``size_bytes`` to a peer."""
        return self._timeouts.transfer_s(size_bytes)

    def stored_since(self, slot: int) -> set[NodeId]:
        """Return the members that accepted ``slot`` or a later one from this leader, and do not lag far."""
        return set() if self._lead is None else self._lead.stored_since(slot)

    def held(self, slot: Slot) -> AcceptedValue | None:
        """Return this node's accepted value for a slot above the chosen prefix, if any."""
        return self._acceptor.log.get(slot)

    @property
    def lost(self) -> tuple[Slot, ...]:
        """The slots above the chosen prefix whose accepted value is corrupt on this node's disk."""
        return tuple(sorted(self._acceptor.lost))

    @property
    def membership(self) -> Membership:
        """The membership that governs the next slot to be chosen."""
        return self._memberships.at(self._learner.chosen + 1)

    @property
    def newest_membership(self) -> tuple[Slot, Membership]:
        """The most recently chosen membership, as (first slot it governs, membership). It may be pending."""
        return self._memberships.newest

    @property
    def is_relocated(self) -> bool:
        """True while peer addresses that an operator set on this node override those in the journal."""
        return self._memberships.relocation is not None

    @property
    def endpoints(self) -> dict[NodeId, str]:
        """The address of every member of the current and all pending memberships."""
        endpoints: dict[NodeId, str] = {}
        for membership in self._memberships.since(self._learner.chosen + 1):
            endpoints.update(membership.endpoints())
        return endpoints

    @property
    def awaits_answers(self) -> bool:
        """True if a read, a transfer or a corrupt slot is waiting for heartbeat replies. Otherwise replies
        only show liveness, and the caller may defer them until the next tick."""
        lead = self._lead
        return lead is not None and (
            lead.reads.is_confirming or lead.transfer is not None or lead.waits_for is not None
        )

    @property
    def peers_progress(self) -> Mapping[NodeId, PeerProgress]:
        """Each peer's chosen prefix, last response and disk state. Empty unless this node leads."""
        return {} if self._lead is None else self._lead.progress()

    @property
    def peers_known(self) -> dict[NodeId, Slot]:
        """The chosen prefix that each peer last reported. Only a hint; available in every role."""
        known = dict(self._learner.known)
        for node, progress in self.peers_progress.items():
            known[node] = max(known.get(node, Slot(0)), progress.chosen)
        return known

    # -- inputs and output --------------------------------------------------------------

    def step(self, envelope: Envelope, now: float) -> None:
        """Process one message. Raises ``ProtocolViolation``, without acting on the message, if no correct
        node could have sent it. Process all received messages before calling ``tick``."""
        sender, to, message = envelope
        if to != self._node:
            raise ProtocolViolation(f"a message for node {to} came to node {self._node}")
        self._now = now
        handler = self._handlers.get(type(message))
        if handler is None:
            raise ProtocolViolation(f"unknown message {type(message).__name__}")
        handler(sender, message)

    def propose(self, value: bytes, now: float) -> Slot | None:
        """Propose ``value`` and return its slot. Return None if this node is not the leader, is still
        completing earlier leaders' slots, is transferring leadership, or has too much in flight.

        Raises ``ProtocolViolation`` if ``value`` is a malformed membership entry. A leader that steps down
        stops tracking its proposals; each may or may not be chosen later.
        """
        self._now = now
        if self._lead is None:
            return None
        membership_of(value)
        return self._lead.propose(value, now)

    def read(self, read: int, now: float) -> None:
        """Start a linearizable read with the id ``read``. Its read index is returned in ``Effects.reads``."""
        self._now = now
        if self._lead is not None:
            self._lead.reads.add(self._node, read)
        else:
            self._reads.add(read)

    def transfer(self, to: NodeId, now: float) -> None:
        """Transfer leadership to ``to``. Proposals pause until it leads, or for ``transfer_timeout_s``.
        Raises ``ValueError`` with the reason if the transfer is not possible."""
        self._now = now
        if self._lead is None:
            raise ValueError(f"node {self._node} is not the leader")
        self._lead.start_transfer(to, now)

    def notify(self, nodes: Iterable[NodeId]) -> None:
        """If leading, send ``nodes`` a commit notice now, unless all peers have been told what is chosen."""
        if self._lead is not None:
            self._lead.notify(nodes)

    def abstain(self, abstains: bool) -> None:
        """Set whether this node only votes and never campaigns, as while it awaits or installs a snapshot."""
        self._abstains = abstains

    def distrust(self, node: NodeId, now: float) -> None:
        """Forget what ``node`` has reported as chosen, and stop waiting for it: it has another history."""
        self._learner.known.pop(node, None)
        if self.ballot.node == node:
            self._learner.announced = Slot(0)
        self.hung_up(node, now)

    def stand_aside(self, stands_aside: bool, *, resigns: bool, now: float) -> None:
        """Set whether this node never campaigns, because its history is disputed. With ``resigns``, it also
        stops leading."""
        self._now, self._stands_aside = now, stands_aside
        if resigns and self.role is not Role.FOLLOWER:
            self._step_down("no majority agrees with its history")

    def note_applied(self, durable: Slot, *, is_backlogged: bool) -> None:
        """Record the state machine's progress. ``durable`` is the chosen prefix that this node would recover
        after a restart. ``is_backlogged`` pauses Learn requests while many chosen entries await the fold."""
        self._durable, self._is_backlogged = durable, is_backlogged

    def note_disk_state(self, state: DiskState) -> None:
        self.disk_state = state

    def note_positions(self, positions: Mapping[NodeId, Reached]) -> None:
        """Set the mapping, which the node keeps updating, of how many batches each member has fsynced.
        Heartbeats spread these counts, to detect a node that was restored from an old copy of its disk."""
        self._positions = positions

    def note_disk(self, disk: DiskTimes) -> None:
        """Record this node's disk latencies. Call before ``tick``."""
        self._timeouts.disk = disk

    def note_round_trips(self, round_trips_s: Mapping[NodeId, float]) -> None:
        voters = self.membership.voter_ids
        times = sorted(time_s for node, time_s in round_trips_s.items() if node in voters)
        to_leader_s = round_trips_s.get(self.leader, 0.0) if self.leader else 0.0
        self._timeouts.round_trip_s = max([to_leader_s, *times[: len(voters) // 2]])

    def excuse(self, nodes: tuple[NodeId, ...], snapshot_bytes: int) -> None:
        """If leading, tell ``nodes`` in each heartbeat that they may stop storing entries: their disks are
        full, and a quorum does not need them. ``snapshot_bytes`` lets them judge whether a snapshot fits."""
        if self._lead is not None:
            self._lead.excused, self._lead.snapshot_bytes = nodes, snapshot_bytes if nodes else 0

    def install(
        self, chosen: Slot, ballot: Ballot, memberships: Iterable[tuple[Slot, Membership]], now: float
    ) -> None:
        """Advance the chosen prefix to ``chosen``, because this node has received a snapshot up to that slot.

        ``ballot`` is the sender's promise, so it is at or above every ballot at which those slots were
        chosen. ``memberships`` lists (first slot, membership) for the slots from ``chosen`` + 1 on, oldest
        first. Does nothing if that prefix is already known.

        This is safe because:

        * The slots are chosen: the sender has folded them, and only chosen entries are folded.
        * Their accepted values may be dropped, as they always are for the chosen prefix (``Learner.choose``).
          A Promise reports the acceptor's ``chosen``, and a new leader learns those slots instead of
          proposing for them (``Leadership._may_propose``).
        * An Accept for such a slot may be acknowledged without comparing values (``on_accept``): its ballot
          is at or above the promise, and so at or above the ballot at which the value was chosen. That is why
          ``ballot`` is promised here, just as ``on_learned`` promises the ballots of learned values.
        * The promise is never lowered, and values accepted above ``chosen`` are kept.
        * A leader or candidate steps down, which is always safe. Its phase 1 started at the old prefix.

        The on-disk marker for finishing the installation after a crash need not be durable before this call:
        reporting these slots as chosen states a fact about them, and is not a promise by this node.
        """
        self._now = now
        if chosen <= self.chosen:
            return
        if ballot > self._acceptor.promised:
            self._promise(ballot)
        elif self.role is not Role.FOLLOWER:
            self._step_down("it installs a snapshot")
        self._learner.install(chosen, memberships)
        self._learner.match()
        self._request_missing()

    def tick(self, now: float) -> None:
        """Fire the timers that are due. Call at least every half ``heartbeat_interval_s``."""
        self._now = now
        if self._lead is not None:
            self._tick_leader(self._lead, now)
        elif now >= self._election_timer.ends_at:
            self._on_election_timeout()
        elif self._phase1 is not None:
            self._send_prepares(self._phase1)
        elif now >= self._election_timer.challenge_at:
            self._challenge()
        elif self._pre_vote is not None and now >= self._pre_vote.retry_at:
            self._send_pre_votes(self._pre_vote)
        self._request_missing()
        self._reads.tick(self.leader, now)
        self.check_invariants()

    def next_deadline(self) -> float:
        """Return the time at which ``tick`` next has work to do, unless a message arrives first."""
        if self._lead is not None:
            return min(self._lead.next_deadline(), self._reads.next_deadline())
        deadlines = [
            self._election_timer.ends_at,
            self._election_timer.challenge_at,
            self._reads.next_deadline(),
        ]
        if self._phase1 is not None:
            deadlines.append(self._phase1.retry_at)
        if self._pre_vote is not None:
            deadlines.append(self._pre_vote.retry_at)
        if (self.leader is None or self._learner.is_behind) and not self.disk_state.rests:
            deadlines.append(self._learner.retry_at)
        return min(deadlines)

    def drain(self, *, sends_notice: bool = True) -> Effects:
        """Return the effects since the last drain. Execute them in the order given in ``effects.py``.
        Without ``sends_notice``, news of chosen slots waits for the next Accept or heartbeat."""
        if self._lead is not None:
            self._lead.flush(sends_notice=sends_notice)
        else:
            self._reads.flush(self.leader, self._now)
        effects = self._outbox.take()
        if effects.chosen:
            self._timeouts.ballots_without_progress = 0
        return effects

    def check_invariants(self) -> None:
        """Assert the rules that hold between any two inputs. Each tick calls this; it takes constant time."""
        promised, chosen = self._acceptor.promised, self._learner.chosen
        assert promised >= self._checked[0], "the promise was lowered"
        assert chosen >= self._checked[1], "the chosen prefix has shrunk"
        self._checked = promised, chosen
        phases = [phase for phase in (self._pre_vote, self._phase1, self._lead) if phase is not None]
        assert len(phases) <= 1, "pre-vote, phase 1 and phase 2 exclude each other"
        if (own := self._lead or self._phase1) is not None:
            assert own.ballot == promised, "a proposer's ballot is its promise"
        assert self.leader in (None, promised.node), "only the owner of the promised ballot is followed"
        assert (self.leader == self._node) == (self._lead is not None), "a node leads only in phase 2"
        assert chosen not in self._acceptor.log, "a chosen value has left the acceptor"
        following = self._acceptor.log.get(Slot(chosen + 1))
        assert following is None or following.ballot <= promised, "accepting a ballot implies promising it"

    # -- roles --------------------------------------------------------------------------

    @property
    def _is_voter(self) -> bool:
        return self._node in self.membership.voter_ids

    @property
    def _is_only_voter(self) -> bool:
        return self.membership.voter_ids == {self._node}

    @property
    def _can_campaign(self) -> bool:
        has_bad_disk = self.disk_state.rests or self._timeouts.disk_hangs
        return self._is_voter and not (self._abstains or self._stands_aside or has_bad_disk)

    @property
    def _is_healthy(self) -> bool:
        """True if this node is caught up and its disk works, so that it could help a new leader commit."""
        if self.known_chosen > self.chosen + self.config.accept_ahead_slots_max:
            return False
        disk = self.disk_state
        return not (disk.full or disk.rests) and self._timeouts.is_disk_healthy(self._now)

    def _promise(self, ballot: Ballot) -> None:
        """Promise ``ballot``, ending any leadership or candidacy at a lower one."""
        self._acceptor.promise(ballot)
        self._learner.on_new_promise()
        self._commit_watch.end_term(self._now, was_stalled=self._election_timer.challenge_at < inf)
        self._timeouts.ballots_without_progress += 1
        self._step_down(f"node {ballot.node} has the higher ballot {ballot}")

    def _step_down(self, reason: str) -> None:
        lead, self._lead = self._lead, None
        if lead is not None:
            lead.reads.fail_all()
            self.step_down_reason = lead.explain(reason, self._now)
        self._phase1 = None
        self._pre_vote = None
        self.leader = None
        self._election_timer.challenge_at = inf
        self._election_timer.draw()
        self._election_timer.restart(self._now)

    def _follow(self, leader: NodeId) -> None:
        """Reset the election timer: ``leader`` has sent an Accept or Heartbeat at the promised ballot."""
        assert self._lead is None
        if self.leader != leader:
            self.leader = leader
            self._learner.prefer(leader)
            self._election_timer.draw()
            self._reads.leader_changed(self._now)
        if self._election_timer.challenge_at == inf:
            self._pre_vote = None
        self._election_timer.restart(self._now)

    def _tick_leader(self, lead: Leadership, now: float) -> None:
        if lead.is_removed:
            self._step_down("it is no longer a voter")
        elif not lead.has_quorum_contact(now):
            self._step_down(f"no majority has responded for {lead.quorum_timeout_s:.1f} s")
            self._election_timer.delay_next_election()
        elif lead.is_stuck(now):
            self._step_down(f"no peer sends the chosen slot {self.chosen + 1}")
            self._start_pre_vote()
        else:
            lead.is_full = self.disk_state.full
            lead.tick(now, tuple(self._positions.values()))

    def hung_up(self, node: NodeId, now: float) -> None:
        """Note that the connection from ``node`` has closed, as it does when its process dies. If ``node`` is
        the leader or candidate, this node requests and grants pre-votes sooner. That affects only timing:
        voters that are still in contact with the leader refuse them as usual."""
        if node in (self.leader, self._election_timer.candidate) and self._lead is None:
            self._election_timer.hung_up(now, self.config.hang_up_grace_s)

    # -- pre-vote -----------------------------------------------------------------------

    def _on_election_timeout(self) -> None:
        """Handle an election timeout: there was no leader contact, or this node's own phase 1 is overdue."""
        if self._phase1 is not None and self._election_timer.candidate == self._node:
            self._election_timer.extend_overdue_phase1(self._now)
            return
        self._step_down("")
        if self._can_campaign:
            self._start_pre_vote()

    def _challenge(self) -> None:
        """Request pre-votes to replace a leader that reports it cannot commit, but keep following it."""
        self._election_timer.plan_challenge(self._now)
        self._pre_vote = None
        if self._can_campaign and self._is_healthy:
            self._start_pre_vote()

    def _start_pre_vote(self) -> None:
        assert self._lead is None and self._phase1 is None
        ballot = max(self._acceptor.promised, self._seen).next_for(self._node)
        self._pre_vote = PreVoteRound(ballot, self._node, self._now)
        self._send_pre_votes(self._pre_vote)
        self._count_pre_votes()

    def _send_pre_votes(self, pre_vote: PreVoteRound) -> None:
        pre_vote.retry_at = self._now + self.config.retry_interval_s
        voters = sorted(self.membership.voter_ids - pre_vote.granted)
        self._outbox.send_all(voters, PreVote(pre_vote.ballot, self._learner.chosen))

    def _count_pre_votes(self) -> None:
        assert self._pre_vote is not None
        if is_quorum(self._pre_vote.granted, self.membership.voter_ids):
            self._start_phase1()

    def on_pre_vote(self, sender: NodeId, message: PreVote) -> None:
        self._learner.heard(sender, message.chosen)
        granted = self._grants_pre_vote(sender, message.chosen)
        reply = PreVoteReply(message.ballot, granted, max(self._acceptor.promised, self._seen), self.chosen)
        self._outbox.send(sender, reply)

    def _grants_pre_vote(self, asker: NodeId, chosen: Slot) -> bool:
        """Return whether to grant a pre-vote to ``asker``, whose chosen prefix ends at ``chosen``.

        Refuse if this node has a live leader other than ``asker`` (which may request pre-votes after a Nack),
        unless that leader commits slowly or not at all and this node is healthy. Also refuse during another
        election, if the local disk hangs, or if ``asker`` lags by over ``window_slots_max``. A leader grants
        only to a transfer's target. The requested ballot is irrelevant: the reply names the one to exceed."""
        if self._lead is not None:
            return self._lead.transfer is not None and self._lead.transfer.to == asker
        timer = self._election_timer
        if self._timeouts.disk_hangs or timer.must_wait(asker, self._now):
            return False
        has_live_leader = (
            self.leader not in (None, asker) and self._now - timer.since < self.config.election_timeout_s
        )
        is_replaceable = timer.challenge_at < inf or self._commit_watch.is_slow(self._now)
        if has_live_leader and not (is_replaceable and self._is_healthy):
            return False
        return chosen + self.config.window_slots_max >= self.chosen

    def on_pre_vote_reply(self, sender: NodeId, message: PreVoteReply) -> None:
        self._learner.heard(sender, message.chosen)
        self._seen = max(self._seen, message.promised)
        pre_vote = self._pre_vote
        if pre_vote is None or message.ballot != pre_vote.ballot:
            return
        if message.granted:
            pre_vote.granted.add(sender)
            self._count_pre_votes()
        else:
            self._request_missing()  # the refusal may mean that this node must catch up first

    # -- phase 1 ------------------------------------------------------------------------

    def _start_phase1(self) -> None:
        """Become a candidate: start phase 1 with a ballot above every ballot seen so far."""
        ballot = max(self._acceptor.promised, self._seen).next_for(self._node)
        self._promise(ballot)
        self._phase1 = Phase1(ballot, Slot(self.chosen + 1), self._timeouts)
        # The candidate's own promise is sent to itself, so that it too counts only once it is durable.
        self._phase1.page_bytes = self._send_promise(self._node, self._phase1.first)
        self._election_timer.await_election(self._node, self._phase1.page_bytes, self._now)
        self._send_prepares(self._phase1)
        assert self.role is Role.CANDIDATE

    def _send_prepares(self, phase1: Phase1) -> None:
        """Send Prepare (phase 1a) to voters whose promise is incomplete, once the candidate's own promise is
        durable. Otherwise it could crash, forget the ballot, and reuse it with a different value."""
        voters = [node for node in self._memberships.voters_since(self.chosen + 1) if node != self._node]
        for voter, prepare in phase1.due_prepares(voters, self._now):
            self._outbox.send_durable(voter, prepare)

    def on_prepare(self, sender: NodeId, message: Prepare) -> None:
        """Phase 1b: promise the ballot, and report the accepted values once the promise is durable."""
        self._check_ballot(sender, message.ballot)
        if self._is_stale(sender, message.ballot):
            return
        if message.ballot > self._acceptor.promised:
            self._promise(message.ballot)
        page_bytes = self._send_promise(sender, message.first)
        # A retransmission does not reset the election timer: that candidate may be unable to receive replies.
        if self.leader is None and (message.ballot, message.first) > self._prepared:
            self._prepared, self._pre_vote = (message.ballot, message.first), None
            self._election_timer.await_election(sender, page_bytes, self._now)

    def _send_promise(self, to: NodeId, first: Slot) -> int:
        """Send the Promise once all pending writes are fsynced, and return the size of its first page.
        A peer gets a long Promise one page per request, so that it sets the pace."""
        pages = self._acceptor.promises(first, self.chosen, self.config.message_bytes_max)
        if to != self._node and len(pages) > 2:  # the last page is always empty
            pages = [replace(pages[0], more=True)]
        for page in pages:
            self._outbox.send_durable(to, page)
        return message_bytes(pages[0])

    def on_promise(self, sender: NodeId, message: Promise) -> None:
        if message.ballot != self._acceptor.promised:
            return
        if message.accepted:  # never re-propose an invalid value, on which the old leader may have stalled
            self._acceptor.check_value(message.accepted[0].value)
        if self._lead is not None:
            self._learner.heard(sender, message.chosen)
            self._lead.on_promise(sender, message, self._now)
        elif self._phase1 is not None:
            self._learner.heard(sender, message.chosen)
            if self._phase1.take_page(sender, message, self._now):
                self._election_timer.await_election(self._node, self._phase1.page_bytes, self._now)
                self._send_prepares(self._phase1)
            if self._phase1.is_quorum(self.membership):
                self._become_leader(self._phase1)

    def _become_leader(self, phase1: Phase1) -> None:
        assert phase1.ballot == self._acceptor.promised
        self._phase1 = None
        self.leader = self._node
        self._lead = Leadership(
            self.config,
            phase1,
            self._acceptor,
            self._learner,
            self._memberships,
            self._outbox,
            self._timeouts,
            self._now,
        )
        for read in self._reads.take_all():
            self._lead.reads.add(self._node, read)
        self._request_missing()

    def on_nack(self, sender: NodeId, message: Nack) -> None:
        self._seen = max(self._seen, message.promised)
        if self.role is Role.FOLLOWER or message.ballot != self._acceptor.promised:
            return
        if message.promised <= message.ballot:
            raise ProtocolViolation(f"nack of {message.ballot} for a lower promise {message.promised}")
        # Either the cluster has a newer leader, or a single node has promised a stray candidate. A pre-vote
        # distinguishes the two: a quorum refuses it in the first case and grants it in the second, and then
        # this node leads again with a ballot high enough for the node that sent the Nack.
        lead = self._lead
        may_stay = lead is not None and lead.transfer is None and not lead.invites_replacement
        self._step_down(f"node {sender} has promised the higher ballot {message.promised}")
        if may_stay and self._is_voter:
            self._start_pre_vote()

    # -- phase 2 ------------------------------------------------------------------------

    def on_accept(self, sender: NodeId, message: Accept) -> None:
        """Phase 2b: accept the value unless a higher ballot is promised, and acknowledge it after fsync."""
        ballot, slot = message.ballot, message.slot
        self._check_ballot(sender, ballot)
        if self._is_stale(sender, ballot):
            return
        learner, acceptor = self._learner, self._acceptor
        record = AcceptedValue(slot, ballot, message.value)
        held = acceptor.check(record) if slot > learner.chosen else None
        if ballot > acceptor.promised:
            self._promise(ballot)
        self._follow(sender)
        if len(message.value) >= BULK_BYTES:
            self._election_timer.bulk_at = self._now
        if slot <= learner.chosen:
            # The slot was chosen at a ballot <= this one (by ``Learner``'s invariant, and because learned
            # ballots are promised), so this is the chosen value. It is already durable on a quorum.
            self._outbox.ack(ballot, slot)
        elif self._is_within_accept_limit(message):
            if held is None or held.ballot < ballot:
                acceptor.accept(record)  # queues the disk write
            self._outbox.ack(ballot, slot)  # sent only after that write is fsynced
        self._on_announced(sender, message.chosen)

    def _is_within_accept_limit(self, message: Accept) -> bool:
        """Return whether there is room to accept ``message``. Accepted values stay in memory until known to
        be chosen, so slots far above the chosen prefix are ignored. Slots that a new leader must complete
        before it serves reads and lease renewals (``Accept.inherited``) get a higher limit."""
        if self.disk_state.rests:
            return False
        slot_limit = self._learner.chosen + self.config.accept_ahead_slots_max
        if message.slot <= slot_limit or not message.inherited:
            return message.slot <= slot_limit
        sizes = {slot: len(record.value) for slot, record in self._acceptor.log.items() if slot > slot_limit}
        sizes[message.slot] = len(message.value)
        return len(sizes) <= FAR_SLOTS_MAX and sum(sizes.values()) <= FAR_BYTES_MAX

    def on_accepted(self, sender: NodeId, message: Accepted) -> None:
        if self._lead is not None and message.ballot == self._lead.ballot:
            self._lead.on_accepted(sender, message.slots, self._now)

    def on_heartbeat(self, sender: NodeId, message: Heartbeat) -> None:
        ballot = message.ballot
        self._check_ballot(sender, ballot)
        if self._is_stale(sender, ballot):
            return
        if ballot > self._acceptor.promised:
            self._promise(ballot)
        if message.overtook:
            self._election_timer.bulk_at = self._now
        if not message.stalled:
            self._election_timer.challenge_at = inf
        elif self._election_timer.challenge_at == inf:
            self._election_timer.plan_challenge(self._now)
        self._follow(sender)
        self._on_announced(sender, message.chosen, is_on_its_way=message.overtook)
        self._commit_watch.note(self.held(Slot(message.chosen + 1)), len(self.membership.nodes), self._now)
        if self._node in message.excused:
            self.excused_at, self.leader_snapshot_bytes = self._now, message.snapshot_bytes
        if message.probe:
            # The reply confirms "I have promised nothing above this ballot", as a read index requires.
            reached = [self._positions[node] for node in (self._node, sender) if node in self._positions]
            positions = tuple(reached) if message.reached else ()
            disk = self.disk_state
            reply = HeartbeatReply(
                ballot,
                message.probe,
                self.chosen_for_good,
                full=disk.full,
                reached=positions,
                compact_to=disk.compact_to,
                overfull=disk.overfull,
                rests=disk.rests,
                for_room=disk.for_room,
                disk_is_behind=disk.disk_is_behind,
                disk_hangs=self._timeouts.disk_hangs,
            )
            self._outbox.send(sender, reply)

    def on_heartbeat_reply(self, sender: NodeId, message: HeartbeatReply) -> None:
        if self._lead is not None and message.ballot == self._lead.ballot:
            self._lead.on_heartbeat_reply(sender, message, self._now)
            if self._lead.waits_for is not None:
                # Any node that knows the blocked slot is chosen can unblock it, even a non-voting learner.
                self._learner.heard(sender, message.chosen)
                self._request_missing()

    def _on_announced(self, leader: NodeId, chosen: Slot, *, is_on_its_way: bool = False) -> None:
        """Handle the current leader's announcement that every slot up to ``chosen`` is chosen."""
        learner = self._learner
        if chosen > learner.announced:
            learner.announced = chosen
        learner.match()
        if chosen > learner.chosen and not is_on_its_way:
            learner.heard(leader, chosen)
            self._request_missing()

    def _check_ballot(self, sender: NodeId, ballot: Ballot) -> None:
        if ballot.node != sender:
            raise ProtocolViolation(f"node {sender} sent ballot {ballot}, which is not its own")

    def _is_stale(self, sender: NodeId, ballot: Ballot) -> bool:
        """Return whether ``ballot`` is below the promise, and if so send ``sender`` a Nack."""
        promised = self._acceptor.promised
        if ballot >= promised:
            return False
        # A candidate withholds the Nack until its Prepares are sent. Deposing the leader earlier would let
        # other followers time out and start competing elections.
        if self._phase1 is None or self._node in self._phase1.complete:
            self._outbox.send(sender, Nack(ballot, promised))
        return True

    # -- learning -----------------------------------------------------------------------

    def _request_missing(self) -> None:
        """Send a Learn if this node lags or has no leader, unless it has no room for more entries."""
        if self._is_backlogged or self.disk_state.rests:
            return
        anybody = self.leader is None or (self._lead is not None and self._lead.must_learn)
        if anybody or self._learner.is_behind:
            peers = self._memberships.nodes_since(self.chosen + 1)
            self._learner.ask(self._now, peers, self.leader, anybody=anybody)

    def on_learn(self, sender: NodeId, message: Learn) -> None:
        if not 1 <= message.first <= message.last:
            raise ProtocolViolation(f"learn of slots {message.first} to {message.last}")
        if message.first <= self.chosen:
            self._outbox.send_entries(sender, message.first, min(message.last, self.chosen))
        else:
            self._outbox.send(sender, Learned(self.chosen, ()))

    def on_learned(self, sender: NodeId, message: Learned) -> None:
        for record in message.entries:
            self._acceptor.check_value(record.value)
        self._learner.heard(sender, message.chosen)
        if self.disk_state.rests:
            return
        before = self.chosen
        for record in message.entries:
            if record.slot <= self.chosen:
                continue
            if record.slot > self.chosen + 1:
                break
            if record.ballot > self._acceptor.promised:
                self._promise(record.ballot)  # accepting implies promising; a leader or candidate steps down
            if self._lead is not None and self._lead.is_proposed(record.slot):
                break  # a leader learns its own proposals only by counting votes: see ``learner.py``
            self._learner.learn(record)
        self._learner.match()
        progress = self.chosen > before
        if self._lead is not None and progress:
            self._lead.advance(self._now)
        self._learner.answered(sender, message_bytes(message), progress=progress, now=self._now)
        if progress:
            self._request_missing()

    # -- reads --------------------------------------------------------------------------

    def on_read_index(self, sender: NodeId, message: ReadIndex) -> None:
        if self._lead is not None:
            self._lead.reads.add(sender, message.read)
        else:
            self._outbox.send(sender, ReadIndexReply(message.read, None))

    def on_read_index_reply(self, sender: NodeId, message: ReadIndexReply) -> None:
        self._reads.on_reply(message.read, message.slot)

    # -- transfer -----------------------------------------------------------------------

    def on_take_over(self, sender: NodeId, message: TakeOver) -> None:
        """Take over leadership on request: start phase 1 without a pre-vote, which followers would refuse."""
        self._check_ballot(sender, message.ballot)
        if message.ballot != self._acceptor.promised or self.leader != sender or not self._is_voter:
            return  # from an earlier leader, or delayed
        if self.chosen < message.chosen:
            self._on_announced(sender, message.chosen)
        if self.chosen >= message.chosen and self._can_campaign:
            self._start_phase1()
