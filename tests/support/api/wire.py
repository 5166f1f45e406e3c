"""Requests as botocore writes them, and as the API reads them."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlsplit

from botocore.awsrequest import HeadersDict, create_request_object, prepare_request_dict
from botocore.model import ServiceModel
from botocore.parsers import create_parser
from botocore.serialize import create_serializer

from journal.http import Reply, Request
from synod.api.aws.model import Operation


def sent(theirs: ServiceModel, name: str, params: Mapping[str, Any], protocol: str = "") -> Request:
    """Return the request that a client sends."""
    operation = theirs.operation_model(name)
    protocol = protocol or theirs.resolved_protocol
    shape = operation.input_shape
    given = _theirs(shape, params) if shape is not None else {}
    made = create_serializer(protocol, include_validation=False).serialize_to_request(given, operation)
    prepare_request_dict(made, endpoint_url="http://127.0.0.1:1")
    prepared = create_request_object(made).prepare()
    url = urlsplit(prepared.url)
    headers = {
        key.lower(): value.decode("latin-1") if isinstance(value, bytes) else str(value)
        for key, value in prepared.headers.items()
    }
    body = prepared.body or b""
    body = body.encode() if isinstance(body, str) else bytes(body)
    return Request(prepared.method, url.path, url.query, headers, body)


def received(theirs: ServiceModel, operation: Operation, reply: Reply, protocol: str = "") -> dict[str, Any]:
    """Return what a client makes of a reply."""
    headers = HeadersDict({"content-type": reply.content_type, **reply.headers})
    shape = theirs.operation_model(operation.name).output_shape
    response = {"status_code": reply.status, "headers": headers, "body": reply.body, "context": {}}
    return dict(create_parser(protocol or theirs.resolved_protocol).parse(response, shape))


def _theirs(shape: Any, value: Any) -> Any:
    """Return a value as people give it to boto3."""
    if shape.metadata.get("document"):
        return value
    match shape.type_name:
        case "structure":
            return {key: _theirs(shape.members[key], item) for key, item in value.items()}
        case "list":
            return [_theirs(shape.member, item) for item in value]
        case "map":
            return {key: _theirs(shape.value, item) for key, item in value.items()}
        case "timestamp":
            return datetime.fromtimestamp(value, UTC)
    return value
