"""Reads a trace: CSV with a header, gzipped or not. ``docs/concepts/trace-replay.md`` has its columns."""

import csv
import gzip
import random
import zlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

MACHINE = 100_000
"""CPU units and MiB of one machine. The trace gives both as fractions of its largest machine."""
TASKS_MAX = 2_000_000
ARRAY_TASKS_MAX = 100_000
SECONDS_MAX = 100_000_000
PRIORITY_MAX = 11

SHORT_S = 1 / 64
"""A power of two, so that sums of times are exact."""

_COLUMNS: dict[str, tuple[type[int] | type[float], int, int]] = {
    "submit_s": (int, 0, SECONDS_MAX),
    "job": (int, 0, 1 << 63),
    "user": (int, 0, 1 << 63),
    "priority": (int, 0, PRIORITY_MAX),
    "cpu": (float, 0, 1),
    "memory": (float, 0, 1),
    "duration_s": (int, 0, SECONDS_MAX),
    "count": (int, 1, ARRAY_TASKS_MAX),
}
"""Type, least and most. Other columns are ignored."""


class TraceInvalid(ValueError):
    """The text names the file, and the line if there is one."""


class Size(NamedTuple):
    cpu: int
    memory: int


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Array:
    """Tasks of one job of the trace that arrive together and need the same. Each is one job in Synod."""

    name: str
    """Names sort in the order of arrival."""
    job: int
    team: str
    priority: int
    submit_s: int
    size: Size
    durations_s: tuple[float, ...]


def read(path: Path) -> list[Array]:
    """Return a trace's arrays in the order of arrival. Raises ``TraceInvalid``."""
    durations: dict[tuple[int, int, int, int, Size], list[int]] = {}
    tasks = 0
    for where, row in _rows(path):
        size = Size(*(max(1, round(row[name] * MACHINE)) for name in Size._fields))
        key = int(row["submit_s"]), int(row["job"]), int(row["user"]), int(row["priority"]), size
        durations.setdefault(key, []).extend([max(1, int(row["duration_s"]))] * int(row["count"]))
        if (tasks := tasks + int(row["count"])) > TASKS_MAX:
            raise TraceInvalid(f"{where}: a trace has at most {TASKS_MAX:,} tasks")
        if len(durations[key]) > ARRAY_TASKS_MAX:
            raise TraceInvalid(f"{where}: a job submits at most {ARRAY_TASKS_MAX:,} equal tasks at once")
    if not durations:
        raise TraceInvalid(f"{path}: it has no tasks")
    return [
        Array(
            name=f"a{number:07d}",
            job=job,
            team=f"user{user}",
            priority=priority,
            submit_s=submit_s,
            size=size,
            durations_s=tuple(seconds),
        )
        for number, ((submit_s, job, user, priority, size), seconds) in enumerate(sorted(durations.items()))
    ]


def sample(arrays: Sequence[Array], fraction: float, seed: int) -> list[Array]:
    """Return the arrays of this fraction of the jobs; of one job at least."""
    jobs = sorted({array.job for array in arrays})
    chosen = set(random.Random(seed).sample(jobs, max(1, round(fraction * len(jobs)))))
    return [array for array in arrays if array.job in chosen]


def scaled(arrays: Sequence[Array], factor: float) -> list[Array]:
    """Return the arrays with larger or smaller tasks, none larger than a machine."""
    return [
        replace(array, size=Size(*(min(MACHINE, max(1, round(it * factor))) for it in array.size)))
        for array in arrays
    ]


def shortened(arrays: Sequence[Array], fraction: float, seed: int) -> list[Array]:
    """Return the arrays with this fraction of their tasks so short that they run in relays."""
    rng = random.Random(seed)
    return [
        replace(
            it, durations_s=tuple(SHORT_S if rng.random() < fraction else each for each in it.durations_s)
        )
        for it in arrays
    ]


def _rows(path: Path) -> Iterator[tuple[str, dict[str, float]]]:
    try:
        with path.open("rb") as file:
            opener = gzip.open if file.read(2) == b"\x1f\x8b" else open
        with opener(path, "rt", encoding="utf-8-sig", newline="") as text:
            reader = csv.reader(text)
            header = [name.strip().lower() for name in next(reader, [])]
            if "\0" in "".join(header):  # UTF-16 without a byte-order mark
                raise UnicodeError
            if missing := [name for name in _COLUMNS if header.count(name) != 1]:
                raise TraceInvalid(f"{path}, line 1: expected one column each named {', '.join(missing)}")
            for fields in filter(None, reader):
                where = f"{path}, line {reader.line_num}"
                if len(fields) != len(header):
                    raise TraceInvalid(f"{where}: expected {len(header)} fields, got {len(fields)}")
                row = dict(zip(header, fields, strict=True))
                yield where, {name: _number(where, name, row[name]) for name in _COLUMNS}
    except UnicodeError:
        raise TraceInvalid(f"{path}: expected CSV in UTF-8, gzipped or not") from None
    except (OSError, EOFError, zlib.error, csv.Error) as error:
        raise TraceInvalid(f"{path}: {getattr(error, 'strerror', None) or error}") from None


def _number(where: str, column: str, text: str) -> float:
    kind, least, most = _COLUMNS[column]
    try:
        if least <= (value := kind(text)) <= most:
            return value
    except ValueError:
        pass
    expected = "a whole number" if kind is int else "a number"
    raise TraceInvalid(f"{where}: {column}: expected {expected} from {least} to {most}, got {text[:40]!r}")
