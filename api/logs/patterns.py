"""Filter patterns: all of the terms, ``?any`` of them, ``-none`` of them. PURE.

A term is a word, a ``"quoted phrase"`` or a ``%regular expression%``.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from api.aws.errors import invalid
from api.aws.regex import searching
from cluster.query.automaton import Budget, BudgetSpent, PatternInvalid

_TERM = re.compile(r"""\s*([?-]?)(?:"((?:[^"\\]|\\.)*)"|%([^%]+)%|([^\s"]+))(?=\s|$)""")


def matcher(pattern: str, budget: Budget | None = None) -> Callable[[str], bool]:
    """Return the test of a line. Regular expressions spend ``budget``. Both raise ``ApiError``."""
    rest, budget = pattern.strip(), budget or Budget()
    if rest[:1] in ("{", "["):
        raise invalid("Invalid filter pattern: JSON and space-delimited patterns are not supported.")
    tests: dict[str, list[Callable[[str], bool]]] = {"": [], "?": [], "-": []}
    while rest:
        term = _TERM.match(rest)
        if term is None:
            raise invalid("Invalid filter pattern: a quotation mark is unmatched, or inside a word.")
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


def _containing(text: str) -> Callable[[str], bool]:
    return lambda line: text in line


def _searching(expression: str, budget: Budget) -> Callable[[str], bool]:
    try:
        program = searching(expression)
    except PatternInvalid as error:
        raise invalid(f"Invalid filter pattern: %{expression}%: {error}.") from None

    def test(line: str) -> bool:
        try:
            return bool(program.ends(line, budget))
        except BudgetSpent as error:
            raise invalid(f"Invalid filter pattern: %{expression}%: {error}.") from None

    return test
