"""The measurements. They know a side only by the commands that it runs."""

import os
import shlex
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
import trio

POLL_S = 0.002
ROW_S_MAX = 600.0
IDLE_S = 15.0
PAUSE_S = 0.2
"""Between single tasks, and before memory is read: the last one's work is to be over."""


@dataclass(frozen=True, slots=True)
class Work:
    script: str
    count: int = 1
    is_chain: bool = False
    """Whether each task waits for the one before."""
    measured: trio.Event | None = None
    """Set when the clock has stopped. A client that would block the measuring process waits for it."""
    reads_logs: bool = False
    """Run nothing: read a line from the log of each task of the last work."""


Run = Callable[[Work], Awaitable[None]]
"""Submits work, and returns when the side says that it has succeeded."""


def _append(file: Path) -> str:
    return f"echo x >> {shlex.quote(str(file))}"


async def _until_lines(file: Path, count: int) -> None:
    while os.stat(file).st_size < 2 * count:  # noqa: ASYNC110, PTH116
        await trio.sleep(POLL_S)


async def many(run: Run, folder: Path, count: int, *, is_chain: bool = False, first: str = "") -> float:
    """Return the seconds from the call until the last task has written. Each must write once."""
    file = folder / "lines"
    file.write_bytes(b"")
    before = _cpu_s()
    with trio.fail_after(ROW_S_MAX):
        async with trio.open_nursery() as nursery:
            began = time.perf_counter()
            nursery.start_soon(run, Work(first + _append(file), count, is_chain, measured := trio.Event()))
            await _until_lines(file, count)
            seconds = time.perf_counter() - began
            measured.set()
    if (lines := file.read_bytes().count(b"\n")) != count:
        raise RuntimeError(f"{count} tasks wrote {lines} lines")
    used = {name: 1000 * (after - before.get(name, 0.0)) / count for name, after in _cpu_s().items()}
    shares = ", ".join(f"{name} {each:.2f}" for name, each in used.items() if each >= 0.005)
    print(f"  {count} tasks in {seconds:.2f} s; ms of CPU each: {shares}", file=sys.stderr)
    return seconds


async def logs(run: Run, folder: Path, count: int) -> float:
    """Return the time to read the logs of ended tasks, as a part of the time that they took to run."""
    ran_s = await many(run, folder, count, first="echo result; ")
    began = time.perf_counter()
    await run(Work("", count, reads_logs=True))
    return (time.perf_counter() - began) / ran_s


async def one(run: Run, folder: Path, times: int) -> float:
    """Return the median of the seconds from a call until its task has written, to a pipe."""
    path = folder / "pipe"
    os.mkfifo(path)
    seconds = []
    async with trio.lowlevel.FdStream(os.open(path, os.O_RDWR)) as pipe:
        for _ in range(times):
            await trio.sleep(PAUSE_S)
            with trio.fail_after(ROW_S_MAX):
                async with trio.open_nursery() as nursery:
                    began = time.perf_counter()
                    nursery.start_soon(run, Work(_append(path), measured=(measured := trio.Event())))
                    await pipe.receive_some()
                    seconds.append(time.perf_counter() - began)
                    measured.set()
    return statistics.median(seconds)


async def memory(run: Run, folder: Path, count: int) -> float:
    """Return the MiB that a running task adds to its side, without its own process."""
    file, gate = folder / "lines", folder / "gate"
    file.write_bytes(b"")
    os.mkfifo(gate)
    await trio.sleep(PAUSE_S)
    before = _mib()
    with trio.fail_after(ROW_S_MAX):
        async with trio.lowlevel.FdStream(os.open(gate, os.O_RDWR)) as pipe, trio.open_nursery() as nursery:
            nursery.start_soon(run, Work(f"{_append(file)}; read line < {shlex.quote(str(gate))}", count))
            await _until_lines(file, count)
            await trio.sleep(PAUSE_S)
            after = _mib()
            await pipe.send_all(b"\n" * count)
    return (after - before) / count


async def idle(_run: Run, _folder: Path) -> float:
    """Return the MiB of a side's processes, without the client, a while after its last task."""
    await trio.sleep(IDLE_S)
    return _mib() - psutil.Process().memory_full_info().pss / 2**20


def _is_enclosed() -> bool:
    """Say whether this process is the first child in a PID namespace, as ``enclose`` starts it."""
    return (os.getppid(), os.getpid()) == (1, 2)


def _processes() -> list[psutil.Process]:
    """Return a side's processes, but for tasks. One that has detached is below its namespace's first."""
    own, found = psutil.Process(), []
    root = psutil.Process(1) if _is_enclosed() else own
    for process in (root, *root.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            if process.name() not in ("sh", "dash"):
                found.append(process)
    return found


def _mib() -> float:
    total = 0
    for process in _processes():
        with suppress(psutil.NoSuchProcess):
            total += process.memory_full_info().pss
    return total / 2**20


def _cpu_s() -> dict[str, float]:
    """Return the CPU time so far by program, and that of the ended children of each."""
    used: defaultdict[str, float] = defaultdict(float)
    for process in _processes():
        with suppress(psutil.NoSuchProcess):
            words, times = " ".join(process.cmdline()), process.cpu_times()
            parts = ("supervisor.py", "synod node", "synod agent", "synod scheduler", "synod api")
            name = next((part for part in parts if part in words), "client and others")
            name = name.removeprefix("synod ").removesuffix(".py")
            used[name] += times.user + times.system
            children = "tasks" if name == "supervisor" else "other ended processes"
            used[children] += times.children_user + times.children_system
    return used
