"""AWS's query protocol and its EC2 variant: form-encoded parameters, XML responses. PURE.

What is nested is named by its way there: ``Tags.member.2.Key=env``.
"""

from collections.abc import Mapping
from typing import Any, ClassVar

from journal.http.messages import Reply, Request
from synod.api.aws import errors
from synod.api.aws.errors import ApiError, malformed
from synod.api.aws.model import Model, Operation
from synod.api.aws.protocols import scalars, xml
from synod.api.aws.protocols.base import Protocol

DEPTH_MAX = 40
INDEX_DIGITS_MAX = 9


class _Node:
    """What a form says below one name."""

    __slots__ = ("below", "text")

    def __init__(self) -> None:
        self.text: str | None = None
        self.below: dict[str, _Node] = {}


class Query(Protocol):
    names: ClassVar = {
        errors.DENIED: "AccessDenied",
        errors.EXPIRED: "ExpiredToken",
        errors.INCOMPLETE: "IncompleteSignature",
        errors.INVALID: "ValidationError",
        errors.MALFORMED: "MalformedQueryString",
        errors.SIGNATURE: "SignatureDoesNotMatch",
        errors.THROTTLED: "Throttling",
        errors.UNKNOWN: "InvalidAction",
        errors.UNKNOWN_KEY: "InvalidClientTokenId",
        errors.UNSIGNED: "MissingAuthenticationToken",
    }

    def parameters(self, operation: Operation, request: Request, form: Mapping[str, str]) -> Any:
        root = _Node()
        for name, text in form.items():
            parts = name.split(".", DEPTH_MAX + 1)
            if len(parts) > DEPTH_MAX:
                raise malformed("A parameter's name has too many parts.")
            node = root
            for part in parts:
                node = node.below.setdefault(part, _Node())
            node.text = text
        if operation.input is None:
            return dict.fromkeys(root.below, "")
        return self._structure(operation.input, root)

    def _read(self, shape: Any, node: _Node) -> Any:
        match shape.type_name:
            case "structure" if node.below or not node.text:
                return self._structure(shape, node)
            case "list" if node.below or not node.text:
                return self._list(shape, node)
            case "map" if node.below or not node.text:
                return self._map(shape, node)
        if node.below:
            return dict.fromkeys(node.below, "")  # which no scalar is
        return scalars.read(shape, node.text or "")

    def _structure(self, shape: Any, node: _Node) -> dict[str, Any]:
        known = {self._member_name(member, name): (name, member) for name, member in shape.members.items()}
        found = {}
        for key, below in node.below.items():
            # A flattened list is named after its items, but after itself where it is empty.
            name, member = known.get(
                key, (key, None if below.below or below.text else shape.members.get(key))
            )
            found[name] = "" if member is None else self._read(member, below)
        return found

    def _list(self, shape: Any, node: _Node) -> list[Any]:
        if not shape.serialization.get("flattened"):
            node = _only(node, xml.name_of(shape.member, "member"))
        return [self._read(shape.member, item) for item in _in_order(node)]

    def _map(self, shape: Any, node: _Node) -> dict[str, Any]:
        if not shape.serialization.get("flattened"):
            node = _only(node, "entry")
        key_name, value_name = xml.name_of(shape.key, "key"), xml.name_of(shape.value, "value")
        found = {}
        for entry in _in_order(node):
            if set(entry.below) != {key_name, value_name}:
                raise malformed(f"A map entry must have {key_name} and {value_name}.")
            found[entry.below[key_name].text or ""] = self._read(shape.value, entry.below[value_name])
        return found

    def _member_name(self, shape: Any, name: str) -> str:
        return xml.member_name(shape, name)

    def answer(self, model: Model, operation: Operation, value: Mapping[str, Any], request_id: str) -> Reply:
        result = ""
        if operation.output is not None:
            result = xml.members(operation.output, value)[0]
            wrapper = operation.output.serialization.get("resultWrapper")
            result = xml.element(wrapper, result) if wrapper else result
        told = xml.element("ResponseMetadata", xml.element("RequestId", request_id))
        root = xml.element(f"{operation.name}Response", result + told, xml.namespace(model.namespace))
        return Reply(xml.document(root), 200, xml.CONTENT_TYPE)

    def failure(self, model: Model | None, error: ApiError, request_id: str) -> Reply:
        return xml_failure(model, error.named(model.former_codes) if model else error, request_id)


def xml_failure(model: Model | None, error: ApiError, request_id: str) -> Reply:
    """Return an error as the protocols query and rest-xml have it."""
    inside = xml.failure(error, model.errors.get(error.code) if model else None)
    inside += xml.element("RequestId", request_id)
    root = xml.element("ErrorResponse", inside, xml.namespace(model.namespace if model else ""))
    return Reply(xml.document(root), error.status, xml.CONTENT_TYPE)


def in_query_mode(model: Model | None, error: ApiError) -> tuple[str, dict[str, str]]:
    """Return an error's type in JSON and CBOR, and the header that has its code in the query protocol.

    Clients of a service that began with that protocol go on showing those codes.
    """
    if model is None or "query" not in model.protocols:
        return error.code, {}
    shape, fault = model.errors.get(error.code), "Receiver" if error.status >= 500 else "Sender"
    code = Query.names.get(error.code, error.code)
    return shape.name if shape else error.code, {"x-amzn-query-error": f"{code};{fault}"}


class Ec2(Query):
    """As query, but lists have no ``member`` in between, names a capital, and answers no wrapper."""

    names: ClassVar = {
        **Query.names,
        errors.INVALID: "InvalidParameterValue",
        errors.THROTTLED: "RequestLimitExceeded",
    }

    def _list(self, shape: Any, node: _Node) -> list[Any]:
        return [self._read(shape.member, item) for item in _in_order(node)]

    def _member_name(self, shape: Any, name: str) -> str:
        given = shape.serialization
        if "queryName" in given:
            return str(given["queryName"])
        return given["name"][0].upper() + given["name"][1:] if "name" in given else name

    def answer(self, model: Model, operation: Operation, value: Mapping[str, Any], request_id: str) -> Reply:
        inside = xml.element("requestId", request_id)
        if operation.output is not None:
            inside += xml.members(operation.output, value)[0]
        root = xml.element(f"{operation.name}Response", inside, xml.namespace(model.namespace))
        return Reply(xml.document(root), 200, xml.CONTENT_TYPE)

    def failure(self, model: Model | None, error: ApiError, request_id: str) -> Reply:
        told = xml.element("Errors", xml.failure(error, None)) + xml.element("RequestID", request_id)
        return Reply(xml.document(xml.element("Response", told)), error.status, xml.CONTENT_TYPE)


def _only(node: _Node, name: str) -> _Node:
    """Return the one thing that may be below a node. Raises ``ApiError``."""
    if set(node.below) - {name}:
        raise malformed(f"Expected {name}.1, {name}.2 and so on, got {min(node.below)[:60]!r}.")
    return node.below.get(name) or _Node()


def _in_order(node: _Node) -> list[_Node]:
    """Return the items of a list. Raises ``ApiError``."""
    for key in node.below:
        if not (key.isascii() and key.isdigit() and len(key) <= INDEX_DIGITS_MAX):
            raise malformed(f"Expected the list indexes 1, 2 and so on, got {key[:60]!r}.")
    return [node.below[key] for key in sorted(node.below, key=int)]
