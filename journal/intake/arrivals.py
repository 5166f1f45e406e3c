"""Queue of client batches awaiting validation. Keeps their order, and keeps the event loop responsive. PURE.

Normally a batch is validated on arrival, in under a millisecond. But one may hold two megabytes of tiny
mutations, and many may arrive at once. So large batches, those over the work budget of the current loop
iteration, and all that arrive after them are queued here and validated incrementally in later iterations.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from journal.errors import JournalError, Overloaded
from journal.intake.admission import RETRY_AFTER_MS, Reply
from journal.intake.gate import unpack_batch, unpack_in_steps
from journal.limits import Limits
from journal.offers import RawBatch
from journal.security.policy import Caller
from journal.space.work import Steps

LARGE_BYTES: Final = 64 * 1024
"""Client batches larger than this are validated over several event-loop iterations."""
AUTHORIZE_STEP_OFFERS: Final = 32
"""Offers authorized per step of an incremental validation."""

Authorizer = Callable[[Caller, bytes, Sequence[Any]], None]
"""Authorizes a caller's raw offers under a client id. Raises ``PermissionDenied``."""


class Arrivals:
    """One node's validation queue. ``take`` receives each valid batch in arrival order, and may raise."""

    def __init__(self, limits: Limits, take: Callable[[RawBatch, Reply], None]) -> None:
        self.judge: Authorizer | None = None
        """Checks that a caller may submit its offers. If None, all offers are allowed."""
        self._limits = limits
        self._take = take
        self._waiting: deque[tuple[bytes, Reply, Caller | None]] = deque()
        self._bytes = 0
        self._steps: Steps[RawBatch] | None = None  # the validation of the first queued message
        self.work_done = 0
        """Validation work since the last call of ``work``. 0 means that ``work`` need not be called."""

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, data: bytes, reply: Reply, caller: Caller | None = None) -> None:
        """Validate a message and pass it to ``take``. Errors are raised, or sent to ``reply`` if it had to
        queue. Raises ``Overloaded`` if the queue is full. ``caller`` is None for the node's own offers."""
        if self._waiting or len(data) > LARGE_BYTES or self.work_done >= self._limits.arrivals_work_max:
            if self._bytes + len(data) > self._limits.inflight_bytes_max:
                raise Overloaded("inflight_bytes_max", self._limits.inflight_bytes_max, RETRY_AFTER_MS)
            self._waiting.append((data, reply, caller))
            self._bytes += len(data)
            self.work_done += 1
            return
        batch = unpack_batch(data, self._limits)
        self.work_done += batch.work
        if caller is not None and self.judge is not None:
            self.judge(caller, batch.client, batch.offers)
        self._take(batch, reply)

    def work(self) -> None:
        """Validate queued batches until ``arrivals_work_max``, the budget of one loop iteration, is spent."""
        self.work_done = 0
        while self._waiting and self.work_done < self._limits.arrivals_work_max:
            data, reply, caller = self._waiting[0]
            try:
                if self._steps is None:
                    self._steps = self._in_steps(data, caller)
                self.work_done += next(self._steps)
                continue
            except StopIteration as finished:
                result: RawBatch | JournalError = finished.value
            except JournalError as error:
                result = error
            self._steps = None
            self._waiting.popleft()
            self._bytes -= len(data)
            if isinstance(result, JournalError):
                reply(result)
                continue
            try:
                self._take(result, reply)
            except JournalError as error:
                reply(error)
        if not self._waiting:
            self.work_done = 0

    def fail(self, error: JournalError) -> None:
        """Fail all batches that await validation with ``error``. None of them was proposed."""
        waiting, self._waiting, self._steps, self._bytes = self._waiting, deque(), None, 0
        for _data, reply, _caller in waiting:
            reply(error)

    def _in_steps(self, data: bytes, caller: Caller | None) -> Steps[RawBatch]:
        batch = yield from unpack_in_steps(data, self._limits)
        if caller is not None and self.judge is not None:
            for start in range(0, len(batch.offers), AUTHORIZE_STEP_OFFERS):
                offers = batch.offers[start : start + AUTHORIZE_STEP_OFFERS]
                self.judge(caller, batch.client, offers)
                yield len(offers)
        return batch
