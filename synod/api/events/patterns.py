"""EventBridge's event patterns: ``read(text).matches(Fields(event))``. PURE.

Nothing backtracks: a match takes at most the pattern's size times the event's. Members of a pattern that are
about a list of objects must hold of the same element. A dot in a name means nesting, on both sides.

That product can still be large, so ``Pattern.matching`` is a generator that pauses for other tasks.
"""

import ipaddress
import math
import operator
import re
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import field
from functools import lru_cache
from typing import Any

from journal.util.lazy import dataclass
from synod.api.events.documents import DEPTH_MAX, Number, dump, load

COMBINATIONS_MAX = 1_000
NUMBER_MAX = 5e9
DECIMALS = 6
IGNORE_CASE = "equals-ignore-case"
ANYTHING_BUT = "anything-but"
PAUSE_WORK = 2_000
"""Comparisons between two pauses: a few milliseconds."""
CHARACTERS_A_COMPARISON = 256

Path = tuple[str, ...]
Test = Callable[[Any], bool]
"""Of a leaf: a string, a ``Number``, a boolean or None."""
Matching = Generator[None, None, bool]
"""Yields at each pause, and returns whether the event matches."""


class PatternInvalid(ValueError):
    def __init__(self, where: str, why: str) -> None:
        super().__init__(f"{where}: {why}" if where else why)


@dataclass(slots=True)
class _Node:
    """An object of an event, its lists flattened."""

    leaves: dict[str, list[Any]] = field(default_factory=dict)
    children: dict[str, list[_Node]] = field(default_factory=dict)


class Fields:
    """An event (of ``documents.load``), prepared once for any number of patterns."""

    def __init__(self, event: Mapping[str, Any]) -> None:
        self.paths: set[Path] = set()
        """Of all its leaves."""
        self.root = _Node()
        self._work = 0
        self._fill(self.root, event, ())

    def is_pause_due(self, work: int) -> bool:
        """Count comparisons, of all patterns that meet this event."""
        self._work += work
        if self._work < PAUSE_WORK:
            return False
        self._work = 0
        return True

    def _fill(self, into: _Node, members: Mapping[str, Any], path: Path) -> None:
        for dotted in sorted(members, key=lambda name: name.count(".")):
            *outer, name = dotted.split(".", DEPTH_MAX)
            node, here = into, (*path, *outer, name)
            if len(here) > DEPTH_MAX:
                continue  # no pattern reaches there
            for part in outer:
                node = node.children.setdefault(part, [_Node()])[0]
            for item in _flat(members[dotted]):
                if isinstance(item, dict):
                    node.children.setdefault(name, []).append(child := _Node())
                    self._fill(child, item, here)
                else:
                    node.leaves.setdefault(name, []).append(item)
                    self.paths.add(here)


def _flat(value: Any) -> Iterator[Any]:
    if isinstance(value, list):
        for item in value:
            yield from _flat(item)
    else:
        yield value


@dataclass(frozen=True, slots=True)
class _Values:
    """What one field may be."""

    path: Path
    exact: frozenset[Any]
    alternatives: Sequence[Sequence[Test]]
    """A leaf must pass all tests of one of these."""
    may_be_absent: bool

    def hold(self, node: _Node, event: Fields) -> Matching:
        if self.may_be_absent and self.path not in event.paths:
            return True
        for leaf in node.leaves.get(self.path[-1], ()):
            if leaf in self.exact:
                return True
            text = leaf.text if isinstance(leaf, Number) else leaf if isinstance(leaf, str) else ""
            work = 1 + len(text) // CHARACTERS_A_COMPARISON
            if event.is_pause_due(work):
                yield
            for tests in self.alternatives:
                for test in tests:
                    if event.is_pause_due(work):
                        yield
                    if not test(leaf):
                        break
                else:
                    return True
        return False


@dataclass(slots=True)
class Pattern:
    """What must hold of an object. Only ``read`` changes it."""

    values: dict[str, _Values] = field(default_factory=dict)
    children: dict[str, Pattern] = field(default_factory=dict)
    choices: list[list[Pattern]] = field(default_factory=list)

    def matches(self, event: Fields) -> bool:
        """Return the result of ``matching``, without its pauses."""
        matching = self.matching(event)
        while True:
            try:
                next(matching)
            except StopIteration as end:
                return bool(end.value)

    def matching(self, event: Fields) -> Matching:
        return self._holds(event.root, event)

    def _holds(self, node: _Node, event: Fields) -> Matching:
        if event.is_pause_due(1 + len(self.values)):
            yield
        for values in self.values.values():
            if not (yield from values.hold(node, event)):
                return False
        for name, inner in self.children.items():
            children = node.children.get(name) or [_Node()]
            if not (yield from _any(inner._holds(child, event) for child in children)):
                return False
        for choice in self.choices:
            if not (yield from _any(one._holds(node, event) for one in choice)):
                return False
        return True

    def combinations(self) -> int:
        own = math.prod(sum(one.combinations() for one in choice) for choice in self.choices)
        return own * math.prod(inner.combinations() for inner in self.children.values())


def _any(matchings: Iterable[Matching]) -> Matching:
    for matching in matchings:
        if (yield from matching):
            return True
    return False


@lru_cache(maxsize=1_000)
def read(text: str) -> Pattern:
    """Raises ``PatternInvalid`` that names the place."""
    try:
        document = load(text)
    except ValueError as error:
        raise PatternInvalid("", f"it is not valid JSON: {error}") from None
    pattern = _members(Pattern(), document, (), "")
    if pattern.combinations() > COMBINATIONS_MAX:
        raise PatternInvalid("$or", f"there are more than {COMBINATIONS_MAX} combinations")
    return pattern


def _members(into: Pattern, given: Any, path: Path, where: str) -> Pattern:
    if not isinstance(given, dict) or not given:
        raise PatternInvalid(where, "expected an object with at least one member")
    for dotted, value in given.items():
        place = f"{where}.{dotted}" if where else dotted
        if dotted == "$or":
            if not isinstance(value, list) or len(value) < 2:
                raise PatternInvalid(place, "expected a list of two or more patterns")
            into.choices.append([_members(Pattern(), v, path, f"{place}[{i}]") for i, v in enumerate(value)])
            continue
        *outer, name = dotted.split(".")
        pattern, here = into, (*path, *outer, name)
        if len(here) > DEPTH_MAX:
            raise PatternInvalid(place, f"it is nested deeper than {DEPTH_MAX} levels")
        for part in outer:
            pattern = pattern.children.setdefault(part, Pattern())
        if isinstance(value, dict):
            _members(pattern.children.setdefault(name, Pattern()), value, here, place)
        else:
            pattern.values[name] = _values(value, here, place)
    return into


def _values(given: Any, path: Path, where: str) -> _Values:
    if not isinstance(given, list):
        raise PatternInvalid(where, f"expected an object or a list, such as [{dump(given)[:60]}]")
    if not given:
        raise PatternInvalid(where, "an empty list matches nothing")
    exact, alternatives, may_be_absent = set(), [], False
    for index, item in enumerate(given):
        if item == {"exists": False}:
            may_be_absent = True
        elif isinstance(item, dict | list):
            name, operand = _operator(item, (*_OPERATORS, ANYTHING_BUT), f"{where}[{index}]")
            place = f"{where}[{index}].{name}"
            is_negated = name == ANYTHING_BUT
            alternatives.append(
                _anything_but(operand, place) if is_negated else [_OPERATORS[name](operand, place)]
            )
        else:
            exact.add(item)
    return _Values(path, frozenset(exact), alternatives, may_be_absent)


def _operator(given: Any, known: Sequence[str], where: str) -> tuple[str, Any]:
    if not isinstance(given, dict) or len(given) != 1 or next(iter(given)) not in known:
        raise PatternInvalid(where, f"expected exactly one of {', '.join(known)}; found {dump(given)[:60]}")
    return next(iter(given.items()))


def _string(given: Any, where: str) -> str:
    if not isinstance(given, str):
        raise PatternInvalid(where, "expected a string")
    return given


def _affix(has: Callable[[str, str], bool]) -> Callable[[Any, str], Test]:
    def make(given: Any, where: str) -> Test:
        if isinstance(given, dict):
            lower = _string(_operator(given, [IGNORE_CASE], where)[1], f"{where}.{IGNORE_CASE}").lower()
            return lambda leaf: isinstance(leaf, str) and has(leaf.lower(), lower)
        text = _string(given, where)
        return lambda leaf: isinstance(leaf, str) and has(leaf, text)

    return make


def _ignore_case(given: Any, where: str) -> Test:
    lower = _string(given, where).lower()
    return lambda leaf: isinstance(leaf, str) and leaf.lower() == lower


def _wildcard(given: Any, where: str) -> Test:
    pieces = [""]
    for token in re.finditer(r"\\.?|\*+|[^\\*]+", _string(given, where), re.DOTALL):
        if token[0] == "*":
            pieces.append("")
        elif token[0] in ("\\*", "\\\\"):
            pieces[-1] += token[0][1]
        elif token[0][0] in "*\\":
            what = "consecutive wildcards" if token[0][0] == "*" else "an invalid escape"
            raise PatternInvalid(where, f"{what} at character {token.start() + 1}")
        else:
            pieces[-1] += token[0]
    if len(pieces) == 1:
        return lambda leaf: bool(leaf == pieces[0])
    first, *middle, last = pieces

    def test(leaf: Any) -> bool:
        if not isinstance(leaf, str) or not leaf.startswith(first):
            return False
        at = len(first)
        for piece in middle:
            if (at := leaf.find(piece, at)) < 0:
                return False
            at += len(piece)
        return leaf.endswith(last, at)

    return test


def _negated(test: Test) -> Test:
    return lambda leaf: not test(leaf)


def _anything_but(given: Any, where: str) -> list[Test]:
    name = ""
    if isinstance(given, dict):
        name, given = _operator(given, ("prefix", "suffix", "wildcard", IGNORE_CASE), where)
        where = f"{where}.{name}"
    items = given if isinstance(given, list) else [given]
    if {type(item) for item in items} not in ({str}, {Number}):
        raise PatternInvalid(where, "expected a string, a number, or a list of one of these kinds")
    if name:
        return [_negated(_OPERATORS[name](item, where)) for item in items]
    excluded = set(map(_by_value, items))
    return [lambda leaf: isinstance(leaf, bool) or _by_value(leaf) not in excluded]


def _by_value(leaf: Any) -> Any:
    return round(float(leaf.text), DECIMALS) if isinstance(leaf, Number) else leaf


_COMPARISONS = {"=": operator.eq, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


def _numeric(given: Any, where: str) -> Test:
    match given:
        case [str(sign), Number()] if sign in _COMPARISONS:
            pass
        case [">" | ">=", Number() as low, "<" | "<=", Number() as high]:
            if _by_value(low) >= _by_value(high):
                raise PatternInvalid(where, "the lower bound must be less than the upper one")
        case _:
            raise PatternInvalid(where, 'expected a comparison such as [">", 0] or [">", 0, "<=", 5]')
    bounds = [(_COMPARISONS[given[at]], _by_value(given[at + 1])) for at in range(0, len(given), 2)]
    if any(abs(bound) > NUMBER_MAX for _, bound in bounds):
        raise PatternInvalid(where, "numbers must be between -5e9 and 5e9")
    return lambda leaf: isinstance(leaf, Number) and all(holds(_by_value(leaf), to) for holds, to in bounds)


def _exists(given: Any, where: str) -> Test:
    if given is not True:
        raise PatternInvalid(where, "expected true or false")
    return lambda leaf: True


def _cidr(given: Any, where: str) -> Test:
    try:
        network = ipaddress.ip_network(given if "/" in _string(given, where) else "", strict=False)
    except ValueError:
        raise PatternInvalid(where, "expected a network such as 10.0.0.0/24") from None

    return lambda leaf: isinstance(leaf, str) and (ip := _address(leaf[:64])) is not None and ip in network


@lru_cache(maxsize=64)
def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parsed once for all the networks of a pattern."""
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None


_OPERATORS: Mapping[str, Callable[[Any, str], Test]] = {
    "prefix": _affix(str.startswith),
    "suffix": _affix(str.endswith),
    IGNORE_CASE: _ignore_case,
    "wildcard": _wildcard,
    "numeric": _numeric,
    "exists": _exists,
    "cidr": _cidr,
}
