"""Runs a controller's I/O, key by key.

* A key has one call at a time, however often it is added.
* Calls are limited overall and for each team, and teams that wait take turns.
* A call that raises is retried with backoff, and its key is listed as failing until a call succeeds.
"""

import random
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import field
from weakref import WeakValueDictionary

import trio

from cluster.controller import Key
from journal.util.backoff import Backoff
from journal.util.lazy import dataclass

Call = Callable[[Key], Awaitable[float | None]]
"""Returns in how many seconds to call again, or None if the key is done."""
Report = Callable[[Key, Exception], object]
"""Logs a key's error, unless it is the same as the last."""


@dataclass(slots=True)
class _Entry:
    team: str = ""
    is_added: bool = True
    """Since its latest call began."""
    hurried: trio.Event = field(default_factory=trio.Event)


class Runner:
    def __init__(
        self,
        *,
        backoff_s: tuple[float, float],
        calls_max: int = sys.maxsize,
        team_calls_max: int = sys.maxsize,
        gap_s: float = 0.0,
    ) -> None:
        """``backoff_s``: the first and the longest. ``gap_s``: the part of a pause that ``hurry`` leaves."""
        self.keys: dict[Key, _Entry] = {}
        self.failing: dict[Key, str] = {}
        self._backoff_s, self._team_calls_max, self._gap_s = backoff_s, team_calls_max, gap_s
        self._slots, self._rng = trio.Semaphore(calls_max), random.Random()
        self._team_slots: WeakValueDictionary[str, trio.Semaphore] = WeakValueDictionary()
        self._team_turns: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        self._start: Callable[[Key], None] | None = None
        self.needed = trio.Event()
        """Set by the first key: until then a shell need not open or import anything."""

    def add(self, key: Key, team: str = "") -> None:
        """Make sure that a call will begin. This shortens no pause or backoff."""
        if key not in self.keys and self._start:
            self._start(key)
        entry = self.keys.setdefault(key, _Entry())
        entry.team, entry.is_added = team, True
        self.needed.set()

    def hurry(self, *keys: Key) -> None:
        """End the pause or backoff of these keys; during a call, the one that follows."""
        for key in self.keys.keys() & keys:
            self.keys[key].hurried.set()

    @asynccontextmanager
    async def slot(self, team: str) -> AsyncIterator[None]:
        """Count as one call. Work without a team has only the overall limit."""
        limit = self._team_calls_max if team else sys.maxsize
        async with self._team_slots.setdefault(team, trio.Semaphore(limit)), AsyncExitStack() as held:
            async with self._team_turns.setdefault(team, trio.Lock()):  # a team has one place in the line
                await held.enter_async_context(self._slots)
            yield

    async def run(self, call: Call, report: Report) -> None:
        """Run until cancelled. Keys that are not done stay for the next run."""
        async with trio.open_nursery() as nursery:
            self._start = lambda key: nursery.start_soon(self._serve, key, call, report)
            try:
                for key in self.keys:
                    self._start(key)
                await trio.sleep_forever()
            finally:
                self._start = None

    async def _serve(self, key: Key, call: Call, report: Report) -> None:
        entry, backoff = self.keys[key], Backoff(*self._backoff_s, self._rng)
        while True:
            try:
                async with self.slot(entry.team):
                    entry.is_added, entry.hurried = False, trio.Event()
                    pause_s = await call(key)
                self.failing.pop(key, None)
                backoff.reset()
            except Exception as error:
                if (reason := f"{type(error).__name__}: {error}") != self.failing.get(key):
                    report(key, error)
                self.failing[key], pause_s = reason, backoff.next_s()
            if pause_s is not None:
                with trio.move_on_after(pause_s):
                    await trio.sleep(self._gap_s)
                    await entry.hurried.wait()
            elif not entry.is_added:
                del self.keys[key]
                return
