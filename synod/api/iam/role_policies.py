"""A role's inline policies, among them those of ``synod user``, and the managed policies attached to it."""

import json
import re
from dataclasses import replace
from operator import itemgetter

from cluster.iam.documents import VERSIONS, DocumentInvalid
from journal.client.transactions import Transaction
from synod.api.auth.policy.principals import Attached, User
from synod.api.aws.errors import invalid, translate
from synod.api.aws.parameters import acts_on
from synod.api.iam import store, wire
from synod.api.iam.wire import Call, Json

INLINE_CHARACTERS_MAX = 10_240
"""Of all inline policies of a role."""
ATTACHED_MAX = 20


def _inline(role: User) -> dict[str, Attached]:
    """Return them by name. ``synod user`` names policies after files, so those may be invalid, or repeat."""
    named = {policy.name: policy for policy in role.policies if policy.text}
    for policy in (it for it in role.policies if not it.is_from_iam):
        name = re.sub(r"[^A-Za-z0-9+=,.@_-]", "_", policy.name)[:100]
        while not name or name in named:
            name += "_"
        named[name] = policy
    return named


def _find_inline(call: Call, role: User) -> Attached:
    policy = _inline(role).get(call.get("PolicyName"))
    if policy is None:
        raise wire.missing(f"The role policy with name {call.get('PolicyName')}")
    return policy


def _without(role: User, policy: Attached | None) -> tuple[Attached, ...]:
    """Return the other policies, with the names that they were listed by, which must not shift."""
    names = {id(it): name for name, it in _inline(role).items() if it.document}
    return tuple(replace(it, name=names.get(id(it), it.name)) for it in role.policies if it is not policy)


def warn_of_notes(call: Call, parameter: str, policy: Attached) -> None:
    if policy.notes:
        call.warnings[parameter] = f"does not apply as written: {policy.notes[0]}"


@acts_on("RoleName PolicyName PolicyDocument")
async def put_role_policy(call: Call) -> None:
    text = wire.read_policy(call, INLINE_CHARACTERS_MAX)
    policy = store.granted(call, Attached(name=call.get("PolicyName"), text=text), text)

    def put(role: User) -> User:
        policies = (*_without(role, _inline(role).get(policy.name)), policy)
        if sum(len(it.text) for it in policies) > INLINE_CHARACTERS_MAX:
            raise wire.over_limit(f"A role's inline policies can have {INLINE_CHARACTERS_MAX} characters.")
        return replace(role, policies=policies)

    await store.change_role(call, put)
    warn_of_notes(call, "PolicyDocument", policy)


@acts_on("RoleName PolicyName")
async def get_role_policy(call: Call) -> Json:
    policy = _find_inline(call, await store.find_role(call, call.api.journal))
    document = policy.document
    if not document:
        with translate(DocumentInvalid, invalid):
            statements = [it for each in policy.documents(call.builtin) for it in each["Statement"]]
        document = {"Version": VERSIONS[0], "Statement": statements}
    text = policy.text or json.dumps(document)
    return {**call.given("RoleName", "PolicyName"), "PolicyDocument": wire.encoded(text)}


@acts_on("RoleName PolicyName")
async def delete_role_policy(call: Call) -> None:
    await store.change_role(
        call, lambda role: replace(role, policies=_without(role, _find_inline(call, role)))
    )


@acts_on("RoleName Marker MaxItems")
async def list_role_policies(call: Call) -> Json:
    return wire.page(call, "PolicyNames", _inline(await store.find_role(call, call.api.journal)))


@acts_on("RoleName PolicyArn")
async def attach_role_policy(call: Call) -> None:
    async def write(transaction: Transaction) -> Attached:
        role, policy = await store.find_role(call, transaction), await store.find_policy(call, transaction)
        attached = {it.managed: it for it in role.grants if it.managed}
        if policy.reference in attached:
            return attached[policy.reference]
        if len(attached) >= ATTACHED_MAX:
            raise wire.over_limit(f"A role can have at most {ATTACHED_MAX} managed policies.")
        after = replace(role, policies=(*role.policies, store.attachment(call, policy)))
        await store.save_role(call, transaction, call.get("RoleName"), role, after)
        return after.policies[-1]

    warn_of_notes(call, "PolicyArn", await store.transact(call, write))


@acts_on("RoleName PolicyArn")
async def detach_role_policy(call: Call) -> None:
    wanted = wire.read_policy_arn(call.get("PolicyArn"))

    def detach(role: User) -> User:
        for policy in role.grants:
            if policy.managed and wire.read_policy_arn(wire.policy_arn(call, policy.managed)) == wanted:
                return replace(role, policies=_without(role, policy))
        raise wire.missing(f"The attachment of {wanted.name} to role {call.get('RoleName')}")

    await store.change_role(call, detach)


@acts_on("RoleName PathPrefix Marker MaxItems")
async def list_attached_role_policies(call: Call) -> Json:
    attached = [
        {"PolicyName": policy.name, "PolicyArn": wire.policy_arn(call, policy.managed)}
        for policy in (await store.find_role(call, call.api.journal)).grants
        if f":policy{call.get('PathPrefix', '/')}" in policy.managed
    ]
    return wire.page(call, "AttachedPolicies", attached, itemgetter("PolicyArn"))
