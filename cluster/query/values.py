"""Values of the query language: versions, instants, numbers, patterns. PURE."""

import re
from datetime import datetime
from functools import lru_cache

from cluster.query.ast import MATCHING, Operator, SubjectKind
from cluster.query.automaton import PatternInvalid
from cluster.query.pattern import Pattern

_VERSION = re.compile(r"[0-9]{1,9}(\.[0-9]{1,9}){0,9}", re.ASCII)
_NUMBER = re.compile(r"-?[0-9]{1,15}(\.[0-9]{1,15})?", re.ASCII)
_INSTANT = re.compile(
    r"(?P<day>\d{4}-\d{2}-\d{2})"
    r"(?:T(?P<time>\d{2}:\d{2}:\d{2})(?P<fraction>\.\d{1,9})?(?P<zone>Z|[+-]\d{2}:?\d{2})?)?",
    re.ASCII,
)


class ValueUnreadable(ValueError):
    """A literal that its subject cannot be compared with."""


def check_value(kind: SubjectKind, operator: Operator | None, value: str) -> None:
    """Raise ``ValueUnreadable`` where a literal is none of its subject's."""
    if operator in MATCHING:
        pattern(value)
    elif kind is SubjectKind.AGENT_VERSION and version(value) is None:
        raise ValueUnreadable(f"{value!r} is not a version, such as 1.105.0")
    elif kind is SubjectKind.RUNNING_TASKS_COUNT:
        number(value)
    elif kind is SubjectKind.REGISTERED_AT:
        instant(value)


@lru_cache(maxsize=1_000)
def pattern(value: str) -> Pattern:
    """Return a regular expression. Raises ``ValueUnreadable``."""
    try:
        return Pattern(value)
    except PatternInvalid as error:
        raise ValueUnreadable(f"{value!r} is not a regular expression: {error}") from error


def version(value: str) -> tuple[int, ...] | None:
    """Return a version's parts without zeros at the end, so that 1.2 is 1.2.0; None if it is none."""
    if not _VERSION.fullmatch(value):
        return None
    parts = [int(part) for part in value.split(".")]
    while parts and parts[-1] == 0:
        parts.pop()
    return tuple(parts)


def number(value: str) -> float:
    """Return a number. Raises ``ValueUnreadable``."""
    if not _NUMBER.fullmatch(value):
        raise ValueUnreadable(f"{value!r} is not a number")
    return float(value)


def instant(value: str) -> float:
    """Return seconds since the epoch; without a zone it is UTC, without a time midnight.

    Raises ``ValueUnreadable``.
    """
    match = _INSTANT.fullmatch(value)
    if match is None:
        raise ValueUnreadable(f"{value!r} is not a time, such as 2018-06-18T22:28:28+00:00 or 2018-06-18")
    try:
        moment = datetime.fromisoformat(f"{match['day']}T{match['time'] or '00'}{match['zone'] or 'Z'}")
    except ValueError as error:
        raise ValueUnreadable(f"{value!r} is not a time: {error}") from error
    return moment.timestamp() + float(match["fraction"] or 0)
