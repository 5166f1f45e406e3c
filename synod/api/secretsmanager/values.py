"""Reads and writes the values of secrets, and moves their stages."""

import hmac
import string
import uuid
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from cluster import keys
from cluster.records.secrets import SecretVersion, StoredSecret
from cluster.secrets import store
from cluster.secrets.policies import READ
from cluster.secrets.references import CURRENT
from cluster.secrets.store import Change
from cluster.secrets.versions import VALUE_BYTES_MAX, StageRefused, move, with_version
from cluster.update import SetAside
from journal.errors import JournalError
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid, translate
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.secretsmanager import lookup

BATCH_MAX: Final = 20
DAY_S: Final = 86_400.0


class NewValue(NamedTuple):
    """A value that a call brings."""

    id: str
    data: bytes
    is_binary: bool


def new_value(call: Call[Arns]) -> NewValue | None:
    """Return the value that a call brings, None where it brings none. Raises ``ApiError``."""
    text, data = call.get("SecretString"), call.get("SecretBinary")
    if text is not None and data is not None:
        raise lookup.wrong(
            "You can't specify both a binary secret value and a string secret value in the same secret."
        )
    if text is None and data is None:
        return None
    value = text.encode() if text is not None else data
    if not 1 <= len(value) <= VALUE_BYTES_MAX:
        raise lookup.wrong(f"The secret value must contain between 1 and {VALUE_BYTES_MAX} bytes.")
    version = call.get("ClientRequestToken") or str(uuid.UUID(int=call.api.rng.getrandbits(128), version=4))
    return NewValue(version, value, text is None)


async def with_value(
    call: Call[Arns], secret: StoredSecret, value: NewValue, stages: tuple[str, ...] = (CURRENT,)
) -> Change | None:
    """Return the change that gives a secret one more value; None where it has it by the same request.

    Raises ``ApiError``.
    """
    there = secret.version(id=value.id)
    if there is not None:
        before = await store.read(call.api.journal, keys.secret(secret.name), value.id)
        if there.is_binary == value.is_binary and hmac.compare_digest(before or b"", value.data):
            return None
        raise ApiError(
            "ResourceExistsException",
            f"You can't use ClientRequestToken {value.id} because that value is already in use for a version"
            f" of secret {lookup.arn_of(call, secret)}.",
        )
    version = SecretVersion(id=value.id, stages=stages, created_at=call.now(), is_binary=value.is_binary)
    with translate(StageRefused, partial(ApiError, "LimitExceededException")):
        return store.exchanged(secret, with_version(secret, version), value.id, value.data)


@acts_on(
    "SecretId ClientRequestToken SecretString SecretBinary VersionStages",
    ignored={"RotationToken": "there are no rotation functions"},
)
async def put_secret_value(call: Call[Arns]) -> Mapping[str, Any]:
    value = new_value(call)
    if value is None:
        raise lookup.refused("You must provide either SecretString or SecretBinary.")
    stages = tuple(dict.fromkeys(call.get("VersionStages") or (CURRENT,)))

    secret = await lookup.change(call, lambda secret: with_value(call, secret, value, stages))
    version = secret.version(id=value.id)
    return {
        **lookup.named(call, secret),
        "VersionId": value.id,
        "VersionStages": list(version.stages) if version is not None else [],
    }


@acts_on("SecretId VersionId VersionStage")
async def get_secret_value(call: Call[Arns]) -> Mapping[str, Any]:
    found = await lookup.secret_of(call)
    return await read_value(call, found, call.get("VersionId", ""), call.get("VersionStage", ""))


async def read_value(
    call: Call[Arns], secret: StoredSecret, version: str = "", stage: str = ""
) -> dict[str, Any]:
    """Return GetSecretValue's response. Raises ``ApiError``."""
    lookup.check_policy(call, secret, READ)
    lookup.check_kept(secret)
    wanted = secret.version(id=version, stage=stage or CURRENT)
    if wanted is None:
        what = f"VersionId: {version}" if version else f"staging label: {stage or CURRENT}"
        raise lookup.not_found(f" value for {what}")
    if version and stage and stage not in wanted.stages:
        raise lookup.refused("You provided a VersionStage that is not associated to the provided VersionId.")
    value = await store.read(call.api.journal, keys.secret(secret.name), wanted.id)
    if value is None:
        raise lookup.not_found(f" value for VersionId: {wanted.id}")
    await _note_access(call, secret)
    return {
        **lookup.named(call, secret),
        "VersionId": wanted.id,
        "VersionStages": list(wanted.stages),
        "CreatedDate": wanted.created_at,
        **({"SecretBinary": value} if wanted.is_binary else {"SecretString": value.decode()}),
    }


async def _note_access(call: Call[Arns], secret: StoredSecret) -> None:
    """Record the day of a read: at most one write a day, which the read does not depend on."""
    today, label = call.now() // DAY_S * DAY_S, f"read secret {secret.name}"
    if secret.accessed_at != today:
        with suppress(JournalError):
            await store.SECRETS.update(
                call.api.journal,
                secret.name,
                lambda old: old and replace(old, accessed_at=today),
                label=label,
            )


@acts_on("SecretIdList MaxResults NextToken", refused="Filters")
async def batch_get_secret_value(call: Call[Arns]) -> Mapping[str, Any]:
    """Return the present values of named secrets."""
    if call.get("Filters"):
        raise lookup.wrong(
            "Filters is not supported: find the secrets with ListSecrets, and pass SecretIdList."
        )
    values, errors = [], []
    numbered = enumerate(call.limited("SecretIdList", BATCH_MAX))
    page, more = call.paginate(numbered, lambda pair: f"{pair[0]:02d}", most=BATCH_MAX)
    for _, secret_id in page:
        try:
            values.append(await read_value(call, await lookup.find(call, secret_id)))
        except (ApiError, SetAside) as cause:
            error = cause if isinstance(cause, ApiError) else lookup.refused(str(cause))
            errors.append({"SecretId": secret_id, "ErrorCode": error.code, "Message": error.message})
    return {"SecretValues": values, "Errors": errors, **more}


@acts_on("SecretId VersionStage MoveToVersionId RemoveFromVersionId")
async def update_secret_version_stage(call: Call[Arns]) -> Mapping[str, Any]:
    stage, to, of = (
        call.get(name, "") for name in ("VersionStage", "MoveToVersionId", "RemoveFromVersionId")
    )
    with translate(StageRefused, lookup.wrong):
        return lookup.named(
            call, await lookup.change(call, lambda secret: Change(move(secret, stage, to, of, call.now())))
        )


@acts_on(
    "PasswordLength ExcludeCharacters ExcludeLowercase ExcludeUppercase ExcludeNumbers ExcludePunctuation"
    " IncludeSpace RequireEachIncludedType"
)
async def get_random_password(call: Call[Arns]) -> Mapping[str, Any]:
    excluded = set(call.get("ExcludeCharacters", ""))
    kinds = [
        "".join(character for character in kind if character not in excluded)
        for kind, is_out in (
            (string.ascii_lowercase, call.get("ExcludeLowercase")),
            (string.ascii_uppercase, call.get("ExcludeUppercase")),
            (string.digits, call.get("ExcludeNumbers")),
            (string.punctuation, call.get("ExcludePunctuation")),
            (" ", not call.get("IncludeSpace")),
        )
        if not is_out
    ]
    kinds = [kind for kind in kinds if kind]
    length = call.get("PasswordLength", 32)
    one_each = call.get("RequireEachIncludedType", True)
    if not kinds or (one_each and length < len(kinds)):
        raise lookup.wrong("No password of this length can be generated from the allowed characters.")
    rng = call.api.rng
    drawn = [rng.choice(kind) for kind in kinds] if one_each else []
    drawn += rng.choices("".join(kinds), k=length - len(drawn))
    rng.shuffle(drawn)
    return {"RandomPassword": "".join(drawn)}


@acts_on(
    refused="SecretId ClientRequestToken RotationLambdaARN RotationRules RotateImmediately"
    " ExternalSecretRotationMetadata ExternalSecretRotationRoleArn"
)
async def rotate_secret(call: Call[Arns]) -> Mapping[str, Any]:
    await lookup.secret_of(call)
    raise invalid(
        "RotateSecret is not supported: there is no Lambda. Store the new value with PutSecretValue. To test"
        " it first, give it the stage AWSPENDING, then move AWSCURRENT to it with UpdateSecretVersionStage."
    )
