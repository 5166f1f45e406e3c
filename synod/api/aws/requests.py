"""Identifies a request's service and operation, before its parameters are parsed. PURE.

One address serves all. What tells a request apart is, in this order: ``smithy-protocol`` and the path
(CBOR); ``X-Amz-Target`` (json); ``Action`` and ``Version`` (query, ec2); the service that it is signed for
(SigV4's credential scope), with its method and path (rest-json, rest-xml). The scope also decides where
services share a version.
"""

import re
import zlib
from collections.abc import Collection, Mapping
from dataclasses import field, replace
from functools import lru_cache
from urllib.parse import parse_qsl

from journal.http.messages import Request
from journal.util.lazy import dataclass
from synod.api.aws.errors import UNKNOWN, ApiError, malformed, shortened, translate, unknown_operation
from synod.api.aws.foreign import is_from_sdk, not_supported, rest_call
from synod.api.aws.model import Model, Operation
from synod.api.aws.protocols import CBOR, EC2, JSON, QUERY, REST_JSON, REST_XML, Protocol, cbor
from synod.api.aws.protocols.rest import find
from synod.api.aws.signature import ALGORITHM
from synod.api.aws.sqs import with_queue

FORM = "application/x-www-form-urlencoded"
PARAMETERS_MAX = 10_000
SIGNATURE = "X-Amz-"
"""What the parameters of a presigned request begin with, that are none of the operation's."""

_CREDENTIAL = re.compile(
    r"(?P<key>[^/, ]{1,128})/(?P<date>\d{8})/(?P<region>[a-z0-9-]{1,32})/"
    r"(?P<service>[A-Za-z0-9._-]{1,64})/aws4_request"
)
_RPC_PATH = re.compile(r".*/service/(?:[^/]*\.)?([^/.]+)/operation/([^/]+)")
_SIGNED = re.compile(r"[ ,]Credential=([^, ]{1,300})")


@dataclass(frozen=True, slots=True)
class Credential:
    """Who says to have signed a request, and for where. Nothing of it has been verified."""

    access_key: str
    date: str
    region: str
    service: str


@dataclass(frozen=True, slots=True)
class Asked:
    """What a request asks for; ``problem``: why that cannot be had."""

    protocol: Protocol
    model: Model | None = None
    operation: Operation | None = None
    form: Mapping[str, str] = field(default_factory=dict)
    """The parameters of a query request."""
    problem: ApiError | None = None
    is_unsupported: bool = False
    """Whether ``problem`` is that the service or the operation is not served, to anybody."""


def credential(request: Request) -> Credential | None:
    """Return the credential of a request; None if there is none that can be read."""
    authorization = request.headers.get("authorization", "")
    signed = _SIGNED.search(authorization) if authorization.startswith(ALGORITHM) else None
    text = signed[1] if signed else ""
    if not text and "X-Amz-Credential" in request.query_string:
        text = request.query.get("X-Amz-Credential", "")
    return _credential(text)


@lru_cache(maxsize=256)
def _credential(text: str) -> Credential | None:
    found = _CREDENTIAL.fullmatch(text)
    return Credential(found["key"], found["date"], found["region"], found["service"]) if found else None


def is_call(request: Request) -> bool:
    """Say whether a request is one to a service, and no look at a page of the process."""
    if request.method not in ("GET", "HEAD"):
        return True
    return "authorization" in request.headers or "Action=" in request.query_string or is_from_sdk(request)


def read(request: Request, models: Collection[Model], signed: Credential | None) -> Asked:
    """Return what a request asks for. It raises nothing: what is wrong is in ``problem``."""
    scope = signed.service if signed else ""
    if cbor.HEADER in request.headers:
        return _by_rpc_path(request, models, scope)
    target = request.headers.get("x-amz-target")
    if target is not None:
        return _by_target(target, models, scope)
    is_form = request.headers.get("content-type", "").partition(";")[0].strip().lower() == FORM
    if is_form or "Action=" in request.query_string:
        asked = _by_action(request, [each.former or each for each in models], scope)
        # A REST service may take a form too, or a parameter whose name ends in Action.
        is_ours = any(each.signing_name == scope for each in models) if scope else not is_from_sdk(request)
        if asked.model or asked.is_unsupported or is_ours or request.path == "/":
            return asked
    if scope or is_from_sdk(request):
        return _by_path(request, models, scope)
    why = "The request names no operation: expected X-Amz-Target, Action and Version, or a signature."
    return Asked(JSON, problem=unknown_operation(why))


def inflated(request: Request, bytes_max: int) -> Request:
    """Return a request without the gzip encoding of its body, if it has one. Raises ``ApiError``.

    A signature is of the body as it was sent.
    """
    if request.headers.get("content-encoding", "").strip().lower() != "gzip":
        return request
    stream = zlib.decompressobj(zlib.MAX_WBITS | 16)
    with translate(zlib.error, malformed, "The body is not valid gzip: {}"):
        body = stream.decompress(request.body, bytes_max + 1)
    if len(body) > bytes_max:
        why = f"The body is larger than {bytes_max} bytes after decompression."
        raise ApiError("RequestEntityTooLarge", why, status=413)
    if not stream.eof or stream.unused_data:
        raise malformed("The body is not valid gzip: expected one complete stream.")
    return replace(request, body=body)


def _by_rpc_path(request: Request, models: Collection[Model], scope: str) -> Asked:
    if (named := request.headers[cbor.HEADER]) != cbor.NAME:
        why = f"The header {cbor.HEADER}: expected {cbor.NAME}, got {shortened(named)!r}."
        return Asked(CBOR, problem=malformed(why))
    path = _RPC_PATH.fullmatch(request.path) if request.method == "POST" else None
    if path is None:
        why = "The request names no operation: expected POST /service/SERVICE/operation/OPERATION."
        return Asked(CBOR, problem=unknown_operation(why))
    speaking = (each for each in models if "smithy-rpc-v2-cbor" in each.protocols)
    model = next((each for each in speaking if each.target_prefix == path[1]), None)
    if model is None:
        is_served = any(each.target_prefix == path[1] for each in models)
        return _unsupported(
            CBOR, not_supported(scope or path[1], f"{path[2]} in CBOR" if is_served else path[2])
        )
    return _found(CBOR, model, path[2])


def _by_target(target: str, models: Collection[Model], scope: str) -> Asked:
    prefix, _, name = target.rpartition(".")
    model = next((each for each in models if prefix and each.target_prefix == prefix), None)
    if model is None:
        return _unsupported(JSON, not_supported(scope or prefix, name))
    return _found(JSON, model, name)


def _by_action(request: Request, models: Collection[Model], scope: str) -> Asked:
    protocol = EC2 if scope == "ec2" else QUERY
    try:
        text = "&".join(filter(None, (request.query_string, request.body.decode("ascii"))))
        pairs = parse_qsl(text, keep_blank_values=True, max_num_fields=PARAMETERS_MAX, errors="strict")
    except ValueError as error:
        return Asked(protocol, problem=malformed(f"The parameters cannot be read: {str(error)[:200]}"))
    own = [pair for pair in pairs if not pair[0].startswith(SIGNATURE)]
    form = dict(own)
    if len(form) < len(own):
        return Asked(protocol, problem=malformed("A parameter is given twice."))
    action, version = form.pop("Action", ""), form.pop("Version", "")
    if not action:
        return Asked(protocol, problem=ApiError("MissingAction", "The parameter Action is missing."))
    fitting = [
        each
        for each in models
        if each.protocols & {"query", "ec2"}
        and (not scope or each.signing_name == scope)
        and (not version or each.version == version)
    ]
    if not fitting:
        return _unsupported(
            protocol, not_supported(scope, f"{action} of version {version}" if version else action)
        )
    model = next((each for each in fitting if action in each.operations), fitting[0])
    found = _found(EC2 if "ec2" in model.protocols else QUERY, model, action)
    if model.name == "sqs" and found.operation is not None:
        form = with_queue(form, request.path, found.operation.input)
    return replace(found, form=form)


def _by_path(request: Request, models: Collection[Model], scope: str) -> Asked:
    named = [each for each in models if each.signing_name == scope]
    if not named:
        # S3's clients take 400 for HEAD as a wrong region, and ask again.
        return _unsupported(*rest_call(request, scope), status=405 if request.method == "HEAD" else 400)
    model = next((each for each in named if each.protocols & {"rest-json", "rest-xml"}), None)
    if model is None:
        if request.path != "/" and is_from_sdk(request):  # a REST service that signs with the same name
            return _unsupported(REST_JSON, not_supported(scope, f"{request.method} {request.path}"))
        why = "The request names no operation: X-Amz-Target, or Action and Version, is missing."
        return Asked(JSON if named[0].target_prefix else QUERY, named[0], problem=unknown_operation(why))
    protocol = REST_XML if "rest-xml" in model.protocols else REST_JSON
    operation = find(model, request)
    if operation is None:
        return _unsupported(protocol, not_supported(scope, f"{request.method} {request.path}"), model)
    return Asked(protocol, model, operation)


def _found(protocol: Protocol, model: Model, name: str) -> Asked:
    operation = model.operations.get(name)
    if operation is None:  # the client's model may be newer than ours
        why = f"{not_supported(model.signing_name, name)} The model has no operation {shortened(name)!r}."
        return _unsupported(protocol, why, model)
    return Asked(protocol, model, operation)


def _unsupported(protocol: Protocol, why: str, model: Model | None = None, status: int = 400) -> Asked:
    return Asked(protocol, model, problem=ApiError(UNKNOWN, why, status=status), is_unsupported=True)
