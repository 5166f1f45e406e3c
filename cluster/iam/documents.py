"""Policy documents: the part of IAM's that teams use. PURE.

A statement has an ``Effect``, ``Action``, ``Resource`` and perhaps a ``Condition`` by ``ArnEquals`` or
``ArnLike``. A Deny beats an Allow, and silence is no. What else IAM knows is refused, and never
passed over: a statement that is not understood would allow too much, or too little.
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from functools import lru_cache
from types import MappingProxyType
from typing import Any, NamedTuple

from cluster.arn import Arn

VERSIONS = ("2012-10-17", "2008-10-17")
CONDITIONS = ("ArnEquals", "ArnLike")
"""They mean the same, in IAM too."""
KEYS = ("ecs:cluster", "synod:namespace")
STATEMENTS_MAX = 100
ITEMS_MAX = 100
"""Of one list in a statement."""
PATTERN_CHARACTERS_MAX = 2_048

_ACTION = re.compile(r"\*|[a-z0-9*?-]+:[A-Za-z0-9*?]+")


class DocumentInvalid(ValueError):
    """A document that is none; the text begins with the place."""


class Need(NamedTuple):
    """One thing that a call would do."""

    action: str
    """Such as ``ecs:RunTask``."""
    resource: str = "*"
    """The ARN of what it would do it to; ``*`` where it is to nothing by name."""
    context: Mapping[str, str] = MappingProxyType({})
    """What conditions may ask for, by key in lower case, such as ``ecs:cluster``."""


class Verdict(Enum):
    """What policies say to a need."""

    ALLOWED = "allowed"
    DENIED = "denied"
    """A statement says no."""
    SILENT = "silent"
    """None says yes."""


class Statement(NamedTuple):
    """One rule. The lists are of patterns, any of which may fit."""

    allows: bool
    actions: tuple[str, ...]
    resources: tuple[str, ...]
    conditions: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """(key of the context, patterns); all of them must fit."""

    def fits(self, need: Need) -> bool:
        return (
            _is_among(need.action, self.actions)
            and any(self._covers(resource, need.resource) for resource in self.resources)
            and all(
                key in need.context and any(self._covers(pattern, need.context[key]) for pattern in patterns)
                for key, patterns in self.conditions
            )
        )

    def _covers(self, pattern: str, arn: str) -> bool:
        """A Deny holds in every partition, region and account: here all of them name the same things."""
        if not self.allows and (parts := Arn.parse(pattern)):
            pattern = str(parts._replace(partition="*", region="*", account="*"))
        return _arn_fits(pattern, arn)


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
    return any(_matcher(pattern.lower()).fullmatch(action.lower()) for pattern in patterns)


def _arn_fits(pattern: str, arn: str) -> bool:
    """Whether an ARN fits a pattern: part by part, so that no ``*`` reaches into another account's."""
    if "*" in (pattern, arn):
        return pattern == "*"
    patterns, parts = Arn.parse(pattern), Arn.parse(arn)
    if patterns is None or parts is None:
        return False
    return all(_matcher(wanted).fullmatch(part) for wanted, part in zip(patterns, parts, strict=True))


@lru_cache(maxsize=10_000)
def _matcher(pattern: str) -> re.Pattern[str]:
    """Return what matches a pattern with ``*`` and ``?``, however many there are in it, in little time."""
    return re.compile(fnmatch.translate(pattern.replace("[", "[[]")))


# -- read -------------------------------------------------------------------------------


def read(document: object) -> tuple[Statement, ...]:
    """Return the statements of a document. Raises ``DocumentInvalid``, which names the place."""
    if not isinstance(document, Mapping):
        raise DocumentInvalid("the document: expected an object with a Statement")
    _refuse_others(document, ("Version", "Id", "Statement"), "")
    if document.get("Version", VERSIONS[0]) not in VERSIONS:
        raise DocumentInvalid(f"Version: expected {VERSIONS[0]}")
    given = document.get("Statement")
    statements = [given] if isinstance(given, Mapping) else given
    if not isinstance(statements, list) or not 1 <= len(statements) <= STATEMENTS_MAX:
        raise DocumentInvalid(f"Statement: expected a list of 1 to {STATEMENTS_MAX} statements")
    return tuple(_statement(one, f"Statement[{number}]") for number, one in enumerate(statements))


def _statement(given: object, where: str) -> Statement:
    if not isinstance(given, Mapping):
        raise DocumentInvalid(f"{where}: expected an object")
    _refuse_others(given, ("Sid", "Effect", "Action", "Resource", "Condition"), f"{where}.")
    if given.get("Effect") not in ("Allow", "Deny"):
        raise DocumentInvalid(f"{where}.Effect: expected Allow or Deny")
    actions = _texts(given.get("Action"), f"{where}.Action")
    for place, action in actions:
        if not _ACTION.fullmatch(action):
            raise DocumentInvalid(f"{place}: {action[:80]!r} is not a valid action; example: ecs:Describe*")
    resources = _arns(given.get("Resource"), f"{where}.Resource")
    conditions = given.get("Condition", {})
    return Statement(
        given["Effect"] == "Allow",
        tuple(action for _, action in actions),
        resources,
        tuple(_conditions(conditions, f"{where}.Condition")),
    )


def _conditions(given: object, where: str) -> Iterable[tuple[str, tuple[str, ...]]]:
    if not isinstance(given, Mapping):
        raise DocumentInvalid(f"{where}: expected an object")
    for kind, tests in given.items():
        if kind not in CONDITIONS:
            raise DocumentInvalid(f"{where}.{_shown(kind)}: only {' and '.join(CONDITIONS)} are known here")
        if not isinstance(tests, Mapping):
            raise DocumentInvalid(f"{where}.{kind}: expected an object")
        for key, patterns in tests.items():
            if str(key).lower() not in KEYS:
                raise DocumentInvalid(f"{where}.{kind}.{_shown(key)}: only {', '.join(KEYS)} is known here")
            yield str(key).lower(), _arns(patterns, f"{where}.{kind}.{key}")


def _arns(given: object, where: str) -> tuple[str, ...]:
    found = _texts(given, where)
    for place, pattern in found:
        if pattern != "*" and Arn.parse(pattern) is None:
            raise DocumentInvalid(f'{place}: {pattern[:80]!r} is neither "*" nor an ARN of six parts')
        if "${" in pattern:
            raise DocumentInvalid(f"{place}: policy variables are not supported")
    return tuple(pattern for _, pattern in found)


def _texts(given: object, where: str) -> Sequence[tuple[str, str]]:
    """Return (place, text) of a text, or of a list of some."""
    items: list[Any] = given if isinstance(given, list) else [given]
    if given is None or not 1 <= len(items) <= ITEMS_MAX:
        raise DocumentInvalid(f"{where}: expected a string, or a list of 1 to {ITEMS_MAX}")
    places = [f"{where}[{number}]" for number in range(len(items))] if isinstance(given, list) else [where]
    for place, item in zip(places, items, strict=True):
        if not isinstance(item, str) or not 1 <= len(item) <= PATTERN_CHARACTERS_MAX:
            raise DocumentInvalid(f"{place}: expected a string of 1 to {PATTERN_CHARACTERS_MAX} characters")
    return list(zip(places, items, strict=True))


def _refuse_others(given: Mapping[Any, Any], known: Sequence[str], where: str) -> None:
    for name in given:
        if name not in known:
            raise DocumentInvalid(f"{where}{_shown(name)}: not supported; expected one of {', '.join(known)}")


def _shown(name: object) -> str:
    return repr(str(name)[:60]) if not str(name).isalnum() else str(name)[:60]
