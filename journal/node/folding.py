"""What was chosen and is not folded yet: a node folds it in slot order, a part in each turn.

A single offer may take seconds: it may delete a million keys, or compute on a large value a thousand times.
So a slot of which only the space can tell what it costs is folded in steps (``Space.fold_in_steps``), over as
many turns as it takes. To its clients the node stands still meanwhile, at the slot before; its peers hear it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from journal.entries import KIND_COMPACTION, KIND_OFFERS, kind_of, unpack_offers
from journal.errors import EntryUnreadable, ProtocolViolation
from journal.intake.admission import Admission
from journal.intake.entry_check import Checked
from journal.node.backlog import Backlog
from journal.node.commands import Commands
from journal.node.config import Environment
from journal.node.tails import TailHub
from journal.node.writer import Writer
from journal.offers import LEASE_REVOKE
from journal.paxos.messages import AcceptedValue
from journal.space import Folded, Space
from journal.space.work import OPERATION, Steps
from journal.types import Slot

WOKEN: Final = 8
"""So many tails are woken at the cost of a plain offer."""
STEPS_PART: Final = 4
"""A slot that is folded in steps gets this part of a turn's share: it fills one turn after the other, and
between them everybody else must get along, on a busy machine, too."""
LONG_S: Final = 0.1
"""From then on keep-alives pass the slot, and reads wait for it beyond their timeout."""

UNREADABLE = (ProtocolViolation, ValueError, TypeError, LookupError, OverflowError)
"""What a fold may raise over an entry that never was checked (``checked``)."""


class Folding:
    """Chosen entries on their way into the space, and from there to whoever waits for them."""

    def __init__(
        self,
        env: Environment,
        space: Space,
        checked: Checked,
        writer: Writer,
        tails: TailHub,
        admission: Admission,
        commands: Commands,
    ) -> None:
        self.work_max = env.config.limits.turn_work_max
        """With so much folded a turn begins no further slot (``journal.space.work``)."""
        self._space = space
        self._checked = checked
        self._writer = writer
        self._tails = tails
        self._admission = admission
        self._commands = commands
        self._counters = env.counters
        self._clock = env.clock
        self._waiting: deque[AcceptedValue] = deque()
        self._backlog = Backlog()
        self._steps: Steps[Folded] | None = None
        """Of the first that waits, if it is half folded."""
        self._spent_s = 0.0
        """On the steps before."""
        self._revoked: dict[Slot, set[int] | None] = {}
        """By waiting slot that a keep-alive has passed: the leases that it may end."""

    def __len__(self) -> int:
        """Slots that wait to be folded."""
        return len(self._waiting)

    @property
    def is_halfway(self) -> bool:
        """Whether a slot is half folded. Then the space can be read, and nothing else."""
        return self._steps is not None

    @property
    def bytes(self) -> int:
        """Of entries that are not folded yet, or whose fold is not in storage."""
        return self._backlog.bytes

    @property
    def is_long(self) -> bool:
        """Whether the slot that is half folded has taken ``LONG_S`` already."""
        return self.is_halfway and self._spent_s >= LONG_S

    def outlives(self, lease: int, slot: Slot) -> bool:
        """Say whether a long fold is under way, and ``lease`` is sure to be there once ``slot`` is folded."""
        if not self.is_long or slot > self._waiting[-1].slot or lease not in self._space.leases:
            return False
        known = self._revoked
        self._revoked = {
            it.slot: known[it.slot] if it.slot in known else _revoked_by(it.value) for it in self._waiting
        }
        return all(revoked is not None and lease not in revoked for revoked in self._revoked.values())

    def chosen(self, entries: Sequence[AcceptedValue]) -> None:
        """Take entries in, in slot order."""
        self._waiting.extend(entries)
        self._backlog.chosen(entries)

    def stored(self, slot: Slot) -> None:
        """All folds up to ``slot`` are in storage."""
        self._backlog.stored(slot)

    def installed(self, slot: Slot) -> None:
        """A snapshot has taken the place of all folds up to ``slot``, and the space is to be loaded again."""
        self._steps = None
        while self._waiting and self._waiting[0].slot <= slot:
            self._waiting.popleft()
        self._backlog.stored(slot)

    def fold(self, now: float) -> int:
        """Fold what a turn has room for; return the number of offers. Raises ``EntryUnreadable``."""
        offers = work = 0
        counters, clock = self._counters, self._clock
        while self._waiting and work < self.work_max:
            entry = self._waiting[0]
            started = clock.now()
            try:
                if self._steps is None:
                    decoded = self._admission.decoded(entry.slot, entry.value) or self._checked.take(
                        entry.value
                    )
                    batches, is_searching = decoded or (None, kind_of(entry.value) == KIND_OFFERS)
                    if is_searching:
                        self._steps = self._space.fold_in_steps(entry.slot, entry.value, batches)
                    else:
                        folded = self._space.fold(entry.slot, entry.value, batches)
                if self._steps is not None:
                    try:
                        while work < self.work_max // STEPS_PART:
                            work += next(self._steps)
                        self._spent_s += clock.now() - started
                        return offers
                    except StopIteration as over:
                        folded = over.value
                        self._steps = None
            except UNREADABLE as error:
                raise EntryUnreadable(
                    f"slot {entry.slot} holds an entry that this version cannot fold: {error!r}"
                ) from error
            self._waiting.popleft()
            proposed_at = self._admission.proposed_at(entry.slot)
            ended = clock.now()
            counters.entries_applied += 1
            counters.fold_s.observe(self._spent_s + ended - started)
            self._spent_s = 0.0
            if proposed_at is not None:
                counters.commit_s.observe(ended - proposed_at)
            self._writer.space(folded.writes, now)
            if folded.older_bytes:
                self._writer.weigh(folded.older_bytes)
            elif folded.kind == KIND_COMPACTION:
                self._writer.compacted(self._space.compacted)
            work += self._tails.publish(entry, folded) // WOKEN
            self._admission.folded(folded, entry.value, now, self._writer.last_sync_s)
            self._commands.folded(entry.slot, self._space.revision)
            work += 1
            if kind_of(entry.value) == KIND_OFFERS:
                count = sum(len(verdicts) for verdicts in folded.verdicts)
                accepted = folded.revision - folded.before
                offers += count
                work += count + OPERATION * len(self._space.changed.records)
                counters.offers_applied += count
                counters.offers_accepted += accepted
                if accepted != count:
                    counters.verdicts(folded.verdicts)
        return offers


def _revoked_by(entry: bytes) -> set[int] | None:
    """Return the leases that an entry may end; None if it cannot be read."""
    try:
        batches = unpack_offers(entry)[1] if kind_of(entry) == KIND_OFFERS else ()
        mutations = (mutation for batch in batches for offer in batch[3] for mutation in offer[6])
        return {mutation[1] for mutation in mutations if mutation[0] == LEASE_REVOKE}
    except UNREADABLE:
        return None
