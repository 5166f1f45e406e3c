"""Tracks processes that outlive the command which started them, safely against pid reuse.

A pid alone names nobody: the kernel gives it to the next process. So a ``ProcessRef`` also
holds when the process started (in the kernel's own ticks, and of which boot), and a signal goes
through a pidfd that was opened before that was compared: it cannot reach anybody else, however
late it comes. Where the kernel has no pidfd the check and the kill are two steps.
"""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
lazy from subprocess import Popen

from journal.util.lazy import dataclass
from synod.local.started import started
lazy from journal.program.pidfd import open_pidfd, send_signal


@dataclass(frozen=True, slots=True)
class ProcessRef:
    """One certain process, alive or not."""

    pid: int
    started: str

    @classmethod
    def of(cls, pid: int) -> ProcessRef | None:
        """Return a reference to the process that has this pid now, or None."""
        mark = started(pid)
        return None if mark is None else cls(pid, mark)

    @property
    def alive(self) -> bool:
        return started(self.pid) == self.started

    @property
    def paused(self) -> bool:
        """Whether it is stopped by SIGSTOP (only known where /proc is)."""
        try:
            stat = Path(f"/proc/{self.pid}/stat").read_text(errors="replace")
        except OSError:
            return False
        return self.alive and stat.rpartition(")")[2].split()[0] == "T"

    def signal(self, number: signal.Signals) -> bool:
        """Send a signal to this process and to no other; return False if it is gone."""
        try:
            descriptor = open_pidfd(self.pid)
        except OSError:
            descriptor = None
        try:
            if not self.alive:
                return False
            if descriptor is None:
                os.kill(self.pid, number)
            else:
                send_signal(descriptor, number)
            return True
        except ProcessLookupError:
            return False
        finally:
            if descriptor is not None:
                os.close(descriptor)


@cache
def _child_class() -> type[Popen[bytes]]:
    """Return a ``Popen`` that does not warn if its process outlives it. Most commands start no process, and
    so need not import ``subprocess``."""

    class Child(Popen[bytes]):
        def __del__(self) -> None:
            if self.poll() is None:
                self.returncode = 0

    return Child


class Children:
    """The processes that this process started itself: it must collect them when they end."""

    def __init__(self) -> None:
        self._popen: dict[int, Popen[bytes]] = {}

    def spawn(self, command: Sequence[str], log: Path, environment: Mapping[str, str]) -> ProcessRef:
        """Start a command in a session of its own, with both outputs appended to ``log``.

        In its own session it does not get the terminal's Ctrl-C: who started it stops it in order.
        """
        with log.open("ab") as output, Path(os.devnull).open("rb") as no_input:
            process = _child_class()(
                command,
                stdin=no_input,
                stdout=output,
                stderr=output,
                env=dict(environment),
                start_new_session=True,
            )
        self._popen[process.pid] = process
        # It cannot be collected before poll(), so the pid is still its own, even if it has ended.
        return ProcessRef.of(process.pid) or ProcessRef(process.pid, "ended")

    def exit_code(self, pid: int) -> int | None:
        """Collect a child if it has ended: return its exit code (negative: by that signal)."""
        process = self._popen.get(pid)
        return process.poll() if process else None


def interrupt_on_sigterm() -> None:
    """Make SIGTERM act as Ctrl-C. It becomes SIGINT, the only signal that trio defers to a safe point."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job starts with it ignored
    signal.signal(signal.SIGTERM, lambda _number, _frame: signal.raise_signal(signal.SIGINT))


@contextlib.contextmanager
def interrupts_deferred() -> Iterator[None]:
    """Delay Ctrl-C, SIGTERM and SIGHUP. A child that is started but not yet recorded could never be stopped.

    Blocking the signals would not do: children inherit the mask, and another thread may receive them.
    """
    received: list[int] = []
    try:
        with contextlib.ExitStack() as handlers:
            if threading.current_thread() is threading.main_thread():  # no other is interrupted
                for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                    if (handler := signal.getsignal(number)) not in (None, signal.SIG_IGN):
                        handlers.callback(signal.signal, number, handler)
                        signal.signal(number, lambda caught, _frame: received.append(caught))
            yield
    finally:
        for caught in received:
            signal.raise_signal(caught)


def poll[T](pending: Callable[[], T], timeout_s: float, pause_s_max: float = 0.05) -> T:
    """Call ``pending`` until it returns nothing or the time is up; return what it returned last."""
    deadline, pause_s = time.monotonic() + timeout_s, pause_s_max / 10
    while (left := pending()) and time.monotonic() < deadline:
        time.sleep(pause_s)
        pause_s = min(pause_s * 1.5, pause_s_max)
    return left


def wait_ended(processes: Sequence[ProcessRef], children: Children, timeout_s: float) -> list[ProcessRef]:
    """Wait until all have ended; return those that have not when the time is over."""

    def left() -> list[ProcessRef]:
        for process in processes:
            children.exit_code(process.pid)
        return [process for process in processes if process.alive]

    return poll(left, timeout_s)


def stop_all(
    processes: Sequence[ProcessRef], children: Children, *, patience_s: float, force: bool = False
) -> list[ProcessRef]:
    """End processes: SIGTERM, and SIGKILL for those that have not ended after ``patience_s``.

    Returns those that had to be killed. ``force`` kills at once. A paused process is woken so
    that it can end in order.
    """
    for process in processes:
        process.signal(signal.SIGKILL if force else signal.SIGTERM)
        process.signal(signal.SIGCONT)
    stubborn = wait_ended(processes, children, 10.0 if force else patience_s)
    for process in stubborn:
        process.signal(signal.SIGKILL)
    wait_ended(stubborn, children, 10.0)
    return stubborn


def last_lines(path: Path, count: int = 3, bytes_max: int = 4096) -> list[str]:
    """Return the last lines of a log file, for an error message."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        size = file.seek(0, os.SEEK_END)
        file.seek(max(0, size - bytes_max))
        lines = file.read().decode(errors="replace").splitlines()
        return [line for line in lines if line.strip()][-count:]
    return []
