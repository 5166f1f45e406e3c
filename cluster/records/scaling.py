"""Service auto scaling records: configuration (``Scaling``) and decisions (``ScalingStatus``). PURE.

The fields are those of Application Auto Scaling. None stands for "not given", so that what was put can be
described as it was. ``cluster.autoscaling.scaling`` reads and writes these records;
``schedulers.scaling`` acts on them.
"""

from collections.abc import Mapping
from enum import StrEnum
from itertools import pairwise
from math import inf

from cluster.codec import Record, empty_map
from cluster.records.metrics import Metric, MetricQuery
from journal.util.lazy import dataclass

COUNT_MAX = 5_000
"""Tasks of one service, as in ECS."""
POLICIES_MAX = 50
QUERIES_MAX = 50
"""In all policies of one service: each is evaluated every few seconds."""
ACTIONS_MAX = 200
STEPS_MAX = 20
ACTIVITIES_MAX = 50
"""Of one service; older ones are dropped."""
WAIT_S_MAX = 86_400
"""Of a cooldown, and of how long demand must stay low."""


class Measure(StrEnum):
    """What a tracking policy follows."""

    CPU = "CPU"
    MEMORY = "MEMORY"
    """Percent of what the tasks have reserved."""
    REQUESTS = "REQUESTS"
    """A minute, to the service's target groups."""
    QUEUE = "QUEUE"
    """Messages that wait or are in flight."""
    AVERAGE = "AVERAGE"
    """A metric that falls in proportion as tasks are added."""
    TOTAL = "TOTAL"
    """A metric that counts work, however many tasks there are."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tracking(Record):
    """Target tracking: as many tasks as keep the measure of one task at ``target``."""

    measure: Measure
    target: float
    high_resolution: bool = False
    """Stored only: usage is always read at the resolution that the agents have."""
    resource_label: str = ""
    """Of REQUESTS: ``app/NAME/ID/targetgroup/NAME/ID``. Empty: all of the service's groups."""
    queue: str = ""
    metric: Metric | None = None
    statistic: str = ""
    """Of ``metric``. Empty: the average."""
    unit: str = ""
    queries: tuple[MetricQuery, ...] = ()
    """In place of ``metric``. One of them returns data."""
    scale_out_cooldown_s: int | None = None
    scale_in_cooldown_s: int | None = None
    scale_in_after_s: int | None = None
    """Not AWS's. How long demand must stay low. ``schedulers.scaling`` has the defaults of all three."""
    disable_scale_in: bool | None = None
    warm_up_s: int | None = None
    """Not AWS's. How long a new task is not measured."""

    def problem(self) -> str | None:
        if not 1e-9 <= self.target <= 1e18:
            return f"the target value must be between 1e-09 and 1e+18, got {self.target:g}"
        if (self.measure is Measure.QUEUE) != bool(self.queue):
            return "a queue must be named if, and only if, it is what is measured"
        expected = self.measure in (Measure.AVERAGE, Measure.TOTAL)
        if (self.metric is not None) + bool(self.queries) != expected:
            return "a customized metric needs either a metric or queries, a predefined one neither"
        cooldowns_s = self.scale_out_cooldown_s, self.scale_in_cooldown_s
        return _wait_problem(*cooldowns_s, self.scale_in_after_s, self.warm_up_s)


class Adjustment(StrEnum):
    CHANGE = "ChangeInCapacity"
    PERCENT = "PercentChangeInCapacity"
    EXACT = "ExactCapacity"


@dataclass(frozen=True, slots=True, kw_only=True)
class Step(Record):
    """The bounds are relative to the alarm's threshold. None: unbounded."""

    lower: float | None = None
    upper: float | None = None
    adjustment: int

    @property
    def span(self) -> tuple[float, float]:
        return -inf if self.lower is None else self.lower, inf if self.upper is None else self.upper


@dataclass(frozen=True, slots=True, kw_only=True)
class Steps(Record):
    """Step scaling. It applies while an alarm is in a state whose actions name the policy's ARN."""

    adjustment_type: Adjustment = Adjustment.CHANGE
    steps: tuple[Step, ...] = ()
    min_adjustment_magnitude: int | None = None
    cooldown_s: int | None = None
    aggregation: str = ""
    """Average, Minimum or Maximum of the alarm's evaluation periods. Empty: the average."""

    def problem(self) -> str | None:
        if not 1 <= len(self.steps) <= STEPS_MAX:
            return f"expected 1 to {STEPS_MAX} step adjustments, got {len(self.steps)}"
        spans = sorted(step.span for step in self.steps)
        if any(lower >= upper or (lower, upper) == (-inf, inf) for lower, upper in spans):
            return "a step adjustment needs a bound, and its lower bound must be below its upper one"
        if any(first[1] != second[0] for first, second in pairwise(spans)):
            return "step adjustments must not overlap or have gaps"
        if -inf < spans[0][0] < 0 or 0 < spans[-1][1] < inf:
            return "the step adjustment farthest from the threshold must have no bound on its far side"
        if self.adjustment_type is Adjustment.EXACT and any(step.adjustment < 0 for step in self.steps):
            return "an exact capacity must not be negative"
        if self.min_adjustment_magnitude is not None and (
            self.adjustment_type is not Adjustment.PERCENT or self.min_adjustment_magnitude < 1
        ):
            return f"a minimum adjustment magnitude must be at least 1, and needs {Adjustment.PERCENT}"
        if self.aggregation not in ("", "Average", "Minimum", "Maximum"):
            return f"expected the aggregation Average, Minimum or Maximum, got {self.aggregation[:40]!r}"
        return _wait_problem(self.cooldown_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class Policy(Record):
    name: str
    tracking: Tracking | None = None
    steps: Steps | None = None
    created_at: float = 0.0

    def problem(self) -> str | None:
        return "a policy has either tracking or steps" if (not self.tracking) == (not self.steps) else None


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduledAction(Record):
    """Sets the bounds at given times. Nothing undoes that."""

    name: str
    schedule: str
    """See ``cluster.syntax.schedules``."""
    timezone: str = ""
    """Empty: UTC."""
    start_time: float | None = None
    end_time: float | None = None
    minimum: int | None = None
    maximum: int | None = None
    created_at: float = 0.0
    changed_at: float = 0.0
    """When it was last put. What was due before does not count."""

    def problem(self) -> str | None:
        if self.minimum is None and self.maximum is None:
            return "a scheduled action must set the minimum, the maximum or both"
        return _bounds_problem(self.minimum or 0, COUNT_MAX if self.maximum is None else self.maximum)


@dataclass(frozen=True, slots=True, kw_only=True)
class Scaling(Record):
    """A scalable target with its policies. The scheduler writes it only to apply a scheduled action."""

    id: str
    """A UUID, for ARNs."""
    service_created_at: float
    """Ties it to one service: a later one of the same name does not inherit it."""
    minimum: int
    maximum: int
    bounded_at: float = 0.0
    """When the bounds were last registered. Each new value moves the count into them, once."""
    scale_in_suspended: bool = False
    scale_out_suspended: bool = False
    schedule_suspended: bool = False
    policies: tuple[Policy, ...] = ()
    actions: tuple[ScheduledAction, ...] = ()
    role_arn: str = ""
    tags: Mapping[str, str] = empty_map()
    created_at: float = 0.0

    def bounded(self, count: int) -> int:
        return min(max(count, self.minimum), self.maximum)

    def problem(self) -> str | None:
        for what, named, most in (
            ("scaling policies", self.policies, POLICIES_MAX),
            ("scheduled actions", self.actions, ACTIONS_MAX),
        ):
            if len(named) > most:
                return f"a service may have at most {most} {what}"
            if len({each.name for each in named}) < len(named):
                return f"two {what} have the same name"
        if sum(len(it.tracking.queries) or 1 for it in self.policies if it.tracking) > QUERIES_MAX:
            return f"the policies of a service may have at most {QUERIES_MAX} metrics and expressions"
        return _bounds_problem(self.minimum, self.maximum)


class NotScaled(StrEnum):
    """Why the count stays as it is, although a policy wants another or cannot tell."""

    AT_MAXIMUM = "AlreadyAtMaxCapacity"
    QUOTA = "TeamQuotaReached"
    NO_DATA = "InsufficientData"
    DEPLOYING = "DeploymentInProgress"


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity(Record):
    """One decision, with its numbers. The service's event of the same id says the same."""

    id: str
    created_at: float
    before: int
    after: int
    """The desired count."""
    cause: str
    policy: str = ""
    """Or the scheduled action."""
    value: float | None = None
    target: float | None = None
    """What was measured, and the policy's target or the alarm's threshold."""
    not_scaled: NotScaled | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ScalingStatus(Record):
    """What a scheduler that takes over must know. It is written only with a decision."""

    id: str = ""
    """Of the ``Scaling`` that it belongs to."""
    bounded_at: float | None = None
    """That of ``Scaling``, when the count was last moved into the bounds."""
    scaled_out_at: float | None = None
    scaled_out_from: int = 0
    """When a policy last added tasks, and how many there were before."""
    scaled_in_at: float | None = None
    """When a policy last removed tasks; None after a scale-out."""
    was_undone: bool = False
    """Whether the last rise of the count began soon after a scale-in."""
    scheduled_through: float = 0.0
    """Scheduled actions that were due up to then have been applied, or passed over."""
    not_scaled: NotScaled | None = None
    """What holds the count at present. It is an activity once, when it begins."""
    activities: tuple[Activity, ...] = ()
    """The newest first."""


def _bounds_problem(minimum: int, maximum: int) -> str | None:
    if not 0 <= minimum <= COUNT_MAX or not 0 <= maximum <= COUNT_MAX:
        return f"the minimum and the maximum must be between 0 and {COUNT_MAX}"
    return f"the minimum {minimum} is above the maximum {maximum}" if minimum > maximum else None


def _wait_problem(*waits_s: int | None) -> str | None:
    wrong = next((wait for wait in waits_s if wait is not None and not 0 <= wait <= WAIT_S_MAX), None)
    return None if wrong is None else f"a cooldown or delay must be 0 to {WAIT_S_MAX} seconds, got {wrong}"
