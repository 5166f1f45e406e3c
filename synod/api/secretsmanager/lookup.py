"""Finds, updates and describes the secret that a call names; also the errors common to all calls."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from cluster import keys
from cluster.arn import name_in
from cluster.iam.resource_policies import from_user
from cluster.records.secrets import StoredSecret
from cluster.secrets import store
from cluster.secrets.policies import denial
from cluster.secrets.references import SUFFIX
from cluster.secrets.store import SECRETS, Change
from cluster.secrets.versions import living
from cluster.update import SetAside, resolved
from synod.api.auth.policy.needs import ANY_SUFFIX, Need
from synod.api.aws import tags
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Call

REPAIRS = frozenset(
    f"secretsmanager:{name}"
    for name in (
        "DescribeSecret",
        "RestoreSecret",
        "GetResourcePolicy",
        "PutResourcePolicy",
        "DeleteResourcePolicy",
    )
)
"""No policy denies these to administrators, so none locks everybody out."""


def refused(message: str) -> ApiError:
    return ApiError("InvalidRequestException", message)


def wrong(message: str) -> ApiError:
    return ApiError("InvalidParameterException", message)


def not_found(what: str = ".") -> ApiError:
    return ApiError("ResourceNotFoundException", f"Secrets Manager can't find the specified secret{what}")


def name_in_arn(text: str) -> str | None:
    return name_in(text, "secretsmanager", "secret:")


async def find(call: Call[Arns], secret_id: str) -> StoredSecret:
    """Return the secret that has this name or ARN, whole or without the six characters that end it.

    Raises ``ApiError`` and ``SetAside``.
    """
    in_arn = name_in_arn(secret_id)
    name = in_arn or secret_id
    names = [name]
    if in_arn and (match := SUFFIX.fullmatch(name)):
        names.append(match[1])
    for one in names:
        secret = living((await SECRETS.read(call.api.journal, one))[0], call.now())
        if secret is not None and name in (secret.name, f"{secret.name}-{secret.suffix}"):
            return secret
    raise not_found()


async def secret_of(call: Call[Arns]) -> StoredSecret:
    """Return the secret of ``SecretId``, if its policy allows the call. Errors as ``find``."""
    secret = await find(call, call.get("SecretId", ""))
    check_policy(call, secret, f"secretsmanager:{call.operation}")
    return secret


def check_policy(call: Call[Arns], secret: StoredSecret, action: str) -> None:
    """Raise ``ApiError`` if a secret's policy denies the caller an action. It binds the root too."""
    if not secret.policy or (action in REPAIRS and call.who.may(Need("*"))):
        return
    if why := denial(secret, action, from_user(call.principal, is_tls=call.scheme == "https")):
        raise call.who.refusal(Need(action, arn_of(call, secret)), call.arns.account, why)


async def exactly(call: Call[Arns], need: Need) -> Need:
    """Return a need with the whole ARN of its secret, if it is about one that exists.

    A secret can be named in three ways, and a policy must say the same to all of them. Raises ``ApiError``
    if the caller's own policies allow the need and the secret's denies it.
    """
    if name := name_in_arn(need.resource):
        secret_id = name.removesuffix(ANY_SUFFIX) if name.endswith(ANY_SUFFIX) else need.resource
        try:
            secret = await find(call, secret_id)
        except ApiError, SetAside:
            return need
        need = need._replace(resource=arn_of(call, secret))
        if call.who.may(need):
            check_policy(call, secret, need.action)
    return need


Changed = Callable[[StoredSecret], Change | Awaitable[Change | None] | None]


async def change(call: Call[Arns], changed: Changed, *, may_be_deleted: bool = False) -> StoredSecret:
    """Do what ``changed`` says of the secret that a call names, and return it as it is then.

    Raises ``ApiError``.
    """
    last = await find(call, call.get("SecretId"))
    key = keys.secret(last.name)

    async def decide(value: bytes | None) -> Change | None:
        nonlocal last
        secret = living(SECRETS.decode(key, value), call.now())
        if secret is None or secret.suffix != last.suffix:
            raise not_found()
        check_policy(call, secret, f"secretsmanager:{call.operation}")
        if not may_be_deleted:
            check_kept(secret)
        last = secret
        wanted: Change | None = await resolved(changed(secret))
        if wanted is not None and isinstance(wanted.record, StoredSecret):
            last = replace(wanted.record, changed_at=call.now())
            return wanted._replace(record=last)
        return wanted

    await store.change(call.api.journal, key, decide, f"{call.operation} {last.name}")
    return last


def check_kept(secret: StoredSecret) -> None:
    if secret.deleted_at is not None:
        raise refused("You can't perform this operation on the secret because it was marked for deletion.")


def named(call: Call[Arns], secret: StoredSecret) -> dict[str, Any]:
    """Return what every answer says of a secret."""
    return {"ARN": arn_of(call, secret), "Name": secret.name}


def arn_of(call: Call[Arns], secret: StoredSecret) -> str:
    return call.arns.arn("secretsmanager", f"secret:{secret.name}-{secret.suffix}")


def described(call: Call[Arns], secret: StoredSecret) -> dict[str, Any]:
    """Return all that is known of a secret, but for its values."""
    stages = {one.id: list(one.stages) for one in secret.versions if one.stages}
    return {
        **named(call, secret),
        "Description": secret.description or None,
        "CreatedDate": secret.created_at,
        "LastChangedDate": secret.changed_at,
        "LastAccessedDate": secret.accessed_at,
        "KmsKeyId": secret.kms_key_id or None,
        "Type": secret.type or None,
        "DeletedDate": secret.deleted_at,
        "Tags": tags.as_list(secret.tags),
        "VersionIdsToStages": stages or None,
        "SecretVersionsToStages": stages or None,
    }
