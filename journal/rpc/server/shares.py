"""Time slices of a node's event loop, for the work of tails, watches and scans.

Yielding between two reads is not enough: the loop runs every ready task before it polls the network again, so
500 readers with 10 ms each delay a heartbeat by 5 s. A ``Share`` bounds all of its readers together.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from enum import Enum, auto
from itertools import cycle
from math import inf
from operator import attrgetter
from typing import Any, Final, NamedTuple

from journal.intake.parties import Party, party_of
lazy from journal.node.fold.tails import TailHub
lazy from journal.security.policy import Caller

CURRENT_SLICE_S: Final = 0.025
CATCH_UP_SLICE_S: Final = 0.01
SCAN_SLICE_S: Final = 0.025
CURRENT_BYTES_MAX: Final = 1024 * 1024
"""A tail or watch that lags by more bytes than this is served from the catch-up time slice."""
STEP_COST_S_MAX: Final = 0.25
"""Cap on the time charged for one step, since the process may have been suspended during it."""
SKIPPED_SLICES_MAX: Final = 9
"""While all writes wait for one expensive slot, readers leave it this many slices for each of their own."""
SEND_S_PER_BYTE: Final = 4e-9
"""Estimated time per response byte for framing, encrypting and writing, which happen after a read."""
SLOW_STEP_S: Final = 0.0003
"""A read that takes less costs about as much as its call does anyway."""
SLOW_WINDOW_S: Final = 0.25
"""In this time, one party's slow reads may take ``SCAN_SLICE_S`` before they wait for the scans' slice."""


class _Step(NamedTuple):
    position: float
    work: Callable[[], Any]
    result: asyncio.Future[Any]


class Order(Enum):
    NEAREST_FIRST = auto()
    """A reader that missed little does not wait for many that missed much."""
    FIRST_COME = auto()
    """No reader starves."""
    FURTHEST_FIRST = auto()
    """Readers that are further behind reach the others, and from there on they share one pass."""


CATCH_UP_ORDERS: Final = (*(Order.NEAREST_FIRST, Order.FURTHEST_FIRST) * 2, Order.FIRST_COME)


class Share:
    """A time slice of the event loop: runs read steps for ``slice_s``, then lets the loop poll the network.

    With ``pauses``, it then also waits for as long as the slice took, and so gets half of the time at most.
    While ``writes_wait`` for an expensive slot, it gets far less, because the fold takes only a short step
    between two slices.

    Slices take turns at the ``orders`` in which they serve the waiting readers.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        slice_s: float,
        writes_wait: Callable[[], bool],
        *,
        pauses: bool,
        orders: Sequence[Order] = (Order.NEAREST_FIRST, Order.FIRST_COME),
    ) -> None:
        self._loop = loop
        self._slice_s = slice_s
        self._writes_wait = writes_wait
        self._pauses = pauses
        self._used_s = 0.0
        self._is_exhausted = False
        self._orders = cycle(orders)
        self._waiting: OrderedDict[asyncio.Future[Any], _Step] = OrderedDict()

    @property
    def has_time(self) -> bool:
        """True if ``submit`` would run a step at once, so that the caller may as well ``charge`` it."""
        return not self._is_exhausted

    def submit[T](self, position: float, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run a step of the reader at revision ``position``: at once, if the slice has time left.

        Cancelling the returned future withdraws the step.
        """
        step = _Step(position, work, self._loop.create_future())
        if self._is_exhausted:
            self._waiting[step.result] = step
            step.result.add_done_callback(self._waiting.pop)
        else:
            self._run(step)
        return step.result

    def submit_first[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Submit a read step ahead of all waiting ones, because its reader holds data in memory meanwhile."""
        result = self.submit(inf, work)
        if not result.done():
            self._waiting.move_to_end(result, last=False)
        return result

    def charge[T](self, work: Callable[[], T]) -> T:
        """Run ``work`` at once, and count its duration against the time slice."""
        began = self._loop.time()
        try:
            return work()
        finally:
            self._used_s += min(self._loop.time() - began, STEP_COST_S_MAX)
            if self._used_s > self._slice_s and not self._is_exhausted:
                self._end_slice()

    def charge_sending(self, size: int) -> None:
        """Count the time to send ``size`` bytes against the slice: even cached data takes time to send."""
        self._used_s += size * SEND_S_PER_BYTE

    def _run(self, step: _Step) -> None:
        try:
            step.result.set_result(self.charge(step.work))
        except Exception as error:
            step.result.set_exception(error)
            step.result.exception()  # otherwise asyncio logs it if the reader has gone

    def _end_slice(self) -> None:
        # Even without a pause it is a timer, which runs after the callbacks of the next poll.
        self._loop.call_later(self._used_s if self._pauses else 0, self._begin_slice)
        self._is_exhausted, self._used_s = True, 0.0

    def _begin_slice(self, skipped: int = 0) -> None:
        if skipped < SKIPPED_SLICES_MAX and self._writes_wait():
            self._loop.call_later(self._slice_s, self._begin_slice, skipped + 1)
            return
        if self._pauses and self._used_s > self._slice_s:  # charged during the pause
            self._end_slice()
            return
        self._is_exhausted = False
        steps, order = list(self._waiting.values()), next(self._orders)
        if order is Order.NEAREST_FIRST:
            steps.sort(key=attrgetter("position"), reverse=True)
        elif order is Order.FURTHEST_FIRST:
            steps.sort(key=lambda step: -inf if step.position == inf else step.position)
        for step in steps:
            if not step.result.done():
                self._run(step)
            if self._is_exhausted:
                break


class ReaderShares:
    """A node's time slices for readers. Up-to-date tails never queue behind those that catch up."""

    def __init__(self, loop: asyncio.AbstractEventLoop, writes_wait: Callable[[], bool]) -> None:
        self.current = Share(loop, CURRENT_SLICE_S, writes_wait, pauses=False)
        self.catch_up = Share(loop, CATCH_UP_SLICE_S, writes_wait, pauses=True, orders=CATCH_UP_ORDERS)
        self.scans = Share(loop, SCAN_SLICE_S, writes_wait, pauses=False)
        """The slice for scans and large Gets. Those with the fewest steps so far go first."""

    def for_reader(self, hub: TailHub, first: int) -> Share:
        """Return the time slice (current or catch-up) for a tail that needs revision ``first`` next."""
        return self.current if hub.is_within(first, CURRENT_BYTES_MAX) else self.catch_up


class SmallReads:
    """Runs reads that are usually quick at once, such as a Get of a few keys or the plan of an etcd write.
    Thousands of slow ones would stop the node, so a party that makes those must queue with the scans."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, queue: Callable[[int, Callable[[], Any]], Awaitable[Any]]
    ) -> None:
        """``queue`` runs a step in the scans' slice (``Edge.read_in_share``)."""
        self._time, self._queue = loop.time, queue
        self._used_s: dict[Party, float] = {}
        self._ends_at = -inf

    async def run[T](self, caller: Caller, step: Callable[[], T]) -> T:
        began = self._time()
        if began < self._ends_at and self._used_s.get(party_of(b"", caller), 0.0) > SCAN_SLICE_S:
            result: T = await self._queue(0, step)
            return result
        try:
            return step()
        finally:
            if (took_s := self._time() - began) > SLOW_STEP_S:
                if began >= self._ends_at:
                    self._used_s, self._ends_at = {}, began + took_s + SLOW_WINDOW_S
                party = party_of(b"", caller)
                self._used_s[party] = self._used_s.get(party, 0.0) + took_s
