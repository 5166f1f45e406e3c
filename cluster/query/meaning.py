"""Semantics of query expressions: compiles each one once into a predicate on instances. PURE.

* Strings compare case-sensitively, and as strings; ``agentVersion`` part by part as numbers,
  ``runningTasksCount`` as a number, ``registeredAt`` as an instant.
* What an instance does not have makes every operator false, the negated ones too: only
  ``!exists``, and a ``not`` around, are true then. An attribute without a value exists.
* ``task:group`` stands for the groups of all tasks on the instance: a positive operator holds
  if any of them fits, its negation if none does.
"""

import operator
from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from typing import Protocol

from cluster.query import ast
from cluster.query.automaton import Budget
from cluster.query.parse import parse
from cluster.query.values import instant, number, pattern, version
from cluster.state import ClusterState, InstanceView
from journal.util.lazy import dataclass

REMEMBERED_MAX = 1_000
"""Expressions that stay compiled; the longest unused goes first."""

Value = str | float | tuple[int, ...]
Check = Callable[["Facts"], bool]
Test = Callable[[Value], bool]

_ORDER: Mapping[ast.Operator, Callable[[Value, Value], bool]] = {
    ast.Operator.EQUALS: operator.eq,
    ast.Operator.NOT_EQUALS: operator.eq,
    ast.Operator.GREATER: operator.gt,
    ast.Operator.GREATER_EQUAL: operator.ge,
    ast.Operator.LESS: operator.lt,
    ast.Operator.LESS_EQUAL: operator.le,
}
"""A negated operator has the test of its positive one."""
_NEGATED = (ast.Operator.NOT_EQUALS, ast.Operator.NOT_MATCHES)
_OF_TASKS = (ast.SubjectKind.TASK_GROUP, ast.SubjectKind.RUNNING_TASKS_COUNT)
_LITERALS: Mapping[ast.SubjectKind, Callable[[str], Value]] = {
    ast.SubjectKind.AGENT_VERSION: lambda text: version(text) or (),
    ast.SubjectKind.RUNNING_TASKS_COUNT: number,
    ast.SubjectKind.REGISTERED_AT: instant,
}
"""What reads the literals of a subject that is not compared as a string."""
_READERS: Mapping[ast.SubjectKind, Callable[[Facts, str], Value | None]] = {
    ast.SubjectKind.ATTRIBUTE: lambda facts, name: facts.attributes.get(name),
    ast.SubjectKind.AGENT_CONNECTED: lambda facts, _: "true" if facts.connected else "false",
    ast.SubjectKind.AGENT_VERSION: lambda facts, _: version(facts.agent_version),
    ast.SubjectKind.EC2_INSTANCE_ID: lambda facts, _: facts.ec2_instance_id or None,
    ast.SubjectKind.REGISTERED_AT: lambda facts, _: facts.registered_at or None,
    ast.SubjectKind.RUNNING_TASKS_COUNT: lambda facts, _: float(facts.running_tasks),
}
"""What reads a subject, with its name, of an instance; None where it does not have it."""


class Facts(Protocol):
    """What an expression may ask of an instance."""

    @property
    def attributes(self) -> Mapping[str, str]: ...
    @property
    def connected(self) -> bool: ...
    @property
    def agent_version(self) -> str: ...
    @property
    def ec2_instance_id(self) -> str: ...
    @property
    def registered_at(self) -> float: ...
    @property
    def running_tasks(self) -> int: ...
    @property
    def groups(self) -> Collection[str]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceFacts:
    """``Facts`` as they are given. "" and 0.0 of what an instance does not say."""

    attributes: Mapping[str, str]
    connected: bool = True
    agent_version: str = ""
    ec2_instance_id: str = ""
    registered_at: float = 0.0
    running_tasks: int = 0
    groups: Collection[str] = ()


def facts_of(state: ClusterState, view: InstanceView) -> InstanceFacts:
    """Return the facts of an instance of the state."""
    record = view.record
    return InstanceFacts(
        attributes=view.attributes,
        connected=view.connected,
        agent_version=record.version_info.agent_version if record.version_info else "",
        ec2_instance_id=record.ec2_instance_id,
        registered_at=record.registered_at,
        running_tasks=state.counts(view.cluster, instance=view.id).running,
        groups=state.groups_on(view.cluster, view.id),
    )


@dataclass(frozen=True, slots=True)
class Query:
    """A compiled expression."""

    text: str
    expression: ast.Expression
    matches: Check
    """Say whether an instance is meant."""

    def within(self, budget: Budget) -> Check:
        """Return ``matches`` for an expression that anybody may have written: it raises ``BudgetSpent``."""
        return check_of(self.expression, budget)

    @property
    def looks_at_tasks(self) -> bool:
        """Say whether it asks about the tasks of an instance, which change with every placement."""
        return any(subject.kind in _OF_TASKS for subject in ast.subjects(self.expression))

    @property
    def attributes(self) -> frozenset[str]:
        """Return the names of the attributes that it asks about."""
        return frozenset(subject.name for subject in ast.subjects(self.expression) if subject.name)


@lru_cache(maxsize=REMEMBERED_MAX)
def compiled(text: str) -> Query:
    """Return an expression ready to be asked. Raises ``QueryInvalid``. Remembered."""
    expression = parse(text)
    return Query(text, expression, check_of(expression))


def check_of(expression: ast.Expression, budget: Budget | None = None) -> Check:
    """Return the function that says whether an instance is meant."""
    match expression:
        case ast.And(items):
            checks = tuple(check_of(item, budget) for item in items)
            return lambda facts: all(check(facts) for check in checks)
        case ast.Or(items):
            checks = tuple(check_of(item, budget) for item in items)
            return lambda facts: any(check(facts) for check in checks)
        case ast.Not(item):
            inner = check_of(item, budget)
            return lambda facts: not inner(facts)
        case ast.Exists(subject, negated):
            return _holds(subject, lambda _: True, negated, if_missing=negated)
        case ast.In(subject, values, negated):
            wanted = frozenset(values)
            return _holds(subject, lambda value: value in wanted, negated, if_missing=False)
        case ast.Compare(subject, how, value):
            return _holds(subject, _test(subject, how, value, budget), how in _NEGATED, if_missing=False)


def _holds(subject: ast.Subject, test: Test, negated: bool, *, if_missing: bool) -> Check:
    if subject.kind is ast.SubjectKind.TASK_GROUP:
        return lambda facts: any(test(group) for group in facts.groups) != negated
    read, name = _READERS[subject.kind], subject.name

    def check(facts: Facts) -> bool:
        value = read(facts, name)
        return if_missing if value is None else test(value) != negated

    return check


def _test(subject: ast.Subject, how: ast.Operator, value: str, budget: Budget | None) -> Test:
    if how in (ast.Operator.MATCHES, ast.Operator.NOT_MATCHES):
        if budget is None:  # a remembered query must not keep its patterns' programs in memory
            return lambda found: pattern(value).matches(str(found))
        matches = pattern(value).matches
        return lambda found: matches(str(found), budget)
    compare = _ORDER[how]
    wanted = _LITERALS.get(subject.kind, str)(value)
    return lambda found: compare(found, wanted)
