"""A guard's measurements of a sandbox, and its verdict: the file that records which limit was hit."""

import json
import os
import time
lazy from typing import Any

from agent.supervision.reasons import OUT_OF_MEMORY

VERDICT = "sandbox.json"
"""In the container's directory. Its fields replace those of the container's exit record."""
KILLED = 137
"""The exit code at any limit, also of a program that ended before it could be killed."""
TICK_S = 0.05
READ_BYTES = 65536
SCRATCH = "/tmp"
SHARED_MEMORY_BYTES = 1 << 20
OPEN_FILES_MAX = 1024
ENTRY_BYTES = 4096
"""What a file, link or directory counts at least. That also bounds the work of measuring them."""
MEASURING_PART = 5
"""A guard spends at most this part of its time measuring directories."""


class Meter:
    """One sandbox's use, against the limits of its ``cluster.records.Sandbox``.

    ``config`` has these, and names the control group's files, where there are any: ``memoryEvents``,
    ``processEvents``, and ``processPeak``, which counts one process that is not the task's.
    """

    def __init__(self, config: dict[str, Any], directories: list[str]) -> None:
        self._config = config
        self._limits = config["limits"]
        self._deadline = float("inf")
        self._output_bytes = 0
        self._scratch: int | None = None
        """The sandbox's ``/tmp``, open."""
        self._directories = directories
        """Those on the machine's disk that it may write to: a job's checkpoint and output."""
        self._measure_at = 0.0

    def begin(self, scratch: int | None) -> None:
        self._scratch = scratch
        self._deadline = time.monotonic() + self._limits["timeout"]

    def admit(self, size: int) -> int:
        """Count output; return how much of it is within the limit."""
        room = max(0, self._limits["output"] - self._output_bytes)
        self._output_bytes += size
        return int(min(size, room))

    def exceeded(self, *, is_running: bool) -> str | None:
        """Return the stop reason for a limit that was hit; None if none was."""
        config, limits = self._config, self._limits
        if _count(config.get("memoryEvents"), "oom_kill"):
            return OUT_OF_MEMORY
        is_past_peak = _count(config.get("processPeak")) > limits["processes"] + 1
        if is_past_peak or _count(config.get("processEvents"), "max"):
            return _reason(f"process limit of {limits['processes']}")
        if self._output_bytes > limits["output"]:
            return _reason(f"output limit of {limits['output']} bytes")
        is_full = self._scratch is not None and not os.fstatvfs(self._scratch).f_bavail
        if is_full or self._are_directories_full(is_running=is_running):
            return _reason(f"scratch limit of {limits['scratch']} MiB")
        if is_running and time.monotonic() >= self._deadline:
            return _reason(f"time limit of {limits['timeout']} s")
        return None

    def _are_directories_full(self, *, is_running: bool) -> bool:
        began = time.monotonic()
        if not self._directories or (is_running and began < self._measure_at):
            return False
        is_full = _reach(self._directories, self._limits["scratch"] << 20)
        self._measure_at = began + max(TICK_S, MEASURING_PART * (time.monotonic() - began))
        return is_full


def _reach(directories: list[str], size: int) -> bool:
    """Say whether directories hold ``size`` bytes. What cannot be measured counts as that much."""
    left = list(directories)
    while left:
        try:
            with os.scandir(left.pop()) as entries:
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        left.append(entry.path)
                    if (size := size - _size_of(entry)) <= 0:
                        return True
        except FileNotFoundError, NotADirectoryError:
            pass  # the task has just removed it
        except OSError:
            return True
    return False


def _size_of(entry: os.DirEntry[str]) -> int:
    try:
        facts = entry.stat(follow_symlinks=False)
    except FileNotFoundError:
        return ENTRY_BYTES
    return max(facts.st_size, facts.st_blocks * 512, ENTRY_BYTES)


def _reason(limit: str) -> str:
    return f"SandboxLimitError: the {limit} was reached"


def _count(path: str | None, name: str = "") -> int:
    """Return a counter of a control group's file: the named one, or the only one. 0 where there is none."""
    if not path:
        return 0
    try:
        with open(path, "rb") as file:
            rows = [line.decode().rpartition(" ") for line in file]
    except OSError:
        return 0
    return next((int(value) for key, _, value in rows if key == name), 0)


def write_verdict(folder: str, verdict: dict[str, Any]) -> None:
    """Write it whole or not at all. A full disk loses the reason, and must not keep a guard from killing."""
    path = f"{folder}/{VERDICT}"
    try:
        with open(f"{path}.tmp", "w", encoding="utf-8") as file:
            json.dump(verdict, file)
        os.replace(f"{path}.tmp", path)
    except OSError:
        pass


def read_verdict(folder: object) -> dict[str, Any] | None:
    try:
        with open(f"{folder}/{VERDICT}", encoding="utf-8") as file:
            return dict(json.load(file))
    except FileNotFoundError, ValueError:
        return None
