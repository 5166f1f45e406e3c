"""The CA: cross-signing, certificate lifetimes and serials."""

import ssl
import time
from datetime import timedelta

import pytest
from cryptography import x509

from journal.security import authority as module
from journal.security.authority import Authority, new_key, new_serial
from journal.security.credentials import host_name_of
from journal.security.identity import Role, identity
from tests.journal.security.identities import handshake_in_memory, made

NODE = host_name_of(Role.NODE)


def test_cross_signed_ca_is_accepted_by_peers_that_trust_only_the_old_ca(tmp_path):
    old = Authority.new("prod")
    new = Authority.unpack(Authority.new("prod", before=old).pack())
    both = {
        "old": made(tmp_path / "old", old, "node", "1"),
        "new": made(tmp_path / "new", new, "node", "2", trusted=[old, new]),
        "last": made(tmp_path / "last", new, "node", "3"),
    }
    for server, client in (("old", "new"), ("new", "old"), ("last", "new"), ("new", "last")):
        assert None not in handshake_in_memory(both[server], both[client], NODE)
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake_in_memory(
            both["old"], both["last"], NODE
        )  # a peer that has dropped the old CA rejects its certificates


def test_certificate_does_not_outlive_its_ca(monkeypatch):
    monkeypatch.setattr(module, "AUTHORITY_LIFE", timedelta(days=2))
    authority = Authority.new("prod")
    signed = authority.sign(identity("prod", "agent", "a1"), new_key()[1])
    assert x509.load_pem_x509_certificate(signed).not_valid_after_utc.timestamp() == authority.expires_at


def test_serials_increase_even_if_the_clock_goes_back():
    ahead = new_serial() + (1 << 80)
    signed = Authority.new("prod").sign(identity("prod", "agent", "a1"), new_key()[1], above=ahead)
    assert x509.load_pem_x509_certificate(signed).serial_number > ahead


def test_certificate_raises_an_alarm_in_the_last_fifth_of_its_lifetime_and_after_expiry(tmp_path):
    life = made(tmp_path, Authority.new("prod"), life=timedelta(days=90)).life
    assert abs(life.made_at - time.time()) < 60
    assert life.alarm("agent/a1", life.made_at + 0.79 * life.lasts_s) == ""
    assert "expires in 17 days" in life.alarm("agent/a1", life.made_at + 0.81 * life.lasts_s)
    assert "needs a new join token" in life.alarm("agent/a1", life.ends_at)
