"""The shared state of a run: the event queue, the log, and violations.

Every timed event (a message arrives, a disk write completes, a partition heals) is an entry in one heap,
the agenda, which a single task processes. Times are rounded up to a grid, so that nearby events
happen together: this gives fewer clock jumps and more coincidences.
"""

import heapq
import math
import random
from collections.abc import Callable
from hashlib import sha256
from typing import NamedTuple

import trio

from synod.testing.sim.determinism import Timeline
from synod.testing.sim.settings import LULL_PERIOD_S, Settings

GRID_S = 0.0005
NS = 1_000_000_000


class Violation(NamedTuple):
    """A violated invariant."""

    time: float
    rule: str
    text: str

    def __str__(self) -> str:
        return f"{self.rule}: {self.text}"


class Line(NamedTuple):
    """A line of the log. ``column``: a node's number; 0 for the world and the clients."""

    time: float
    column: int
    text: str


class Agenda:
    """One run's time, random generators and log. ``World`` adds the cluster."""

    def __init__(self, options: Settings, *, trace: bool = False, digest: bool = False) -> None:
        self.options = options
        self.lines: list[Line] = []
        self.violations: list[Violation] = []
        self.scope = trio.CancelScope()
        """The cancel scope of the whole run. The first violation cancels it."""
        self.is_storm = True
        self.is_traced = trace
        self.nursery: trio.Nursery
        self._digest = sha256() if digest else None
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._order = 0
        self._soon: list[Callable[[], None]] = []
        self._soon_rng = self.rng("soon")
        self._last_ns = 0
        self.edge_rng = self.rng("edge")

    # -- randomness ---------------------------------------------------------------------

    def rng(self, name: str) -> random.Random:
        """Return a random generator for one purpose, so that its draws do not affect any other generator."""
        return random.Random(f"synod-sim/{self.options.seed}/{name}")

    # -- time ---------------------------------------------------------------------------

    @property
    def now(self) -> float:
        return trio.current_time()

    @property
    def is_lull(self) -> bool:
        """True during a pause in fault injection."""
        return trio.current_time() % LULL_PERIOD_S < self.options.lull * LULL_PERIOD_S

    def clock_ns(self) -> int:
        """Return strictly increasing virtual nanoseconds, so that all events are totally ordered."""
        self._last_ns = max(self._last_ns + 1, int(trio.current_time() * NS))
        return self._last_ns

    def after(self, delay_s: float, act: Callable[[], None]) -> None:
        """Call ``act`` in ``delay_s`` from now."""
        self.at(trio.current_time() + delay_s, act)

    def at(self, due: float, act: Callable[[], None]) -> None:
        due = math.ceil(due / GRID_S) * GRID_S
        self._order += 1
        heapq.heappush(self._heap, (due, self._order, act))

    def soon(self, act: Callable[[], None]) -> None:
        """Call ``act`` before any time passes."""
        self._soon.append(act)

    async def sleep(self, delay_s: float) -> None:
        """Sleep on the simulator's event queue: much cheaper than ``trio.sleep`` with its cancel scope."""
        task: trio.lowlevel.Task | None = trio.lowlevel.current_task()

        def wake() -> None:
            if task is not None:
                trio.lowlevel.reschedule(task)

        def abort(_raise_cancel: object) -> trio.lowlevel.Abort:
            nonlocal task
            task = None
            return trio.lowlevel.Abort.SUCCEEDED

        self.after(delay_s, wake)
        await trio.lowlevel.wait_task_rescheduled(abort)

    async def run_agenda(self) -> None:
        heap, timeline = self._heap, Timeline(self._next_due)
        while True:
            if not timeline.skip_ahead():
                await timeline.wait()
            now = trio.current_time()
            while heap and heap[0][0] <= now:
                heapq.heappop(heap)[2]()
            acts, self._soon = self._soon, []
            if len(acts) > 1:
                self._soon_rng.shuffle(acts)
            for act in acts:
                act()

    def _next_due(self) -> float:
        if self._soon:
            return -math.inf
        return self._heap[0][0] if self._heap else math.inf

    # -- logging ------------------------------------------------------------------------

    def log(self, column: int, text: str) -> None:
        self.lines.append(Line(trio.current_time(), column, text))
        if self._digest is not None:
            self.digest(column, text)

    def trace(self, column: int, what: object) -> None:
        """Log a detail, such as a message or a write, only if tracing is on."""
        if self.is_traced:
            self.log(column, str(what))
        elif self._digest is not None:
            self.digest(column, what)

    @property
    def records_details(self) -> bool:
        return self.is_traced or self._digest is not None

    def digest(self, *what: object) -> None:
        """Add ``what`` to the hash of the run."""
        if self._digest is not None:
            self._digest.update(f"{self._last_ns} {what!r}\n".encode())

    @property
    def hexdigest(self) -> str:
        return "" if self._digest is None else self._digest.hexdigest()

    def violate(self, rule: str, text: str) -> None:
        """Note a violation, and end the run."""
        self.violations.append(Violation(trio.current_time(), rule, text))
        self.log(0, f"VIOLATION {rule}: {text}")
        self.end()

    def end(self) -> None:
        """Stop everything."""
        self.scope.cancel()
