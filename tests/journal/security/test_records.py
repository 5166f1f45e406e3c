"""Identity records in the journal."""

from journal.security.authority import new_serial
from journal.security.identity import identity
from journal.security.records import (
    Authorities,
    Issued,
    Token,
    is_revoked,
    pack_revoked,
    read_authorities,
    read_issued,
    read_token,
    revoked_key,
)

AGENT = identity("prod", "agent", "a1")


def test_certificate_token_and_ca_records_round_trip():
    issued = Issued(new_serial(), "ab" * 32, 1_900_000_000)
    assert read_issued(issued.pack()) == issued
    token = Token("agent", "", ("10.0.0.7", "web.example"), 1_900_000_000)
    assert read_token(token.pack()) == token
    authorities = Authorities(("old", "new"), signs=1)
    assert read_authorities(authorities.pack()) == authorities
    assert read_authorities(None) is None


def test_revocation_applies_to_earlier_serials_of_that_identity_only():
    before = new_serial()
    after = before + 1
    journal = {revoked_key("agent/a1"): pack_revoked(after)}
    assert is_revoked(journal.get, AGENT, before)
    assert not is_revoked(journal.get, AGENT, after)
    assert not is_revoked(journal.get, AGENT._replace(name="a2"), before)
