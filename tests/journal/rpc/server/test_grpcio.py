"""What grpcio's server does in its own way: buffering, the order of calls, and closing connections.

Most tests write HTTP/2 frames by hand, because a gRPC library cannot be made to stall or to misbehave.
"""

import asyncio
import socket
import ssl
from contextlib import aclosing, asynccontextmanager, suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from journal.errors import Unavailable
from journal.offers import Offer, Put
from journal.rpc import bridge, channels, grpcio_tls, methods
from journal.rpc.channels import CONNECTION_IDLE_MS
from journal.rpc.etcd.api import METHODS as ETCD_METHODS
from journal.rpc.http2 import frames
from journal.rpc.http2.client import headers_of
from journal.rpc.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PING, Code, frame
from journal.rpc.pb import etcd_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.peers import link
from journal.rpc.server import grpcio_connection, grpcio_port, grpcio_sockets
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.grpcio_connection import GrpcioConnection
from journal.rpc.server.grpcio_port import GrpcioPort
from journal.rpc.server.server import check_transport
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import TRUSTED, Tls, host_name_of
from journal.security.identity import Role
from journal.util.endpoints import endpoint_of
from journal.util.files import write_atomically
from journal.util.transports import BUILTIN, GRPCIO
from tests.journal.rpc.harness import CLUSTER, Default, batch, connector_of, guest, served, served_fake
from tests.journal.rpc.secure import made
from tests.support.journal.dispatcher import connections_of, dispatcher_of, is_idle
from tests.support.journal.http2_client import BEGIN, Client, client_of, message
from tests.support.journal.peers import peer
from tests.support.journal.tcp import closed_port, tcp_server
from tests.support.waiting import eventually

SMALL_WINDOW = frames.PREFACE + frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
"""Begins a connection on which the server can send only 100 bytes of each response."""
GET_KEY = pb.GetRequest(keys=[b"key"])


@pytest.fixture(autouse=True)
def _grpcio_without_timeouts(monkeypatch):
    """Disable grpcio's own timers, which would also close the connections that these tests expect closed."""
    hour_ms = 3_600_000
    timers = [(name, hour_ms if name.endswith("_ms") else value) for name, value in channels._COMMON]
    monkeypatch.setattr(channels, "_COMMON", timers)
    monkeypatch.setattr(channels, "CONNECTION_IDLE_MS", hour_ms)
    monkeypatch.setattr(Default, "transport", GRPCIO)
    monkeypatch.setattr(channels, "SLOW_PING_TIMEOUT_MS", hour_ms)
    monkeypatch.setattr(grpcio_port, "LINGER_S", 0.05)
    monkeypatch.setattr(grpcio_sockets, "LINGER_S", 0.05)
    monkeypatch.setattr(grpcio_connection, "LINGER_S", 0.05)


def headers(stream, method):
    """Return the frame that begins a call."""
    return frame(HEADERS, END_HEADERS, stream, headers_of(method.path, "h:1", ()))


def body(stream, request):
    return frame(DATA, END_STREAM, stream, message(request.SerializeToString()))


def call(stream, method, request):
    return headers(stream, method) + body(stream, request)


def submission(data):
    return pb.SubmitRequest(packed=data)


async def next_status(client):
    """Return the stream and the trailers of the next call to end."""
    while True:
        kind, _flags, stream, payload = await client.frame()
        if kind == HEADERS and "grpc-status" in (trailers := client.headers(payload)):
            return stream, trailers


async def until_closed(client):
    """Read until the server closes the connection, acknowledging its pings and settings."""
    with suppress(EOFError, trio.BrokenResourceError):
        while True:
            kind, flags, _stream, payload = await client.frame(but=())
            if kind in (PING, frames.SETTINGS) and not flags:
                await client.send(frame(kind, frames.ACK, 0, payload if kind == PING else b""))


def grpcio_connections(server):
    """Return the dispatcher's connections, without those of the direct port, which any process may call."""
    return [connection for connection in connections_of(server) if isinstance(connection, GrpcioConnection)]


async def store_large_value(here):
    """Store 100 kB under ``key`` through the built-in server, which leaves grpcio's without connections."""
    async with aclosing(connector_of(BUILTIN)) as connector:
        connection = await connector.connect(here.direct_endpoint)
        await connection.submit(batch(Offer((Put(b"key", bytes(100_000)),))))
    await eventually(lambda: not connections_of(here.server))


async def until_released(here, connection):
    """Wait until the server holds no call and counts no byte for a connection."""
    await eventually(lambda: not connection._serving and is_idle(here.server))
    assert (connection.unread_bytes, connection.stream_bytes, here.server.edge.unsent_bytes()) == (0, 0, 0)


def port_of(server):
    (port,) = [port for port in dispatcher_of(server)._ports if isinstance(port, GrpcioPort)]
    return port


def run_periodic_check(server):
    dispatcher_of(server)._expiry.cancel()
    dispatcher_of(server)._expire()


# -- slow and vanishing clients -----------------------------------------------------------------


@guest
async def test_client_is_disconnected_once_its_unread_replies_exceed_the_limit():
    async with served(edge=EdgeLimits(direct_unread_bytes_max=250_000)) as here:
        await store_large_value(here)
        async with client_of(here, SMALL_WINDOW) as client:
            await client.send(call(1, methods.GET, GET_KEY), call(3, methods.GET, GET_KEY))
            (connection,) = await eventually(lambda: grpcio_connections(here.server))
            await eventually(lambda: connection.unread_bytes > 200_000)
            await client.send(call(5, methods.GET, GET_KEY))
            await until_closed(client)
            await until_released(here, connection)
        assert here.node.counters.limits_hit["direct_unread_bytes_max"] == 1


@guest
async def test_client_is_disconnected_once_its_unread_tails_exceed_the_limit():
    async with served(edge=EdgeLimits(direct_stream_bytes_max=150_000)) as here:
        await store_large_value(here)
        async with client_of(here, SMALL_WINDOW) as client:
            await client.send(call(1, methods.TAIL, pb.TailRequest()))
            (connection,) = await eventually(lambda: grpcio_connections(here.server))
            await eventually(lambda: connection.stream_bytes > 100_000)
            await client.send(call(3, methods.TAIL, pb.TailRequest()))
            await until_closed(client)
            await until_released(here, connection)
        assert here.node.counters.limits_hit["direct_stream_bytes_max"] == 1
        assert not here.node.tails.open


@guest
async def test_messages_of_failed_streams_count_as_unread_until_their_client_is_disconnected(monkeypatch):
    monkeypatch.setattr(grpcio_connection, "LINGER_S", 600)
    scan = pb.ScanRequest(range=pb.Range(start=b"k", end=b"l"))
    async with served(
        edge=EdgeLimits(direct_stream_bytes_max=150_000, direct_unread_bytes_max=500_000)
    ) as here:
        await store_large_value(here)
        async with client_of(here, SMALL_WINDOW) as client:
            await client.send(*[call(stream, methods.SCAN_IN_PARTS, scan) for stream in (1, 3, 5)])
            (connection,) = await eventually(lambda: grpcio_connections(here.server))
            await eventually(lambda: here.node.counters.limits_hit["direct_stream_bytes_max"] == 2)
            assert here.server.edge.unsent_bytes() > 500_000
            await client.send(call(7, methods.SCAN_IN_PARTS, scan))
            await until_closed(client)
            await until_released(here, connection)
        assert here.node.counters.limits_hit["direct_unread_bytes_max"] == 1


@guest
async def test_server_reads_only_one_request_ahead_of_a_streams_handler():
    request = message(submission(bytes(1_000)).SerializeToString())
    async with served_fake(edge=EdgeLimits(stream_requests_max=2)) as (node, here), client_of(here) as client:
        await client.send(headers(1, methods.SUBMIT), frame(DATA, 0, 1, request * 10))
        await node.submissions(2)
        await client.send(call(3, methods.STATUS, pb.StatusRequest()))
        await next_status(client)  # a round trip, in which the server could have read more
        (connection,) = grpcio_connections(here.server)
        await eventually(lambda: connection.stream_bytes == len(request))
        for count in range(1, 11):
            await node.submissions(count)
            assert connection.stream_bytes <= len(request)
            node.submitted[count - 1][1]([count])


@pytest.mark.parametrize(
    "sent",
    [
        headers(1, methods.GET),
        headers(1, methods.SUBMIT_ONCE) + frame(DATA, 0, 1, frames.message_prefix(9) + b"part"),
        headers(1, methods.SUBMIT_ONCE) + call(3, methods.SUBMIT_ONCE, submission(b"second")),
        headers(1, methods.SUBMIT),
        call(1, methods.GET, GET_KEY),
        call(1, methods.TAIL, pb.TailRequest()),
    ],
    ids=["no request", "partial request", "queued request", "open stream", "unread reply", "unread tail"],
)
@guest
async def test_client_that_vanishes_during_a_call_leaks_nothing_and_logs_nothing(sent, capfd):
    async with served() as here:
        await store_large_value(here)
        async with client_of(here, SMALL_WINDOW) as client:
            await client.send(sent, call(5, methods.GET, GET_KEY))
            (connection,) = await eventually(lambda: grpcio_connections(here.server))
            await eventually(lambda: connection.unread_bytes)
        await until_released(here, connection)
        await eventually(lambda: not here.node.tails.open and not here.server.edge.streams)
        await eventually(lambda: not [task for task in asyncio.all_tasks() if "._read(" in repr(task)])
        assert not here.log.named("rpc.bug")
    assert capfd.readouterr().err == ""


@pytest.mark.parametrize("frames_read", [0, 1, 10, 100])
@guest
async def test_client_that_vanishes_while_responses_are_being_sent_causes_no_log_entry(frames_read):
    """``guest`` fails the test if grpcio logs anything."""
    requests = [(methods.STATUS, pb.StatusRequest()), (methods.GET, pb.GetRequest(at=9))] * 50
    async with served() as here:
        for _ in range(5):
            async with client_of(here) as client:
                await client.send(*(call(2 * index + 1, *request) for index, request in enumerate(requests)))
                for _ in range(frames_read):
                    await client.frame()
        await eventually(
            lambda: not any(connection._serving for connection in grpcio_connections(here.server))
        )
        # A cancelled handler ends later than its call, and grpcio may yet start calls that it had queued.
        await eventually(lambda: is_idle(here.server) and not here.server.edge.unsent_bytes())


@guest
async def test_incomplete_request_fails_at_the_second_periodic_check_but_complete_ones_go_on():
    async with served_fake() as (node, here), client_of(here) as client:
        await client.send(headers(1, methods.GET), call(3, methods.GET, GET_KEY), headers(5, methods.SUBMIT))
        (connection,) = await eventually(lambda: grpcio_connections(here.server))
        await eventually(lambda: node.reads and connection.calls_open == 3)
        run_periodic_check(here.server)
        assert connection.calls_open == 3
        run_periodic_check(here.server)
        stream, trailers = await next_status(client)
        assert (stream, trailers["grpc-status"], connection.calls_open) == (1, "4", 2)


# -- the order of SubmitOnce --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("cancelled", "expected"), [(None, [b"1", b"3", b"5"]), (1, [b"3", b"5"]), (3, [b"1", b"5"])]
)
@guest
async def test_submit_once_calls_reach_the_node_in_the_order_in_which_they_began(cancelled, expected):
    async with served_fake() as (node, here), client_of(here) as client:
        for count, stream in enumerate((1, 3, 5), 1):  # one at a time, or grpcio might reorder them
            await client.send(headers(stream, methods.SUBMIT_ONCE))
            await eventually(lambda count=count: dispatcher_of(here.server)._waiting == count)
        await client.send(body(5, submission(b"5")), body(3, submission(b"3")))
        await eventually(lambda: dispatcher_of(here.server)._held_bytes == 2 * submission(b"3").ByteSize())
        if cancelled:
            await client.send(frames.reset(cancelled, Code.CANCEL))
            await eventually(lambda: dispatcher_of(here.server)._waiting == 2)
        if cancelled != 1:
            await client.send(body(1, submission(b"1")))
        await node.submissions(len(expected))
        assert [data for data, _reply in node.submitted] == expected
        assert not dispatcher_of(here.server)._held_bytes


@guest
async def test_builtin_client_has_one_batch_in_flight_because_grpcio_may_reorder_calls():
    async with served_fake() as (node, here), aclosing(connector_of(BUILTIN)) as connector:
        connection = await connector.connect(here.endpoint)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connection.submit, b"first")
            await node.submissions(1)
            nursery.start_soon(connection.submit, b"second")
            await connection.status()  # a round trip, in which the second batch could have been sent
            await connection.status()
            assert len(node.submitted) == 1
            node.submitted[0][1]([1])
            await node.submissions(2)
            node.submitted[1][1]([2])


# -- closing connections ------------------------------------------------------------------------


async def fetch_status(client, stream=1):
    await client.send(call(stream, methods.STATUS, pb.StatusRequest()))
    return (await next_status(client))[1]


@guest
async def test_connection_is_forgotten_after_the_idle_time_unless_it_has_a_call(monkeypatch):
    monkeypatch.setattr(grpcio_connection, "_FORGET_AFTER_S", 0.05)
    async with served_fake() as (node, here), client_of(here) as busy, client_of(here) as idle:
        await fetch_status(busy)
        await busy.send(call(3, methods.GET, GET_KEY))
        await node.read_one.wait()
        await fetch_status(idle)
        await eventually(lambda: len(port_of(here.server)._connections) < 2)
        assert [connection.calls_open for connection in grpcio_connections(here.server)] == [1]


@guest
async def test_grpcio_closes_an_idle_connection_before_the_server_forgets_it(monkeypatch):
    assert 2 * CONNECTION_IDLE_MS < grpcio_connection._FORGET_AFTER_S * 1_000
    monkeypatch.setattr(channels, "CONNECTION_IDLE_MS", 100)
    async with served_fake() as (_node, here), client_of(here) as client:
        await until_closed(client)


@guest
async def test_at_the_connection_limit_a_new_client_evicts_an_idle_connection():
    limits = EdgeLimits(direct_connections_max=1)
    async with served_fake(edge=limits) as (_node, here), client_of(here) as idle, client_of(here) as new:
        await fetch_status(idle)
        await eventually(lambda: not grpcio_connections(here.server)[0].unread_bytes)
        await fetch_status(new)
        await until_closed(idle)
        assert (await fetch_status(new, 3))["grpc-status"] == "0"
        assert len(grpcio_connections(here.server)) == 1


@guest
async def test_new_client_at_the_address_of_an_evicted_connection_is_served():
    limits = EdgeLimits(direct_connections_max=1)
    async with served_fake(edge=limits) as (_node, here), client_of(here) as gone, client_of(here) as other:
        await fetch_status(gone)
        (evicted,) = grpcio_connections(here.server)
        await eventually(lambda: not evicted._serving)
        evicted.evict("full")
        assert (await fetch_status(gone, 3))["grpc-status"] == "0"  # grpcio shows no difference to a new one
        await eventually(lambda: port_of(here.server)._sockets._closer is None)
        assert (await fetch_status(gone, 5))["grpc-status"] == "0"
        assert (await fetch_status(other))["grpc-status"] == "0"


@guest
async def test_client_that_exceeds_the_limit_of_unread_replies_is_disconnected_without_a_delay(monkeypatch):
    monkeypatch.setattr(grpcio_sockets.Sockets, "close_soon", Mock())
    async with served(edge=EdgeLimits(direct_unread_bytes_max=150_000)) as here:
        await store_large_value(here)
        for _ in range(2):  # the second socket probably has the cached descriptor of the first
            async with client_of(here, SMALL_WINDOW) as client:
                await client.send(call(1, methods.GET, GET_KEY), call(3, methods.GET, GET_KEY))
                await until_closed(client)


@guest
async def test_call_on_an_open_connection_is_refused_once_its_certificate_has_expired():
    async with served_fake() as (_node, here), client_of(here) as client:
        await fetch_status(client)
        grpcio_connections(here.server)[0].trusted_until = 0
        assert "has expired" in (await fetch_status(client, 3))["grpc-message"]


@guest
async def test_call_on_a_connection_that_is_about_to_be_closed_is_refused_with_the_reason(monkeypatch):
    monkeypatch.setattr(grpcio_sockets.Sockets, "close_soon", Mock())
    async with served_fake() as (_node, here), client_of(here) as client:
        await fetch_status(client)
        here.server.disconnect(lambda _caller: True, Unavailable("dismissed"))
        trailers = await fetch_status(client, 3)
        assert (trailers["grpc-status"], trailers["grpc-message"]) == ("14", "dismissed")
        await eventually(lambda: is_idle(here.server))


@pytest.mark.parametrize(
    ("listen", "host"), [("[::1]", "::1"), ("[::]", "::1"), ("[::]", "127.0.0.1"), ("0.0.0.0", "127.0.0.1")]
)
@guest
async def test_server_on_an_ipv6_or_wildcard_address_serves_and_disconnects_a_client(listen, host):
    async with (
        peer(1, listen=f"{listen}:0") as node,
        await trio.open_tcp_stream(host, node.server.port) as tcp,
    ):
        client = Client(tcp)
        await client.send(BEGIN)
        assert (await fetch_status(client))["grpc-status"] == "0"
        (connection,) = grpcio_connections(node.server)
        assert connection.caller.address == endpoint_of(*tcp.socket.getsockname()[:2])
        node.server.disconnect(lambda _caller: True, Unavailable("dismissed"))
        await until_closed(client)


def test_shutting_down_a_ports_sockets_touches_neither_other_ports_nor_files(tmp_path, monkeypatch):
    """Closing a duplicate of a file would release the process's locks on it, such as LevelDB's."""
    monkeypatch.setattr(socket, "fromfd", duplicate := Mock(wraps=socket.fromfd))
    with (
        (tmp_path / "LOCK").open("w") as lock_file,
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        server.accept()[0] as accepted,
        closed_port() as other_port,
    ):
        grpcio_sockets.Sockets(other_port, Mock())._shut_down_all(lambda _address: True)
        accepted.sendall(b"x")
        grpcio_sockets.Sockets(server.getsockname()[1], Mock())._shut_down_all(lambda _address: True)
        assert [client.recv(1), client.recv(1)] == [b"x", b""]
        assert lock_file.fileno() not in [call.args[0] for call in duplicate.call_args_list]


@pytest.mark.parametrize("reuse_port", [False, True])
@guest
async def test_listening_on_a_port_in_use_raises_os_error(reuse_port):
    """``Server`` probes the address first, but another process may take it just afterwards."""
    async with served_fake() as (_node, here):
        port = GrpcioPort(dispatcher_of(here.server), None, EdgeLimits())
        with socket.create_server(("127.0.0.1", 0), reuse_port=reuse_port) as taken, pytest.raises(OSError):
            await bridge.host().run(port.listen, *taken.getsockname())


# -- TLS ----------------------------------------------------------------------------------------


@asynccontextmanager
async def tls_client_of(here, credentials):
    """Yield a connection that has finished its TLS and HTTP/2 handshakes, but has made no call."""
    async with await trio.open_tcp_stream("127.0.0.1", here.server.port) as tcp:
        client = Client(
            trio.SSLStream(tcp, credentials.client_context(), server_hostname=host_name_of(Role.NODE))
        )
        await client.send(BEGIN)
        await client.frame(but=())
        yield client


@pytest.mark.parametrize("calls_late", [False, True], ids=["silent", "first call after the check"])
@guest
async def test_connection_that_has_made_no_call_is_closed_after_its_ca_was_dropped(tmp_path, calls_late):
    authority = Authority.new(CLUSTER)
    access = Access(made(tmp_path / "node", authority, "node", "1"), Tls.REQUIRE)
    async with (
        served(access=access) as here,
        tls_client_of(here, made(tmp_path / "agent", authority)) as client,
    ):
        write_atomically(tmp_path / "node" / TRUSTED, Authority.new(CLUSTER).pem, 0o644)
        run_periodic_check(here.server)
        if calls_late:
            await client.send(call(1, methods.STATUS, pb.StatusRequest()))
        await until_closed(client)


@guest
async def test_new_connections_get_the_servers_renewed_certificate(tmp_path):
    authority = Authority.new(CLUSTER)
    access = Access(made(tmp_path / "node", authority, "node", "1"), Tls.REQUIRE)
    agent = made(tmp_path / "agent", authority)
    async with served(access=access) as here:
        for _ in range(2):
            made(tmp_path / "node", authority, "node", "1")
            async with tls_client_of(here, agent) as client:
                presented = ssl.DER_cert_to_PEM_cert(client.stream.getpeercert(binary_form=True))
            assert presented in (tmp_path / "node" / "identity.pem").read_text()


@guest
async def test_peer_that_stays_down_costs_no_channels(monkeypatch):
    monkeypatch.setattr(grpcio_tls, "open_channel", opened := Mock(wraps=grpcio_tls.open_channel))
    with closed_port() as port:
        async with peer(1) as node:
            node.transport.set_peers({2: f"127.0.0.1:{port}"})
            await eventually(lambda: node.log.named("peer.lost"))
    assert not opened.called


@guest
async def test_redials_back_off_while_a_peers_port_accepts_and_hangs_up(monkeypatch):
    async def hang_up(stream):
        await stream.aclose()

    async def record(delay_s):
        delays.append(delay_s)

    delays = []
    monkeypatch.setattr(link, "asyncio", SimpleNamespace(**{**vars(asyncio), "sleep": record}))
    async with tcp_server(hang_up) as endpoint, peer(1) as node:
        node.transport.set_peers({2: endpoint})
        await eventually(lambda: len(delays) >= 7)
    assert delays[:7] == [0.2, 0.4, 0.8, 1.6, 3.0, 3.0, 3.0]


def test_nodes_wait_for_a_ping_behind_a_large_message_on_a_slow_link(monkeypatch):
    monkeypatch.undo()
    api = Mock()
    grpcio_tls.open_channel(api, "h:1", None, to_peer=True)
    for options in (api.insecure_channel.call_args.kwargs["options"], channels.server_options(1, 1, 1, 1)):
        assert dict(options)["grpc.http2.bdp_probe"] == 0
        assert channels.CLIENT_MESSAGE_BYTES_MAX / dict(options)["grpc.http2.ping_timeout_ms"] < 150  # kB/s


# -- what a node on grpcio serves ---------------------------------------------------------------


@guest
async def test_etcds_grpc_api_serves_puts_ranges_and_watches():
    etcd = {path.rpartition("/")[2]: method for path, method in ETCD_METHODS.items()}

    async def first_event():
        watch = here.channel.stream_stream(etcd["Watch"].path)()
        await watch.write(
            etcd_pb2.WatchRequest(create_request={"key": b"a", "start_revision": 1}).SerializeToString()
        )
        while not (response := etcd_pb2.WatchResponse.FromString(await watch.read())).events:
            pass
        watch.cancel()
        return response.events[0]

    async with served(etcd=True) as here:
        await here.call(etcd["Put"], etcd_pb2.PutRequest(key=b"a", value=b"1"))
        (stored,) = (await here.call(etcd["Range"], etcd_pb2.RangeRequest(key=b"a"))).kvs
        assert stored.value == b"1"
        assert (await bridge.host().run(first_event)).kv == stored


@pytest.mark.parametrize(
    ("tls", "direct_listen", "reason"),
    [
        (Tls.ALLOW, "", "cannot be combined with --tls allow"),
        (Tls.ALLOW, "h:2", "cannot be combined with --tls allow"),
        (Tls.LOCAL, "", "--tls local needs --direct-listen.*plaintext callers"),
        (Tls.REQUIRE, "", "--tls require needs --direct-listen.*join with a token"),
    ],
)
def test_options_that_admit_callers_grpcio_cannot_serve_are_refused_only_for_grpcio(
    tls, direct_listen, reason
):
    with pytest.raises(ValueError, match=reason):
        check_transport(GRPCIO, tls, direct_listen)
    check_transport(BUILTIN, tls, direct_listen)


@pytest.mark.parametrize(("tls", "direct_listen"), [(Tls.OFF, ""), (Tls.LOCAL, "h:2"), (Tls.REQUIRE, "h:2")])
def test_grpcio_is_accepted_without_tls_or_with_a_direct_port(tls, direct_listen):
    check_transport(GRPCIO, tls, direct_listen)
