"""Aggregates HAProxy's counters and its latency log by target group. PURE.

That log is a ring, which costs the same to read at any rate. HAProxy's ``rtime`` is of no use: it averages
1,024 requests, however old they are.
"""

import csv
import operator
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from balancer.config import RING_BYTES
from balancer.routing import BACKEND
from cluster.measure.history import DAY_S, INTERVAL_S, step_at
from cluster.measure.shapes import UNTIMED, Traffic

_TIMED = re.compile(rf"(?m)^{BACKEND}(\S+) (\d+) \d+$")
"""A line of ``balancer.config.LOG_FORMAT`` whose request a target answered."""


class Counts(NamedTuple):
    """Named as in ``Traffic``."""

    requests: int = 0
    target_2xx: int = 0
    target_3xx: int = 0
    target_4xx: int = 0
    target_5xx: int = 0
    own_5xx: int = 0

    @property
    def responses(self) -> int:
        """Of targets."""
        return self.target_2xx + self.target_3xx + self.target_4xx + self.target_5xx

    def plus(self, other: Counts) -> Counts:
        return Counts(*map(operator.add, self, other, strict=True))

    def since(self, before: Counts) -> Counts:
        """Return the growth. ``own_5xx`` dips while a target's 5xx is being sent."""
        return Counts(*(max(now - then, 0) for now, then in zip(self, before, strict=True)))


def counts_in(stats: str) -> dict[str, Counts]:
    """Return what one worker has counted, from its ``show stat``."""
    rows = csv.reader(stats.splitlines())
    names = next(rows)
    total, first = names.index("stot"), names.index("hrsp_2xx")
    found, codes = {}, [0, 0, 0, 0]
    for row in rows:  # a backend's row follows those of its servers
        if row and row[0].startswith(BACKEND):
            own = [int(cell or 0) for cell in row[first : first + 4]]
            if row[1] == "BACKEND":
                counts = (int(row[total]), *codes, max(own[3] - codes[3], 0))
                found[row[0].removeprefix(BACKEND)] = Counts._make(counts)
                codes = [0, 0, 0, 0]
            else:
                codes = list(map(operator.add, codes, own, strict=True))
    return found


class Latencies(NamedTuple):
    by_group_ms: dict[str, list[int]]
    last_line: str
    is_excerpt: bool
    """Whether the ring may have overwritten lines that were not read."""


def latencies_in(events: str, last_line: str) -> Latencies:
    """Return what a ring has after ``last_line``."""
    lines = events.strip("\n")
    new = f"\n{lines}\n".rpartition(f"\n{last_line}\n")[2] if last_line else lines
    found: dict[str, list[int]] = {}
    for group, latency_ms in _TIMED.findall(new):
        found.setdefault(group, []).append(int(latency_ms))
    return Latencies(found, lines.rpartition("\n")[2] or last_line, len(new) > RING_BYTES // 2)


def times_between(before: int, at: int, interval_s: int) -> dict[int, int]:
    """Return the times of the rows that are due, and how many intervals each stands for.

    That is one, unless some were missed. Old ones are as far apart as the history keeps them.
    """
    if not 0 < at - before <= DAY_S:
        return {at: 1}
    steps = ((time, step_at(at - time)) for time in reversed(range(at, before, -interval_s)))
    return Counter(
        max(time // step * step, before + 1) if step > INTERVAL_S else time for time, step in steps
    )


def rows_of(
    times: Mapping[int, int],
    counts: Counts,
    latencies_ms: Sequence[int],
    healthy: int,
    unhealthy: int,
    *,
    is_excerpt: bool,
) -> Iterable[Traffic]:
    """Yield a group's rows. What was counted while nobody looked is spread over ``times``, not one burst.

    ``is_excerpt``: the ring had only the newest latencies, which stand for all responses.
    """
    timed = len(latencies_ms)
    if timed and is_excerpt:
        timed = max(timed, counts.responses)
    total_s = timed * sum(latencies_ms) / len(latencies_ms) / 1e3 if timed else 0
    extremes = (min(latencies_ms) / 1e3, max(latencies_ms) / 1e3) if timed else (UNTIMED, 0)
    whole, done = sum(times.values()), 0
    for time, weight in times.items():
        shares = [it * (done + weight) // whole - it * done // whole for it in counts]
        done += weight
        is_present = done == whole  # how many targets were healthy earlier, nobody knows
        hosts = (healthy,) * 3 + (unhealthy,) * 3 if is_present else (0, UNTIMED, 0) * 2
        latency = timed * weight / whole, total_s * weight / whole, *extremes
        yield Traffic._make((time, int(is_present), *shares, *hosts, *latency))


def added(totals: Mapping[str, Counts], more: Mapping[str, Counts]) -> dict[str, Counts]:
    return {**totals, **{group: totals.get(group, Counts()).plus(it) for group, it in more.items()}}
