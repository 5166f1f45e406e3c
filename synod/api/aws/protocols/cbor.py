"""Smithy's RPC v2: ``POST /service/SERVICE/operation/OPERATION``, parameters and response as CBOR. PURE.

``cbor2`` is imported by the first such request: most processes never see one.
"""

from collections import defaultdict
from collections.abc import Mapping
from hashlib import sha256
from typing import Any, NoReturn

lazy from cbor2 import CBORDecodeError, CBORTag, dumps, loads, undefined

from journal.http.messages import Reply, Request
from synod.api.aws.errors import ApiError, malformed
from synod.api.aws.model import Model, Operation
from synod.api.aws.protocols.base import Protocol
from synod.api.aws.protocols.query import in_query_mode
from synod.api.aws.shapes import DEPTH_MAX

HEADER, NAME = "smithy-protocol", "rpc-v2-cbor"
CONTENT_TYPE = "application/cbor"
TIME_TAG = 1


class Cbor(Protocol):
    def parameters(self, operation: Operation, request: Request, form: Mapping[str, str]) -> Any:
        return load(request.body)

    def answer(self, model: Model, operation: Operation, value: Mapping[str, Any], request_id: str) -> Reply:
        body = b"" if operation.output is None else dumps(_typed(operation.output, value))
        return Reply(body, 200, CONTENT_TYPE, {HEADER: NAME})

    def failure(self, model: Model | None, error: ApiError, request_id: str) -> Reply:
        name, headers = in_query_mode(model, error)
        shape_id = f"com.amazonaws.{model.name}#{name}" if model else name
        body = {"__type": shape_id, "message": _encodable(error.message), **error.fields}
        return Reply(dumps(body), error.status, CONTENT_TYPE, {HEADER: NAME, **headers})


def load(body: bytes) -> dict[str, Any]:
    """Return the map of a body; an empty body is an empty map. Raises ``ApiError``."""
    if not body:
        return {}
    # The library would compile patterns and follow references, for tags that the protocol does not have.
    tags: Any = defaultdict(lambda: _refuse_tag, {TIME_TAG: _time})
    # The library ignores what follows a value. So a mark must follow the body that no body can contain.
    end = sha256(body).digest()
    try:
        listed = b"\x82" + body + bytes([0x58, len(end)]) + end
        value, behind = loads(
            listed, semantic_decoders=tags, max_depth=DEPTH_MAX + 2, allow_duplicate_keys=False
        )
    except CBORDecodeError as error:
        raise malformed(f"The body is not valid CBOR: {str(error.__cause__ or error)[:200]}") from None
    if behind != end or not isinstance(value, dict):
        raise malformed("The body is not one CBOR map.")
    parameters: dict[str, Any] = _plain(value)
    return parameters


def _time(value: object, _immutable: bool) -> object:
    if type(value) not in (int, float):
        raise ValueError("a time is not a number of seconds")
    return value


def _refuse_tag(_value: object, _immutable: bool) -> NoReturn:
    raise ValueError("it has a tag other than 1, a time")


def _plain(value: Any) -> Any:
    """Return what a handler gets for a decoded value. Raises ``ApiError``."""
    if value is None or isinstance(value, (str, int, float, bytes)):
        return value
    if isinstance(value, list):
        return [_plain(item) for item in value]
    if isinstance(value, dict):
        if not all(isinstance(key, str) for key in value):
            raise malformed("The body has a map whose keys are not all strings.")
        return {key: _plain(item) for key, item in value.items()}
    if value is undefined:
        return None
    raise malformed("The body has a simple value other than true, false, null and undefined.")


def _typed(shape: Any, value: Any) -> Any:
    """Return a handler's value with the types that CBOR tells apart."""
    match shape.type_name:
        case "structure" if not shape.metadata.get("document"):
            return {key: _typed(shape.members[key], item) for key, item in value.items()}
        case "list":
            return [_typed(shape.member, item) for item in value]
        case "map":
            return {key: _typed(shape.value, item) for key, item in value.items()}
        case "timestamp":
            return CBORTag(TIME_TAG, round(float(value), 3))
        case "double" | "float":
            return float(value)
        case "string":
            return _encodable(value)
    return value


def _encodable(text: str) -> str:
    return text.encode("utf-8", "replace").decode()
