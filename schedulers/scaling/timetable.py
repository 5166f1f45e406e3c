"""Scheduled actions: which are due, and the bounds that they leave. PURE."""

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from math import inf

from cluster.records.scaling import Scaling, ScheduledAction
from cluster.syntax.cron_fields import ExpressionInvalid
from cluster.syntax.schedules import normalized, times

Zones = Callable[[str], tzinfo]


@lru_cache(maxsize=10_000)
def next_at(action: ScheduledAction, after: float, zones: Zones) -> float:
    """Return when an action is first due after a time; inf: never, as for an invalid expression."""
    start = -inf if action.start_time is None else action.start_time
    try:
        since = datetime.fromtimestamp(action.changed_at if start == -inf else start, UTC)
        moment = datetime.fromtimestamp(max(after, action.changed_at, start - 0.001), UTC)
        due = times(normalized(action.schedule), zones(action.timezone or "UTC"), since).after(moment)
    except ExpressionInvalid, OverflowError, ValueError:
        return inf
    if start > max(after, action.changed_at) and not action.schedule.startswith("at("):
        return start  # a recurring action also acts at its start
    is_over = due is None or (action.end_time is not None and due.timestamp() > action.end_time)
    return inf if due is None or is_over else due.timestamp()


def due(scaling: Scaling, through: float, now: float, zones: Zones) -> list[ScheduledAction]:
    """Return the actions that were due after ``through``, in the order of their last times.

    So after an outage of any length, the bounds are what they would have been without it.
    """
    found = []
    for action in scaling.actions:
        if (last := next_at(action, through, zones)) > now:
            continue
        none_after = now
        while none_after - last > 1 and next_at(action, last, zones) <= now:
            middle = (last + none_after) / 2
            if (later := next_at(action, middle, zones)) <= now:
                last = later
            else:
                none_after = middle
        found.append((last, action.name, action))
    return [action for _, _, action in sorted(found, key=lambda each: each[:2])]


def applied(scaling: Scaling, action: ScheduledAction) -> Scaling:
    """Return the bounds after an action. If it moves one past the other, it takes that along."""
    minimum = scaling.minimum if action.minimum is None else action.minimum
    maximum = max(scaling.maximum, minimum) if action.maximum is None else action.maximum
    return replace(scaling, minimum=min(minimum, maximum), maximum=maximum)
