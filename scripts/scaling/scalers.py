"""The compared autoscalers: Synod's own decider, and a model of ECS's documented timing."""

import math
from collections import deque
from collections.abc import Sequence
from datetime import UTC
from statistics import fmean
from typing import Protocol

from cluster.measure.model import Point, Series
from cluster.records.scaling import Measure, Policy, Scaling, ScalingStatus, Tracking
from schedulers.scaling import samples
from schedulers.scaling.decide import Facts, Memory, decide
from schedulers.scaling.samples import Serving
from scripts.scaling.loads import TICK_S

TARGET, MINIMUM, MAXIMUM = 60, 1, 100
CPU = Tracking(measure=Measure.CPU, target=TARGET)


class Scaler(Protocol):
    def count(self, now: float, desired: int, tasks: Sequence[Serving], percent: float) -> int:
        """Return the desired count, given the CPU that each task used in the tick that has just ended."""


class Synod:
    def __init__(self, tracking: Tracking = CPU, minimum: int = MINIMUM, maximum: int = MAXIMUM) -> None:
        self.tracking, self.status, self.memory = tracking, ScalingStatus(bounded_at=0), Memory()
        policies = (Policy(name="cpu", tracking=tracking),)
        self.scaling = Scaling(
            id="", service_created_at=0, minimum=minimum, maximum=maximum, policies=policies
        )

    def count(self, now: float, desired: int, tasks: Sequence[Serving], percent: float) -> int:
        usage = dict.fromkeys((task.id for task in tasks), Series([Point.of(now - TICK_S, percent)]))
        facts = Facts(
            scaling=self.scaling,
            status=self.status,
            desired=desired,
            running=len(tasks),
            tracked={"cpu": self.tracking},
            samples={"cpu": samples.of_usage(self.tracking, self.status, tasks, desired, usage)},
        )
        decision, self.memory = decide(facts, self.memory, now + samples.LATE_S, lambda _name: UTC)
        self.status = decision.status if decision else self.status
        return decision.desired if decision else desired


class Ecs:
    """Out after 3 periods above the target; in after 15 below 90 % of it, at most every 300 s.

    What is not documented is chosen in its favour: a period's mean is known the moment it ends, alarms
    act in every period, and the cooldown never holds up a scale-out.
    """

    def __init__(self, period_s: int) -> None:
        self._ticks = period_s // TICK_S
        self._period: list[tuple[float, int]] = []
        self._means: deque[float] = deque(maxlen=15)
        self._scaled_in_at = -math.inf

    def count(self, now: float, desired: int, tasks: Sequence[Serving], percent: float) -> int:
        self._period.append((percent, len(tasks)))
        if len(self._period) < self._ticks:
            return desired
        self._means.append(fmean(used for used, _ in self._period))
        wanted = math.ceil(fmean(used * running for used, running in self._period) / TARGET)
        wanted, self._period, means = min(max(wanted, MINIMUM), MAXIMUM), [], list(self._means)
        if len(means) >= 3 and min(means[-3:]) > TARGET and wanted > desired:
            self._scaled_in_at = -math.inf
            return wanted
        is_low = len(means) == 15 and max(means) < 0.9 * TARGET
        if is_low and wanted < desired and now - self._scaled_in_at >= 300:
            self._scaled_in_at = now
            return wanted
        return desired
