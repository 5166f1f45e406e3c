"""Lists secrets, and the versions of one."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from api.aws.arns import Arns
from api.aws.errors import ApiError
from api.aws.pages import Page, page
from api.core.calls import Call, Handler
from api.secretsmanager.lookup import described, find, named, wrong
from cluster import keys
from cluster.records.secrets import StoredSecret
from cluster.secrets.versions import living
from journal.offers import prefix_range

PAGE_MAX: Final = 100


def page_of(call: Call[Any], most: int, usual: int) -> Page:
    """Return the page that a call asks for, by parameters that begin with a capital. Raises ``ApiError``."""
    params = {name[0].lower() + name[1:]: value for name, value in call.params.items()}
    return page(call.operation, params, most=most, usual=usual)


def _wanted(call: Call[Arns]) -> Page:
    try:
        return page_of(call, PAGE_MAX, PAGE_MAX)
    except ApiError as error:
        if call.get("NextToken") is None:
            raise
        raise ApiError("InvalidNextTokenException", error.message) from None


async def list_secrets(call: Call[Arns]) -> Mapping[str, Any]:
    """List secrets by name, which is the order whatever ``SortBy`` says."""
    wanted = _wanted(call)
    is_down = call.get("SortOrder") == "desc"
    filters = [(one.get("Key", "all"), one.get("Values", [])) for one in call.get("Filters", [])]
    found = []
    for _key, at in (await call.api.journal.scan(*prefix_range(keys.NAMED_SECRETS))).items:
        secret = living(at.value, call.now())
        if secret is None or (secret.deleted_at is not None and not call.get("IncludePlannedDeletion")):
            continue
        if wanted.after and (secret.name >= wanted.after if is_down else secret.name <= wanted.after):
            continue
        if all(_fits(secret, key, values) for key, values in filters):
            found.append(secret)
    found.sort(key=lambda secret: secret.name, reverse=is_down)
    shown, token = wanted.cut(iter(found), lambda secret: secret.name)
    return {"SecretList": [described(call, secret) for secret in shown], "NextToken": token}


def _fits(secret: StoredSecret, key: str, values: list[str]) -> bool:
    """Whether one of a filter's values is how a text of the secret begins; with ``!`` before it: is not."""
    texts = list(_texts(secret, key))

    def begins(value: str) -> bool:
        return any(text.startswith(value) for text in texts)

    return any(not begins(value[1:]) if value.startswith("!") else begins(value) for value in values)


def _texts(secret: StoredSecret, key: str) -> Iterator[str]:
    if key in ("name", "all"):
        yield secret.name
    if key in ("description", "all"):
        yield from (secret.description, *secret.description.split())
    if key in ("tag-key", "all"):
        yield from (tag.key for tag in secret.tags)
    if key in ("tag-value", "all"):
        yield from (tag.value or "" for tag in secret.tags)
    if key in ("primary-region", "owning-service"):
        raise wrong(f"{key}: secrets have none here.")


async def list_secret_version_ids(call: Call[Arns]) -> Mapping[str, Any]:
    wanted = _wanted(call)
    secret = (await find(call, call.get("SecretId", ""))).secret
    versions = sorted(
        (one for one in secret.versions if one.stages or call.get("IncludeDeprecated")),
        key=lambda one: one.id,
    )
    shown, token = wanted.cut((one for one in versions if one.id > wanted.after), lambda one: one.id)
    return {
        **named(call, secret),
        "Versions": [
            {"VersionId": one.id, "VersionStages": list(one.stages) or None, "CreatedDate": one.created_at}
            for one in shown
        ],
        "NextToken": token,
    }


HANDLERS: Mapping[str, Handler[Arns]] = {
    "ListSecretVersionIds": list_secret_version_ids,
    "ListSecrets": list_secrets,
}
