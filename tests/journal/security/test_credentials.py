"""An identity's directory and its TLS contexts."""

import ssl
from pathlib import Path

import pytest

from journal.security.authority import Authority
from journal.security.credentials import Credentials, CredentialsUnusable, host_name_of
from journal.security.identity import Role
from tests.journal.security.identities import handshake_in_memory, made
from tests.released.promises import sources


def test_mutual_tls_identifies_both_peers(tmp_path):
    authority = Authority.new("prod")
    node = made(tmp_path / "node", authority, "node", "1", ["127.0.0.1", "node.example"])
    agent = made(tmp_path / "agent", authority)
    assert handshake_in_memory(node, agent, host_name_of(Role.NODE)) == (agent.identity, node.identity)
    assert handshake_in_memory(node, agent, "127.0.0.1") == (agent.identity, node.identity)


def test_agent_cannot_impersonate_a_node(tmp_path):
    authority = Authority.new("prod")
    false = made(tmp_path / "false", authority)
    agent = made(tmp_path / "agent", authority)
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake_in_memory(false, agent, host_name_of(Role.NODE))


def test_certificate_from_another_ca_is_rejected(tmp_path):
    node = made(tmp_path / "node", Authority.new("prod"), "node", "1")
    agent = made(tmp_path / "agent", Authority.new("prod"))
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake_in_memory(node, agent, host_name_of(Role.NODE))


def test_renewed_certificate_is_reloaded(tmp_path):
    authority = Authority.new("prod")
    credentials = made(tmp_path, authority)
    before = credentials.client_context()
    assert credentials.client_context() is before
    made(tmp_path, authority)
    assert credentials.client_context() is not before


def test_private_key_is_readable_only_by_its_owner(tmp_path):
    made(tmp_path, Authority.new("prod"))
    assert (tmp_path / "identity.pem").stat().st_mode & 0o777 == 0o600


def test_missing_or_invalid_identity_file_is_reported(tmp_path):
    with pytest.raises(CredentialsUnusable, match=r"identity\.pem: No such file"):
        Credentials(tmp_path)
    (tmp_path / "identity.pem").write_text("nonsense")
    (tmp_path / "trusted.pem").write_text("nonsense")
    with pytest.raises(CredentialsUnusable, match="no certificate"):
        Credentials(tmp_path)


def test_tls_context_loads_even_if_a_renewal_occurs_between_reading_certificate_and_key(
    tmp_path, monkeypatch
):
    authority = Authority.new("prod")
    credentials, load = made(tmp_path, authority), ssl.SSLContext.load_cert_chain

    def renewed_halfway(context, path):
        monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", load)
        old = path.rename(tmp_path / "old.pem")
        made(tmp_path, authority)
        load(context, old, path)

    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", renewed_halfway)
    node = made(tmp_path / "node", authority, "node", "1")
    credentials.client_context()
    assert handshake_in_memory(node, credentials, host_name_of(Role.NODE)) == (
        credentials.identity,
        node.identity,
    )


def test_only_the_credentials_module_calls_load_cert_chain():
    files = sources(Path(__file__).parents[3])
    loaders = [module for module, file in files if b"load_cert_chain" in file.read_bytes()]
    assert loaders == ["journal.security.credentials"]
