"""Certificates that are signed on a node's disk, by a clock that is wrong."""

import time
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from journal.program import node_tls
from journal.security.authority import LIFE, Authority, new_key, new_serial, write_identity
from journal.security.credentials import Credentials, host_name_of
from journal.security.identity import Role, identity
from journal.security.lifetime import DAY_S
from journal.security.registrar import Registrar
from synod.admin.enrolment import make_authority
from synod.local.identities import provide
from tests.journal.security.identities import handshake_in_memory, made

YEAR_S = 365 * DAY_S


@pytest.fixture
def set_clock(monkeypatch):
    """Move ``time.time``. TLS handshakes keep the right time."""
    right = time.time
    return lambda ahead_s: monkeypatch.setattr("time.time", lambda: right() + ahead_s)


def found(folder):
    make_authority("prod", 1, "127.0.0.1", folder / "node", "admin", folder / "operator", LIFE)


def start_node(folder):
    return node_tls.node_access(folder / "node", "", cluster="prod", node=1).credentials


def connects(node, client):
    return all(handshake_in_memory(node, client, host_name_of(Role.NODE)))


@pytest.mark.parametrize("ahead_s", [80 * DAY_S, YEAR_S, 20 * YEAR_S, -2 * DAY_S, -50 * YEAR_S])
def test_node_that_starts_with_a_wrong_clock_keeps_a_valid_and_revocable_certificate(
    tmp_path, set_clock, ahead_s
):
    found(tmp_path)
    before, revoked_below = Credentials(tmp_path / "node").serial, new_serial(time.time() + 1)
    set_clock(ahead_s)
    node = start_node(tmp_path)
    assert before < node.serial < revoked_below
    assert connects(node, Credentials(tmp_path / "operator"))


@pytest.mark.parametrize("ahead_s", [YEAR_S, -YEAR_S], ids=["was fast", "was off for a year"])
@pytest.mark.parametrize("is_running", [False, True])
async def test_node_replaces_a_certificate_that_is_not_valid(
    tmp_path, set_clock, autojump_clock, ahead_s, is_running
):
    set_clock(ahead_s)
    found(tmp_path)
    node = start_node(tmp_path)
    set_clock(0)
    if is_running:
        with trio.move_on_after(3 * node_tls.VALIDITY_POLL_S):
            await node_tls.keep_valid(node, LIFE, log := Mock())
        assert log.warning.call_count == 1
    else:
        node = start_node(tmp_path)
    assert connects(node, node) and node.expires_at > time.time() + 89 * DAY_S


@pytest.mark.parametrize("clocks_s", [(0, YEAR_S), (0, -YEAR_S), (YEAR_S, 0), (-YEAR_S, 0)])
def test_local_cluster_has_valid_certificates_after_a_start_with_a_wrong_clock(tmp_path, set_clock, clocks_s):
    for ahead_s in clocks_s:
        set_clock(ahead_s)
        provide(tmp_path / "node-1", identity("prod", Role.NODE, "1"))
        provide(tmp_path / "agent", identity("prod", Role.AGENT, "a"))
    assert connects(Credentials(tmp_path / "node-1"), Credentials(tmp_path / "agent"))


async def test_certificate_from_a_fast_clock_is_renewed_once_when_the_clock_is_right(
    tmp_path, set_clock, monkeypatch, autojump_clock
):
    def refresh(_credentials, _endpoints, *, is_due):
        polls.append(is_due)
        if is_due:  # by a peer that issues longer ones than this node
            Registrar(folder, 3 * LIFE).write(access.credentials.identity, (), folder)
        return is_due

    found(tmp_path)
    set_clock(5 * YEAR_S)
    folder, polls = tmp_path / "node", []
    access = node_tls.node_access(folder, "", cluster="prod", node=1)
    set_clock(0)
    monkeypatch.setattr("journal.client.cert_renewal.refresh", refresh)
    monkeypatch.setattr(
        "trio.to_thread.run_sync", AsyncMock(side_effect=lambda call, *args, **_: call(*args))
    )
    with trio.move_on_after(600):
        await node_tls.keeper_of(Mock(newest_members=[]), access, LIFE, Mock()).run()
    assert polls[0] and len(polls) > 2 and not any(polls[1:])
    assert Credentials(folder).expires_at < time.time() + YEAR_S


def test_ca_from_a_fast_clock_is_valid_at_once(tmp_path):
    old = Authority.new("prod")
    new = Authority.new("prod", before=old, now=time.time() + YEAR_S)
    assert connects(made(tmp_path / "node", new, "node", "1"), made(tmp_path / "agent", new, trusted=[old]))


def test_certificate_is_renewed_in_time_although_its_serial_is_from_the_future(tmp_path):
    """Its identity was revoked or signed by a fast clock once, and serials only rise."""
    authority, (private, public), now = Authority.new("prod"), new_key(), time.time()
    certificate = authority.sign(identity("prod", Role.AGENT, "a"), public, above=new_serial(now + YEAR_S))
    write_identity(tmp_path, private, certificate, [authority.pem])
    assert Credentials(tmp_path).life.passed(now + 45 * DAY_S) == pytest.approx(0.5, abs=0.01)
