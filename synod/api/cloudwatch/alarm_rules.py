"""Computes an alarm's state from its data points, by CloudWatch's rules. PURE.

CloudWatch looks further back than the N evaluation periods, and judges the newest N data points that it
finds. ``TreatMissingData`` counts only where there are fewer.

A reading that a machine did not answer for may lack points, or have them too low. Unless it proves
ALARM even so, it decides nothing: the state stays, and in the end becomes INSUFFICIENT_DATA.
"""

from collections.abc import Sequence
from math import inf
from typing import NamedTuple

from cluster.measure.namespaces import can_only_grow, kept_s, resolution_s
from cluster.records.alarms import Alarm, AlarmState, Comparison, Datapoint, MissingData, StateValue

LOOK_BACK_PERIODS = 2
SETTLE_S = 5.0
"""A period is judged so long after its end, when its last samples have arrived."""
LATE_S = 90.0
"""Periods are read at most this long after ``end_at``."""
PATIENCE_S = 300.0
"""How long a state outlasts readings that fail or are incomplete."""
DATAPOINTS_KEPT_MAX = 10

_WORDS = {
    Comparison.AT_LEAST: "greater than or equal to",
    Comparison.ABOVE: "greater than",
    Comparison.BELOW: "less than",
    Comparison.AT_MOST: "less than or equal to",
}


class Reading(NamedTuple):
    """An alarm's values in the periods of ``window(alarm, end)``."""

    end: float
    points: Sequence[tuple[float, float]] = ()
    """(start of the period, value), the oldest first."""
    failure: str = ""
    """Why they cannot be relied on."""
    failing_since: float = 0.0
    """The ``end`` of the first in a row of readings that decided nothing because of a ``failure``."""
    known_since: float = -inf
    """This process knows nothing of the metric before then, though others may: that is not missing data."""


def end_at(alarm: Alarm, now: float) -> float:
    """Return the end of the newest period that can be judged. Periods over a minute slide by the minute."""
    return (now - SETTLE_S) // alarm.interval_s * alarm.interval_s


def step_of(alarm: Alarm, periods: int) -> int:
    """Return the coarsest resolution of its metrics within the newest ``periods``."""
    return max((resolution_s(it, periods * alarm.period_s + LATE_S) for it in alarm.metrics), default=1)


def window(alarm: Alarm, end: float) -> tuple[float, float]:
    """Return from when until when to read, so that no stored value straddles two periods.

    It looks further back only as far as the metrics are kept finely enough.
    """
    periods = alarm.evaluation_periods
    step_s, most_s = step_of(alarm, periods), min(map(kept_s, alarm.metrics), default=inf)
    for more in range(periods + 1, periods + LOOK_BACK_PERIODS + 1):
        if step_of(alarm, more) <= max(step_s, alarm.interval_s) and more * alarm.period_s <= most_s:
            periods = more
    until = end // step_s * step_s
    return until - periods * alarm.period_s, until


def decide(alarm: Alarm, state: AlarmState, reading: Reading, now: float) -> AlarmState | None:
    """Return the new state; None: it stays."""
    # Copies may read the same periods differently. The first to write wins, so that they do not take turns.
    if reading.end <= state.evaluated_through <= now + 2 * alarm.interval_s:
        return None
    periods, until = alarm.evaluation_periods, window(alarm, reading.end)[1]
    if is_whole(alarm, reading) or proves_alarm(alarm, reading):
        points = reading.points[-periods:]
        value, reason = _judge(alarm, points, until)
    elif reading.failure and _gives_up(state, reading):
        points, value, reason = (), StateValue.INSUFFICIENT_DATA, f"Insufficient Data: {reading.failure}."
    else:
        return None
    if value is None or value is state.value:
        return None
    kept = tuple(Datapoint(start_time=time, value=it) for time, it in points[-DATAPOINTS_KEPT_MAX:])
    return AlarmState(value=value, reason=reason, since=now, datapoints=kept, evaluated_through=reading.end)


def is_whole(alarm: Alarm, reading: Reading) -> bool:
    """Say whether a reading has all the data that there is of the evaluation periods."""
    since = window(alarm, reading.end)[1] - alarm.evaluation_periods * alarm.period_s
    return not reading.failure and reading.known_since <= since


def proves_alarm(alarm: Alarm, reading: Reading) -> bool:
    """Say whether enough periods breach, whatever the data that this process lacks."""
    since = window(alarm, reading.end)[1] - alarm.evaluation_periods * alarm.period_s
    if not (alarm.breaches(inf) and can_only_grow(alarm.result)):  # then only whole periods count
        since = inf if reading.failure else max(since, reading.known_since)
    breaching = sum(alarm.breaches(value) for time, value in reading.points if time >= since)
    return breaching >= (alarm.datapoints_to_alarm or alarm.evaluation_periods)


def _gives_up(state: AlarmState, reading: Reading) -> bool:
    """A state that was decided while this process failed is that of one that can read, and stands."""
    is_older = state.is_by_hand or state.evaluated_through < reading.failing_since
    return is_older and reading.end - max(reading.failing_since, state.since) >= PATIENCE_S


def _judge(alarm: Alarm, points: Sequence[tuple[float, float]], end: float) -> tuple[StateValue | None, str]:
    """Return the state that up to N points call for (None: the present one), and the reason."""
    periods, treatment = alarm.evaluation_periods, alarm.treat_missing_data or MissingData.MISSING
    needed, missing = alarm.datapoints_to_alarm or periods, periods - len(points)
    breaching = sum(alarm.breaches(value) for _, value in points)
    shown = ", ".join(f"{value:g}" for _, value in points[-DATAPOINTS_KEPT_MAX:])
    reason = (
        f"{breaching} of the last {len(points)} datapoints [{shown}] were {_WORDS[alarm.comparison]}"
        f" the threshold ({alarm.threshold:g}); ALARM needs {needed} of {periods}."
    )
    if missing:
        known = reason if points else "There were no datapoints."
        reason = f"{known} Missing datapoints ({missing}) were treated as {treatment}."
    if breaching + (missing if treatment is MissingData.BREACHING else 0) >= needed:
        return StateValue.ALARM, f"Threshold Crossed: {reason}"
    if breaching < len(points) or treatment is MissingData.NOT_BREACHING:
        return StateValue.OK, reason
    if treatment is MissingData.IGNORE:
        return None, ""
    if not points:
        return StateValue.INSUFFICIENT_DATA, f"Insufficient Data: no datapoints for {periods} period(s)."
    # There are too few, and all of them breach: that is enough once it has lasted as long as would be needed.
    has_lasted = points[0][0] <= end - needed * alarm.period_s
    return StateValue.ALARM if has_lasted else None, f"Threshold Crossed: {reason}"
