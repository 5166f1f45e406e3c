"""Authorization covers every part of an offer. A new part, or a new kind of mutation, needs a row here."""

from inspect import signature
from random import Random
from typing import NamedTuple, get_args

import pytest

from cluster import keys
from cluster.access import roles
from cluster.access.policy import Roles
from journal import offer_parts
from journal.errors import OfferInvalid
from journal.intake.gate import check_batch, unpack_batch
from journal.limits import Limits
from journal.offer_parts import MUTATIONS, with_parts
from journal.offers import (
    PUT,
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Mutation,
    Offer,
    Put,
    SetAdd,
    SetRemove,
    offer_to_raw,
    pack_nameless,
)
from journal.security.grants import grant_of
from journal.security.identity import Identity, identity
from journal.security.policy import Caller

FOREIGN_KEY = b"identity/token/a"
FOREIGN_LEASE = identity("prod", "agent", "other").new_lease(Random(1))


class Confined(NamedTuple):
    """An identity that may neither read nor write ``FOREIGN_KEY``, and a key that it may put."""

    who: Identity
    key: bytes

    @property
    def lease(self) -> int:
        return self.who.new_lease(Random(1))

    @property
    def allowed(self) -> Offer:
        return Offer((Put(self.key, b"", self.lease),), (self.key,), (), ((self.key, 0),))

    def refusal(self, *offers: Offer) -> str:
        batch = unpack_batch(pack_nameless(offers, 0), Limits())
        return Roles().may_offer(Caller(self.who), batch.offers, lambda _key: None)


CONFINED = {
    "agent": Confined(identity("prod", "agent", "a1"), keys.alive("prod", "a1")),
    "app": Confined(identity("prod", "app", "shop", grant_of([b"shop/"])), b"shop/a"),
}

HARMLESS = {
    *("at", "label"),
    *("Put.value", "Adjust.deltas", "Adjust.minimum", "Adjust.maximum", "LeaseGrant.ttl_ms"),
    *("SetAdd.field", "SetAdd.members", "SetRemove.field", "SetRemove.members"),
}
"""The parts that name no key and no lease, so that they reach nothing beyond the other parts."""


def trespasses(caller: Confined) -> dict[str, Offer]:
    """Return, for each other part, the allowed offer with an addition that oversteps in that part."""
    allowed = caller.allowed

    def with_mutation(mutation: Mutation) -> Offer:
        return allowed._replace(mutations=(*allowed.mutations, mutation))

    return {
        "reads": allowed._replace(reads=(*allowed.reads, FOREIGN_KEY)),
        "ranges": allowed._replace(ranges=((FOREIGN_KEY, FOREIGN_KEY + b"z"),)),
        "expect": allowed._replace(expect=(*allowed.expect, (FOREIGN_KEY, 0))),
        "Put.key": with_mutation(Put(FOREIGN_KEY, b"")),
        "Put.lease": with_mutation(Put(caller.key, b"", FOREIGN_LEASE)),
        "Delete.key": with_mutation(Delete(FOREIGN_KEY)),
        "DeleteRange.start": with_mutation(DeleteRange(b"a", caller.key + b"\0")),
        "DeleteRange.end": with_mutation(DeleteRange(caller.key, b"")),
        "Adjust.key": with_mutation(Adjust(FOREIGN_KEY, {"n": 1})),
        "SetAdd.key": with_mutation(SetAdd(FOREIGN_KEY, "s", (1,))),
        "SetRemove.key": with_mutation(SetRemove(FOREIGN_KEY, "s", (1,))),
        "LeaseGrant.lease": with_mutation(LeaseGrant(FOREIGN_LEASE, 1_000)),
        "LeaseRevoke.lease": with_mutation(LeaseRevoke(FOREIGN_LEASE)),
    }


def test_every_part_of_an_offer_is_either_tested_or_harmless() -> None:
    of_mutations = {
        f"{kind.__name__}.{name}" for kind in get_args(Mutation) for name in signature(kind).parameters
    }
    parts = set(Offer._fields) - {"mutations"} | of_mutations
    assert parts == HARMLESS | trespasses(CONFINED["app"]).keys()


def test_packed_offer_has_only_those_parts_at_their_named_positions() -> None:
    offer = CONFINED["app"].allowed._replace(ranges=((b"a", b"b"),), at=7, label="label")
    raw = offer_to_raw(5, offer)
    named = {getattr(offer_parts, name.upper()): part for name, part in offer._asdict().items()}
    named |= {offer_parts.SEQUENCE: 5, MUTATIONS: ((PUT, *offer.mutations[0]),)}
    assert dict(enumerate(raw)) == named and len(offer_parts.EMPTY_OFFER) == len(raw)


def test_node_refuses_parts_and_kinds_that_it_does_not_know() -> None:
    """Otherwise a client could send what ``Offer`` cannot express, and the table above would miss it."""
    raws = [offer_to_raw(1, offer) for offer in trespasses(CONFINED["app"]).values()]
    unknown_kind = len(get_args(Mutation))
    mutations = [(*raw[MUTATIONS][-1], 0) for raw in raws]
    mutations += [(unknown_kind, *raw[MUTATIONS][-1][1:]) for raw in raws]
    for raw in ((*raws[0], ()), *(with_parts(raws[0], {MUTATIONS: (mutation,)}) for mutation in mutations)):
        with pytest.raises(OfferInvalid, match=r"must be a list of|unknown kind"):
            check_batch((b"", 0, 0, (raw,)), Limits())


@pytest.mark.parametrize("part", trespasses(CONFINED["app"]))
@pytest.mark.parametrize("role", CONFINED)
def test_offer_that_oversteps_in_one_part_is_refused(role: str, part: str) -> None:
    caller = CONFINED[role]
    assert caller.refusal(caller.allowed) == ""
    assert " may not " in caller.refusal(caller.allowed, trespasses(caller)[part])


@pytest.mark.parametrize("part", [part for part in trespasses(CONFINED["app"]) if "." in part])
def test_role_that_reads_everything_is_refused_such_a_mutation_on_its_fast_path(part: str) -> None:
    caller = Confined(identity("prod", "scheduler", "s1"), keys.task("prod", "a1", "t"))
    assert roles.READS[caller.who.role] is roles.ALL_KEYS
    plain = Offer((Put(caller.key, b""),))
    assert caller.refusal(plain) == ""
    assert " may not " in caller.refusal(plain, Offer(trespasses(caller)[part].mutations[-1:]))
