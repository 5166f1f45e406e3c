"""Parses CloudWatch's metric math, such as ``IF(tasks > 0, backlog / tasks, backlog)``. PURE.

From the weakest to the strongest: ``OR``, ``AND``, comparisons, ``+ -``, ``* /``, unary ``-``, ``^``.
"""

import math
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

from journal.util.lazy import dataclass

CHARACTERS_MAX = 2_048
DEPTH_MAX = 32
"""Of parentheses, brackets, calls, signs and powers inside each other."""


class QueryInvalid(ValueError):
    """Queries that cannot be answered. The message says which, and why."""


@dataclass(frozen=True, slots=True)
class Name:
    """The id of another query, or a keyword such as ``REPEAT``."""

    name: str


@dataclass(frozen=True, slots=True)
class Apply:
    """A function and its arguments. ``[]`` makes an array, and ``-`` negates."""

    function: str
    arguments: tuple[Node, ...]


@dataclass(frozen=True, slots=True)
class Chain:
    """Operators of one strength, applied from the left. It is flat, so that a long sum is not deep."""

    first: Node
    rest: tuple[tuple[str, Node], ...]


Node = float | str | Name | Apply | Chain


class _Token(NamedTuple):
    kind: str
    text: str
    position: int


_TOKEN = re.compile(
    r"""(?P<number>(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)
      | (?P<sign>==|!=|<=|>=|&&|\|\||(?:AND|OR)\b|[-+*/^<>()\[\],])
      | (?P<name>[A-Za-z][A-Za-z0-9_]*)
      | (?P<string>"[^"]*"|'[^']*')
      | (?P<other>\S)""",
    re.VERBOSE,
)
_SYNONYMS = {"&&": "AND", "||": "OR"}
_LEVELS = (("OR",), ("AND",), ("==", "!=", "<", "<=", ">", ">="), ("+", "-"), ("*", "/"))


@lru_cache(maxsize=256)
def parse(text: str) -> Node:
    """Return the tree of an expression. Raises ``QueryInvalid``."""
    if len(text) > CHARACTERS_MAX:
        raise QueryInvalid(f"an expression can have at most {CHARACTERS_MAX} characters")
    parser = _Parser(text)
    if parser.next.text == "SELECT":
        raise QueryInvalid("Metrics Insights queries (SELECT) are not supported")
    tree = parser.chain(0, 0)
    if parser.next.kind != "end":
        raise parser.unexpected("an operator")
    return tree


def walk(node: Node) -> Iterator[Node]:
    """Yield a node and all below it."""
    yield node
    if isinstance(node, Apply):
        for argument in node.arguments:
            yield from walk(argument)
    elif isinstance(node, Chain):
        for operand in (node.first, *(operand for _, operand in node.rest)):
            yield from walk(operand)


class _Parser:
    def __init__(self, text: str) -> None:
        tokens = [_Token(str(match.lastgroup), match[0], match.start()) for match in _TOKEN.finditer(text)]
        self._tokens = [_Token("end", "", len(text)), *reversed(tokens)]

    @property
    def next(self) -> _Token:
        return self._tokens[-1]

    def unexpected(self, expected: str) -> QueryInvalid:
        got = repr(self.next.text[:40]) if self.next.text else "the end"
        return QueryInvalid(f"expected {expected} at character {self.next.position + 1}, got {got}")

    def _take(self, *signs: str) -> str:
        """Return the next token and pass it, if it is one of these signs; else an empty string."""
        sign = _SYNONYMS.get(self.next.text, self.next.text)
        if sign not in signs:
            return ""
        self._tokens.pop()
        return sign

    def chain(self, level: int, depth: int) -> Node:
        if level == len(_LEVELS):
            return self._signed(depth)
        first, rest = self.chain(level + 1, depth), []
        while operator := self._take(*_LEVELS[level]):
            rest.append((operator, self.chain(level + 1, depth)))
        return Chain(first, tuple(rest)) if rest else first

    def _signed(self, depth: int) -> Node:
        if depth > DEPTH_MAX:
            raise QueryInvalid(f"an expression can be nested at most {DEPTH_MAX} deep")
        if self._take("-"):
            return Apply("-", (self._signed(depth + 1),))
        base = self._atom(depth)
        return Chain(base, (("^", self._signed(depth + 1)),)) if self._take("^") else base

    def _atom(self, depth: int) -> Node:
        if self._take("("):
            inner = self.chain(0, depth + 1)
            if not self._take(")"):
                raise self.unexpected("')'")
            return inner
        if self._take("["):
            return Apply("[]", self._items("]", depth))
        kind, text, _ = self.next
        if kind not in ("number", "string", "name") or (kind == "number" and math.isinf(float(text))):
            raise self.unexpected("a number, an id or a function")
        self._tokens.pop()
        if kind == "name":
            return Apply(text, self._items(")", depth)) if self._take("(") else Name(text)
        return float(text) if kind == "number" else text[1:-1]

    def _items(self, closing: str, depth: int) -> tuple[Node, ...]:
        items: list[Node] = []
        while not self._take(closing):
            if items and not self._take(","):
                raise self.unexpected(f"',' or '{closing}'")
            items.append(self.chain(0, depth + 1))
        return tuple(items)
