"""The rules for an application's identity, without a node."""

import json
from random import Random

import msgpack
import pytest

from cluster.access.applications import RESERVED
from cluster.access.policy import Roles
from journal.client.submitter import WITHDRAWN
from journal.offers import (
    MORE_KEYS,
    WITHDRAWN_KEY,
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Offer,
    Put,
    Reason,
    Rejected,
    SetAdd,
    SetRemove,
    pack_offer,
)
from journal.rpc.etcd.keys import COMPACTED, lease_key
from journal.security.grants import grant_of
from journal.security.identity import IdentityInvalid, identity, parse_identity
from journal.security.policy import Caller
from journal.security.records import Token, read_token


def app(name="shop", *prefixes, is_read_only=False):
    return identity("prod", "app", name, grant_of(prefixes or [b"shop/"], is_read_only=is_read_only))


def why_not(who, offer):
    raw = msgpack.unpackb(pack_offer(1, offer), use_list=False)
    return Roles().may_offer(Caller(who), [raw], lambda _key: None)


OWN, OTHER = app().new_lease(Random(1)), app("bank").new_lease(Random(1))


def offers_on(key, lease):
    span = key, key + b"z"
    mutations = [Put(key, b""), Delete(key), DeleteRange(*span), Adjust(key, {"n": 1})]
    mutations += [SetAdd(key, "s", (1,)), SetRemove(key, "s", (1,)), LeaseGrant(lease, 1000)]
    mutations += [LeaseRevoke(lease), Put(b"shop/a", b"", lease), Put(lease_key(lease), b"", lease)]
    conditions = [{"reads": (key,)}, {"ranges": (span,)}, {"expect": ((key, 0),)}]
    conditions += [{"expect": ((lease_key(lease), 1),)}]
    return [Offer((each,)) for each in mutations] + [Offer((), **each) for each in conditions]


def test_every_part_of_an_offer_is_confined():
    for key in (b"shop/a", b"etcd/shop/a"):
        assert {why_not(app(), offer) for offer in offers_on(key, OWN)} == {""}
        assert all(why_not(app(is_read_only=True), offer) for offer in offers_on(key, OWN))
    for key in (b"bank/a", b"shop", b"shop0", b"etcd/bank/a", b"etcd/etcd/shop/a", b"identity/token/a"):
        assert [offer for offer in offers_on(key, OTHER) if not why_not(app(), offer)] == []


def test_shared_keys_can_be_named_but_not_changed():
    assert not why_not(app(), WITHDRAWN)
    assert not why_not(app(), Offer((LeaseGrant(1, MORE_KEYS),)))
    assert not why_not(app(), Offer((), expect=((COMPACTED, 0),)))
    for mutations in (
        (Put(COMPACTED, b"9"),),
        (Put(lease_key(OTHER), b"", OWN),),
        (Put(lease_key(OWN), b""),),
        (Put(WITHDRAWN_KEY, b""),),
        (*WITHDRAWN.mutations, Delete(b"bank/a")),
    ):
        assert why_not(app(), Offer(mutations))
    assert why_not(app(), WITHDRAWN._replace(reads=(b"bank/a",)))


@pytest.mark.parametrize("span", [(b"", b""), (b"shop/", b""), (b"shop/", b"shop1"), (b"a/", b"shop0")])
def test_a_range_must_lie_within_one_prefix(span):
    assert "its keys begin with a/, shop/" in Roles().may_read(Caller(app("shop", b"a/", b"shop/")), *span)


def test_a_reserved_prefix_voids_the_grant():
    assert {b"cluster/", b"identity/", b"secret/", b"synod/", b"etcd/"} <= set(RESERVED)
    for prefix in (form for area in RESERVED for form in (area[:1], area, area + b"x/")):
        who = app("shop", b"shop/", prefix)
        assert "overlaps" in Roles().may_call(Caller(who), "/synod.journal.v1.Journal/Status")
        assert Roles().may_read(Caller(who), prefix, prefix + b"\0")
        assert why_not(who, Offer((Put(prefix, b""),)))


def test_leases_are_apart_from_other_names_grants_and_roles():
    starts = {app(f"n{number}").leases.start for number in range(30_000)}  # 26 bits would collide 7 times
    assert len(starts) == 30_000
    assert min(starts) >= 2**62 and max(starts) < 2**63
    assert not app("shop", b"other/").owns_lease(OWN)
    assert app(is_read_only=True).owns_lease(OWN)
    assert identity("prod", "agent", "a1").leases.stop <= 2**53


def test_a_grant_survives_its_encodings():
    who = app("shop", b"/a b&read-only?/", b"\xff%2F", is_read_only=True)
    assert parse_identity(str(who)) == who
    token = Token("app", "shop", (), 1, grant=who.grant)
    assert read_token(token.pack()) == token
    assert list(json.loads(token.pack())) == ["role", "name", "hosts", "expires_s", "used_by"], "as released"


@pytest.mark.parametrize(
    "rest", ["app/a", "app/a?", "app/a?prefix=", "app/a?read-only", "app/a?prefix=a&later", "api/a?prefix=a"]
)
def test_a_malformed_grant_is_no_identity(rest):
    with pytest.raises(IdentityInvalid):
        parse_identity(f"synod://prod/{rest}")


def test_a_receipt_loses_its_label_and_a_foreign_key():
    for key, shown in ((b"shop/a", b"shop/a"), (WITHDRAWN_KEY, WITHDRAWN_KEY), (b"bank/a", b"")):
        receipt = Rejected(Reason.READ, "reads[0]", key, 7, "private")
        assert app().grant.redacted(receipt) == Rejected(Reason.READ, "reads[0]", shown, 7)
    receipt = Rejected(Reason.EXPECT, "expect[0]", b"bank/a", 7, value=b"4242", actual=4242, field="balance")
    assert app().grant.redacted(receipt) == Rejected(Reason.EXPECT, "expect[0]", b"", 7)
