"""The Identity service: joining with a token, certificate renewal, CA rotation and revocation."""

import json
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from random import Random
from unittest.mock import AsyncMock

import pytest
import trio
from cryptography import x509
from trio.testing import MockClock

from cluster.access.policy import Roles
from journal.client import ClientConfig, OffersUnresolved, connect
from journal.client.cert_renewal import CertificateRenewer
from journal.client.join_tokens import new_token
from journal.errors import InvalidRequest, NotLeader, PermissionDenied, Unavailable
from journal.offers import Offer, Put, prefix_range
from journal.program import retired
from journal.program.issued import _enter
from journal.rpc import bridge, methods
from journal.rpc.client import identity as client
from journal.rpc.client.identity import NotJoined
from journal.rpc.pb import identity_pb2 as pb
from journal.rpc.pb import journal_pb2
from journal.rpc.server import dispatch
from journal.rpc.server.edge import Edge
from journal.rpc.server.guard import Guard
from journal.rpc.server.identity import IdentityService
from journal.security.access import Access
from journal.security.audit import Audit
from journal.security.authority import Authority
from journal.security.credentials import OWN, Credentials, Tls
from journal.security.identity import Role
from journal.security.keyring import Keyring
from journal.security.records import (
    AUTHORITIES,
    BINDINGS,
    PERMANENT_SERIAL,
    Authorities,
    pack_revoked,
    revoked_key,
    token_key,
)
from journal.security.tokens import parse_token
from journal.util.transports import GRPCIO
from synod.admin.enrolment import found, issue
from synod.admin.identities import revoke
from tests.harness.sets import in_ci
from tests.journal.rpc.harness import CLUSTER, Default, Log, guest, on_both, served
from tests.journal.rpc.secure import made
from tests.support.journal.dispatcher import dispatcher_of
from tests.support.journal.secure_calls import call, channel
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, on_both]


@asynccontextmanager
async def initialized_node(folder, life=timedelta(days=90)):
    """Yield a node of a cluster created as by `synod init`, with its directory, endpoint and join tokens."""
    starts = list(found(CLUSTER, {1: "127.0.0.1:1", 2: "127.0.0.1:2"}, 1, folder, 1, "admin", life))
    home = folder / "identity"
    async with served(access=Access(Credentials(home), Tls.ALLOW)) as here:
        here.server._registrar.life = life
        here.audit = folder / "audit.log"
        Guard(here.server.edge, Roles(), Audit(here.audit))
        here.home = home
        here.tokens = {start.what: parse_token(start.command.split()[-1]) for start in starts[1:]}
        yield here


async def join(here, folder, token, **more):
    """Join with a token. grpcio's server admits no caller without a certificate; the direct port does."""
    endpoint = here.direct_endpoint if Default.transport == GRPCIO else here.endpoint
    await trio.to_thread.run_sync(partial(client.join, folder, token, [endpoint], timeout_s=0, **more))
    return Credentials(folder)


async def refresh(here, who):
    return await trio.to_thread.run_sync(client.refresh, who, [here.endpoint])


async def rotation_step(here, step=pb.RotateRequest.STEP_BEGIN):
    return await trio.to_thread.run_sync(
        client.rotate, Credentials(here.home / "operator"), [here.endpoint], step
    )


async def create_token(here, role="agent", name="", life_s=3600):
    """Create a join token, as an operator does."""
    fingerprint = here.tokens["agent"].fingerprint
    token, kept = new_token(Role(role), name, ["web.example"], fingerprint, life_s)
    await here.put(token_key(token.digest), kept.pack())
    return token


@guest
async def test_join_token_can_be_used_only_once(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        token = here.tokens["agent"]
        agent = await join(here, tmp_path / "agent", token)
        assert agent.identity.role is Role.AGENT
        assert not (tmp_path / "agent" / "authority").exists()  # only nodes have the CA keys
        before = (tmp_path / "agent" / "identity.pem").read_bytes()
        await join(here, tmp_path / "agent", token)  # repeating the command is idempotent
        assert (tmp_path / "agent" / "identity.pem").read_bytes() == before
        with pytest.raises(PermissionDenied, match=r"used already, for agent/.* `synod token create agent`"):
            await join(here, tmp_path / "thief", token)
        assert not (tmp_path / "thief" / "identity.pem").exists()


@guest
async def test_joining_under_an_existing_name_needs_a_token_for_that_name(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        first = await join(here, tmp_path / "a", await create_token(here), name="box-7")
        assert first.identity.short == "agent/box-7"
        with pytest.raises(PermissionDenied, match=r"agent/box-7 exists already.*--name box-7"):
            await join(here, tmp_path / "b", await create_token(here), name="box-7")
        again = await join(here, tmp_path / "b", await create_token(here, name="box-7"))  # as after expiry
        assert again.identity == first.identity
        assert (await join(here, tmp_path / "c", await create_token(here))).identity != first.identity


@guest
async def test_expired_foreign_or_unknown_token_is_refused_with_the_reason(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here, initialized_node(tmp_path / "other") as other:
        with pytest.raises(PermissionDenied, match="was valid until"):
            await join(here, tmp_path / "a", await create_token(here, life_s=0))
        with pytest.raises(
            NotJoined, match="does not belong to the token's cluster, so the token was not sent"
        ):
            await join(here, tmp_path / "a", other.tokens["agent"])
        unknown, _kept = new_token(Role.AGENT, "", (), here.tokens["agent"].fingerprint)
        with pytest.raises(InvalidRequest, match="no known join token"):
            await join(here, tmp_path / "a", unknown)
        assert not (tmp_path / "a" / "identity.pem").exists()


@guest
async def test_token_secret_is_not_sent_to_an_impostor_node(tmp_path):
    """A compromised agent can present the CA's certificate, and its own certificate signed by that CA."""
    async with initialized_node(tmp_path / "node-1") as here:
        await join(here, tmp_path / "taken", here.tokens["agent"])
        received = []

        async def serve(stream):
            secret = trio.SSLStream(
                stream, Credentials(tmp_path / "taken").server_context(), server_side=True
            )
            with pytest.raises(trio.BrokenResourceError):
                received.append(await secret.receive_some())

        async with trio.open_nursery() as nursery:
            [listener] = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
            endpoint = f"127.0.0.1:{listener.socket.getsockname()[1]}"
            authority = (tmp_path / "taken" / "trusted.pem").read_bytes()
            with pytest.raises(NotJoined, match="not a node of this cluster"):
                await trio.to_thread.run_sync(
                    client._call,
                    endpoint,
                    client._context(authority),
                    methods.JOIN,
                    pb.JoinRequest(secret=b"s"),
                )
            nursery.cancel_scope.cancel()
        assert received == []


@guest
async def test_joining_node_receives_the_ca_key_and_the_encryption_keys(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        node = await join(here, tmp_path / "node-2", here.tokens["node 2"])
        assert node.identity.short == "node/2"
        for name in ("sealing.keys", f"authority/{here.tokens['agent'].fingerprint}.pem"):
            assert (node.folder / name).read_bytes() == (here.home / name).read_bytes()
            assert (node.folder / name).stat().st_mode & 0o777 == 0o600


@guest
async def test_renewal_is_authenticated_by_the_current_certificate(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        token = await create_token(here)
        agent = await join(here, tmp_path / "agent", token)
        before, key = agent.life, (agent.folder / "identity.pem").read_bytes()[:300]
        await trio.to_thread.run_sync(client.renew, agent, [here.endpoint])
        assert agent.life.made_at > before.made_at
        assert (agent.folder / "identity.pem").read_bytes()[:300] != key  # a new key, too
        assert "web.example" in str(
            x509.load_pem_x509_certificate((agent.folder / OWN).read_bytes()).extensions
        )
        shown = issue(here.home, "agent", "other", ["bank.example"], tmp_path / "other", timedelta(days=1))
        request = pb.RenewRequest(certificate=(shown.folder / "identity.pem").read_bytes())
        with pytest.raises(InvalidRequest, match="not the one that this connection uses"):
            await trio.to_thread.run_sync(
                client._call, here.endpoint, agent.client_context(), methods.RENEW, request
            )


@guest
async def test_ca_rotation_updates_nodes_first_and_revokes_stragglers_at_the_end(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        agent = await join(here, tmp_path / "agent", await create_token(here, name="a1"))
        await join(here, tmp_path / "late", await create_token(here, name="late"))
        operator, node = Credentials(here.home / "operator"), Credentials(here.home)

        rotate, is_renewed = partial(rotation_step, here), partial(refresh, here)

        assert not await is_renewed(agent)
        assert await is_renewed(operator)  # it was issued offline, so the journal had no record of it
        reply = await rotate()
        assert (len(reply.trusted), reply.signs, list(reply.waits_for)) == (2, False, ["node/1"])
        assert not await is_renewed(agent)  # nodes renew first
        assert await is_renewed(node)
        reply = await rotate()  # repeating it starts no new rotation, and reports progress
        assert (len(reply.trusted), reply.signs) == (2, True)
        assert list(reply.waits_for) == ["agent/a1", "agent/late", "operator/admin"]
        assert await is_renewed(agent)
        assert await is_renewed(operator)
        assert list((await rotate()).waits_for) == ["agent/late"]
        reply = await rotate(pb.RotateRequest.STEP_FINISH)
        assert (len(reply.trusted), list(reply.waits_for)) == (1, [])
        assert here.node.space.get(revoked_key("agent/late"), None) is not None
        for who in (agent, operator, node):
            assert not await is_renewed(who)
            assert who.folder.joinpath("trusted.pem").read_bytes().count(b"BEGIN") == 1
        assert len(list((here.home / "authority").iterdir())) == 1
        assert (await rotate(pb.RotateRequest.STEP_FINISH)).trusted == reply.trusted, (
            "finishing again begins no new rotation"
        )


@pytest.mark.parametrize("seed", in_ci(2, range(10)))
def test_certificate_is_renewed_between_half_and_four_fifths_of_its_lifetime(seed, tmp_path, monkeypatch):
    own = made(tmp_path, Authority.new(CLUSTER), life=timedelta(minutes=30))
    life, clock, shares = own.life, MockClock(autojump_threshold=0), []
    monkeypatch.setattr(time, "time", lambda: life.made_at + clock.current_time())

    async def run():
        async def look(_look, _endpoints, is_due, **_how):
            if is_due:
                shares.append(life.passed(time.time()))
                scope.cancel()

        monkeypatch.setattr(trio.to_thread, "run_sync", look)
        with trio.move_on_after(life.lasts_s) as scope:
            await CertificateRenewer(own, list, rng=Random(seed)).run()

    trio.run(run, clock=clock)
    assert 0.5 < shares[0] < 0.8


@guest
async def test_client_renews_automatically_while_submitting_offers(tmp_path, monkeypatch):
    monkeypatch.setattr("journal.client.cert_renewal.INITIAL_DELAY_S", 0.2)
    async with initialized_node(tmp_path / "node-1") as here:
        own = issue(here.home, "operator", "ann", (), tmp_path / "ann", timedelta(seconds=60))
        first, offers = own.life, 0
        async with connect(here.endpoint, identity=own, config=ClientConfig(renews_identity=True)) as journal:
            while not offers or own.life == first:
                await journal.put(b"a", b"")
                offers += 1
            assert (await journal.get(b"a")).version == offers


@guest
async def test_denied_offer_gets_its_own_error_and_does_not_fail_the_others(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        agent = await join(here, tmp_path / "agent", await create_token(here, name="a1"))
        offers = [Offer((Put(b"cluster/c/alive/" + name, b""),)) for name in (b"a1", b"a2", b"a1")]

        async def kinds(journal):
            with pytest.raises(OffersUnresolved) as caught:
                await journal.offer_many(offers)
            return list(map(type, caught.value.verdicts))

        async with connect(here.endpoint, identity=agent) as journal:
            assert await kinds(journal) == [int, PermissionDenied, int]
        await here.put(revoked_key("agent/a1"), b"yes")
        async with connect(here.endpoint, identity=agent) as journal:
            assert await kinds(journal) == [PermissionDenied] * 3


@guest
async def test_renewal_failure_is_logged_once(dead_endpoint, tmp_path, monkeypatch):
    monkeypatch.setattr("journal.security.lifetime.ALARM_LEFT", 2.0)  # from the start
    monkeypatch.setattr("journal.client.cert_renewal.INITIAL_DELAY_S", 0.001)
    async with initialized_node(tmp_path / "node-1") as here:
        agent, log, attempts = await join(here, tmp_path / "agent", await create_token(here)), Log(), []

        def endpoints():
            attempts.append(1)
            return [dead_endpoint]

        async with trio.open_nursery() as nursery:
            nursery.start_soon(CertificateRenewer(agent, endpoints, log.logger).run)
            await eventually(lambda: len(attempts) > 3)
            nursery.cancel_scope.cancel()
        [log_entry] = log.named("identity.not_renewed")
        assert "was not renewed, and expires in" in log_entry["alarm"]
        assert dead_endpoint in log_entry["reason"]


@guest
async def test_rotation_waits_for_an_identity_whose_renewal_response_was_lost(tmp_path, monkeypatch):
    async with initialized_node(tmp_path / "node-1") as here:
        agent = await join(here, tmp_path / "agent", await create_token(here, name="a1"))
        await rotation_step(here)
        await refresh(here, Credentials(here.home))
        with monkeypatch.context() as patch:
            patch.setattr(client, "_write", lambda *_granted: None)
            await refresh(here, agent)
        assert list((await rotation_step(here, pb.RotateRequest.STEP_LOOK)).waits_for) == ["agent/a1"]


@guest
async def test_new_ca_key_goes_only_to_nodes_and_survives_a_stale_response(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        agent, node = await join(here, tmp_path / "agent", await create_token(here)), Credentials(here.home)
        late = await trio.to_thread.run_sync(client.look, node, [here.endpoint])
        both = (await rotation_step(here)).trusted
        await refresh(here, agent)
        client.trust(here.home, late.trusted)
        assert list(Keyring(here.home).authorities()) == both
        for who, keys in ((node, 2), (agent, 0), (Credentials(here.home / "operator"), 0)):
            assert len((await trio.to_thread.run_sync(client.look, who, [here.endpoint])).authorities) == keys


@guest
async def test_non_voter_cannot_begin_a_ca_rotation(tmp_path, monkeypatch):
    async with initialized_node(tmp_path / "node-1") as here:
        monkeypatch.setattr(type(here.node), "newest_members", ())
        with pytest.raises(NotLeader):
            await IdentityService(here.server.edge, here.server._registrar).rotate(
                pb.RotateRequest(step=pb.RotateRequest.STEP_BEGIN), None
            )


@guest
async def test_ca_key_that_is_not_recorded_in_the_journal_is_not_used_for_signing(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        [old] = Keyring(here.home).authorities().values()
        stray = Authority.new(
            CLUSTER, before=Authority.new(CLUSTER, before=old)
        )  # cross-signed by a CA that no longer exists
        Keyring(here.home).add_authorities([stray.pack()])
        await refresh(here, issue(here.home, "operator", "ann", (), tmp_path / "ann", timedelta(days=1)))


@guest
async def test_follower_folds_a_rotation_step_before_reporting_it_or_taking_the_next(tmp_path, monkeypatch):
    """A follower gets its verdicts before it has folded the offers; here it folds at its next barrier."""
    unfolded, offer = [], IdentityService._offer

    async def offer_and_lag(service, label, *mutations, **terms):
        if mutations[0].key == AUTHORITIES:
            unfolded.append(partial(offer, service, label, *mutations, **terms))
        else:
            await offer(service, label, *mutations, **terms)

    async def catch_up(_edge, *_freshness):
        while unfolded:
            await unfolded.pop()()

    monkeypatch.setattr(IdentityService, "_offer", offer_and_lag)
    monkeypatch.setattr(IdentityService, "_leads", False)
    monkeypatch.setattr(Edge, "barrier", catch_up)
    async with initialized_node(tmp_path / "node-1") as here:
        await refresh(here, Credentials(here.home / "operator"))
        assert len((await rotation_step(here)).trusted) == 2
        await refresh(here, Credentials(here.home))
        assert (await rotation_step(here, pb.RotateRequest.STEP_LOOK)).signs


@guest
async def test_ca_rotation_restarts_with_a_new_ca_if_the_pending_cas_key_was_lost(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        old, lost = (await rotation_step(here)).trusted
        (here.home / "authority" / f"{lost}.pem").unlink()
        first, second = (await rotation_step(here)).trusted
        assert (first, second != lost) == (old, True)
        assert await refresh(here, Credentials(here.home))


@guest
async def test_backup_from_before_a_rotation_does_not_restore_the_old_ca(tmp_path):
    before = Authority.new(CLUSTER)
    await eventually(
        lambda: (
            Authority.new(CLUSTER).certificate.serial_number >> 65 > before.certificate.serial_number >> 65
        )
    )
    async with initialized_node(tmp_path / "node-1") as here:
        await here.put(AUTHORITIES, Authorities((before.pem.decode(),)).pack())
        agent = await join(here, tmp_path / "agent", await create_token(here))
        assert before.pem not in (agent.folder / "trusted.pem").read_bytes()


@guest
async def test_rotation_closes_connections_authenticated_by_the_old_ca(tmp_path, monkeypatch):
    monkeypatch.setattr(dispatch, "REQUEST_S", 0.2)
    async with initialized_node(tmp_path / "node-1") as here:
        forged = issue(here.home, "operator", "forged", (), tmp_path / "forged", timedelta(days=1))
        kept_open = channel(here.endpoint, forged)
        await call(kept_open, methods.STATUS, journal_pb2.StatusRequest())

        def is_connected():
            return any(
                each.caller.identity == forged.identity for each in dispatcher_of(here.server)._connections
            )

        await rotation_step(here)
        assert is_connected()
        await refresh(here, Credentials(here.home))
        await eventually(lambda: not is_connected())
        await bridge.host().run(kept_open.close)


@guest
async def test_a_retired_identity_is_locked_out_until_all_its_certificates_have_expired(
    tmp_path, monkeypatch
):
    async with initialized_node(tmp_path / "node-1") as here, connect(here.direct_endpoint) as journal:
        agent = await join(here, tmp_path / "agent", await create_token(here))
        here.server._registrar.life = timedelta(days=1)
        for _ in range(2):
            await trio.to_thread.run_sync(client.renew, agent, [here.endpoint])
        who = agent.identity.short
        await here.put(BINDINGS + who.encode(), b"prod")
        await here.put(revoked_key(who), pack_revoked(PERMANENT_SERIAL))
        status = await journal.status()

        async def left_after(days):
            later = replace(status, time_ms=status.time_ms + days * 86_400_000)
            monkeypatch.setattr(journal, "status", AsyncMock(return_value=later))
            await retired.sweep(journal, await journal.revision())
            records = await journal.scan(*prefix_range(b"identity/"))
            return [key for key, _ in records.items if key.endswith(who.encode())]

        assert len(await left_after(days=90)) == 3
        with pytest.raises(PermissionDenied, match="revoked"):
            await refresh(here, agent)
        assert await left_after(days=92) == []


@guest
async def test_revoked_identity_cannot_rejoin_with_its_used_token(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here, connect(here.direct_endpoint) as journal:
        for number, token in enumerate((await create_token(here), here.tokens["agent"])):
            agent = await join(here, tmp_path / f"agent-{number}", token)
            registrar = here.server._registrar
            for note in registrar.keyring.issued():  # as the node process does every second
                await _enter(journal, registrar, note, CLUSTER)
            await revoke(journal, agent.identity.short)
            (agent.folder / client.JOINED).unlink()
            (agent.folder / client.JOINING).write_bytes((agent.folder / "identity.pem").read_bytes())
            with pytest.raises(PermissionDenied, match="was revoked: it needs a new join token"):
                await join(here, agent.folder, token)
            (agent.folder / client.JOINING).unlink()
            await refresh(
                here, await join(here, agent.folder, await create_token(here, name=agent.identity.name))
            )


@guest
async def test_certificate_renewed_during_a_revocation_is_revoked_too(tmp_path, monkeypatch):
    async with initialized_node(tmp_path / "node-1") as here, connect(here.direct_endpoint) as journal:
        agent, offer = (
            await join(here, tmp_path / "agent", await create_token(here, name="a1")),
            journal.offer,
        )

        async def overtaken(wanted):
            await trio.to_thread.run_sync(client.renew, agent, [here.endpoint])
            return await offer(wanted)

        monkeypatch.setattr(journal, "offer", overtaken)
        await revoke(journal, "a1")
        with pytest.raises(PermissionDenied, match="was revoked"):
            await refresh(here, agent)


@guest
async def test_unparsable_revocation_locks_out_only_its_identity(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        agent = await join(here, tmp_path / "agent", await create_token(here, name="a1"))
        await here.put(revoked_key("agent/a1"), b"yes")
        with pytest.raises(PermissionDenied, match="was revoked"):
            await refresh(here, agent)
        assert await refresh(here, Credentials(here.home / "operator"))


@guest
async def test_revoked_caller_is_told_so_even_if_the_node_disconnects_callers_just_after_it_connects(
    tmp_path, monkeypatch
):
    opened = dispatch.Dispatcher.opened

    def opened_and_swept(port, connection):
        is_open = opened(port, connection)
        port.disconnect(lambda caller: caller is connection.caller, Unavailable("swept"))
        return is_open

    async with initialized_node(tmp_path / "node-1") as here:
        agent = await join(here, tmp_path / "agent", await create_token(here, name="a1"))
        await here.put(revoked_key("agent/a1"), b"yes")
        monkeypatch.setattr(dispatch.Dispatcher, "opened", opened_and_swept)
        with pytest.raises(PermissionDenied, match="was revoked"):
            await refresh(here, agent)


@guest
async def test_audit_log_records_logins_issued_certificates_and_refusals_but_no_secret(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        token = await create_token(here, name="a1")
        agent = await join(here, tmp_path / "agent", token)
        await refresh(here, agent)
        await trio.to_thread.run_sync(client.renew, agent, [here.endpoint])
        with pytest.raises(PermissionDenied):
            await join(here, tmp_path / "thief", token)
        await rotation_step(here)
        text = here.audit.read_text()
        assert [(entry["event"], entry["who"]) for entry in map(json.loads, text.splitlines())] == [
            ("joined", "agent/a1"),
            ("login", "agent/a1"),
            ("renewed", "agent/a1"),
            ("refused", ""),
            ("login", "operator/admin"),
            ("rotation", "operator/admin"),
        ]
        assert not [word for word in (token.secret.hex(), str(token)[-20:], "BEGIN") if word in text]
