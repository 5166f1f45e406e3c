"""Lets one client's contending transactions take turns, instead of racing each other and sleeping.

A transaction *claims* what it both read and wrote: a key, or a scanned range. After a conflict it also claims
the key that caused it. Of those with a claim in common, only the holder of the turn submits its offer. The
others would be rejected, so each waits for its own turn and then runs again.

Turns only save work. The journal still validates every offer, so a line that has stopped moving is dissolved:
its holder may be waiting for an unreachable journal, or for one of the transactions behind it.
"""

import threading
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Set
from itertools import islice

Signal = tuple[Callable[[], object], Callable[[], Awaitable[object]]]
"""``(wake, wait)``: ``wait()`` returns once ``wake()`` has been called, which may be done once."""

OVERTAKES_MAX = 4
"""How often the first of a line may be overtaken while it waits for another of its claims."""
CANDIDATES_MAX = 32
"""How far back in a free line a turn is sought whose other claims are free, too."""


class Turn:
    """A transaction's place in the lines of its claims."""

    __slots__ = ("claims", "is_waiting", "runs", "wake")

    def __init__(self, claims: Set[Hashable]) -> None:
        self.claims = claims
        self.is_waiting = False
        self.runs = 0
        """Counts the transaction's runs. While those behind it see this change, they keep waiting."""
        self.wake: Callable[[], object] | None = None


class _Line:
    """The holder of one claim, and the turns that wait for it, oldest first."""

    __slots__ = ("holder", "overtakes", "waiting")

    def __init__(self) -> None:
        self.holder: Turn | None = None
        self.waiting: OrderedDict[Turn, None] = OrderedDict()
        self.overtakes = 0  # of the first that waits

    def is_first(self, turn: Turn) -> bool:
        return next(iter(self.waiting), turn) is turn

    def is_free_for(self, turn: Turn) -> bool:
        return self.holder is None and (self.overtakes < OVERTAKES_MAX or self.is_first(turn))

    def remove(self, turn: Turn) -> None:
        if self.is_first(turn):
            self.overtakes = 0
        self.waiting.pop(turn, None)


class Turns:
    """The lines of one client, by claim. Any thread may use it.

    A turn takes all of its claims at once, and the oldest is first in each of its lines. So none deadlocks
    or starves.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()  # the garbage collector may close a coroutine, which then leaves
        self._lines: dict[Hashable, _Line] = {}
        self._turns: OrderedDict[Turn, None] = OrderedDict()

    def __contains__(self, turn: Turn) -> bool:
        return turn in self._turns

    def join(self, turn: Turn) -> bool:
        """Take the claims of ``turn`` and return True, or else put it at the end of their lines."""
        with self._lock:
            self._turns[turn] = None
            lines = [
                self._lines.get(claim) or self._lines.setdefault(claim, _Line()) for claim in turn.claims
            ]
            turn.is_waiting = not _take(turn, lines)
            for line in lines if turn.is_waiting else ():
                line.waiting[turn] = None
            return not turn.is_waiting

    def leave(self, turn: Turn) -> None:
        """Remove ``turn``, and pass its claims on. Idempotent."""
        with self._lock:
            for line in self._remove(turn):
                for following in [*islice(line.waiting, CANDIDATES_MAX)] if line.holder is None else ():
                    if _take(following, [self._lines[claim] for claim in following.claims]):
                        _wake(following)
                        break

    def dissolve(self, turn: Turn) -> None:
        """Remove and wake all turns in the lines of ``turn``."""
        with self._lock:
            lines = [self._lines[claim] for claim in turn.claims] if turn in self._turns else []
            others = [other for line in lines for other in (*reversed(line.waiting), line.holder) if other]
            for other in others:
                self.leave(other)
                _wake(other)

    async def wait(self, turn: Turn, signal: Callable[[float], Signal], stall_s: float) -> None:
        """Wait until ``turn`` holds its claims. If its lines do not move for ``stall_s``, dissolve them."""
        progress = None
        while True:
            with self._lock:
                if not turn.is_waiting:
                    return
                before, progress = progress, self._progress(turn)
                if progress == before:
                    self.dissolve(turn)
                    return
                turn.wake, woken = signal(stall_s)
            await woken()

    def _remove(self, turn: Turn) -> list[_Line]:
        """Remove ``turn``; return those of its lines in which others wait."""
        self._turns.pop(turn, None)
        lines = []
        for claim in turn.claims:
            if (line := self._lines.get(claim)) is not None:
                if line.holder is turn:
                    line.holder = None
                if line.waiting:
                    line.remove(turn)
                if line.waiting:
                    lines.append(line)
                elif line.holder is None:
                    del self._lines[claim]
        return lines

    def _progress(self, turn: Turn) -> list[tuple[Turn, int]]:
        """Return a value that changes while the turns ahead of ``turn`` make progress. A line may be kept for
        a turn that waits elsewhere, so the client's oldest counts too; a stuck holder soon becomes that."""
        ahead = next(iter(self._turns)), *(self._lines[claim].holder for claim in turn.claims)
        return [(other, other.runs) for other in ahead if other is not None]


def _take(turn: Turn, lines: list[_Line]) -> bool:
    """Make ``turn`` the holder of all of ``lines``, if they are free for it."""
    for line in lines:
        if not line.is_free_for(turn):
            return False
    for line in lines:
        line.holder = turn
        if line.waiting:
            line.overtakes += 1
            line.remove(turn)
    return True


def _wake(turn: Turn) -> None:
    wake, turn.wake, turn.is_waiting = turn.wake, None, False
    if wake is not None:
        wake()
