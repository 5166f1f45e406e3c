"""The turns of a node: how it comes from what it hears to what it says.

::

    inbox -> core -> write (one synced batch) -> send what had to be durable
               |-> send what need not be       |-> own acceptance back into the inbox
               |-> chosen -> fold -> verdicts, tails, reads

All of it happens in *turns*: plain functions that never wait (``_turn``). A turn steps messages, proposes,
sends, folds and answers, and at its end has the *writer* make durable, in one batch, all that has gathered
since its last write; while that is under way, everything that arrives gathers for the next (natural batching:
under load batches grow, alone an offer waits for nobody). Who gives the turns and carries the batches is
the *driver*. Tasks only tick, and read what takes long, where it holds nobody up: for peers that are sent a
snapshot, and of the disk.

What the fold writes to the space rides in the next batch of the log. It need not be
synced before an answer: the entry it came from is durable on a quorum, and the fold is
deterministic. Storage applies batches in order, so the applied slot on disk never runs
ahead of what it folds.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from math import inf

from journal.entries import NOOP, pack_compaction
from journal.errors import JournalError, RecordDamaged, RevisionInFuture, Unavailable
from journal.intake.arrivals import Arrivals
from journal.node.commands import CommandReply
from journal.node.forwarding import Serve
from journal.node.inbox import Inbox
from journal.node.parts import Parts
from journal.paxos.config import Role
from journal.paxos.effects import SendEntries
from journal.paxos.membership import Membership
from journal.paxos.messages import Envelope, Learned, Message, Reached, Trimmed
from journal.ports import Transport
from journal.status import LinkStatus
from journal.types import NodeId, Revision, Slot

IDLE_TICK_S = 0.25
"""A node that has no work looks so often whether anything of its housekeeping is due."""
WORK_S = 0.5
"""It ticks at the usual pace for so long after it last had some: longer than anything waits for a tick."""
TICK_SLACK_S = 0.001
"""A tick comes rather a little late than too early, by whichever clock, to do what it is for."""
LATE_TURNS_MAX = 4
"""So many turns a tick waits for what had come before it to be stepped: a silence that is over is none."""


class Turns:
    """What a node does by itself."""

    def __init__(
        self,
        parts: Parts,
        transport: Transport,
        arrivals: Arrivals,
        serve: Serve,
        stopped: Callable[[], None],
        links: Callable[[], Mapping[NodeId, LinkStatus]],
    ) -> None:
        """``serve``: what only a leader can. ``stopped`` is called when all is done that a stop waits for."""
        self.config = parts.env.config
        self.counters = parts.env.counters
        self.space = parts.space
        self.parts = parts
        """What it is made of, for whoever wants to see: tests and the simulator."""
        self.tails = parts.tails
        self.links = links
        self._links_due_at = -inf
        self._clock = parts.env.clock
        self._logger = parts.env.log
        self._transport = transport
        self._log = parts.log_store
        self._core = parts.core
        self._identities = parts.identities
        self._course = parts.course
        self._standing = parts.standing
        self._commands = parts.commands
        self._reads = parts.reads
        self._driver = parts.driver
        self._writer = parts.writer
        self._arrivals = arrivals
        self._admission = parts.admission
        self._pace = parts.pace
        self._folding = parts.folding
        self._leases = parts.leases
        self._floor = parts.floor
        self._members = parts.members
        self._care = parts.care
        self._snapshots = parts.snapshots
        self._catch_up = parts.snapshots.catch_up
        self._upkeep = parts.upkeep
        self._history = parts.history
        self._room = parts.room
        self._forwarder, self._receiver, self._serve = parts.forwarder, parts.receiver, serve
        self._renewals = parts.renewals
        self._inbox = Inbox(parts, self, serve)
        self._hung_up: list[NodeId] = []
        """Peers whose connection has ended."""

        self._ticked_at = self._works_until = self._clock.now()
        self._tick_at = -inf
        self._has_stirred = True
        """Since the last turn, by anything but what peers say while there is nothing to do."""
        self._tended_at = -inf
        self._tick_due = False
        self._late_turns = 0
        """Since the tick was due."""
        self._tick_late_at = inf
        """Under load the ticker's task waits for several turns: from then on a turn ticks by itself."""
        self._stopping = False
        self._stop_deadline: float | None = None
        self._stopped = stopped
        self._was_leading: tuple[bool, object] = (False, None)
        self._stalls: dict[str, bool] = {}
        self._leader_known: NodeId | None = None
        self._membership: tuple[Slot, Membership] | None = None

    def wake(self) -> None:
        """Have a turn soon, because there is work."""
        self._has_stirred = True
        self._driver.wake()

    def _ring(self) -> None:
        self._tick_due = True
        self._driver.wake()

    def _set_alarm(self, now: float) -> None:
        """Have the next tick when it has something to do: at a steady pace while there is work, else when the
        core or the housekeeping is due. Forty ticks a second for nothing cost more than all the rest."""
        if self._has_stirred:
            self._has_stirred, self._works_until = False, now + WORK_S
        interval = self.config.tick_interval_s
        due = self._ticked_at + interval
        if now >= self._works_until and not self._upkeep.is_compacting:
            due = max(due, min(self._core.next_deadline(), self._ticked_at + IDLE_TICK_S))
        # A turn that there is anyway ticks in place of one more; and where the alarm is late itself.
        self._tick_late_at = min(due + interval, self._ticked_at + max(2 * interval, IDLE_TICK_S / 2))
        if due != self._tick_at:
            self._tick_at = due
            self._driver.ring_in(due - now + TICK_SLACK_S, self._ring)

    def _turn(self) -> None:
        """Do what there is to do at this moment. It never waits.

        Between two turns the peers are heard, and the clock. So no step here grows with what waits for it:
        each does as much as ``Limits`` gives to a turn, and asks for another one where there is more.
        """
        now = self._clock.now()
        self._record_identities()
        self._course.advance()
        self._core.durable = self._writer.durable
        self._core.is_backlogged = self._folding.bytes >= self.config.limits.learned_bytes_max and (
            bool(self._folding) or not self._writer.is_holding_back  # else it must get to a compaction
        )
        self._inbox.step(now)
        if self._hung_up and not self._inbox:
            for peer in self._hung_up:
                self._core.hung_up(peer, now)
            self._hung_up.clear()
        if self._tick_due or now >= self._tick_late_at:
            if self._inbox and self._late_turns < LATE_TURNS_MAX:
                self._late_turns += 1
            else:
                self._tick_due, self._late_turns = False, 0
                self._tick(now)
        if now >= self._renewals.due_at:
            self._renewals.pass_on(self._serve if self._standing.leads else self._forwarder.add)
        if (number := self._reads.next_round()) is not None:
            self._core.read(number, now)
        if self._arrivals.work_done:
            self._arrivals.work()
            if self._arrivals:
                self.wake()
        self._propose(now)
        self.drain(now)
        self._fold(now)
        if self._catch_up.work(now) or (self._folding and not self._catch_up.is_installing):
            self.wake()
        self._reads.answer(self.space.applied, self.space.revision)
        if self._reads.ready or self._reads.is_due:
            self._driver.wake()
        if self._admission.failed:
            self._admission.answer_failed(self.config.limits.turn_answers_max)
            self.wake()
        if self._admission.waiting or self._commands:
            # Folding may have freed a slot or unparked an offer.
            self._propose(now)
            self.drain(now)
        if self._forwarder or self._receiver.outbox:
            self._forward(now)
        if self._stopping:
            self._go_on_stopping(now)
        self._writer.kick()
        if not self._tick_due:
            self._set_alarm(now)

    def _forward(self, now: float) -> None:
        """Send the calls and the answers of a whole turn together."""
        forwarder, receiver = self._forwarder, self._receiver
        forwarder.work(now, self._serve)
        envelopes, forwarder.outbox, receiver.outbox = forwarder.outbox + receiver.outbox, [], []
        if envelopes:
            self.send(envelopes)

    def _go_on_stopping(self, now: float) -> None:
        if self._stop_deadline is None:
            self._stop_deadline = now + self.config.stop_timeout_s
            self._members.hand_over(now)
        done = self._core.role is not Role.LEADER or (
            self._members.handed_to is None and self._admission.idle
        )
        if done or self._identities.disowned or now >= self._stop_deadline:
            self._stopped()

    # -- a turn's steps, in their order -----------------------------------------

    def _peer_hung_up(self, peer: NodeId) -> None:
        """A peer's connection has ended. What it said before that is stepped first."""
        self._hung_up.append(peer)
        self.wake()

    @property
    def _is_behind_its_disk(self) -> bool:
        return self._writer.log_bytes >= self.config.limits.write_queue_bytes_max

    def _tick(self, now: float) -> None:
        self._ticked_at = now
        self.tails.label_work = 0
        if not self._identities.disowned:
            self._core.note_disk(self._writer.disk_times)
            self._core.tick(now)
        if self._forwarder:
            self._forwarder.tick(now)
        works = self._has_stirred or now < self._works_until or self._upkeep.is_compacting
        if not works and now < self._tended_at + IDLE_TICK_S / 2:
            return  # a heartbeat was due, and no housekeeping
        self._tended_at = now
        if not self._identities.disowned:
            self._leases.tick(now)
            if not self._folding.is_halfway:
                self._floor.tend()
        self._writer.tick(now)
        self._log_stalls()
        if now >= self._links_due_at:
            self._links_due_at = now + self.config.paxos.election_timeout_s
            links = self.links().items()
            self._core.note_round_trips(
                {node: link.round_trip_s for node, link in links if link.connected and link.round_trip_s}
            )
        if self._room.plan(now).hands_over:
            self._members.leave_disk(now, "leader.disk_full")
        elif self._is_behind_its_disk and self._core.disk_hangs:
            # No challenge has come: the followers may be of an older version, or short of room.
            self._members.leave_disk(now, "leader.disk_hangs")
        if self._folding.is_long:
            self._reads.prolong(now, self.space.revision)
        self._reads.expire(now, self.space.revision)
        self._members.tick(now)
        self._snapshots.tick(now)
        self.send(self._upkeep.tend_disk(now, is_silent=bool(self._identities.disowned)))
        if self._catch_up.is_installing or self._folding.is_halfway:
            return
        self._upkeep.propose_compaction(now, self._compact_as_due, may_propose=not self._stopping)
        self._upkeep.let_go(now)

    def _log_stalls(self) -> None:
        stalls = {"cannot_commit": self._core.stalled_s > 0, "disk_hangs": self._core.disk_hangs}
        if stalls != self._stalls:
            if any(stalls.values()):
                self._logger.error("node.stalled", slot=self._core.chosen, **stalls)
            elif self._stalls:
                self._logger.info("node.stall_ended", slot=self._core.chosen)
            self._stalls = stalls

    def _propose(self, now: float) -> None:
        core = self._core
        if core.leader != self.config.node or self._identities.disowned or self._is_behind_its_disk:
            return
        while self._commands and core.can_propose:
            command = self._commands.next()
            slot = core.propose(command.value, now)
            assert slot is not None
            self._commands.proposed(slot, command)
        while self._membership_lags() and core.can_propose:
            core.propose(NOOP, now)
        work = 0
        while self._admission.waiting and core.can_propose and not self._is_behind_its_disk:
            if self._folding.is_halfway:
                return  # the early check would ask a space that is neither here nor there
            if work >= self.config.limits.turn_work_max:
                self.wake()
                return
            if (wait_s := self._wait_s(now)) > 0:
                if wait_s < inf:
                    self._driver.wake_in(wait_s)
                return
            proposal = self._admission.next_entry(self._clock.wall_ms())
            if proposal is None:
                if self._admission.waiting:
                    self.wake()
                return
            work += proposal.work
            slot = core.propose(proposal.value, now)
            assert slot is not None
            self._admission.proposed(slot, proposal, now)
            counters = self.counters
            offers = proposal.offers
            self._pace.proposed(len(proposal.parts), now)
            counters.entries_proposed += 1
            counters.offers_proposed += offers
            counters.entry_offers.observe(offers)
            self.drain(now)

    def _wait_s(self, now: float) -> float:
        """Return how long offers that wait are to wait for others to share a slot with (``pace``)."""
        return self._pace.wait_s(
            now,
            bytes=self._admission.waiting_bytes,
            calls=self._admission.waiting_calls,
            slots_in_flight=self._core.slots_in_flight,
            write_s=self._writer.under_way_s if self._writer.is_writing else None,
        )

    def _membership_lags(self) -> bool:
        """Whether no-ops are needed before the newest membership rules the next slot to be proposed."""
        first, _membership = self._core.newest_membership
        return first > 1 and self._core.chosen + self._core.slots_in_flight + 1 < first

    def drain(self, now: float) -> None:
        """Do what the core has decided."""
        effects = self._core.drain()
        if effects:
            if effects.send_now:
                self.send(effects.send_now)
            if effects.must_persist:
                self._writer.log(self._log.writes_for(effects))
            if effects.send_durable or effects.send_entries:
                self._writer.when_durable(effects.send_durable, effects.send_entries)
            self._folding.chosen(effects.chosen)
            self.counters.entries_committed += len(effects.chosen)
            for number, slot in effects.reads:
                self._reads.confirmed(number, slot)
        self._note_role(now)

    def _fold(self, now: float) -> None:
        if self._catch_up.is_installing:
            return
        if self._folding.fold(now):
            self._floor.tend()
        self._leases.take_over(now)
        if self._core.newest_membership != self._membership:
            self._follow_membership()
        assert self._membership is not None
        self._writer.make_durable(Slot(self._membership[0] - 1))

    def _send_entries(self, requests: list[SendEntries]) -> None:
        """Answer peers that learn. Only behind the write of what was drained with the request: until then
        the log may hold, for a slot that is known chosen, an older value that was never chosen. So it may
        below a snapshot that is being installed: who asks for that asks somebody else next."""
        for to, first, last in requests:
            if first <= self._catch_up.replaces:
                continue
            try:
                entries = self._log.read(first, last, self.config.limits.learn_bytes_max)
            except RecordDamaged:
                continue  # noticed: it is repaired, and the peer asks again, or another
            if not entries and not self._catch_up.is_installing:
                if first < self.space.slots.first:
                    trimmed = Trimmed(self.space.slots.first, self._core.chosen)
                    self.send([Envelope(self.config.node, to, trimmed)])
                elif first <= self._writer.flushed:
                    self._log.missing(first)  # noticed: it is repaired, and the peer asks again
            if entries:
                learned = Learned(self._core.chosen, tuple(entries))
                self.send([Envelope(self.config.node, to, learned)])

    # -- what the parts ask and tell (``parts.Host``) ---------------------------------

    def command(self, value: bytes, reply: CommandReply) -> None:
        self._commands.add(value, reply)
        self.wake()

    def _compact(self, revision: Revision, reply: CommandReply, *, force: bool) -> None:
        if not self._standing.leads or self._stopping:
            raise self._standing.leader_error()
        if revision > self.space.revision:
            raise RevisionInFuture(revision, self.space.revision)
        if not force and self._room.full(self._clock.now()) is None:
            unread_after = Revision(self._history.unread_after())
            if unread_after < revision:
                self._logger.warning("compaction.stopped_short", asked=revision, unread_after=unread_after)
                revision = unread_after
        self.command(pack_compaction(revision), reply)

    def _compact_as_due(self, revision: Revision, reply: CommandReply) -> None:
        self.command(pack_compaction(revision), reply)

    def folded(self) -> Slot:
        return self.space.applied

    def flushed(self, slot: Slot) -> None:
        self.space.flushed(slot)
        self.tails.flushed(slot)
        self._folding.stored(slot)

    def is_durable(self, envelopes: Sequence[Envelope]) -> None:
        outside = []
        for envelope in envelopes:
            if envelope.to == self.config.node:
                self._inbox.messages.append(envelope)
            else:
                outside.append(envelope)
        if outside:
            self.send(outside)

    def answer_learners(self, requests: list[SendEntries]) -> None:
        self._send_entries(requests)

    def send_to(self, to: NodeId, message: Message) -> None:
        self.send([Envelope(self.config.node, to, message)])

    def send(self, envelopes: Sequence[Envelope]) -> None:
        """Send what there is to say to peers. The only way out."""
        if not self._identities.disowned:
            self._transport.send(envelopes)

    def hear(self, sender: NodeId, told: Sequence[Reached], now: float) -> None:
        """How far the storages of the members have come, this one's among them."""
        self.told_of_itself(sender, told)
        self._writer.space(self._course.hear(told, self._core.endpoints), now)

    def told_of_itself(self, by: NodeId, told: Sequence[Reached]) -> None:
        """``by`` knows so much of this node. If its storage does not hold that, it is an old copy, which has
        forgotten what it promised since: from here on it says nothing more, to anybody."""
        lacking = self._course.lacks(told)
        if lacking is not None:
            self._keep_still(self._course.describe(lacking, by))

    def _keep_still(self, reason: str) -> None:
        if not self._identities.disowned:
            self._identities.disown(reason)
            self._fail_all(self._standing.leader_error())
            self.wake()

    def _record_identities(self) -> None:
        if self._identities.has_writes:
            writes, written = self._identities.take_writes()
            self._writer.batch(writes, sync=True, written=written)

    # -- roles ----------------------------------------------------------------------

    def _note_role(self, now: float) -> None:
        """Act on what changed of role, ballot and leader since the last look."""
        core = self._core
        leading = (True, core.ballot) if core.leader == self.config.node else (False, None)
        if leading != self._was_leading:
            was, self._was_leading = self._was_leading, leading
            if was[0]:
                self._fail_offers()
                self._leases.follow()
                self._logger.warning(
                    "leader.lost", ballot=str(core.ballot), slot=core.chosen, reason=core.step_down_reason
                )
            if leading[0]:
                self._leases.lead(now)
                self._history.lead()
                self._logger.info(
                    "leader.elected", ballot=str(core.ballot), slot=core.chosen, revision=self.space.revision
                )
        if core.leader != self._leader_known:
            self._leader_known = core.leader
            if core.leader is not None:
                self.counters.leader_changes += 1
            if core.leader != self.config.node:
                self._logger.info("leader.known", leader=core.leader, ballot=str(core.ballot))

    def _follow_membership(self) -> None:
        first, membership = self._membership = self._core.newest_membership
        self._transport.set_peers(
            {node: at for node, at in self._core.endpoints.items() if node != self.config.node}
        )
        voters = ",".join(str(member.node) for member in membership.voters)
        learners = ",".join(str(member.node) for member in membership.learners)
        self._logger.info("membership", voters=voters, learners=learners, from_slot=first)
        self._writer.space(self._course.follow(self._core.endpoints), self._clock.now())

    def _fail_offers(self) -> None:
        inflight = Unavailable(
            "the leader changed while the offer was in flight, so its outcome is unknown; offer it again"
            " under the same id, or ask for its outcome"
        )
        error = self._standing.leader_error()
        self._arrivals.fail(error)
        self._admission.fail(error, inflight)
        self._members.drop_change(error)
        self._commands.fail(inflight)

    def _fail_all(self, error: JournalError) -> None:
        self._identities.fail(error)
        self._arrivals.fail(error)
        self._admission.fail(error, error)
        self._admission.answer_failed()
        self._members.fail(error)
        self._commands.fail(error)
        self._reads.fail(error)
        self._forwarder.fail(error)
        self._renewals.fail(error)
