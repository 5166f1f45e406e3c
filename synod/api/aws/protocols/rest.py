"""The protocols rest-json and rest-xml: an operation is a method and a path. PURE.

Parameters are in the path, the query, headers and the body; answers in the status, headers and the body. The
shapes' ``location`` says which is where, and their ``payload`` which member is the whole body.
"""

import base64
import binascii
import json
import re
from abc import abstractmethod
from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote

from journal.http.messages import Reply, Request
from synod.api.aws.errors import ApiError, malformed
from synod.api.aws.model import Model, Operation
from synod.api.aws.protocols import scalars, xml
from synod.api.aws.protocols.base import Protocol
from synod.api.aws.protocols.json import dump, load, plain, values
from synod.api.aws.protocols.query import xml_failure

# -- which operation --------------------------------------------------------------------


class Route(NamedTuple):
    """Where an operation is."""

    operation: Operation
    pattern: re.Pattern[str]
    labels: tuple[str, ...]
    query: Mapping[str, str]
    """What the query must have beside the parameters."""


_LABEL = re.compile(r"\{([^}]+)\}")


@cache
def route(operation: Operation) -> Route:
    path, _, query = operation.uri.partition("?")
    pattern, labels = "", []
    for number, part in enumerate(_LABEL.split(path)):
        if number % 2 == 0:
            pattern += re.escape(part)
        else:
            labels.append(part.rstrip("+"))
            pattern += "(.+)" if part.endswith("+") else "([^/]+)"
    fixed = dict(parse_qsl(query, keep_blank_values=True))
    return Route(operation, re.compile(pattern.removesuffix("/") + "/?"), tuple(labels), fixed)


@cache
def _routes(model: Model) -> Mapping[str, tuple[Route, ...]]:
    """Return a service's routes by method, those that say most first."""
    found: dict[str, list[Route]] = {}
    for operation in model.operations.values():
        found.setdefault(operation.method, []).append(route(operation))
    return {
        method: tuple(
            sorted(
                routes,
                key=lambda one: (len(one.query), len(_LABEL.sub("", one.operation.uri)), -len(one.labels)),
                reverse=True,
            )
        )
        for method, routes in found.items()
    }


def find(model: Model, request: Request) -> Operation | None:
    """Return the operation at a request's method and path; None if there is none."""
    query = request.query
    for one in _routes(model).get(request.method, ()):
        if one.pattern.fullmatch(request.path) and one.query.items() <= query.items():
            return one.operation
    return None


# -- parameters and answers -------------------------------------------------------------


class Rest(Protocol):
    """What both kinds share; they differ in their bodies."""

    content_type: str

    @abstractmethod
    def _read_body(self, shape: Any, body: bytes) -> Any:
        """Return what a body says of a shape. Raises ``ApiError``."""

    @abstractmethod
    def _write_body(self, shape: Any, value: Any, name: str) -> bytes:
        """Return the body of a value; ``name``: of its XML element, where the shape names none."""

    def parameters(self, operation: Operation, request: Request, form: Mapping[str, str]) -> Any:
        shape = operation.input
        if shape is None:
            return {}
        payload = shape.serialization.get("payload")
        if payload is None:
            has_body = any("location" not in member.serialization for member in shape.members.values())
            found = self._read_body(shape, request.body) if has_body and request.body.strip() else {}
        elif shape.members[payload].type_name in ("blob", "string"):
            found = {payload: _raw(shape.members[payload], request.body)} if request.body else {}
        else:
            found = {payload: self._read_body(shape.members[payload], request.body)} if request.body else {}
        found.update(_outside(operation, shape, request))
        return found

    def answer(self, model: Model, operation: Operation, value: Mapping[str, Any], request_id: str) -> Reply:
        shape = operation.output
        if shape is None:
            return Reply(b"", operation.status, self.content_type)
        status, headers = _heads(shape, value)
        payload = shape.serialization.get("payload")
        content_type = self.content_type
        if payload is None:
            inside = {
                key: item for key, item in value.items() if "location" not in shape.members[key].serialization
            }
            body = self._write_body(shape, inside, f"{operation.name}Response")
        elif value.get(payload) is None:
            body = b""
        elif shape.members[payload].type_name in ("blob", "string"):
            body = value[payload] if isinstance(value[payload], bytes) else value[payload].encode()
            content_type = headers.pop("content-type", "application/octet-stream")
        else:
            body = self._write_body(shape.members[payload], value[payload], payload)
        status = status or operation.status
        return Reply(b"" if status in (204, 304) else body, status, content_type, headers)


def _raw(shape: Any, body: bytes) -> bytes | str:
    return body if shape.type_name == "blob" else body.decode("utf-8", "surrogateescape")


def _outside(operation: Operation, shape: Any, request: Request) -> dict[str, Any]:
    """Return the parameters that are in the path, the query and headers."""
    where = route(operation)
    matched = where.pattern.fullmatch(request.path)
    assert matched is not None, "the operation was found by its path"
    labels = dict(zip(where.labels, matched.groups(), strict=True))
    query: dict[str, list[str]] = {}
    for name, text in parse_qsl(request.query_string, keep_blank_values=True, errors="surrogateescape"):
        if name not in where.query and not name.startswith("X-Amz-"):
            query.setdefault(name, []).append(text)
    found: dict[str, Any] = {}
    rest = ""
    for name, member in shape.members.items():
        key = xml.name_of(member, name)
        match member.serialization.get("location"):
            case "uri":
                found[name] = scalars.read(member, unquote(labels[key], errors="surrogateescape"))
            case "querystring" if member.type_name == "map":
                rest = name
            case "querystring" if key in query:
                texts = query.pop(key)
                if member.type_name == "list":
                    found[name] = [scalars.read(member.member, text) for text in texts]
                elif len(texts) == 1:
                    found[name] = scalars.read(member, texts[0])
                else:
                    raise malformed(f"The parameter {key} is given {len(texts)} times.")
            case "header" if key.lower() in request.headers:
                found[name] = _from_header(member, request.headers[key.lower()])
            case "headers":
                prefix = key.lower()
                found[name] = {
                    header[len(prefix) :]: text
                    for header, text in request.headers.items()
                    if header.startswith(prefix)
                }
    if rest:
        is_list = shape.members[rest].value.type_name == "list"
        found[rest] = {key: texts if is_list else texts[0] for key, texts in query.items()}
    return found


def _from_header(shape: Any, text: str) -> object:
    if shape.serialization.get("jsonvalue"):
        try:
            return json.dumps(json.loads(base64.b64decode(text, validate=True)))
        except binascii.Error, ValueError, RecursionError:
            raise malformed(f"The header {xml.name_of(shape, '')} is not JSON in base64.") from None
    if shape.type_name == "list":
        return [scalars.read(shape.member, item.strip(), scalars.RFC) for item in text.split(",")]
    return scalars.read(shape, text, scalars.RFC)


def _heads(shape: Any, value: Mapping[str, Any]) -> tuple[int, dict[str, str]]:
    """Return the status that an answer sets, 0 if none, and its headers."""
    status, headers = 0, {}
    for key, item in value.items():
        member = shape.members[key]
        name = xml.name_of(member, key)
        match member.serialization.get("location"):
            case "statusCode":
                status = item
            case "headers":
                headers.update({f"{name}{each}".lower(): _line(text) for each, text in item.items()})
            case "header" if member.serialization.get("jsonvalue"):
                headers[name.lower()] = base64.b64encode(item.encode()).decode()
            case "header" if member.type_name == "list":
                headers[name.lower()] = ",".join(
                    _line(scalars.write(member.member, each, scalars.RFC)) for each in item
                )
            case "header":
                headers[name.lower()] = _line(scalars.write(member, item, scalars.RFC))
    return status, headers


def _line(text: str) -> str:
    """Return text that a header can hold."""
    return re.sub(r"[^\x20-\x7e]", "?", text).strip()


class RestJson(Rest):
    content_type = "application/json"

    def _read_body(self, shape: Any, body: bytes) -> Any:
        return values(shape, load(body))

    def _write_body(self, shape: Any, value: Any, name: str) -> bytes:
        return dump(plain(shape, value))

    def failure(self, model: Model | None, error: ApiError, request_id: str) -> Reply:
        body = {"message": error.message, **error.fields}
        return Reply(dump(body), error.status, self.content_type, {"x-amzn-errortype": error.code})


class RestXml(Rest):
    content_type = xml.CONTENT_TYPE

    def _read_body(self, shape: Any, body: bytes) -> Any:
        return xml.read(shape, xml.parse(body))

    def _write_body(self, shape: Any, value: Any, name: str) -> bytes:
        return xml.document(xml.write(shape, value, xml.name_of(shape, name)))

    def failure(self, model: Model | None, error: ApiError, request_id: str) -> Reply:
        return xml_failure(model, error, request_id)


class S3Xml(RestXml):
    """S3's errors have nothing around ``Error``."""

    def failure(self, model: Model | None, error: ApiError, request_id: str) -> Reply:
        headers = {
            "x-amz-request-id": request_id,
            "x-amzn-errortype": error.code,
            "x-amz-error-message": _line(error.message),  # the response to HEAD has no body
        }
        return Reply(xml.document(xml.failure(error, None)), error.status, self.content_type, headers)
