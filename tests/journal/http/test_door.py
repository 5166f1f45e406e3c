"""TLS and plaintext on one port, over real sockets."""

import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from journal.http import Door, HttpServer, Limits, Reply, Request, listeners, text
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import Tls, host_name_of
from journal.security.identity import Role, identity
from journal.security.owner import owner_of_nodes
from journal.security.owner_ports import marked
from journal.security.policy import Caller
from journal.util.loopback import is_loopback
from tests.journal.rpc.harness import Log
from tests.journal.security.identities import made
from tests.support.journal.http import GOOD, said
from tests.support.other_user import NOBODY, socket_of


async def who(request: Request) -> Reply:
    return text(f"{request.caller}, secret: {request.caller.is_tls}")


@asynccontextmanager
async def serving(door: Door, log: Log | None = None, **limits: Any) -> AsyncIterator[int]:
    with trio.fail_after(60):
        sockets = await listeners("127.0.0.1:0")
        async with trio.open_nursery() as nursery:
            server = HttpServer(who, (log or Log()).logger, Limits(**limits), door=door)
            nursery.start_soon(server.serve, sockets)
            yield sockets[0].socket.getsockname()[1]
            nursery.cancel_scope.cancel()


async def get_plaintext(port: int) -> str:
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
        return (await said(stream, GOOD)).decode()


async def get_over_tls(port: int, context: ssl.SSLContext, name: str = host_name_of(Role.API)) -> str:
    connection = await trio.open_tcp_stream("127.0.0.1", port)
    async with trio.SSLStream(connection, context, server_hostname=name) as stream:
        await stream.send_all(GOOD)
        return (await stream.receive_some(4096)).decode()


@pytest.mark.system
@pytest.mark.parametrize("cluster_owner", [None, NOBODY])
async def test_a_port_on_loopback_serves_another_user_only_probes(cluster_owner: int | None) -> None:
    async def status_line(port: int, path: str) -> str:
        connection = trio.socket.from_stdlib_socket(socket_of(NOBODY))
        await connection.connect(("127.0.0.1", port))
        async with trio.SocketStream(connection) as stream:
            await stream.send_all(f"GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode())
            return (await stream.receive_some()).decode().partition("\r")[0]

    async with serving(Door(cluster_owner=lambda: cluster_owner)) as port:
        assert ("200" if cluster_owner else "403") in await status_line(port, "/metrics")
        assert "200" in await status_line(port, "/readyz")
        assert port in marked()
    assert port not in marked()


@pytest.mark.system
def test_the_clusters_owner_is_the_one_user_who_runs_its_nodes() -> None:
    with socket_of(NOBODY) as theirs, socket_of(0) as roots, socket_of(0) as down:
        for each in theirs, roots, down:
            each.bind(("127.0.0.1", 0))
        theirs.listen()
        roots.listen()
        first, second, third = (f"localhost:{each.getsockname()[1]}" for each in (theirs, roots, down))
        assert owner_of_nodes([first, third]) == NOBODY
        assert owner_of_nodes([first, second]) is None


@pytest.mark.system
async def test_one_port_serves_tls_and_plaintext_and_identifies_the_caller(tmp_path: Path) -> None:
    authority = Authority.new("prod")
    server = made(tmp_path / "api", authority, "api", hosts=["127.0.0.1"])
    client = made(tmp_path / "me", authority, "operator", "ann")
    async with serving(Door(Access(server, Tls.ALLOW))) as port:
        assert (
            "an anonymous caller at 127.0.0.1:" in (plain := await get_plaintext(port))
            and "secret: False" in plain
        )
        assert "operator/ann, secret: True" in await get_over_tls(port, client.client_context())
        nobody = ssl.create_default_context(cafile=str(tmp_path / "api" / "trusted.pem"))
        assert (
            "an anonymous caller" in (reply := await get_over_tls(port, nobody, "127.0.0.1"))
            and "True" in reply
        )
        stranger = made(tmp_path / "s", Authority.new("prod"), "operator", "ann", trusted=[authority])
        with pytest.raises(trio.BrokenResourceError) as refused:
            await get_over_tls(port, stranger.client_context())
        assert "UNKNOWN_CA" in str(refused.value.__cause__), "it is told why"
        # A third-party client, like browsers and boto3; curl also offers HTTP/2, which it prefers.
        curl = [
            "curl",
            "-sS",
            "--cacert",
            str(tmp_path / "api" / "trusted.pem"),
            f"https://127.0.0.1:{port}/",
        ]
        done = await trio.run_process(curl, capture_stdout=True, stderr=subprocess.STDOUT, check=False)
        assert b"secret: True" in done.stdout


async def test_plaintext_gets_400_if_tls_is_required_but_is_served_in_local_mode(tmp_path: Path) -> None:
    server = made(tmp_path, Authority.new("prod"), "api")
    async with serving(Door(Access(server, Tls.REQUIRE))) as port:
        reply = await get_plaintext(port)
        assert reply.startswith("HTTP/1.1 400 ") and "serves HTTPS only" in reply
    async with serving(Door(Access(server, Tls.LOCAL))) as port:
        assert (await get_plaintext(port)).startswith("HTTP/1.1 200 ")


async def test_incomplete_handshake_times_out_and_blocks_no_other_client(tmp_path: Path) -> None:
    server = made(tmp_path, Authority.new("prod"), "api")
    async with serving(Door(Access(server, Tls.REQUIRE)), entry_timeout_s=0.2, connections_max=2) as port:
        async with await trio.open_tcp_stream("127.0.0.1", port) as silent:
            async with await trio.open_tcp_stream("127.0.0.1", port) as half:
                assert await said(half, b"\x16\x03\x01") == b""
            assert await said(silent, b"") == b""
        assert "secret: True" in await get_over_tls(port, server.client_context())


async def test_renewed_certificate_is_used_at_once_and_a_missing_one_is_logged_once(tmp_path: Path) -> None:
    server, log = made(tmp_path / "api", Authority.new("prod"), "api"), Log()
    async with serving(Door(Access(server, Tls.REQUIRE)), log) as port:
        fresh = Authority.new("prod")
        client = made(tmp_path / "me", fresh, "operator", "ann").client_context()
        with pytest.raises(trio.BrokenResourceError):
            await get_over_tls(port, client)
        made(tmp_path / "api", fresh, "api")
        assert "operator/ann" in await get_over_tls(port, client)
        (tmp_path / "api" / "identity.pem").unlink()
        for _ in range(2):
            assert "operator/ann" in await get_over_tls(port, client), "the one before is used"
        assert len(log.named("identity.unusable")) == 1


@pytest.mark.parametrize(
    ("address", "is_here"),
    [
        ("127.0.0.1:1", True),
        ("127.8.8.8:1", True),
        ("[::1]:1", True),
        ("[::ffff:127.0.0.1]:1", True),
        ("10.0.0.1:1", False),
        ("[::ffff:10.0.0.1]:1", False),
        ("[fe80::1%eth0]:1", False),
    ],
)
def test_loopback_addresses_are_recognized(address: str, is_here: bool) -> None:
    assert is_loopback(address) is is_here


def test_revoked_and_foreign_cluster_certificates_are_refused(tmp_path: Path) -> None:
    server = made(tmp_path, Authority.new("prod"), "api")
    door = Door(Access(server, Tls.ALLOW), lambda caller: caller.serial < 5)
    ann = Caller(identity("prod", "operator", "ann"), "10.0.0.1:1", True, 5)
    assert not door.refusal(ann)
    assert door.refusal(ann._replace(serial=4)) == "the certificate of operator/ann was revoked"
    elsewhere = ann._replace(identity=identity("other", "operator", "ann"))
    assert door.refusal(elsewhere) == "operator/ann belongs to cluster other, not to prod"
