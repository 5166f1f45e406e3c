"""Lets one client's contending transactions take turns, instead of racing each other and sleeping.

A transaction *claims* what it both read and wrote: a key, or a scanned range. Of those with a claim in
common, only the first in line submits its offer. The others would be rejected, so each waits for its turn and
then runs again.

Turns only save work. The journal still validates every offer, so a line that has stopped moving is dissolved:
its first transaction may be waiting for an unreachable journal, or for one of those behind it.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Set

Signal = tuple[Callable[[], object], Callable[[], Awaitable[object]]]
"""``(wake, wait)``: ``wait()`` returns once ``wake()`` has been called, which may be done once."""


class Turn:
    """A transaction's place in the lines of its claims."""

    __slots__ = ("claims", "runs", "wake")

    def __init__(self, claims: Set[Hashable]) -> None:
        self.claims = claims
        self.runs = 0
        """Counts the transaction's runs. While those behind it see this change, they keep waiting."""
        self.wake: Callable[[], object] | None = None


class Turns:
    """The lines of one client, by claim. Any thread may use it.

    All lines are in the order of joining, so the oldest turn is first in each of its lines: none deadlocks.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()  # the garbage collector may close a coroutine, which then leaves
        self._lines: dict[Hashable, OrderedDict[Turn, None]] = {}
        self._turns: OrderedDict[Turn, None] = OrderedDict()

    def __contains__(self, turn: Turn) -> bool:
        return turn in self._turns

    def join(self, turn: Turn) -> bool:
        """Put ``turn`` at the end of its lines; return whether they were all empty."""
        is_first = True
        with self._lock:
            self._turns[turn] = None
            for claim in turn.claims:
                if (line := self._lines.get(claim)) is None:
                    line = self._lines[claim] = OrderedDict()
                else:
                    is_first = False
                line[turn] = None
        return is_first

    def leave(self, turn: Turn) -> None:
        """Remove ``turn``, and wake those that are now first in all of their lines. Idempotent."""
        with self._lock:
            self._turns.pop(turn, None)
            for claim in turn.claims:
                if (line := self._lines.get(claim)) is None:
                    continue
                line.pop(turn, None)
                if not line:
                    del self._lines[claim]
                elif self._may_run(following := next(iter(line))):
                    _wake(following)

    async def wait(self, turn: Turn, signal: Callable[[float], Signal], stall_s: float) -> None:
        """Wait until ``turn`` is first in its lines. If they do not move for ``stall_s``, dissolve them."""
        progress = None
        while True:
            with self._lock:
                if self._may_run(turn):
                    return
                before, progress = progress, self._progress(turn)
                if progress == before:
                    self._dissolve(turn)
                    return
                turn.wake, woken = signal(stall_s)
            await woken()

    def _may_run(self, turn: Turn) -> bool:
        return turn not in self._turns or all(next(iter(self._lines[claim])) is turn for claim in turn.claims)

    def _progress(self, turn: Turn) -> list[tuple[Turn, int]]:
        """Return a value that changes while the turns ahead of ``turn`` make progress. The first of its lines
        may be waiting in another line, so the oldest turn counts too; a stuck turn soon becomes that one."""
        lines = self._turns, *(self._lines[claim] for claim in turn.claims)
        return [(first := next(iter(line)), first.runs) for line in lines]

    def _dissolve(self, turn: Turn) -> None:
        for other in [other for claim in turn.claims for other in self._lines[claim]]:
            self.leave(other)
            _wake(other)


def _wake(turn: Turn) -> None:
    wake, turn.wake = turn.wake, None
    if wake is not None:
        wake()
