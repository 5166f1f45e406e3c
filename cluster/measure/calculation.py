"""Evaluates metric math, by CloudWatch's rules. PURE.

A value is a number, a time series, or an array of time series. Where only one of two series has a point, the
other counts as 0. A result that is no finite number, as after a division by zero, is no point.
"""

import math
import operator
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import accumulate, pairwise

from cluster.measure.formula import Apply, Chain, Name, Node, QueryInvalid
from journal.util.lazy import dataclass

Line = dict[float, float]
"""A time series: values by time, the oldest first."""
Value = float | Line | list[Line]

STEPS_MAX = 250_000
"""How many points the expressions of one request may read and compute. Nothing else runs meanwhile."""
OPERATIONS_MAX = 10_000
"""How many series they may read and compute: their steps in no time at all, without data."""
FILLERS = ("REPEAT", "LINEAR")


def _mean(values: Collection[float]) -> float:
    return sum(values) / len(values)


def _deviation(values: Collection[float]) -> float:
    mean = _mean(values)
    return math.sqrt(_mean([(value - mean) ** 2 for value in values]))


_OPERATORS: Mapping[str, Callable[[float, float], float]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": operator.truediv,
    "^": math.pow,
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
    "AND": lambda left, right: bool(left and right),
    "OR": lambda left, right: bool(left or right),
}
_OF_EACH: Mapping[str, Callable[[float], float]] = {
    "-": operator.neg,
    "ABS": abs,
    "CEIL": math.ceil,
    "FLOOR": math.floor,
    "LOG": math.log,
    "LOG10": math.log10,
}
_OF_ALL: Mapping[str, Callable[[Collection[float]], float]] = {
    "SUM": sum,
    "AVG": _mean,
    "MIN": min,
    "MAX": max,
    "STDDEV": _deviation,
    "DATAPOINT_COUNT": len,
}
_OF_NEIGHBORS: Mapping[str, Callable[[float, float], float]] = {
    "DIFF": lambda change, _seconds: change,
    "DIFF_TIME": lambda _change, seconds: seconds,
    "RATE": operator.truediv,
}
_USAGE: Mapping[str, str] = {
    **dict.fromkeys([*_OF_EACH, *_OF_ALL], "one argument"),
    **dict.fromkeys([*_OF_NEIGHBORS, "RUNNING_SUM"], "a time series or an array"),
    "FILL": "a time series or an array, and a number, a time series, REPEAT or LINEAR",
    "IF": "a condition and one or two values, none of them an array",
    "METRICS": "no argument, or a string that the ids contain",
    "METRIC_COUNT": "an array",
    "PERIOD": "a time series",
    "TIME_SERIES": "a number",
    "[]": "time series or arrays",
}
FUNCTIONS = tuple(sorted(name for name in _USAGE if name[0].isalpha()))


@dataclass(slots=True)
class Calculation:
    """The expressions of one request, over the time from ``start`` up to ``end``."""

    start: float
    end: float
    values: dict[str, Value]
    """By id: the metrics, and the expressions that were evaluated so far."""
    metrics: Sequence[str]
    """The ids that ``METRICS()`` stands for."""
    _period_s: float = 60
    steps: int = 0

    def evaluate(self, node: Node, period_s: float) -> Value:
        """Raises ``QueryInvalid``. Whether types fit does not depend on the data."""
        self._period_s = period_s
        return self._value(node)

    def _value(self, node: Node) -> Value:
        match node:
            case float():
                return node
            case Name(name) if name in self.values:
                return self._counted(self.values[name])
            case Name(name):
                raise QueryInvalid(f"no query has the id {name}")
            case Chain(first, rest):
                value = self._value(first)
                for sign, operand in rest:
                    value = self._combine(_OPERATORS[sign], value, self._value(operand))
                return value
            case Apply(function, arguments):
                return self._counted(self._apply(function, arguments))
        raise QueryInvalid("a string can only be the argument of METRICS")

    def _spend(self, steps: int) -> None:
        self.steps += steps
        if self.start == self.end and self.steps > OPERATIONS_MAX:
            raise QueryInvalid(f"the expressions have more than {OPERATIONS_MAX} operations")
        if self.steps > STEPS_MAX:
            why = f"the expressions compute more than {STEPS_MAX} points"
            raise QueryInvalid(f"{why}; use a longer period or a shorter time")

    def _counted(self, value: Value) -> Value:
        for line in value if isinstance(value, list) else [value]:
            self._spend(1 + len(line) if isinstance(line, dict) else 1)
        return value

    def _times(self) -> list[float]:
        count = max(0, math.ceil((self.end - self.start) / self._period_s))
        self._spend(count)
        return [self.start + number * self._period_s for number in range(count)]

    def _apply(self, function: str, arguments: Sequence[Node]) -> Value:
        if function not in _USAGE:
            raise QueryInvalid(f"the function {function} is not supported; use one of {', '.join(FUNCTIONS)}")
        match function, arguments:
            case "METRICS", [] | [str()]:
                return [line for name in selected(self.metrics, arguments) for line in self._lines(name)]
            case "FILL", [data, Name(how)] if how in FILLERS:
                result = _for_lines(self._value(data), lambda line: self._bridge(line, how))
            case _:
                result = self._call(function, [self._value(argument) for argument in arguments])
        if result is None:
            raise QueryInvalid(f"{'an array' if function == '[]' else function} takes {_USAGE[function]}")
        return result

    def _lines(self, name: str) -> list[Line]:
        value = self.values[name]
        return [value] if isinstance(value, dict) else []

    def _call(self, function: str, values: Sequence[Value]) -> Value | None:
        """Return None if the function does not take such arguments."""
        match function, values:
            case "[]", _ if not any(isinstance(value, float) for value in values):
                return [line for value in values for line in _as_array(value)]
            case _, [value] if function in _OF_EACH:
                return self._combine(lambda each, _: _OF_EACH[function](each), value, 0.0)
            case _, [value] if function in _OF_ALL:
                return _aggregate(_OF_ALL[function], value)
            case _, [value] if function in _OF_NEIGHBORS:
                return _for_lines(value, lambda line: _changes(_OF_NEIGHBORS[function], line))
            case "RUNNING_SUM", [value]:
                return _for_lines(
                    value, lambda line: _line(zip(line, accumulate(line.values()), strict=True))
                )
            case "FILL", [value, float() | dict() as filler]:
                return _for_lines(value, lambda line: self._fill(line, filler))
            case "IF", [float() | dict() as condition, float() | dict() as then]:
                return self._choose(condition, then, None)
            case "IF", [float() | dict() as condition, float() | dict() as then, float() | dict() as other]:
                return self._choose(condition, then, other)
            case "METRIC_COUNT", [list() as lines]:
                return float(len(lines))
            case "PERIOD", [dict()]:
                return float(self._period_s)
            case "TIME_SERIES", [float() as number]:
                return self._fill({}, number)
        return None

    def _combine(self, function: Callable[[float, float], float], left: Value, right: Value) -> Value:
        if isinstance(left, list):
            if isinstance(right, list):
                raise QueryInvalid("an operator cannot combine two arrays")
            return [self._pairs(function, line, right) for line in left]
        if isinstance(right, list):
            return [self._pairs(function, left, line) for line in right]
        if isinstance(left, float) and isinstance(right, float):
            return _finite(function, left, right)
        return self._pairs(function, left, right)

    def _pairs(
        self, function: Callable[[float, float], float], left: float | Line, right: float | Line
    ) -> Line:
        times = sorted({time for side in (left, right) if isinstance(side, dict) for time in side})
        self._spend(1 + len(times))
        return _line((time, _finite(function, _at(left, time), _at(right, time))) for time in times)

    def _fill(self, line: Line, filler: float | Line) -> Line:
        filling = filler if isinstance(filler, dict) else dict.fromkeys(self._times(), filler)
        self._spend(len(filling))
        return _line(sorted({**filling, **line}.items()))

    def _bridge(self, line: Line, how: str) -> Line:
        """Fill gaps with the value before them, or with a straight line between the values around them."""
        filled, ahead = {}, list(reversed(line.items()))
        before: tuple[float, float] | None = None
        for time in self._times():
            while ahead and ahead[-1][0] <= time:
                before = ahead.pop()
            if before and (how == "REPEAT" or before[0] == time):
                filled[time] = before[1]
            elif before and ahead:
                (since, old), (until, new) = before, ahead[-1]
                filled[time] = old + (new - old) * (time - since) / (until - since)
        return _line(filled.items())

    def _choose(self, condition: float | Line, then: float | Line, other: float | Line | None) -> Value:
        if isinstance(condition, dict):
            chosen = ((time, then if value else other) for time, value in condition.items())
            return _line((time, _at(side, time)) for time, side in chosen if side is not None)
        side = None if math.isnan(condition) else then if condition else other
        if isinstance(then, dict) or isinstance(other, dict):
            return {} if side is None else self._fill({}, side)
        return math.nan if side is None else side


def selected(metrics: Iterable[str], arguments: Sequence[Node]) -> list[str]:
    """Return the ids that ``METRICS`` stands for, with these arguments."""
    part = arguments[0] if arguments and isinstance(arguments[0], str) else ""
    return [name for name in metrics if part in name]


def _at(value: float | Line, time: float) -> float:
    return value.get(time, 0.0) if isinstance(value, dict) else value


def _line(points: Iterable[tuple[float, float]]) -> Line:
    return {time: value for time, value in points if math.isfinite(value)}


def _as_array(value: Value) -> list[Line]:
    return value if isinstance(value, list) else [value] if isinstance(value, dict) else []


def _finite(function: Callable[..., float], *arguments: float | Collection[float]) -> float:
    """Return a function's result; NaN if it has none, or if an argument is NaN."""
    if any(argument != argument for argument in arguments):
        return math.nan
    try:
        result = float(function(*arguments))
    except ArithmeticError, ValueError:
        return math.nan
    return result if math.isfinite(result) else math.nan


def _for_lines(value: Value, function: Callable[[Line], Line]) -> Value | None:
    if isinstance(value, list):
        return [function(line) for line in value]
    return function(value) if isinstance(value, dict) else None


def _aggregate(function: Callable[[Collection[float]], float], value: Value) -> Value:
    """Return a number for a series; for an array, a series of the points that exist at each time."""
    if isinstance(value, dict):
        return _finite(function, list(value.values())) if value or function is len else math.nan
    if not isinstance(value, list):
        return _finite(function, [value]) if math.isfinite(value) else math.nan
    by_time: dict[float, list[float]] = {}
    for line in value:
        for time, number in line.items():
            by_time.setdefault(time, []).append(number)
    return _line((time, _finite(function, by_time[time])) for time in sorted(by_time))


def _changes(function: Callable[[float, float], float], line: Line) -> Line:
    pairs = pairwise(line.items())
    return _line((time, function(new - old, time - since)) for (since, old), (time, new) in pairs)
