"""AWS's JSON protocol: ``POST /``, the operation in ``X-Amz-Target``, request and response in JSON. PURE."""

import base64
import json
from collections.abc import Mapping
from functools import cache
from typing import Any

from journal.http.messages import Reply, Request
from journal.util.text import decode_text
from synod.api.aws.errors import ApiError, malformed
from synod.api.aws.model import Model, Operation
from synod.api.aws.protocols import scalars
from synod.api.aws.protocols.base import Protocol
from synod.api.aws.protocols.query import in_query_mode
from synod.api.aws.protocols.xml import name_of


class Json(Protocol):
    def parameters(self, operation: Operation, request: Request, form: Mapping[str, str]) -> Any:
        return values(operation.input, load(request.body))

    def answer(self, model: Model, operation: Operation, value: Mapping[str, Any], request_id: str) -> Reply:
        body = b"{}" if operation.output is None else dump(plain(operation.output, value))
        return Reply(body, operation.status, _content_type(model))

    def failure(self, model: Model | None, error: ApiError, request_id: str) -> Reply:
        name, headers = (error.code, {}) if model and model.former else in_query_mode(model, error)
        body = {**error.body(), "__type": name}
        status = 400 if error.status == 403 else error.status  # only XML and rest know who is forbidden
        headers["x-amzn-errortype"] = name
        if model is not None and error.code in model.former_codes:
            headers["x-amzn-query-error"] = f"{model.former_codes[error.code]};Sender"
        return Reply(dump(body), status, _content_type(model), headers)


def _content_type(model: Model | None) -> str:
    return f"application/x-amz-json-{model.json_version if model else '1.1'}"


def load(body: bytes) -> dict[str, Any]:
    """Return the JSON object of a body; an empty body is an empty object. Raises ``ApiError``."""
    if not body.strip():
        return {}
    try:
        value = json.loads(decode_text(body), parse_constant=_refuse_constant)
    except (ValueError, RecursionError) as error:
        why = "it is nested too deeply" if isinstance(error, RecursionError) else str(error)[:200]
        raise malformed(f"The body is not valid JSON: {why}") from None
    if not isinstance(value, dict):
        raise malformed("The body is not a JSON object.")
    return value


def _refuse_constant(name: str) -> float:
    raise ValueError(f"{name} is not JSON")


def dump(value: object) -> bytes:
    """Return the body of an answer."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode(
        "utf-8", "replace"
    )


# -- what JSON has no form for ----------------------------------------------------------


@cache
def is_plain(shape: Any) -> bool:
    """Say whether the values of a shape are the same in JSON and here: no blobs, no times but seconds, no
    members of another name. Most services' are, and need no second look."""
    seen, ahead = set(), [shape]
    while ahead:
        one = ahead.pop()
        if one is None or one.name in seen:
            continue
        if one.type_name == "blob" or not _is_in_seconds(one):
            return False
        match one.type_name:
            case "structure":
                if one.metadata.get("document"):
                    continue
                if any(name_of(member, name) != name for name, member in one.members.items()):
                    return False
                if any(not _is_in_seconds(member) for member in one.members.values()):
                    return False
                ahead += one.members.values()
            case "list":
                ahead.append(one.member)
            case "map":
                ahead += (one.key, one.value)
        seen.add(one.name)
    return True


def _is_in_seconds(shape: Any) -> bool:
    return shape.type_name != "timestamp" or _form(shape).lower() == scalars.UNIX.lower()


def _form(shape: Any) -> str:
    return str(shape.serialization.get("timestampFormat", scalars.UNIX))


def values(shape: Any, said: Any) -> Any:
    """Return what a handler gets for a JSON value."""
    if shape is None or said is None or is_plain(shape):
        return said
    match shape.type_name:
        case "structure" if isinstance(said, dict):
            members = {name_of(member, name): (name, member) for name, member in shape.members.items()}
            found = {}
            for key, item in said.items():
                name, member = members.get(key, (key, None))
                found[name] = values(member, item)
            return found
        case "list" if isinstance(said, list):
            return [values(shape.member, item) for item in said]
        case "map" if isinstance(said, dict):
            return {key: values(shape.value, item) for key, item in said.items()}
        case "blob" if isinstance(said, str):
            return scalars.blob(said)
        case "timestamp" if isinstance(said, str):
            return scalars.read(shape, said)
    return said


def plain(shape: Any, value: Any) -> Any:
    """Return a handler's value as JSON has it."""
    if is_plain(shape):
        return value
    match shape.type_name:
        case "structure" if not shape.metadata.get("document"):
            members = shape.members
            return {name_of(members[key], key): plain(members[key], item) for key, item in value.items()}
        case "list":
            return [plain(shape.member, item) for item in value]
        case "map":
            return {key: plain(shape.value, item) for key, item in value.items()}
        case "blob":
            return base64.b64encode(value).decode()
        case "timestamp":
            return scalars.time(value, _form(shape))
    return value
