"""Lists secrets, and the versions of one."""

import re
from collections.abc import Callable, Mapping
from itertools import chain
from typing import Any, Final

from cluster.records.secrets import StoredSecret
from cluster.secrets.store import SECRETS
from cluster.secrets.versions import living
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.secretsmanager.lookup import described, named, secret_of

_WORD: Final = re.compile(r"[^\W_]+")
_WORD_PART: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|[0-9]+|[^\W_A-Za-z0-9]+")
"""Splits ``credsDatabase#892`` into ``creds``, ``Database`` and ``892``."""
_TIMES: Final[Mapping[str, Callable[[StoredSecret], tuple[float, ...]]]] = {
    "created-date": lambda secret: (secret.created_at,),
    "last-accessed-date": lambda secret: (secret.accessed_at or 0.0, secret.created_at),
    "last-changed-date": lambda secret: (secret.changed_at,),
    "name": lambda _: (),
}
"""What each ``SortBy`` compares before the name."""


@acts_on("Filters(Key Values) IncludePlannedDeletion SortBy SortOrder MaxResults NextToken")
async def list_secrets(call: Call[Arns]) -> Mapping[str, Any]:
    def position(secret: StoredSecret) -> str:
        times = _TIMES[call.get("SortBy", "created-date")](secret)
        return "".join(f"{time:020.6f}" for time in times) + secret.name

    def is_listed(secret: StoredSecret) -> bool:
        filters = ((one.get("Key") or "all", one.get("Values") or []) for one in call.get("Filters", []))
        is_visible = secret.deleted_at is None or call.get("IncludePlannedDeletion", False)
        return is_visible and all(_passes(secret, key, values) for key, values in filters)

    secrets = [secret for secret in (await call.api.list(SECRETS)).values() if living(secret, call.now())]
    shown, more = call.paginate(secrets, position, keep=is_listed, descending=call.get("SortOrder") == "desc")
    return {"SecretList": [described(call, secret) for secret in shown], **more}


def _passes(secret: StoredSecret, key: str, values: list[str]) -> bool:
    """Say whether any value of a filter holds. A leading ``!`` negates a value."""
    return any(_matches(secret, key, value.removeprefix("!")) != value.startswith("!") for value in values)


def _matches(secret: StoredSecret, key: str, value: str) -> bool:
    if key == "description":
        return f" {value.lower()}" in f" {secret.description.lower()}"
    fields = {
        "name": [secret.name],
        "tag-key": [tag.key for tag in secret.tags],
        "tag-value": [tag.value or "" for tag in secret.tags],
    }
    if key != "all":  # no secret has a primary region or an owning service
        return any(text.startswith(value) for text in fields.get(key, ()))
    text = " ".join([secret.description, *chain(*fields.values())])
    words = f" {' '.join(_WORD.findall(text) + _WORD_PART.findall(text))}".lower()
    return any(
        all(f" {word.lower()}" in words for word in split.findall(value)) for split in (_WORD, _WORD_PART)
    )


@acts_on("SecretId IncludeDeprecated MaxResults NextToken")
async def list_secret_version_ids(call: Call[Arns]) -> Mapping[str, Any]:
    secret = await secret_of(call)
    versions = (one for one in secret.versions if one.stages or call.get("IncludeDeprecated"))
    shown, more = call.paginate(versions, lambda version: version.id)
    return {
        **named(call, secret),
        "Versions": [
            {"VersionId": one.id, "VersionStages": list(one.stages) or None, "CreatedDate": one.created_at}
            for one in shown
        ],
        **more,
    }
