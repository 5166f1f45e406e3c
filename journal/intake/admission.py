"""The leader's offer pipeline, from submission to response. PURE.

The path of an offer::

    submit -> queue -> next_entry (the early check) -> in flight in a slot -> folded -> reply
                          |                 |
                          |                 +-> parked until a slot is folded, then queued again
                          +-> set aside for a long check of its ranges (``aside``), then queued again
                          +-> answered immediately: a duplicate, or certain to be rejected

**Parties take turns at the queue** (``work_queue``), and pay for their offers' estimated work (``costs``),
for their bytes, and for any wait until the pipeline is empty. The work in flight is bounded too, because
every later offer waits for its fold. When the links are congested, batches first wait in a ``FairQueue``.

**The early check never gives a verdict that the fold would not.** It answers only with permanent facts: a
verdict already recorded for this offer id, or a failed condition that no later slot can make true again
(``Space.early_verdicts``). Both follow from a prefix of the chosen history, so they are correct even on a
leader that has been deposed without knowing it. Everything else is proposed, and the fold decides.

An offer that read keys written by an in-flight entry will probably be rejected, but that is not certain until
the entry is chosen: another leader may replace it with a no-op. So the offer is parked until that slot is
folded, and then checked again. It is parked at most once, so a hot key cannot starve it. Range conditions
never park an offer: matching them against the in-flight keys would cost more than a slot.

An offer that would cost the nodes too much memory or storage is replaced by one that the fold rejects
(``footprint``). One whose ranges take long to scan is replaced by an equivalent one (``rewrites``).

The early check is the "optimistic certification" of Omega and Meld, run in advance on the leader. Only the
second run, in the fold, is authoritative.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from journal.entries import pack_offers
from journal.errors import JournalError, Overloaded
from journal.intake.aside import SetAside
from journal.intake.compares import DEFERRED_AT, is_written, resolved
from journal.intake.costs import Estimator
from journal.intake.disk_pace import DiskPace
from journal.intake.entry_check import WIDE_WORK, Decoded
from journal.intake.fair_queue import FairQueue, backlog_share, is_disk_bound_commit
from journal.intake.footprint import BYTES_PER_WORK, Footprint, Growth, explained, measure, replaced, stand_in
from journal.intake.parties import LEADER, Holdings, Party
from journal.intake.proposals import Ahead, Part, Proposal, Reply, Submission, repeats
from journal.intake.rewrites import has_old_condition, is_left_to_scan, rewritten
from journal.intake.work_queue import WorkQueue
from journal.limits import Limits
from journal.offer_parts import AT, EXPECT, KEY, KIND, LABEL, MUTATIONS, RANGES, READS, SEQUENCE, RawOffer
from journal.offers import (
    ADJUST,
    DELETE,
    PUT,
    SET_ADD,
    SET_REMOVE,
    RawBatch,
    Reason,
    Rejected,
    Verdict,
    pack_raw_offers,
)
from journal.space import Folded, Space
from journal.space.work import OFFER, PAUSE_AFTER_S, UNKNOWN, advance, work_of
from journal.status import CONFLICTS_KEPT, Conflict
from journal.types import Revision, Slot

RETRY_AFTER_MS = 50
"""The retry delay that an ``Overloaded`` error suggests: about ten times an offer's wait in a full queue."""

LARGE_BATCH_BYTES = 64 * 1024
"""A retry of a batch this large is parked while the original is in flight, to avoid replicating it twice."""

MEASURED_WORK = 256
"""The leader estimates a batch's memory and storage use if its CPU cost exceeds its offer count by this."""

CHECK_STEP_DIVISOR = 4
"""A long check does 1/N of an entry's work in each turn, and as much again as other offers took meanwhile."""

PAUSED_MEASUREMENTS_MAX = 8
"""How many offers may let others go between the steps of their measurement. Each holds a page of records."""

BATCH_WORK = 8
"""The work of taking in one batch and answering it, besides that of its offers."""

SENT_BYTES_PER_WORK = 512
"""A party is charged one unit of work for this many bytes of its offers, so the largest batch is one turn."""

PIPELINE_ENTRIES = 16
"""Nothing more is proposed while the work of this many full entries is not folded yet: about 0.4 s."""

STEPPED_WEIGHT = 4
"""An entry that is folded in steps counts this many times, as it gets less of each loop iteration."""

_KEYED = frozenset((PUT, DELETE, ADJUST, SET_ADD, SET_REMOVE))
"""Mutations whose first operand is the one key that they write."""

_NO_WINNER_REASONS = frozenset((Reason.COMPACTED, Reason.FUTURE))
"""Rejection reasons whose revision is the journal's current or compacted one, not a conflicting write's."""


class Admission:
    """The leader's unanswered offers, bounded by ``offers_inflight_max`` and ``inflight_bytes_max``."""

    def __init__(
        self, space: Space, limits: Limits, label_of: Callable[[Revision], str], now: Callable[[], float]
    ) -> None:
        """``label_of`` returns the label of the offer that created a revision, to name it in conflicts.
        ``now`` serves to end, and to charge for, work that takes longer than its estimate."""
        self._space = space
        self._now = now
        self._label_of = label_of
        self._limits = limits
        self._queue = WorkQueue[Part](limits.entry_work_max)
        self._backlog = FairQueue[Part](self._queue.resting)
        self._inflight: dict[Slot, Proposal] = {}
        self._writers: dict[bytes, Slot] = {}  # key -> the last slot in flight that writes it
        self._parked: dict[Slot, list[Part]] = {}
        self._aside = SetAside[Part](space, now)
        self._proposed_work = 0  # since the last step of a long check
        self._checked_for: Submission | None = None  # its other offers may share the last long check
        self._estimator = Estimator(space)
        self._paused: list[Part] = []  # includes all whose measurement has let others go between
        self._load = 0  # of the entries in flight
        self._pace: DiskPace | None = None  # only while the disks are behind
        self._offers_held, self._bytes_held = Holdings(), Holdings()
        self._is_held = False
        """True while the first queued offer must wait for an in-flight entry to be folded."""
        self.failed: deque[tuple[Submission, JournalError]] = deque()
        """Failed submissions that ``answer_failed`` has yet to answer."""
        self.revoking = Counter[int]()
        """The leases that unanswered offers may revoke."""
        self.offers = 0
        self.bytes = 0
        self.waiting_bytes = 0
        """Packed size of the undivided batches in the queue. Shows whether they would fill an entry."""
        self.rejected_early: dict[str, int] = {}
        """The number of offers that the leader rejected without proposing them, per reason."""
        self._rejections: deque[tuple[Revision, bytes, str, Rejected]] = deque(maxlen=CONFLICTS_KEPT)

    def conflicts(self) -> list[Conflict]:
        """Return the most recent rejections, oldest first."""
        return [
            Conflict(
                revision,
                client,
                label,
                0 if rejection.reason in _NO_WINNER_REASONS else rejection.revision,
                rejection.label,
                str(rejection),
            )
            for revision, client, label, rejection in self._rejections
        ]

    @property
    def waiting(self) -> bool:
        return not self._is_held if self._queue.count else False

    @property
    def waiting_calls(self) -> int:
        return self._queue.count

    @property
    def has_checks(self) -> bool:
        """True while ``check_step`` should be called in every turn."""
        return bool(self._aside.clients) or self._aside.check is not None

    @property
    def idle(self) -> bool:
        return self.offers == 0

    def submit(self, raw: RawBatch, reply: Reply, *, party: Party = LEADER) -> None:
        """Queue a batch. Either raises ``Overloaded``, or calls ``reply`` exactly once. The leader's own
        batches bypass the fair queue, so that no later grant overtakes the expiry of a lease."""
        limits, count, size = self._limits, len(raw.offers), len(raw.data)
        must_wait = party is not LEADER and self._backlog.must_wait(party, raw.client, size)
        offers_max, bytes_max = limits.offers_inflight_max, limits.inflight_bytes_max
        is_slow = must_wait or (bool(self._aside.clients) and self._may_be_set_aside(raw))
        if not self._offers_held.may_leave(party, offers_max - self.offers - count) or (
            is_slow and self.offers + count > backlog_share(offers_max)
        ):
            raise Overloaded("offers_inflight_max", offers_max, RETRY_AFTER_MS)
        if not self._bytes_held.may_leave(party, bytes_max - self.bytes - size) or (
            is_slow and self.bytes + size > backlog_share(bytes_max)
        ):
            raise Overloaded("inflight_bytes_max", bytes_max, RETRY_AFTER_MS)
        if not raw.offers:
            reply([])
            return
        self.offers += count
        self.bytes += size
        self._offers_held.take(party, count)
        self._bytes_held.take(party, size)
        work = raw.work if raw.work - count < MEASURED_WORK else UNKNOWN
        submission = Submission(raw, reply, party)
        for lease in submission.revoked:
            self.revoking[lease] += 1
        part = Part(submission, None, work)
        if must_wait:
            self._backlog.add(party, raw.client, size, part)
        else:
            self._backlog.note_bypass(party, size)
            self.waiting_bytes += size
            self._queue.add(party, raw.client, part)

    def note_disks(self, now: float, *, are_behind: bool) -> bool:
        """Slow down the parties that write much, or stop doing so. Return whether any may now go on."""
        pace = self._pace = (self._pace or DiskPace(now)) if are_behind else None
        if pace is not None:
            pace.advance(now)
        rested = [party for party in self._queue.resting if pace is None or not pace.must_wait(party)]
        for party in rested:
            self._queue.resume(party)
        return bool(rested)

    def _enqueue(self, part: Part) -> None:
        self._queue.add(part.submission.party, part.submission.raw.client, part)

    def _take_from_backlog(self) -> None:
        for part in self._backlog.take():
            self.waiting_bytes += len(part.submission.raw.data)
            self._enqueue(part)

    def next_entry(self, time_ms: int, slot: int | None = None) -> Proposal | None:
        """Build the next log entry from the queued offers. Duplicates and certain rejections are answered at
        once instead. The caller proposes the entry and calls ``proposed``. Return None if there is nothing to
        propose now; more may still be ``waiting`` if the work limit was spent on those answers.

        ``slot``: where the entry will be proposed. By default no other entries than these are in flight.
        """
        limits = self._limits
        load_max = PIPELINE_ENTRIES * limits.entry_work_max
        if self._load >= load_max:
            self._is_held = True
            return None
        blobs: list[bytes] = []
        proposal = Proposal(b"", [])
        offers = size = work = seen = replaced_bytes = 0
        replaced_max = limits.entry_work_max * BYTES_PER_WORK
        queue, pause_at, is_late = self._queue, self._now() + PAUSE_AFTER_S, False
        while queue.count and seen < limits.entry_work_max and not is_late:
            part = queue.first()
            if self._pace is not None and self._pace.must_wait(part.submission.party):
                queue.rest()
                continue
            if part.submission.revoked and self._would_overtake_expiry(part):
                queue.prefer(LEADER)
                continue
            if self._aside.clients and self._waits_for_check(part):
                seen += 1
                continue
            if len(part.submission.raw.data) >= LARGE_BATCH_BYTES:
                if repeats(part, proposal):
                    break
                if self._park_repeat(part):
                    continue
            replaces = self._replaces(part, replaced_max)
            if part.work > limits.entry_work_max and not self._divide(part, proposal):
                break
            raw = part.submission.raw
            is_deferred = raw.offers[0][AT] == DEFERRED_AT and len(raw.offers) == 1
            if is_deferred:  # it must start an entry, with no in-flight write to the keys that it compares
                self._is_held = not seen and is_written(raw.offers[0], self._writers)
                if seen or self._is_held:
                    break
            rewrite = None
            if part.needs_rewrite and (seen or (rewrite := self._rewrite(part, slot)) is None):
                break
            count = len(raw.offers) if part.indexes is None else len(part.indexes)
            if blobs and (
                offers + count > limits.entry_offers_max
                or size + len(raw.data) + 64 > limits.entry_bytes_max
                or work + part.work > limits.entry_work_max
                or replaced_bytes + replaces > replaced_max
            ):
                break
            load = part.work + part.excess_work + replaces // BYTES_PER_WORK + BATCH_WORK
            if isinstance(rewrite, tuple) and is_left_to_scan(rewrite, self._space):
                load = max(load, load_max)
            # An offer that may need an empty pipeline costs the others a whole pipeline's work.
            charge = load_max if is_deferred or part.needs_rewrite else load
            if is_late := self._now() >= pause_at:  # its reads have used up the turn, whatever the estimate
                charge = max(charge, limits.entry_work_max)
            queue.pop(charge + len(raw.data) * count // len(raw.offers) // SENT_BYTES_PER_WORK)
            seen += part.work
            if part.indexes is None:
                self.waiting_bytes -= len(raw.data)
            passed = self._check(part, proposal.keys)
            if passed and isinstance(rewrite, Rejected):
                self._settle_early(part.submission, passed[0], rewrite)
            elif passed is None or passed:
                blob, kept = raw.data, raw.offers
                if passed is not None or is_deferred:
                    kept = [raw.offers[index] for index in passed or (0,)]
                    if isinstance(rewrite, tuple):
                        kept = [rewrite]
                    if is_deferred:  # resolve after the early check, which must not reject any one retry
                        kept = [resolved(kept[0], self._space)]
                    blob = pack_raw_offers(raw, kept)
                part.indexes = passed
                blobs.append(blob)
                proposal.batches.append([raw.client, raw.acked, raw.base, kept])
                proposal.parts.append(part)
                offers += count
                size += len(blob)
                work += part.work
                proposal.load += load
                replaced_bytes += replaces
                if self._pace is not None and part.submission.party is not LEADER:
                    self._pace.charge(part.submission.party, len(blob) + replaces + part.footprint_bytes)
                if raw.work >= UNKNOWN:
                    proposal.is_cost_unknown = True
        self._take_from_backlog()
        if not blobs:
            return None
        proposal.value = pack_offers(time_ms, blobs)
        proposal.offers = offers
        proposal.work = work
        if proposal.is_cost_unknown:
            proposal.load *= STEPPED_WEIGHT
        return proposal

    def _would_overtake_expiry(self, part: Part) -> bool:
        """Return whether the leader's own queued offers end a lease that a client's ``part`` revokes. They
        must go first: an expiry names only an id, and would end the lease that is granted under it next."""
        return part.submission.party is not LEADER and any(
            not own.submission.revoked.isdisjoint(part.submission.revoked)
            for own in self._queue.items_of(LEADER)
        )

    def _rewrite(self, part: Part, slot: int | None) -> RawOffer | Rejected | None:
        """Advance the rewrite of the first queued offer, and return its result, which is valid only at the
        start of ``slot``. Return None if it is unfinished, must wait for earlier slots to be folded, or has
        been set aside."""
        space, work_max = self._space, self._limits.entry_work_max
        self._is_held = bool(self._inflight) if slot is None else slot != space.applied + 1
        if self._is_held:
            return None
        if part.rewriting is None or part.rewriting[0] != space.revision:
            assert part.indexes is not None
            raw = part.submission.raw
            offer = raw.offers[part.indexes[0]]
            if space.early_verdicts(raw.client, raw.base, [offer]):
                return tuple(offer)  # the early check answers it
            is_unchanged = has_old_condition(offer, space) and self._aside.try_check(offer, work_max)
            if is_unchanged is None:
                self._dequeue_aside(part, UNKNOWN)  # it has emptied the pipeline
                # A new part, because the offer must be measured again when it returns.
                unmeasured = Part(part.submission, part.indexes, UNKNOWN, waited=part.waited)
                self._aside.add(part.submission.party, part.submission.sender, offer, unmeasured)
                return None
            part.rewriting = space.revision, rewritten(offer, is_unchanged, space, self._limits)
        return advance(part.rewriting[1], work_max, self._now)

    # -- long checks ------------------------------------------------------------

    def check_step(self) -> bool:
        """Advance the check of an offer that is set aside, and queue the offer if that finishes. Return
        whether another turn is needed. No slot may be partly folded."""
        aside, work_max = self._aside, self._limits.entry_work_max
        work, self._proposed_work = min(work_max, work_max // CHECK_STEP_DIVISOR + self._proposed_work), 0
        if aside.is_returning and aside.checked and aside.checked.submission.party in self._queue.resting:
            self._take_back_resting(aside.checked.submission)
        if aside.is_returning or (aside.checked is not None and self._queue.current is aside.checked):
            return False  # the offer still needs its check
        if not aside.clients and self._checked_for is not None and self._checked_for.missing:
            return False
        part = aside.step(work)
        self._checked_for = None if part is None else part.submission
        if part is not None:
            self._enqueue(part)
        return aside.check is not None

    def _take_back_resting(self, checked: Submission) -> None:
        """Queue the parts of a checked client whose party waits for the disks, so that other checks need not
        wait too. If there are any, its offer is checked again later."""
        parts = self._aside.clients.pop(checked.sender)[1]
        self._queue.put_first(checked.party, checked.raw.client, parts)
        self._count_again(parts)

    def _may_be_set_aside(self, raw: RawBatch) -> bool:
        """Return whether a batch may wait for long checks. Such batches must leave room for the others."""
        return raw.client in self._aside.clients or (
            raw.work >= UNKNOWN and any(offer[RANGES] for offer in raw.offers)
        )

    def _waits_for_check(self, part: Part) -> bool:
        """Set the first queued part aside if its client is. If it is the checked one, queue the client's
        other parts behind it instead."""
        sender, clients = part.submission.sender, self._aside.clients
        if sender not in clients:
            return False
        if part is not self._aside.checked:
            clients[sender][1].append(self._dequeue_aside(part, 1))
            return True
        parts = clients.pop(sender)[1]
        self._queue.insert(parts[1:])
        self._count_again(parts)
        return False

    def _dequeue_aside(self, part: Part, work: int) -> Part:
        """Remove the first queued part. Its batch stops counting as congestion, which would stall others."""
        self._queue.pop(work)
        submission = part.submission
        self._narrow(part, part.indexes or range(len(submission.raw.offers)))
        if not submission.is_aside:
            submission.is_aside = True
            self._backlog.note_answered(submission.party, len(submission.raw.data))
        return part

    def _count_again(self, parts: list[Part]) -> None:
        """Count the batches of ``parts``, which were set aside, as congestion again."""
        for part in parts:
            if part.submission.is_aside:
                part.submission.is_aside = False
                self._backlog.note_answered(part.submission.party, -len(part.submission.raw.data))

    # -- the queue and the slots in flight --------------------------------------

    def _park_repeat(self, part: Part) -> bool:
        """If the first queued batch is a retry of one in flight, set it aside until that one is folded."""
        for slot, proposal in self._inflight.items():
            if repeats(part, proposal):
                self._narrow(part, part.indexes or range(len(part.submission.raw.offers)))
                self._parked.setdefault(slot, []).append(part)
                self._queue.pop(1)
                return True
        return False

    def _replaces(self, part: Part, bytes_max: int) -> int:
        """Return the bytes that ``part`` overwrites. Above ``bytes_max``, return 0 and have it split."""
        if part.replaced_bytes is None:
            part.replaced_bytes = 0
            if part.work <= self._limits.entry_work_max:
                offers = part.submission.raw.offers
                part_offers = offers if part.indexes is None else [offers[index] for index in part.indexes]
                size = replaced(part_offers, self._space, self._limits, bytes_max)
                if size > bytes_max:
                    part.work = UNKNOWN
                else:
                    part.replaced_bytes = size
        return part.replaced_bytes

    def _divide(self, part: Part, proposal: Proposal) -> bool:
        """Split the first queued batch into the offers that fit in one entry and a remainder queued after
        them. A single offer is never split, whatever its cost. Return False if nothing can be proposed
        yet."""
        limits = self._limits
        entries = *self._inflight.values(), proposal
        if (
            sum(each.footprint_bytes for entry in entries for each in entry.parts)
            >= limits.offer_result_bytes_max
        ):
            self._is_held = True
            return False
        submission, work_max = part.submission, limits.entry_work_max
        indexes = range(len(submission.raw.offers)) if part.indexes is None else part.indexes
        pending, own, ahead = partial(self._pending, proposal), Growth(), Ahead(entries, self._space)
        work, taken, pause_at = 0, 0, self._now() + PAUSE_AFTER_S
        for index in indexes:
            offer = submission.raw.offers[index]
            is_resumed = part.measuring is not None
            steps, part.measuring = part.measuring, None
            if steps is None:
                measuring = measure(offer, self._space, pending, own, limits)
                steps = self._estimator.estimate(offer, measuring, ahead, work_max)
                if submission.raw.work >= UNKNOWN:
                    ahead.own.add(offer)
            # A retry of an offer that is already decided. Measuring it again would block the queue.
            is_decided = self._space.seen(submission.raw.client, offer[SEQUENCE]) is not None
            footprint = Footprint() if is_decided else advance(steps, work_max - work, self._now)
            if footprint is None:
                if taken:
                    break
                paused = [other for other in self._paused if other.measuring is not None]
                part.measuring = steps
                # Others may go between, unless they could enlarge the values that the offer computes, or
                # take over the checker that holds its result.
                computes = any(change[KIND] in (ADJUST, SET_ADD, SET_REMOVE) for change in offer[MUTATIONS])
                if not computes and part is not self._aside.checked and len(paused) < PAUSED_MEASUREMENTS_MAX:
                    self._paused = [*paused, part]
                    self._queue.charge(work_max)
                return False
            cost = OFFER if is_decided else footprint.work
            if is_resumed or footprint.exceeds or footprint.needs_rewrite:
                cost = max(cost, work_max)
            if taken and work + cost > work_max:
                break
            if footprint.exceeds:
                self._refuse(part, index, footprint.exceeds)
            else:
                part.footprint_bytes += footprint.bytes
            part.needs_rewrite = footprint.needs_rewrite
            work, taken = work + cost, taken + 1
            if work >= work_max or self._now() >= pause_at:
                break
        if taken < len(indexes):
            self._queue.insert([Part(submission, indexes[taken:], part.work, waited=part.waited)])
        if taken < len(indexes) or part.needs_rewrite:
            self._narrow(part, indexes[:taken])
        part.work, part.excess_work = min(work, work_max), max(work - work_max, 0)
        return True

    def _pending(self, proposal: Proposal, key: bytes) -> Iterator[Growth]:
        """Yield how much each in-flight entry, and ``proposal``, may enlarge the value of ``key``."""
        for entry in (*self._inflight.values(), proposal) if key in self._writers else (proposal,):
            entry.growth = entry.growth or Growth()
            yield entry.growth.follow(entry.batches)

    def _refuse(self, part: Part, index: int, limit: str) -> None:
        """Replace the offer at ``index``, which exceeds ``limit``, with one that the fold always rejects."""
        raw = part.submission.raw
        offers = list(raw.offers)
        offers[index] = stand_in(offers[index], limit)
        part.submission.raw = raw._replace(offers=offers)
        self._narrow(part, range(len(offers)) if part.indexes is None else part.indexes)

    def _narrow(self, part: Part, indexes: Sequence[int]) -> None:
        """Restrict a queued part to the offers at ``indexes``. They will be repacked."""
        if part.indexes is None:
            self.waiting_bytes -= len(part.submission.raw.data)
        part.indexes = indexes

    def _check(self, part: Part, keys: list[bytes]) -> Sequence[int] | None:
        """Answer the offers of ``part`` whose verdict is certain, and postpone those that read a key which an
        in-flight entry writes. Return the indexes of the rest, and add the keys they write to ``keys``. None
        stands for the whole batch, whose packed bytes can then be proposed as they are."""
        submission, writers = part.submission, self._writers
        raw = submission.raw
        if part.indexes is None and self._space.may_propose(raw, writers, keys):
            return None
        offers = raw.offers
        indexes: Sequence[int] = range(len(offers)) if part.indexes is None else part.indexes
        candidates = offers if part.indexes is None else [offers[index] for index in indexes]
        early_verdicts = self._space.early_verdicts(raw.client, raw.base, candidates)
        may_wait = bool(writers) and not part.waited
        if not early_verdicts and not may_wait:
            keys.extend(
                mutation[KEY]
                for offer in candidates
                for mutation in offer[MUTATIONS]
                if mutation[KIND] in _KEYED
            )
            return part.indexes
        passed: list[int] = []
        for position, index in enumerate(indexes):
            verdict = early_verdicts.get(position)
            if verdict is not None:
                self._settle_early(submission, index, verdict)
                continue
            slot = _conflicting_slot(offers[index], writers) if may_wait else None
            if slot is not None:
                parked = Part(submission, [index], work_of(offers[index]), waited=True)
                self._parked.setdefault(slot, []).append(parked)
                continue
            passed.append(index)
            keys.extend(mutation[KEY] for mutation in offers[index][MUTATIONS] if mutation[KIND] in _KEYED)
        return part.indexes if len(passed) == len(indexes) else passed

    def proposed(self, slot: Slot, proposal: Proposal, now: float) -> None:
        assert slot not in self._inflight, slot
        proposal.proposed_at = now
        self._proposed_work += proposal.work
        self._load += proposal.load
        self._inflight[slot] = proposal
        self._writers.update(dict.fromkeys(proposal.keys, slot))

    def proposed_at(self, slot: Slot) -> float | None:
        """Return the time at which ``slot`` was proposed, or None if it is not in flight from this leader."""
        proposal = self._inflight.get(slot)
        return None if proposal is None else proposal.proposed_at

    def decoded(self, slot: Slot, value: bytes) -> Decoded | None:
        """Return the cached decoding of ``value`` if this leader proposed it in ``slot``; otherwise None."""
        proposal = self._inflight.get(slot)
        if proposal is None or proposal.value is not value:
            return None
        return proposal.batches, proposal.is_cost_unknown or (
            proposal.work > WIDE_WORK and proposal.offers == 1
        )

    def folded(self, folded: Folded, value: bytes, now: float, sync_s: float) -> None:
        """Reply with the verdicts of ``folded.slot``, and requeue the offers that waited for that slot."""
        slot = folded.slot
        self._is_held = False
        if self._paused:
            self._paused = [part for part in self._paused if part.measuring is not None]
        if self._aside.check is not None:
            self._aside.check.folded(folded)
        proposal = self._inflight.pop(slot, None)
        if proposal is not None:
            self._load -= proposal.load
            was_disk_bound = is_disk_bound_commit(now - proposal.proposed_at, sync_s)
            self._backlog.note_commit(len(value), now, was_disk_bound=was_disk_bound)
            writers = self._writers
            for key in proposal.keys:
                if writers.get(key) == slot:
                    del writers[key]
            # While this node leads in one ballot, what is chosen in its slots is what it
            # proposed there; the node fails everything in flight when its ballot changes.
            assert proposal.value is value or proposal.value == value, slot
            for part, verdicts in zip(proposal.parts, folded.verdicts, strict=True):
                if part.indexes is None:
                    self._settle_all(part.submission, verdicts)
                else:
                    for index, verdict in zip(part.indexes, verdicts, strict=True):
                        self._settle(part.submission, index, verdict)
        for part in self._parked.pop(slot, ()):
            self._enqueue(part)
        self._take_from_backlog()

    def fail(self, queued: JournalError, inflight: JournalError) -> None:
        """Queue an error for every pending batch; ``answer_failed`` sends them. The error is ``queued`` for
        batches that were never proposed, and ``inflight`` for those that may still be chosen."""
        failed: dict[int, tuple[Submission, JournalError]] = {}
        waiting = [*self._queue, *self._backlog.take_all()]
        for _offer, parts in self._aside.clients.values():
            self._count_again(parts)
            waiting += parts
        self._aside, self._checked_for = SetAside(self._space, self._now), None
        for part in [*waiting, *(part for parts in self._parked.values() for part in parts)]:
            submission = part.submission
            untouched = submission.missing == len(submission.verdicts)
            failed[id(submission)] = (submission, queued if untouched else inflight)
        for proposal in self._inflight.values():
            for part in proposal.parts:
                failed[id(part.submission)] = (part.submission, inflight)
        self._queue.clear()
        self._is_held = False
        self.waiting_bytes = self._load = 0
        self._parked.clear()
        self._paused.clear()
        self._inflight.clear()
        self._writers.clear()
        self.failed.extend(failed.values())

    def answer_failed(self, answers_max: int | None = None) -> None:
        """Reply to at most ``answers_max`` failed batches, or to all if it is None."""
        for _ in range(len(self.failed) if answers_max is None else min(answers_max, len(self.failed))):
            submission, error = self.failed.popleft()
            self._release(submission)
            submission.reply(error)
        self._take_from_backlog()

    # -- responses --------------------------------------------------------------

    def _settle(self, submission: Submission, index: int, verdict: Verdict) -> None:
        assert submission.verdicts[index] is None, index
        submission.verdicts[index] = self._client_verdict(submission.raw, index, verdict)
        submission.missing -= 1
        if submission.missing == 0:
            self._release(submission)
            submission.reply(submission.verdicts)  # type: ignore[arg-type]  # none is None now

    def _settle_early(self, submission: Submission, index: int, verdict: Verdict) -> None:
        if isinstance(verdict, Rejected):
            reason = verdict.reason.value.lower()
            self.rejected_early[reason] = self.rejected_early.get(reason, 0) + 1
        self._settle(submission, index, verdict)

    def _settle_all(self, submission: Submission, verdicts: list[Verdict]) -> None:
        submission.missing = 0
        self._release(submission)
        if Rejected in map(type, verdicts):
            submission.reply([self._client_verdict(submission.raw, *each) for each in enumerate(verdicts)])
        else:
            submission.reply(list(verdicts))

    def _client_verdict(self, raw: RawBatch, index: int, verdict: Verdict) -> Verdict:
        """Return the verdict to send. A rejection is recorded, and gets the conflicting offer's label."""
        if not isinstance(verdict, Rejected):
            return verdict
        verdict = explained(verdict)
        if verdict.revision and verdict.reason not in _NO_WINNER_REASONS:
            verdict = replace(verdict, label=self._label_of(Revision(verdict.revision)))
        self._rejections.append((self._space.revision, raw.client, raw.offers[index][LABEL], verdict))
        return verdict

    def _release(self, submission: Submission) -> None:
        party, count, size = submission.party, len(submission.raw.offers), len(submission.raw.data)
        self.offers -= count
        self.bytes -= size
        self._offers_held.give_back(party, count)
        self._bytes_held.give_back(party, size)
        self._backlog.note_answered(party, size)
        for lease in submission.revoked:
            self.revoking[lease] -= 1
            if not self.revoking[lease]:
                del self.revoking[lease]


def _conflicting_slot(offer: Any, writers: dict[bytes, Slot]) -> Slot | None:
    """Return the latest slot in flight that writes a key this offer's conditions name."""
    latest: Slot | None = None
    for key in offer[READS]:
        slot = writers.get(key)
        if slot is not None and (latest is None or slot > latest):
            latest = slot
    for key, _revision in offer[EXPECT]:
        slot = writers.get(key)
        if slot is not None and (latest is None or slot > latest):
            latest = slot
    return latest
