"""Clients with a TLS identity: ownership of commits and leases, GOAWAY handling, and settings."""

import os
import subprocess
import sys
from functools import partial

import pytest
import trio

from journal.client import connect
from journal.errors import InvalidRequest
from journal.offers import Offer, Put
from journal.once import Once
from journal.rpc.http2 import frames
from journal.security.access import TLS_CHOICES, Access, find_access
from journal.security.authority import Authority
from journal.security.credentials import CredentialsUnusable, Tls
from journal.security.identity import owner_of
from tests.journal.rpc.harness import CLUSTER, guest, served
from tests.journal.rpc.secure import made
from tests.support.journal.dispatcher import dispatcher_of


@pytest.mark.slow
def test_commits_and_leases_are_owned_by_the_clients_identity(tmp_path, monkeypatch):
    authority = Authority.new(CLUSTER)
    node = made(tmp_path / "node", authority, "node", "1")
    agent = made(tmp_path / "agent", authority)
    api = made(tmp_path / "api", authority, "api", "front")
    made(tmp_path / "ci", authority, "operator", "ci")

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            endpoint = here.endpoint
            async with connect(endpoint, identity=agent) as journal:
                await journal.offer(Offer((Put(b"a", b"1"),)))
                async with journal.lease(5.0) as lease:
                    assert agent.identity.owns_lease(lease.id)
                    await journal.keep_alive(lease.id)
                with monkeypatch.context() as environment:
                    environment.setenv("SYNOD_IDENTITY", str(tmp_path / "api"))
                    once = Once([endpoint])
                    verdict = await trio.to_thread.run_sync(once.offer, Offer((Put(b"b", b"2"),)))
                    assert verdict == 4
                command = [sys.executable, "-m", "synod", "put", "c", "3", "--endpoints", endpoint]
                ran = await trio.to_thread.run_sync(
                    partial(
                        subprocess.run,
                        [*command, "--identity", str(tmp_path / "ci")],
                        capture_output=True,
                        text=True,
                        env={**os.environ, "SYNOD_TLS": "allow"},
                    )
                )
                assert ran.returncode == 0, ran.stderr
                owners = []
                async with journal.tail(after=0) as tail:
                    async for message in tail:
                        owners += [owner_of(commit.client) for commit in message.commits]
                        if message.last == 5:
                            break
                assert owners == [*["agent/a1"] * 3, "api/front", "operator/ci"]
            assert api.identity.short == "api/front"

    run()


def test_repeated_goaway_neither_loses_nor_duplicates_offers(tmp_path):
    authority = Authority.new(CLUSTER)
    node = made(tmp_path / "node", authority, "node", "1")
    agent = made(tmp_path / "agent", authority)
    writers, per_writer = 10, 40

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            endpoint = here.endpoint
            listener = dispatcher_of(here.server)
            goaways = 0

            def send_goaway():
                nonlocal goaways
                for connection in list(listener._connections):
                    if connection._last_stream > 3:
                        goaways += 1
                        last = connection._last_stream
                        connection._write(frames.goaway(last, frames.Code.NO_ERROR, "a new certificate"))

            async with connect(endpoint, identity=agent) as journal:

                async def write(writer):
                    for number in range(per_writer):
                        if writer == 0:
                            send_goaway()
                        await journal.offer(Offer((Put(b"%d/%d" % (writer, number), b""),)))

                async with trio.open_nursery() as writing:
                    for writer in range(writers):
                        writing.start_soon(write, writer)
                assert goaways > 3
                reply = await journal.scan(b"", b"")
                assert len(reply.items) == writers * per_writer == reply.revision
                assert {record.version for _key, record in reply.items} == {1}

    run()


def test_tls_mode_that_is_unknown_or_lacks_a_usable_identity_is_rejected(tmp_path, monkeypatch):
    monkeypatch.delenv("SYNOD_IDENTITY", raising=False)
    monkeypatch.delenv("SYNOD_TLS", raising=False)
    assert set(TLS_CHOICES) == {str(choice) for choice in Tls}
    assert find_access() is None and find_access(tls="allow") is None and find_access("x", "off") is None
    with pytest.raises(InvalidRequest, match="needs an identity"):
        find_access(tls="require")
    with pytest.raises(InvalidRequest, match="not one of off, allow"):
        find_access(tls="maybe")
    with pytest.raises(CredentialsUnusable, match=r"identity\.pem"):
        connect("127.0.0.1:1", identity=tmp_path)
    access = find_access(made(tmp_path / "a", Authority.new(CLUSTER)), "local")
    assert [
        access.allows_plaintext_with(at) for at in ("127.0.0.1", "::1", "::ffff:127.0.0.1", "10.0.0.1", "")
    ] == [
        *[True] * 3,
        *[False] * 2,
    ]
