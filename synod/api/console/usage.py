"""Time series of tasks' resource usage and load balancers' traffic, from their histories.

Both routes take ``span``, in seconds, and ``until``, which is the present if absent.
"""

import math
from collections.abc import Callable, Iterable
from contextlib import aclosing

from cluster.measure.gather import Gathered, Gatherer
from cluster.measure.history import DAY_S, Query, Row, step_at
from cluster.measure.shapes import MACHINE, TASK, TRAFFIC, USE, USED, Traffic, Use
from cluster.measure.traffic import TrafficSource, group_dimension
from cluster.measure.usage import UsageSource, labels_of
from cluster.state import ClusterState
from synod.api.aws.errors import invalid
from synod.api.console import wire
from synod.api.console.past import Past
from synod.api.console.rows import Json
from synod.api.console.viewer import BALANCERS, Viewer
from synod.api.core.routes import Visit

POINTS_MAX = 300
SPAN_S = 300


async def usage(past: Past, visit: Visit) -> Json:
    """Return the CPU and memory of the row ``id`` among ``of``. For a service, the mean of its tasks."""
    viewer, kind, name = wire.viewer_of(visit), wire.name(visit, "of", "tasks"), wire.name(visit, "id")
    if kind not in ("tasks", "services", "machines"):
        raise invalid("of must be tasks, services or machines.")
    visit.require(viewer.to_look_for(kind, name))
    async with past.at(wire.number(visit, "at")) as state:
        # A machine's total includes every team's work.
        visit.require(
            viewer.in_state(state, kind, name), *([viewer.of_team("")] if kind == "machines" else [])
        )
        match, instance = _tracks_of(state, viewer, kind, name)
    query = _query(visit, match)
    async with aclosing(Gatherer(visit.api.access, visit.api.wall)) as gatherer:
        source = UsageSource(lambda: visit.api.live.state, gatherer)
        found = await source.ask(viewer.cluster, query, only=instance)
    uses = list(map(Use._make, USE.in_periods(_rows(found, query), query.start, query.period_s)))
    return {
        "cpu": _line(uses, lambda it: it.cpu / it.samples),
        "memory": _line(uses, lambda it: it.memory / it.samples),
        "missing": len(found.missing),
        "axis": _axis(query),
    }


def _tracks_of(state: ClusterState, viewer: Viewer, kind: str, name: str) -> tuple[dict[str, str], str]:
    """Return the labels of a row's tracks, and the one instance that has them; "": any may."""
    if kind == "machines" and state.instance(viewer.cluster, name):
        return {**MACHINE, "kind": USED}, name
    if kind == "tasks" and (task := state.task(viewer.cluster, name)):
        return {"kind": TASK, "task": name}, task.instance
    if kind == "services" and (service := state.service(viewer.cluster, name)):
        return labels_of(service.service), ""
    raise wire.not_found(f"{kind[:-1]} {name} in cluster {viewer.cluster}")


async def traffic(visit: Visit) -> Json:
    """Return requests and errors a minute, and the latency, of the target group ``id``."""
    visit.require(*BALANCERS)
    name, live = wire.name(visit, "id"), visit.api.live
    group = live.state.target_groups.get(name)
    if group is None:
        raise wire.not_found(f"target group {name}")
    query = _query(visit, {"group": group_dimension(group.record)})
    async with aclosing(Gatherer(visit.api.access, visit.api.wall)) as gatherer:
        found = await TrafficSource(lambda: live.state, gatherer).ask(query)
    rows = list(map(Traffic._make, TRAFFIC.in_periods(_rows(found, query), query.start, query.period_s)))
    minutes = query.period_s / 60
    return {
        "requests": _line(rows, lambda it: it.requests / minutes),
        "errors": _line(rows, lambda it: (it.target_5xx + it.own_5xx) / minutes),
        "latency": _line((it for it in rows if it.timed), lambda it: it.latency / it.timed),
        "missing": len(found.missing),
        "axis": _axis(query),
    }


def _query(visit: Visit, match: dict[str, str]) -> Query:
    """Only whole periods are asked for, so that a line does not change as it moves, nor sag at its end."""
    now, span_s = visit.api.wall(), wire.number(visit, "span") or SPAN_S
    if span_s > DAY_S:
        raise invalid(f"span can be at most {DAY_S} seconds.")
    until = min(wire.number(visit, "until") or now, now)
    step_s = step_at(now - until + span_s)
    period_s = step_s * math.ceil(span_s / POINTS_MAX / step_s)
    end = until // period_s * period_s
    return Query(end - math.ceil(span_s / period_s) * period_s, end, period_s, match)


def _axis(query: Query) -> Json:
    return {"from": query.start, "to": query.end, "step": query.period_s}


def _rows(found: Gathered, query: Query) -> Iterable[Row]:
    return (row for track in found.tracks for row in track.rows if query.start <= row[0] < query.end)


def _line[R: (Use, Traffic)](rows: Iterable[R], value: Callable[[R], float]) -> list[tuple[float, float]]:
    return [(row.time, round(value(row), 5)) for row in rows]
