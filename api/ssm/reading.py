"""Gives parameters, alone or by path, and says what is known of them."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from api.auth.policy.needs import Need
from api.aws.arns import Arns
from api.aws.errors import ApiError, invalid
from api.aws.pages import Page, foreign_token
from api.core.calls import Call, Handler
from api.secretsmanager.listing import page_of
from api.ssm.names import Asked, Found, arn_of, find, read_name, unpack
from api.ssm.writing import SECURE
from cluster import keys
from cluster.records.secrets import ParameterVersion, StoredParameter
from cluster.secrets import store
from journal.offers import prefix_range

NAMES_MAX: Final = 10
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


async def get_parameter(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Parameter": await _value(call, await find(call, read_name(call.get("Name", ""))))}


async def get_parameters(call: Call[Arns]) -> Mapping[str, Any]:
    found, wrong = [], []
    for name in sorted(set(call.limited("Names", NAMES_MAX))):
        try:
            found.append(await _value(call, await find(call, read_name(name))))
        except ApiError:
            wrong.append(name)
    return {"Parameters": found, "InvalidParameters": wrong}


async def _value(call: Call[Arns], found: Found) -> dict[str, Any]:
    """Return a parameter with its value; of a secure one that is not to be opened, what seals it."""
    version, key = found.version, found.asked.key
    if version.type == SECURE and not call.get("WithDecryption"):
        at = await call.api.journal.get(keys.sealed(key, str(version.version)))
        value = base64.b64encode(at.value or b"").decode() if at is not None else None
    else:
        data = await store.read(call.api.journal, key, str(version.version))
        value = None if data is None else data.decode()
    if value is None:
        raise ApiError("ParameterNotFound", f"Parameter {found.asked.name} not found.")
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


async def get_parameters_by_path(call: Call[Arns]) -> Mapping[str, Any]:
    path = call.get("Path", "")
    if not path.startswith("/"):
        raise invalid(
            "The parameter doesn't meet the parameter name requirements. The parameter name must begin with a"
            ' forward slash "/".'
        )
    wanted, filters = _wanted(call, BY_PATH_MAX), call.get("ParameterFilters", [])
    labels: list[str] = []
    for one in filters:
        _check_key(one, BY_PATH)
        if one["Key"] == "Label":
            labels = one.get("Values", [])
    others = [one for one in filters if one["Key"] != "Label"]
    there: list[Found] = []
    for parameter in await _parameters(call, wanted.after):
        if not _is_below(parameter.name, path, deep=bool(call.get("Recursive"))) or not _fits(
            parameter, others
        ):
            continue
        if any(call.who.is_denied(Need(f"ssm:{read}", arn_of(call, parameter.name))) for read in _READS):
            continue
        version = parameter.latest if not labels else _labelled(parameter, labels)
        if version is not None:
            there.append(Found(Asked(parameter.name), parameter, version))
    shown, token = wanted.cut(iter(there), lambda found: found.parameter.name)
    return {"Parameters": [await _value(call, found) for found in shown], "NextToken": token}


def _labelled(parameter: StoredParameter, labels: Sequence[str]) -> ParameterVersion | None:
    return next((one for one in parameter.versions if set(one.labels) & set(labels)), None)


def _is_below(name: str, path: str, *, deep: bool) -> bool:
    """Whether a parameter is in a hierarchy: at once below the path, or ``deep`` below it."""
    start = path.rstrip("/") + "/"
    full = name if name.startswith("/") else f"/{name}"
    return full.startswith(start) and (deep or "/" not in full[len(start) :])


async def get_parameter_history(call: Call[Arns]) -> Mapping[str, Any]:
    wanted = _wanted(call, DESCRIBED_MAX, DESCRIBED_MAX)
    asked = Asked(read_name(call.get("Name", "")).name)
    found = await find(call, asked)
    if not re.fullmatch(r"[0-9]{0,18}", wanted.after):
        raise foreign_token()
    versions = [one for one in found.parameter.versions if one.version > int(wanted.after or 0)]
    shown, token = wanted.cut(iter(versions), lambda one: str(one.version))
    entries = []
    for version in shown:
        value = await _value(call, Found(asked, found.parameter, version))
        entries.append({**_described(call, found.parameter, version), "Value": value["Value"]})
        entries[-1]["Labels"] = list(version.labels)
    return {"Parameters": entries, "NextToken": token}


async def describe_parameters(call: Call[Arns]) -> Mapping[str, Any]:
    wanted = _wanted(call, DESCRIBED_MAX)
    filters, old = call.get("ParameterFilters", []), call.get("Filters", [])
    if filters and old:
        raise invalid("You can use either Filters or ParameterFilters in a single request.")
    for one in filters:
        _check_key(one, (*FIELDS, "Path"))
    filters = filters or [{**one, "Option": "BeginsWith"} for one in old]
    there = (one for one in await _parameters(call, wanted.after) if _fits(one, filters))
    shown, token = wanted.cut(there, lambda parameter: parameter.name)
    return {"Parameters": [_described(call, one, one.latest) for one in shown], "NextToken": token}


def _wanted(call: Call[Arns], most: int, usual: int = 10) -> Page:
    try:
        return page_of(call, most, usual)
    except ApiError as error:
        if call.get("NextToken") is None:
            raise
        raise ApiError("InvalidNextToken", error.message) from None


async def _parameters(call: Call[Arns], after: str) -> list[StoredParameter]:
    """Return all parameters behind the name ``after``, by name."""
    rows = (await call.api.journal.scan(*prefix_range(keys.PARAMETERS))).items
    found = (unpack(at.value) for _key, at in rows)
    return sorted((one for one in found if one is not None and one.name > after), key=lambda one: one.name)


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
    key, option, values = one["Key"], one.get("Option"), one.get("Values", [])
    if key == "Path":
        yield from (_is_below(parameter.name, value, deep=option == "Recursive") for value in values)
        return
    if key.startswith("tag:"):
        texts = [tag.value for tag in parameter.tags if tag.key == key[4:]]
        yield bool(texts) and not values
    else:
        texts = [FIELDS[key](parameter)]
    for text in texts:
        for value in values:
            asked = keys.parameter_name(value) if key == "Name" else value
            if option == "Contains":
                yield value.lower() in text.lower()
            else:
                yield text.startswith(asked) if option == "BeginsWith" else text == asked


HANDLERS: Mapping[str, Handler[Arns]] = {
    "DescribeParameters": describe_parameters,
    "GetParameter": get_parameter,
    "GetParameterHistory": get_parameter_history,
    "GetParameters": get_parameters,
    "GetParametersByPath": get_parameters_by_path,
}
