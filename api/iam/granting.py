"""What a document gives to a role, and whether the caller may give it. PURE."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache

from api.auth.policy.builtin import Builtin
from api.auth.policy.principals import Attached, User
from cluster.arn import Arn
from cluster.iam import documents, reduction
from cluster.iam.containment import EVERYTHING, Statements, covers, excess
from cluster.iam.documents import ITEMS_MAX, DocumentInvalid, Statement

LOG_WRITES = ("logs:createloggroup", "logs:createlogstream", "logs:putlogevents")
"""Every execution role allows these on all log groups, which no team may do."""
NARROWED = "it writes only to the log groups that its author could write to"


def granted(policy: Attached, text: str, held: Statements, builtin: Builtin) -> Attached:
    """Return ``policy`` with the effect of a document, given by a caller who has ``held``.

    Raises ``DocumentInvalid``.
    """
    statements, notes = reduction.reduce(json.loads(text), builtin.services)
    narrowed = tuple(part for statement in statements for part in _narrowed(statement, held))
    document = reduction.written(narrowed)
    documents.read(document)  # narrowing adds statements, perhaps too many
    return replace(policy, document=document, notes=notes if narrowed == statements else (*notes, NARROWED))


def _narrowed(statement: Statement, held: Statements) -> Iterator[Statement]:
    """Turn an Allow to write to all log groups into one for the caller's own."""
    writes = tuple(it for it in LOG_WRITES if it in statement.actions)
    wide = next(filter(_is_every_group, statement.resources), "")
    own = _resources_for(writes, held) if writes else ()
    if not (statement.allows and writes and wide) or any(covers(resource, wide) for resource in own):
        yield statement
        return
    if others := tuple(it for it in statement.actions if it not in LOG_WRITES):
        yield statement._replace(actions=others)
    for start in range(0, len(own), ITEMS_MAX):
        yield statement._replace(actions=writes, resources=own[start : start + ITEMS_MAX])


@lru_cache(maxsize=16)
def _resources_for(actions: tuple[str, ...], held: Statements) -> tuple[str, ...]:
    """Denies are not considered here: ``refusal`` checks the result like any other."""
    return tuple(
        resource
        for statement in held
        if statement.allows and not statement.conditions
        if all(any(covers(pattern, action) for pattern in statement.actions) for action in actions)
        for resource in statement.resources
    )


def _is_every_group(resource: str) -> bool:
    arn = Arn.parse(resource)
    return arn is None or (arn.service == "logs" and covers(arn.resource, "log-group:*:log-stream:"))


def refusal(before: User, after: User, held: Statements, builtin: Builtin) -> str:
    """Return why a caller who has ``held`` may not change a role so; "" if it may."""
    is_same = (before.policies, before.admits_tasks) == (after.policies, after.admits_tasks)
    if is_same or not excess((EVERYTHING,), held):
        return ""
    if not all(policy.is_from_iam for policy in before.policies):
        return "because an operator gave the role its policies with `synod user`"
    try:
        gained = excess(after.statements(builtin), held, before.statements(builtin))
    except DocumentInvalid as error:
        return f"because a policy of the role is invalid: {error}"
    return gained and f"because the role would get permissions that the caller lacks: {gained}"
