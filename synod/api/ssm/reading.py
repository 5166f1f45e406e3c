"""Gets and describes parameters, by name or by path."""

import base64
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from cluster import keys
from cluster.records.secrets import ParameterVersion, StoredParameter
from cluster.secrets import store
from synod.api.auth.policy.needs import Need
from synod.api.aws.arns import Arns
from synod.api.aws.errors import DENIED, ApiError, invalid, unsupported
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.secretsmanager import lookup
from synod.api.secretsmanager.values import read_value
from synod.api.ssm.names import PARAMETERS, SECRETS, Asked, Found, arn_of, find, not_found, read_name
from synod.api.ssm.writing import SECURE

BY_PATH_MAX: Final = 10
DESCRIBED_MAX: Final = 50
FIELDS: Final = {
    "Name": lambda parameter: parameter.name,
    "Type": lambda parameter: parameter.latest.type,
    "KeyId": lambda parameter: parameter.latest.key_id,
    "Tier": lambda parameter: parameter.latest.tier,
    "DataType": lambda parameter: parameter.latest.data_type,
}
BY_PATH: Final = ("Type", "KeyId", "Label")
PUBLIC: Final = "/aws/service/"


@acts_on("Name WithDecryption")
async def get_parameter(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Parameter": await _get(call, call.get("Name", ""))}


@acts_on("Names WithDecryption")
async def get_parameters(call: Call[Arns]) -> Mapping[str, Any]:
    found, wrong = [], []
    for name in sorted(set(call.get("Names"))):
        try:
            found.append(await _get(call, name))
        except ApiError:
            wrong.append(name)
    return {"Parameters": found, "InvalidParameters": wrong}


async def _get(call: Call[Arns], name: str) -> dict[str, Any]:
    asked = read_name(name)
    _refuse_public(asked.name)
    if asked.name.startswith(SECRETS):
        return await _secret(call, asked)
    return await _value(call, await find(call, asked))


def _refuse_public(name: str) -> None:
    if name.startswith(PUBLIC):
        raise unsupported(
            f"AWS's public parameters ({PUBLIC}...) are not supported here: use the value itself."
        )


async def _secret(call: Call[Arns], asked: Asked) -> dict[str, Any]:
    """Return a secret as a parameter. The selector is a version id or a staging label."""
    if not call.get("WithDecryption"):
        raise invalid("WithDecryption flag must be True for retrieving a Secret Manager secret.")
    try:
        found = await lookup.find(call, asked.name.removeprefix(SECRETS))
        version = asked.selector if found.version(id=asked.selector) else ""
        read = await read_value(call, found, version, "" if version else asked.selector)
    except ApiError as error:
        if error.code == DENIED:
            raise
        raise ApiError("ParameterNotFound", f"Parameter {asked.name} not found: {error.message}") from None
    source = {name[0].lower() + name[1:]: value for name, value in read.items() if name != "ARN"}
    return {
        "Name": asked.name,
        "Type": SECURE,
        "Value": read.get("SecretString"),
        "Version": 0,
        "Selector": f":{asked.selector}" if asked.selector else None,
        "SourceResult": json.dumps(
            {"ARN": read["ARN"], **source}, default=lambda data: base64.b64encode(data).decode()
        ),
        "LastModifiedDate": read["CreatedDate"],
        "ARN": read["ARN"],
    }


async def _value(call: Call[Arns], found: Found) -> dict[str, Any]:
    """Return a parameter with its value; of a secure one that is not to be opened, what seals it."""
    version, key = found.version, keys.parameter(found.asked.name)
    if version.type == SECURE and not call.get("WithDecryption"):
        at = await call.api.journal.get(keys.sealed(key, str(version.version)))
        value = base64.b64encode(at.value or b"").decode() if at is not None else None
    else:
        data = await store.read(call.api.journal, key, str(version.version))
        value = None if data is None else data.decode()
    if value is None:
        raise not_found(found.asked.name)
    return {
        "Name": found.asked.name,
        "Type": version.type,
        "Value": value,
        "Version": version.version,
        "Selector": f":{found.asked.selector}" if found.asked.selector else None,
        "LastModifiedDate": version.modified_at,
        "ARN": arn_of(call, found.parameter.name),
        "DataType": version.data_type,
    }


_READS = ("GetParameter", "GetParameters", "GetParametersByPath")
"""A parameter on which any of these is denied is not shown by way of its path."""


@acts_on("Path Recursive ParameterFilters(Key Option Values) WithDecryption MaxResults NextToken")
async def get_parameters_by_path(call: Call[Arns]) -> Mapping[str, Any]:
    path = call.get("Path", "")
    if not path.startswith("/"):
        raise invalid(
            "The parameter doesn't meet the parameter name requirements. The parameter name must begin with a"
            ' forward slash "/".'
        )
    _refuse_public(path)
    filters = call.get("ParameterFilters", [])
    for one in filters:
        _check_key(one, BY_PATH)
    labels = {one["Key"]: one.get("Values") for one in filters}.get("Label") or []
    others = [one for one in filters if one["Key"] != "Label"]

    def is_listed(found: Found) -> bool:
        arn = arn_of(call, found.parameter.name)
        is_denied = any(call.who.is_denied(Need(f"ssm:{read}", arn)) for read in _READS)
        return not is_denied and _fits(found.parameter, others)

    below = (
        Found(Asked(parameter.name), parameter, version)
        for parameter in (await call.api.list(PARAMETERS)).values()
        if _is_below(parameter.name, path, deep=call.get("Recursive", False))
        and (version := _labelled(parameter, labels))
    )
    shown, more = call.paginate(below, lambda found: found.parameter.name, keep=is_listed, most=BY_PATH_MAX)
    return {"Parameters": [await _value(call, found) for found in shown], **more}


def _labelled(parameter: StoredParameter, labels: Sequence[str]) -> ParameterVersion | None:
    if not labels:
        return parameter.latest
    return next((one for one in parameter.versions if set(one.labels) & set(labels)), None)


def _is_below(name: str, path: str, *, deep: bool) -> bool:
    """Whether a parameter is in a hierarchy: at once below the path, or ``deep`` below it."""
    start = path.rstrip("/") + "/"
    full = name if name.startswith("/") else f"/{name}"
    return full.startswith(start) and (deep or "/" not in full[len(start) :])


@acts_on("Name WithDecryption MaxResults NextToken")
async def get_parameter_history(call: Call[Arns]) -> Mapping[str, Any]:
    asked = Asked(read_name(call.get("Name", "")).name)
    found = await find(call, asked)
    shown, more = call.paginate(
        found.parameter.versions, lambda one: f"{one.version:019d}", most=DESCRIBED_MAX
    )
    entries = []
    for version in shown:
        value = await _value(call, Found(asked, found.parameter, version))
        described = _described(call, found.parameter, version)
        entries.append({**described, "Value": value["Value"], "Labels": version.labels})
    return {"Parameters": entries, **more}


@acts_on("Filters(Key Values) ParameterFilters(Key Option Values) Shared MaxResults NextToken")
async def describe_parameters(call: Call[Arns]) -> Mapping[str, Any]:
    filters, old = call.get("ParameterFilters", []), call.get("Filters", [])
    if filters and old:
        raise invalid("You can use either Filters or ParameterFilters in a single request.")
    for one in filters:
        _check_key(one, (*FIELDS, "Path"))
    filters = filters or [{**one, "Option": "BeginsWith"} for one in old]
    parameters = {} if call.get("Shared") else await call.api.list(PARAMETERS)  # there is one account
    matching = (one for one in parameters.values() if _fits(one, filters))
    shown, more = call.paginate(matching, lambda parameter: parameter.name, most=DESCRIBED_MAX, usual=10)
    return {"Parameters": [_described(call, one, one.latest) for one in shown], **more}


def _described(call: Call[Arns], parameter: StoredParameter, version: ParameterVersion) -> dict[str, Any]:
    return {
        "Name": parameter.name,
        "ARN": arn_of(call, parameter.name),
        "Type": version.type,
        "KeyId": version.key_id or None,
        "LastModifiedDate": version.modified_at,
        "LastModifiedUser": call.arns.principal(),
        "Description": version.description or None,
        "AllowedPattern": version.allowed_pattern or None,
        "Version": version.version,
        "Tier": version.tier,
        "Policies": [],
        "DataType": version.data_type,
    }


# -- filters ----------------------------------------------------------------------------


def _check_key(one: Mapping[str, Any], allowed: Sequence[str]) -> None:
    """Raise ``ApiError`` where a filter is about what cannot be asked for there."""
    key, option = one["Key"], one.get("Option")
    if key not in allowed and not (key.startswith("tag:") and "Name" in allowed):
        raise ApiError(
            "InvalidFilterKey",
            f"The following filter key is not valid: {key}. Valid filter keys include:"
            f" [{', '.join(allowed)}].",
        )
    options = {
        "Path": ("Recursive", "OneLevel"),
        "Name": ("BeginsWith", "Equals", "Contains"),
        "Label": ("Equals",),
    }.get(key, ("BeginsWith", "Equals"))
    if option is not None and option not in options:
        raise ApiError(
            "InvalidFilterOption",
            f"The following filter option is not valid: {option}. Valid options include:"
            f" [{', '.join(options)}].",
        )


def _fits(parameter: StoredParameter, filters: Sequence[Mapping[str, Any]]) -> bool:
    return all(any(_matches(parameter, one)) for one in filters)


def _matches(parameter: StoredParameter, one: Mapping[str, Any]) -> Iterator[bool]:
    key, option, values = one["Key"], one.get("Option"), one.get("Values") or []
    if key == "Path":
        yield from (_is_below(parameter.name, value, deep=option == "Recursive") for value in values)
        return
    if key.startswith("tag:"):
        texts = [tag.value for tag in parameter.tags if tag.key == key[4:]]
        yield bool(texts) and not values
    elif key == "Name" and "/" not in parameter.name[1:]:  # outside a hierarchy the slash is optional
        texts = [parameter.name.removeprefix("/"), "/" + parameter.name.removeprefix("/")]
    else:
        texts = [FIELDS[key](parameter)]
    for text in texts:
        for value in values:
            if option == "Contains":
                yield value.lower() in text.lower()
            else:
                yield text.startswith(value) if option == "BeginsWith" else text == value
