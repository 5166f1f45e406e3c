"""The rule of a composite alarm, such as ``ALARM(a) AND NOT (OK("b c") OR FALSE)``. PURE.

NOT binds tighter than AND, and AND than OR. A rule is kept in postfix order (Dijkstra's shunting yard), so
that neither parsing nor evaluating it recurses.
"""

import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import NamedTuple

from cluster.arn import name_in

CHILDREN_MAX = 100
TOKENS_MAX = 1_000
_BINDING = {"(": 0, ")": 1, "OR": 1, "AND": 2, "NOT": 3}
_OPERAND = "ALARM(name), OK(name), INSUFFICIENT_DATA(name), TRUE, FALSE, NOT or ("
_TOKEN = re.compile(
    r"""(ALARM|OK|INSUFFICIENT_DATA)\s*+\(\s*+(?:"((?:[^"\\]|\\.)++)"\s*+|([^()"]++))\)|\w+|\S"""
)


class RuleInvalid(ValueError):
    """Says what was expected, and where."""


class InState(NamedTuple):
    value: str
    name: str


class Rule(NamedTuple):
    steps: tuple[InState | str, ...]
    children: tuple[str, ...]
    """The names of the alarms in it, sorted."""

    def holds(self, states: Mapping[str, str]) -> bool:
        stack: list[bool] = []
        for step in self.steps:
            match step:
                case InState(value, name):
                    stack.append(states[name] == value)
                case "NOT":
                    stack.append(not stack.pop())
                case "AND":
                    stack.append(stack.pop() & stack.pop())
                case "OR":
                    stack.append(stack.pop() | stack.pop())
                case _:
                    stack.append(step == "TRUE")
        return stack.pop()


@lru_cache(maxsize=256)
def parse(text: str) -> Rule:
    """Raises ``RuleInvalid``."""
    steps: list[InState | str] = []
    waiting: list[str] = []
    has_operand = False
    for place, token in _tokens(text):
        closing = ")" if "(" in waiting else ""
        if not has_operand and (isinstance(token, InState) or token in ("TRUE", "FALSE")):
            steps.append(token)
            has_operand = True
        elif not has_operand and token in ("NOT", "("):
            waiting.append(str(token))
        elif has_operand and token in ("AND", "OR", closing):
            while waiting and _BINDING[waiting[-1]] >= _BINDING.get(str(token), 0):
                steps.append(waiting.pop())
            if token == ")":
                waiting.pop()
            elif token:
                waiting.append(str(token))
                has_operand = False
        else:
            expected = f"AND, OR or {closing or 'the end'}" if has_operand else _OPERAND
            got = repr(text[place : place + 30]) if token else "the end"
            raise RuleInvalid(f"expected {expected} at character {place + 1}, got {got}")
    children = sorted({step.name for step in steps if isinstance(step, InState)})
    if len(children) > CHILDREN_MAX:
        raise RuleInvalid(f"it can name at most {CHILDREN_MAX} alarms, not {len(children)}")
    return Rule(tuple(steps), tuple(children))


def _tokens(text: str) -> Iterator[tuple[int, InState | str]]:
    """Yield each token with its place, and "" at the end."""
    for number, token in enumerate(_TOKEN.finditer(text)):
        if number == TOKENS_MAX:
            raise RuleInvalid(f"it can have at most {TOKENS_MAX} operands, operators and parentheses")
        value, quoted, bare = token.groups()
        if value:
            name = re.sub(r"\\(.)", r"\1", quoted) if quoted else bare.strip()
            yield token.start(), InState(value, name_in(name, "cloudwatch", "alarm:") or name)
        else:
            yield token.start(), token[0]
    yield len(text), ""
