"""Footprint limits: a small offer that would cost much memory or storage is rejected, naming the limit."""

import random
from dataclasses import replace

import msgpack
import pytest

from journal.intake.admission import Admission
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.offers import (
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
    pack_batch,
    pack_offer,
)
from journal.space import MISSING, Space
from journal.types import Revision, Slot
from tests.harness.sets import in_ci
from tests.journal.node.cluster import running, submit

KB = 1_000
SMALL = Limits(offer_result_bytes_max=1_000 * KB, offer_replaced_bytes_max=2_000 * KB)
RESULT = Rejected(Reason.LIMIT, "mutations", field="offer_result_bytes_max")
REPLACED = Rejected(Reason.LIMIT, "mutations", field="offer_replaced_bytes_max")


def large(key=b"big", size=100 * KB, lease=0):
    return Put(key, msgpack.packb({"pad": "x" * size, "s": list(range(-50, 0))}), lease)


def adding(count, key=b"big"):
    return Offer(tuple(SetAdd(key, "s", (number,)) for number in range(count)))


class Leader:
    """A leader's admission and key space. Proposals stay in flight until ``fold`` is called."""

    def __init__(self, limits=SMALL):
        self.limits = limits
        self.space = Space(MISSING)
        self.admission = Admission(self.space, limits, lambda _revision: "", lambda: 0.0)
        self.in_flight = []
        self.outcomes = []
        self.older = []
        self.turns = 0

    def propose(self, *offers, client=b""):
        """Submit and propose ``offers``; return a list that receives their verdicts after ``fold``."""
        verdicts = []
        packed = [pack_offer(number, offer) for number, offer in enumerate(offers, 1)]
        self.admission.submit(unpack_batch(pack_batch(client, 0, 0, packed), self.limits), verdicts.extend)
        self._propose_waiting()
        return verdicts

    def _propose_waiting(self):
        while self.admission.waiting:
            self.turns += 1
            if (proposal := self.admission.next_entry(0)) is not None:
                self.in_flight.append(proposal.value)
                self.admission.proposed(Slot(self.space.applied + len(self.in_flight)), proposal, 0.0)

    def fold(self):
        while self.in_flight:
            entry = self.in_flight.pop(0)
            folded = self.space.fold(Slot(self.space.applied + 1), entry)
            self.outcomes.append(len(folded.outcome))
            self.older.append(folded.older_bytes)
            self.admission.folded(folded, entry, now=0.0, sync_s=0.0)
            self._propose_waiting()
        assert self.admission.idle and self.admission.waiting_bytes == self.admission.bytes == 0

    def decide(self, *offers, client=b""):
        verdicts = self.propose(*offers, client=client)
        self.fold()
        return verdicts

    def fill(self, count, lease=0):
        for number in range(count):
            self.decide(Offer((large(b"k/%03d" % number, lease=lease),)))


@pytest.mark.parametrize(
    "mutation",
    [
        lambda number: SetAdd(b"big", "s", (number,)),
        lambda number: SetRemove(b"big", "s", (-1 - number,)),
        lambda number: Adjust(b"big", {"n": number}),
    ],
    ids=["add", "remove", "adjust"],
)
def test_offer_that_computes_too_many_bytes_is_rejected_without_affecting_its_batch(mutation):
    leader = Leader()
    leader.decide(Offer((large(),)))
    within, over = (Offer(tuple(map(mutation, numbers))) for numbers in (range(9), range(9, 20)))
    assert leader.decide(within, over, Offer((Put(b"next", b""),))) == [2, RESULT, 3]


def test_result_size_limit_counts_large_values_whose_put_is_not_yet_committed():
    assert Leader().decide(Offer((large(), *adding(11).mutations))) == [RESULT]
    assert Leader().decide(Offer((large(),)), adding(11)) == [1, RESULT]
    leader = Leader()
    leader.propose(Offer((large(),)))
    assert leader.decide(adding(11)) == [RESULT]


def test_size_limit_tracks_a_value_that_grows_or_is_replaced_within_an_offer():
    leader = Leader()
    leader.decide(Offer((large(),)))
    assert leader.decide(Offer((large(size=0), *adding(500).mutations))) == [2]
    members = [SetAdd(b"big", "s", (f"{number:0200}",)) for number in range(100)]
    assert leader.decide(Offer(tuple(members))) == [RESULT]


@pytest.mark.parametrize(
    "mutations",
    [
        [DeleteRange(b"k/", b"k0")],
        [DeleteRange(b"k/%03d" % number, b"k/%03d0" % number) for number in range(100)],
        [Delete(b"k/%03d" % number) for number in range(100)],
        [Put(b"k/%03d" % number, b"") for number in range(100)],
    ],
    ids=["range", "ranges", "deletes", "puts"],
)
def test_offer_that_overwrites_or_deletes_too_many_bytes_is_rejected(mutations):
    leader = Leader()
    leader.fill(25)
    assert leader.decide(Offer(tuple(mutations))) == [REPLACED]
    assert leader.decide(*[Offer((Delete(b"k/%03d" % number),)) for number in range(25)]) == [*range(26, 51)]


def test_deleted_bytes_limit_counts_overlapping_ranges_once_and_exempts_lease_revocation():
    leader = Leader()
    leader.decide(Offer((LeaseGrant(7, 1_000),)))
    leader.fill(40, lease=7)
    assert leader.decide(Offer((DeleteRange(b"k/000", b"k/010"),) * 100)) == [42]
    assert leader.decide(Offer((LeaseRevoke(7),))) == [43]


def test_leader_measures_a_large_range_delete_over_several_loop_iterations():
    leader = Leader(Limits(entry_work_max=40))
    leader.decide(Offer(tuple(Put(b"k/%03d" % number, b"") for number in range(1_000))))
    leader.turns = 0
    assert leader.decide(Offer((DeleteRange(b"k/", b"k0"),))) == [2]
    assert leader.turns > 5


def test_range_measurement_yields_often_enough_not_to_block_keep_alives():
    leader = Leader(Limits())
    for thousand in range(5):
        leader.decide(Offer(tuple(Put(b"k/%d/%03d" % (thousand, number), b"") for number in range(1_000))))
    leader.turns = 0
    assert leader.decide(Offer((DeleteRange(b"k/", b"k0"),))) == [6]
    assert leader.turns > 6


def test_leader_does_not_measure_the_size_of_a_retried_decided_offer_again():
    leader, deletion = Leader(Limits(entry_work_max=40)), Offer((DeleteRange(b"k/", b"k0"),))
    leader.decide(Offer(tuple(Put(b"k/%03d" % number, b"") for number in range(1_000))))
    assert leader.decide(deletion, client=b"impatient") == [2]
    leader.turns = 0
    assert leader.decide(deletion, client=b"impatient") == [2]
    assert leader.turns == 1


def test_offers_that_compute_large_values_are_spread_over_entries_with_few_in_flight():
    leader = Leader()
    verdicts = leader.propose(Offer((large(),)), *[Offer((Adjust(b"big", {"n": 1}),))] * 400)
    assert len(leader.in_flight) <= 2
    leader.fold()
    assert verdicts == list(range(1, 402))
    assert max(leader.outcomes) < 9_000 * KB


def emptying(key):
    return Put(key, b"")


@pytest.mark.parametrize(
    ("mutation", "together"),
    in_ci(2, [(Delete, 300), (emptying, 1), (Delete, 1), (Delete, 10), (emptying, 10), (emptying, 300)]),
)
def test_small_offers_that_replace_large_values_are_spread_over_log_entries(mutation, together):
    leader = Leader()
    leader.fill(300)
    offers = [pack_offer(number, Offer((mutation(b"k/%03d" % number),))) for number in range(300)]
    verdicts = []
    for first in range(0, 300, together):
        batch = pack_batch(b"", 0, 0, offers[first : first + together])
        leader.admission.submit(unpack_batch(batch, leader.limits), verdicts.extend)
    leader._propose_waiting()
    leader.fold()
    assert verdicts == list(range(301, 601))
    assert max(leader.older) < 9_000 * KB


def test_retried_offer_keeps_its_verdict_after_the_value_changes_size():
    leader = Leader()
    leader.decide(Offer((large(),)))
    assert leader.decide(adding(11), client=b"refused") == [RESULT]
    leader.decide(Offer((large(size=0),)))
    assert leader.decide(adding(11), client=b"refused") == [RESULT]
    assert leader.decide(adding(11), client=b"accepted") == [3]
    leader.decide(Offer((large(),)))
    assert leader.decide(adding(11), client=b"accepted") == [3]


@pytest.mark.parametrize("seed", in_ci(5, range(20)))
def test_no_accepted_offer_stores_more_computed_bytes_than_the_limit(seed):
    rng, most = random.Random(seed), 20 * KB
    leader = Leader(Limits(offer_result_bytes_max=most, entry_work_max=1))  # an entry for each offer

    def mutation():
        key, kind = rng.choice((b"a", b"b")), rng.randrange(12)
        if not kind:
            return large(key, rng.choice((0, 500, 5 * KB)))
        if kind < 6:
            return Adjust(key, {f"field {rng.randrange(50)}": 2**40})
        return SetAdd(key, rng.choice("st"), (str(rng.random()) * rng.randrange(1, 9),))

    verdicts = [leader.decide(Offer((large(b"a", 0), large(b"b", 0))))]
    for _ in range(60):
        verdicts.append(leader.propose(Offer(tuple(mutation() for _ in range(rng.randrange(1, 20))))))
        if rng.random() < 0.3:
            leader.fold()
    leader.fold()
    assert [RESULT] in verdicts and leader.space.revision > 5
    assert max(leader.outcomes) < most + KB


async def test_all_nodes_record_the_same_rejection_of_an_offer_over_the_size_limit(autojump_clock):
    async with running(3) as cluster:
        leader = await cluster.leader()
        await submit(leader, Offer((large(size=500 * KB),)))
        assert await submit(leader, adding(1_000), client=b"c") == [RESULT]
        await cluster.converge()
        assert [node.outcome(b"c", 1) for node in cluster.nodes.values()] == [RESULT] * 3
        assert len({node.space.chain for node in cluster.nodes.values()}) == 1


@pytest.mark.parametrize("recent_bytes", [1, 10_000 * KB], ids=["from the log", "from memory"])
async def test_tail_reads_of_computed_values_respect_the_size_limit(autojump_clock, recent_bytes):
    async with running(1, replace(SMALL, tail_recent_bytes_max=recent_bytes)) as cluster:
        leader = await cluster.leader()
        await submit(leader, Offer((large(),)))
        for _ in range(150):
            await submit(leader, Offer((Adjust(b"big", {"n": 1}),)))
        assert len(leader.tails.read(Revision(100), 250 * KB).commits) == 3
        assert sum(len(each.outcome) for each in leader.tails._recent) < recent_bytes + 250 * KB


def limit(name):
    return Rejected(Reason.LIMIT, "mutations", field=name)


@pytest.mark.parametrize("kind", ["reads", "expect"])
def test_values_that_conditions_name_count_towards_the_limit(kind):
    leader = Leader()
    leader.fill(30)

    def naming(count):
        keys = [b"k/%03d" % number for number in range(count)]
        if kind == "reads":
            return Offer((Put(b"out", b""),), reads=tuple(keys), at=Revision(30))
        return Offer((Put(b"out", b""),), expect=tuple(zip(keys, range(1, 31), strict=False)))

    leader.limits = leader.admission._limits = replace(SMALL, entry_work_max=500)
    assert leader.decide(naming(19), naming(21)) == [31, REPLACED]


def test_batch_of_small_offers_that_read_large_values_is_split():
    leader = Leader(replace(SMALL, entry_work_max=500))
    leader.fill(40)
    reads = [Offer((Put(b"out", b""),), reads=(b"k/%03d" % number,), at=Revision(40)) for number in range(40)]
    slots = len(leader.outcomes)
    assert leader.decide(*reads) == list(range(41, 81))
    assert len(leader.outcomes) - slots >= 4


def test_one_offer_deletes_a_limited_number_of_keys_by_ranges():
    leader = Leader(replace(SMALL, offer_deleted_keys_max=10))
    leader.decide(Offer(tuple(Put(b"%c%d" % (name, number), b"") for name in b"abc" for number in range(5))))
    ranges = [DeleteRange(bytes([name]), bytes([name + 1])) for name in b"abc"]
    assert leader.decide(Offer(tuple(ranges)), Offer(tuple(ranges[:2]))) == [
        limit("offer_deleted_keys_max"),
        2,
    ]


def test_one_offer_decodes_a_limited_number_of_bytes_and_each_value_counts_once():
    leader = Leader(replace(SMALL, offer_decoded_bytes_max=250 * KB))
    leader.fill(3)
    adjusts = tuple(Adjust(b"k/%03d" % number, {"n": 1}) for number in range(3))
    assert leader.decide(Offer(adjusts), Offer(adjusts[:2] * 3)) == [limit("offer_decoded_bytes_max"), 4]


def test_only_the_first_lease_that_an_offer_revokes_is_exempt():
    leader = Leader()
    for lease in (1, 2):
        leader.decide(Offer((LeaseGrant(lease, 1000),)))
        for number in range(25):
            leader.decide(Offer((large(b"%d/%d" % (lease, number), lease=lease),)))
    both, first, second = (Offer(tuple(map(LeaseRevoke, leases))) for leases in ((1, 2), (1,), (2,)))
    slots = len(leader.outcomes)
    assert leader.decide(both) == [REPLACED]
    leader.limits = leader.admission._limits = replace(SMALL, entry_work_max=500)
    assert leader.decide(first, second) == [53, 54]
    assert len(leader.outcomes) - slots == 3, "large leases end in entries of their own"


def test_lease_over_its_size_limit_can_shrink_but_not_grow():
    leader = Leader(replace(SMALL, lease_bytes_max=450 * KB))
    leader.decide(Offer((LeaseGrant(1, 1000), LeaseGrant(2, 1000))))
    leader.fill(5, lease=1)
    refused = [large(b"new", lease=1), large(b"k/000", 101 * KB, lease=1), SetAdd(b"k/000", "s", (7,))]
    for mutation in refused:
        assert leader.decide(Offer((mutation,))) == [limit("lease_bytes_max")]
    allowed = [
        Put(b"small", b"v", 1),
        large(b"new", lease=2),
        large(b"k/000", lease=1),
        SetRemove(b"k/000", "s", (-1,)),
        Delete(b"k/001"),
        large(b"k/001", lease=1),
    ]
    for mutation in allowed:
        assert type(leader.decide(Offer((mutation,)))[0]) is int, mutation


def test_only_short_keys_are_bound_once_leased_keys_take_too_much_memory():
    leader = Leader(replace(SMALL, leased_key_bytes_max=5_000))
    leader.decide(Offer((LeaseGrant(1, 1000),)))
    names = [b"a" * 4000, b"b" * 4000, b"c" * 257, b"d" * 256, b"a" * 4000]
    verdicts = [leader.decide(Offer((Put(name, b"", 1),)))[0] for name in names]
    assert verdicts == [2, 3, limit("leased_key_bytes_max"), 4, 5]
    assert leader.decide(Offer((Put(b"c" * 4000, b""),))) == [6]
