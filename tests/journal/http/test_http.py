"""The HTTP server, over real sockets."""

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import Any

import pytest
import trio

from journal.http import HttpServer, Limits, Reply, Request, Respond, by_path, listeners, text
from tests.journal.rpc.harness import Log
from tests.support.journal.http import GOOD, ask, connected, request, said


def _fail(_request: Request) -> Reply:
    raise RuntimeError("planted")


PAGES = {
    "/ok": lambda _request: text("fine"),
    "/no": lambda _request: text("not yet", HTTPStatus.SERVICE_UNAVAILABLE),
    "/told": lambda request: text(request.headers.get("accept") or request.query.get("q", "nothing")),
    "/bug": _fail,
}


@asynccontextmanager
async def serving(
    respond: Respond | None = None, *, log: Log | None = None, **limits: Any
) -> AsyncIterator[tuple[int, trio.Event]]:
    """Serve on a real socket; yields the port, and the event that stops it."""
    with trio.fail_after(60):
        sockets = await listeners("127.0.0.1:0")
        server = HttpServer(respond or by_path(PAGES), (log or Log()).logger, Limits(**limits))
        stop = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.serve, sockets, stop)
            yield sockets[0].socket.getsockname()[1], stop
            stop.set()


async def fine(_request: Request) -> Reply:
    return text("fine")


# -- replies ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("asked", "first", "last"),
    [
        (request("/ok"), "HTTP/1.1 200 OK", "fine\n"),
        (request("/ok?a=b"), "HTTP/1.1 200 OK", "fine\n"),
        (request("/told?q=a%20b&q=c+d"), "HTTP/1.1 200 OK", "c d\n"),
        (request("/no"), "HTTP/1.1 503 Service Unavailable", "not yet\n"),
        (request("/told", more="Accept: this\n"), "HTTP/1.1 200 OK", "this\n"),
        (request("/else"), "HTTP/1.1 404 Not Found", "not found; available paths: /bug, /no, /ok, /told\n"),
        (request("/ok", "DELETE"), "HTTP/1.1 405 Method Not Allowed", "only GET and HEAD\n"),
        (request("/ok", "HEAD"), "HTTP/1.1 200 OK", ""),
        (
            request("/bug"),
            "HTTP/1.1 500 Internal Server Error",
            "internal error of this process; its log has the details\n",
        ),
        ("GET /ok HTTP/1.0\n\n", "HTTP/1.1 200 OK", "fine\n"),
        ("\x00\x01\x02\n\n", "HTTP/1.1 400 Bad Request", "The request is not valid HTTP/1.1.\n"),
    ],
)
async def test_each_kind_of_request_gets_the_expected_status_and_body(
    asked: str, first: str, last: str
) -> None:
    log = Log()
    async with serving(log=log) as (port, _):
        reply = await ask(port, asked)
        head, _, body = reply.partition("\r\n\r\n")
        assert head.splitlines()[0] == first
        assert body == last
        if "HEAD" in asked:
            assert "content-length: 5" in head.lower()
    assert len(log.named("http.bug")) == ("/bug" in asked)


async def test_one_connection_serves_several_requests() -> None:
    async with serving() as (port, _):
        twice = request("/ok").replace("connection: close\n", "") + request("/told")
        reply = await ask(port, twice)
        assert reply.count("HTTP/1.1 200 OK") == 2
        assert reply.endswith("nothing\n")


async def test_unexpected_request_body_is_ignored() -> None:
    async with serving() as (port, _):
        reply = await ask(port, request("/ok", more="content-length: 3\n") + "abc")
        assert reply.endswith("fine\n")


# -- limits -------------------------------------------------------------------------------------


async def test_oversized_head_gets_431_and_oversized_body_413() -> None:
    async with serving(fine, head_bytes_max=1000, body_bytes_max=10) as (port, _):
        async with await connected(port) as stream:
            assert (await said(stream, b"GET /" + b"a" * 2000)).startswith(b"HTTP/1.1 431 ")
        for body in ("content-length: 11\n\n", "transfer-encoding: chunked\n\nb\n01234567890\n"):
            assert (await ask(port, "POST / HTTP/1.1\nhost: here\n" + body)).startswith("HTTP/1.1 413 ")


async def test_request_on_a_connection_over_the_limit_evicts_the_longest_idle_connection() -> None:
    async with serving(fine, connections_max=2) as (port, _), await connected(port) as one:
        async with await connected(port) as two:
            for stream in (two, one):
                assert b"200 OK" in await said(stream, GOOD)
            async with await connected(port) as three:
                assert b"200 OK" in await said(three, GOOD)
            assert await said(two, b"") == b""
        assert b"200 OK" in await said(one, GOOD)


async def test_connections_over_the_limit_that_send_no_request_evict_only_each_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("journal.http.server.OVERFLOW_MAX", 1)
    async with serving(fine, connections_max=1) as (port, _), await connected(port) as one:
        assert b"200 OK" in await said(one, GOOD)
        async with await connected(port) as leaked, await connected(port):
            assert await said(leaked, b"") == b""
        assert b"200 OK" in await said(one, GOOD)


async def test_request_gets_503_naming_the_limit_if_all_connections_are_busy() -> None:
    began, may_end = trio.Event(), trio.Event()

    async def slow(_request: Request) -> Reply:
        began.set()
        await may_end.wait()
        return text("fine")

    async with serving(slow, connections_max=1) as (port, _), await connected(port) as one:
        await one.send_all(GOOD)
        await began.wait()
        refusal = await ask(port, request("/"))
        assert refusal.startswith("HTTP/1.1 503 ")
        assert "connections_max=1 is reached" in refusal and "retry-after: 1" in refusal
        may_end.set()
        assert b"200 OK" in await said(one, b"")
        assert "200 OK" in await ask(port, request("/"))


async def test_idle_connections_and_incomplete_requests_time_out() -> None:
    async with serving(fine, keep_alive_s=0.1, request_timeout_s=0.2) as (port, _):
        async with await connected(port) as silent:
            assert await said(silent, b"") == b""
        async with await connected(port) as half:
            assert (await said(half, GOOD[:20])).startswith(b"HTTP/1.1 408 ")


async def test_shutdown_closes_idle_connections_at_once() -> None:
    patient = serving(fine, keep_alive_s=3600.0, graceful_s=3600.0)
    async with patient as (port, stop), await connected(port) as stream:
        assert b"200 OK" in await said(stream, GOOD)
        stop.set()
        assert await said(stream, b"") == b""


async def test_invalid_or_occupied_listen_address_raises() -> None:
    with pytest.raises(ValueError, match="must be host:port"):
        await listeners("nowhere")
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(OSError, match="in use"):
        await listeners(f"127.0.0.1:{taken.getsockname()[1]}")


# -- streaming replies --------------------------------------------------------------------------


class Lines:
    """A streaming reply that sends the lines given to ``say``, and records whether it was closed."""

    def __init__(self) -> None:
        self.say, self._lines = trio.open_memory_channel[bytes](10)
        self.closed = trio.Event()

    async def respond(self, _request: Request) -> Reply:
        return Reply(b"", stream=self._pieces())

    async def _pieces(self) -> AsyncIterator[bytes]:
        try:
            async for line in self._lines:
                if line == b"bug":
                    raise RuntimeError("planted")
                yield line
        finally:
            self.closed.set()


async def test_stream_is_sent_in_chunks_and_the_connection_is_reusable() -> None:
    lines = Lines()
    async with serving(lines.respond, request_timeout_s=0.2) as (port, _), await connected(port) as stream:
        assert b"chunked" in await said(stream, GOOD)
        await trio.sleep(0.3)  # longer than the request timeout, which does not apply to a stream
        for line in (b"one", b"", b"three"):
            await lines.say.send(line)
            if line:
                assert await said(stream, b"") == b"%d\r\n%s\r\n" % (len(line), line)
        await lines.say.aclose()
        assert await said(stream, b"") == b"0\r\n\r\n"
        assert b"200 OK" in await said(stream, GOOD)


async def test_stream_is_closed_when_the_client_disconnects() -> None:
    lines = Lines()
    async with serving(lines.respond) as (port, _):
        async with await connected(port) as stream:
            await said(stream, GOOD)
        await lines.closed.wait()


async def test_shutdown_ends_a_stream_with_a_final_chunk() -> None:
    lines = Lines()
    async with serving(lines.respond, graceful_s=3600.0) as (port, stop), await connected(port) as stream:
        await said(stream, GOOD)
        stop.set()
        assert await said(stream, b"") == b"0\r\n\r\n"
        assert await said(stream, b"") == b""
    assert lines.closed.is_set()


async def test_failing_stream_aborts_the_connection_and_is_logged() -> None:
    lines, log = Lines(), Log()
    async with serving(lines.respond, log=log) as (port, _), await connected(port) as stream:
        await said(stream, GOOD)
        await lines.say.send(b"bug")
        assert await said(stream, b"") == b""  # no final chunk, which would mark the reply as complete
    assert len(log.named("http.bug")) == 1


async def test_streaming_reply_has_no_body_for_head_and_is_not_chunked_for_http_1_0() -> None:
    lines = Lines()
    async with serving(lines.respond) as (port, _):
        head = await ask(port, request("/", "HEAD"))
        assert head.startswith("HTTP/1.1 200 OK") and head.endswith("\r\n\r\n")
        await lines.say.send(b"all of it")
        await lines.say.aclose()
        assert (await ask(port, "GET / HTTP/1.0\n\n")).endswith("\r\n\r\nall of it")
