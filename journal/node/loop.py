"""A node's event loop: feeds messages to the Paxos core and carries out its effects.

::

    inbox -> core -> write and fsync (one batch) -> send Prepare, Promise, Accepted
               |-> send other messages at once   |-> those to this node go back into the inbox
               |-> chosen -> fold -> verdicts, tails, reads

The loop runs in *turns*: synchronous calls that never block (``_turn``). A turn processes messages, proposes,
sends, folds and responds. At its end the *writer* starts one batch with all records queued since its last
write (group commit). The *driver* schedules turns and performs the writes. Separate tasks only run the timer
and slow reads: snapshots for peers, and disk maintenance.

``drain`` enforces the acceptor's rule that a promise or accepted value is synced before it is acknowledged.

The fold's writes to the key space join the next log batch. They need not be synced before a response,
because the entry is durable on a quorum and the fold is deterministic. Storage applies batches in order,
so on disk the applied slot is never ahead of the log.
"""

from collections.abc import Callable, Mapping, Sequence
from math import inf

from journal.entries import NOOP, pack_compaction
from journal.errors import JournalError, RecordDamaged, RevisionInFuture, Unavailable
from journal.intake.arrivals import Arrivals
from journal.node.inbox import Inbox
from journal.node.parts import Parts
from journal.node.requests.commands import CommandReply
from journal.node.requests.forwarding import Serve
from journal.paxos.config import Role
from journal.paxos.effects import NO_EFFECTS, Effects, SendEntries
from journal.paxos.membership import Membership
from journal.paxos.messages import Envelope, Learned, Message, Reached, Trimmed
from journal.ports import Transport
from journal.space.work import PAUSE_AFTER_S
from journal.status import LinkStatus
from journal.types import NodeId, Revision, Slot

IDLE_TICK_S = 0.25
"""Housekeeping interval of an idle node."""
WORK_S = 0.5
"""How long a node keeps its normal tick rate after its last work: longer than any work waits for a tick."""
TICK_SLACK_S = 0.001
"""Added to the timer, so that a tick fires slightly after its deadline by any clock, never before it."""
LATE_TURNS_MAX = 4
"""A due tick waits up to this many loop iterations for queued messages: a heartbeat may avert an election."""
CHECK_PAUSE_S = 0.001
"""The pause after a step of a long range check, in which the disk's thread can take the interpreter lock."""
DEFERRED_SLOTS_MAX, DEFERRED_BYTES_MAX = 32, 64 * 1024
"""Limits on the chosen entries whose fold a follower puts off (``NodeLoop._may_defer_fold``)."""


class NodeLoop:
    """The event loop of a node; base class of ``Node``."""

    def __init__(
        self,
        parts: Parts,
        transport: Transport,
        arrivals: Arrivals,
        serve: Serve,
        stopped: Callable[[], None],
        links: Callable[[], Mapping[NodeId, LinkStatus]],
    ) -> None:
        """``serve`` handles leader-only calls. ``stopped`` is called when a graceful stop is complete."""
        self.config = parts.env.config
        self.counters = parts.env.counters
        self.space = parts.space
        self.parts = parts
        """The node's components, exposed for tests and the simulator."""
        self.tails = parts.tails
        self.quotas = parts.quotas
        self.links = links
        self._links_due_at = -inf
        self._clock = parts.env.clock
        self.journal_clock = parts.journal_clock
        self._logger = parts.env.log
        self._transport = transport
        self._log = parts.log_store
        self._core = parts.core
        self._checked = parts.checked
        self._identities = parts.identities
        self._positions = parts.course
        self._agreement, self._chains = parts.agreement, parts.agreement.chains
        self._leader_state = parts.leader_state
        self._commands = parts.commands
        self._reads = parts.reads
        self._driver = parts.driver
        self._writer = parts.writer
        self._arrivals = arrivals
        self._admission = parts.admission
        self._batching = parts.pace
        self._folding = parts.folding
        self._leases = parts.leases
        self._floor_keeper = parts.floor
        self._members = parts.members
        self._disk_repair = parts.care
        self._snapshots = parts.snapshots
        self._catch_up = parts.snapshots.catch_up
        self._maintenance = parts.maintenance
        self._compactor = parts.history
        self._disk_space = parts.disk_space
        self._forwarder, self._receiver, self._serve = parts.forwarder, parts.receiver, serve
        self._renewals = parts.renewals
        self._inbox = Inbox(parts, self, serve)
        self._hung_up: list[NodeId] = []
        """Peers whose connection has closed."""

        self._ticked_at = self._busy_until = self._clock.now()
        self._tick_at = -inf
        self._has_new_work = True
        """True if work other than heartbeats and reads has arrived since a tick was last scheduled."""
        self._housekeeping_at = -inf
        self._tick_due = False
        self._late_turns = 0
        """Loop iterations by which the due tick has been delayed."""
        self._tick_late_at = inf
        """Time after which any loop iteration runs the tick itself, because the timer lags under load."""
        self._defers_fold_until = -inf
        self.is_fold_deferred = False
        """True while chosen entries wait only because nothing here needs them. ``read_barrier`` ends that."""
        self._stopping = False
        self._stop_deadline: float | None = None
        self._stopped = stopped
        self._was_leading: tuple[bool, object] = (False, None)
        self._stalls: dict[str, bool] = {}
        self._leader_known: NodeId | None = None
        self._membership: tuple[Slot, Membership] | None = None

    @property
    def holds_up_writes(self) -> bool:
        """True while an expensive slot is being folded, for which all later writes wait."""
        return self._folding.is_slow

    def wake(self) -> None:
        """Schedule an iteration of the event loop, and keep the normal tick rate for ``WORK_S``."""
        self._has_new_work = True
        self._driver.wake()

    def _on_timer(self) -> None:
        self._tick_due = True
        self._driver.wake()

    def _schedule_tick(self, now: float) -> None:
        """Schedule the next tick: at a fixed rate while busy, otherwise when a Paxos timeout or housekeeping
        is due. On an idle node, forty ticks a second would cost more than everything else."""
        if self._has_new_work:
            self._has_new_work, self._busy_until = False, now + WORK_S
        interval = self.config.tick_interval_s
        due = self._ticked_at + interval
        if now >= self._busy_until and not self._maintenance.is_compacting:
            due = max(due, min(self._core.next_deadline(), self._ticked_at + IDLE_TICK_S))
        # Let a turn that runs anyway do the tick: it saves a wake-up when idle, and covers a late timer.
        self._tick_late_at = min(due + interval, self._ticked_at + max(2 * interval, IDLE_TICK_S / 2))
        if due != self._tick_at:
            self._tick_at = due
            self._driver.set_timer(due - now + TICK_SLACK_S, self._on_timer)

    def _turn(self) -> None:
        """Run one iteration of the loop, without blocking.

        Network input and timers are handled only between iterations. So each step does at most the work that
        ``Limits`` allows, however long its queue, and requests another iteration for the rest.
        """
        now = self._clock.now()
        self._receive(now)
        if self._tick_due or now >= self._tick_late_at:
            self._run_timers(now)
        if self._reads.waiting or self._arrivals.work_done or now >= self._renewals.due_at:
            self._admit_requests(now)
        leads = self._core.leader == self.config.node
        if leads and (self._admission.waiting or self._commands or self._membership_lags()):
            self._propose(now)
        self.drain(now)
        self._apply(now)
        if self._reads.waiting or self._admission.failed:
            self._respond()
        if leads:
            self._continue_leading(now)
        if self._forwarder or self._receiver.outbox:
            self._forward(now)
        if self._stopping:
            self._continue_stop(now)
        self._writer.begin_write()
        if not self._tick_due:
            self._schedule_tick(now)

    # -- the phases of a turn -----------------------------------------------------------

    def _receive(self, now: float) -> None:
        """Give the Paxos core the storage's progress, the peers' messages, and then their disconnections."""
        if self._chains.has_news:
            self._settle_disputes(now)
        if self._identities.has_writes:
            self._record_identities()
        is_backlogged = self._folding.bytes >= self.config.limits.learned_bytes_max and (
            bool(self._folding) or not self._writer.is_holding_back  # a full disk must learn the compaction
        )
        self._core.note_applied(self._writer.durable, is_backlogged=is_backlogged)
        self._inbox.step(now)
        if self._hung_up and not self._inbox:
            for peer in self._hung_up:
                self._core.hung_up(peer, now)
            self._hung_up.clear()

    def _run_timers(self, now: float) -> None:
        if self._inbox and self._late_turns < LATE_TURNS_MAX:
            self._late_turns += 1
        else:
            self._tick_due, self._late_turns = False, 0
            self._tick(now)

    def _admit_requests(self, now: float) -> None:
        """Send batched lease renewals, start a read-index round, and validate queued offers, as due."""
        if now >= self._renewals.due_at:
            self._renewals.send_batches(self._serve if self._leader_state.leads else self._forwarder.add)
        if (number := self._reads.next_round()) is not None:
            # Linearizable reads: request a read index. ``drain`` receives it; reads then wait for its fold.
            self._core.read(number, now)
        if self._arrivals.work_done:
            self._arrivals.work()
            if self._arrivals:
                self.wake()

    def _apply(self, now: float) -> None:
        """Fold the chosen entries, which delivers their verdicts, or go on installing a snapshot."""
        self.is_fold_deferred = False
        if self._folding and not self._leads_in_doubt:
            if now < self._defers_fold_until and self._may_defer_fold():
                self.is_fold_deferred = True
            else:
                self._fold(now)
        self._follow_fold(now)
        if self.space.applied >= self._chains.due_slot:  # before any read is answered
            self._chains.compare_folded(now)
            if self._chains.has_news:
                self._settle_disputes(now)

    def _may_defer_fold(self) -> bool:
        """Return whether this node is a follower at which nothing waits for the fold. It then folds a stream
        of small entries once a tick: together they cost a third as much, and do not delay its votes."""
        return (
            self._core.leader not in (None, self.config.node)
            and len(self._folding) < DEFERRED_SLOTS_MAX
            and self._folding.bytes < DEFERRED_BYTES_MAX
            and not (self._reads.waiting or self._forwarder or self.tails.is_awaited or self._stopping)
        )

    def _continue_leading(self, now: float) -> None:
        """Propose what the fold has made possible, or else tell the followers what was chosen."""
        if self._admission.waiting or self._commands:
            # Folding may have freed a slot or unparked an offer.
            self._propose(now)
            self.drain(now)
        if self._admission.has_checks and not self._folding.is_mid_slot and self._admission.check_step():
            self._driver.wake_in(CHECK_PAUSE_S)
        if self._core.owes_notice:
            wait_s = self._batching.notice_wait_s(now)
            if wait_s and not self._stopping:
                self._driver.wake_in(wait_s)
            else:
                self._carry_out(self._core.drain())

    def _respond(self) -> None:
        """Release the reads whose read index is applied, and fail the offers that cannot be proposed."""
        self._reads.answer(self.space.applied, self.space.revision)
        if self._reads.ready or self._reads.is_due:
            self._driver.wake()
        if self._admission.failed:
            self._admission.answer_failed(self.config.limits.turn_answers_max)
            self.wake()

    def _forward(self, now: float) -> None:
        """Send the queued calls to the leader, and the queued responses to forwarding nodes, together."""
        forwarder, receiver = self._forwarder, self._receiver
        forwarder.work(now, self._serve)
        if receiver.outbox:  # a follower holds a result back until it has folded the slot
            self._core.notify(sorted({envelope.to for envelope in receiver.outbox}))
        envelopes, forwarder.outbox, receiver.outbox = forwarder.outbox + receiver.outbox, [], []
        if envelopes:
            self.drain(now, envelopes)

    def _continue_stop(self, now: float) -> None:
        if self._stop_deadline is None:
            self._stop_deadline = now + self.config.stop_timeout_s
            self._members.hand_over(now)
        done = self._core.role is not Role.LEADER or (
            self._members.handed_to is None and self._admission.idle
        )
        if done or self._identities.disowned or now >= self._stop_deadline:
            self._stopped()

    # -- helpers ------------------------------------------------------------------------

    def _peer_hung_up(self, peer: NodeId) -> None:
        """Record that a peer's connection has closed. Its queued messages are processed first."""
        self._hung_up.append(peer)
        self.wake()

    @property
    def _leads_in_doubt(self) -> bool:
        """True if this node leads, but may have diverged. It then proposes nothing, and gives no verdicts."""
        return self._chains.is_in_doubt and self._core.leader == self.config.node

    def _settle_disputes(self, now: float) -> None:
        """Act on what is known of the peers whose chain differs."""
        self.send(self._agreement.settle(now))
        if self._chains.outvoted_at:
            self._stop_participating(self._chains.describe_outvoted())
        elif self._chains.is_in_doubt:
            self._reads.fail(Unavailable(self._chains.describe_doubt()))

    @property
    def _is_write_queue_full(self) -> bool:
        return self._writer.log_bytes >= self.config.limits.write_queue_bytes_max

    def _tick(self, now: float) -> None:
        self._ticked_at = now
        self._defers_fold_until = -inf
        self._positions.advance()
        self.tails.label_work = 0
        if self._chains.disputes and not self._identities.disowned:
            self._settle_disputes(now)
        if not self._identities.disowned:
            self._core.note_disk(self._writer.disk_times)
            self._core.tick(now)
        if self._forwarder:
            self._forwarder.tick(now)
        is_busy = self._has_new_work or now < self._busy_until or self._maintenance.is_compacting
        if not is_busy and now < self._housekeeping_at + IDLE_TICK_S / 2:
            return  # this tick was only for a heartbeat; housekeeping is not due
        self._housekeeping_at = now
        if not self._identities.disowned:
            self._leases.tick(now)
            if not self._folding.is_mid_slot:
                self._floor_keeper.advance_if_needed()
        self._writer.tick(now)
        self._log_stalls()
        if now >= self._links_due_at:
            self._links_due_at = now + self.config.paxos.election_timeout_s
            links = self.links().items()
            self._core.note_round_trips(
                {node: link.round_trip_s for node, link in links if link.connected and link.round_trip_s}
            )
            self._compare_clocks()
        if self._disk_space.plan(now).hands_over:
            self._members.transfer_for_bad_disk(now, "leader.disk_full")
        elif self._is_write_queue_full and self._core.disk_hangs:
            # No follower has challenged this leader: they may be short of space.
            self._members.transfer_for_bad_disk(now, "leader.disk_hangs")
        if self._folding.is_long:
            self._reads.prolong(now, self.space.revision)
        self._reads.expire(now, self.space.revision)
        self._members.tick(now)
        self._snapshots.tick(now)
        self.send(self._maintenance.check_disk(now, is_silent=bool(self._identities.disowned)))
        are_behind = self._leader_state.leads and self._disk_space.are_disks_behind(now)
        if self._admission.note_disks(now, are_behind=are_behind):
            self.wake()
        if self._catch_up.is_installing or self._folding.is_mid_slot:
            return
        self._maintenance.propose_compaction(now, self._compact_as_due, may_propose=not self._stopping)
        self._maintenance.advance(now)
        if self.quotas.tick(now):
            self._has_new_work = True

    def _compare_clocks(self) -> None:
        if bounds := self.journal_clock.compare(self._core.membership.voter_ids, self.links()):
            self._compactor.note_time(bounds)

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
        if core.leader != self.config.node or self._identities.disowned or self._is_write_queue_full:
            return
        if self._leads_in_doubt:
            return
        while self._commands and core.can_propose:
            if self._commands.have_had_turn and self._admission.waiting_calls:
                break
            command = self._commands.next()
            slot = core.propose(command.value, now)
            assert slot is not None
            self._commands.proposed(slot, command)
        while self._membership_lags() and core.can_propose:
            core.propose(NOOP, now)
        work = 0
        while self._admission.waiting and core.can_propose and not self._is_write_queue_full:
            if self._folding.is_mid_slot:
                return  # the pre-proposal conflict check would read a partly folded key space
            if work and (
                work >= self.config.limits.turn_work_max or self._clock.now() >= now + PAUSE_AFTER_S
            ):
                self.wake()
                return
            if (wait_s := self._wait_s(now)) > 0:
                if wait_s < inf:
                    self._driver.wake_in(wait_s)
                return
            next_slot = core.chosen + core.slots_in_flight + 1
            proposal = self._admission.next_entry(self.journal_clock.entry_time_ms(), next_slot)
            if proposal is not None or self._admission.waiting:
                self._commands.have_had_turn = False
            if proposal is None:
                if self._admission.waiting:
                    self.wake()
                return
            work += proposal.work
            slot = core.propose(proposal.value, now)
            assert slot is not None
            assert slot == next_slot, (slot, next_slot)
            self._admission.proposed(slot, proposal, now)
            counters = self.counters
            offers = proposal.offers
            self._batching.proposed(len(proposal.parts), now)
            counters.entries_proposed += 1
            counters.offers_proposed += offers
            counters.entry_offers.observe(offers)
            self.drain(now)

    def _wait_s(self, now: float) -> float:
        """Return how long queued offers should wait for others to share their slot (``BatchingPolicy``)."""
        return self._batching.wait_s(
            now,
            bytes=self._admission.waiting_bytes,
            calls=self._admission.waiting_calls,
            slots_in_flight=self._core.slots_in_flight,
            write_s=self._writer.under_way_s if self._writer.is_writing else None,
        )

    def _membership_lags(self) -> bool:
        """Return whether no-ops must fill the slots before the newest membership takes effect."""
        first, _membership = self._core.newest_membership
        return first > 1 and self._core.chosen + self._core.slots_in_flight + 1 < first

    def drain(self, now: float, also_send: Sequence[Envelope] = ()) -> None:
        """Carry out the Paxos core's pending writes and sends, under the contract in ``paxos.effects``.
        The messages ``also_send`` follow the core's, in the same write to each peer."""
        core = self._core
        effects = core.drain(sends_notice=False)
        if effects is not NO_EFFECTS or also_send:
            self._carry_out(effects, also_send)
        if core.leader != self._leader_known or (
            self._was_leading[0] and core.ballot != self._was_leading[1]
        ):
            self._note_role(now)

    def _carry_out(self, effects: Effects, also_send: Sequence[Envelope] = ()) -> None:
        if effects.send_now or also_send:
            self.send([*effects.send_now, *also_send])
        if effects.must_persist:
            # Sync before send: queue the promise and accepted values, then the messages that need them.
            # The writer passes those to ``is_durable`` only after the fsync.
            self._writer.log(self._log.writes_for(effects))
        if effects.send_durable or effects.send_entries:
            self._writer.when_durable(effects.send_durable, effects.send_entries)
        if effects.chosen:
            self._folding.chosen(effects.chosen)
            self.counters.entries_committed += len(effects.chosen)
        for number, slot in effects.reads:
            self._reads.confirmed(number, slot)

    def _fold(self, now: float) -> None:
        if self._catch_up.is_installing:
            return
        if self._folding.fold(now):
            self._floor_keeper.advance_if_needed()
        if self._folding:
            self._defers_fold_until = -inf
            if not self._folding.waits_for_disk:  # the end of a write wakes the loop
                self.wake()
        else:
            self._defers_fold_until = min(now + self.config.tick_interval_s, self._busy_until)

    def _follow_fold(self, now: float) -> None:
        """Act on the state that the fold has reached, or go on with the snapshot that will replace it."""
        if not self._catch_up.is_installing:
            self._leases.take_over(now)
            if (newest := self._core.newest_membership) != self._membership:
                self._follow_membership()
            if self._writer.durable < newest[0] - 1:
                self._writer.make_durable(Slot(newest[0] - 1))
        if self._catch_up.work(now):
            self.wake()

    def _send_entries(self, requests: list[SendEntries]) -> None:
        """Serve Learn requests from the log. Call it only after the log records queued before them are
        written: until then a chosen slot may hold an older value that was never chosen. So may slots covered
        by a snapshot being installed; requests for those are ignored, and the peer tries another node."""
        for to, first, last in requests:
            if first <= self._catch_up.replaces:
                continue
            try:
                entries = self._log.read(first, last, self.config.limits.learn_bytes_max)
            except RecordDamaged:
                continue  # already reported for repair; the peer retries here or elsewhere
            if not entries and not self._catch_up.is_installing:
                if first < self.space.slots.first:
                    trimmed = Trimmed(self.space.slots.first, self._core.chosen)
                    self.send([Envelope(self.config.node, to, trimmed)])
                elif first <= self._writer.flushed:
                    self._log.missing(first)  # reports it for repair; the peer retries
            if entries:
                learned = Learned(self._core.chosen, tuple(entries))
                self.send([Envelope(self.config.node, to, learned)])

    # -- callbacks for the components (``parts.Host``) --------------------------------

    def command(self, value: bytes, reply: CommandReply) -> None:
        self._commands.add(value, reply)
        self.wake()

    def _compact(self, revision: Revision, reply: CommandReply, *, force: bool) -> None:
        if not self._leader_state.leads or self._stopping:
            raise self._leader_state.leader_error()
        if revision > self.space.revision:
            raise RevisionInFuture(revision, self.space.revision)
        if not force and self._disk_space.full(self._clock.now()) is None:
            unread_after = Revision(self._compactor.unread_after())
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
        """Send messages to peers, unless this node has lost its promises. All outgoing messages pass here."""
        if not self._identities.disowned:
            self._transport.send(self._agreement.outgoing(envelopes))

    def hear(self, sender: NodeId, told: Sequence[Reached], now: float) -> None:
        """Store the peers' fsync counts that ``sender`` reports; use this node's to detect a rollback."""
        self._positions.advance()  # for the reply
        self.told_of_itself(sender, told)
        self._writer.space(self._positions.hear(told, self._core.endpoints), now)

    def told_of_itself(self, by: NodeId, told: Sequence[Reached]) -> None:
        """Compare this node's fsync count with those that peer ``by`` has recorded for it. If it is behind,
        it was restored from an old copy and has lost promises, so it permanently stops participating."""
        lacking = self._positions.rollback_evidence(told)
        if lacking is not None:
            self._stop_participating(self._positions.describe(lacking, by))

    def _stop_participating(self, reason: str) -> None:
        if not self._identities.disowned:
            self._identities.disown(reason)
            self._fail_all(self._leader_state.leader_error())
            self.wake()

    def _record_identities(self) -> None:
        if self._identities.has_writes:
            writes, written = self._identities.take_writes()
            self._writer.batch(writes, sync=True, written=written)

    # -- roles ----------------------------------------------------------------------

    def _note_role(self, now: float) -> None:
        """React to changes of role, ballot and leader since the last call."""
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
                self._compare_clocks()  # before it dates an entry: its voters have sent theirs
                self._leases.lead(now)
                self._compactor.lead()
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
            {node: endpoint for node, endpoint in self._core.endpoints.items() if node != self.config.node}
        )
        voters = ",".join(str(member.node) for member in membership.voters)
        learners = ",".join(str(member.node) for member in membership.learners)
        self._logger.info("membership", voters=voters, learners=learners, from_slot=first)
        self._writer.space(self._positions.follow(self._core.endpoints), self._clock.now())

    def _fail_offers(self) -> None:
        inflight = Unavailable(
            "the leader changed while the offer was in flight, so its outcome is unknown; offer it again"
            " under the same id, or ask for its outcome"
        )
        error = self._leader_state.leader_error()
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
