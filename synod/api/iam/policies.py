"""Managed policies, their versions and their tags."""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from operator import itemgetter

from cluster.records.policies import ManagedPolicy, PolicyVersion
from journal.client.transactions import Transaction
from synod.api.auth.policy.principals import Attached, User
from synod.api.aws import tags
from synod.api.aws.errors import DENIED, ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.iam import roles, store, wire
from synod.api.iam.aws_policies import AWS_POLICIES
from synod.api.iam.store import POLICIES
from synod.api.iam.wire import Call, Json

POLICIES_MAX = 1_500
POLICY_CHARACTERS_MAX = 6_144
VERSIONS_MAX = 5
ATTACHED, BOUNDARY = "PermissionsPolicy", "PermissionsBoundary"

Uses = Counter[tuple[str, str]]
"""By a policy's reference and how it is used."""


def _uses(holders: Iterable[User]) -> Uses:
    copies = (policy for role in holders for policy in role.policies)
    return Counter((it.managed, BOUNDARY if it.is_boundary else ATTACHED) for it in copies)


def _shown(call: Call, policy: ManagedPolicy, uses: Uses) -> Json:
    return {
        "PolicyName": policy.name,
        "PolicyId": wire.unique_id("ANPA", policy.reference, policy.created_at),
        "Arn": wire.policy_arn(call, policy.reference),
        "Path": policy.path,
        "DefaultVersionId": policy.default,
        "AttachmentCount": uses[policy.reference, ATTACHED],
        "PermissionsBoundaryUsageCount": uses[policy.reference, BOUNDARY],
        "IsAttachable": True,
        "CreateDate": policy.created_at,
        "UpdateDate": policy.versions[-1].created_at,
    }


def _response(call: Call, policy: ManagedPolicy, uses: Uses) -> Json:
    details = {"Description": policy.description or None, "Tags": tags.as_list(policy.tags)}
    return {"Policy": {**_shown(call, policy, uses), **details}}


def _version_shown(policy: ManagedPolicy, version: PolicyVersion) -> Json:
    is_default = version.id == policy.default
    return {"VersionId": version.id, "IsDefaultVersion": is_default, "CreateDate": version.created_at}


def _new_version(call: Call, number: int) -> PolicyVersion:
    text = wire.read_policy(call, POLICY_CHARACTERS_MAX)
    store.granted(call, Attached(name=""), text)  # refuses what could not be attached
    return PolicyVersion(id=f"v{number}", text=text, created_at=call.now())


def _find_version(call: Call, policy: ManagedPolicy) -> PolicyVersion:
    for version in policy.versions:
        if version.id == call.get("VersionId"):
            return version
    raise wire.missing(f"Version {call.get('VersionId')[:20]} of policy {policy.name}")


async def _find_own(call: Call, transaction: Transaction) -> ManagedPolicy:
    policy = await store.find_policy(call, transaction)
    if policy.is_of_aws:
        raise ApiError(DENIED, f"{policy.name} is one of AWS's policies, and cannot be changed.", status=403)
    return policy


async def _change(call: Call, decide: Callable[[ManagedPolicy], ManagedPolicy]) -> ManagedPolicy:
    """Replace a policy. A new default version reaches all its roles in the same commit."""

    async def write(transaction: Transaction) -> ManagedPolicy:
        before = await _find_own(call, transaction)
        policy = decide(before)
        transaction.put(POLICIES.key(policy.name), policy.pack())
        if policy.default != before.default:
            copy, boundary = store.attachment(call, policy), store.boundary(call, policy)
            for name, role in (await store.roles_with(transaction, policy)).items():
                policies = tuple(
                    (boundary if it.is_boundary else copy) if it.managed == copy.managed else it
                    for it in role.policies
                )
                await store.save_role(call, transaction, name, role, replace(role, policies=policies))
        return policy

    return await store.transact(call, write)


@acts_on("PolicyName Path PolicyDocument Description Tags(Key Value)")
async def create_policy(call: Call) -> Json:
    name, version = call.get("PolicyName"), _new_version(call, 1)
    if not name.isascii():  # the model's pattern admits any letter, but an ARN does not
        raise invalid("PolicyName: use 1 to 128 ASCII letters, digits and any of +=,.@_-")
    bare = ManagedPolicy(
        name=name,
        versions=(version,),
        path=call.get("Path", "/"),
        description=call.get("Description", ""),
        created_at=version.created_at,
    )
    policy = tags.tagged(bare, call.params, allow_duplicates=False)

    async def write(transaction: Transaction) -> None:
        others = [it.name for it in (await POLICIES.list(transaction)).values()]
        if not await POLICIES.create(transaction, name, policy):
            raise wire.exists(f"A policy called {name}")
        store.check_room(call, name, others, POLICIES_MAX, "managed policies")

    await store.transact(call, write)
    return _response(call, policy, Counter())


@acts_on("PolicyArn")
async def get_policy(call: Call) -> Json:
    policy = await store.find_policy(call, call.api.journal)
    return _response(call, policy, _uses((await store.all_roles(call.api.journal)).values()))


@acts_on("Scope OnlyAttached PathPrefix PolicyUsageFilter Marker MaxItems")
async def list_policies(call: Call) -> Json:
    uses = _uses((await store.all_roles(call.api.journal)).values())
    usage = call.get("PolicyUsageFilter")
    policies = [
        _shown(call, policy, uses)
        for policy in (*AWS_POLICIES.values(), *(await call.api.list(POLICIES)).values())
        if call.get("Scope", "All") in ("All", "AWS" if policy.is_of_aws else "Local")
        and policy.path.startswith(call.get("PathPrefix", "/"))
        and (uses[policy.reference, usage or ATTACHED] or not (call.get("OnlyAttached") or usage))
    ]
    return wire.page(call, "Policies", policies, itemgetter("Arn"))


@acts_on("PolicyArn EntityFilter PathPrefix PolicyUsageFilter Marker MaxItems")
async def list_entities_for_policy(call: Call) -> Json:
    policy, usage = await store.find_policy(call, call.api.journal), call.get("PolicyUsageFilter")
    holders = await store.roles_with(call.api.journal, policy)
    listed = [
        {"RoleName": role["RoleName"], "RoleId": role["RoleId"]}
        for role in (roles.shown(call, *holder) for holder in holders.items())
        if role["Path"].startswith(call.get("PathPrefix", "/"))
        and call.get("EntityFilter", "Role") == "Role"
        and (not usage or _uses([holders[role["RoleName"]]])[policy.reference, usage])
    ]
    page = wire.page(call, "PolicyRoles", listed, itemgetter("RoleName"))
    return {"PolicyGroups": [], "PolicyUsers": [], **page}


@acts_on("PolicyArn")
async def delete_policy(call: Call) -> None:
    async def write(transaction: Transaction) -> None:
        policy = await _find_own(call, transaction)
        if holders := await store.roles_with(transaction, policy):
            how = (
                "attached to"
                if _uses([holders[min(holders)]])[policy.reference, ATTACHED]
                else "the boundary of"
            )
            raise wire.in_use(f"Policy {policy.name} is {how} role {min(holders)}: remove it there first.")
        if len(policy.versions) > 1:
            raise wire.in_use(f"Policy {policy.name} has versions besides its default: delete them first.")
        transaction.delete(POLICIES.key(policy.name))

    await store.transact(call, write)


@acts_on("PolicyArn PolicyDocument SetAsDefault")
async def create_policy_version(call: Call) -> Json:
    def add(policy: ManagedPolicy) -> ManagedPolicy:
        if len(policy.versions) >= VERSIONS_MAX:
            raise wire.over_limit(f"A policy can have at most {VERSIONS_MAX} versions: delete one first.")
        version = _new_version(call, number := policy.versions_created + 1)
        default = version.id if call.get("SetAsDefault") else policy.default
        return replace(policy, versions=(*policy.versions, version), default=default, versions_created=number)

    policy = await _change(call, add)
    return {"PolicyVersion": _version_shown(policy, policy.versions[-1])}


@acts_on("PolicyArn VersionId")
async def get_policy_version(call: Call) -> Json:
    policy = await store.find_policy(call, call.api.journal)
    version = _find_version(call, policy)
    return {"PolicyVersion": {**_version_shown(policy, version), "Document": wire.encoded(version.text)}}


@acts_on("PolicyArn Marker MaxItems")
async def list_policy_versions(call: Call) -> Json:
    policy = await store.find_policy(call, call.api.journal)
    versions = [_version_shown(policy, version) for version in policy.versions]
    return wire.page(call, "Versions", versions, lambda it: it["VersionId"].zfill(20), descending=True)


@acts_on("PolicyArn VersionId")
async def set_default_policy_version(call: Call) -> None:
    await _change(call, lambda policy: replace(policy, default=_find_version(call, policy).id))


@acts_on("PolicyArn VersionId")
async def delete_policy_version(call: Call) -> None:
    def delete(policy: ManagedPolicy) -> ManagedPolicy:
        version = _find_version(call, policy)
        if version.id == policy.default:
            raise wire.in_use(f"{version.id} is the default version of {policy.name}, and cannot be deleted.")
        return replace(policy, versions=tuple(it for it in policy.versions if it is not version))

    await _change(call, delete)


@acts_on("PolicyArn Tags(Key Value) TagKeys", serves="TagPolicy UntagPolicy")
async def change_tags(call: Call) -> None:
    await _change(call, lambda policy: tags.tagged(policy, call.params, allow_duplicates=False))


@acts_on("PolicyArn Marker MaxItems")
async def list_policy_tags(call: Call) -> Json:
    policy = await store.find_policy(call, call.api.journal)
    return wire.page(call, "Tags", tags.as_list(policy.tags), itemgetter("Key"))
