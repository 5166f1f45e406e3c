"""Python's regular expressions, matched without backtracking. PURE.

They come from users (``AllowedPattern``) and from AWS's models, some of whose patterns are exponential.
The standard library's parser reads the pattern, so that it means what it means to ``re.fullmatch``; our
automaton runs it. Lookaround is an anchor, whose positions one more pass over the value finds. Back
references, conditional and atomic groups and possessive repeats need backtracking: they raise
``PatternInvalid``.
"""

import math
import re
from collections.abc import Iterable
from functools import cache
from importlib import import_module
from typing import Any

from cluster.query import automaton
from cluster.query.automaton import ANYTHING, Budget, Part, PatternInvalid, Program, Test, Where
from journal.util.lazy import dataclass

PROGRAM_STEPS_MAX = 50_000
_TOO_DEEP = "it is nested too deeply"

_parser = import_module("re._parser")  # it has no public name, and no type stubs
_SIGNS = {
    "AT_BEGINNING": "^",
    "AT_BEGINNING_STRING": r"\A",
    "AT_END": "$",
    "AT_END_STRING": r"\Z",
    "AT_BOUNDARY": r"\b",
    "AT_NON_BOUNDARY": r"\B",
    "CATEGORY_DIGIT": r"\d",
    "CATEGORY_NOT_DIGIT": r"\D",
    "CATEGORY_SPACE": r"\s",
    "CATEGORY_NOT_SPACE": r"\S",
    "CATEGORY_WORD": r"\w",
    "CATEGORY_NOT_WORD": r"\W",
}
"""What ``re`` itself is asked about: none of these can backtrack."""

Node = tuple[Any, Any]
"""Of the parser's tree: an operation and its arguments."""


def allows(pattern: str, value: str, budget: Budget) -> bool:
    """Say whether the whole value matches a user's pattern. Raises ``PatternInvalid`` and ``BudgetSpent``."""
    try:
        return _program(pattern, len(value)).matches(value, budget)
    except RecursionError:
        raise PatternInvalid(_TOO_DEEP) from None


def searching(pattern: str) -> Program:
    """Return a program whose matches end wherever ``pattern`` is found. Raises ``PatternInvalid``."""
    return _program(pattern, math.inf, ANYTHING)


@cache
def of_model(pattern: str) -> Program | None:
    """Return a model's pattern, ready to match; None where it is in a dialect that Python does not read."""
    pattern = pattern.replace(
        r"\uD800\uDC00-\uDBFF\uDFFF", r"\U00010000-\U0010FFFF"
    )  # Java's surrogate pairs
    try:
        return _program(pattern, math.inf)
    except PatternInvalid:
        return None


def _program(pattern: str, length: float, *before: Part) -> Program:
    try:
        tree = _parser.parse(pattern)
        return _Translator(length).program(tree, tree.state.flags, *before)
    except RecursionError:
        raise PatternInvalid(_TOO_DEEP) from None
    except (re.error, OverflowError, ValueError) as error:
        raise PatternInvalid(str(error)) from None


@dataclass(frozen=True, slots=True)
class _Translator:
    """Makes programs of the parser's trees, for values of at most ``length`` characters."""

    length: float
    backwards: bool = False

    def program(self, nodes: Iterable[Node], flags: int, *before: Part) -> Program:
        return Program(automaton.sequence([*before, self._sequence(nodes, flags)]), PROGRAM_STEPS_MAX)

    def _sequence(self, nodes: Iterable[Node], flags: int) -> Part:
        parts = [self._part(kind.name, given, flags) for kind, given in nodes]
        return automaton.sequence(parts[::-1] if self.backwards else parts)

    def _part(self, kind: str, given: Any, flags: int) -> Part:
        match kind:
            case "LITERAL" | "NOT_LITERAL":
                return automaton.one(_among([(given, given)], [], flags, negated=kind == "NOT_LITERAL"), 2)
            case "IN":
                return automaton.one(_class(given, flags), len(given) + 1)
            case "ANY":
                return automaton.ANY if flags & re.DOTALL else automaton.one("\n".__ne__)
            case "AT":
                return automaton.anchor(_anchor(_SIGNS[given.name], flags & (re.ASCII | re.MULTILINE)))
            case "BRANCH":
                return automaton.either([self._sequence(branch, flags) for branch in given[1]])
            case "SUBPATTERN":
                _, added, removed, nodes = given
                outer = flags & ~re.ASCII if added & re.UNICODE else flags
                return self._sequence(nodes, (outer | added) & ~removed)
            case "MAX_REPEAT" | "MIN_REPEAT":
                low, high, nodes = given
                is_unreachable = high == _parser.MAXREPEAT or (high >= self.length and high > low)
                return automaton.repeat(self._sequence(nodes, flags), low, None if is_unreachable else high)
            case "ASSERT" | "ASSERT_NOT":
                return self._lookaround(given[1], flags, ahead=given[0] > 0, negated=kind == "ASSERT_NOT")
            case "FAILURE":
                return automaton.one(lambda _: False)
        raise PatternInvalid(
            "back references, conditional and atomic groups and possessive repeats are not supported"
        )

    def _lookaround(self, nodes: Iterable[Node], flags: int, *, ahead: bool, negated: bool) -> Part:
        """A match starts where the reversed pattern, run backwards from anywhere, ends."""
        program = _Translator(self.length, backwards=ahead).program(nodes, flags, ANYTHING)

        def where(text: str, budget: Budget) -> set[int]:
            found = program.ends(text, budget, backwards=ahead)
            return set(range(len(text) + 1)) - found if negated else found

        return automaton.anchor(where)


@cache
def _anchor(sign: str, flags: int) -> Where:
    def where(text: str, budget: Budget) -> list[int]:
        return [found.start() for found in re.finditer(sign, text, flags)]

    return where


def _class(items: list[Node], flags: int) -> Test:
    ranges = [given for kind, given in items if kind.name == "RANGE"]
    ranges += [(given, given) for kind, given in items if kind.name == "LITERAL"]
    signs = [_SIGNS[given.name] for kind, given in items if kind.name == "CATEGORY"]
    return _among(ranges, signs, flags, negated=items[0][0].name == "NEGATE")


def _among(ranges: list[tuple[int, int]], signs: list[str], flags: int, *, negated: bool) -> Test:
    categories = [re.compile(sign, flags & re.ASCII) for sign in signs]
    folds, only_ascii = bool(flags & re.IGNORECASE), bool(flags & re.ASCII)

    def test(character: str) -> bool:
        forms = {character}
        if folds and (character.isascii() or not only_ascii):
            forms |= {character.lower(), character.upper(), character.upper().lower()}
        for form in forms:
            for first, last in ranges:
                if len(form) == 1 and first <= ord(form) <= last:
                    return not negated
        return any(category.match(character) for category in categories) != negated

    return test
