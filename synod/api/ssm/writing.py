"""Puts, labels, tags and deletes parameters."""

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from cluster import keys
from cluster.records.protections import Protection
from cluster.records.secrets import ParameterVersion, StoredParameter
from cluster.secrets import store
from cluster.secrets.store import Change
from synod.api.aws import tags
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on, unless
from synod.api.core.calls import Call
from synod.api.ssm import allowed_pattern
from synod.api.ssm.names import PARAMETERS, Asked, Found, check_new, not_found, read_name, select

STANDARD, ADVANCED, BY_SIZE = "Standard", "Advanced", "Intelligent-Tiering"
SECURE: Final = "SecureString"
DEFAULT_KEY: Final = "alias/aws/ssm"
CHARACTERS_MAX: Final = {STANDARD: 4_096, ADVANCED: 8_192}
VERSIONS_MAX: Final = 100
LABELS_MAX: Final = 10
_LABEL: Final = re.compile(r"(?!aws|ssm)[A-Za-z_.-][A-Za-z0-9_.-]{0,99}", re.IGNORECASE)
_BEFORE_FIRST: Final = ParameterVersion(version=0, type="", modified_at=0.0, data_type="text", tier=STANDARD)
"""What a first version inherits."""


async def _present(call: Call[Arns]) -> Mapping[str, Any]:
    check_new(name := call.get("Name", ""))
    parameter = await PARAMETERS.get(call.api.journal, name)
    return {"KeyId": parameter.latest.key_id} if parameter else {}


@acts_on(
    "Name Value Type Description Overwrite AllowedPattern Tags(Key Value) Tier DataType",
    unenforced={"KeyId": unless(Protection.KMS, DEFAULT_KEY)},
    present=_present,
    refused="Policies",
)
async def put_parameter(call: Call[Arns]) -> Mapping[str, Any]:
    """Create a parameter, or with ``Overwrite`` a new version, which inherits the settings not given."""
    name, value, overwrites = call.get("Name", ""), call.get("Value", ""), bool(call.get("Overwrite"))
    check_new(name)
    if overwrites and call.get("Tags"):
        raise invalid(
            "Invalid request: tags and overwrite can't be used together. To create a parameter with tags,"
            " please remove overwrite flag. To update tags for an existing parameter, please use"
            " AddTagsToResource or RemoveTagsFromResource."
        )
    if not value:
        raise invalid(
            "1 validation error detected: Value at 'value' failed to satisfy constraint: Member must have"
            " length greater than or equal to 1"
        )
    if call.get("Policies") not in (None, "", "[]", "[{}]"):
        raise invalid("Policies is not supported.")
    made: ParameterVersion | None = None

    async def decide(there: bytes | None) -> Change:
        nonlocal made
        old = PARAMETERS.decode(keys.parameter(name), there)
        if old is not None and not overwrites:
            raise ApiError(
                "ParameterAlreadyExists",
                "The parameter already exists. To overwrite this value, set the overwrite option in the"
                " request to true.",
            )
        made = await _version(call, value, _BEFORE_FIRST if old is None else old.latest)
        if old is None:
            new = tags.tagged(StoredParameter(name=name, versions=(made,)), call.params)
            return Change(new, str(made.version), value.encode())
        gone = old.versions[: max(0, len(old.versions) + 1 - VERSIONS_MAX)]
        if any(version.labels for version in gone):
            raise ApiError(
                "ParameterMaxVersionLimitExceeded",
                f"You attempted to create a new version of {name.removeprefix('/')} by calling the"
                f" PutParameter API with the overwrite flag. Version {gone[0].version}, the oldest version,"
                " can\u2019t be deleted because it has a label associated with it. Move the label to another"
                " version of the parameter, and try again.",
            )
        new = replace(old, versions=(*old.versions[len(gone) :], made))
        return Change(new, str(made.version), value.encode(), [str(version.version) for version in gone])

    await store.change(call.api.journal, keys.parameter(name), decide, f"PutParameter {name}")
    assert made is not None
    return {"Version": made.version, "Tier": made.tier}


async def _version(call: Call[Arns], value: str, last: ParameterVersion) -> ParameterVersion:
    """Return the version that a call makes after ``last``. Raises ``ApiError``."""
    kind, key = call.get("Type", last.type), call.get("KeyId", "")
    if not kind:
        raise invalid("A parameter type is required when you create a parameter.")
    if key and kind != SECURE:
        raise invalid("KeyId is required for SecureString type parameter only.")
    if pattern := call.get("AllowedPattern", last.allowed_pattern):
        await allowed_pattern.check(pattern, value)
    if (data_type := call.get("DataType", last.data_type)) != "text":
        raise invalid(f"The following data type is not supported: {data_type}. Only text is supported.")
    return ParameterVersion(
        version=last.version + 1,
        type=kind,
        modified_at=call.now(),
        description=call.get("Description", last.description),
        allowed_pattern=pattern,
        key_id=(key or last.key_id or DEFAULT_KEY) if kind == SECURE else "",
        data_type=data_type,
        tier=_tier(call.get("Tier", last.tier), value, last.tier),
    )


def _tier(tier: str, value: str, before: str) -> str:
    if tier == BY_SIZE:
        tier = ADVANCED if len(value) > CHARACTERS_MAX[STANDARD] else before
    if tier == STANDARD and before == ADVANCED:
        raise invalid(
            "This parameter uses the advanced-parameter tier. You can't downgrade a parameter from the"
            " advanced-parameter tier to the standard-parameter tier. If necessary, you can delete the"
            " advanced parameter and recreate it as a standard parameter. Be aware that standard parameters"
            " have a value limit of 4096 characters."
        )
    if len(value) <= CHARACTERS_MAX[tier]:
        return tier
    if tier == STANDARD:
        raise invalid(
            "Standard tier parameters support a maximum parameter value of 4096 characters. To create a"
            " larger parameter value, upgrade the parameter to use the advanced-parameter tier. For more"
            " information, see https://docs.aws.amazon.com/systems-manager/latest/userguide/parameter-store-advanced-parameters.html"
        )
    raise invalid(
        "The specified parameter value is too large. Advanced-tier parameters support a maximum parameter"
        " value of 8192 characters."
    )


@acts_on("Name")
async def delete_parameter(call: Call[Arns]) -> None:
    await _delete(call, call.get("Name"))


@acts_on("Names")
async def delete_parameters(call: Call[Arns]) -> Mapping[str, Any]:
    deleted, wrong = [], []
    for name in sorted(set(call.get("Names"))):
        try:
            await _delete(call, name)
            deleted.append(name)
        except ApiError:
            wrong.append(name)
    return {"DeletedParameters": deleted, "InvalidParameters": wrong}


async def _delete(call: Call[Arns], name: str) -> None:
    async def decide(there: bytes | None) -> Change:
        if there is None:
            raise not_found(name)
        return Change(None)

    await store.change(call.api.journal, keys.parameter(name), decide, f"{call.operation} {name}")


@acts_on("Name ParameterVersion Labels")
async def label_parameter_version(call: Call[Arns]) -> Mapping[str, Any]:
    """Give labels to a version, the latest one unless it is named; a label is at one version only."""
    labels = tuple(dict.fromkeys(call.get("Labels", [])))
    good = tuple(label for label in labels if _LABEL.fullmatch(label))
    number = call.get("ParameterVersion")

    def changed(parameter: StoredParameter, to: int) -> StoredParameter:
        versions = []
        for version in parameter.versions:
            left = tuple(label for label in version.labels if label not in good)
            mine = (*left, *good) if version.version == to else left
            if len(mine) > LABELS_MAX:
                raise ApiError(
                    "ParameterVersionLabelLimitExceeded",
                    "A parameter version can have maximum 10 labels.Move one or more labels to another"
                    " version and try again.",
                )
            versions.append(replace(version, labels=mine))
        return replace(parameter, versions=tuple(versions))

    to = (await _change(call, call.get("Name", ""), "" if number is None else str(number), changed)).version
    return {"InvalidLabels": [label for label in labels if label not in good], "ParameterVersion": to.version}


@acts_on("Name ParameterVersion Labels")
async def unlabel_parameter_version(call: Call[Arns]) -> Mapping[str, Any]:
    labels = tuple(dict.fromkeys(call.get("Labels", [])))

    def changed(parameter: StoredParameter, to: int) -> StoredParameter:
        versions = tuple(
            replace(version, labels=tuple(label for label in version.labels if label not in labels))
            if version.version == to
            else version
            for version in parameter.versions
        )
        return replace(parameter, versions=versions)

    there = (
        await _change(call, call.get("Name", ""), str(call.get("ParameterVersion")), changed)
    ).version.labels
    return {
        "RemovedLabels": [label for label in labels if label in there],
        "InvalidLabels": [label for label in labels if label not in there],
    }


async def _change(
    call: Call[Arns], name: str, selector: str, changed: Callable[[StoredParameter, int], StoredParameter]
) -> Found:
    """Replace a parameter by ``changed(parameter, selected version)``; return it as it was before."""
    asked, seen = Asked(read_name(name).name, selector), list[Found]()

    def decide(parameter: StoredParameter | None) -> StoredParameter:
        seen.append(found := select(asked, parameter))
        return changed(found.parameter, found.version.version)

    await PARAMETERS.update(call.api.journal, asked.name, decide, label=f"{call.operation} {asked.name}")
    return seen[-1]


@acts_on("ResourceType ResourceId Tags(Key Value) TagKeys", serves="AddTagsToResource RemoveTagsFromResource")
async def change_tags(call: Call[Arns]) -> None:
    await _change(call, (await _resource(call)).name, "", lambda it, _: tags.tagged(it, call.params))


@acts_on("ResourceType ResourceId")
async def list_tags_for_resource(call: Call[Arns]) -> Mapping[str, Any]:
    return {"TagList": tags.as_list((await _resource(call)).tags)}


async def _resource(call: Call[Arns]) -> StoredParameter:
    if call.get("ResourceType") != "Parameter":
        raise ApiError("InvalidResourceType", "Only the resource type Parameter is supported.")
    name = read_name(call.get("ResourceId", "")).name
    parameter = await PARAMETERS.get(call.api.journal, name)
    if parameter is None:
        raise ApiError("InvalidResourceId", f"Parameter {name} not found.")
    return parameter
