"""One health check of one target: TCP, HTTP/1.1, HTTP/2 or gRPC.

A check returns why the target failed, as HAProxy would name it, or "" if it passed.
"""

import re
import ssl
from dataclasses import field

import trio
from hpack import Decoder, Encoder, HPACKError

from balancer.slots import Address
from cluster.records import TargetGroup
from cluster.records.balancing import CHECK_USER_AGENT
from journal.rpc.http2 import frames
from journal.util.endpoints import endpoint_of
from journal.util.lazy import dataclass

TIMED_OUT = "L7TOUT"
MALFORMED = "L7RSP"
RESPONSE_BYTES_MAX = 65_535
"""No more is read. It is HTTP/2's initial window, so a check needs no flow control."""
GRPC_HEALTH_METHOD = "/grpc.health.v1.Health/Check"
_SERVING = b"\0\0\0\0\x02\x08\x01"
"""That method's reply with the status SERVING."""
_PROXY_LOCAL = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"
"""The PROXY protocol's header for a connection that is the proxy's own."""
_STREAM = 1


async def check(group: TargetGroup, address: Address, gateway: str = "") -> str:
    """``gateway``: where to connect instead of the target's address."""
    if not group.health_check_enabled:
        return ""
    host = address[0]
    port = int(group.health_check_port) if group.health_check_port.isdecimal() else address[1]
    try:
        with trio.move_on_after(group.health_check_timeout_seconds):
            async with await trio.open_tcp_stream(gateway or host, port) as stream:
                if group.attributes.get("proxy_protocol_v2.enabled") == "true":
                    await stream.send_all(_PROXY_LOCAL)
                if group.health_check_protocol == "TCP":
                    return ""
                ask = _ask_http2 if group.uses_http2 else _ask_http1
                return await ask(group, _secured(group, stream), endpoint_of(host, port))
    except OSError, trio.BrokenResourceError:
        return "L4CON"
    return TIMED_OUT


def _secured(group: TargetGroup, stream: trio.abc.Stream) -> trio.abc.Stream:
    if group.health_check_protocol != "HTTPS":
        return stream
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if group.uses_http2:
        context.set_alpn_protocols(["h2"])
    return trio.SSLStream(stream, context, https_compatible=True)


def _judged(group: TargetGroup, status: int) -> str:
    return "" if any(a <= status <= b for a, b in group.healthy_statuses) else f"L7STS/{status}"


async def _ask_http1(group: TargetGroup, stream: trio.abc.Stream, authority: str) -> str:
    headers = f"Host: {authority}\r\nUser-Agent: {CHECK_USER_AGENT}\r\nConnection: close\r\n"
    await stream.send_all(f"GET {group.health_check_path} HTTP/1.1\r\n{headers}\r\n".encode())
    response = b""
    while len(response) < RESPONSE_BYTES_MAX and (data := await stream.receive_some(RESPONSE_BYTES_MAX)):
        response += data
        if found := re.search(rb"(?:^|\r\n\r\n)HTTP/1\.[01] ([2-5][0-9]{2})", response):
            return _judged(group, int(found[1]))
    return MALFORMED


async def _ask_http2(group: TargetGroup, stream: trio.abc.Stream, authority: str) -> str:
    await stream.send_all(_http2_request(group, authority))
    response, size = Http2Response(), 0
    while size < RESPONSE_BYTES_MAX and (data := await stream.receive_some(RESPONSE_BYTES_MAX)):
        size += len(data)
        acknowledgements = response.feed(bytes(data))
        if (failure := response.verdict(group)) is not None:
            return failure
        await stream.send_all(acknowledgements)
    return MALFORMED


def _http2_request(group: TargetGroup, authority: str) -> bytes:
    """Return all that the client sends: a GET, or a gRPC call with an empty message."""
    headers = [
        (":method", "POST" if group.is_grpc else "GET"),
        (":scheme", group.health_check_protocol.lower()),
        (":authority", authority),
        (":path", group.health_check_path),
        ("user-agent", CHECK_USER_AGENT),
    ]
    flags, body = frames.END_HEADERS | frames.END_STREAM, b""
    if group.is_grpc:
        headers += [("content-type", "application/grpc"), ("te", "trailers")]
        flags = frames.END_HEADERS
        body = frames.frame(frames.DATA, frames.END_STREAM, _STREAM, bytes(frames.MESSAGE_PREFIX_BYTES))
    head = frames.frame(frames.HEADERS, flags, _STREAM, Encoder().encode(headers))
    return frames.PREFACE + frames.settings({frames.ENABLE_PUSH: 0}) + head + body


@dataclass(slots=True)
class Http2Response:
    """The response to the only request of a connection, as far as it has arrived. PURE."""

    _headers: dict[bytes, bytes] = field(default_factory=dict)
    """Trailers included."""
    _body: bytes = b""
    _unread: bytes = b""
    _block: bytes = b""
    """Of headers that continue in the next frame."""
    _is_over: bool = False
    _decoder: Decoder = field(default_factory=Decoder)

    def feed(self, data: bytes) -> bytes:
        """Take in what the target sent; return what to send back."""
        self._unread += data
        replies = b""
        while len(self._unread) >= frames.HEADER_BYTES and (self._block or not self._is_over):
            high, low, kind, flags, _ = frames.HEADER.unpack_from(self._unread)
            end = frames.HEADER_BYTES + (high << 8 | low)
            if len(self._unread) < end:
                break
            payload, self._unread = self._unread[frames.HEADER_BYTES : end], self._unread[end:]
            try:
                replies += self._take(kind, flags, payload)
            except frames.Http2Error, HPACKError:
                self._is_over, self._block = True, b""
        return replies

    def _take(self, kind: int, flags: int, payload: bytes) -> bytes:
        if kind in (frames.SETTINGS, frames.PING) and not flags & frames.ACK:
            return frames.frame(kind, frames.ACK, 0, payload if kind == frames.PING else b"")
        if kind == frames.DATA:
            self._body += frames.unpadded(flags, payload)
        elif kind == frames.HEADERS:
            self._block = frames.unpadded(flags, payload)[5 if flags & frames.WITH_PRIORITY else 0 :]
        elif kind == frames.CONTINUATION:
            self._block += payload
        if kind in (frames.HEADERS, frames.CONTINUATION) and flags & frames.END_HEADERS:
            self._headers.update(self._decoder.decode(self._block, raw=True))
            self._block = b""
        if kind == frames.RST_STREAM or (kind in (frames.DATA, frames.HEADERS) and flags & frames.END_STREAM):
            self._is_over = True
        return b""

    def verdict(self, group: TargetGroup) -> str | None:
        """Return the result of the check; None while more is needed."""
        name, form = (b"grpc-status", rb"[0-9]{1,2}") if group.is_grpc else (b":status", rb"[2-5][0-9]{2}")
        status = self._headers.get(name, b"")
        if not re.fullmatch(form, status):
            return MALFORMED if self._is_over and not self._block else None
        if status == b"0" and group.health_check_path == GRPC_HEALTH_METHOD and self._body != _SERVING:
            return "L7STS/NOT_SERVING"
        return _judged(group, int(status))
