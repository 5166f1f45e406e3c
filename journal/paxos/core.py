"""The core: one node of Multi-Paxos, as a function of messages and time. PURE.

``step`` takes what a peer sent, ``tick`` takes the time, ``propose``, ``read`` and
``transfer`` take what the shell wants; ``drain`` returns what must now be done, under the
ordering contract of ``effects.py``. Nothing else comes in or goes out: no clock, no
randomness but the ``rng`` it is given, no I/O.

The parts, and what each is answerable for:

* ``Acceptor``: never below its promise; nothing told before it is durable.
* ``Learner``: what is chosen, and whom to ask for the rest.
* ``PreVoteRound``, ``Phase1``: how a ballot is won.
* ``Leadership``: what may be proposed, and when it is chosen.
* ``LeaderReads``, ``FollowerReads``: linearizable reads.

The core itself decides which part a message goes to, by ballot and by role. A node leads or
stands at the ballot it has promised, always: to promise a higher one *is* to step down
(``_promise``). Messages of another ballot are answered with a Nack or dropped, so late,
repeated and reordered ones change nothing.

**A ballot is never used twice.** A candidate's ballot is above its promise; the promise
is durable before the Prepare leaves (``send_durable``), and every other message of that
ballot is caused by promises that answer a Prepare. After a crash the promise is found on
disk, and the next ballot is above it.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from math import inf
from typing import Any

from journal.errors import ProtocolViolation
from journal.paxos.acceptor import Acceptor
from journal.paxos.commit_watch import CommitWatch
from journal.paxos.config import FAR_BYTES_MAX, FAR_SLOTS_MAX, PaxosConfig, PeerProgress, Recovered, Role
from journal.paxos.effects import Effects
from journal.paxos.election import Phase1, PreVoteRound, Silence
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
    """One node of the agreement. Not thread-safe; times are seconds of one monotonic clock."""

    def __init__(
        self,
        config: PaxosConfig,
        recovered: Recovered,
        *,
        rng: random.Random,
        now: float,
        check_value: Callable[[bytes], object] = membership_of,
    ) -> None:
        """``rng`` draws election timeouts and the numbers of read questions; safety does not depend on it.

        ``check_value`` raises ``ProtocolViolation`` for a value that must not be accepted, however it came
        here; at the least it checks memberships. Raises ``ValueError`` where ``config`` or ``recovered``
        is wrong."""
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
        self._silence = Silence(config.election_timeout_s, self._timeouts, rng, now)
        self._commit_watch = CommitWatch(self._timeouts)
        self._reads = FollowerReads(
            self._outbox, rng, now, timeout_s=config.election_timeout_s, retry_s=config.retry_interval_s
        )
        self.leader: NodeId | None = None
        """Who leads at the promised ballot, if heard of lately; this node while it leads."""
        self._seen = Ballot.ZERO
        """The highest ballot heard of: the next one to stand with is above it."""
        self._pre_vote: PreVoteRound | None = None
        self._phase1: Phase1 | None = None
        """While a candidate."""
        self._lead: Leadership | None = None
        """While a leader."""
        self.step_down_reason = ""
        """Why the last leadership of this node ended."""
        self._prepared = (Ballot.ZERO, Slot(0))
        """The furthest Prepare that was answered."""
        self.abstains = False
        """Set by the shell while it could not lead (its space is not there yet): then this node votes, but
        does not stand."""
        self.is_backlogged = False
        """Set by the shell while enough that is chosen waits to be folded: then no more is asked for."""
        self.durable: Slot | None = None
        """Set by the shell: how far a restart would know slots to be chosen though nobody answered it.
        None: as far as now."""
        self.full = False
        """Set by the shell while its disk is full but for the reserve: the leader is told."""
        self.compact_to, self.for_room, self.overfull = 0, 0, False
        """Likewise: see ``HeartbeatReply``."""
        self.rests = False
        """Set by the shell of a follower that has no room for entries: it accepts none, learns none and does
        not stand. That is as safe as the loss of those messages. It still promises."""
        self.excused_at = now
        """When a leader last said that it does without this node. Until one is heard, that may be so."""
        self.leader_snapshot_bytes = 0
        """What it said then of the size of a snapshot."""
        self.reached: Mapping[NodeId, Reached] = {}
        """Set by the shell: how far the storage of each member is known to have come, its own among them."""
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
        if self._is_alone:
            self._silence.patience_s = 0.0  # nobody to wait for: the first tick elects it

    # -- what the shell may ask ---------------------------------------------------------

    @property
    def sated(self) -> bool:
        """The released name of ``is_backlogged``."""
        return self.is_backlogged

    @sated.setter
    def sated(self, is_backlogged: bool) -> None:
        self.is_backlogged = is_backlogged

    @property
    def role(self) -> Role:
        if self._lead is not None:
            return Role.LEADER
        return Role.FOLLOWER if self._phase1 is None else Role.CANDIDATE

    @property
    def ballot(self) -> Ballot:
        """The promised ballot: the one this node leads, stands or follows at."""
        return self._acceptor.promised

    @property
    def chosen(self) -> Slot:
        """Every slot up to this one is chosen, and was or will be in ``Effects.chosen``."""
        return self._learner.chosen

    @property
    def chosen_for_good(self) -> Slot:
        """How far this node says that it knows slots to be chosen: up to where a newer membership rules only
        when that is durable. Until then those who have left may be needed: if all that remain forgot what
        they know, the slots before could be chosen only with the votes of those who had left."""
        first, _newest = self.newest_membership
        if self.durable is None or self.durable >= first - 1:
            return self.chosen
        return min(self.chosen, Slot(first - 2))

    @property
    def known_chosen(self) -> Slot:
        """How far any node, as far as this one has heard, knows that slots are chosen."""
        return max([self.chosen, self._learner.announced, *self._learner.known.values()])

    @property
    def can_propose(self) -> bool:
        return self._lead is not None and self._lead.can_propose

    @property
    def is_recovered(self) -> bool:
        """Whether this node leads, and every slot that an earlier leader may have used is chosen."""
        return self._lead is not None and self._lead.is_recovered

    @property
    def slots_in_flight(self) -> int:
        return 0 if self._lead is None else self._lead.slots_in_flight

    @property
    def waits_for(self) -> Slot | None:
        """The slot at which this leader waits for intact copies of a damaged entry, if it does."""
        return None if self._lead is None else self._lead.waits_for

    @property
    def stalled_s(self) -> float:
        """How long this leader has been unable to commit; 0 if it is able, or does not lead."""
        return 0.0 if self._lead is None else self._lead.stalled_s(self._now)

    @property
    def disk_hangs(self) -> bool:
        return self._timeouts.disk_hangs

    @property
    def transfer_timeout_s(self) -> float:
        """How long proposals pause for a transfer that starts now."""
        return self.config.election_timeout_s if self._lead is None else self._lead.transfer_timeout_s

    @property
    def sync_s(self) -> float:
        return self._timeouts.sync_s

    def sending_s(self, size_bytes: int) -> float:
        """Return the time to allow for sending so much to a peer."""
        return self._timeouts.transfer_s(size_bytes)

    def stored_since(self, slot: int) -> set[NodeId]:
        """Return the members that keep up, and have stored ``slot`` or a later one for this leader."""
        return set() if self._lead is None else self._lead.stored_since(slot)

    def held(self, slot: Slot) -> AcceptedValue | None:
        """What this node holds for a slot above the chosen prefix."""
        return self._acceptor.log.get(slot)

    @property
    def lost(self) -> tuple[Slot, ...]:
        """The slots above the chosen prefix whose accepted value this node's disk has damaged."""
        return tuple(sorted(self._acceptor.lost))

    @property
    def membership(self) -> Membership:
        """The membership that rules the next slot to be chosen."""
        return self._memberships.at(self._learner.chosen + 1)

    @property
    def newest_membership(self) -> tuple[Slot, Membership]:
        """(The first slot it rules, the membership that was chosen last): it may not rule yet."""
        return self._memberships.newest

    @property
    def is_relocated(self) -> bool:
        """Whether the members are elsewhere than the journal says (``relocation``): a leader tells it so."""
        return self._memberships.relocation is not None

    @property
    def endpoints(self) -> dict[NodeId, str]:
        """Where each member of the present and of every coming membership is reached."""
        endpoints: dict[NodeId, str] = {}
        for membership in self._memberships.since(self._learner.chosen + 1):
            endpoints.update(membership.endpoints())
        return endpoints

    @property
    def awaits_answers(self) -> bool:
        """Whether an answer to a heartbeat has something to settle: a read, a transfer, or what phase 1 left
        open. Any other only says that its sender lives, and may wait for the next tick."""
        lead = self._lead
        return lead is not None and (
            lead.reads.is_confirming or lead.transfer is not None or lead.waits_for is not None
        )

    @property
    def peers_progress(self) -> Mapping[NodeId, PeerProgress]:
        """A leader's view of the other members; empty elsewhere."""
        return {} if self._lead is None else self._lead.progress()

    @property
    def peers_known(self) -> dict[NodeId, Slot]:
        """How far each peer has said that it knows slots to be chosen: a hint, on every node."""
        known = dict(self._learner.known)
        for node, progress in self.peers_progress.items():
            known[node] = max(known.get(node, Slot(0)), progress.chosen)
        return known

    # -- what the shell does ------------------------------------------------------------

    def step(self, envelope: Envelope, now: float) -> None:
        """Take one message. Raises ``ProtocolViolation`` for what no correct node sends; nothing
        of such a message was acted upon. Step what has arrived before you ``tick``."""
        sender, to, message = envelope
        if to != self._node:
            raise ProtocolViolation(f"a message for node {to} came to node {self._node}")
        self._now = now
        handler = self._handlers.get(type(message))
        if handler is None:
            raise ProtocolViolation(f"unknown message {type(message).__name__}")
        handler(sender, message)

    def propose(self, value: bytes, now: float) -> Slot | None:
        """Propose ``value`` for the next slot; return which. None: this node does not lead, has
        not finished phase 1, is handing over, or its window is full.

        Raises ``ProtocolViolation`` if ``value`` is a membership entry that does not decode. A
        proposal of an ex-leader is forgotten by the core: it may yet be chosen, or not.
        """
        self._now = now
        if self._lead is None:
            return None
        membership_of(value)
        return self._lead.propose(value, now)

    def read(self, read: int, now: float) -> None:
        """Ask for the slot that a linearizable read must wait for; see ``Effects.reads``."""
        self._now = now
        if self._lead is not None:
            self._lead.reads.add(self._node, read)
        else:
            self._reads.add(read)

    def transfer(self, to: NodeId, now: float) -> None:
        """Hand the leadership to ``to``: proposals pause until it leads, or for
        ``transfer_timeout_s``. Raises ``ValueError`` with the reason where that cannot be."""
        self._now = now
        if self._lead is None:
            raise ValueError(f"node {self._node} is not the leader")
        self._lead.start_transfer(to, now)

    def note_disk(self, disk: DiskTimes) -> None:
        """Take the times of this node's disk, before a ``tick``."""
        self._timeouts.disk = disk

    def note_round_trips(self, round_trips_s: Mapping[NodeId, float]) -> None:
        """Take the round-trip times to the peers that are connected."""
        voters = self.membership.voter_ids
        times = sorted(time_s for node, time_s in round_trips_s.items() if node in voters)
        to_leader_s = round_trips_s.get(self.leader, 0.0) if self.leader else 0.0
        self._timeouts.round_trip_s = max([to_leader_s, *times[: len(voters) // 2]])

    def excuse(self, nodes: tuple[NodeId, ...], snapshot_bytes: int) -> None:
        """As leader, say in the heartbeats from now on that ``nodes`` need not store entries."""
        if self._lead is not None:
            self._lead.excused, self._lead.snapshot_bytes = nodes, snapshot_bytes if nodes else 0

    def install(
        self, chosen: Slot, ballot: Ballot, memberships: Iterable[tuple[Slot, Membership]], now: float
    ) -> None:
        """Move the chosen prefix on to ``chosen``: the shell has what the slots up to there came to.

        ``ballot`` is at or above every ballot at which one of them was chosen, as their sender knows
        (its own promise); ``memberships`` are those that rule from ``chosen`` + 1 on, oldest first, each
        with the first slot that it rules. Does nothing where that prefix is known already.

        Why it is safe. *The slots are chosen*: the sender has folded them, and only chosen entries are
        folded; so this node says nothing false when it calls them chosen. *What it accepted for them
        may be forgotten*: a Promise reports the answerer's ``chosen``, and no candidate proposes for
        a slot that a promiser knew chosen, but learns it (``Leadership._may_propose``); that is how
        acceptances of the chosen prefix are forgotten always (``Learner.choose``). *An Accept for such a
        slot may be acknowledged unread* (``on_accept``), because its ballot is at or above the promise
        and so at or above the ballot that the value was chosen at: that is why ``ballot`` is promised
        here, as ``on_learned`` promises the ballots of what it learns. The promise and what is accepted
        above ``chosen`` stay untouched. *Nothing of a leadership or candidacy survives*: its phase 1
        spoke of slots from the old prefix on. It may be given up at any time.

        The marker by which the shell finishes an installation after a crash need not be durable before
        this: whatever is said of ``chosen`` until then is true of the slots, not a promise of this node.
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
        self._ask()

    def tick(self, now: float) -> None:
        """Act on what is due. Call it at least every half ``heartbeat_interval_s``."""
        self._now = now
        if self._lead is not None:
            self._tick_leader(self._lead, now)
        elif now >= self._silence.ends_at:
            self._end_silence()
        elif self._phase1 is not None:
            self._send_prepares(self._phase1)
        elif now >= self._silence.challenge_at:
            self._challenge()
        elif self._pre_vote is not None and now >= self._pre_vote.retry_at:
            self._send_pre_votes(self._pre_vote)
        self._ask()
        self._reads.tick(self.leader, now)

    def next_deadline(self) -> float:
        """Return when the next ``tick`` has something to do, if no message comes before."""
        if self._lead is not None:
            return min(self._lead.next_deadline(), self._reads.next_deadline())
        deadlines = [self._silence.ends_at, self._silence.challenge_at, self._reads.next_deadline()]
        if self._phase1 is not None:
            deadlines.append(self._phase1.retry_at)
        if self._pre_vote is not None:
            deadlines.append(self._pre_vote.retry_at)
        if (self.leader is None or self._learner.is_lacking) and not self.rests:
            deadlines.append(self._learner.retry_at)
        return min(deadlines)

    def drain(self) -> Effects:
        """Return what must be done since the last drain, under the contract of ``effects.py``."""
        if self._lead is not None:
            self._lead.flush()
        else:
            self._reads.flush(self.leader, self._now)
        effects = self._outbox.take()
        if effects.chosen:
            self._timeouts.ballots_without_progress = 0
        return effects

    # -- roles --------------------------------------------------------------------------

    @property
    def _is_voter(self) -> bool:
        return self._node in self.membership.voter_ids

    @property
    def _is_alone(self) -> bool:
        return self.membership.voter_ids == {self._node}

    @property
    def _can_stand(self) -> bool:
        return self._is_voter and not (self.abstains or self.rests or self._timeouts.disk_hangs)

    @property
    def _is_healthy(self) -> bool:
        """Whether another leader could count on this node to store its fence."""
        if self.known_chosen > self.chosen + self.config.accept_ahead_slots_max:
            return False
        return not (self.full or self.rests) and self._timeouts.is_disk_healthy(self._now)

    def _promise(self, ballot: Ballot) -> None:
        """Promise ``ballot``. Whatever this node led or stood for at a lower one ends here."""
        self._acceptor.promise(ballot)
        self._learner.promised_anew()
        self._commit_watch.end_term(self._now, was_stalled=self._silence.challenge_at < inf)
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
        self._silence.challenge_at = inf
        self._silence.draw()
        self._silence.restart(self._now)

    def _follow(self, leader: NodeId) -> None:
        """``leader`` was heard speaking for the promised ballot, after its phase 1."""
        assert self._lead is None
        if self.leader != leader:
            self.leader = leader
            self._learner.prefer(leader)
            self._silence.draw()
            self._reads.leader_changed(self._now)
        if self._silence.challenge_at == inf:
            self._pre_vote = None
        self._silence.restart(self._now)

    def _tick_leader(self, lead: Leadership, now: float) -> None:
        if lead.is_removed:
            self._step_down("it is no longer a voter")
        elif not lead.hears_quorum(now):
            self._step_down(f"no majority has responded for {lead.quorum_timeout_s:.1f} s")
            self._silence.let_others_go_first()
        elif lead.is_stuck(now):
            self._step_down(f"no peer sends the chosen slot {self.chosen + 1}")
            self._start_pre_vote()
        else:
            lead.is_full = self.full
            lead.tick(now, tuple(self.reached.values()))

    def hung_up(self, node: NodeId, now: float) -> None:
        """The connection over which ``node`` spoke has ended, as it does when its process dies.

        Only a hint, and only about time: a follower waits less long for a leader that hung up before it
        asks for pre-votes, and grants them. Others that still hear the leader refuse, as always.
        """
        if node in (self.leader, self._silence.candidate) and self._lead is None:
            self._silence.hung_up(now, self.config.hang_up_grace_s)

    # -- pre-vote -----------------------------------------------------------------------

    def _end_silence(self) -> None:
        """No leader was heard for longer than this node bears, or its own candidacy failed."""
        if self._phase1 is not None and self._silence.candidate == self._node:
            self._silence.sit_out(self._now)
            return
        self._step_down("")
        if self._can_stand:
            self._start_pre_vote()

    def _challenge(self) -> None:
        """Ask for pre-votes against a stalled leader, and follow it meanwhile."""
        self._silence.plan_challenge(self._now)
        self._pre_vote = None
        if self._can_stand and self._is_healthy:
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
            self._stand()

    def on_pre_vote(self, sender: NodeId, message: PreVote) -> None:
        self._learner.heard(sender, message.chosen)
        granted = self._would_promise(sender, message.chosen)
        reply = PreVoteReply(message.ballot, granted, max(self._acceptor.promised, self._seen), self.chosen)
        self._outbox.send(sender, reply)

    def _would_promise(self, asker: NodeId, chosen: Slot) -> bool:
        """No, while a leader lives: even if the asker cannot hear it, others do. But a healthy
        node helps to replace a stalled or slow one. No, while another candidate is at work. No, to who must
        first learn more than a window. Whoever leads and asks (it was refused as leader) leads no more.

        The asker's ballot does not matter: the answer says above which one to stand."""
        if self._lead is not None:
            return self._lead.transfer is not None and self._lead.transfer.to == asker
        silence = self._silence
        if self._timeouts.disk_hangs or silence.must_wait(asker, self._now):
            return False
        is_led = (
            self.leader not in (None, asker) and self._now - silence.since < self.config.election_timeout_s
        )
        is_replaceable = silence.challenge_at < inf or self._commit_watch.is_slow(self._now)
        if is_led and not (is_replaceable and self._is_healthy):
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
            self._ask()  # it may have refused because this node must learn first

    # -- phase 1 ------------------------------------------------------------------------

    def _stand(self) -> None:
        """Become a candidate at a ballot of one's own, above every ballot heard of."""
        ballot = max(self._acceptor.promised, self._seen).next_for(self._node)
        self._promise(ballot)
        self._phase1 = Phase1(ballot, Slot(self.chosen + 1), self._timeouts)
        # The own promise goes the way of all promises: it counts when it is durable.
        self._phase1.page_bytes = self._send_promise(self._node, self._phase1.first)
        self._silence.await_election(self._node, self._phase1.page_bytes, self._now)
        self._send_prepares(self._phase1)
        assert self.role is Role.CANDIDATE

    def _send_prepares(self, phase1: Phase1) -> None:
        """Ask who has not spoken yet. Behind the own promise: else a crash could forget the ballot
        while it is out in the world, and use it again with another value."""
        voters = [node for node in self._memberships.voters_since(self.chosen + 1) if node != self._node]
        for voter, prepare in phase1.due_prepares(voters, self._now):
            self._outbox.send_durable(voter, prepare)

    def on_prepare(self, sender: NodeId, message: Prepare) -> None:
        self._check_ballot(sender, message.ballot)
        if self._is_stale(sender, message.ballot):
            return
        if message.ballot > self._acceptor.promised:
            self._promise(message.ballot)
        page_bytes = self._send_promise(sender, message.first, paged=message.paged)
        # A mere repeat earns no more time: that candidate may never receive a promise.
        if self.leader is None and (message.ballot, message.first) > self._prepared:
            self._prepared, self._pre_vote = (message.ballot, message.first), None
            self._silence.await_election(sender, page_bytes, self._now)

    def _send_promise(self, to: NodeId, first: Slot, *, paged: bool = False) -> int:
        """Return the size of the first page. ``paged``: send no other, so the candidate sets the pace."""
        pages = self._acceptor.promises(first, self.chosen, self.config.message_bytes_max)
        if paged and len(pages) > 2:  # the last page is always empty
            pages = [replace(pages[0], more=True)]
        for page in pages:
            self._outbox.send_durable(to, page)
        return message_bytes(pages[0])

    def on_promise(self, sender: NodeId, message: Promise) -> None:
        if message.ballot != self._acceptor.promised:
            return
        if message.accepted:  # a leader may have stalled on a value that all refuse: do not take that over
            self._acceptor.check_value(message.accepted[0].value)
        if self._lead is not None:
            self._learner.heard(sender, message.chosen)
            self._lead.on_promise(sender, message, self._now)
        elif self._phase1 is not None:
            self._learner.heard(sender, message.chosen)
            if self._phase1.take_page(sender, message, self._now):
                self._silence.await_election(self._node, self._phase1.page_bytes, self._now)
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
        self._ask()

    def on_nack(self, sender: NodeId, message: Nack) -> None:
        self._seen = max(self._seen, message.promised)
        if self.role is Role.FOLLOWER or message.ballot != self._acceptor.promised:
            return
        if message.promised <= message.ballot:
            raise ProtocolViolation(f"nack of {message.ballot} for a lower promise {message.promised}")
        # A leader that is refused may be the old one of a cluster that has moved on, or the good one
        # of which a single node has heard a stray candidate. The pre-vote tells which: in the first
        # case a quorum refuses, in the second it grants, and the node is won back by a higher ballot.
        lead = self._lead
        may_stay = lead is not None and lead.transfer is None and not lead.gives_way
        self._step_down(f"node {sender} has promised the higher ballot {message.promised}")
        if may_stay and self._is_voter:
            self._start_pre_vote()

    # -- phase 2 ------------------------------------------------------------------------

    def on_accept(self, sender: NodeId, message: Accept) -> None:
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
            self._silence.bulk_at = self._now
        if slot <= learner.chosen:
            # Known chosen, at a ballot of at most this one (``Learner``'s invariant, and what it learns
            # it promises), so with this very value. The quorum that chose it already protects it.
            self._outbox.ack(ballot, slot)
        elif self._has_room_for(message):
            if held is None or held.ballot < ballot:
                acceptor.accept(record)
            self._outbox.ack(ballot, slot)
        self._on_announced(sender, message.chosen)

    def _has_room_for(self, message: Accept) -> bool:
        """Accepted values stay in memory until they are learned, so their number is bounded. A node that lags
        further still takes inherited ones: reads and renewals may be waiting for its part in a fence."""
        if self.rests:
            return False
        reach = self._learner.chosen + self.config.accept_ahead_slots_max
        if message.slot <= reach or not message.inherited:
            return message.slot <= reach
        sizes = {slot: len(record.value) for slot, record in self._acceptor.log.items() if slot > reach}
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
            self._silence.bulk_at = self._now
        if not message.stalled:
            self._silence.challenge_at = inf
        elif self._silence.challenge_at == inf:
            self._silence.plan_challenge(self._now)
        self._follow(sender)
        self._on_announced(sender, message.chosen, is_on_its_way=message.overtook)
        self._commit_watch.note(self.held(Slot(message.chosen + 1)), len(self.membership.nodes), self._now)
        if self._node in message.excused:
            self.excused_at, self.leader_snapshot_bytes = self._now, message.snapshot_bytes
        if message.probe:
            # Says "I have promised nothing above this ballot", which is what a read's probe asks.
            reached = [self.reached[node] for node in (self._node, sender) if node in self.reached]
            told = tuple(reached) if message.reached else ()
            disk = (
                self.compact_to,
                self.overfull,
                self.full,
                self.rests,
                self.for_room,
                self._timeouts.disk_hangs,
            )
            reply = HeartbeatReply(ballot, message.probe, self.chosen_for_good, self.full, told, *disk)
            self._outbox.send(sender, reply)

    def on_heartbeat_reply(self, sender: NodeId, message: HeartbeatReply) -> None:
        if self._lead is not None and message.ballot == self._lead.ballot:
            self._lead.on_heartbeat_reply(sender, message, self._now)
            if self._lead.waits_for is not None:
                # Whoever knows the slot chosen ends the wait, be it a learner: it need not have promised.
                self._learner.heard(sender, message.chosen)
                self._ask()

    def _on_announced(self, leader: NodeId, chosen: Slot, *, is_on_its_way: bool = False) -> None:
        """The leader of the promised ballot says that every slot up to ``chosen`` is chosen."""
        learner = self._learner
        if chosen > learner.announced:
            learner.announced = chosen
        learner.match()
        if chosen > learner.chosen and not is_on_its_way:
            learner.heard(leader, chosen)
            self._ask()

    def _check_ballot(self, sender: NodeId, ballot: Ballot) -> None:
        if ballot.node != sender:
            raise ProtocolViolation(f"node {sender} sent ballot {ballot}, which is not its own")

    def _is_stale(self, sender: NodeId, ballot: Ballot) -> bool:
        """Whether a higher ballot is promised; then ``sender`` is told so."""
        promised = self._acceptor.promised
        if ballot >= promised:
            return False
        # Until its Prepares have left, a candidate lets the leader stay: or others would time out, and stand.
        if self._phase1 is None or self._node in self._phase1.complete:
            self._outbox.send(sender, Nack(ballot, promised))
        return True

    # -- learning -----------------------------------------------------------------------

    def _ask(self) -> None:
        """Ask a peer for what is chosen and missing here, if it is time."""
        if self.is_backlogged or self.rests:
            return
        anybody = self.leader is None or (self._lead is not None and self._lead.must_learn)
        if anybody or self._learner.is_lacking:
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
        if self.rests:
            return
        before = self.chosen
        for record in message.entries:
            if record.slot <= self.chosen:
                continue
            if record.slot > self.chosen + 1:
                break
            if record.ballot > self._acceptor.promised:
                self._promise(record.ballot)  # accepting implies promising; a leader or candidate ends here
            if self._lead is not None and self._lead.is_proposed(record.slot):
                break  # a leader knows of its own proposals by counting only: see ``Learner``
            self._learner.learn(record)
        self._learner.match()
        progress = self.chosen > before
        if self._lead is not None and progress:
            self._lead.advance(self._now)
        self._learner.answered(sender, message_bytes(message), progress=progress, now=self._now)
        if progress:
            self._ask()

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
        """The leader bids this node to stand, with no pre-vote: the cluster hears a leader, and must obey."""
        self._check_ballot(sender, message.ballot)
        if message.ballot != self._acceptor.promised or self.leader != sender or not self._is_voter:
            return  # of an earlier leadership, or a late one
        if self.chosen < message.chosen:
            self._on_announced(sender, message.chosen)
        if self.chosen >= message.chosen and self._can_stand:
            self._stand()
