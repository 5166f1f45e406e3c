"""Creates, describes, tags and deletes secrets."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from cluster import keys
from cluster.controller.scan import Page, Scan
from cluster.records.protections import Protection
from cluster.records.secrets import StoredSecret
from cluster.secrets import store
from cluster.secrets.store import SECRETS, Change
from cluster.secrets.versions import NameRefused, is_expired, living, new_secret
from cluster.update import SetAside
from journal.offers import Offer
from synod.api.aws import tags
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid, translate
from synod.api.aws.parameters import acts_on, unless
from synod.api.core.calls import Call
from synod.api.secretsmanager.lookup import change, described, named, refused, secret_of, wrong
from synod.api.secretsmanager.values import DAY_S, NewValue, new_value, with_value

WINDOW_DAYS: Final = 30
_NO_KMS: Final = {"KmsKeyId": unless(Protection.KMS, "alias/aws/secretsmanager", "aws/secretsmanager")}


@acts_on(
    "Name ClientRequestToken Description SecretString SecretBinary Tags(Key Value)",
    stored="Type",
    unenforced=_NO_KMS,
    ignored={"ForceOverwriteReplicaSecret CrossAccountPrimaryARN": "secrets have no replicas"},
    refused="AddReplicaRegions",
)
async def create_secret(call: Call[Arns]) -> Mapping[str, Any]:
    name = call.get("Name", "")
    if call.get("AddReplicaRegions"):
        raise wrong(
            "AddReplicaRegions is not supported: there is one region, and every node has every secret."
        )
    key, now, value = keys.secret(name), call.now(), new_value(call)
    with translate(NameRefused, invalid):
        made = new_secret(name, now, call.api.rng)
    token = call.get("ClientRequestToken", "")
    made = tags.tagged(replace(_configured(call, made), token=token), call.params)

    async def decide(there: bytes | None) -> Change | None:
        nonlocal made
        old = living(SECRETS.decode(key, there), call.now())
        if old is None:
            made = replace(made, versions=())
            wanted = Change(made) if value is None else await with_value(call, made, value)
            assert wanted is not None and isinstance(wanted.record, StoredSecret)
            made = wanted.record
            return wanted._replace(is_new=True)
        if old.deleted_at is not None:
            raise refused(
                "You can't create this secret because a secret with this name is already scheduled for"
                " deletion."
            )
        is_retry = old.version(id=value.id) if value else token and token == old.token
        if is_retry:
            if value is not None:
                await with_value(call, old, value)  # raises if the value differs
            made = old
            return None
        raise ApiError(
            "ResourceExistsException", f"The operation failed because the secret {name} already exists."
        )

    await store.change(call.api.journal, key, decide, f"CreateSecret {name}")
    return {**named(call, made), "VersionId": value.id if value is not None else None}


def _configured(call: Call[Arns], secret: StoredSecret) -> StoredSecret:
    return replace(
        secret,
        description=call.get("Description", secret.description),
        kms_key_id=call.get("KmsKeyId", secret.kms_key_id),
        type=call.get("Type", secret.type),
    )


@acts_on("SecretId")
async def describe_secret(call: Call[Arns]) -> Mapping[str, Any]:
    return described(call, await secret_of(call))


async def _present(call: Call[Arns]) -> Mapping[str, Any]:
    return {"KmsKeyId": (await secret_of(call)).kms_key_id}


@acts_on(
    "SecretId ClientRequestToken Description SecretString SecretBinary",
    stored="Type",
    unenforced=_NO_KMS,
    present=_present,
)
async def update_secret(call: Call[Arns]) -> Mapping[str, Any]:
    """Change the description, the value, or both."""
    value: NewValue | None = new_value(call)

    async def changed(secret: StoredSecret) -> Change | None:
        secret = _configured(call, secret)
        return Change(secret) if value is None else await with_value(call, secret, value)

    secret = await change(call, changed)
    return {**named(call, secret), "VersionId": value.id if value is not None else None}


@acts_on("SecretId RecoveryWindowInDays ForceDeleteWithoutRecovery")
async def delete_secret(call: Call[Arns]) -> Mapping[str, Any]:
    """Delete a secret at once, or after a recovery window."""
    at_once, days = bool(call.get("ForceDeleteWithoutRecovery")), call.get("RecoveryWindowInDays")
    if at_once and days is not None:
        raise wrong("You can't use ForceDeleteWithoutRecovery in conjunction with RecoveryWindowInDays.")
    if days is not None and not 7 <= days <= 30:
        raise wrong("The RecoveryWindowInDays value must be between 7 and 30 days (inclusive).")
    now = call.now()
    if at_once:
        return {**named(call, await _erase(call)), "DeletionDate": now}
    goes_at = now + (days or WINDOW_DAYS) * DAY_S
    secret = await change(call, lambda secret: Change(replace(secret, deleted_at=now, goes_at=goes_at)))
    return {**named(call, secret), "DeletionDate": goes_at}


async def _erase(call: Call[Arns]) -> StoredSecret:
    """Delete a secret at once, even an invalid one. As in AWS, it succeeds for a missing secret too."""
    try:
        return await change(call, lambda _: Change(None), may_be_deleted=True)
    except SetAside:  # only by its name: nobody can tell whether an ARN is its own
        if (at := await call.api.journal.get(key := keys.secret(call.get("SecretId")))) is None:
            raise
        await call.api.journal.offer(store.erasure(key, at.mod)._replace(label=call.operation))
    except ApiError as error:
        if error.code != "ResourceNotFoundException":
            raise
    return StoredSecret(name=call.get("SecretId"), suffix="none")


@acts_on("SecretId")
async def restore_secret(call: Call[Arns]) -> Mapping[str, Any]:
    def restored(secret: StoredSecret) -> Change:
        return Change(replace(secret, deleted_at=None, goes_at=None))

    return named(call, await change(call, restored, may_be_deleted=True))


@acts_on("SecretId Tags(Key Value) TagKeys", serves="TagResource UntagResource")
async def change_tags(call: Call[Arns]) -> None:
    await change(call, lambda secret: Change(tags.tagged(secret, call.params)))


class Erasure(Scan):
    """Erases deleted secrets, with their values, when their recovery window is over."""

    name = "erasure"

    def __init__(self, interval_s: float) -> None:
        super().__init__(keys.NAMED_SECRETS, interval_s)

    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        return {key: store.erasure(key, at.mod) for key, at in page if is_expired(at.value, now)}
