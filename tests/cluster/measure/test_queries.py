"""Statistics and metric math, on given series."""

import math
import random
from contextlib import suppress

import pytest

from cluster.measure import calculation, queries
from cluster.measure.formula import QueryInvalid
from cluster.measure.model import Point, Series, in_periods
from cluster.measure.queries import Answers, answer, problem
from cluster.measure.reader import Reader
from cluster.records.metrics import Metric, MetricQuery

_ = None
GIVEN = {"a": [1, 1, 0, 0, _], "b": [30, _, 0, 0, 30], "c": [0, 0, 20, _, 20], "gaps": [_, 2, _, 8, _]}
GIVEN |= {"none": [_] * 5, "partial": [1] * 5}


class Given:
    namespaces = ()

    async def read(self, metric: Metric, start: float, end: float, period_s: float) -> Series:
        points = [Point.of(60 * n, value) for n, value in enumerate(GIVEN[metric.name]) if value is not None]
        return Series(in_periods(points, start, end, period_s), metric.name != "partial", "Count")


def metric(name: str, **more) -> MetricQuery:
    fields = {"id": name, "stat": "Sum", "period_s": 60, "return_data": False, **more}
    return MetricQuery(metric=Metric(namespace="n", name=name), **fields)


def math_of(text: str, name: str = "e", **more) -> MetricQuery:
    return MetricQuery(id=name, expression=text, **more)


METRICS = [metric(name) for name in GIVEN]


async def ask(*asked: MetricQuery, end: float = 300) -> Answers:
    return await answer(Reader([Given()]), asked, 0, end)


RESULTS = {
    "a + b": [31, 1, 0, 0, 30],
    "b / a": [30, 0, _, _, _],
    "1 + a * 2 ^ 3 ^ 0 - -1": [4, 4, 2, 2, _],
    "(1 + a) * -2 ^ 2": [-8, -8, -4, -4, _],
    "10 - a - 1": [8, 8, 9, 9, _],
    "b > c": [1, 0, 0, 0, 1],
    "a == 1 OR c >= 20 AND b != 0": [1, 1, 0, 0, 1],
    "a && b || c < 0": [1, 0, 0, 0, 0],
    "IF(a, b, c)": [30, 0, 20, 0, _],
    "IF(a, 5, c)": [5, 5, 20, 0, _],
    "IF(a, b)": [30, 0, _, _, _],
    "IF(1, b, 5)": [30, _, 0, 0, 30],
    "IF(0, b, 5)": [5] * 5,
    "IF(FILL(a, 0) > 0, b / a, b)": [30, 0, 0, 0, 30],
    "FILL(gaps, 0)": [0, 2, 0, 8, 0],
    "FILL(gaps, b)": [30, 2, 0, 8, 30],
    "FILL(gaps, REPEAT)": [_, 2, 2, 8, 8],
    "FILL(gaps, LINEAR)": [_, 2, 5, 8, _],
    "FILL(none, 1)": [1] * 5,
    "SUM([a, b, c])": [31, 1, 20, 0, 50],
    "AVG([gaps, b])": [30, 2, 0, 4, 30],
    "MAX([a, gaps] * 2)": [2, 4, 0, 16, _],
    "MIN(FILL([b, c], 9))": [0, 0, 0, 0, 20],
    'SUM(METRICS("ga")) + METRIC_COUNT(METRICS())': [_, 8, _, 14, _],
    "gaps - AVG(gaps) + STDDEV(gaps)": [_, 0, _, 6, _],
    "gaps * DATAPOINT_COUNT(b) / PERIOD(b) * 15": [_, 2, _, 8, _],
    "a + AVG(none)": [_] * 5,
    "a > MAX(none)": [_] * 5,
    "IF(MAX(none), a, b)": [_] * 5,
    "CEIL(gaps / 3) + FLOOR(gaps / 3) + ABS(-gaps)": [_, 3, _, 13, _],
    "LOG10(a * 100) + LOG(1)": [2, 2, _, _, _],
    "DIFF(gaps) + DIFF_TIME(gaps) + RATE(gaps) * 20": [_, _, _, 127, _],
    "RUNNING_SUM(b)": [30, _, 30, 30, 60],
    "TIME_SERIES(1.5e1)": [15] * 5,
    "gaps ^ 2000 + (0 - gaps) ^ .5": [_] * 5,
    "+".join(["a"] * 1000): [1000, 1000, 0, 0, _],
}


async def test_expressions() -> None:
    for text, values in RESULTS.items():
        expected = [(60 * n, value) for n, value in enumerate(values) if value is not None]
        assert await ask(math_of(text), *METRICS) == {"e": expected}, text


async def test_statistics_units_periods_and_what_is_incomplete() -> None:
    five = {"period_s": 300, "return_data": None}
    found = await ask(*(metric("gaps", id=name.lower(), stat=name, **five) for name in queries.STATISTICS))
    assert [value for ((_time, value),) in found.values()] == [5, 10, 2, 8, 2]
    assert await ask(metric("a", unit="Bytes", **five), metric("b", unit="Count", **five)) == {
        "a": [],
        "b": [(0, 60)],
    }
    found = await ask(
        math_of("f + 1"), math_of("partial", "f", return_data=False), math_of("a", "g"), *METRICS
    )
    assert (list(found), found.incomplete) == (["e", "g"], {"e"})
    without_period = [metric("b", period_s=None), math_of("FILL(b, 0) / PERIOD(b)")]
    assert await answer(Reader([Given()]), without_period, 0, 60, 30) == {"e": [(0, 1), (30, 0)]}


def test_what_cannot_be_answered_is_named() -> None:
    for text, said in {
        "a +": "Query e: expected a number, an id or a function at character 4, got the end",
        "a b": "expected an operator at character 3, got 'b'",
        "(a": "expected ')'",
        "SUM([a b])": "expected ',' or ']'",
        "a * 1e999": "got '1e999'",
        "x": "no query has the id x",
        "e": "refer to each other: e -> e",
        "ANOMALY_DETECTION_BAND(a, 2)": "the function ANOMALY_DETECTION_BAND is not supported; use",
        "SEARCH('x', 'Sum')": "the function SEARCH is not supported",
        'SELECT AVG(x) FROM "y"': "Metrics Insights",
        "FILL(a)": "FILL takes a time series or an array, and a number",
        "IF(METRICS(), 1)": "IF takes a condition",
        "[a] + [b]": "cannot combine two arrays",
        "SUM([1, a])": "an array takes time series",
        "a + 'b'": "a string can only be",
        "METRICS()": "the result is an array",
        "SUM(a)": "the result is a number",
        "(" * 500 + "a" + ")" * 500: "nested at most 32 deep",
        "-" * 500 + "a": "nested at most 32 deep",
        "a^" * 500 + "a": "nested at most 32 deep",
    }.items():
        assert said in str(problem([math_of(text), *METRICS])), text
    for asked, said in [
        ([*METRICS, *(math_of(f"SUM(METRICS(){'*1' * 999})", n) for n in "ef")], "10000 operations"),
        ([], "Expected 1 to 500 queries"),
        ([metric("a"), metric("a")], "the same id"),
        ([metric("A")], "begins with a lowercase letter"),
        ([metric("a", expression="1")], "either a metric or an expression"),
        ([metric("a", stat="p99")], "'p99' is not supported (percentiles"),
        ([metric("a", period_s=90)], "multiple of 60 seconds, got 90"),
        ([metric("a"), metric("b", period_s=300), math_of("a + b")], "one period, got 60 and 300"),
        ([math_of(" " * 2000 + "1", f"e{n}") for n in range(20)], "at most 32768 characters together"),
    ]:
        assert said in str(problem(asked))
    assert problem([math_of("a / b"), *METRICS]) is None


async def test_too_much_work_is_refused_before_it_is_done(monkeypatch) -> None:
    with pytest.raises(QueryInvalid, match="compute more than 250000 points"):
        await ask(math_of("FILL(a, 0)"), *METRICS, end=1e12)
    monkeypatch.setattr(calculation, "STEPS_MAX", 1_000)
    with pytest.raises(QueryInvalid, match="compute more than 1000 points"):
        await ask(math_of("+".join(["a"] * 200)), *METRICS)
    monkeypatch.setattr(queries, "POINTS_MAX", 10)
    with pytest.raises(QueryInvalid, match="more than 10 points"):
        await ask(*METRICS)


async def test_any_text_is_refused_or_gives_finite_points_whatever_the_data() -> None:
    rng = random.Random(32)
    pieces = [*"+-*/^<>()[],'\" .\0é", "==", "AND", "0", "1e308", "9" * 400, "REPEAT", "LINEAR", *GIVEN]
    pieces += [f"{name}(" for name in calculation.FUNCTIONS]
    texts, answered = [text for text in RESULTS if len(text) < 100], 0
    for _attempt in range(1_500):
        text = rng.choice(texts).replace("gaps", f"({rng.choice(texts)})", rng.randrange(2))
        for _edit in range(rng.randrange(3)):
            place = rng.randrange(len(text) + 1)
            text = text[:place] + rng.choice(pieces) + text[place + rng.randrange(3) :]
        asked = [math_of(text), *METRICS]
        with suppress(QueryInvalid):
            points = (await ask(*asked))["e"]
            assert points == sorted(points) and all(math.isfinite(value) for _time, value in points), text
            answered += 1
            continue
        assert problem(asked), text
    assert 300 < answered < 1_200
