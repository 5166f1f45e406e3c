"""A node on loopback serves plaintext only to its own user and root, on both transports."""

import socket
import struct

import h2.connection
import h2.events
import pytest
import trio

from journal.rpc import methods
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import Tls
from journal.security.owner_ports import marked
from tests.journal.rpc.harness import CLUSTER, guest, on_both, served
from tests.journal.rpc.secure import made
from tests.support.other_user import NOBODY, socket_of

pytestmark = pytest.mark.system
REFUSAL = f"only root on this machine may call, not uid {NOBODY}"


def connect(uid, port, source_port=0):
    """Return a connection that leaves no TIME_WAIT, so that its port is free again at once."""
    connection = socket_of(uid)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", True, 0))
    connection.settimeout(30)
    connection.bind(("127.0.0.1", source_port))
    connection.connect(("127.0.0.1", port))
    return connection


def call(uid, port, source_port=0):
    """Call Status. Return the error, or "", and the port from which it was called."""
    with connect(uid, port, source_port) as connection:
        client = h2.connection.H2Connection()
        client.initiate_connection()
        head = {":method": "POST", ":scheme": "http", ":authority": "node", ":path": methods.STATUS.path}
        client.send_headers(1, [*head.items(), ("content-type", "application/grpc"), ("te", "trailers")])
        client.send_data(1, bytes(5), end_stream=True)
        while True:
            connection.sendall(client.data_to_send())
            for event in client.receive_data(connection.recv(65_536)):
                headers = dict(getattr(event, "headers", ()))
                if b"grpc-status" in headers:
                    return headers.get(b"grpc-message", b"").decode(), connection.getsockname()[1]


def get(uid, port, path):
    with connect(uid, port) as connection, connection.makefile("rb") as response:
        connection.sendall(f"GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n".encode())
        return response.read().decode()


@on_both
def test_another_user_is_refused_even_from_the_port_that_the_owner_just_used():
    @guest
    async def run():
        async with served() as here:
            for port in here.server.port, here.server.direct_port:
                error, source_port = await trio.to_thread.run_sync(call, 0, port)
                assert error == ""
                error, _ = await trio.to_thread.run_sync(call, NOBODY, port, source_port)
                assert REFUSAL in error
                assert port in marked()

    run()


@pytest.mark.parametrize("has_identity", [False, True])
def test_another_user_gets_only_the_probe_from_etcds_gateway(tmp_path, has_identity):
    access = Access(made(tmp_path, Authority.new(CLUSTER), "node", "1"), Tls.LOCAL) if has_identity else None

    @guest
    async def run():
        async with served(access=access, etcd=True) as here:
            port = here.server.port
            assert REFUSAL in (await trio.to_thread.run_sync(call, NOBODY, port))[0]
            assert REFUSAL in await trio.to_thread.run_sync(get, NOBODY, port, "/version")
            assert "etcdserver" in await trio.to_thread.run_sync(get, 0, port, "/version")
            assert '"true"' in await trio.to_thread.run_sync(get, NOBODY, port, "/health")

    run()
