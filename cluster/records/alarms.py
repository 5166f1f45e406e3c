"""Records of CloudWatch alarms: configuration, current state and history. PURE."""

from enum import StrEnum

from cluster.codec import Record
from cluster.records.alarm_rule import RuleInvalid, parse
from cluster.records.common import Tag
from cluster.records.metrics import Metric, MetricQuery
from journal.util.lazy import dataclass

PERIOD_MIN_S = 10
EVALUATION_PERIODS_MAX = 1_440
BUILT_IN = "synod:"
"""Begins the names of the alarms that Synod raises itself: see ``cluster.alarms.built_in``."""


class StateValue(StrEnum):
    OK = "OK"
    ALARM = "ALARM"
    INSUFFICIENT_DATA = "INSUFFICIENT_DATA"


class Comparison(StrEnum):
    AT_LEAST = "GreaterThanOrEqualToThreshold"
    ABOVE = "GreaterThanThreshold"
    BELOW = "LessThanThreshold"
    AT_MOST = "LessThanOrEqualToThreshold"

    @property
    def symbol(self) -> str:
        return (">" if self.startswith("Greater") else "<") + ("=" if "OrEqual" in self else "")


class MissingData(StrEnum):
    """What a period without data counts as."""

    MISSING = "missing"
    IGNORE = "ignore"
    BREACHING = "breaching"
    NOT_BREACHING = "notBreaching"


@dataclass(frozen=True, slots=True, kw_only=True)
class BaseAlarm(Record):
    """What both types have. They share their names, and the records of states and history."""

    name: str
    description: str | None = None
    actions_enabled: bool = True
    ok_actions: tuple[str, ...] = ()
    alarm_actions: tuple[str, ...] = ()
    insufficient_data_actions: tuple[str, ...] = ()
    """ARNs, as they were given."""
    tags: tuple[Tag, ...] = ()
    team: str = ""
    """Who it was named after when it was put, and gets its events; empty: the operator."""
    updated_at: float = 0.0

    @property
    def all_actions(self) -> tuple[str, ...]:
        return *self.ok_actions, *self.alarm_actions, *self.insufficient_data_actions


@dataclass(frozen=True, slots=True, kw_only=True)
class CompositeAlarm(BaseAlarm):
    rule: str

    @property
    def children(self) -> tuple[str, ...]:
        return parse(self.rule).children

    @property
    def raised_for(self) -> str:
        """The reason, if it is a built-in alarm that is raised; else empty."""
        return (self.description or "") if self.name.startswith(BUILT_IN) and self.rule == "TRUE" else ""

    def problem(self) -> str | None:
        try:
            parse(self.rule)
        except RuleInvalid as error:
            return f"AlarmRule: {error}"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Alarm(BaseAlarm):
    queries: tuple[MetricQuery, ...]
    """One of them returns data, which is compared with the threshold."""
    is_math: bool = False
    """Whether it was given as ``Metrics``, and not as one metric and a statistic."""
    comparison: Comparison
    threshold: float
    evaluation_periods: int = 1
    datapoints_to_alarm: int | None = None
    """None: all of ``evaluation_periods``."""
    treat_missing_data: MissingData | None = None
    """None: as missing."""
    low_sample_count: str = ""
    """``EvaluateLowSampleCountPercentile``, which is stored only."""

    @property
    def result(self) -> MetricQuery:
        """The query whose values are compared."""
        return next(query for query in self.queries if query.return_data is not False)

    @property
    def metrics(self) -> list[Metric]:
        return [query.metric for query in self.queries if query.metric]

    @property
    def period_s(self) -> int:
        return self.result.period_s or max(query.period_s or 0 for query in self.queries)

    @property
    def interval_s(self) -> int:
        """How often it is evaluated."""
        return PERIOD_MIN_S if self.period_s < 60 else 60

    def actions(self, value: StateValue) -> tuple[str, ...]:
        """Return the ARNs of what is to act while it is in a state."""
        by_value = {StateValue.OK: self.ok_actions, StateValue.ALARM: self.alarm_actions}
        return by_value.get(value, self.insufficient_data_actions) if self.actions_enabled else ()

    def breaches(self, value: float) -> bool:
        if value == self.threshold:
            return self.comparison in (Comparison.AT_LEAST, Comparison.AT_MOST)
        return (value > self.threshold) == (self.comparison in (Comparison.AT_LEAST, Comparison.ABOVE))

    def problem(self) -> str | None:
        if (returning := sum(query.return_data is not False for query in self.queries)) != 1:
            return f"exactly one of Metrics must return data, not {returning}"
        if self.period_s < PERIOD_MIN_S:
            return f"Period must be at least {PERIOD_MIN_S} seconds"
        if not 1 <= self.evaluation_periods <= EVALUATION_PERIODS_MAX:
            return f"EvaluationPeriods must be 1 to {EVALUATION_PERIODS_MAX}"
        if (
            self.datapoints_to_alarm is not None
            and not 1 <= self.datapoints_to_alarm <= self.evaluation_periods
        ):
            return f"DatapointsToAlarm must be 1 to EvaluationPeriods ({self.evaluation_periods})"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Datapoint(Record):
    start_time: float
    value: float


@dataclass(frozen=True, slots=True, kw_only=True)
class AlarmState(Record):
    """Written with a new alarm, with an entry of its history, and once for a deployment that bakes."""

    value: StateValue = StateValue.INSUFFICIENT_DATA
    reason: str = "Unchecked: Initial alarm creation"
    since: float = 0.0
    datapoints: tuple[Datapoint, ...] = ()
    """The newest of those that decided, the oldest first."""
    evaluated_through: float = 0.0
    """Where the periods ended that decided. Only later ones may decide otherwise."""
    confirmed_through: float = 0.0
    """Where the periods of a complete evaluation ended that a deployment waited for."""
    reason_data: str = ""
    """JSON that was given to SetAlarmState."""
    is_by_hand: bool = False
    """Whether SetAlarmState set it. Then a step policy acts whatever the metric says."""
    entries: int = 0
    """How many its history has ever had."""


class HistoryType(StrEnum):
    CONFIGURATION = "ConfigurationUpdate"
    STATE = "StateUpdate"


@dataclass(frozen=True, slots=True, kw_only=True)
class AlarmHistoryItem(Record):
    name: str
    number: int
    type: HistoryType
    created_at: float
    summary: str
    old: AlarmState | None = None
    new: AlarmState | None = None
