"""Filter patterns for lines of JSON, such as ``{ $.level = "error" && $.ms > 100 }``. PURE.

A line is decoded once, and a condition takes time linear in it. Where one selects many values, or has a
regular expression, it spends a ``Budget``.
"""

import json
import operator
import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any

from cluster.query.automaton import Budget, PatternInvalid
from cluster.query.regex import searching

DEPTH_MAX = 20
"""Of parentheses, and of a selector."""
VALUE_STEPS = 2
"""What a value costs that a wildcard selects."""
NUMBER_CHARACTERS_MAX = 100

Test = Callable[[Any], bool]
Step = str | int | type[dict[str, Any]] | type[list[Any]]
"""A member's name, an index, or the type of which a wildcard selects all values."""

_STEP = re.compile(r"\.([\w@$#:/-]+)|\.?\['([^']*)'\]|\[([0-9]{1,9})\]|(\.\*)|\[\*\]")
_VALUE = r'"((?:[^"\\]|\\.)*)"|%([^%]+)%|([^\s"\'%(){}&|=<>!]+)'
_NUMBER = re.compile(r"[-+]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]{1,4})?")
_CONSTANTS = {"TRUE": True, "FALSE": False, "NULL": None}
_ORDERS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_DECODER = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=str, strict=False)


class JsonPattern:
    """Raises ``PatternInvalid``, which says what was expected and where."""

    def __init__(self, text: str, budget: Budget) -> None:
        self.conditions = self.expressions = 0
        self._text, self._place, self._budget = text, 0, budget
        self._require(r"\{", "{")
        self._test = self._either(0)
        self._require(r"\}", "&&, || or }")
        self._require(r"\Z", "the end")

    def fits(self, line: str) -> bool:
        """Raises ``BudgetSpent``."""
        try:
            document = _DECODER.decode(line)
        except ValueError, RecursionError:
            return False
        return isinstance(document, dict | list) and self._test(document)

    def _take(self, form: str) -> re.Match[str] | None:
        self._place = len(self._text) - len(self._text[self._place :].lstrip())
        if token := re.compile(form).match(self._text, self._place):
            self._place = token.end()
        return token

    def _require(self, form: str, expected: str) -> re.Match[str]:
        if token := self._take(form):
            return token
        raise self._error(expected, self._place)

    def _error(self, expected: str, place: int) -> PatternInvalid:
        got = repr(rest) if (rest := self._text[place : place + 30]) else "the end"
        return PatternInvalid(f"expected {expected} at character {place + 1}, got {got}")

    def _either(self, depth: int) -> Test:
        branches = [[self._operand(depth)]]
        while sign := self._take(r"&&|\|\|"):
            if sign[0] == "||":
                branches.append([])
            branches[-1].append(self._operand(depth))
        if len(branches) == len(branches[0]) == 1:
            return branches[0][0]
        return lambda document: any(all(test(document) for test in branch) for branch in branches)

    def _operand(self, depth: int) -> Test:
        if not self._take(r"\("):
            return self._condition()
        if depth == DEPTH_MAX:
            raise self._error(f"at most {DEPTH_MAX} levels of parentheses", self._place - 1)
        test = self._either(depth + 1)
        self._require(r"\)", "&&, || or )")
        return test

    def _condition(self) -> Test:
        self.conditions += 1
        steps, budget = self._selector(), self._budget
        if self._take(r"(?i)NOT\s+EXISTS"):
            return lambda document: not _select(document, steps, budget)
        test = self._comparison()
        return lambda document: any(map(test, _select(document, steps, budget)))

    def _selector(self) -> list[Step]:
        self._require(rf"\$(?={_STEP.pattern})", "a selector such as $.level")
        steps: list[Step] = []
        while step := _STEP.match(self._text, self._place):
            if len(steps) == DEPTH_MAX:
                raise self._error(f"at most {DEPTH_MAX} levels in a selector", self._place)
            name, quoted, index, members = step.groups()
            if name or quoted is not None:
                steps.append(name or quoted)
            else:
                steps.append(int(index) if index else dict if members else list)
            self._place = step.end()
        return steps

    def _comparison(self) -> Test:
        if self._take(r"(?i)IS\s"):
            constant = _CONSTANTS[self._require("(?ai)TRUE|FALSE|NULL", "TRUE, FALSE or NULL")[0].upper()]
            return lambda value: value is constant
        sign = self._require("!?=|[<>]=?", "=, !=, <, <=, >, >=, IS or NOT EXISTS")[0]
        token = self._require(_VALUE, 'a number, a word, a "string" or a %regular expression%')
        if sign not in _ORDERS:
            equals = self._equality(*token.groups())
            return lambda value: (text := _text(value)) is not None and equals(text) == (sign == "=")
        if (bound := _number(token[3])) is None:
            raise self._error("a number", token.start())
        return lambda value: (number := _number(value)) is not None and _ORDERS[sign](number, bound)

    def _equality(self, quoted: str, expression: str, word: str) -> Callable[[str], bool]:
        if expression:
            self.expressions += 1
            program = searching(expression)
            return lambda text: bool(program.ends(text, self._budget))
        if (number := _number(word)) is not None:
            return lambda text: _number(text) == number
        pieces = [""]
        for token in re.findall(r"(?s)\\.|\*+|.", word or quoted):
            if token[0] == "*":
                pieces.append("")
            else:
                pieces[-1] += token[-1]
        return lambda text: _is_like(text, pieces)


def _select(document: Any, steps: Sequence[Step], budget: Budget) -> list[Any]:
    values = [document]
    for step in steps:
        if isinstance(step, str):
            values = [it[step] for it in values if isinstance(it, dict) and step in it]
        elif isinstance(step, int):
            values = [it[step] for it in values if isinstance(it, list) and step < len(it)]
        else:
            groups = (it.values() if isinstance(it, dict) else it for it in values if type(it) is step)
            values = [value for group in groups for value in group]
        if not values:
            break
        budget.spend(VALUE_STEPS * (len(values) - 1))
    return values


def _text(value: Any) -> str | None:
    """Numbers are decoded as the text that they are written in."""
    return value if isinstance(value, str) else str(value).lower() if isinstance(value, bool) else None


def _number(value: Any) -> Decimal | None:
    is_number = isinstance(value, str) and len(value) <= NUMBER_CHARACTERS_MAX and _NUMBER.fullmatch(value)
    return Decimal(value) if is_number else None


def _is_like(text: str, pieces: Sequence[str]) -> bool:
    """Say whether a text is these pieces, with anything between them."""
    if len(pieces) == 1:
        return text == pieces[0]
    place, end = len(pieces[0]), len(text) - len(pieces[-1])
    if place > end or not text.startswith(pieces[0]) or not text.endswith(pieces[-1]):
        return False
    for piece in pieces[1:-1]:
        if (place := text.find(piece, place, end)) < 0:
            return False
        place += len(piece)
    return True
