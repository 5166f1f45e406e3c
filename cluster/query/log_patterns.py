"""Filter patterns: all of the terms, ``?any`` of them, ``-none`` of them. PURE.

A term is a word, a ``"quoted phrase"`` or a ``%regular expression%``.
A pattern in braces is a ``JsonPattern``.
"""

import re
from collections.abc import Callable
from functools import partial

from cluster.query.automaton import Budget, BudgetSpent, PatternInvalid
from cluster.query.json_patterns import JsonPattern
from cluster.query.regex import searching

_TERM = re.compile(r"""\s*([?-]?)(?:"((?:[^"\\]|\\.)*)"|%([^%]+)%|([^\s"]+))(?=\s|$)""")


class FilterInvalid(ValueError):
    """A pattern is malformed, or too slow on a line."""


def matcher(pattern: str, budget: Budget | None = None) -> Callable[[str], bool]:
    """Return the test of a line. Regular expressions spend ``budget``. Both raise ``FilterInvalid``."""
    rest, budget = pattern.strip(), budget or Budget()
    if structured := _json(pattern, budget):
        return partial(_fits_json, structured)
    if rest.startswith("["):
        raise FilterInvalid("Invalid filter pattern: space-delimited patterns are not supported.")
    tests: dict[str, list[Callable[[str], bool]]] = {"": [], "?": [], "-": []}
    while rest:
        term = _TERM.match(rest)
        if term is None:
            raise FilterInvalid("Invalid filter pattern: a quotation mark is unmatched, or inside a word.")
        sign, quoted, expression, word = term.groups()
        text = word if quoted is None else re.sub(r"\\(.)", r"\1", quoted)
        tests[sign].append(_searching(expression, budget) if expression else _containing(text))
        rest = rest[term.end() :].lstrip()

    def fits(line: str) -> bool:
        return (
            all(test(line) for test in tests[""])
            and (not tests["?"] or any(test(line) for test in tests["?"]))
            and not any(test(line) for test in tests["-"])
        )

    return fits


def expressions_in(pattern: str) -> int:
    """Return how many terms of a valid pattern are regular expressions."""
    if structured := _json(pattern, Budget()):
        return structured.expressions
    return sum(bool(term[3]) for term in _TERM.finditer(pattern))


def json_passes(pattern: str) -> int:
    """Return how often a JSON pattern reads a line: to decode it, and for each condition. 0 for others."""
    structured = _json(pattern, Budget())
    return 1 + structured.conditions if structured else 0


def _json(pattern: str, budget: Budget) -> JsonPattern | None:
    try:
        return JsonPattern(pattern, budget) if pattern.lstrip().startswith("{") else None
    except PatternInvalid as error:
        raise FilterInvalid(f"Invalid filter pattern: {error}.") from None


def _fits_json(pattern: JsonPattern, line: str) -> bool:
    try:
        return pattern.fits(line)
    except BudgetSpent as error:
        raise FilterInvalid(f"Invalid filter pattern: {error}.") from None


def _containing(text: str) -> Callable[[str], bool]:
    return lambda line: text in line


def _searching(expression: str, budget: Budget) -> Callable[[str], bool]:
    try:
        program = searching(expression)
    except PatternInvalid as error:
        raise FilterInvalid(f"Invalid filter pattern: %{expression}%: {error}.") from None

    def test(line: str) -> bool:
        try:
            return bool(program.ends(line, budget))
        except BudgetSpent as error:
            raise FilterInvalid(f"Invalid filter pattern: %{expression}%: {error}.") from None

    return test
