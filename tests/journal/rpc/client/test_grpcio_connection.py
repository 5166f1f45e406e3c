"""``GrpcConnection``'s errors when its node refuses connections, vanishes, hangs or does not speak gRPC."""

import math
import threading
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any

import pytest
import trio
import trio.testing

from journal.connection import LINEARIZABLE, LOCAL, NotSent
from journal.errors import InvalidRequest, Unavailable, WrongCluster
from journal.offers import Offer, Put
from journal.rpc import bridge, channels
from journal.rpc.client.connection import GrpcConnector, _TailStream
from journal.rpc.client.connector import new_connector
from journal.types import Revision
from journal.util.transports import GRPCIO, TRANSPORTS
from tests.journal.rpc.harness import batch, guest, on_both, served, served_fake, silence
from tests.support.journal.tcp import closed_port, tcp_server
from tests.support.waiting import eventually

A_PUT = Offer(mutations=(Put(b"key", b"value"),))


@guest
async def test_refused_connection_raises_not_sent() -> None:
    async with aclosing(GrpcConnector()) as connector:
        with closed_port() as port:
            unreachable = await connector.connect(f"127.0.0.1:{port}")
            for _ in range(2):
                with pytest.raises(NotSent, match=f"127.0.0.1:{port}"):
                    await unreachable.submit(batch(A_PUT))
                with pytest.raises(NotSent, match=f"127.0.0.1:{port}"):
                    await unreachable.status()


@guest
async def test_an_endpoint_must_be_host_and_port() -> None:
    connector = GrpcConnector()
    for endpoint in ("", "localhost", ":1", "host:", "host:x", "host:0", "host:65536"):
        with pytest.raises(InvalidRequest, match="host:port"):
            await connector.connect(endpoint)
    await connector.aclose()


@guest
async def test_non_grpc_server_raises_unavailable() -> None:
    async def speak_http(stream: trio.SocketStream) -> None:
        await stream.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    connector = GrpcConnector()
    try:
        async with tcp_server(speak_http) as endpoint:
            connection = await connector.connect(endpoint)
            with pytest.raises(Unavailable):
                await connection.status()
            with pytest.raises(Unavailable):
                await connection.submit(batch(A_PUT))
    finally:
        await connector.aclose()


@guest
async def test_silent_server_raises_unavailable_within_seconds() -> None:
    """The port accepts but never responds, like a frozen host or a port forwarded to a dead target."""

    async def be_silent(stream: trio.SocketStream) -> None:
        await trio.sleep_forever()

    connector = GrpcConnector()
    try:
        async with tcp_server(be_silent) as endpoint:
            connection = await connector.connect(endpoint)
            began = trio.current_time()
            with pytest.raises(Unavailable):
                await connection.status()
            assert trio.current_time() - began < 5
    finally:
        await connector.aclose()


@asynccontextmanager
async def proxied(target: str) -> AsyncIterator[tuple[str, trio.Event]]:
    """Proxy to ``target`` until the event is set; then drop all data but keep the connections open."""
    frozen = trio.Event()
    host, _, port = target.rpartition(":")

    async def forward(one: trio.SocketStream, other: trio.SocketStream) -> None:
        async for data in one:
            if not frozen.is_set():
                await other.send_all(data)

    async def serve(stream: trio.SocketStream) -> None:
        async with await trio.open_tcp_stream(host, int(port)) as onward, trio.open_nursery() as nursery:
            nursery.start_soon(forward, stream, onward)
            nursery.start_soon(forward, onward, stream)

    async with tcp_server(serve) as endpoint:
        yield endpoint, frozen


def quick_keepalive(patch: pytest.MonkeyPatch) -> None:
    """Shorten grpcio's keepalive timers, so that a dead connection is detected quickly."""
    timers = ("grpc.keepalive_time_ms", "grpc.keepalive_timeout_ms", "grpc.http2.ping_timeout_ms")
    patch.setattr(
        channels, "_COMMON", [(name, 200 if name in timers else value) for name, value in channels._COMMON]
    )
    patch.setattr(channels, "SLOW_PING_TIMEOUT_MS", 200)


@pytest.mark.parametrize("server", TRANSPORTS)
def test_keepalive_detects_a_silently_dead_connection(server: str) -> None:
    @guest
    async def run() -> None:
        async with (
            served_fake(transport=server) as (node, here),
            proxied(here.endpoint) as (endpoint, frozen),
        ):
            connector = GrpcConnector()
            try:
                connection = await connector.connect(endpoint)

                async def read() -> None:
                    with pytest.raises(Unavailable):
                        await connection.get([], at=None, consistency=LINEARIZABLE)

                async def submit() -> None:
                    with pytest.raises(Unavailable, match="is unknown"):
                        await connection.submit(batch(A_PUT))

                with trio.fail_after(5):
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(read)
                        nursery.start_soon(submit)
                        await node.submissions(1)
                        await eventually(lambda: node.reads)
                        frozen.set()
                # The node detects it too, and releases the stream.
                with trio.fail_after(8):
                    await eventually(lambda: not here.server.edge.streams)
            finally:
                await connector.aclose()

    with pytest.MonkeyPatch.context() as patch:
        quick_keepalive(patch)
        patch.setattr("journal.rpc.server.dispatch.REQUEST_S", 0.5)
        run()


def test_default_keepalive_times_out_within_five_seconds() -> None:
    options = dict(channels.channel_options())
    for timeout in ("grpc.keepalive_timeout_ms", "grpc.http2.ping_timeout_ms"):
        assert int(options["grpc.keepalive_time_ms"]) + int(options[timeout]) <= 5_000


@guest
async def test_tail_cancelled_just_after_opening_is_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with served(transport=GRPCIO) as here:
        opened: list[_TailStream] = []
        side, scope = here.connection._side, trio.CancelScope()

        class Late:
            """Runs each function, but cancels the caller before the result of ``open`` reaches it."""

            loop, post = side.loop, side.post

            async def run(self, function: Any, *arguments: Any) -> Any:
                result = await side.run(function, *arguments)
                if function.__name__ == "open":
                    opened.append(function.__self__)
                    scope.cancel()
                    await trio.lowlevel.checkpoint()
                return result

        monkeypatch.setattr(here.connection, "_side", Late())
        with scope:
            async with here.connection.tail(Revision(0), []):
                raise AssertionError("cancelled before it is open")
        (stream,) = opened
        assert stream._task is not None and stream._task.done()


# -- closing ------------------------------------------------------------------------------


@on_both
@guest
async def test_calls_in_flight_fail_when_the_connection_closes() -> None:
    async with served_fake() as (node, here):

        async def fails(call: object) -> None:
            with pytest.raises(Unavailable):
                await call()  # type: ignore[operator]

        async def tail() -> None:
            async with here.connection.tail(Revision(0), []) as messages:
                await anext(messages)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fails, lambda: here.connection.submit(batch(A_PUT)))
            nursery.start_soon(fails, lambda: here.connection.get([], at=None, consistency=LINEARIZABLE))
            nursery.start_soon(fails, tail)
            await node.submissions(1)
            await eventually(lambda: node.reads)
            await here.connection.aclose()
        await here.connection.aclose()
        for call in (
            lambda: here.connection.submit(batch(A_PUT)),
            lambda: here.connection.status(),
            tail,
            lambda: here.connection.lease_keep_alive(1),
        ):
            with pytest.raises(NotSent, match="closed"):
                await call()


@guest
async def test_closed_connector_closes_its_connections_and_refuses_new_ones() -> None:
    async with served_fake() as (_node, here):
        connector = GrpcConnector()
        connection = await connector.connect(here.endpoint)
        await connector.aclose()
        await connector.aclose()
        with pytest.raises(NotSent, match="closed"):
            await connection.status()
        with pytest.raises(NotSent, match="closed"):
            await connector.connect(here.endpoint)


@on_both
@guest
async def test_cancelling_some_concurrent_calls_does_not_affect_the_rest() -> None:
    async with served() as here:
        done: list[int] = []

        async def one(number: int) -> None:
            with trio.move_on_after(0.001 if number % 3 == 0 else math.inf):
                if number % 2:
                    await here.connection.get([b"k"], at=None, consistency=LINEARIZABLE)
                else:
                    await here.put(b"k%d" % number)
                done.append(number)

        async with trio.open_nursery() as nursery:
            for number in range(200):
                nursery.start_soon(one, number)
        assert {number for number in range(200) if number % 3} <= set(done)


# -- under a plain trio.run -------------------------------------------------------------------


def node_in_a_thread() -> tuple[threading.Thread, dict[str, object], threading.Event]:
    """Serve a node in its own thread and guest run, so that the client runs as in production."""
    shared: dict[str, object] = {}
    ready, stop = threading.Event(), threading.Event()

    async def main() -> None:
        async with served() as here:
            shared["endpoint"] = here.endpoint
            ready.set()
            await trio.to_thread.run_sync(stop.wait)

    def run() -> None:
        bridge.run_guest(main)

    thread = threading.Thread(target=run)
    thread.start()
    assert ready.wait(10)
    return thread, shared, stop


def test_grpcio_client_submits_reads_and_tails_under_trio_without_an_asyncio_host() -> None:
    async def client(endpoint: Any) -> None:
        connector = GrpcConnector("test-cluster")
        try:
            connection = await connector.connect(endpoint)
            with trio.fail_after(10):
                async with trio.open_nursery() as nursery:
                    for number in range(20):
                        nursery.start_soon(connection.submit, batch(Offer((Put(b"%d" % number, b"v"),))))
                async with connection.tail(Revision(0), []) as tail:
                    last = 0
                    while last < 20:
                        message = await anext(tail)
                        assert message.first == last + 1
                        last = message.last
                with trio.move_on_after(0.05):
                    async with connection.tail(Revision(20), []) as tail:
                        while True:
                            await anext(tail)
                assert (await connection.get([b"7"], at=None, consistency=LOCAL)).records[0] is not None
        finally:
            await connector.aclose()

    with silence():
        thread, shared, stop = node_in_a_thread()
        try:
            for _ in range(2):  # the second client starts a new asyncio thread
                trio.run(client, shared["endpoint"])
        finally:
            stop.set()
            thread.join()


def test_clients_in_one_process_share_the_asyncio_thread() -> None:
    async def client(endpoint: Any) -> None:
        first, second = GrpcConnector(), GrpcConnector("another")
        one, two = await first.connect(endpoint), await second.connect(endpoint)
        await one.status()
        with pytest.raises(WrongCluster):
            await two.status()
        await second.aclose()
        await one.status()
        await first.aclose()
        assert not any(thread.name == "synod-asyncio" for thread in threading.enumerate())

    with silence():
        thread, shared, stop = node_in_a_thread()
        try:
            trio.run(client, shared["endpoint"])
        finally:
            stop.set()
            thread.join()


@pytest.mark.parametrize(("may_fork", "expected"), [(False, "GrpcConnector"), (True, "Http2Connector")])
def test_connector_follows_the_environment_unless_it_may_fork(monkeypatch, may_fork, expected):
    monkeypatch.setenv("SYNOD_TRANSPORT", " GRPCIO\r\n")
    assert type(new_connector(may_fork=may_fork)).__name__ == expected
