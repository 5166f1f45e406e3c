"""Identities, and the client ids and lease ids that they own."""

from random import Random

import pytest

from journal.limits import CLIENT_ID_BYTES_MAX
from journal.security.grants import grant_of
from journal.security.identity import (
    NAME_MAX,
    OWNED_LEASE,
    IdentityInvalid,
    Role,
    identity,
    owner_of,
    parse_identity,
)


def test_identity_round_trips_through_its_uri():
    who = identity("prod", "agent", "a1")
    assert str(who) == "synod://prod/agent/a1"
    assert parse_identity(str(who)) == who


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("synod://prod/agent", "synod://CLUSTER/ROLE/NAME"),
        ("https://prod/agent/a1", "synod://CLUSTER/ROLE/NAME"),
        ("synod://prod/king/a1", "role 'king'"),
        ("synod://prod/agent/a:1", "name 'a:1'"),
        ("synod://prod/agent/" + "a" * (NAME_MAX + 1), "1 to 40"),
        ("synod:// /agent/a1", "cluster ' '"),
    ],
)
def test_invalid_identity_error_names_the_invalid_part(text, named):
    with pytest.raises(IdentityInvalid, match=named.replace(".", r"\.")):
        parse_identity(text)


def test_client_ids_encode_their_owner():
    rng = Random(1)
    for role in Role:
        who = identity("prod", role, "n" * NAME_MAX, grant_of([b"shop/"]) if role is Role.APP else None)
        first, second = who.new_client(rng), who.new_client(rng)
        assert first != second
        assert len(first) <= CLIENT_ID_BYTES_MAX
        assert owner_of(first) == who.short
    for other in (b"", b"0123456789abcdef", b"king/a:x", b"agent/:x", b"agent/a", b"agent/\xff:x"):
        assert owner_of(other) == ""


def test_lease_ids_encode_their_owner():
    rng = Random(1)
    one, other = identity("prod", "agent", "a1"), identity("prod", "agent", "a2")
    lease = one.new_lease(rng)
    assert OWNED_LEASE <= lease < 2**53
    assert one.owns_lease(lease)
    assert not other.owns_lease(lease)
    assert not one.owns_lease(rng.getrandbits(52))
