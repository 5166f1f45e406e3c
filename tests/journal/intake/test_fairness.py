"""Parties share the leader by the work that they cause. ``tests/sim/greedy.py`` tries whole nodes."""

from collections import Counter
from itertools import count
from typing import Any

import msgpack
import pytest

from journal.errors import Overloaded
from journal.intake.admission import PAUSED_MEASUREMENTS_MAX, PIPELINE_ENTRIES, STEPPED_WEIGHT
from journal.intake.arrivals import Arrivals
from journal.intake.compares import Compare, deferred
from journal.intake.compares import Test as Comparison
from journal.intake.fair_queue import OVERTAKING_BYTES_MAX, WINDOW_BYTES_MIN, FairQueue
from journal.intake.gate import unpack_batch
from journal.intake.parties import party_of
from journal.intake.work_queue import DEBT_ROUNDS_MAX, WorkQueue
from journal.limits import Limits
from journal.node.requests import forwarding
from journal.offers import (
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Offer,
    Put,
    SetAdd,
    pack_batch,
    pack_offer,
    prefix_range,
)
from journal.paxos.messages import Forward
from journal.security.identity import Identity, Role
from journal.security.policy import Caller
from tests.journal.intake.test_aside import rows_read
from tests.journal.intake.test_rewrites import Leader, grow_old
from tests.journal.space.world import LIMITS, World, batch
from tests.support.journal.forwarding import forwarded

__all__ = ["rows_read"]

SMALL = Limits(entry_work_max=100)
PUT = Offer((Put(b"other", b""),))
FAILING = Adjust(b"absent", {"n": 1})
RANGE = prefix_range(b"r/")
SHOP, BANK = (Caller(Identity("test", Role.API, name)) for name in ("shop", "bank"))

_sequences = count(0, 5_000)


def send(leader: Leader, party: str, *offers: Offer, client: bytes = b"") -> list[Any]:
    """Queue a batch; return a list that receives its verdicts."""
    verdicts: list[Any] = []
    first = next(_sequences)
    packed = [pack_offer(first + number, offer) for number, offer in enumerate(offers)]
    raw = unpack_batch(pack_batch(client, first, 0, packed), LIMITS)
    leader.admission.submit(raw, verdicts.extend, party=party)  # type: ignore[arg-type]
    return verdicts


def filling(keys: int, value: bytes = b"", lease: int = 0) -> Offer:
    return Offer(tuple(Put(b"r/%04d" % number, value, lease) for number in range(keys)))


def folded_before_small_write(leader: Leader, offers: list[Offer]) -> int:
    """Return how many of one party's ``offers`` are folded before a write that comes once they are begun."""
    verdicts = send(leader, "greedy", *offers)
    leader.propose()
    small, folded = send(leader, "other", PUT), -1
    while not small:
        leader.propose()
        folded += sum(len(each[3]) for each in msgpack.unpackb(leader.in_flight[0][1:])[1])
        leader.fold_slot()
    leader.fold()
    assert len(verdicts) == len(offers)
    return folded


def served(queue: WorkQueue[str], costs: dict[str, int], items: int) -> str:
    order = ""
    for _ in range(items):
        order += (item := queue.first())
        queue.pop(costs.get(item, 1))
    return order


def test_small_write_goes_between_the_steps_that_measure_a_large_deletion() -> None:
    leader = Leader(SMALL)
    send(leader, "greedy", filling(1_000))
    leader.propose()
    leader.fold()
    deleted = send(leader, "greedy", Offer((DeleteRange(*RANGE),)))
    assert leader.admission.next_entry(0) is None, "it is being measured"
    small = send(leader, "other", PUT)
    leader.propose()
    leader.fold()
    assert (small, deleted) == ([2], [3])


def test_few_deletions_are_measured_at_a_time_however_many_parties_send_one() -> None:
    leader = Leader(SMALL)
    send(leader, "greedy", filling(1_000))
    leader.propose()
    leader.fold()
    for number in range(3 * PAUSED_MEASUREMENTS_MAX):
        send(leader, f"greedy {number}", Offer((DeleteRange(*RANGE),)))
    measured = []
    while leader.admission.next_entry(0) is None:
        measured.append(sum(part.measuring is not None for part in leader.admission._queue))
    assert max(measured) == PAUSED_MEASUREMENTS_MAX + 1


def test_parties_get_equal_work_however_many_clients_they_have() -> None:
    queue = WorkQueue[str](10)
    for number in range(500):
        queue.add("a", b"%d" % number, "a")
        queue.add("b", b"", "b")
    turns = Counter(served(queue, {"a": 50, "b": 5}, 110))
    assert turns == {"a": 10, "b": 100}


def test_clients_of_one_party_take_turns() -> None:
    queue = WorkQueue[str](10)
    for item in "aaab":
        queue.add("party", item.encode(), item)
    assert served(queue, {}, 4) == "abaa"


def test_debt_outlasts_an_empty_queue_but_only_for_a_few_rounds() -> None:
    queue = WorkQueue[str](1)
    queue.add("a", b"", "a")
    served(queue, {"a": 10**6}, 1)
    for item in "a" + "b" * 20:
        queue.add(item, b"", item)
    assert served(queue, {}, 21).index("a") == DEBT_ROUNDS_MAX + 1


def test_party_is_the_identity_or_else_the_client_or_else_the_connection() -> None:
    first, second = Caller(address="host:1"), Caller(address="host:2")
    assert party_of(b"1", SHOP) == party_of(b"2", SHOP._replace(address="host:2")) != party_of(b"1", BANK)
    assert party_of(b"1", first) == party_of(b"1", second) != party_of(b"2", first)
    assert party_of(b"", first) != party_of(b"", second)


@pytest.mark.parametrize(
    ("stored", "offer"),
    [
        (filling(500), Offer((DeleteRange(*RANGE), FAILING))),
        (Offer((LeaseGrant(1, 1000), *filling(500, lease=1).mutations)), Offer((LeaseRevoke(1), FAILING))),
        (
            Offer((LeaseGrant(1, 1000), *filling(4, bytes(1_000_000), 1).mutations)),
            Offer((LeaseRevoke(1), FAILING)),
        ),
        (filling(1, msgpack.packb({"pad": bytes(200_000), "n": 0})), Offer((Adjust(b"r/0000", {"n": 1}),))),
        (filling(1, bytes(1_000_000)), Offer((Delete(b"r/0000"), FAILING))),
        (PUT, Offer((SetAdd(b"absent", "s", tuple(range(500))),))),
    ],
    ids=["range", "lease of many keys", "lease of large values", "adjust", "delete", "members"],
)
def test_small_write_waits_for_one_expensive_offer(stored: Offer, offer: Offer) -> None:
    leader = Leader(SMALL)
    for mutation in stored.mutations[:5]:
        leader.world.offer(Offer((mutation,)))
    leader.world.offer(Offer(stored.mutations[5:] or PUT.mutations))
    assert folded_before_small_write(leader, [offer] * 10) == 1


def test_small_write_waits_for_one_pipeline_of_plain_puts() -> None:
    limit = (PIPELINE_ENTRIES + 1) * SMALL.entry_work_max
    assert limit // 2 < folded_before_small_write(Leader(SMALL), [PUT] * 4_000) <= limit


def test_party_pays_for_its_bytes() -> None:
    leader, large = Leader(SMALL), Offer((Put(b"large", bytes(60_000)),))
    imported = [send(leader, "greedy", large) for _ in range(3)]
    small = send(leader, "other", PUT)
    leader.fold()
    assert imported[0] < small < imported[1]


@pytest.mark.parametrize("is_in_flight", [True, False])
@pytest.mark.parametrize("deletion", [DeleteRange(*RANGE), LeaseRevoke(1)], ids=repr)
def test_deletion_pays_for_the_keys_that_are_put_ahead_of_it(deletion: Any, is_in_flight: bool) -> None:
    leader, deletions = Leader(Limits(entry_work_max=1_000)), [Offer((deletion, FAILING))] * 50
    leader.decide(Offer((LeaseGrant(1, 1000),)))
    if is_in_flight:
        send(leader, "greedy", filling(200, lease=1))
    offers = deletions if is_in_flight else [filling(200, lease=1), *deletions]
    assert folded_before_small_write(leader, offers) <= 2 * PIPELINE_ENTRIES // STEPPED_WEIGHT + 2


def test_offer_whose_compares_the_leader_evaluates_ends_its_partys_turn() -> None:
    leader = Leader(SMALL)
    offer = deferred(PUT, [Compare((b"other", b"other\0"), Comparison("version", 2, 99), True)])
    assert offer is not None
    results = [send(leader, "greedy", offer) for _ in range(3)]
    small = send(leader, "other", Offer((Put(b"small", b""),)))
    leader.fold()
    assert results[0] < small < results[1]


@pytest.fixture
def small_index(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 5_000)


@pytest.mark.usefixtures("small_index")
@pytest.mark.parametrize("ages_by", ["folded puts", "puts in flight", "a lease's end in flight"])
def test_batch_of_conditions_on_a_large_old_range_reads_it_once(ages_by: str, rows_read: Any) -> None:
    leader = Leader(Limits(entry_work_max=300))
    long_keys = Offer((LeaseGrant(1, 1000), *(Put(bytes([name]) * 3_000, b"", 1) for name in b"xy")))
    if "lease" in ages_by:
        leader.world.offer(long_keys)
    leader.world.offer(filling(400))
    offer = Offer(PUT.mutations, ranges=(RANGE,), at=leader.space.revision)
    if ages_by == "folded puts":
        grow_old(leader, offer.at)
    else:
        send(leader, "greedy", Offer((LeaseRevoke(1),)) if "lease" in ages_by else long_keys)
        leader.turn()
    rows_read()
    verdicts = send(leader, "greedy", *[offer] * 20)
    leader.fold()
    assert all(isinstance(verdict, int) for verdict in verdicts) and rows_read() < 2 * 400


@pytest.mark.usefixtures("small_index")
def test_conditions_on_a_small_old_range_share_entries_by_their_scans() -> None:
    leader = Leader(SMALL)
    leader.world.offer(filling(20))
    offer = grow_old(leader, leader.space.revision)._replace(ranges=(RANGE,))
    send(leader, "greedy", *[offer] * 9)
    leader.propose()
    assert len(leader.in_flight) == 3


def test_recent_condition_pays_for_the_unchanged_keys_that_it_looks_up() -> None:
    leader = Leader(SMALL)
    leader.world.offer(filling(900), PUT)
    offer = Offer(PUT.mutations, ranges=(RANGE,), at=leader.space.revision - 1)
    assert folded_before_small_write(leader, [offer] * 10) <= 2


def test_revocation_and_grant_do_not_overtake_the_expiry_of_their_lease() -> None:
    leader = Leader(SMALL)
    leader.decide(Offer((LeaseGrant(1, 1000),)))
    send(leader, "holder", PUT)
    leader.submit(Offer((LeaseRevoke(1),)))
    send(leader, "holder", Offer((LeaseRevoke(1),)), Offer((LeaseGrant(1, 1000),)))
    leader.fold()
    assert 1 in leader.space.leases


@pytest.mark.parametrize("limits", [{"offers_inflight_max": 64}, {"inflight_bytes_max": 2_048}], ids=str)
def test_party_with_many_clients_leaves_room_at_the_leader(limits: Any) -> None:
    leader = Leader(Limits(**limits))
    with pytest.raises(Overloaded):
        for number in range(100):
            send(leader, "greedy", PUT, client=b"%d" % number)
    send(leader, "other", PUT)


def test_party_with_many_clients_leaves_room_for_validation() -> None:
    taken: list[Any] = []
    limits = Limits(inflight_bytes_max=2_048, arrivals_work_max=1)
    arrivals = Arrivals(limits, lambda _batch, _reply, party: taken.append(party))
    with pytest.raises(Overloaded):
        for number in range(100):
            arrivals.add(batch(PUT, client=b"%d" % number), taken.append, SHOP)
    arrivals.add(batch(PUT), taken.append, BANK)


@pytest.mark.parametrize(("limit", "most"), [("CALLS_MAX", 64), ("BYTES_MAX", 2_048)])
async def test_party_with_many_clients_leaves_room_at_a_follower(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch, limit: str, most: int
) -> None:
    monkeypatch.setattr(forwarding, limit, most)
    results: list[Any] = []
    async with forwarded() as world:
        world.lose(Forward)
        with pytest.raises(Overloaded):
            for number in range(100):
                world.follower.submit(batch(PUT, client=b"%d" % number), results.append, SHOP, forward=True)
        world.follower.submit(batch(PUT), results.append, BANK, forward=True)
        world.follower.keep_alive(1, results.append, caller=BANK, forward=True)
        await world.cluster.kill(world.follower.config.node)


def test_party_whose_batches_fill_the_window_keeps_no_other_out() -> None:
    queue = FairQueue[str]()
    queue.note_bypass("slow", WINDOW_BYTES_MIN)
    queue.note_bypass("slow", OVERTAKING_BYTES_MAX)
    queue.add("slow", b"", 1, "slow")
    assert queue.must_wait("slow", b"new", 1) and not queue.must_wait("other", b"", WINDOW_BYTES_MIN // 2)
    queue.note_bypass("other", WINDOW_BYTES_MIN // 2)
    queue.add("other", b"", 1_000, "other")
    assert queue.take() == []
    queue.note_answered("other", WINDOW_BYTES_MIN // 2)
    assert queue.take() == ["other"]


@pytest.mark.parametrize("size", [OVERTAKING_BYTES_MAX // 8, OVERTAKING_BYTES_MAX // 2])
def test_parties_that_wait_for_the_disks_keep_no_other_out_of_the_window(size: int) -> None:
    leader, large = Leader(), Offer((Put(b"large", bytes(WINDOW_BYTES_MIN // 4)),))
    leader.admission._backlog.note_commit(20 * WINDOW_BYTES_MIN, -60.0)  # the window was wide
    for party in "abc" * 20:
        send(leader, party, large, client=party.encode())
    for second in range(10):
        leader.admission.note_disks(second, are_behind=True)
        verdicts = send(leader, "modest", Offer((Put(b"small", bytes(size)),)))
        leader.fold_queued()
        assert verdicts


def test_clients_of_one_party_divide_its_share_of_a_congested_link() -> None:
    queue = FairQueue[str]()
    for number in range(50):
        queue.add("many", b"%d" % number, 1_000, "many")
    queue.add("one", b"", 2_000, "one")
    assert queue.take().index("one") <= 2


def test_recent_range_over_large_uncached_values_is_charged_for_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.recent.LOADED_BYTES_PER_STEP", 25_000)
    world = World(cache_bytes_max=20_000)
    world.offer(filling(30, bytes(10_000)), PUT)
    world.flush()
    offer = Offer((Put(b"mine", b""),), ranges=(RANGE,), at=1)
    assert folded_before_small_write(Leader(world=world), [offer] * 200) < 20
