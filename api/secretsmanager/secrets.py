"""Makes, describes, tags and deletes secrets."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, Final

from api.aws.arns import Arns
from api.aws.errors import ApiError, invalid
from api.core.calls import Call, Handler
from api.secretsmanager.lookup import arn_of, change, described, find, named, refused, wrong
from api.secretsmanager.values import NewValue, new_value, with_value
from cluster import keys
from cluster.records import Tag
from cluster.records.secrets import StoredSecret
from cluster.secrets import store
from cluster.secrets.store import Change
from cluster.secrets.versions import NameRefused, living, new_secret

TAGS_MAX: Final = 50
WINDOW_DAYS: Final = 30
DAY_S: Final = 86_400.0


async def create_secret(call: Call[Arns]) -> Mapping[str, Any]:
    name = call.get("Name", "")
    _only_here(call)
    key, now, value = keys.secret(name), call.now(), new_value(call)
    try:
        made = new_secret(name, now, call.api.rng)
    except NameRefused as error:
        raise invalid(str(error)) from None
    made = replace(made, description=call.get("Description", ""), tags=_tags((), call.get("Tags", [])))

    async def decide(there: bytes | None) -> Change | None:
        nonlocal made
        old = living(there, now)
        if old is None:
            made = replace(made, versions=())
            wanted = Change(made) if value is None else await with_value(call, key, made, value)
            assert wanted is not None and isinstance(wanted.record, StoredSecret)
            made = wanted.record
            return wanted._replace(is_new=True)
        if old.deleted_at is not None:
            raise refused(
                "You can't create this secret because a secret with this name is already scheduled for"
                " deletion."
            )
        if value is not None and old.version(id=value.id) is not None:  # the same request once more
            await with_value(call, key, old, value)
            made = old
            return None
        raise ApiError(
            "ResourceExistsException", f"The operation failed because the secret {name} already exists."
        )

    await store.change(call.api.journal, key, decide, f"CreateSecret {name}")
    return {**named(call, made), "VersionId": value.id if value is not None else None}


def _only_here(call: Call[Arns]) -> None:
    if call.get("AddReplicaRegions"):
        raise wrong("AddReplicaRegions: there are no other regions here; all nodes have all secrets.")


async def describe_secret(call: Call[Arns]) -> Mapping[str, Any]:
    return described(call, (await find(call, call.get("SecretId", ""))).secret)


async def update_secret(call: Call[Arns]) -> Mapping[str, Any]:
    """Change the description, the value, or both."""
    value: NewValue | None = new_value(call)

    async def changed(secret: StoredSecret) -> Change | None:
        if call.get("Description") is not None:
            secret = replace(secret, description=call.get("Description"))
        if value is None:
            return Change(secret)
        return await with_value(call, keys.secret(secret.name), secret, value)

    secret = await change(call, changed)
    return {**named(call, secret), "VersionId": value.id if value is not None else None}


async def delete_secret(call: Call[Arns]) -> Mapping[str, Any]:
    """Delete a secret at once, or let it go in some days, until which it can be brought back."""
    at_once, days = bool(call.get("ForceDeleteWithoutRecovery")), call.get("RecoveryWindowInDays")
    if at_once and days is not None:
        raise wrong("You can't use ForceDeleteWithoutRecovery in conjunction with RecoveryWindowInDays.")
    if days is not None and not 7 <= days <= 30:
        raise wrong("The RecoveryWindowInDays value must be between 7 and 30 days (inclusive).")
    now = call.now()
    goes_at = now if at_once else now + (days or WINDOW_DAYS) * DAY_S

    async def changed(secret: StoredSecret) -> Change | None:
        if at_once:
            return Change(None)
        return Change(replace(secret, deleted_at=now, goes_at=goes_at))

    try:
        secret = await change(call, changed, may_be_deleted=at_once)
    except ApiError as error:
        if not at_once or error.code != "ResourceNotFoundException":
            raise
        name = call.get("SecretId", "")  # to delete at once what is not there is no fault
        return {
            "ARN": arn_of(call, StoredSecret(name=name, suffix="none")),
            "Name": name,
            "DeletionDate": now,
        }
    return {**named(call, secret), "DeletionDate": goes_at}


async def restore_secret(call: Call[Arns]) -> Mapping[str, Any]:
    async def changed(secret: StoredSecret) -> Change | None:
        return Change(replace(secret, deleted_at=None, goes_at=None))

    return named(call, await change(call, changed, may_be_deleted=True))


async def tag_resource(call: Call[Arns]) -> Mapping[str, Any]:
    async def changed(secret: StoredSecret) -> Change | None:
        return Change(replace(secret, tags=_tags(secret.tags, call.get("Tags", []))))

    await change(call, changed)
    return {}


async def untag_resource(call: Call[Arns]) -> Mapping[str, Any]:
    gone = set(call.get("TagKeys", []))

    async def changed(secret: StoredSecret) -> Change | None:
        return Change(replace(secret, tags=tuple(tag for tag in secret.tags if tag.key not in gone)))

    await change(call, changed)
    return {}


def _tags(before: tuple[Tag, ...], added: Iterable[Mapping[str, str]]) -> tuple[Tag, ...]:
    by_key = {tag.key: tag for tag in before}
    for tag in added:
        if tag.get("Key", "").lower().startswith("aws:"):
            raise wrong("Tag keys that begin with aws: are reserved.")
        by_key[tag.get("Key", "")] = Tag(key=tag.get("Key", ""), value=tag.get("Value", ""))
    if len(by_key) > TAGS_MAX:
        raise wrong(f"A secret can have at most {TAGS_MAX} tags.")
    return tuple(by_key.values())


HANDLERS: Mapping[str, Handler[Arns]] = {
    "CreateSecret": create_secret,
    "DeleteSecret": delete_secret,
    "DescribeSecret": describe_secret,
    "RestoreSecret": restore_secret,
    "TagResource": tag_resource,
    "UntagResource": untag_resource,
    "UpdateSecret": update_secret,
}
