"""The operation of ``synod alarm``."""

from collections.abc import Sequence

import trio

from cluster.alarms import alarms
from cluster.alarms.alarms import AlarmView, AnyView
from cluster.measure.catalog import why_never
from cluster.measure.namespaces import APPLICATION, ECS, NETWORK
from cluster.measure.reader import open_reader
from cluster.records.alarms import Alarm, CompositeAlarm
from cluster.state import ClusterState
from cluster.status.processes import lacks
from synod.commands.session import Json, Session

DESCRIBE = "cloudwatch:DescribeAlarms"
CHECK_S = 3.0
"""How long a listing tries alarms' metrics, to warn of those that are incomplete."""


async def list_alarms(session: Session) -> Json:
    """List the alarms that the caller may describe."""
    permissions = session.permissions
    own = next((team for team in permissions.who.teams if permissions.may(DESCRIBE, f"alarm:{team}")), "*")
    await permissions.require(DESCRIBE, f"alarm:{own}")
    state = (await session.feed()).state
    every: list[AnyView] = [*alarms.every(state), *alarms.composites(state)]
    views = [view for view in every if permissions.may(DESCRIBE, f"alarm:{view.alarm.name}")]
    if views:
        await _warn_of_stale(session, state, [view for view in views if isinstance(view, AlarmView)])
    return {"revision": state.revision, "alarms": sorted(map(_row, views), key=lambda row: row["name"])}


async def _warn_of_stale(session: Session, state: ClusterState, views: Sequence[AlarmView]) -> None:
    """A state that is not being evaluated must not pass for a current one."""
    now = session.wall()
    if not session.is_remote and lacks(await session.statuses_until("api"), "api"):
        session.note("synod: no API process is running, so alarms are not evaluated: start `synod api`")
    async with open_reader(session.journal, lambda: state, session.agent_access(), session.wall) as reader:
        with trio.move_on_after(CHECK_S):
            for alarm in sorted((view.alarm for view in views), key=lambda alarm: alarm.name):
                if never := next(filter(None, map(why_never, alarm.metrics)), None):
                    session.note(f"synod: the metric of alarm {alarm.name} will never have data: {never}")
                remote = [it for it in alarm.metrics if it.namespace in (ECS, APPLICATION, NETWORK)]
                if not all([(await reader.read(it, now - 10, now, 10)).complete for it in remote]):
                    why = "an agent or a balancer that has part of its metric does not answer"
                    session.note(f"synod: the state of alarm {alarm.name} may be out of date: {why}")


def _row(view: AnyView) -> Json:
    alarm = view.alarm
    return {
        "name": alarm.name,
        "state": str(view.state.value),
        "since": view.state.since,
        "reason": view.state.reason,
        **({"rule": alarm.rule} if isinstance(alarm, CompositeAlarm) else _condition(alarm)),
        "actions": list(alarm.all_actions),
        "actions_enabled": alarm.actions_enabled,
    }


def _condition(alarm: Alarm) -> Json:
    query = alarm.result
    metric = query.metric and f"{query.stat}({query.metric.namespace}/{query.metric.name})"
    return {
        "metric": metric or query.expression,
        "dimensions": dict(query.metric.dimensions) if query.metric else {},
        "comparison": alarm.comparison.symbol,
        "threshold": alarm.threshold,
        "datapoints_to_alarm": alarm.datapoints_to_alarm or alarm.evaluation_periods,
        "evaluation_periods": alarm.evaluation_periods,
        "period_s": alarm.period_s,
    }
