"""The apply loop: folds chosen entries into the key space in slot order, a bounded amount at a time.

A single offer may take seconds: it may delete a million keys, or compute on a large value a thousand times.
So a slot whose cost depends on the key space is folded in steps (``Space.fold_in_steps``), over several
loop iterations. Meanwhile clients see the previous slot's state, and the node keeps answering its peers.
"""

from collections import deque
from collections.abc import Sequence
from math import inf
from typing import Final

from journal.entries import KIND_COMPACTION, KIND_OFFERS, UNREADABLE, kind_of, unpack_offers
from journal.errors import EntryUnreadable
from journal.intake.admission import Admission
from journal.intake.entry_check import EntryValidator
from journal.node.config import Environment
from journal.node.disk.writer import RECORD_BYTES, Writer
from journal.node.fold.backlog import Backlog
from journal.node.fold.tails import TailHub
from journal.node.requests.commands import CommandQueue
from journal.offer_parts import KIND, LEASE_ID, MUTATIONS, OFFERS
from journal.offers import LEASE_REVOKE
from journal.paxos.messages import AcceptedValue
from journal.space import Folded, Space
from journal.space.work import OPERATION, PAUSE_AFTER_S, Steps
from journal.types import Slot

WAKEUPS_PER_OFFER: Final = 8
"""Waking this many tails costs as much as folding one simple offer."""
STEPS_DIVISOR: Final = 4
"""A slot that is folded incrementally gets 1/N of each loop iteration's work budget. It uses all of that
every time, and other work must still make progress between iterations, even on a busy machine."""
SLOW_S: Final = 0.02
"""Once one slot has been folding this long, readers leave it most of the time (``rpc.server.shares``)."""
LONG_S: Final = 0.1
"""Once one slot has been folding this long, keep-alives do not wait for it, and reads do not time out."""


class Folding:
    """Queue of chosen entries. Folds them and passes the results to the writer, tails and waiting callers."""

    def __init__(
        self,
        env: Environment,
        space: Space,
        checked: EntryValidator,
        writer: Writer,
        tails: TailHub,
        admission: Admission,
        commands: CommandQueue,
    ) -> None:
        self.work_max = env.config.limits.turn_work_max
        """Work budget per call of ``fold``; no further slot is started once it is spent (``space.work``)."""
        self._space = space
        self._validator = checked
        self._writer = writer
        self._tails = tails
        self._admission = admission
        self._commands = commands
        self._counters = env.counters
        self._clock = env.clock
        self._waiting: deque[AcceptedValue] = deque()
        self._backlog = Backlog()
        self._steps: Steps[Folded] | None = None
        """Remaining steps of the first waiting slot, if it is partly folded."""
        self._spent_s = 0.0
        """Time spent so far on the partly folded slot."""
        self._revoked: dict[Slot, set[int] | None] = {}
        """Cache for ``lease_survives``: the leases that each waiting slot may revoke."""

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def is_mid_slot(self) -> bool:
        """True while a slot is partly folded. The key space then supports only reads."""
        return self._steps is not None

    @property
    def waits_for_disk(self) -> bool:
        """True if no further slot is begun until the writer has stored earlier results."""
        return self._steps is None and self._writer.is_behind

    @property
    def bytes(self) -> int:
        """Size of the entries that are not yet folded, or whose results are not yet in storage."""
        return self._backlog.bytes

    @property
    def is_slow(self) -> bool:
        """True if the partly folded slot has already taken ``SLOW_S``."""
        return self.is_mid_slot and self._spent_s >= SLOW_S

    @property
    def is_long(self) -> bool:
        """True if the partly folded slot has already taken ``LONG_S``."""
        return self.is_mid_slot and self._spent_s >= LONG_S

    def lease_survives(self, lease: int, slot: Slot) -> bool:
        """Return whether ``lease`` is sure to exist after ``slot``. Checked only during a long fold."""
        if not self.is_long or slot > self._waiting[-1].slot or lease not in self._space.leases:
            return False
        cached = self._revoked
        self._revoked = {
            entry.slot: cached[entry.slot] if entry.slot in cached else _revoked_by(entry.value)
            for entry in self._waiting
        }
        return all(revoked is not None and lease not in revoked for revoked in self._revoked.values())

    def chosen(self, entries: Sequence[AcceptedValue]) -> None:
        """Queue newly chosen entries, in slot order."""
        self._waiting.extend(entries)
        self._backlog.chosen(entries)

    def stored(self, slot: Slot) -> None:
        """Record that the results of all slots up to ``slot`` are in storage."""
        self._backlog.stored(slot)

    def installed(self, slot: Slot) -> None:
        """Drop the slots up to ``slot``, which a snapshot has replaced. The caller reloads the key space."""
        self._steps = None
        while self._waiting and self._waiting[0].slot <= slot:
            self._waiting.popleft()
        self._backlog.stored(slot)

    def fold(self, now: float) -> int:
        """Fold queued entries for one turn; return the offer count. Raises ``EntryUnreadable``."""
        offers = work = 0
        counters, clock = self._counters, self._clock
        pause_at, ended = clock.now() + PAUSE_AFTER_S, -inf
        while self._waiting and work < self.work_max and ended < pause_at:
            if self._writer.space_writes and self.waits_for_disk:
                break
            entry = self._waiting[0]
            started = clock.now()
            try:
                if self._steps is None:
                    decoded = self._admission.decoded(entry.slot, entry.value) or self._validator.take(
                        entry.value
                    )
                    batches, is_cost_unknown = decoded or (None, kind_of(entry.value) == KIND_OFFERS)
                    if is_cost_unknown:
                        self._steps = self._space.fold_in_steps(entry.slot, entry.value, batches)
                    else:
                        folded = self._space.fold(entry.slot, entry.value, batches)
                if self._steps is not None:
                    try:
                        while work < self.work_max // STEPS_DIVISOR:
                            work += next(self._steps)
                            if clock.now() >= pause_at:
                                break
                        self._spent_s += clock.now() - started
                        return offers
                    except StopIteration as finished:
                        folded = finished.value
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
            are_large = len(folded.outcome) > len(entry.value) + RECORD_BYTES  # computed values, deleted keys
            self._writer.space(folded.writes, now, are_large=are_large)
            if folded.moves:
                self._writer.move(folded.moves)
            if folded.older_bytes:
                self._writer.add_old_versions(folded.older_bytes)
            elif folded.kind == KIND_COMPACTION:
                self._writer.compacted(self._space.compacted)
            work += self._tails.publish(entry, folded) // WAKEUPS_PER_OFFER
            self._admission.folded(folded, entry.value, now, self._writer.last_sync_s)
            self._commands.folded(entry.slot, self._space.revision)
            work += 1
            if folded.kind == KIND_OFFERS:
                count = sum(map(len, folded.verdicts))
                accepted = folded.revision - folded.before
                offers += count
                work += count + OPERATION * len(self._space.changed.records)
                counters.offers_applied += count
                counters.offers_accepted += accepted
                if accepted != count:
                    counters.verdicts(folded.verdicts)
        return offers


def _revoked_by(entry: bytes) -> set[int] | None:
    """Return the leases that an entry may revoke; None if it cannot be decoded."""
    try:
        batches = unpack_offers(entry)[1] if kind_of(entry) == KIND_OFFERS else ()
        mutations = (
            mutation for batch in batches for offer in batch[OFFERS] for mutation in offer[MUTATIONS]
        )
        return {mutation[LEASE_ID] for mutation in mutations if mutation[KIND] == LEASE_REVOKE}
    except UNREADABLE:
        return None
