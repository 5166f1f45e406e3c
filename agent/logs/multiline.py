"""Joins the lines of one log event, by ``awslogs-multiline-pattern`` or ``awslogs-datetime-format``. PURE.

As in Docker's driver, a line in which the pattern is found begins an event, and the lines after it belong to
that event until it is ``OPEN_MS`` old or too large.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from agent.logs.lines import LINE_BYTES_MAX, Line
from cluster.query.automaton import PatternInvalid
from cluster.query.pattern import Pattern
from cluster.query.search import Search, TooCostly

PATTERN, DATETIME = "awslogs-multiline-pattern", "awslogs-datetime-format"
OPEN_MS = 5_000
SEARCHED_BYTES_MAX = 4096
"""The pattern is looked for in the beginning of a line only."""
STEPS_MAX = 2_000_000
"""What matching one batch of lines may cost. Past it, the rest of the batch is not joined."""

_DAYS = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_MONTHS = (
    *("January", "February", "March", "April", "May", "June"),
    *("July", "August", "September", "October", "November", "December"),
)
_CODES = {
    "a": "|".join(day[:3] for day in _DAYS),
    "A": "|".join(_DAYS),
    "w": "[0-6]",
    "d": r"0[1-9]|[12]\d|3[01]",
    "b": "|".join(month[:3] for month in _MONTHS),
    "B": "|".join(_MONTHS),
    "m": "0[1-9]|1[0-2]",
    "Y": r"\d{4}",
    "y": r"\d\d",
    "H": r"[01]\d|2[0-3]",
    "I": r"0\d|1[0-2]",
    "p": "[AP]M",
    "M": r"[0-5]\d",
    "S": r"[0-5]\d",
    "f": r"\d{6}",
    "L": r"\.\d{3}",
    "z": r"[+-]\d{4}",
    "Z": "[A-Z]{1,4}T",
    "j": r"[0-3]\d\d",
    "%": "%",
}
_POSIX = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "blank": r" \t",
    "digit": "0-9",
    "lower": "a-z",
    "space": r"\s",
    "upper": "A-Z",
    "word": r"\w",
    "xdigit": "0-9A-Fa-f",
}
_GO_SYNTAX = re.compile(r"\\.|\[:(\^?[a-z]{1,10}):\]|(\(\?P?<\w{1,100}>)|(\{)(?!\d{1,9}(?:,\d{0,9})?\})")


def pattern_of(options: Mapping[str, str]) -> Pattern | None:
    """Return what begins an event; None if lines are not joined. Raises ``PatternInvalid``.

    As in ECS, the datetime format takes precedence. What stands between its codes is a regular expression.
    """
    name = DATETIME if options.get(DATETIME) else PATTERN
    text = options.get(name)
    if not text:
        return None
    try:
        return Pattern(_GO_SYNTAX.sub(_plain, re.sub("%(.?)", _code, text) if name == DATETIME else text))
    except PatternInvalid as error:
        raise type(error)(f"{name} is invalid: {error}") from None


def _code(match: re.Match[str]) -> str:
    if match[1] not in _CODES:
        raise PatternInvalid(f"expected one of %{', %'.join(_CODES)}, got {match[0]!r}")
    return f"(?:{_CODES[match[1]]})"


def _plain(match: re.Match[str]) -> str:
    """Return a construct of Go's regular expressions as the matcher writes it."""
    posix, named_group, brace = match.groups()
    if posix and posix not in _POSIX:
        raise PatternInvalid(f"the class [:{posix}:] is not supported")
    return _POSIX[posix] if posix else "(" if named_group else r"\{" if brace else match[0]


class Joiner:
    """Of one stream. It keeps no lines: the open event is passed in and out, and stored with the stream."""

    def __init__(self, pattern: Pattern) -> None:
        self._search = Search(pattern)
        self.gave_up = False
        """Whether some lines were not joined because the pattern cost too much."""

    def join(self, held: Any, lines: Sequence[Line]) -> tuple[list[Line], Any]:
        """Return the events that are complete, and the open one after them."""
        self._search.steps_left = STEPS_MAX
        events: list[Line] = []
        parts = [Line(*held)] if held else []
        size = len(parts[0].data) if parts else 0
        for line in lines:
            size += len(line.data) + 1
            if parts and (
                size > LINE_BYTES_MAX or line.at_ms - parts[0].at_ms >= OPEN_MS or self._begins(line)
            ):
                events.append(_joined(parts))
                parts, size = [], len(line.data)
            parts.append(line)
        last = _joined(parts) if parts else None
        return events, last and [last.place, last.end, last.at_ms, last.data]

    def _begins(self, line: Line) -> bool:
        try:
            text = line.data[:SEARCHED_BYTES_MAX].decode("utf-8", "replace")
            return text.startswith("[synod] ") or self._search.finds(text)
        except TooCostly:
            self.gave_up = True
            return True


def _joined(parts: Sequence[Line]) -> Line:
    return Line(parts[0].place, parts[-1].end, parts[0].at_ms, b"\n".join(part.data for part in parts))
