"""Answers CloudWatch's queries: statistics of metrics, and expressions over them.

GetMetricData, alarms and scaling policies all ask this way. Only ``answer`` reads anything.
"""

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple, Protocol

from cluster.measure.buckets import series_of
from cluster.measure.calculation import Calculation, Line, selected
from cluster.measure.formula import Apply, Name, Node, QueryInvalid, parse, walk
from cluster.measure.model import STATISTICS, Series
from cluster.records.metrics import Metric, MetricQuery

QUERIES_MAX = 500
CHARACTERS_MAX = 32_768
"""Of all expressions together."""
POINTS_MAX = 200_000
"""That the metrics of one request may have together."""
STEPS_A_MINUTE_MAX = 20_000
"""Of the expressions of one alarm or scaling policy, which are evaluated for as long as it exists."""
SHORT_PERIODS_S = (1, 5, 10, 20, 30)

_ID = re.compile(r"[a-z][A-Za-z0-9_]{0,254}")


class Reader(Protocol):
    """What is needed of ``cluster.measure.reader.Reader``. Pure modules import this one for ``problem``."""

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series: ...


class Answers(dict[str, list[tuple[float, float]]]):
    """By id, (time, value) of each query that returns data, the oldest first."""

    incomplete: frozenset[str] = frozenset()
    """The ids whose values may be missing or too low, because a machine did not answer."""


class _Step(NamedTuple):
    query: MetricQuery
    period_s: int
    tree: Node | None
    inputs: frozenset[str]


def problem(queries: Sequence[MetricQuery]) -> str | None:
    """Return why these queries cannot be answered; None if they can."""
    try:
        _plan(queries, 60)
    except QueryInvalid as error:
        return str(error)
    return None


def operations(queries: Sequence[MetricQuery]) -> int:
    """Return about how many points expressions read and compute a period. Raises ``QueryInvalid``."""
    return _plan(queries, 60)[1]


def cost(queries: Sequence[MetricQuery], seconds: float) -> int:
    """Return about how many points expressions read and compute over a time. Raises ``QueryInvalid``."""
    steps, count = _plan(queries, 60)
    return count * math.ceil(seconds / min(step.period_s for step in steps))


def cost_problem(queries: Sequence[MetricQuery], periods: int, every_s: float) -> str | None:
    """Return why queries without a ``problem`` cost too much to be evaluated again and again."""
    most, count = int(STEPS_A_MINUTE_MAX * every_s / 60 / periods), operations(queries)
    if count <= most:
        return None
    return f"expressions over {periods} periods can have at most {most} operations and ids, got {count}"


def statistic_problem(name: str) -> str | None:
    if name in STATISTICS:
        return None
    why = "percentiles and trimmed statistics need every value, and only aggregates are kept"
    is_extended = re.match(r"(?i)(p|tm|wm|tc|ts|pr)[0-9(]|iqm$", name)
    use = f"use one of {', '.join(STATISTICS)}"
    return f"the statistic {name[:40]!r} is not supported{f' ({why})' if is_extended else ''}; {use}"


def period_problem(period_s: int) -> str | None:
    if period_s in SHORT_PERIODS_S or (period_s > 0 and period_s % 60 == 0):
        return None
    return f"expected a period of 1, 5, 10, 20, 30 or a multiple of 60 seconds, got {period_s}"


def in_unit(series: Series, unit: str) -> Series:
    """Return a series if it has this unit, or none is asked for. As in CloudWatch, nothing is converted."""
    return series if not unit or series.unit in ("", unit) else series._replace(points=())


async def answer(
    reader: Reader, queries: Sequence[MetricQuery], start: float, end: float, period_s: int = 60
) -> Answers:
    """Return the values from ``start`` up to ``end``, in periods that are counted from ``start``.

    ``period_s``: for queries that name none. Raises ``QueryInvalid`` for a ``problem``, and past a limit.
    """
    steps, lines, incomplete, points = _plan(queries, period_s)[0], {}, set[str](), 0
    read: dict[tuple[str, int], Series] = {}  # once, so that the statistics of a metric agree
    for query, step_s, _tree, inputs in steps:
        if query.metric is None:
            if not inputs.isdisjoint(incomplete):
                incomplete.add(query.id)
            continue
        which = series_of(query.metric), step_s
        if which not in read:
            read[which] = await reader.read(query.metric, start, end, step_s)
        series = in_unit(read[which], query.unit)
        if (points := points + len(series.points)) > POINTS_MAX:
            why = f"The metrics have more than {POINTS_MAX} points"
            raise QueryInvalid(f"{why}; use a longer period or a shorter time")
        values = ((point.time, float(point.statistic(query.stat))) for point in series.points)
        lines[query.id] = {time: value for time, value in values if math.isfinite(value)}
        if not series.complete:
            incomplete.add(query.id)
    results, _ = _calculate(steps, lines, start, end)
    answers = Answers((query.id, list(results[query.id].items())) for query in queries if query.id in results)
    answers.incomplete = frozenset(incomplete & answers.keys())
    return answers


def _plan(queries: Sequence[MetricQuery], default_s: int) -> tuple[list[_Step], int]:
    """Return the queries, each after its inputs, and their operations. Raises ``QueryInvalid``."""
    if not 1 <= len(queries) <= QUERIES_MAX:
        raise QueryInvalid(f"Expected 1 to {QUERIES_MAX} queries, got {len(queries)}")
    if sum(len(query.expression) for query in queries) > CHARACTERS_MAX:
        raise QueryInvalid(f"The expressions can have at most {CHARACTERS_MAX} characters together")
    by_id: dict[str, MetricQuery] = {}
    trees: dict[str, Node] = {}
    for query in queries:
        with _about(query):
            if why := "another query has the same id" if query.id in by_id else _own_problem(query):
                raise QueryInvalid(why)
            by_id[query.id] = query
            if query.expression:
                trees[query.id] = parse(query.expression)
    inputs = {name: _inputs(trees[name], by_id) if name in trees else frozenset() for name in by_id}
    try:
        order = list(TopologicalSorter({name: sorted(of) for name, of in inputs.items()}).static_order())
    except CycleError as error:
        raise QueryInvalid(f"The queries refer to each other: {' -> '.join(error.args[1])[:200]}") from None
    periods: dict[str, int | None] = {}
    for name in order:
        named = sorted(filter(None, {by_id[name].period_s, *(periods[each] for each in inputs[name])}))
        if len(named) > 1:
            why = f"an expression and its inputs need one period, got {named[0]} and {named[1]} seconds"
            raise QueryInvalid(f"Query {name}: {why}")
        periods[name] = named[0] if named else default_s if by_id[name].metric else None
    steps = [_Step(by_id[name], periods[name] or default_s, trees.get(name), inputs[name]) for name in order]
    no_data: dict[str, Line] = {name: {} for name in by_id if name not in trees}
    return steps, _calculate(steps, no_data, 0, 0)[1]  # which also checks the types


def _own_problem(query: MetricQuery) -> str | None:
    if not _ID.fullmatch(query.id):
        return "an id begins with a lowercase letter, and has only letters, digits and underscores"
    if (query.metric is None) == (not query.expression):
        return "expected either a metric or an expression"
    if query.period_s is not None and (why := period_problem(query.period_s)):
        return why
    return statistic_problem(query.stat) if query.metric else None


def _inputs(tree: Node, by_id: Mapping[str, MetricQuery]) -> frozenset[str]:
    names = {node.name for node in walk(tree) if isinstance(node, Name) and node.name in by_id}
    metrics = [name for name, query in by_id.items() if query.metric]
    for node in {node for node in walk(tree) if isinstance(node, Apply) and node.function == "METRICS"}:
        names.update(selected(metrics, node.arguments))
    return frozenset(names)


def _calculate(
    steps: Sequence[_Step], lines: Mapping[str, Line], start: float, end: float
) -> tuple[dict[str, Line], int]:
    """Return the results, given the metrics' ``lines``, and their cost. Raises ``QueryInvalid``."""
    calculation, results = Calculation(start, end, dict(lines), list(lines)), {}
    for query, period_s, tree, _ in steps:
        with _about(query):
            if tree is not None:
                calculation.values[query.id] = calculation.evaluate(tree, period_s)
            if query.return_data is False:
                continue
            match calculation.values[query.id]:
                case dict() as line:
                    results[query.id] = line
                case list():
                    raise QueryInvalid("the result is an array; make one time series of it, as with SUM()")
                case _:
                    raise QueryInvalid("the result is a number; make a time series of it with TIME_SERIES()")
    return results, calculation.steps


@contextmanager
def _about(query: MetricQuery) -> Iterator[None]:
    try:
        yield
    except QueryInvalid as error:
        raise QueryInvalid(f"Query {query.id[:60]}: {error}") from None
