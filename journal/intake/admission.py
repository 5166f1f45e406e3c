"""What the leader does with offers between taking them in and answering them. PURE.

The way of an offer through here::

    submit -> queue -> next_entry (the early check) -> in flight in a slot -> folded -> reply
                          |                 |
                          |                 +-> parked behind a slot, then back into the queue
                          +-> answered at once: seen before, or doomed

When the links are congested, clients' batches wait in a ``FairQueue`` before they enter the queue.

**The early check never decides anything that the fold would not.** It answers only
what stays true for ever: a verdict that the space remembers for this offer id, or a
condition that no later slot can make hold again (``Space.early_verdicts``). Both are facts
about a prefix of the chosen history, so even a deposed leader that does not know of
its fall tells the truth. Everything else is proposed, and the fold decides.

An offer whose read keys are written by an entry still in flight will most likely be
rejected, but nobody can say so before that entry is chosen: it may be replaced by a
no-op under another leader. So the offer waits for that slot and is then checked
again; it waits at most once, so a hot key cannot hold it for ever. Range conditions
do not wait: finding them among the keys in flight would cost more than a slot.

An offer that would make the nodes hold or store too much is replaced by one that the fold rejects
(``footprint``).

Source: the early check is Omega's and Meld's "optimistic certification" run a first
time at the leader; the second run, in the fold, is the one that counts.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import field, replace
from functools import partial
from typing import Any

from journal.entries import pack_offers
from journal.errors import JournalError, Overloaded
from journal.intake.compares import DEFERRED_AT, is_written, resolved
from journal.intake.entry_check import Decoded
from journal.intake.fair_queue import FairQueue, backlog_share, is_prompt
from journal.intake.footprint import BYTES_PER_WORK, Footprint, Growth, explained, measure, replaced, stand_in
from journal.lazy import dataclass
from journal.limits import Limits
from journal.offers import (
    ADJUST,
    DELETE,
    LEASE_REVOKE,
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
from journal.space.work import OFFER, UNKNOWN, Steps, work_of
from journal.status import CONFLICTS_KEPT, Conflict
from journal.types import Revision, Slot

Reply = Callable[[list[Verdict] | JournalError], None]

RETRY_AFTER_MS = 50
"""What an ``Overloaded`` client is told: about ten times what a full queue takes to move."""

LARGE_BATCH_BYTES = 64 * 1024
"""If a client times out and repeats such a batch, sending it to all nodes again would add to the delay."""

MEASURED_WORK = 256
"""A batch that costs this much more than plain offers would may replace many large values: it is measured."""


_KEYED = frozenset((PUT, DELETE, ADJUST, SET_ADD, SET_REMOVE))
"""Mutations whose first operand is the one key that they write."""


_UNWON = frozenset((Reason.COMPACTED, Reason.FUTURE))
"""Rejections whose revision nobody won: it says where the journal stands."""


class Submission:
    """One client batch on its way, and the verdicts it has so far."""

    __slots__ = ("missing", "raw", "reply", "revoked", "verdicts")

    def __init__(self, raw: RawBatch, reply: Reply) -> None:
        self.raw = raw
        self.reply = reply
        self.verdicts: list[Verdict | None] = [None] * len(raw.offers)
        self.missing = len(raw.offers)
        # Only the space knows what a revocation costs, so no other batch needs to be searched.
        self.revoked = _revoked_by(raw) if raw.work >= UNKNOWN else ()


@dataclass(slots=True)
class _Part:
    """Some offers of a submission: all of them (``indexes`` None), or those at ``indexes``."""

    submission: Submission
    indexes: Sequence[int] | None
    work: int
    """What they cost (``journal.space.work``); no more than an entry may, but until ``Admission._divide``."""
    waited: bool = False
    footprint_bytes: int = 0
    measuring: Steps[Footprint] | None = None
    """Of its first offer, where that takes more than one turn."""
    replaced_bytes: int | None = None
    """Of the values that it overwrites or deletes, unless they count as ``work``. None: not known yet."""


@dataclass(slots=True)
class Proposal:
    """An entry ready to be proposed, and whom its verdicts belong to, batch by batch."""

    value: bytes
    parts: list[_Part]
    batches: list[list[Any]] = field(default_factory=list)
    """What ``unpack_offers(value)`` would give: the leader has decoded it already."""
    keys: list[bytes] = field(default_factory=list)
    """Keys that the entry writes, for the check of later offers."""
    offers: int = 0
    """How many it carries."""
    work: int = 0
    """What they cost the nodes that fold it."""
    is_searching: bool = False
    """Whether only the space can tell what they cost."""
    proposed_at: float = 0.0
    growth: Growth | None = None
    """Made when a later offer is measured."""


class Admission:
    """The leader's offers: queued, in flight, parked. Bounded by ``offers_inflight_max`` and
    ``inflight_bytes_max``."""

    def __init__(self, space: Space, limits: Limits, label_of: Callable[[Revision], str]) -> None:
        """``label_of`` finds the label of the offer that made a revision: a receipt names who won."""
        self._space = space
        self._label_of = label_of
        self._limits = limits
        self._queue: deque[_Part] = deque()
        self._backlog = FairQueue[_Part]()
        self._inflight: dict[Slot, Proposal] = {}
        self._writers: dict[bytes, Slot] = {}  # key -> the last slot in flight that writes it
        self._parked: dict[Slot, list[_Part]] = {}
        self._is_held = False
        """Whether the queue waits for a fold, because of what the entries in flight write."""
        self.failed: deque[tuple[Submission, JournalError]] = deque()
        """To be answered (``answer_failed``)."""
        self.revoking = Counter[int]()
        """The leases that unanswered offers may revoke."""
        self.offers = 0
        self.bytes = 0
        self.waiting_bytes = 0
        """Packed bytes of whole batches in the queue: tells whether an entry would be well filled."""
        self.rejected_early: dict[str, int] = {}
        """How many offers the early check has answered with a rejection, by its reason."""
        self._lost: deque[tuple[Revision, bytes, str, Rejected]] = deque(maxlen=CONFLICTS_KEPT)

    def conflicts(self) -> list[Conflict]:
        """Return the last rejections, the oldest first."""
        return [
            Conflict(at, client, label, 0 if why.reason in _UNWON else why.revision, why.label, str(why))
            for at, client, label, why in self._lost
        ]

    @property
    def waiting(self) -> bool:
        return not self._is_held if self._queue else False

    @property
    def waiting_calls(self) -> int:
        return len(self._queue)

    @property
    def idle(self) -> bool:
        return self.offers == 0

    def submit(self, raw: RawBatch, reply: Reply, *, is_from_client: bool = False) -> None:
        """Take in a batch. Raises ``Overloaded``; otherwise ``reply`` is called exactly once.

        The leader's own batches skip the backlog: no later grant may overtake the expiry of a lease.
        """
        limits, size = self._limits, len(raw.data)
        must_wait = is_from_client and self._backlog.must_wait(raw.client, size)
        offers_max, bytes_max = limits.offers_inflight_max, limits.inflight_bytes_max
        if self.offers + len(raw.offers) > (backlog_share(offers_max) if must_wait else offers_max):
            raise Overloaded("offers_inflight_max", offers_max, RETRY_AFTER_MS)
        if self.bytes + size > (backlog_share(bytes_max) if must_wait else bytes_max):
            raise Overloaded("inflight_bytes_max", bytes_max, RETRY_AFTER_MS)
        if not raw.offers:
            reply([])
            return
        self.offers += len(raw.offers)
        self.bytes += size
        work = raw.work if raw.work - len(raw.offers) < MEASURED_WORK else UNKNOWN
        submission = Submission(raw, reply)
        for lease in submission.revoked:
            self.revoking[lease] += 1
        part = _Part(submission, None, work)
        if must_wait:
            self._backlog.add(raw.client, size, part)
        else:
            self._backlog.let_pass(size)
            self.waiting_bytes += size
            self._queue.append(part)

    def _take_from_backlog(self) -> None:
        for part in self._backlog.take():
            self.waiting_bytes += len(part.submission.raw.data)
            self._queue.append(part)

    def next_entry(self, time_ms: int) -> Proposal | None:
        """Run the early check over the head of the queue and return an entry of what passed.

        None if nothing is to be proposed now; more may be ``waiting``, where much was answered at once. The
        caller proposes it and calls ``proposed``.
        """
        limits = self._limits
        blobs: list[bytes] = []
        proposal = Proposal(b"", [])
        offers = size = work = seen = replaced_bytes = 0
        replaced_max = limits.entry_work_max * BYTES_PER_WORK
        queue = self._queue
        while queue and seen < limits.entry_work_max:
            part = queue[0]
            if len(part.submission.raw.data) >= LARGE_BATCH_BYTES:
                if _repeats(part, proposal):
                    break
                if self._park_repeat(part):
                    continue
            replaces = self._replaces(part, replaced_max)
            if part.work > limits.entry_work_max and not self._divide(proposal):
                break
            raw = part.submission.raw
            is_deferred = raw.offers[0][2] == DEFERRED_AT and len(raw.offers) == 1
            if is_deferred:  # it begins an entry, once nothing in flight changes what it compares
                self._is_held = not seen and is_written(raw.offers[0], self._writers)
                if seen or self._is_held:
                    break
            count = len(raw.offers) if part.indexes is None else len(part.indexes)
            if blobs and (
                offers + count > limits.entry_offers_max
                or size + len(raw.data) + 64 > limits.entry_bytes_max
                or work + part.work > limits.entry_work_max
                or replaced_bytes + replaces > replaced_max
            ):
                break
            queue.popleft()
            seen += part.work
            if part.indexes is None:
                self.waiting_bytes -= len(raw.data)
            passed = self._check(part, proposal.keys)
            if passed is None or passed:
                blob, kept = raw.data, raw.offers
                if is_deferred:  # only after the early check, which must not reject one copy of it
                    kept = [resolved(kept[0], self._space)]
                    blob = pack_raw_offers(raw, kept)
                elif passed is not None:
                    kept = [raw.offers[index] for index in passed]
                    blob = pack_raw_offers(raw, kept)
                part.indexes = passed
                blobs.append(blob)
                proposal.batches.append([raw.client, raw.acked, raw.base, kept])
                proposal.parts.append(part)
                offers += count
                size += len(blob)
                work += part.work
                replaced_bytes += replaces
                if raw.work >= UNKNOWN:
                    proposal.is_searching = True
        self._take_from_backlog()
        if not blobs:
            return None
        proposal.value = pack_offers(time_ms, blobs)
        proposal.offers = offers
        proposal.work = work
        return proposal

    def _park_repeat(self, part: _Part) -> bool:
        """Park the first part if a copy of it is in flight: the early check can answer it afterwards."""
        for slot, proposal in self._inflight.items():
            if _repeats(part, proposal):
                self._narrow(part, part.indexes or range(len(part.submission.raw.offers)))
                self._parked.setdefault(slot, []).append(self._queue.popleft())
                return True
        return False

    def _replaces(self, part: _Part, bytes_max: int) -> int:
        """Return the bytes that ``part`` replaces. With more than ``bytes_max`` it is to be divided."""
        if part.replaced_bytes is None:
            part.replaced_bytes = 0
            if part.work <= self._limits.entry_work_max:
                offers = part.submission.raw.offers
                own = offers if part.indexes is None else [offers[index] for index in part.indexes]
                found = replaced(own, self._space, bytes_max)
                if found > bytes_max:
                    part.work = UNKNOWN
                else:
                    part.replaced_bytes = found
        return part.replaced_bytes

    def _divide(self, proposal: Proposal) -> bool:
        """Leave as much of the first part in its place as one entry may carry, and put the rest behind it.

        One offer is never divided, whatever it costs. False: nothing of the part can be proposed yet.
        """
        part, limits = self._queue[0], self._limits
        in_flight = sum(each.footprint_bytes for other in self._inflight.values() for each in other.parts)
        if in_flight >= limits.offer_result_bytes_max:
            self._is_held = True
            return False
        submission, work_max = part.submission, limits.entry_work_max
        indexes = range(len(submission.raw.offers)) if part.indexes is None else part.indexes
        pending, own = partial(self._pending, proposal), Growth()
        work = taken = 0
        for index in indexes:
            offer = submission.raw.offers[index]
            is_resumed = part.measuring is not None
            steps, part.measuring = part.measuring or measure(offer, self._space, pending, own, limits), None
            # Sent again while it was measured or folded: to measure it again would hold up all behind it.
            is_decided = self._space.seen(submission.raw.client, offer[0]) is not None
            footprint = Footprint() if is_decided else _within(steps, work_max - work)
            if footprint is None:
                if taken:
                    break
                part.measuring = steps
                return False
            cost = footprint.bytes // BYTES_PER_WORK
            if is_resumed or footprint.exceeds:
                cost = work_max
            elif is_decided:
                cost = OFFER
            elif cost <= work_max:
                cost += self._space.work_of(offer, work_max)
            if taken and work + cost > work_max:
                break
            if footprint.exceeds:
                self._refuse(part, index, footprint.exceeds)
            else:
                part.footprint_bytes += footprint.bytes
            work, taken = work + cost, taken + 1
            if work >= work_max:
                break
        if taken < len(indexes):
            self._queue.insert(1, _Part(submission, indexes[taken:], part.work, waited=part.waited))
            self._narrow(part, indexes[:taken])
        part.work = min(work, work_max)
        return True

    def _pending(self, proposal: Proposal, key: bytes) -> Iterator[Growth]:
        """Yield what the entries in flight, and ``proposal`` as far as it is made, may do to ``key``."""
        for each in (*self._inflight.values(), proposal) if key in self._writers else (proposal,):
            each.growth = each.growth or Growth()
            yield each.growth.follow(each.batches)

    def _refuse(self, part: _Part, index: int, limit: str) -> None:
        """Have a stand-in proposed in place of an offer of ``part``."""
        raw = part.submission.raw
        offers = list(raw.offers)
        offers[index] = stand_in(offers[index], limit)
        part.submission.raw = raw._replace(offers=offers)
        self._narrow(part, range(len(offers)) if part.indexes is None else part.indexes)

    def _narrow(self, part: _Part, indexes: Sequence[int]) -> None:
        """Make a queued part one of these offers only, which are packed again."""
        if part.indexes is None:
            self.waiting_bytes -= len(part.submission.raw.data)
        part.indexes = indexes

    def _check(self, part: _Part, keys: list[bytes]) -> Sequence[int] | None:
        """Answer or park the offers of ``part`` that need not be proposed now.

        Returns the indexes of the rest (None: the whole batch, so its bytes can be used
        as they are) and notes the keys they write in ``keys``.
        """
        submission, writers = part.submission, self._writers
        raw = submission.raw
        if part.indexes is None and self._space.may_propose(raw, writers, keys):
            return None
        offers = raw.offers
        indexes: Sequence[int] = range(len(offers)) if part.indexes is None else part.indexes
        asked = offers if part.indexes is None else [offers[index] for index in indexes]
        known = self._space.early_verdicts(raw.client, raw.base, asked)
        may_wait = bool(writers) and not part.waited
        if not known and not may_wait:
            keys.extend(mutation[1] for offer in asked for mutation in offer[6] if mutation[0] in _KEYED)
            return part.indexes
        passed: list[int] = []
        for position, index in enumerate(indexes):
            verdict = known.get(position)
            if verdict is not None:
                if isinstance(verdict, Rejected):
                    reason = verdict.reason.value.lower()
                    self.rejected_early[reason] = self.rejected_early.get(reason, 0) + 1
                self._settle(submission, index, verdict)
                continue
            slot = _awaited(offers[index], writers) if may_wait else None
            if slot is not None:
                parked = _Part(submission, [index], work_of(offers[index]), waited=True)
                self._parked.setdefault(slot, []).append(parked)
                continue
            passed.append(index)
            keys.extend(mutation[1] for mutation in offers[index][6] if mutation[0] in _KEYED)
        return part.indexes if len(passed) == len(indexes) else passed

    def proposed(self, slot: Slot, proposal: Proposal, now: float) -> None:
        """Note that ``proposal`` is in flight in ``slot``."""
        assert slot not in self._inflight, slot
        proposal.proposed_at = now
        self._inflight[slot] = proposal
        self._writers.update(dict.fromkeys(proposal.keys, slot))

    def proposed_at(self, slot: Slot) -> float | None:
        """Return when what is in flight in ``slot`` was proposed. None: nothing of this leader's is."""
        proposal = self._inflight.get(slot)
        return None if proposal is None else proposal.proposed_at

    def decoded(self, slot: Slot, value: bytes) -> Decoded | None:
        """Return what ``value`` decodes to if it is what this leader proposed in ``slot``."""
        proposal = self._inflight.get(slot)
        if proposal is None or proposal.value is not value:
            return None
        return proposal.batches, proposal.is_searching

    def folded(self, folded: Folded, value: bytes, now: float, sync_s: float) -> None:
        """Answer what ``folded.slot`` decided, and wake what was parked behind it."""
        slot = folded.slot
        proposal = self._inflight.pop(slot, None)
        if proposal is not None:
            was_prompt = is_prompt(now - proposal.proposed_at, sync_s)
            self._backlog.note_commit(len(value), now, was_prompt=was_prompt)
            self._is_held = False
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
            self._queue.append(part)
        self._take_from_backlog()

    def fail(self, queued: JournalError, inflight: JournalError) -> None:
        """Forget everything, to be answered by ``answer_failed`` with an error: ``queued`` for what was never
        proposed, ``inflight`` for what may yet be chosen."""
        failed: dict[int, tuple[Submission, JournalError]] = {}
        self._queue.extend(self._backlog.take_all())
        for part in [*self._queue, *(part for parts in self._parked.values() for part in parts)]:
            submission = part.submission
            untouched = submission.missing == len(submission.verdicts)
            failed[id(submission)] = (submission, queued if untouched else inflight)
        for proposal in self._inflight.values():
            for part in proposal.parts:
                failed[id(part.submission)] = (part.submission, inflight)
        self._queue.clear()
        self._is_held = False
        self.waiting_bytes = 0
        self._parked.clear()
        self._inflight.clear()
        self._writers.clear()
        self.failed.extend(failed.values())

    def answer_failed(self, answers_max: int | None = None) -> None:
        """Answer so many of the batches that failed; None: all."""
        for _ in range(len(self.failed) if answers_max is None else min(answers_max, len(self.failed))):
            submission, error = self.failed.popleft()
            self._release(submission)
            submission.reply(error)
        self._take_from_backlog()

    # -- answers ----------------------------------------------------------------

    def _settle(self, submission: Submission, index: int, verdict: Verdict) -> None:
        assert submission.verdicts[index] is None, index
        submission.verdicts[index] = self._receipt(submission.raw, index, verdict)
        submission.missing -= 1
        if submission.missing == 0:
            self._release(submission)
            submission.reply(submission.verdicts)  # type: ignore[arg-type]  # none is None now

    def _settle_all(self, submission: Submission, verdicts: list[Verdict]) -> None:
        submission.missing = 0
        self._release(submission)
        if Rejected in map(type, verdicts):
            submission.reply([self._receipt(submission.raw, *each) for each in enumerate(verdicts)])
        else:
            submission.reply(list(verdicts))

    def _receipt(self, raw: RawBatch, index: int, verdict: Verdict) -> Verdict:
        """Return a verdict as it is answered. A rejection names who won, and is remembered."""
        if not isinstance(verdict, Rejected):
            return verdict
        verdict = explained(verdict)
        if verdict.revision and verdict.reason not in _UNWON:
            verdict = replace(verdict, label=self._label_of(Revision(verdict.revision)))
        self._lost.append((self._space.revision, raw.client, raw.offers[index][1], verdict))
        return verdict

    def _release(self, submission: Submission) -> None:
        self.offers -= len(submission.raw.offers)
        self.bytes -= len(submission.raw.data)
        self._backlog.unanswered_bytes -= len(submission.raw.data)
        for lease in submission.revoked:
            self.revoking[lease] -= 1
            if not self.revoking[lease]:
                del self.revoking[lease]


def _repeats(part: _Part, proposal: Proposal) -> bool:
    """Say whether ``proposal`` has a batch that begins with the same offer id as ``part``."""
    raw = part.submission.raw
    first = raw.client, raw.offers[part.indexes[0] if part.indexes else 0][0]
    return bool(raw.client) and any((batch[0], batch[3][0][0]) == first for batch in proposal.batches)


def _revoked_by(raw: RawBatch) -> Sequence[int]:
    return [mutation[1] for offer in raw.offers for mutation in offer[6] if mutation[0] == LEASE_REVOKE]


def _within(steps: Steps[Footprint], work_max: int) -> Footprint | None:
    """Take steps until they have cost ``work_max``; return their result, if they came to it."""
    work = 0
    try:
        while work <= work_max:
            work += next(steps)
    except StopIteration as over:
        footprint: Footprint = over.value
        return footprint
    return None


def _awaited(offer: Any, writers: dict[bytes, Slot]) -> Slot | None:
    """Return the latest slot in flight that writes a key this offer's conditions name."""
    found: Slot | None = None
    for key in offer[3]:
        slot = writers.get(key)
        if slot is not None and (found is None or slot > found):
            found = slot
    for key, _revision in offer[5]:
        slot = writers.get(key)
        if slot is not None and (found is None or slot > found):
            found = slot
    return found
