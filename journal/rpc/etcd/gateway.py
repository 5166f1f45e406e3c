"""etcd's JSON gateway: the same methods, as POST requests over HTTP/1.1.

HTTP is served on trio and the handlers run on asyncio, in one thread (``journal.rpc.bridge``).
"""

import asyncio
import json
import re
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from math import inf
from typing import Any, Final

import grpc.aio
import trio
from google.protobuf import json_format
from google.protobuf.message import Message

from journal.http import Reply, Request, json_reply, text
from journal.rpc import bridge, methods
from journal.rpc.call import CallFailed
from journal.rpc.errors import Status
from journal.rpc.etcd.api import METHODS, Api, refusal
from journal.rpc.etcd.checks import REQUEST_BYTES_MAX
from journal.rpc.etcd.errors import Error, invalid
from journal.rpc.etcd.members import CLUSTER_VERSION, VERSION
from journal.rpc.etcd.wire import LongRange
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.server.dialect import DISCONNECTED
from journal.rpc.server.edge import Edge
from journal.security.policy import Caller

BODY_BYTES_MAX: Final = REQUEST_BYTES_MAX * 4 // 3 + 256 * 1024
"""Limit on an HTTP body: the largest etcd request in base64, plus an allowance for field names."""
STREAM_REQUESTS_MAX: Final = 1_024
FIRST_RESPONSE_S: Final = 20.0
"""Timeout for a stream's first response."""
INLINE_BYTES_MAX: Final = 16 * 1024
"""Messages above this size are converted to or from JSON in a thread, so as not to stall the node."""
UNSENT_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit on the total protobuf size of large responses not yet sent. Their JSON is several times larger.
A response above this is sent only while there is no other."""

_PATH: Final = re.compile(r"/v3(?:beta|alpha)?/(.*)")
_NAMES: Final = {
    "kv/range": "KV/Range",
    "kv/put": "KV/Put",
    "kv/deleterange": "KV/DeleteRange",
    "kv/txn": "KV/Txn",
    "kv/compaction": "KV/Compact",
    "watch": "Watch/Watch",
    "lease/grant": "Lease/LeaseGrant",
    "lease/keepalive": "Lease/LeaseKeepAlive",
    **dict.fromkeys(("lease/revoke", "kv/lease/revoke"), "Lease/LeaseRevoke"),
    **dict.fromkeys(("lease/timetolive", "kv/lease/timetolive"), "Lease/LeaseTimeToLive"),
    **dict.fromkeys(("lease/leases", "kv/lease/leases"), "Lease/LeaseLeases"),
    **{f"cluster/member/{verb.lower()}": f"Cluster/Member{verb}" for verb in ("List", "Add", "Remove")},
    **{f"cluster/member/{verb.lower()}": f"Cluster/Member{verb}" for verb in ("Update", "Promote")},
    **{f"maintenance/{verb.lower()}": f"Maintenance/{verb}" for verb in ("Status", "Alarm", "Snapshot")},
    **{f"maintenance/{verb.lower()}": f"Maintenance/{verb}" for verb in ("Defragment", "Hash", "HashKV")},
    "maintenance/transfer-leadership": "Maintenance/MoveLeader",
    "auth/authenticate": "Auth/Authenticate",
    **{name.lower(): name for name in METHODS if name.startswith(("Lock/", "Election/"))},
}
_WAITING: Final = ("Lock/Lock", "Election/Campaign")
_TIMEOUT: Final = re.compile(r"([0-9]{1,18})([HMSmun])")
_TIMEOUT_UNITS_S: Final = {"H": 3600, "M": 60, "S": 1, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_HTTP_STATUSES: Final = {
    Status.DEADLINE_EXCEEDED: HTTPStatus.GATEWAY_TIMEOUT,
    Status.UNKNOWN: HTTPStatus.INTERNAL_SERVER_ERROR,
    Status.INVALID_ARGUMENT: HTTPStatus.BAD_REQUEST,
    Status.OUT_OF_RANGE: HTTPStatus.BAD_REQUEST,
    Status.FAILED_PRECONDITION: HTTPStatus.PRECONDITION_FAILED,
    Status.NOT_FOUND: HTTPStatus.NOT_FOUND,
    Status.PERMISSION_DENIED: HTTPStatus.FORBIDDEN,
    Status.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    Status.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    Status.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
}
_THREAD: Final = trio.CapacityLimiter(1)
_ENCODER: Final = json.JSONEncoder(separators=(",", ":"))
_BASE64: Final = re.compile(r"[A-Za-z0-9_-]*+={0,2}")
_TO_URL_SAFE: Final = str.maketrans("+/", "-_", "\r\n")
_SPACES: Final = re.compile(r"\s*")


class Etcd(Api):
    """etcd's API on one node, over gRPC and as JSON over HTTP/1.1. Implements the server's ``Dialect``."""

    body_bytes_max = BODY_BYTES_MAX

    def __init__(self, edge: Edge) -> None:
        super().__init__(edge)
        self._unsent: dict[_CountedBody, int] = {}

    def oversized(self, _head: Request, _why: str) -> Reply:
        return _failure(Error.TOO_LARGE.failure())

    async def respond(self, request: Request) -> Reply:
        if request.path == "/version":
            if request.caller.is_tls and request.caller.identity is None:
                return text("only probes are served without a client certificate", HTTPStatus.FORBIDDEN)
            return json_reply({"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION})
        if request.path in ("/livez", "/readyz"):
            why = self.backend.node.not_ready() if request.path == "/readyz" else ""
            return text("not ready", HTTPStatus.SERVICE_UNAVAILABLE) if why else text("ok")
        if request.path == "/health":
            if request.query.get("serializable") != "true" and self.backend.node.not_ready():
                return replace(json_reply({"health": "false"}), status=HTTPStatus.SERVICE_UNAVAILABLE)
            return json_reply({"health": "true"})
        path = _PATH.fullmatch(request.path)
        if path is None:
            why = "not found: this is a journal node, which serves gRPC, and etcd's /v3/, /version and probes"
            return text(why, HTTPStatus.NOT_FOUND)
        if request.method != "POST":
            return text("only POST", HTTPStatus.METHOD_NOT_ALLOWED)
        try:
            return await self._post(_NAMES.get(path[1]) or path[1].capitalize(), request)
        except CallFailed as failure:
            return _failure(failure)

    async def _post(self, name: str, request: Request) -> Reply:
        if "origin" in request.headers:  # any web page may post to loopback, where no certificate is needed
            raise CallFailed(Status.PERMISSION_DENIED, "synod: requests from web pages (Origin) are refused")
        if name not in METHODS:
            raise refusal(name)
        method, needs_leader = METHODS[name], request.headers.get("grpc-metadata-hasleader") == "true"
        with self.backend.translating():  # before the body is parsed, which is slow
            if name.startswith(("Cluster/", "Maintenance/")):
                self.backend.edge.check_allowed(request.caller, methods.STATUS, None)
            else:
                self.backend.check_may_use(request.caller)
        requests = await _converted(len(request.body), partial(parse, request.body, method.request))
        if method.server_streams:
            stream = _Stream(requests, request.caller, self._unsent)
            timeout_s = FIRST_RESPONSE_S if method.client_streams else inf  # an election may have no leader
            handler = partial(self.converse, name, needs_leader)
            first = await _while_connected(partial(stream.open, handler, timeout_s))
            return Reply(first, content_type="application/json", stream=stream)
        if len(requests) > 1:
            raise invalid(f"expected one JSON object, got {len(requests)}")
        message = requests[0] if requests else method.request()
        serve = partial(self.call, name, needs_leader, message, request.caller)
        if (timeout := request.headers.get("grpc-timeout")) is not None:
            serve = partial(_within, _seconds(timeout), serve)
        call = partial(bridge.host().run, serve)
        response = await (_while_connected(call) if name in _WAITING else call())
        if isinstance(response, LongRange):
            listed = _RangeBody(response, self._unsent)
            listed.hold(response.ByteSize(), Error.TOO_MANY_REQUESTS)
            return Reply(listed.opening, content_type="application/json", stream=listed, is_finite=True)
        size = response.ByteSize()  # which encodes it, so only once
        if size <= INLINE_BYTES_MAX:
            return Reply(await _json(response, size, "%s"), content_type="application/json")
        body = _CountedBody(self._unsent)
        try:
            # A client expects that its write may have happened only after a timeout error.
            body.hold(size, Error.TOO_MANY_REQUESTS if name == "KV/Range" else Error.TIMED_OUT)
            return Reply(await _json(response, size, "%s"), content_type="application/json", stream=body)
        except BaseException:
            body.release()
            raise


class _CountedBody:
    """An empty body stream that counts a large response against ``UNSENT_BYTES_MAX`` until it is closed."""

    def __init__(self, unsent: dict[_CountedBody, int]) -> None:
        self._unsent = unsent

    def hold(self, size: int, otherwise: Error) -> None:
        if size > INLINE_BYTES_MAX:
            if self._unsent and sum(self._unsent.values()) + size > UNSENT_BYTES_MAX:
                raise otherwise.failure()
            self._unsent[self] = size

    def release(self) -> None:
        self._unsent.pop(self, None)

    def __aiter__(self) -> _CountedBody:
        return self

    async def __anext__(self) -> bytes:
        raise StopAsyncIteration

    async def aclose(self) -> None:
        self.release()


class _RangeBody(_CountedBody):
    """The JSON of a long list after its ``opening``, converted a part at a time as the client reads it."""

    def __init__(self, response: LongRange, unsent: dict[_CountedBody, int]) -> None:
        super().__init__(unsent)
        self.opening = _to_json(response.head).removesuffix(b"}") + b',"kvs":['
        self._pieces = self._convert(response)

    @staticmethod
    def _convert(response: LongRange) -> Iterator[bytes]:
        for index, part in enumerate(response.parts()):
            yield (b"," if index else b"") + _to_json(part).removeprefix(b'{"kvs":[').removesuffix(b"]}")
        yield b"]}"

    async def __anext__(self) -> bytes:
        if piece := await trio.to_thread.run_sync(next, self._pieces, b"", limiter=_THREAD):
            return piece
        raise StopAsyncIteration


class _Stream(_CountedBody):
    """A streaming call over JSON: a ``BidiStream`` to its handler, and a chunked body to the HTTP server."""

    def __init__(self, requests: list[Message], caller: Caller, unsent: dict[_CountedBody, int]) -> None:
        super().__init__(unsent)
        self.caller = caller
        self._requests = deque(requests)
        self._responses: asyncio.Queue[Message | Exception | None] = asyncio.Queue(1)
        self._has_ended = False

    async def read(self) -> Any:
        return self._requests.popleft() if self._requests else grpc.aio.EOF

    async def write(self, message: Message | bytes, /) -> None:
        if isinstance(message, bytes):  # only the events of a watch arrive encoded
            message = pb.WatchResponse.FromString(message)
        await self._responses.put(message)

    async def send_initial_metadata(self, _metadata: Any, /) -> None:
        """Do nothing: the HTTP headers wait for the first response, so that an error gets its own status."""

    async def open(self, handler: Callable[[_Stream], Any], timeout_s: float) -> bytes:
        """Start the handler and return its first response as JSON. On success, call ``aclose`` later."""

        async def serve() -> None:
            try:
                await handler(self)
            except Exception as error:
                await self._responses.put(error)
            else:
                await self._responses.put(None)

        if not self._requests:
            raise invalid("expected at least one JSON object, got none")
        self._serving = bridge.host().loop.create_task(serve())
        try:
            with trio.move_on_after(timeout_s):
                return await self._line()
        except BaseException:
            await self.aclose()
            raise
        await self.aclose()
        raise Error.TIMED_OUT.failure()

    async def _line(self) -> bytes:
        """Return the handler's next response as a line of JSON, or empty bytes at the end."""
        self.release()
        response = await bridge.host().run(self._responses.get)
        self._has_ended = not isinstance(response, Message)
        if isinstance(response, Exception):
            raise response
        if response is None:
            return b""
        self.hold(size := response.ByteSize(), Error.TOO_MANY_REQUESTS)
        return await _json(response, size, '{"result":%s}\n')

    async def __anext__(self) -> bytes:
        if self._has_ended:
            raise StopAsyncIteration
        try:
            return await self._line()
        except CallFailed as failure:
            self._has_ended = True  # otherwise a watch would continue past the events that it dropped
            status = _http_status(failure)
            error = {"grpc_code": failure.status, "http_code": status, "message": failure.text}
            return json.dumps({"error": {**error, "http_status": status.phrase}}).encode() + b"\n"

    async def aclose(self) -> None:
        self.release()
        self._serving.cancel()


def _seconds(timeout: str) -> float:
    """Parse the header ``Grpc-Timeout``. Raises ``CallFailed``."""
    if not (match := _TIMEOUT.fullmatch(timeout)):
        raise invalid(f"Grpc-Timeout is {timeout[:40]!a}, not a number and a unit, such as 5S or 500m")
    return int(match[1]) * _TIMEOUT_UNITS_S[match[2]]


async def _within[T](timeout_s: float, serve: Callable[[], Awaitable[T]]) -> T:
    try:
        async with asyncio.timeout(timeout_s):
            return await serve()
    except TimeoutError:
        raise CallFailed(Status.DEADLINE_EXCEEDED, "context deadline exceeded") from None


async def _while_connected[T](wait: Callable[[], Awaitable[T]]) -> T:
    """Return the result of ``wait``, but cancel it if the client disconnects."""
    failure = Error.TIMED_OUT.failure()

    async def cancel_at_disconnect() -> None:
        await DISCONNECTED.get().wait()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel_at_disconnect)
        try:
            return await wait()
        except CallFailed as error:  # kept, because the nursery would wrap it in a group
            failure = error
        finally:
            nursery.cancel_scope.cancel()
    raise failure


def parse(body: bytes, kind: type[Message]) -> list[Message]:
    """Parse a body of concatenated JSON objects into messages. Raises ``CallFailed``."""
    messages: list[Message] = []
    try:
        source, decoder = body.decode().strip(), json.JSONDecoder()
        offset = 0
        while offset < len(source) and len(messages) < STREAM_REQUESTS_MAX:
            fields, offset = decoder.raw_decode(source, offset)
            if not isinstance(fields, dict):
                raise TypeError(f"expected an object, got {type(fields).__name__}")
            checked = _for_protobuf(fields, kind.DESCRIPTOR)
            messages.append(json_format.ParseDict(checked, kind(), ignore_unknown_fields=True))
            offset = _SPACES.match(source, offset).end()  # type: ignore[union-attr]  # it matches the empty string
    except Exception as error:  # protobuf has no one class for bad input: a lone surrogate is a SystemError
        raise invalid(f"the body is not a {kind.DESCRIPTOR.name} in JSON: {str(error)[:200]!a}") from None
    if offset < len(source):
        raise invalid(f"a body may hold {STREAM_REQUESTS_MAX} requests")
    return messages


def _for_protobuf(fields: dict[str, Any], message: Any) -> dict[str, Any]:
    """Return ``fields`` in a form that protobuf does not misread. Raises ``ValueError``."""
    checked = dict(fields)
    for field in message.fields:
        for name in {field.name, field.json_name} & fields.keys():
            if isinstance(given := fields[name], list):
                checked[name] = [_checked_value(value, field) for value in given]
            else:
                checked[name] = _checked_value(given, field)
    return checked


def _checked_value(value: Any, field: Any) -> Any:
    if field.message_type and isinstance(value, dict):
        return _for_protobuf(value, field.message_type)
    if field.type == field.TYPE_BYTES and isinstance(value, str):
        # protobuf skips what is not in the URL-safe alphabet, and Python warns of "+" and "/" there.
        text = value.translate(_TO_URL_SAFE)
        if not _BASE64.fullmatch(text):
            raise ValueError(f"{field.name} is {value[:40]!r}, which is not Base64")
        return text
    names = field.enum_type.values_by_name if field.enum_type else None
    if names and isinstance(value, bool):
        raise ValueError(f"{field.name} is a boolean, not one of {', '.join(names)}")
    # protobuf ignores an unknown name like an unknown field: "GRATER" would be EQUAL.
    if names and isinstance(value, str) and not (value in names or value.isdecimal()):
        raise ValueError(f"{field.name} is {value[:40]!r}, not one of {', '.join(names)}")
    return value


async def _json(message: Message, size: int, form: str) -> bytes:
    return await _converted(size, partial(_to_json, message, form))


def _to_json(message: Message, form: str = "%s") -> bytes:
    before, _marker, after = form.partition("%s")
    body = bytearray(before.encode())
    _append_json(body, json_format.MessageToDict(message, preserving_proto_field_name=True))
    body += after.encode()
    return bytes(body)


def _append_json(body: bytearray, value: Any) -> None:
    """Append ``value`` as JSON, one innermost object at a time. The encoder holds the interpreter's lock
    throughout a call, so a single call for a large response would stop the node even from another thread."""
    if isinstance(value, list) and value:
        for index, item in enumerate(value):
            body += b"," if index else b"["
            _append_json(body, item)
        body += b"]"
    elif isinstance(value, dict) and not {list, dict}.isdisjoint(map(type, value.values())):
        for index, (name, item) in enumerate(value.items()):
            body += f'{"," if index else "{"}"{name}":'.encode()
            _append_json(body, item)
        body += b"}"
    else:
        body += _ENCODER.encode(value).encode()


async def _converted[T](size: int, convert: Callable[[], T]) -> T:
    return convert() if size <= INLINE_BYTES_MAX else await trio.to_thread.run_sync(convert, limiter=_THREAD)


def _http_status(failure: CallFailed) -> HTTPStatus:
    return _HTTP_STATUSES[Status(failure.status)]


def _failure(failure: CallFailed) -> Reply:
    fields = {"error": failure.text, "message": failure.text, "code": failure.status}
    return replace(json_reply(fields), status=_http_status(failure))
