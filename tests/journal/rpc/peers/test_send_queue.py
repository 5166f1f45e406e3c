"""The order in which messages leave for a peer, and which are dropped."""

import random
from dataclasses import replace

import pytest

from journal.node.requests.leader_calls import Kind
from journal.paxos.messages import (
    Accept,
    AcceptedValue,
    Forward,
    Forwarded,
    Heartbeat,
    Learn,
    Learned,
    Promise,
)
from journal.rpc.peers.send_queue import PARCEL_BYTES_MAX, SendQueue
from journal.types import Ballot
from tests.harness.sets import in_ci

OLD, NEW = Ballot(1, 1), Ballot(2, 2)
LARGE = bytes(3 * PARCEL_BYTES_MAX)
HEARTBEAT = Heartbeat(OLD, 0, 1)


def accept(slot, value=LARGE):
    return Accept(OLD, slot, value, 0)


def queue_of(*messages, bytes_max=1 << 26):
    queue = SendQueue(bytes_max)
    for message in messages:
        assert queue.put(message)
    return queue


def delivered(queue):
    messages = []
    while queue:
        parcel = queue.take()
        assert parcel.messages
        if parcel.part == parcel.parts - 1:
            messages += parcel.messages
    return messages


def test_small_messages_are_batched_into_one_grpc_message_in_order():
    messages = [accept(1, b"a"), HEARTBEAT, accept(2, b"b")]
    assert queue_of(*messages).take().messages == messages


def test_heartbeat_is_sent_between_the_parts_of_a_large_accept_and_marked_as_overtaking():
    queue = queue_of(accept(1))
    assert queue.take().part == 0
    queue.put(HEARTBEAT)
    assert queue.take().messages == [replace(HEARTBEAT, overtook=True)]
    queue.put(HEARTBEAT)
    assert queue.take().part == 1, "control messages must not starve entries"


def test_forwarded_lease_renewals_overtake_large_forwarded_offers():
    offers, renewal = (
        Forward(OLD, 0, 1, Kind.SUBMIT, LARGE, b""),
        Forward(OLD, 1, 2, Kind.KEEP_ALIVES, b"", b""),
    )
    assert delivered(queue_of(offers, renewal)) == [renewal, offers]


def test_ordinary_forwarded_offers_never_overtake_earlier_high_priority_ones():
    express = [Forward(OLD, 2, n, Kind.SUBMIT, bytes(4000), b"", is_express=True) for n in range(1, 50)]
    for size in (5000, 70_000):
        messages = [*express, Forward(OLD, 0, 50, Kind.SUBMIT, bytes(size), b"")]
        assert delivered(queue_of(*messages)) == messages


def test_duplicate_accept_is_dropped_only_while_its_original_is_queued():
    queue = queue_of(accept(1))
    for _ in range(2):
        queue.put(accept(1))
        assert [message.slot for message in delivered(queue)] == [1]


def test_promise_drops_queued_accepts_of_a_lower_ballot_and_keeps_its_pages_in_order():
    pages = [Promise(NEW, 1, 0, (AcceptedValue(1, OLD, LARGE),)), Promise(NEW, 2, 0, ())]
    assert delivered(queue_of(accept(1), *pages)) == pages


def test_learned_message_replaces_the_queued_accept_of_its_slot_and_overtakes_other_accepts():
    learned = Learned(1, (AcceptedValue(1, OLD, LARGE),))
    assert delivered(queue_of(accept(1), accept(2), learned)) == [learned, accept(2)]


def test_queue_that_is_full_of_accepts_still_takes_heartbeats():
    queue = SendQueue(10_000)
    assert not all(queue.put(accept(slot, b"")) for slot in range(200))
    assert queue.put(HEARTBEAT) and queue.put(HEARTBEAT)
    assert queue.bytes <= 10_000


@pytest.mark.parametrize("seed", in_ci(5, range(20)))
def test_byte_count_returns_to_zero_after_random_puts_takes_and_trims(seed):
    rng, queue = random.Random(seed), SendQueue(1 << 21)
    for _ in range(300):
        slot, value = rng.randint(1, 9), rng.choice((b"", LARGE))
        learned = Learned(slot, (AcceptedValue(slot, OLD, value),))
        queue.put(rng.choice((accept(slot, value), learned, Learn(1, 2), Heartbeat(OLD, slot, 0))))
        if rng.random() < 0.7:
            queue.take()
        if rng.random() < 0.05:
            queue.trim(1000)
            assert queue.bytes <= 1000
    delivered(queue)
    assert queue.bytes == 0 and not queue._keys


def test_a_large_forwarded_result_does_not_block_control_messages():
    result = Forwarded(OLD, 1, 1, 0, LARGE, None)
    assert delivered(queue_of(result, HEARTBEAT)) == [replace(HEARTBEAT, overtook=True), result]


def test_queued_commit_notice_is_dropped_only_by_an_accept_that_says_as_much():
    ballot = Ballot(1, 1)
    accept = Accept(ballot, 9, b"value", 5)
    for notice, is_kept in [
        (Heartbeat(ballot, 5, 0), False),
        (Heartbeat(ballot, 6, 0), True),
        (Heartbeat(Ballot(2, 2), 5, 0), True),
        (Heartbeat(ballot, 5, 7), True),
    ]:
        queue = SendQueue(1 << 20)
        queue.put(notice)
        queue.put(accept)
        assert queue.take().messages == [notice] * is_kept + [accept]
