"""The work of one iteration of a node's event loop is bounded; the next iteration continues it."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from trio.testing import MockClock

from journal.entries import pack_offers
from journal.errors import OfferInvalid, Overloaded, Unavailable
from journal.intake.admission import Admission
from journal.intake.arrivals import Arrivals
from journal.intake.gate import unpack_batch, unpack_in_steps
from journal.intake.read_barriers import ReadBarriers
from journal.limits import Limits
from journal.node import Node
from journal.node.fold.tails import TailHub
from journal.offers import (
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Offer,
    Put,
    RawBatch,
    offer_to_raw,
    pack_batch,
    pack_offer,
)
from journal.space import Space
from journal.space.work import OFFER, OPERATION, PLAIN, UNKNOWN, run_to_completion, work_of
from journal.storage.log import LogStore
from journal.storage.memory import MemoryStorage
from journal.types import Revision, Slot
from tests.journal.node.cluster import put, running, submit
from tests.journal.space.world import LIMITS, World

WORK = 140
SMALL = Limits(entry_work_max=WORK, turn_work_max=WORK, turn_answers_max=5)


def puts(number: int, count: int) -> Offer:
    return Offer(mutations=tuple(Put(b"%03d/%03d" % (number, key), b"") for key in range(count)))


def slots(node: Node) -> list[int]:
    """Return how many keys each slot has changed."""
    changed: dict[int, int] = {}
    for commit in node.tails.read(Revision(0), 1 << 30).commits:
        changed[int(commit.slot)] = changed.get(int(commit.slot), 0) + len(commit.changes)
    return list(changed.values())


async def test_expensive_batch_is_split_across_slots(autojump_clock: MockClock) -> None:
    async with running(3, SMALL) as cluster:
        leader = await cluster.leader()
        offers = [puts(number, 20) for number in range(12)]
        verdicts = await submit(leader, *offers, client=b"much")
        assert verdicts == list(range(1, 13))
        assert slots(leader) == [40] * 6  # two offers cost 128
        assert await submit(leader, *offers, client=b"much") == verdicts
        await cluster.converge()


async def test_single_offer_over_the_work_limit_gets_its_own_slot(autojump_clock: MockClock) -> None:
    async with running(1, SMALL) as cluster:
        leader = await cluster.leader()
        assert await submit(leader, put("a"), puts(1, 500), put("b")) == [1, 2, 3]
        assert slots(leader) == [1, 500, 1]


async def test_keys_deleted_by_range_or_revocation_count_towards_an_entrys_work_limit(
    autojump_clock: MockClock,
) -> None:
    async with running(1, SMALL) as cluster:
        leader = await cluster.leader()
        for number in range(4):
            await submit(leader, puts(number, 30))
            bound = tuple(Put(b"bound/%d/%d" % (number, key), b"", number + 1) for key in range(30))
            await submit(leader, Offer(mutations=(LeaseGrant(number + 1, 60_000), *bound)))
        before = len(slots(leader))
        ranges = [DeleteRange(b"%03d" % number, b"%03d" % (number + 1)) for number in range(4)]
        revokes = [LeaseRevoke(number + 1) for number in range(4)]
        await submit(leader, *(Offer((each,)) for each in ranges), *(Offer((each,)) for each in revokes))
        assert slots(leader)[before:] == [30] * 8
        # Ranges that delete little share a slot.
        nothing = [Offer(mutations=(DeleteRange(b"none/%d" % number, b"none0"),)) for number in range(8)]
        await submit(leader, *nothing)
        assert leader.counters.entries_proposed == before + 8 + 1


def test_many_waiting_reads_or_failed_offers_are_answered_a_bounded_number_at_a_time() -> None:
    """This covers reads that are confirmed together, and offers that fail when their leader steps down."""
    answers: list[object] = []
    reads = ReadBarriers(100, 5.0, answers_max=5)
    for _ in range(12):
        reads.add(answers.append, 0.0, at_least=Revision(0), linearizable=False)
    for count in (5, 10, 12):
        assert reads.waiting > 0
        reads.answer(Slot(0), Revision(0))
        assert len(answers) == count
    assert reads.waiting == 0 and not reads.ready

    answers.clear()
    admission = Admission(Space(MemoryStorage()), SMALL, lambda _revision: "", lambda: 0.0)
    for number in range(12):
        batch = pack_batch(b"", 0, 0, [pack_offer(number, put("a"))])
        admission.submit(unpack_batch(batch, SMALL), answers.append)
    error = Unavailable("it has fallen")
    admission.fail(error, error)
    for count in (5, 10, 12):
        assert admission.failed and not admission.idle
        admission.answer_failed(5)
        assert answers == [error] * count
    assert admission.idle and not admission.failed


def test_leader_answers_a_bounded_number_of_duplicate_offers_at_a_time() -> None:
    space = Space(MemoryStorage())
    offers = [pack_offer(number, put("a")) for number in range(1, 61)]
    space.fold(Slot(1), pack_offers(0, [pack_batch(b"c", 0, 0, offers)]))
    admission, answers = Admission(space, SMALL, lambda _revision: "", lambda: 0.0), list[object]()
    for _ in range(6):
        admission.submit(unpack_batch(pack_batch(b"c", 0, 0, offers), SMALL), answers.append)
    assert admission.next_entry(0) is None and admission.waiting
    assert len(answers) == 3  # of 60 each


def test_work_estimate_of_an_offer_grows_with_its_operations() -> None:
    def cost(*mutations: Any, **conditions: Any) -> int:
        return work_of(offer_to_raw(1, Offer(mutations=mutations, **conditions)))

    assert cost(Put(b"a", b"")) == cost(Put(b"a", b""), reads=(b"a",), at=1) == PLAIN
    assert cost(Put(b"a", b""), Put(b"b", b""), reads=(b"a", b"b"), at=1) == 3 * PLAIN
    assert cost(Put(b"a", b""), Put(b"a", b"")) == OFFER + 2 * OPERATION
    assert cost(*(Put(b"%d" % number, b"") for number in range(9))) == OFFER + 9 * OPERATION
    assert cost(Put(b"a", b"", 7)) == OFFER + OPERATION
    assert cost(Put(b"a", b""), Put(b"b", b""), expect=((b"a", 0),)) == OFFER + 3 * OPERATION
    assert cost(DeleteRange(b"a", b"b")) == UNKNOWN + OFFER + OPERATION


def test_log_reads_to_name_conflicting_offers_are_bounded_per_tick() -> None:
    world = World()
    slots = 60
    for number in range(slots):
        world.offer(Offer((Put(b"k", b""),), label=f"offer {number}"))
    world.flush()
    hub = TailHub(world.space, LogStore(world.storage, LIMITS), replace(LIMITS, turn_work_max=100))
    revisions = [Revision(number) for number in range(1, slots + 1)]
    labels = [label for label in map(hub.label_of, revisions) if label]
    assert labels == [f"offer {number}" for number in range(len(labels))] and 0 < len(labels) <= 10
    hub.label_work = 0  # the next tick
    assert hub.label_of(revisions[-1]) == f"offer {slots - 1}"


def smallest(client: bytes, first: int, offers: int) -> bytes:
    """Return a batch whose offers each have the maximum number of minimal mutations."""
    many = Offer(mutations=tuple(Put(b"%d" % key, b"") for key in range(LIMITS.offer_operations_max)))
    return pack_batch(client, 0, 0, [pack_offer(first + number, many) for number in range(offers)])


def test_large_batch_is_validated_over_several_loop_iterations() -> None:
    taken: list[bytes] = []
    arrivals = Arrivals(LIMITS, lambda batch, *_others: taken.append(batch.client))
    answers: list[Any] = []
    arrivals.add(smallest(b"large", 1, 100), answers.append)
    arrivals.add(pack_batch(b"small", 0, 0, [pack_offer(1, put("a"))]), answers.append)
    turns = 0
    while arrivals:
        arrivals.work()
        assert taken[0] == b"small"
        assert arrivals.work_done <= LIMITS.arrivals_work_max + 4 * LIMITS.offer_operations_max
        turns += 1
    assert turns > 20
    assert taken == [b"small", b"large"] and answers == []


def test_batches_awaiting_validation_are_bounded_in_bytes() -> None:
    message = smallest(b"large", 1, 20)
    limits = replace(LIMITS, inflight_bytes_max=7 * len(message) // 2)
    taken: list[RawBatch] = []
    arrivals = Arrivals(limits, lambda batch, *_others: taken.append(batch))
    for _ in range(2):  # the bound is on waiting bytes, not on the total ever received
        for _ in range(3):
            arrivals.add(message, lambda _answer: None)
        with pytest.raises(Overloaded, match="inflight_bytes_max"):
            arrivals.add(message, lambda _answer: None)
        while arrivals:
            arrivals.work()
    assert len(taken) == 6


def test_burst_of_batches_is_validated_in_order_over_several_loop_iterations() -> None:
    taken: list[RawBatch] = []
    arrivals = Arrivals(LIMITS, lambda batch, *_others: taken.append(batch))
    for number in range(20):
        arrivals.add(smallest(b"%d" % number, 1, 1), lambda _answer: None)
    assert 0 < len(taken) < 20 and len(taken) + len(arrivals) == 20
    while arrivals:
        arrivals.work()
    assert [batch.client for batch in taken] == [b"%d" % number for number in range(20)]


@pytest.mark.parametrize(
    "spoil",
    [
        lambda data: data[:-1],
        lambda data: data + b"\0",
        lambda data: b"\x95" + data[1:],
        lambda data: data.replace(b"\xa0", b"\xa1", 1),
        lambda data: b"",
        lambda data: b"\0",
        lambda data: msgpack.packb([b"c", 0, 0, []]),
        lambda data: msgpack.packb([7, 0, 0, [1]]),
        lambda data: msgpack.packb([b"c", 0, 0, [1]]),
        lambda data: msgpack.packb([b"c", 0, 0, [[1, "", 0, [], [], [], [[0, b"k", bytes(1600 << 10), 0]]]]]),
    ],
)
def test_incremental_and_one_shot_validation_report_the_same_error_location(
    spoil: Callable[[bytes], bytes],
) -> None:
    data = spoil(smallest(b"c", 1, 2))
    with pytest.raises(OfferInvalid) as at_once_:
        unpack_batch(data, LIMITS)
    with pytest.raises(OfferInvalid) as in_steps:
        run_to_completion(unpack_in_steps(data, LIMITS))
    assert in_steps.value.where == at_once_.value.where


def test_incremental_and_one_shot_decoding_give_the_same_batch() -> None:
    data = smallest(b"c", 1, 3)
    assert run_to_completion(unpack_in_steps(data, LIMITS)) == unpack_batch(data, LIMITS)


async def test_large_batch_commits_and_a_large_malformed_one_is_refused(
    autojump_clock: MockClock,
) -> None:
    async with running(1) as cluster:
        leader = await cluster.leader()
        answers: list[Any] = []
        leader.submit(smallest(b"large", 1, 20), answers.append)
        leader.submit(smallest(b"wrong", 1, 20)[:-1], answers.append)
        await cluster.until(lambda: len(answers) == 2)
        assert isinstance(answers[0], OfferInvalid) and answers[1] == list(range(1, 21))
        await cluster.converge()
