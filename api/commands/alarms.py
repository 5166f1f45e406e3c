"""The operation of ``synod alarm``."""

from __future__ import annotations

from api.commands.session import Json, Session
from cluster import alarms
from cluster.alarms import AlarmView

DESCRIBE = "cloudwatch:DescribeAlarms"


async def list_alarms(session: Session) -> Json:
    """List the alarms that the caller may describe."""
    permissions = session.permissions
    own = next((team for team in permissions.who.teams if permissions.may(DESCRIBE, f"alarm:{team}")), "*")
    await permissions.require(DESCRIBE, f"alarm:{own}")
    state = (await session.feed()).state
    views = (view for view in alarms.every(state) if permissions.may(DESCRIBE, f"alarm:{view.alarm.name}"))
    return {"revision": state.revision, "alarms": sorted(map(_row, views), key=lambda row: row["name"])}


def _row(view: AlarmView) -> Json:
    alarm, query = view.alarm, view.alarm.result
    metric = query.metric and f"{query.stat}({query.metric.namespace}/{query.metric.name})"
    return {
        "name": alarm.name,
        "state": str(view.state.value),
        "since": view.state.since,
        "reason": view.state.reason,
        "metric": metric or query.expression,
        "dimensions": dict(query.metric.dimensions) if query.metric else {},
        "comparison": alarm.comparison.symbol,
        "threshold": alarm.threshold,
        "datapoints_to_alarm": alarm.datapoints_to_alarm or alarm.evaluation_periods,
        "evaluation_periods": alarm.evaluation_periods,
        "period_s": alarm.period_s,
        "actions": list(alarm.all_actions),
        "actions_enabled": alarm.actions_enabled,
    }
