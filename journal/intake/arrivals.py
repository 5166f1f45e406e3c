"""Queue of client batches awaiting validation. Keeps the event loop responsive. PURE.

Normally a batch is validated on arrival, in under a millisecond. But one may hold two megabytes of tiny
mutations, and many may arrive at once. So large batches, those over the work budget of the current loop
iteration, and all that arrive after them are queued here and validated incrementally in later iterations.
Parties take turns at that, step by step, and each client's batches keep their order.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from journal.errors import JournalError, Overloaded
from journal.intake.admission import BATCH_WORK, RETRY_AFTER_MS
from journal.intake.gate import unpack_batch, unpack_in_steps
from journal.intake.parties import Holdings, Party, client_of, party_of
from journal.intake.proposals import Reply
from journal.intake.work_queue import WorkQueue
from journal.limits import Limits
from journal.offers import RawBatch
from journal.security.policy import Caller
from journal.space.work import UNKNOWN, Steps
from journal.util.lazy import dataclass

LARGE_BYTES: Final = 64 * 1024
"""Client batches larger than this are validated over several event-loop iterations."""
AUTHORIZE_STEP_OFFERS: Final = 32
"""Offers authorized per step of an incremental validation."""
TURN_WORK: Final = 1_024
"""The work of validating one party's batches before the next party has its turn."""

Authorizer = Callable[[Caller, bytes, Sequence[Any]], None]
"""Authorizes a caller's raw offers under a client id. Raises ``PermissionDenied``."""


@dataclass(slots=True)
class _Arrival:
    size: int
    reply: Reply
    party: Party
    caller: Caller | None
    steps: Steps[RawBatch]


class Arrivals:
    """One node's validation queue. ``take`` receives each valid batch with its caller, and may raise."""

    def __init__(self, limits: Limits, take: Callable[[RawBatch, Reply, Caller | None], None]) -> None:
        self.judge: Authorizer | None = None
        """Checks that a caller may submit its offers. If None, all offers are allowed."""
        self._limits = limits
        self._take = take
        self._waiting = WorkQueue[_Arrival](TURN_WORK)
        self._bytes = 0
        self._bytes_held = Holdings()
        self.work_done = 0
        """Validation work since the last call of ``work``. 0 means that ``work`` need not be called."""

    def __len__(self) -> int:
        return self._waiting.count

    def add(self, data: bytes, reply: Reply, caller: Caller | None = None) -> None:
        """Validate a message and pass it to ``take``. Errors are raised, or sent to ``reply`` if it had to
        queue. Raises ``Overloaded`` if the queue is full. ``caller`` is None for the node's own offers."""
        limits, size = self._limits, len(data)
        if self._waiting.count or size > LARGE_BYTES or self.work_done >= limits.arrivals_work_max:
            party = party_of(client := client_of(data), caller)
            if not self._bytes_held.may_leave(party, limits.inflight_bytes_max - self._bytes - size):
                raise Overloaded("inflight_bytes_max", limits.inflight_bytes_max, RETRY_AFTER_MS)
            self._waiting.add(
                party, client, _Arrival(size, reply, party, caller, self._in_steps(data, caller))
            )
            self._bytes += size
            self._bytes_held.take(party, size)
            self.work_done += 1
            return
        batch = unpack_batch(data, limits)
        self.work_done += batch.work % UNKNOWN
        if caller is not None and self.judge is not None:
            self.judge(caller, batch.client, batch.offers)
        self._take(batch, reply, caller)

    def work(self) -> None:
        """Validate queued batches until ``arrivals_work_max``, the budget of one loop iteration, is spent."""
        self.work_done, waiting = 0, self._waiting
        while waiting.count and self.work_done < self._limits.arrivals_work_max:
            arrival, work = waiting.first(), 0
            work_max = min(TURN_WORK, self._limits.arrivals_work_max - self.work_done)
            try:
                while work < work_max:
                    work += next(arrival.steps) % UNKNOWN
                waiting.charge(work)
                self.work_done += work
                continue
            except StopIteration as finished:
                result: RawBatch | JournalError = finished.value
            except JournalError as error:
                result = error
            waiting.pop(work + BATCH_WORK)
            self.work_done += work + BATCH_WORK
            self._bytes -= arrival.size
            self._bytes_held.give_back(arrival.party, arrival.size)
            if isinstance(result, JournalError):
                arrival.reply(result)
                continue
            try:
                self._take(result, arrival.reply, arrival.caller)
            except JournalError as error:
                arrival.reply(error)
        if not waiting.count:
            self.work_done = 0
            waiting.clear()

    def fail(self, error: JournalError) -> None:
        """Fail all batches that await validation with ``error``. None of them was proposed."""
        arrivals, self._bytes = list(self._waiting), 0
        self._waiting.clear()
        self._bytes_held.clear()
        for arrival in arrivals:
            arrival.reply(error)

    def _in_steps(self, data: bytes, caller: Caller | None) -> Steps[RawBatch]:
        batch = yield from unpack_in_steps(data, self._limits)
        if caller is not None and self.judge is not None:
            for start in range(0, len(batch.offers), AUTHORIZE_STEP_OFFERS):
                offers = batch.offers[start : start + AUTHORIZE_STEP_OFFERS]
                self.judge(caller, batch.client, offers)
                yield len(offers)
        return batch
