"""Roles, their trust policies, permissions boundaries and tags."""

import json
from dataclasses import replace
from operator import itemgetter

from cluster.iam import trust
from cluster.iam.documents import DocumentInvalid
from cluster.secrets.task_keys import is_name, role_secret_key
from journal.client.transactions import Transaction
from synod.api.auth.policy.principals import User, user_key
from synod.api.aws import tags
from synod.api.aws.errors import invalid, translate
from synod.api.aws.parameters import acts_on
from synod.api.iam import store, wire
from synod.api.iam.role_policies import warn_of_notes
from synod.api.iam.wire import Call, Json

ROLES_MAX = 1_000
TRUST_CHARACTERS_MAX = 4_096
SESSION_DEFAULT_S = 3_600


def shown(call: Call, name: str, role: User) -> Json:
    path = role.path or "/"
    return {
        "Path": path,
        "RoleName": name,
        "RoleId": wire.unique_id("AROA", name, role.created_at),
        "Arn": call.arns.principal(f"role{path}{name}"),
        "CreateDate": role.created_at,
        "AssumeRolePolicyDocument": wire.encoded(role.trust or json.dumps(trust.OF_TASKS)),
        "Description": role.description or None,
        "MaxSessionDuration": role.session_s or SESSION_DEFAULT_S,
    }


def _response(call: Call, role: User) -> Json:
    boundary = role.boundary and {
        "PermissionsBoundaryType": "Policy",
        "PermissionsBoundaryArn": wire.policy_arn(call, role.boundary.managed),
    }
    details = {"Tags": tags.as_list(role.tags) or None, "PermissionsBoundary": boundary}
    return {"Role": {**shown(call, call.get("RoleName"), role), **details}}


async def _bounded(call: Call, transaction: Transaction, role: User) -> User:
    """Return a role with the boundary that the call names, or with none."""
    if not call.get("PermissionsBoundary"):
        return replace(role, policies=role.grants)
    boundary = store.boundary(call, await store.find_policy(call, transaction, "PermissionsBoundary"))
    warn_of_notes(call, "PermissionsBoundary", boundary)
    return replace(role, policies=(*role.grants, boundary))


def _trusting(call: Call, role: User, parameter: str) -> User:
    text = wire.read_document(call, parameter, TRUST_CHARACTERS_MAX)
    with translate(DocumentInvalid, wire.malformed, f"{parameter}: {{}}"):
        admits_tasks = trust.admits_tasks(json.loads(text), call.arns.account)
    return replace(role, trust=text, excludes_tasks=None if admits_tasks else True)


def _described(call: Call, role: User) -> User:
    if call.get("MaxSigninSessionDuration") is not None:
        raise invalid("MaxSigninSessionDuration is not supported: there is no sign-in by OAuth.")
    return replace(
        role,
        description=call.get("Description", role.description),
        session_s=call.get("MaxSessionDuration", role.session_s),
    )


@acts_on(
    "RoleName Path AssumeRolePolicyDocument Description PermissionsBoundary Tags(Key Value)",
    stored="MaxSessionDuration",
    refused="MaxSigninSessionDuration",
)
async def create_role(call: Call) -> Json:
    name = call.get("RoleName")
    if not is_name(name) or name == "root":
        raise invalid("RoleName: use 1 to 64 letters, digits and any of +=,.@_- (root is reserved).")
    bare = User(is_role=True, created_at=call.now(), path=call.get("Path", ""))
    role = _trusting(call, _described(call, bare), "AssumeRolePolicyDocument")
    role = tags.tagged(role, call.params, allow_duplicates=False)

    async def write(transaction: Transaction) -> User:
        if taken := await store.PRINCIPALS.get(transaction, name):
            raise wire.exists(f"{'Role' if taken.is_role else 'A user'} with name {name}")
        store.check_room(call, name, await store.all_roles(transaction), ROLES_MAX, "roles")
        bounded = await _bounded(call, transaction, role)
        await store.save_role(call, transaction, name, bare, bounded)
        return bounded

    return _response(call, await store.transact(call, write))


@acts_on("RoleName PermissionsBoundary", serves="PutRolePermissionsBoundary DeleteRolePermissionsBoundary")
async def change_boundary(call: Call) -> None:
    async def write(transaction: Transaction) -> None:
        before = await store.find_role(call, transaction)
        after = await _bounded(call, transaction, before)
        await store.save_role(call, transaction, call.get("RoleName"), before, after)

    await store.transact(call, write)


@acts_on("RoleName")
async def get_role(call: Call) -> Json:
    return _response(call, await store.find_role(call, call.api.journal))


@acts_on("PathPrefix Marker MaxItems")
async def list_roles(call: Call) -> Json:
    roles = (shown(call, name, role) for name, role in (await store.all_roles(call.api.journal)).items())
    below = (role for role in roles if role["Path"].startswith(call.get("PathPrefix", "/")))
    return wire.page(call, "Roles", below, itemgetter("RoleName"))


@acts_on(
    "RoleName Description",
    stored="MaxSessionDuration",
    ignored={"ResetMaxSigninSessionDuration": "it is never set"},
    refused="MaxSigninSessionDuration",
    serves="UpdateRole UpdateRoleDescription",
)
async def update_role(call: Call) -> Json:
    return _response(call, await store.change_role(call, lambda role: _described(call, role)))


@acts_on("RoleName PolicyDocument")
async def update_assume_role_policy(call: Call) -> None:
    await store.change_role(call, lambda role: _trusting(call, role, "PolicyDocument"))


@acts_on("RoleName")
async def delete_role(call: Call) -> None:
    name = call.get("RoleName")

    async def write(transaction: Transaction) -> None:
        if policies := (await store.find_role(call, transaction)).grants:
            raise wire.in_use(f"Role {name} has the policy {policies[0].name}: delete or detach it first.")
        transaction.delete(user_key(name))
        transaction.delete(role_secret_key(name))

    await store.transact(call, write)


@acts_on("RoleName Tags(Key Value) TagKeys", serves="TagRole UntagRole")
async def change_tags(call: Call) -> None:
    await store.change_role(call, lambda role: tags.tagged(role, call.params, allow_duplicates=False))


@acts_on("RoleName Marker MaxItems")
async def list_role_tags(call: Call) -> Json:
    role = await store.find_role(call, call.api.journal)
    return wire.page(call, "Tags", tags.as_list(role.tags), itemgetter("Key"))


@acts_on("RoleName Marker MaxItems")
async def list_instance_profiles_for_role(call: Call) -> Json:
    """There are none: agents have certificates. Terraform asks before it deletes a role."""
    await store.find_role(call, call.api.journal)
    return wire.page(call, "InstanceProfiles", ())
