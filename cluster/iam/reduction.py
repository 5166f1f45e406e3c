"""Rewrites any of IAM's policy documents into the part of the language that ``documents`` reads. PURE.

It fails closed. An Allow with a part that cannot be evaluated is dropped; in a Deny, that part matches
everything. The result is what a role stores.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

from cluster.iam import documents
from cluster.iam.containment import covers
from cluster.iam.documents import Condition, DocumentInvalid, Statement, listed, or_match
from cluster.iam.trust import TASKS

NOTHING = {"Statement": [{"Effect": "Deny", "Action": "none:none", "Resource": "*"}]}
"""The document of no statements: readers require at least one."""

_ELEMENTS = ("Sid", "Effect", "Action", "NotAction", "Resource", "NotResource", "Condition")
_OF_STREAMS = re.compile(r"arn:[^:]*:logs:.*:log-stream:\**[^*].*")


class Reduced(NamedTuple):
    statements: tuple[Statement, ...]
    notes: tuple[str, ...]
    """One for each statement that does not take effect as it was written."""


def reduce(document: Any, services: Collection[str]) -> Reduced:
    """Return what a document means here. Raises ``DocumentInvalid`` if IAM would refuse it too.

    Actions of other ``services`` are dropped from an Allow, so that it grants nothing once they are served.
    """
    statements, notes = [], []
    for where, given in documents.statements_in(document):
        _check_form(given, where)
        statement, doubts = _widened(given, where)
        if doubts:
            effect = "grants nothing" if statement.allows else "denies as if that part matched"
            notes.append(f"{doubts[0]}. The statement cannot be evaluated, and {effect}")
        if not statement.allows:
            statements.append(statement)
        elif not doubts and (actions := tuple(it for it in statement.actions if _is_served(it, services))):
            statements.append(statement._replace(actions=actions))
    return Reduced(tuple(statements), tuple(notes))


def written(statements: Iterable[Statement]) -> Mapping[str, Any]:
    """Return the document that ``documents.read`` reads as these statements."""
    each = [
        {
            "Effect": "Allow" if statement.allows else "Deny",
            "Action": list(statement.actions),
            "Resource": list(statement.resources),
            "Condition": {"ArnLike": {it.key: list(it.patterns) for it in statement.conditions}},
        }
        for statement in statements
    ]
    return {"Statement": each} if each else NOTHING


def _is_served(action: str, services: Collection[str]) -> bool:
    return any(covers(action.partition(":")[0], service) for service in services)


def _check_form(given: Any, where: str) -> None:
    documents.check_object(given, where, _ELEMENTS)
    for name, form, example in (("Action", "[^:]+:[^:]+", "ecs:Describe*"), ("Resource", "arn:.+", "an ARN")):
        if (name in given) == (f"Not{name}" in given):
            raise DocumentInvalid(f"{where}: expected either {name} or Not{name}")
        items = listed(given.get(name, given.get(f"Not{name}")))
        for item in items or ["none"]:
            if not (isinstance(item, str) and re.fullmatch(rf"\*|{form}", item)):
                expected = f'one or more strings such as "*" or {example}'
                raise DocumentInvalid(f"{where}.{name}: expected {expected}, got {documents.shown(item)}")


def _widened(given: Mapping[str, Any], where: str) -> tuple[Statement, list[str]]:
    """Return a statement without the parts that cannot be evaluated, and what those are."""
    statement = Statement(documents.read_effect(given, where), ("*",), ("*",))
    doubts = [f"{where}.{name}: not supported" for name in given if name.startswith("Not")]
    with or_match(doubts):
        actions = documents.read_actions(given.get("Action", "*"), f"{where}.Action")
        statement = statement._replace(actions=actions)
    with or_match(doubts):
        arns = documents.read_arns(_in_six_parts(given.get("Resource", "*")), f"{where}.Resource")
        resources = (_resource(arn, f"{where}.Resource", allows=statement.allows) for arn in arns)
        statement = statement._replace(resources=tuple(resources))
    conditions: dict[str, Condition] = {}
    for operator, key, values in documents.tests_in(given.get("Condition", {}), f"{where}.Condition"):
        if statement.actions == ("iam:passrole",) and _is_passed_to_tasks(operator, key, values):
            continue
        with or_match(doubts):
            [condition] = documents.read_conditions({operator: {key: values}}, f"{where}.Condition")
            if conditions.setdefault(condition.key, condition) != condition:
                doubts.append(f"{where}.Condition: only one test of {condition.key} is supported")
    return statement._replace(conditions=tuple(conditions.values())), doubts


def _in_six_parts(given: str | list[str]) -> str | list[str]:
    """In IAM, a final ``*`` spans colons: ``arn:aws:sqs:*`` is ``arn:aws:sqs:*:*:*``."""
    if isinstance(given, list):
        return [str(_in_six_parts(pattern)) for pattern in given]
    return given + ":*" * (5 - given.count(":")) if given != "*" and given.endswith("*") else given


def _is_passed_to_tasks(operator: str, key: str, values: Any) -> bool:
    """This test always holds: roles are passed to nothing else."""
    is_equality = operator.removesuffix("IfExists") in ("StringEquals", "StringLike")
    return is_equality and key.lower() == "iam:passedtoservice" and TASKS in listed(values)


def _resource(arn: str, where: str, *, allows: bool) -> str:
    """Permissions are on roles and policies by their names. Upgrade from 1.1.0: it misses a stream's Deny."""
    if not allows and _OF_STREAMS.fullmatch(arn):
        raise DocumentInvalid(f"{where}: single log streams are not supported")
    parts = documents.WITH_PATH.fullmatch(arn)
    if parts and not {"*", "?"}.isdisjoint(parts[2]):
        raise DocumentInvalid(f"{where}: a path with a wildcard is not supported")
    if not allows:
        return documents.as_denied(arn)
    return parts[1] + parts[3] if parts else arn
