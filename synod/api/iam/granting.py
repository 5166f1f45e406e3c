"""The permissions that a policy document grants to a role, and whether the caller may grant them. PURE.

All functions raise ``DocumentInvalid`` if a policy cannot be read.

An excess is refused, not capped, so that the apply fails with the reason rather than a task much later. Only
writing to all log groups is narrowed instead, since every execution role asks for it.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import lru_cache

from cluster.arn import Arn
from cluster.iam import documents, reduction
from cluster.iam.containment import EVERYTHING, Statements, covers, excess
from cluster.iam.documents import ITEMS_MAX, Statement
from synod.api.auth.policy.builtin import Builtin
from synod.api.auth.policy.principals import Attached, User
from synod.api.auth.policy.transfer import implied_denies

LOG_WRITES = ("logs:createloggroup", "logs:createlogstream", "logs:putlogevents")
"""Every execution role allows these on all log groups, which no team may do."""
NARROWED = "it writes only to the log groups that its author could write to"
DISARMED = "it grants nothing, because its author lacked some of its permissions"
ARNS_MAX = 1_000
"""In the policies of a role. Each of its tasks' calls may be compared with all of them."""
ROLE_BYTES_MAX = 128 * 1024
"""Every API process has all roles in memory. Narrowing and notes make a policy longer than its text."""


def granted(policy: Attached, text: str, held: Statements, builtin: Builtin) -> Attached:
    """Return ``policy`` with the effect of a document, given by a caller who has ``held``."""
    statements, notes = reduction.reduce(json.loads(text), builtin.services)
    narrowed = tuple(part for statement in statements for part in _narrowed(statement, held))
    document = reduction.written(narrowed)
    documents.read(document)  # narrowing adds statements, perhaps too many
    return replace(policy, document=document, notes=notes if narrowed == statements else (*notes, NARROWED))


def as_boundary(policy: Attached, text: str, builtin: Builtin) -> Attached:
    """Return ``policy`` with the effect of a document that only limits a role."""
    statements, notes = reduction.reduce(json.loads(text), builtin.services)
    closed = reduction.written([EVERYTHING._replace(allows=False)])
    return replace(policy, boundary=reduction.written(statements), document=closed, notes=notes)


def in_account(policy: Attached, account: str, builtin: Builtin) -> Attached:
    """Return ``policy`` with a note if it allows something in another account, as copies from AWS do."""
    for statement in (it for it in documents.read(policy.boundary or policy.document) if it.allows):
        tested = (pattern for it in statement.conditions for pattern in it.patterns)
        for arn in filter(None, map(Arn.parse, (*statement.resources, *tested))):
            if arn.service in builtin.services and arn.account.isdigit() and arn.account != account:
                other = documents.shown(arn.account)
                note = f"an Allow in account {other} grants nothing: this account is {account}"
                return replace(policy, notes=(*policy.notes, note))
    return policy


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
    """Denies are not considered here: ``refusals`` checks the result like any other."""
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


def disarmed(before: User, after: User, held: Statements, builtin: Builtin) -> User:
    """Return a role that excludes tasks, without the Allows of new policies that exceed ``held``.

    Configurations give wide policies to such roles, which nothing uses here, so they are not refused. But
    they must not take effect when somebody else changes the trust policy.
    """

    def bounded(policy: Attached) -> Attached:
        if not _own_excess(policy, before, held, builtin):
            return policy
        denies = (it for it in policy.statements(builtin) if not it.allows)
        return replace(policy, document=reduction.written(denies), notes=(DISARMED, *policy.notes))

    return after if after.admits_tasks else replace(after, policies=tuple(map(bounded, after.policies)))


def refusals(before: User, after: User, held: Statements, builtin: Builtin) -> Iterator[str]:
    """Yield, for each check, why a caller who has ``held`` may not change a role so; "" if it passes.

    The work between two yields is bounded, so that the API can serve others there.
    """
    is_same = (before.policies, before.admits_tasks) == (after.policies, after.admits_tasks)
    if is_same or not excess((EVERYTHING,), held):
        return
    if not all(policy.is_from_iam for policy in before.policies):
        yield "because an operator gave the role its policies with `synod user`"
    for gained in _gains(before, after, held, builtin):
        yield gained and f"because the role would get permissions that the caller lacks: {gained}"


def _gains(before: User, after: User, held: Statements, builtin: Builtin) -> Iterator[str]:
    yield from (_own_excess(policy, before, held, builtin) for policy in after.policies)
    had = () if after.admits_tasks and not before.admits_tasks else _statements(before.policies, builtin)
    yield _gain(_statements(after.policies, builtin), held, had)
    yield from _uncovered(before, after, held, builtin)


def _own_excess(policy: Attached, role: User, held: Statements, builtin: Builtin) -> str:
    """Check a new or changed policy without the role's others, which somebody else may remove.

    Only their copies of the caller's own Denies count.
    """
    if policy in role.policies or not policy.is_from_iam:
        return ""
    earlier = (it for it in role.grants if (it.name, it.managed) == (policy.name, policy.managed))
    denies = {it for it in held if not it.allows}
    copies = (it for it in _statements(role.policies, builtin) if it in denies)
    return _gain((*policy.statements(builtin), *copies), held, _statements(earlier, builtin))


def _uncovered(before: User, after: User, held: Statements, builtin: Builtin) -> Iterator[str]:
    """Check the removal of a Deny against each policy alone.

    A third policy's Deny does not count, even if it is the same one: somebody else may remove that policy.
    """
    removed = _statements((it for it in before.policies if it not in after.policies), builtin)
    added = _statements((it for it in after.policies if it not in before.policies), builtin)
    lost = {it for it in removed if not it.allows} - set(added)
    if not lost:
        return
    own = {it for it in held if not it.allows} - lost
    copies = tuple(it for it in _statements(after.policies, builtin) if it in own)
    denies = tuple(it for it in added if not it.allows)
    yield _gain((*added, *copies), held, (*removed, *copies))
    for kept in (it.statements(builtin) for it in after.policies if it in before.policies):
        yield _gain((*kept, *denies, *copies), held, (*kept, *removed, *copies))


def _gain(statements: Statements, held: Statements, had: Statements) -> str:
    return excess(statements, held, (*had, *implied_denies(set(had) - set(statements))))


def _statements(policies: Iterable[Attached], builtin: Builtin) -> Statements:
    return tuple(it for policy in policies if policy.is_from_iam for it in policy.statements(builtin))


def oversize(before: User, after: User, builtin: Builtin) -> str:
    """Return which limit a role with a new policy exceeds; "" if none."""
    if all(policy in before.policies for policy in after.policies):
        return ""
    statements = [it for each in _statements(after.policies, builtin) for it in each.unless or (each,)]
    arns = sum(len(it.resources) + sum(len(each.patterns) for each in it.conditions) for it in statements)
    if arns > ARNS_MAX:
        return f"A role's policies can name {ARNS_MAX} resources in all, not {arns}."
    return f"A role can take {ROLE_BYTES_MAX} bytes." if len(after.pack()) > ROLE_BYTES_MAX else ""
