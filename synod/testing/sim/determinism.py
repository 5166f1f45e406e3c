"""Deterministic scheduling for trio programs. The only module that uses trio's private names.

Trio deliberately shuffles the runnable tasks with its own random generator, and sorts them first (by age)
only if deterministic scheduling is enabled. It cancels a scope's contents in set order, which depends on
memory addresses; here that set is replaced with an ordered one. Any other nondeterminism is the
program's responsibility: it must use seeded generators, and must not
iterate over sets of strings or of objects.
"""

import gc
import heapq
import itertools
import math
import signal
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType
from typing import Any, cast

import trio
import trio._core._run as trio_run
import trio._threads
import trio.testing

CPU_S_MAX = 60
"""CPU time limit of a run. A normal run takes about a second."""
_IO_MANAGER = vars(trio_run)["TheIOManager"]
REAL_WAITS = (
    (trio._threads, "start_thread_soon", "a thread"),
    (_IO_MANAGER, "wait_readable", "real I/O"),
    (_IO_MANAGER, "wait_writable", "real I/O"),
)
"""The functions through which a trio task waits for the outside world."""
_ALARM_NUMBERS = itertools.count()
_FREEZER: ContextVar[Freezer] = ContextVar("synod.testing.sim.freezer")


def _clock() -> trio.testing.MockClock:
    """Return a clock that advances only by jumps. It never reads the system clock, and
    lands exactly on the next deadline."""
    clock = trio.testing.MockClock(autojump_threshold=0)

    def autojump() -> None:
        deadline = trio_run.GLOBAL_RUN_CONTEXT.runner.deadlines.next_deadline()
        if clock._virtual_base < deadline < math.inf:
            clock._virtual_base = deadline

    clock._autojump = autojump  # type: ignore[method-assign]
    clock.current_time = lambda: clock._virtual_base  # type: ignore[method-assign]
    return clock


def jumping_clock() -> trio.testing.MockClock:
    """Return a clock like pytest-trio's ``autojump_clock``, whose jumps cost the scheduler less."""
    clock = trio.testing.MockClock(autojump_threshold=0)
    running_time = clock.current_time

    def now() -> float:
        return running_time() if clock._rate else clock._virtual_base

    def autojump() -> None:
        deadlines = trio_run.GLOBAL_RUN_CONTEXT.runner.deadlines
        if 0 < (seconds := deadlines.next_deadline() - now()) < math.inf:
            clock._virtual_base += seconds
            deadlines.expire(now())

    clock._autojump, clock.current_time = autojump, now  # type: ignore[method-assign]
    return clock


def hurry() -> None:
    """Speed up trio's autojump clock: let it pass all deadlines that wake no task in a single jump. Do not
    use it with real I/O or threads."""
    runner: Any = trio_run.GLOBAL_RUN_CONTEXT.runner
    clock, deadlines = runner.clock, runner.deadlines

    def autojump() -> None:
        while not runner.runq and (deadline := deadlines.next_deadline()) < math.inf:
            clock._virtual_base = max(deadline, clock._virtual_base)
            deadlines.expire(clock._virtual_base)

    clock._autojump = autojump


class Alarm:
    """A timer that makes trio's scheduler call a function at a deadline, outside any task.

    A task that sleeps costs much more, in cancel scopes and exceptions. To the scheduler, this is a
    cancel scope.
    """

    def __init__(self) -> None:
        self._deadlines: Any = trio_run.GLOBAL_RUN_CONTEXT.runner.deadlines
        self._registered_deadline = math.inf

    def set(self, deadline: float, ring: Callable[[], object]) -> None:
        """Call ``ring`` at ``deadline``, replacing any earlier setting."""
        self._ring = ring
        if deadline != self._registered_deadline:
            self.clear()
            self._registered_deadline = deadline
            if deadline < math.inf:
                # Trio's ``add`` would order equal deadlines by memory address.
                heapq.heappush(self._deadlines._heap, (deadline, next(_ALARM_NUMBERS), self))
                self._deadlines._active += 1

    def clear(self) -> None:
        if self._registered_deadline < math.inf:
            self._deadlines.remove(self._registered_deadline, self)
            self._registered_deadline = math.inf

    def _cancel(self, _reason: object) -> None:
        self.clear()
        self._ring()


async def sleep(seconds: float) -> None:
    """A cheaper ``trio.sleep``, without a cancel scope, for fixtures that sleep thousands of times."""
    alarm, task = Alarm(), trio.lowlevel.current_task()

    def abort(_raise_cancel: object) -> trio.lowlevel.Abort:
        alarm.clear()
        return trio.lowlevel.Abort.SUCCEEDED

    alarm.set(trio.current_time() + seconds, lambda: trio.lowlevel.reschedule(task))
    await trio.lowlevel.wait_task_rescheduled(abort)
    await trio.lowlevel.checkpoint_if_cancelled()  # a cancel scope may expire at the same instant


class Timeline:
    """Lets one task advance the clock from event to event, bypassing trio's scheduler while no other is due.

    That task runs only when all others are blocked. ``next_due`` returns the time of its next event.
    """

    def __init__(self, next_due: Callable[[], float]) -> None:
        self._next_due = next_due
        self._runner: Any = trio_run.GLOBAL_RUN_CONTEXT.runner
        clock = cast("Any", self._runner.clock)
        self._clock = clock
        self._jump_to_deadline, clock._autojump = clock._autojump, self._on_idle
        self._parked = trio.lowlevel.ParkingLot()
        self._is_alone = False

    def skip_ahead(self) -> bool:
        """Move the clock to the next simulated event and return True, unless a trio task is due first."""
        due = self._next_due()
        if not self._is_alone or self._runner.runq or due >= self._runner.deadlines.next_deadline():
            return False
        if due > self._clock._virtual_base:
            self._clock._virtual_base = due
        return True

    async def wait(self) -> None:
        """Let the other tasks run until the next event."""
        self._is_alone = True
        await self._parked.park()

    def _on_idle(self) -> None:
        if self._parked and self.skip_ahead():
            self._parked.unpark()
        else:
            self._jump_to_deadline()


class Freezer(trio.abc.Instrument):
    """Pauses a tree of tasks, as SIGSTOP does a process: its deadlines pass, but none of its code runs."""

    def __init__(self) -> None:
        self._runner: Any = trio_run.GLOBAL_RUN_CONTEXT.runner
        self._held: list[trio.lowlevel.Task] | None = None

    @contextmanager
    def enclosing(self) -> Iterator[None]:
        """Make the current task, and all that it starts, subject to ``freeze``."""
        token = _FREEZER.set(self)
        try:
            yield
        finally:
            _FREEZER.reset(token)

    def freeze(self) -> None:
        """Hold back each task when it next wakes up."""
        if self._held is None:
            self._held = []
            trio.lowlevel.add_instrument(self)

    def thaw(self) -> None:
        if self._held is not None:
            trio.lowlevel.remove_instrument(self)
            self._runner.runq.extend(self._held)
            self._held = None

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        if self._held is not None and task.context.get(_FREEZER) is self:
            self._runner.runq.remove(task)
            self._held.append(task)


class _InOrder(dict[Any, None]):
    """An insertion-ordered version of the ``set`` methods that trio's cancel scopes use."""

    def add(self, member: Any) -> None:
        self[member] = None

    def remove(self, member: Any) -> None:
        del self[member]


@contextmanager
def cancelled_in_order() -> Iterator[None]:
    original = trio_run.CancelStatus.__attrs_post_init__

    def in_order(self: Any) -> None:
        self._children, self._tasks = _InOrder(), _InOrder()
        original(self)

    trio_run.CancelStatus.__attrs_post_init__ = in_order  # type: ignore[method-assign]
    try:
        yield
    finally:
        trio_run.CancelStatus.__attrs_post_init__ = original  # type: ignore[method-assign]


class CpuLimitExceeded(Exception):
    """The run exceeded its CPU limit, typically because a loop never waits and virtual time stands still."""


@contextmanager
def _watchdog(cpu_s_max: int) -> Iterator[None]:
    """Raise ``CpuLimitExceeded`` in the running code after ``cpu_s_max`` of CPU time. A run that ends earlier
    is unaffected."""

    def on_timeout(_signal: int, frame: FrameType | None) -> None:
        where = "".join(traceback.format_stack(frame, 6))
        raise CpuLimitExceeded(f"{cpu_s_max} s of CPU in one run, at last in\n{where}")

    previous = signal.signal(signal.SIGVTALRM, on_timeout)
    signal.setitimer(signal.ITIMER_VIRTUAL, cpu_s_max)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)


def seed_scheduler(seed: int | str) -> None:
    trio_run._r.seed(seed)


def run[T](seed: int, main: Callable[[], Awaitable[T]], cpu_s_max: int = CPU_S_MAX) -> T:
    """Run ``main`` on virtual time that jumps whenever all tasks are blocked. Same seed, same run."""
    was = trio_run._ALLOW_DETERMINISTIC_SCHEDULING
    trio_run._ALLOW_DETERMINISTIC_SCHEDULING = True  # type: ignore[misc]
    seed_scheduler(seed)
    # The timing of garbage collection must not depend on what ran earlier in this process. A run creates
    # few cycles, so the collector is disabled for its duration.
    collects = gc.isenabled()
    gc.disable()
    try:
        with _watchdog(cpu_s_max), cancelled_in_order():
            return trio.run(main, clock=_clock())
    finally:
        trio_run._ALLOW_DETERMINISTIC_SCHEDULING = was  # type: ignore[misc]
        if collects:
            gc.enable()
