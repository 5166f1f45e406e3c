"""Identity records in the journal."""

from journal.security.authority import new_serial
from journal.security.grants import grant_of
from journal.security.identity import identity
from journal.security.records import (
    EARLIER_LEASES_MAX,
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


def test_an_applications_record_keeps_the_leases_of_its_other_prefixes():
    applications = [identity("test", "app", "shop", grant_of([b"%d/" % number])) for number in range(40)]
    recorded = Issued(0, "", 0)
    for who in (*applications, applications[-3], applications[-3]):
        recorded = read_issued(Issued(1, "", 0, grant=who.grant).with_leases_of(recorded, who).pack())
    others = [who.leases.start for who in applications if who != applications[-3]]
    assert list(recorded.earlier_leases) == others[-EARLIER_LEASES_MAX:]
