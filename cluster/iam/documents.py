"""Policy documents: the part of IAM's that teams use. PURE.

A statement has an ``Effect``, ``Action``, ``Resource`` and perhaps a ``Condition`` by ``ArnEquals`` or
``ArnLike``. A Deny beats an Allow, and silence is no. What else IAM knows is refused, and never
passed over: a statement that is not understood would allow too much, or too little.
"""

import fnmatch
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import Enum
from functools import lru_cache
from typing import Any, NamedTuple

from cluster.arn import Arn

VERSIONS = ("2012-10-17", "2008-10-17")
CONDITIONS = ("ArnEquals", "ArnLike")
"""They mean the same, in IAM too."""
KEYS = ("ecs:cluster", "synod:namespace", "synod:owner")
STATEMENTS_MAX = 100
ITEMS_MAX = 100
"""Of one list in a statement."""
PATTERN_CHARACTERS_MAX = 2_048
WHOLE = "the document"

_ACTION = re.compile(r"\*|[a-z0-9*?-]+:[a-z0-9*?]+")
_SOME_REGION = re.compile(r"\**(?:[a-z0-9?-]\**){1,32}")
WITH_PATH = re.compile(r"(arn:[^:]*:iam:[^:]*:[^:]*:(?:role|policy)/)(.*/(.*))")
_BARE_GROUP = re.compile(r"arn:[^:]*:logs:[^:]*:[^:]*:log-group:[^:]*[^:*]")

_STREAMS = ":log-stream:"


class DocumentInvalid(ValueError):
    """A document cannot be read; the message begins with the place."""


class Need(NamedTuple):
    """One thing that a call would do."""

    action: str
    """Such as ``ecs:RunTask``."""
    resource: str = "*"
    """The ARN of what it would do it to; ``*`` where it is to nothing by name."""
    context: Mapping[str, str] = frozendict()
    """What conditions may ask for, by key in lower case, such as ``ecs:cluster``."""
    checks_streams: bool = False
    """Whether the call checks each log stream that it uses. If not, a Deny of one covers its whole group."""


class Verdict(Enum):
    """What policies say to a need."""

    ALLOWED = "allowed"
    DENIED = "denied"
    """A statement says no."""
    SILENT = "silent"
    """None says yes."""


class Condition(NamedTuple):
    """Holds if the value of a key in the context matches one of the patterns; if negated, none."""

    key: str
    patterns: tuple[str, ...]
    is_negated: bool = False
    if_absent: bool = False
    """Whether it holds if the context lacks the key."""


class Statement(NamedTuple):
    """One rule. It applies if one action, one resource and all conditions match."""

    allows: bool
    actions: tuple[str, ...]
    """In lower case."""
    resources: tuple[str, ...]
    conditions: tuple[Condition, ...] = ()
    unless: tuple[Statement, ...] | None = None
    """It does not apply where one of these does. No document can say that; see ``boundary``."""

    def fits(self, need: Need) -> bool:
        return (
            _is_among(need.action, self.actions)
            and any(self._covers(self._widened(pattern, need), need.resource) for pattern in self.resources)
            and all(self._holds(each, need.context.get(each.key)) for each in self.conditions)
            and not (self.unless and any(exception.fits(need) for exception in self.unless))
        )

    def _widened(self, pattern: str, need: Need) -> str:
        """Turn a Deny of some log streams into one of their group, if the need may mean any stream."""
        if self.allows or need.checks_streams or not need.resource.endswith(_STREAMS):
            return pattern
        return "".join(pattern.partition(_STREAMS)[:2])

    def _holds(self, condition: Condition, value: str | None) -> bool:
        if value is None:
            return condition.if_absent
        return any(self._covers(pattern, value) for pattern in condition.patterns) != condition.is_negated

    def _covers(self, pattern: str, arn: str) -> bool:
        """All regions name the same things. So do partitions and accounts, but only a Deny spans those."""
        return _arn_fits(in_any_region(pattern) if self.allows else everywhere(pattern), arn)


def boundary(statements: Sequence[Statement]) -> tuple[Statement, ...]:
    """Return a policy's effect as a permissions boundary: its Denies, and one of all it does not allow."""
    outside = Statement(False, ("*",), ("*",), unless=tuple(it for it in statements if it.allows))
    return (outside, *(it for it in statements if not it.allows))


def everywhere(pattern: str) -> str:
    parts = Arn.parse(pattern)
    return str(parts._replace(partition="*", region="*", account="*")) if parts else pattern


@lru_cache(maxsize=10_000)
def in_any_region(pattern: str) -> str:
    """Widen a pattern to what its holder could reach anyway, by signing for a region that fits it.

    That excludes ARNs without a region: ``arn:aws:*:eu-west-1:*:*`` does not reach IAM's.
    """
    parts = Arn.parse(pattern)
    return str(parts._replace(region="?*")) if parts and _SOME_REGION.fullmatch(parts.region) else pattern


def judge(statements: Iterable[Statement], need: Need) -> Verdict:
    """Return what the statements say, all together."""
    verdict = Verdict.SILENT
    for statement in statements:
        if not (statement.allows and verdict is Verdict.ALLOWED) and statement.fits(need):
            if not statement.allows:
                return Verdict.DENIED
            verdict = Verdict.ALLOWED
    return verdict


@lru_cache(maxsize=10_000)
def _is_among(action: str, patterns: tuple[str, ...]) -> bool:
    return any(_matcher(pattern).fullmatch(action.lower()) for pattern in patterns)


def _arn_fits(pattern: str, arn: str) -> bool:
    """Match ARNs part by part, so that no ``*`` reaches into another account's, and other text as a whole."""
    if "*" in (pattern, arn):
        return pattern == "*"
    patterns, parts = Arn.parse(pattern), Arn.parse(arn)
    if patterns is None or parts is None:
        return patterns is None and bool(_matcher(pattern).fullmatch(arn))
    return all(_matcher(wanted).fullmatch(part) for wanted, part in zip(patterns, parts, strict=True))


@lru_cache(maxsize=10_000)
def _matcher(pattern: str) -> re.Pattern[str]:
    """Return what matches a pattern with ``*`` and ``?``, however many there are in it, in little time."""
    return re.compile(fnmatch.translate(pattern.replace("[", "[[]")))


# -- read -------------------------------------------------------------------------------


def read(document: Any) -> tuple[Statement, ...]:
    """Return the statements of a user's policy. Raises ``DocumentInvalid``, as do the functions below."""
    return tuple(_statement(given, where) for where, given in statements_in(document))


def statements_in(document: Any) -> list[tuple[str, Any]]:
    """Return the place and the value of each statement."""
    check_object(document, WHOLE, ("Version", "Id", "Statement"))
    if document.get("Version", VERSIONS[0]) not in VERSIONS:
        raise DocumentInvalid(f"Version: expected {VERSIONS[0]}")
    given = document.get("Statement")
    statements = [given] if isinstance(given, Mapping) else given
    if not isinstance(statements, list) or not 1 <= len(statements) <= STATEMENTS_MAX:
        raise DocumentInvalid(f"Statement: expected a list of 1 to {STATEMENTS_MAX} statements")
    return [(f"Statement[{number}]", statement) for number, statement in enumerate(statements)]


def _statement(given: Any, where: str) -> Statement:
    check_object(given, where, ("Sid", "Effect", "Action", "Resource", "Condition"))
    statement = Statement(
        read_effect(given, where),
        read_actions(given.get("Action"), f"{where}.Action"),
        read_arns(given.get("Resource"), f"{where}.Resource"),
        tuple(read_conditions(given.get("Condition", {}), f"{where}.Condition")),
    )
    if statement.allows:
        return statement
    return statement._replace(resources=tuple(map(as_denied, statement.resources)))


def as_denied(arn: str) -> str:
    """Return the form that calls are checked on, so that a Deny of a resource's own ARN does not miss it."""
    if _BARE_GROUP.fullmatch(arn):
        return f"{arn}:*"
    parts = WITH_PATH.fullmatch(arn)
    return parts[1] + parts[3] if parts and {"*", "?"}.isdisjoint(parts[2]) else arn


def read_effect(statement: Mapping[str, Any], where: str) -> bool:
    """Return whether a statement allows."""
    if statement.get("Effect") not in ("Allow", "Deny"):
        raise DocumentInvalid(f"{where}.Effect: expected Allow or Deny")
    return bool(statement["Effect"] == "Allow")


def read_conditions(given: Any, where: str) -> Iterator[Condition]:
    check_object(given, where, CONDITIONS)
    for operator, key, patterns in tests_in(given, where):
        if key.lower() not in KEYS:
            raise DocumentInvalid(f"{where}.{operator}.{shown(key)}: only {' and '.join(KEYS)} are supported")
        yield Condition(key.lower(), read_arns(patterns, f"{where}.{operator}.{key}"))


def tests_in(given: Any, where: str) -> Iterator[tuple[str, str, Any]]:
    """Yield each operator and key of a ``Condition``, with its values."""
    check_object(given, where)
    for operator, tests in given.items():
        check_object(tests, f"{where}.{shown(operator)}")
        yield from ((operator, str(key), values) for key, values in tests.items())


def read_actions(given: object, where: str) -> tuple[str, ...]:
    actions = read_strings(given, where)
    for place, action in actions:
        if not _ACTION.fullmatch(action.lower()):
            raise DocumentInvalid(f"{place}: {action[:80]!r} is not a valid action; example: ecs:Describe*")
    return tuple(action.lower() for _, action in actions)


def read_arns(given: object, where: str) -> tuple[str, ...]:
    patterns = read_strings(given, where)
    for place, pattern in patterns:
        if pattern != "*" and Arn.parse(pattern) is None:
            raise DocumentInvalid(f'{place}: {pattern[:80]!r} is neither "*" nor an ARN of six parts')
    return tuple(pattern for _, pattern in patterns)


def read_strings(given: object, where: str) -> Sequence[tuple[str, str]]:
    """Return the place and the value of a string, or of each in a list."""
    items = listed(given)
    if given is None or not 1 <= len(items) <= ITEMS_MAX:
        raise DocumentInvalid(f"{where}: expected a string, or a list of 1 to {ITEMS_MAX}")
    places = [f"{where}[{number}]" for number in range(len(items))] if isinstance(given, list) else [where]
    for place, item in zip(places, items, strict=True):
        if not isinstance(item, str) or not 1 <= len(item) <= PATTERN_CHARACTERS_MAX:
            raise DocumentInvalid(f"{place}: expected a string of 1 to {PATTERN_CHARACTERS_MAX} characters")
        if "${" in item:
            raise DocumentInvalid(f"{place}: policy variables are not supported")
    return list(zip(places, items, strict=True))


def check_object(given: object, where: str, known: Sequence[str] = ()) -> None:
    """Require an object; if ``known`` is given, one without other members."""
    if not isinstance(given, Mapping):
        raise DocumentInvalid(f"{where}: expected an object")
    for name in given:
        if known and name not in known:
            place = f"{where}.{shown(name)}".removeprefix(f"{WHOLE}.")
            raise DocumentInvalid(f"{place}: not supported; expected one of {', '.join(known)}")


@contextmanager
def or_match(doubts: list[str]) -> Iterator[None]:
    """Skip a part of a statement that cannot be read, so that it matches everything, and note why."""
    try:
        yield
    except DocumentInvalid as error:
        doubts.append(str(error))


def listed(given: Any) -> list[Any]:
    return given if isinstance(given, list) else [given]


def shown(name: object) -> str:
    return repr(str(name)[:60]) if not str(name).isalnum() else str(name)[:60]
