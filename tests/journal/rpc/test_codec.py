"""Round trips of peer messages, typed offers and verdicts through protobuf."""

import typing
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.errors import OfferInvalid, ProtocolViolation
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.offers import (
    EXPIRED,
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
    Verdict,
    pack_batch,
    pack_offer,
)
from journal.paxos import messages
from journal.paxos.messages import Message, message_bytes
from journal.rpc.codec import pack_typed_batch, pack_verdict, unpack_verdict
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.peers.codec import pack_message, unpack_message
from journal.types import Ballot, NodeId, Slot
from tests.support.journal.offers import offer_from_raw

numbers = st.integers(0, 2**64 - 1)
ballots = st.builds(Ballot, numbers, st.integers(0, 2**32 - 1).map(NodeId))
slots = numbers.map(Slot)

BY_TYPE: dict[Any, st.SearchStrategy[Any]] = {
    Ballot: ballots,
    Slot: slots,
    NodeId: st.integers(0, 2**32 - 1).map(NodeId),
    messages.ChainAt: st.builds(
        messages.ChainAt, st.integers(1, 2**64 - 1), st.binary(min_size=32, max_size=32)
    ),
    int: numbers,
    bool: st.booleans(),
    bytes: st.binary(max_size=30),
}

BY_NAME: dict[str, st.SearchStrategy[Any]] = {
    "checksum": st.integers(0, 2**32 - 1),
    "kind": st.integers(0, 2**32 - 1),
    "is_express": st.just(False),  # it is not sent
    "error": st.none(),  # errors are never equal: test_forwarding.py sends them
}


def instance_of(kind: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for a message or one of its parts, derived from the field types, so that
    new messages and fields are tested without any change here."""
    if kind in BY_TYPE:
        return BY_TYPE[kind]
    parts = typing.get_args(kind)
    if typing.get_origin(kind) is tuple:
        return st.lists(instance_of(parts[0]), max_size=3).map(tuple)
    if type(None) in parts:
        return st.none() | instance_of(next(part for part in parts if part is not type(None)))
    hints = typing.get_type_hints(kind)
    return st.builds(
        kind, **{name: BY_NAME[name] if name in BY_NAME else instance_of(hints[name]) for name in hints}
    )


any_message = st.one_of([instance_of(kind) for kind in typing.get_args(messages.Message)])


@given(any_message)
def test_every_peer_message_round_trips(message: Message) -> None:
    data = pack_message(message).SerializeToString()
    envelope = unpack_message(px.Envelope.FromString(data), NodeId(1), NodeId(2))
    assert envelope == (1, 2, message)


@given(any_message)
def test_the_estimate_of_a_messages_size_is_never_far_below_it(message: Message) -> None:
    accepted = len(getattr(message, "slots", ()))
    assert message_bytes(message) + 10 * accepted >= pack_message(message).ByteSize()


def test_peer_envelope_without_a_message_is_a_protocol_violation() -> None:
    with pytest.raises(ProtocolViolation, match="node 1"):
        unpack_message(px.Envelope(), NodeId(1), NodeId(2))


def test_protobuf_batch_converts_to_the_equivalent_msgpack_batch() -> None:
    """The batch holds every kind of condition and mutation."""
    offer = Offer(
        mutations=(
            Put(b"k", b"v", 3),
            Delete(b"d"),
            DeleteRange(b"a", b"b"),
            Adjust(b"m", {"cpu": -5, "load": 0.5}, {"cpu": 0}, {"cpu": 10}),
            SetAdd(b"m", "ports", (80, "http")),
            SetRemove(b"m", "ports", (81,)),
            LeaseGrant(7, 5_000),
            LeaseRevoke(7),
        ),
        reads=(b"r1", b"r2"),
        ranges=((b"a", b"b"), (b"c", b"")),
        expect=((b"e", 4), (b"n", 0)),
        at=11,
        label="label",
    )
    typed = pb.Offer(
        sequence=2,
        label="label",
        at=11,
        reads=[b"r1", b"r2"],
        ranges=[pb.Range(start=b"a", end=b"b"), pb.Range(start=b"c")],
        expect=[pb.Expect(key=b"e", revision=4), pb.Expect(key=b"n")],
        mutations=[
            pb.Mutation(put=pb.Put(key=b"k", value=b"v", lease=3)),
            pb.Mutation(delete=pb.Delete(key=b"d")),
            pb.Mutation(delete_range=pb.DeleteRange(range=pb.Range(start=b"a", end=b"b"))),
            pb.Mutation(
                adjust=pb.Adjust(
                    key=b"m",
                    deltas={"load": pb.Number(real=0.5), "cpu": pb.Number(integer=-5)},
                    minimum={"cpu": pb.Number(integer=0)},
                    maximum={"cpu": pb.Number(integer=10)},
                )
            ),
            pb.Mutation(
                set_add=pb.SetAdd(
                    key=b"m", field="ports", members=[pb.SetMember(integer=80), pb.SetMember(text="http")]
                )
            ),
            pb.Mutation(set_remove=pb.SetRemove(key=b"m", field="ports", members=[pb.SetMember(integer=81)])),
            pb.Mutation(grant_lease=pb.GrantLease(lease=7, ttl_ms=5_000)),
            pb.Mutation(revoke_lease=pb.RevokeLease(lease=7)),
        ],
    )
    batch = pb.Batch(client=b"me", acked=1, base=9, offers=[typed])
    packed = unpack_batch(pack_typed_batch(batch, 100), Limits())
    expected = unpack_batch(pack_batch(b"me", 1, 9, [pack_offer(2, offer)]), Limits())
    assert (packed.client, packed.acked, packed.base) == (expected.client, expected.acked, expected.base)
    assert offer_from_raw(packed.offers[0]) == (2, offer)


def test_batch_without_a_base_revision_gets_the_nodes_current_revision() -> None:
    batch = pb.Batch(offers=[pb.Offer(reads=[b"k"])])
    assert unpack_batch(pack_typed_batch(batch, 42), Limits()).base == 42


@pytest.mark.parametrize(
    ("mutation", "where"),
    [
        (pb.Mutation(), "offers[0].mutations[0]"),
        (pb.Mutation(adjust=pb.Adjust(deltas={"a": pb.Number()})), "offers[0].mutations[0].deltas[a]"),
        (pb.Mutation(set_add=pb.SetAdd(members=[pb.SetMember()])), "offers[0].mutations[0].members[0]"),
    ],
)
def test_error_for_an_unset_oneof_names_its_path(mutation: pb.Mutation, where: str) -> None:
    with pytest.raises(OfferInvalid) as invalid:
        pack_typed_batch(pb.Batch(offers=[pb.Offer(mutations=[mutation])]), 1)
    assert invalid.value.where == where


@pytest.mark.parametrize(
    "verdict",
    [
        17,
        EXPIRED,
        *(Rejected(reason, "reads[0]", b"k", 5, "label", b"v", "actual", "field") for reason in Reason),
        Rejected(Reason.ABSENT, "mutations[0]", b"k"),
    ],
)
def test_verdict_round_trips_through_its_protobuf_message(verdict: Verdict) -> None:
    assert unpack_verdict(pb.Verdict.FromString(pack_verdict(verdict).SerializeToString())) == verdict


def test_verdict_of_an_unknown_kind_is_a_protocol_violation() -> None:
    with pytest.raises(ProtocolViolation):
        unpack_verdict(pb.Verdict())
    with pytest.raises(ProtocolViolation):
        unpack_verdict(pb.Verdict(rejected=pb.Rejected()))
