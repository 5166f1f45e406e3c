"""Checks that policy statements allow nothing beyond what other statements allow. PURE.

The check is conservative: it may report an excess that is none, but never misses one. Each pair of an
action and a resource must be covered by a single statement; it does not try unions of patterns. Statements
are those of ``documents.read``, whose conditions are never negated.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from functools import lru_cache
from itertools import product

from cluster.arn import Arn
from cluster.iam.documents import Condition, Statement, everywhere, in_any_region

Statements = tuple[Statement, ...]
Sides = Sequence[tuple[list[Statement], list[Statement]]]
"""Each holder's Allow and Deny statements."""

EVERYTHING = Statement(True, ("*",), ("*",))
COMPARISONS_MAX = 30_000
"""Of patterns, in one check: it runs in the API's event loop."""
COMPARISON_STEPS = 4_096
"""A match can take as many steps as the product of two lengths. This many count as one more comparison."""
SELF_CONTAINED = frozenset({"ecs", "iam", "logs", "secretsmanager", "sqs", "ssm"})
"""Services whose actions apply only to their own resources. Statements often mix several of them."""

_WILDCARD = re.compile(r"[*?]")


class _TooComplex(Exception):
    pass


@lru_cache(maxsize=256)
def excess(statements: Statements, *holders: Statements) -> str:
    """Describe something that ``statements`` may allow and none of ``holders`` does; "" if there is none."""
    check = _Check(_denies(statements))
    sides = [([it for it in holder if it.allows], check.unmatched(holder)) for holder in holders]
    try:
        for grant in (it for it in statements if it.allows):
            if any(not denies and (grant in allows or EVERYTHING in allows) for allows, denies in sides):
                continue
            if pair := check.uncovered(grant, sides):
                return pair
    except _TooComplex:
        return f"more than can be checked in {COMPARISONS_MAX} comparisons"
    return ""


def _denies(statements: Statements) -> list[Statement]:
    """Return the Deny statements, with the patterns that they are evaluated by."""
    return [
        deny._replace(
            resources=tuple(map(everywhere, deny.resources)),
            conditions=tuple(
                Condition(it.key, tuple(map(everywhere, it.patterns))) for it in deny.conditions
            ),
        )
        for deny in statements
        if not deny.allows
    ]


class _Check:
    """One check, with its budget. ``denies``: of the statements that are checked."""

    def __init__(self, denies: Sequence[Statement]) -> None:
        self._denies = denies
        self._comparisons = 0
        self._sides: dict[str, Sides] = {}

    def unmatched(self, holder: Statements) -> list[Statement]:
        own = set(self._denies)
        return [deny for deny in _denies(holder) if deny not in own]

    def _of_service(self, service: str, sides: Sides) -> Sides:
        """Leave out the Allows of other services' actions, which are most."""
        if service not in self._sides:
            self._spend(sum(len(allows) for allows, _ in sides))
            self._sides[service] = [(list(_within(service, allows)), denies) for allows, denies in sides]
        return self._sides[service]

    def uncovered(self, grant: Statement, all_sides: Sides) -> str:
        checked = set()
        for action in grant.actions:
            sides = self._of_service(service := action.partition(":")[0], all_sides)
            denied = self._reach(self._denies, [action], grant.conditions)
            held = [(self._reach(allows, [action], grant.conditions), denies) for allows, denies in sides]
            # Unless a holder's Deny concerns it, only what an action reaches matters: most are alike.
            if not any(self._meeting(deny.actions, action) for _, denies in sides for deny in denies):
                case = (service, tuple(denied), *(tuple(allowed) for allowed, _ in held))
                if case in checked:
                    continue
                checked.add(case)
            for resource in grant.resources:
                self._spend(1)
                if _is_void(action, resource) or self._covers(denied, resource):
                    continue
                if not any(
                    self._covers(allowed, resource)
                    and not any(self._evades(deny, action, resource, grant.conditions) for deny in denies)
                    for allowed, denies in held
                ):
                    return f"{action} on {resource}"
        return ""

    def _reach(
        self, statements: Iterable[Statement], actions: Sequence[str], given: Sequence[Condition]
    ) -> list[str]:
        """Return the resources of the statements that surely apply to an action that fits all ``actions``."""
        return [
            resource
            for statement in statements
            if any(self._covers(statement.actions, action) for action in actions)
            and all(self._implies(given, condition) for condition in statement.conditions)
            and not any(self._meeting(it.actions, actions[0]) for it in statement.unless or ())
            for resource in statement.resources
        ]

    def _implies(self, given: Sequence[Condition], condition: Condition) -> bool:
        alike = (it for it in given if it.key == condition.key)
        return any(all(self._covers(condition.patterns, pattern) for pattern in it.patterns) for it in alike)

    def _evades(self, deny: Statement, action: str, resource: str, given: Sequence[Condition]) -> bool:
        """Whether a grant may allow something that a holder's ``deny`` forbids."""
        if deny.unless and self._covers(self._reach(deny.unless, [action], given), resource):
            return False
        for own, other in product(given, deny.conditions):
            if own.key == other.key and not any(self._meeting(other.patterns, it) for it in own.patterns):
                return False
        for denied_action in self._meeting(deny.actions, action):
            denied = self._reach(self._denies, [action, denied_action], [*given, *deny.conditions])
            if not self._covers(denied, resource) and not all(
                self._covers(denied, it) for it in self._meeting(deny.resources, resource)
            ):
                return True
        return False

    def _covers(self, patterns: Sequence[str], inner: str) -> bool:
        is_listed = inner in patterns
        self._spend(1 if is_listed else _cost(patterns, inner))
        return is_listed or any(covers(pattern, inner) for pattern in patterns)

    def _meeting(self, patterns: Sequence[str], other: str) -> list[str]:
        self._spend(_cost(patterns, other))
        return [pattern for pattern in patterns if may_overlap(pattern, other)]

    def _spend(self, comparisons: int) -> None:
        self._comparisons += comparisons
        if self._comparisons > COMPARISONS_MAX:
            raise _TooComplex


def _within(service: str, statements: Iterable[Statement]) -> Iterator[Statement]:
    for statement in statements:
        if actions := tuple(it for it in statement.actions if _includes(it.partition(":")[0], service)):
            yield statement._replace(actions=actions)


def _cost(patterns: Sequence[str], other: str) -> int:
    return sum(1 + len(pattern) * len(other) // COMPARISON_STEPS for pattern in patterns)


def _is_void(action: str, resource: str) -> bool:
    service, arn = action.partition(":")[0], Arn.parse(resource)
    return service in SELF_CONTAINED and arn is not None and not covers(arn.service, service)


def covers(outer: str, inner: str) -> bool:
    """Whether everything that fits the pattern ``inner`` surely fits ``outer``. Both are actions, or ARNs."""
    return all(map(_includes, *_parts(outer, inner), strict=True))


def may_overlap(one: str, other: str) -> bool:
    """Whether something may fit both patterns."""
    return all(map(_meets, *_parts(one, other), strict=True))


def _parts(one: str, other: str) -> tuple[Sequence[str], Sequence[str]]:
    first, second = _last_first(one), _last_first(other)
    return (first, second) if first and second else ((one,), (other,))


@lru_cache(maxsize=4_096)
def _last_first(arn: str) -> tuple[str, ...]:
    """Return an ARN's parts as evaluated, the one that differs most often first; none of other text."""
    return tuple(reversed(Arn.parse(in_any_region(arn)) or ()))


def _includes(outer: str, inner: str) -> bool:
    """Match ``inner`` as text, in which only a star can stand for a star."""
    if outer in ("*", inner):
        return True
    head, star, rest = outer.partition("*")
    if not rest and "?" not in head:
        return bool(star) and inner.startswith(head)
    return fnmatchcase(inner, outer.replace("[", "[[]").replace("?", "[!*]"))


def _meets(one: str, other: str) -> bool:
    first, second = _WILDCARD.split(one), _WILDCARD.split(other)
    if len(first) == 1 or len(second) == 1:
        return _includes(one, other) or _includes(other, one)
    begin_alike = first[0].startswith(second[0]) or second[0].startswith(first[0])
    return begin_alike and (first[-1].endswith(second[-1]) or second[-1].endswith(first[-1]))
