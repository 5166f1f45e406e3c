"""Acceptors reject entries that cannot be folded, so they are never chosen. If one is chosen anyway, the
node stops with a clear error."""

from typing import Any

import msgpack
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock

from journal.entries import (
    KIND_COMPACTION,
    KIND_MEMBERSHIP,
    KIND_OFFERS,
    NOOP,
    UNREADABLE,
    pack_compaction,
    pack_offers,
)
from journal.errors import EntryUnreadable, ProtocolViolation
from journal.intake.entry_check import DECODED_BYTES_MAX, EntryValidator, check_entry
from journal.offers import Adjust, DeleteRange, LeaseGrant, Offer, Put, pack_batch, pack_offer
from journal.paxos.acceptor import Acceptor
from journal.paxos.membership import membership_of
from journal.paxos.messages import Promise
from journal.space import Space
from journal.storage.memory import MemoryStorage
from journal.types import Revision, Slot
from tests.journal.node.cluster import put, running, submit

OFFERS = (
    Offer((Put(b"a", b"1"),), reads=(b"a",)),
    Offer((Adjust(b"a", {"n": 1}),), ranges=((b"a", b"b"),)),
    Offer((DeleteRange(b"a", b""), LeaseGrant(7, 5_000)), expect=((b"x", 0),)),
)
GOOD = pack_offers(5, [pack_batch(b"me", 0, 0, [pack_offer(i, offer) for i, offer in enumerate(OFFERS)])])


def offers(value: Any) -> bytes:
    packed: bytes = msgpack.packb(value)
    return bytes([KIND_OFFERS]) + packed


BAD = {
    "a kind of a later version": b"\x2anew",
    "offers that are not msgpack": bytes([KIND_OFFERS]) + b"\xc1",
    "offers that end too early": GOOD[:-1],
    "offers with trailing data": GOOD + b"\x00",
    "offers that are not batches": offers([1, 2]),
    "an offer without mutations": offers([1, [[b"me", 0, 0, [[0, "", 0, [], [], []]]]]]),
    "an unknown mutation": offers([1, [[b"me", 0, 0, [[0, "", 0, [], [], [], [[99, b"k"]]]]]]]),
    "a key that is text": offers([1, [[b"me", 0, 0, [[0, "", 0, [], [], [], [[0, "k", b"", 0]]]]]]]),
    "an invalid membership": bytes([KIND_MEMBERSHIP]) + b"\x01",
    "a compaction without a revision": bytes([KIND_COMPACTION]) + msgpack.packb("x"),
    "a compaction that is not msgpack": bytes([KIND_COMPACTION]) + b"\xc1",
}


@pytest.mark.parametrize("entry", BAD.values(), ids=BAD.keys())
def test_malformed_entry_is_rejected(entry: bytes) -> None:
    with pytest.raises(ProtocolViolation):
        check_entry(entry)
    checked = EntryValidator()
    with pytest.raises(ProtocolViolation):
        checked.check(entry)
    assert checked.take(entry) is None


@given(st.integers(0, len(GOOD) - 1), st.integers(1, 255))
def test_corrupted_entry_is_either_rejected_or_foldable(position: int, flip: int) -> None:
    entry = bytearray(GOOD)
    entry[position] ^= flip
    try:
        batches, _work = check_entry(bytes(entry))
    except ProtocolViolation:
        return
    Space(MemoryStorage()).fold(Slot(1), bytes(entry), batches)


@pytest.mark.parametrize("mutation", [[], [0], [0, b"k"], [0, b"k", None, 0], [0, b"k", "v", 0]], ids=repr)
def test_fold_raises_on_an_unvalidated_malformed_mutation(mutation: list[Any]) -> None:
    """The compiled fold must raise too, rather than crash the process or read out of bounds."""
    entry = offers([1, [[b"", 0, 0, [[0, "", 0, [], [], [], [mutation]]]]]])
    with pytest.raises(UNREADABLE):
        Space(MemoryStorage()).fold(Slot(1), entry)


def test_decoded_entries_are_cached_for_one_use_within_a_size_limit() -> None:
    checked = EntryValidator()
    for entry in (NOOP, pack_compaction(Revision(3))):
        checked.check(entry)
        assert checked.take(entry) is None
    checked.check(GOOD)
    decoded = checked.take(GOOD)
    assert decoded is not None and checked.take(GOOD) is None
    batches, is_cost_unknown = decoded
    assert is_cost_unknown, "the entry has range operations"
    with_cache, without_cache = Space(MemoryStorage()), Space(MemoryStorage())
    assert with_cache.fold(Slot(1), GOOD, batches).chain == without_cache.fold(Slot(1), GOOD).chain
    big = [
        pack_offers(n, [pack_batch(b"", 0, 0, [pack_offer(0, Offer((Put(b"k", b"x" * 900_000),)))])])
        for n in range(9)
    ]
    for entry in big:
        checked.check(entry)
    kept = [entry for entry in big if checked.take(entry) is not None]
    assert sum(map(len, kept)) <= DECODED_BYTES_MAX and kept == big[-len(kept) :] and kept


async def _propose_what_no_node_folds(cluster: Any) -> Slot:
    leader = await cluster.leader()
    await cluster.converge()
    slot = leader.parts.core.propose(BAD["a kind of a later version"], trio.current_time())
    assert slot is not None
    leader.wake()
    return Slot(slot)


async def test_invalid_entry_proposed_by_a_leader_is_not_chosen(autojump_clock: MockClock) -> None:
    async with running(3) as cluster:
        await submit(await cluster.leader(), put("a"))
        leader = await cluster.leader()
        slot = await _propose_what_no_node_folds(cluster)
        number, post = int(leader.config.node), cluster.network.post

        async def post_late(envelope):
            await trio.sleep(0.05)
            post([envelope])

        def let_its_promise_come_first(envelopes):
            for envelope in envelopes:
                if isinstance(envelope.message, Promise) and envelope.sender != number:
                    cluster.nursery.start_soon(post_late, envelope)
                else:
                    post([envelope])

        cluster.network.post = let_its_promise_come_first
        successor = await cluster.leader(other_than=number)
        await cluster.until(lambda: successor.parts.writer.flushed >= slot)
        assert successor.parts.log_store.read(slot, slot, 1)[0].value == NOOP
        assert not cluster.failures
        await submit(await cluster.leader(), put("b"))


async def test_chosen_invalid_entry_stops_every_node_with_a_clear_error(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With validation disabled, an invalid entry is chosen, and each node must stop when it folds it."""
    original = Acceptor.__init__

    def init(self: Acceptor, *rest: Any) -> None:
        original(self, *rest)
        self.check_value = membership_of

    monkeypatch.setattr(Acceptor, "__init__", init)
    monkeypatch.setattr(
        "journal.intake.entry_check.EntryValidator.check", lambda _self, entry: membership_of(entry)
    )
    async with running(3) as cluster:
        await submit(await cluster.leader(), put("a"))
        slot = await _propose_what_no_node_folds(cluster)
        await cluster.until(lambda: len(cluster.failures) == 3)
        for failure in cluster.failures.values():
            assert isinstance(failure, EntryUnreadable)
            assert f"slot {slot} holds an entry that this version cannot fold" in str(failure)
    assert ProtocolViolation in UNREADABLE
