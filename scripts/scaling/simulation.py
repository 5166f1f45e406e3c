"""One service under a load, on virtual time. Its tasks share the load evenly, and none can exceed 100 %."""

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from schedulers.scaling.samples import Serving
from scripts.scaling.loads import TICK_S
from scripts.scaling.scalers import TARGET, Scaler

START_S = 30
"""From a decision until its tasks serve."""


class Run(NamedTuple):
    """Of each tick."""

    load: Sequence[float]
    desired: Sequence[int]
    serving: Sequence[int]

    @property
    def task_minutes(self) -> float:
        """Tasks count from when they are wanted."""
        return sum(self.desired) * TICK_S / 60

    @property
    def overloaded_minutes(self) -> float:
        return sum(load > tasks for load, tasks in zip(self.load, self.serving, strict=True)) * TICK_S / 60

    @property
    def changes(self) -> list[tuple[int, int]]:
        """The time and the size of each change of the count."""
        steps = enumerate(pairwise(self.desired), 1)
        return [(tick * TICK_S, after - before) for tick, (before, after) in steps if after != before]


def simulate(scaler: Scaler, load: Sequence[float], start_s: float = START_S, room: int = 1_000) -> Run:
    """It begins with the tasks that the first load needs. ``room``: how many the cluster can run."""
    desired = max(1, math.ceil(load[0] * 100 / TARGET))
    tasks = [Serving(str(number), -3_600) for number in range(min(desired, room))]
    wanted, served = [], []
    for tick, asked in enumerate(load):
        now = (tick + 1) * TICK_S
        serving = [task for task in tasks if task.started_at <= now - TICK_S]
        wanted.append(desired)
        served.append(len(serving))
        desired = scaler.count(now, desired, serving, min(100, 100 * asked / max(1, len(serving))))
        more = range(len(tasks), min(desired, room))
        tasks = tasks[:desired] + [Serving(f"{now} {number}", now + start_s) for number in more]
    return Run(load, wanted, served)
