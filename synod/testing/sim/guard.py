"""Stops a user's code that leaves the simulation: by real I/O, by blocking, or by never yielding."""

import signal
import socket
import subprocess
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack
from types import FrameType
from typing import Any
from unittest.mock import patch

import trio

from synod.testing.sim.determinism import REAL_WAITS

SAMPLE_S = 0.1
BLOCKED_SAMPLES_MAX = 50
"""A simulation never waits, so its thread is blocked if it uses no CPU at all in this many samples."""
CPU_S_MAX = 30.0
_REFUSED = (
    (time, "sleep", "time.sleep"),
    (socket.socket, "connect", "a real connection"),
    (socket.socket, "connect_ex", "a real connection"),
    (socket, "getaddrinfo", "a DNS lookup"),
    (subprocess.Popen, "_execute_child", "a subprocess"),
    (threading.Thread, "start", "a thread"),
    *REAL_WAITS,
)


class NotSimulated(BaseException):
    """The code did something that cannot be simulated. ``except Exception`` does not hide it."""


class Guard:
    """Watches the current thread, which must be the main one. ``error`` is the first offence."""

    def __init__(self) -> None:
        self.error: NotSimulated | None = None
        self._thread = threading.get_ident()
        self._symptom = ""

    def run(self, simulate: Callable[[], object]) -> None:
        """Call ``simulate``, and raise ``NotSimulated`` in it wherever it leaves the simulation."""
        done = threading.Event()
        watchdog = threading.Thread(target=self._watch, args=(done,), daemon=True)
        with ExitStack() as stack:
            # Not SIGALRM, which pytest-timeout uses.
            stack.callback(signal.signal, signal.SIGURG, signal.signal(signal.SIGURG, self._interrupt))
            watchdog.start()
            stack.callback(watchdog.join)
            stack.callback(done.set)
            for owner, name, what in _REFUSED:
                stack.enter_context(patch.object(owner, name, self._refusing(getattr(owner, name), what)))
            _interruptibly(simulate)

    def _refusing(self, original: Any, what: str) -> Any:
        def refuse(*arguments: Any, **named: Any) -> Any:
            if threading.get_ident() == self._thread and not _is_trio_itself():
                self._raise(f"{what} cannot be simulated: use the given journal, trio.sleep, or a fake")
            return original(*arguments, **named)

        return refuse

    def _watch(self, done: threading.Event) -> None:
        clock = time.pthread_getcpuclockid(self._thread)
        began = last = time.clock_gettime(clock)
        idle_samples = 0
        while not done.wait(SAMPLE_S):
            used = time.clock_gettime(clock)
            idle_samples, last = idle_samples + 1 if used == last else 0, used
            if idle_samples >= BLOCKED_SAMPLES_MAX:
                self._symptom = "the code is blocked on real I/O or a lock, which cannot be simulated"
            elif used - began > CPU_S_MAX:
                self._symptom = f"one seed used over {CPU_S_MAX:g} s of CPU: does a loop never sleep?"
            else:
                continue
            signal.pthread_kill(self._thread, signal.SIGURG)

    def _interrupt(self, _signal: int, frame: FrameType | None) -> None:
        callers = [caller for caller, _ in traceback.walk_stack(frame)]
        is_debugged = any(caller.f_globals.get("__name__") == "bdb" for caller in callers)
        is_simulating = any(caller.f_code is _interruptibly.__code__ for caller in callers)
        if self._symptom and is_simulating and not is_debugged:
            self._raise(self._symptom)

    def _raise(self, text: str) -> None:
        error = NotSimulated(text)
        self.error = self.error or error
        raise error


def _interruptibly(simulate: Callable[[], object]) -> None:
    """Only code below this frame is interrupted. An error in the guard's clean-up would leave it running."""
    simulate()


def _is_trio_itself() -> bool:
    """Return whether no task is running but one of trio's own, whose names are in angle brackets."""
    return not trio.lowlevel.in_trio_task() or trio.lowlevel.current_task().name.startswith("<")
