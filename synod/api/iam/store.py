"""Roles and managed policies in the journal.

A role holds a copy of each of its policies, so the gate reads one record. Each change
is one transaction, which conflicts with any other that changes what it has checked.
"""

from collections.abc import Awaitable, Callable, Iterable

import trio

from cluster import update
from cluster.iam.documents import DocumentInvalid
from cluster.kinds import Kind
from cluster.records.policies import ManagedPolicy
from cluster.secrets.task_keys import FROM_IAM, USERS, is_name, role_secret_key
from journal.client import Journal
from journal.client.transactions import Transaction
from journal.errors import OfferInvalid, VaultClosed
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import Attached, User, new_key, user_key
from synod.api.aws.errors import translate
from synod.api.core.quotas import share_refusal
from synod.api.iam import granting
from synod.api.iam.aws_policies import AWS_POLICIES
from synod.api.iam.wire import Call, malformed, missing, over_limit, read_policy_arn

Source = Journal | Transaction

PRINCIPALS = update.Table(User, user_key, USERS)
POLICIES = update.Table(ManagedPolicy, Kind.MANAGED_POLICY.key, Kind.MANAGED_POLICY.key())


async def transact[T](call: Call, function: Callable[[Transaction], Awaitable[T]]) -> T:
    name = call.get("RoleName") or call.get("PolicyName") or read_policy_arn(call.get("PolicyArn")).name
    with translate(OfferInvalid, over_limit, "The change is too large for one transaction: {}"):
        return await update.transact(call.api.journal, function, f"{call.operation} {name}")


def check_room(call: Call, name: str, existing: Iterable[str], limit: int, what: str) -> None:
    owner = call.api.teams.owner
    if why := share_refusal(owner(name), map(owner, existing), limit, what):
        raise over_limit(why)


async def all_roles(source: Source) -> dict[str, User]:
    return {name: user for name, user in (await PRINCIPALS.list(source)).items() if user.is_role}


async def roles_with(source: Source, policy: ManagedPolicy) -> dict[str, User]:
    roles = (await all_roles(source)).items()
    return {name: role for name, role in roles if any(it.managed == policy.reference for it in role.policies)}


async def find_role(call: Call, source: Source) -> User:
    name = call.get("RoleName")
    role = await PRINCIPALS.get(source, name) if is_name(name) else None
    if role is None or not role.is_role:
        raise missing(f"The role with name {name}")
    return role


async def find_policy(call: Call, source: Source, parameter: str = "PolicyArn") -> ManagedPolicy:
    is_of_aws, path, name = read_policy_arn(call.get(parameter), parameter)
    if not is_of_aws and f"::{call.arns.account}:policy/" not in call.get(parameter):
        raise missing(f"The policy {call.get(parameter)} (the account here is {call.arns.account})")
    policy = AWS_POLICIES.get(name) if is_of_aws else await POLICIES.get(source, name)
    if policy is None or policy.path != path:
        hint = " (ListPolicies shows which of AWS's policies exist here)" if is_of_aws else ""
        if is_of_aws and policy:
            hint = f" (its path is {policy.path})"
        raise missing(f"The policy {call.get(parameter)}{hint}")
    return policy


def granted(call: Call, policy: Attached, text: str) -> Attached:
    with translate(DocumentInvalid, malformed, "PolicyDocument: {}"):
        policy = granting.granted(policy, text, call.who.transferable(), call.builtin)
        return granting.in_account(policy, call.arns.account, call.builtin)


def attachment(call: Call, policy: ManagedPolicy) -> Attached:
    return granted(call, Attached(name=policy.name, managed=policy.reference), policy.text)


def boundary(call: Call, policy: ManagedPolicy) -> Attached:
    with translate(DocumentInvalid, malformed, "PolicyDocument: {}"):
        copy = Attached(name=policy.name, managed=policy.reference)
        copy = granting.as_boundary(copy, policy.text, call.builtin)
        return granting.in_account(copy, call.arns.account, call.builtin)


async def change_role(call: Call, decide: Callable[[User], User]) -> User:
    """Replace the role that a call names, and return the new one."""

    async def write(transaction: Transaction) -> User:
        before = await find_role(call, transaction)
        await save_role(call, transaction, call.get("RoleName"), before, after := decide(before))
        return after

    return await transact(call, write)


async def save_role(call: Call, transaction: Transaction, name: str, before: User, after: User) -> None:
    """Write a role, unless it would gain a permission that the caller lacks.

    It has a secret only while it admits tasks. Without one, no agent or API of any release derives keys.
    """
    with translate(DocumentInvalid, malformed, f"A policy of role {name} is invalid: {{}}"):
        if why := granting.oversize(before, after, call.builtin):
            raise over_limit(why)
        after = granting.disarmed(before, after, held := call.who.transferable(), call.builtin)
        for why in granting.refusals(before, after, held, call.builtin):
            if why:
                need = Need(f"iam:{call.operation}", call.arns.principal(f"role/{name}"))
                raise call.who.refusal(need, call.arns.account, why)
            await trio.lowlevel.checkpoint()
    transaction.put(user_key(name), after.pack())
    place = role_secret_key(name)
    if not after.admits_tasks:
        transaction.delete(place)
    elif await transaction.get(place) is None:
        try:
            secret = FROM_IAM + new_key(call.api.rng)[1].encode()
            transaction.put(place, await call.api.journal.seal(place, secret))
        except VaultClosed:
            if call.api.access is not None:
                raise
            call.warnings["RoleName"] = f"{name} gives its tasks no keys: the cluster has no identities"
