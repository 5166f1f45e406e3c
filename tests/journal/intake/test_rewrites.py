"""Offers whose ranges hold many tombstones cost by the live keys, and have the effect of the original."""

import random
from collections.abc import Sequence
from itertools import count
from typing import Any

import msgpack
import pytest

from journal.commits import commits
from journal.entries import pack_compaction, unpack_offers
from journal.errors import InvalidRequest
from journal.intake import rewrites
from journal.intake.admission import Admission
from journal.intake.entry_check import EntryValidator, check_entry
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.node.requests.duplicates import compared
from journal.offers import (
    DELETE,
    DELETE_RANGE,
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Mutation,
    Offer,
    Put,
    Reason,
    Rejected,
    Verdict,
    prefix_range,
)
from journal.space.attempt import Attempt
from journal.space.versions import Versions
from journal.space.work import run_to_completion
from journal.types import Revision, Slot
from tests.journal.node.cluster import running, submit
from tests.journal.space.indexed import compact, index_all, restart, work_of
from tests.journal.space.world import LIMITS, World, batch, entry
from tests.support.journal.markers import CountingStorage

QUEUE = prefix_range(b"q/")
LIVE = [b"q/a", b"q/z"]
CLEAR = Offer((DeleteRange(*QUEUE),))
MAP = msgpack.packb({"n": 0})


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 300)
    monkeypatch.setattr("journal.space.spans.SPAN_KEYS", 4)
    monkeypatch.setattr(rewrites, "TOMBSTONES_MIN", 10)
    monkeypatch.setattr(rewrites, "MARKERS_PER_TOMBSTONE", 16)
    monkeypatch.setattr(rewrites, "ROWS_TOGETHER", 4)
    for module in ("space.conditions", "space.reached", "intake.rewrites"):
        monkeypatch.setattr(f"journal.{module}.FOLD_SCAN_RECORDS_MAX", 500)


@pytest.fixture
def coarse_index(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the index from telling a span's tombstones apart, as it cannot while it is being built."""
    monkeypatch.setattr("journal.space.dead_ranges.RANGE_DELETIONS", 10**6)
    monkeypatch.setattr("journal.space.spans.GAPS_KEPT", 0)


class Leader:
    """A leader's admission and key space. Entries stay in flight until ``fold`` is called."""

    def __init__(self, limits: Limits = LIMITS, world: World | None = None) -> None:
        self.world = world or World()
        self.space = self.world.space
        self.admission = Admission(self.space, limits, lambda _revision: "", lambda: 0.0)
        self.in_flight: list[bytes] = []
        self.commits: list[Any] = []

    def submit(self, *offers: Offer, client: bytes = b"") -> list[Verdict]:
        """Queue ``offers``; return a list that receives their verdicts."""
        verdicts: list[Any] = []
        self.admission.submit(unpack_batch(batch(*offers, client=client), LIMITS), verdicts.extend)  # type: ignore[arg-type]
        return verdicts

    def turn(self) -> None:
        slot = Slot(self.space.applied + len(self.in_flight) + 1)
        if (proposal := self.admission.next_entry(0, slot)) is not None:
            check_entry(proposal.value)
            self.in_flight.append(proposal.value)
            self.admission.proposed(slot, proposal, 0.0)

    def propose(self) -> None:
        while self.admission.waiting:
            self.turn()

    def fold_slot(self) -> None:
        value = self.in_flight.pop(0)
        folded = self.world.fold(value)
        self.commits += commits(folded.slot, value, folded.outcome)
        self.admission.folded(folded, value, now=0.0, sync_s=0.0)

    def fold_queued(self) -> None:
        """Decide all offers but those that wait for a long check."""
        self.propose()
        while self.in_flight:
            self.fold_slot()
            self.propose()

    def fold(self) -> None:
        self.fold_queued()
        while self.admission.has_checks:
            self.admission.check_step()
            self.fold_queued()
        assert self.admission.idle and self.admission.waiting_bytes == 0

    def decide(self, *offers: Offer, client: bytes = b"") -> list[Verdict]:
        verdicts = self.submit(*offers, client=client)
        self.fold()
        return verdicts

    def last_logged(self) -> Any:
        return unpack_offers(self.world.entries[-1])[1][0][3][0]


def come_and_go(tombstones: int) -> list[Offer]:
    keys = [b"q/m%05d" % number for number in range(tombstones)]
    groups = [keys[first : first + 200] for first in range(0, tombstones, 200)]
    return [
        Offer(tuple(Put(key, b"") if is_put else Delete(key) for key in group))
        for group in groups
        for is_put in (True, False)
    ]


def aged(tombstones: int = 600, live: Sequence[bytes] = LIVE, limits: Limits = LIMITS) -> Leader:
    leader = Leader(limits)
    for offer in (Offer(tuple(Put(key, MAP) for key in live)), *come_and_go(tombstones)):
        leader.world.offer(offer)
    index_all(leader.world)
    return leader


def grow_old(leader: Leader, at: int) -> Offer:
    """Push revision ``at`` out of the index of recent keys; return an offer conditional on the queue then."""
    while leader.space.conditions.recent_floor <= at:
        leader.world.offer(Offer((Put(b"other", b""),)))
    return Offer((Put(b"done", b""),), ranges=(prefix_range(b"p/"), QUEUE), at=at)


def changed_keys(leader: Leader) -> list[bytes]:
    return [change.key for change in leader.commits[-1].changes]


def delete_and_grow_old(leader: Leader, key: bytes) -> None:
    leader.decide(Offer((Put(key, b""),)), Offer((Delete(key),)))
    grow_old(leader, leader.space.revision)


def is_over_scan_limit(verdicts: list[Verdict]) -> bool:
    return isinstance(verdicts[0], Rejected) and verdicts[0].field == "FOLD_SCAN_RECORDS_MAX"


@pytest.mark.parametrize("kind", ["condition", "condition beside later deletions", "delete"])
def test_rows_visited_do_not_grow_with_the_tombstones(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def counted(*arguments: Any, **named: Any) -> Any:
        result = rows(*arguments, **named)
        visited[-1] += len(result[0])
        return result

    rows, visited = Versions.rows, []
    for leader in (aged(200), aged(2_000)):
        offer = grow_old(leader, leader.space.revision) if kind != "delete" else CLEAR
        for number in range(40 if "beside" in kind else 0):  # enough to merge the span's dead ranges
            delete_and_grow_old(leader, b"r/%d" % number)
        visited.append(0)
        with monkeypatch.context() as patch:
            patch.setattr(Versions, "rows", counted)
            assert leader.decide(offer) == [leader.space.revision]
        assert changed_keys(leader) == ([b"done"] if kind != "delete" else LIVE)
    assert max(visited) < 30


@pytest.mark.parametrize("is_compacted", [False, True], ids=["tombstones", "markers"])
@pytest.mark.parametrize("order", ["rising", "falling", "scattered", "in a gap"])
def test_old_condition_and_range_delete_skip_the_past_of_one_of_many_busy_queues(
    order: str, is_compacted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def churn(queues: Sequence[int], rounds: int) -> None:
        for _ in range(rounds):
            name = {"falling": -next(numbers), "scattered": rng.getrandbits(24)}.get(order, next(numbers))
            keys = [b"q/%02d/%06x" % (queue, name % 2**24) for queue in queues]
            world.offer(Offer(tuple(Put(key, b"") for key in keys)), Offer(tuple(map(Delete, keys))))
            world.flush()

    monkeypatch.setattr("journal.space.dead_ranges.RANGE_DELETIONS", 8)
    monkeypatch.setattr("journal.space.spans.SPAN_RANGES", 32)
    monkeypatch.setattr("journal.space.spans.DELETIONS_PER_GAP", 16)
    world, rng, numbers = World(storage=CountingStorage()), random.Random(1), count(1)
    leader, queue, others = Leader(world=world), prefix_range(b"q/05/"), [*range(5), *range(6, 12)]
    if order == "in a gap":  # between two deletions that share a range, so that it must be cut
        monkeypatch.setattr("journal.space.spans.GAPS_KEPT", 0)
        churn([0, 11], 1)
    churn(range(12), 120)
    if is_compacted:
        compact(world)
        churn(range(12), 3)
    at = world.space.revision
    churn(others, 5)
    condition = grow_old(leader, world.space.revision)._replace(ranges=(queue,), at=at)
    world.flush()
    restart(world)
    leader = Leader(world=world)
    for offer in (condition, Offer((DeleteRange(*queue),))):
        verdicts = leader.submit(offer)
        assert work_of(world, leader.fold) < 100 and verdicts == [world.space.revision]


def test_tombstones_are_counted_once_until_a_compaction(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rewrites, "WORTHWHILE_MAX", 1)
    leader, worthwhile = aged(), rewrites.Worthwhile()

    def counted(offer: Offer = CLEAR) -> tuple[bool, int]:
        [raw] = unpack_batch(batch(offer), LIMITS).offers
        return run_to_completion(rewrites.count_tombstones(raw, leader.space, worthwhile))

    assert counted(Offer((DeleteRange(b"q/", b"r"),)))[1] and counted()[1]
    assert counted() == (True, 0) and len(worthwhile.digests) == 1
    leader.world.compact(leader.space.revision)
    assert not counted()[0]


def mostly_compacted(tombstones: int, *, is_swept: bool) -> Leader:
    """Return a leader whose fold must iterate the queue, to find the deletions after the compaction."""
    leader = aged(tombstones)
    leader.world.fold(pack_compaction(leader.space.revision))
    leader.world.flush()
    while is_swept and leader.space.is_compacting:
        leader.world.compact_step(1_000)
        leader.world.flush()
    for key in (b"q/m", b"q/m00050-", b"q/n"):
        delete_and_grow_old(leader, key)
    return leader


def is_worthwhile(leader: Leader, offer: Offer) -> bool:
    [raw] = unpack_batch(batch(offer), LIMITS).offers
    return run_to_completion(rewrites.count_tombstones(raw, leader.space, rewrites.Worthwhile()))[0]


@pytest.mark.usefixtures("coarse_index")
def test_compacted_tombstones_that_are_still_stored_justify_a_rewrite() -> None:
    narrow = Offer((DeleteRange(b"q/m00030", b"q/m00060"),))
    assert is_worthwhile(mostly_compacted(100, is_swept=False), narrow)
    assert not is_worthwhile(mostly_compacted(100, is_swept=True), narrow)


@pytest.mark.usefixtures("coarse_index")
def test_many_deletion_markers_justify_a_rewrite_only_where_the_fold_would_pass_them() -> None:
    leader = mostly_compacted(600, is_swept=True)
    assert is_worthwhile(leader, CLEAR) and is_worthwhile(leader, grow_old(leader, leader.space.revision))
    assert not is_worthwhile(leader, Offer((DeleteRange(b"q/m00050", b"q/m00051"),)))
    assert not is_worthwhile(mostly_compacted(100, is_swept=True), CLEAR)
    leader.world.compact(leader.space.revision)
    assert not is_worthwhile(leader, CLEAR)
    leader.decide(Offer((Put(b"q/m00050-", b""),)), Offer((Delete(b"q/m00050-"),)))
    assert not is_worthwhile(leader, CLEAR), "the index of recent keys names this deletion"
    leader.world.compact(leader.space.revision)
    grow_old(leader, leader.space.revision)
    assert not is_worthwhile(leader, CLEAR), "there is no deletion to find"


def test_offer_with_few_tombstones_is_proposed_unchanged_and_without_waiting() -> None:
    leader = aged(9)
    leader.in_flight.append(pack_compaction(Revision(0)))
    leader.submit(CLEAR)
    leader.propose()
    assert unpack_offers(leader.in_flight[1])[1] == unpack_offers(entry(batch(CLEAR)))[1]


def test_range_delete_of_only_tombstones_is_accepted() -> None:
    leader = aged(live=[b"other"])
    assert leader.decide(CLEAR) == [leader.space.revision] and changed_keys(leader) == []


@pytest.mark.parametrize("is_recent", [True, False])
@pytest.mark.parametrize("change", [Put(b"q/z", b""), Put(b"q/y", b""), Delete(b"q/z")], ids=repr)
def test_old_condition_on_a_changed_range_is_rejected(
    change: Any, is_recent: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rewrites, "TOMBSTONES_READ_MAX", 10)
    leader = aged()
    offer = grow_old(leader, leader.space.revision)
    [revision] = leader.decide(Offer((change,)))
    assert isinstance(revision, int)
    if not is_recent:
        grow_old(leader, revision)
    assert leader.decide(offer) == [Rejected(Reason.RANGE, "ranges[1]", change.key, revision)]


@pytest.mark.usefixtures("coarse_index")
@pytest.mark.parametrize("hidden", [None, b"q/m00299-"])
def test_leader_reads_the_tombstones_that_the_index_cannot_tell_from_a_later_one(
    hidden: bytes | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = aged()
    offer = grow_old(leader, leader.space.revision)._replace(ranges=((b"q/", b"q/m00550"),))
    for key in (hidden, b"q/m00550-") if hidden else (b"q/m00550-",):
        delete_and_grow_old(leader, key)
    [verdict] = leader.decide(offer)
    assert verdict.key == hidden if isinstance(verdict, Rejected) else not hidden
    monkeypatch.setattr(rewrites, "TOMBSTONES_READ_MAX", 100)
    assert hidden or is_over_scan_limit(leader.decide(offer))


def test_condition_that_entries_in_flight_make_old_is_rewritten() -> None:
    leader = aged()
    leader.world.offer(Offer((Put(b"other", b""),)))
    offer = grow_old(leader, 0)._replace(at=leader.space.revision)
    while leader.space.conditions.recent_floor < offer.at:
        leader.world.offer(Offer((Put(b"other", b""),)))
    assert leader.space.conditions.recent_floor == offer.at
    leader.in_flight.append(entry(batch(Offer((Put(b"other" * 20, b""),)))))
    assert leader.decide(offer) == [leader.space.revision]


def test_old_read_still_counts_beside_an_unchanged_range() -> None:
    leader = aged()
    [verdict] = leader.decide(grow_old(leader, leader.space.revision)._replace(reads=(b"other",)))
    assert isinstance(verdict, Rejected) and verdict.reason is Reason.READ


def test_retry_of_an_accepted_offer_that_changed_its_own_range_gets_the_first_verdict() -> None:
    leader = aged()
    offer = grow_old(leader, leader.space.revision)._replace(mutations=(Put(b"q/b", b""),))
    first, second = leader.submit(offer, client=b"me"), leader.submit(offer, client=b"me")
    leader.fold()
    assert first == second == leader.decide(offer, client=b"me") == [leader.space.revision]


@pytest.mark.parametrize("before", ["in flight", "in the queue", "in the batch", "of another leader"])
def test_range_delete_includes_a_key_that_is_created_just_before_it(before: str) -> None:
    leader, put = aged(), Offer((Put(b"q/b", b""),))
    if before == "of another leader":
        leader.in_flight.append(entry(batch(put)))
    elif before != "in the batch":
        leader.submit(put)
    if before == "in flight":
        leader.propose()
    leader.decide(*([put] if before == "in the batch" else []), CLEAR)
    assert changed_keys(leader) == [b"q/a", b"q/b", b"q/z"]


def test_rewrite_does_not_begin_behind_another_offer_of_the_entry() -> None:
    leader = aged()
    leader.submit(Offer((Put(b"q/b", b""),)))
    leader.submit(CLEAR)
    leader.turn()
    assert len(leader.in_flight) == 1 and leader.admission._queue.first().rewriting is None


def test_later_writes_do_not_overtake_a_waiting_offer() -> None:
    leader = aged()
    leader.submit(Offer((Put(b"q/b", b""),)))
    cleared, later = leader.submit(CLEAR), leader.submit(Offer((Put(b"q/c", b""),)))
    leader.fold()
    assert [*cleared, *later] == [leader.space.revision - 1, leader.space.revision]


def test_compaction_in_flight_rejects_an_old_condition_as_it_would_a_retry() -> None:
    leader = aged()
    offer = grow_old(leader, leader.space.revision)
    leader.in_flight.append(pack_compaction(Revision(offer.at + 1)))
    assert leader.decide(offer) == [Rejected(Reason.COMPACTED, "at", revision=offer.at + 1)]


def test_rewrite_takes_bounded_turns_and_starts_again_if_a_key_changes() -> None:
    live = [b"q/n%03d" % number for number in range(100)]
    leader = aged(live=live, limits=Limits(entry_work_max=100))
    leader.submit(CLEAR)
    while leader.admission._queue.first().rewriting is None:
        leader.turn()
    leader.world.offer(Offer((Put(b"q/b", b""),)))
    leader.fold()
    assert changed_keys(leader) == [b"q/b", *live]


@pytest.mark.parametrize("key", LIVE)
def test_rejection_names_the_mutation_by_the_index_that_the_client_gave_it(key: bytes) -> None:
    empty = DeleteRange(b"q/m", b"q/n")
    [verdict] = aged().decide(Offer((empty, DeleteRange(*QUEUE), Adjust(key, {"n": 1}))))
    assert verdict == Rejected(Reason.ABSENT, "mutations[2]", key)


def test_failing_offer_stays_as_it_is_if_it_would_fail_only_with_all_its_deletes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("journal.space.attempt.FOLD_LEASE_KEYS_MAX", 3)
    leader, puts = aged(200), [Put(key, b"", 1) for key in LIVE]
    leader.decide(Offer((LeaseGrant(1, 1000), *puts)))
    [verdict] = leader.decide(Offer((DeleteRange(*QUEUE), *reversed(puts))))
    assert isinstance(verdict, Rejected) and verdict.where == "mutations[2]"


@pytest.mark.parametrize("limits", [Limits(offer_bytes_max=25), Limits(batch_bytes_max=25), None])
def test_rewrite_adds_a_bounded_number_and_size_of_deletes(
    limits: Limits | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rewrites, "DELETES_MAX", 2 if limits else 1)
    leader = aged(200, limits=limits or LIMITS)
    leader.decide(CLEAR)
    assert leader.last_logged()[5] == () and changed_keys(leader) == LIVE


def test_range_delete_of_more_keys_than_an_offer_may_name_is_rewritten_and_folded_in_steps() -> None:
    leader, live = aged(), [b"q/m%05d-%d" % (number // 5, number % 5) for number in range(3_000)]
    for first in range(0, len(live), 1_000):
        leader.world.offer(Offer(tuple(Put(key, b"") for key in live[first : first + 1_000])))
    leader.submit(CLEAR)
    leader.propose()
    [value], validator = leader.in_flight, EntryValidator()
    validator.check(value)
    assert validator.take(value) == (unpack_offers(value)[1], True)
    steps = Attempt(leader.space, leader.space.revision + 1).apply(unpack_offers(value)[1][0][3][0][6])
    assert len(list(steps)) > 10
    leader.fold()
    assert changed_keys(leader) == sorted([*LIVE, *live])


def test_range_deletes_of_one_offer_share_the_single_deletes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rewrites, "DELETES_MAX", 1)
    leader, second = aged(200), DeleteRange(b"q/m00100", b"q0")
    leader.decide(Offer((DeleteRange(b"q/", second.start), second)))
    assert leader.last_logged()[6] == ((DELETE, b"q/a"), (DELETE_RANGE, second.start, second.end))


def test_compaction_during_a_rewrite_neither_restarts_it_nor_changes_the_effect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rewrites, "DELETES_MAX", 3)
    live = [b"q/a", b"q/b", b"q/m00019-", b"q/y", b"q/z"]
    offer = Offer((DeleteRange(b"q/", b"q/m00020"), DeleteRange(b"q/m00020", b"q0")))
    for turns in count():
        leader = aged(live=live, limits=Limits(entry_work_max=100))
        verdicts = leader.submit(offer)
        for _ in range(turns):
            leader.turn()
        if leader.in_flight:
            break
        rewriting = leader.admission._queue.first().rewriting
        leader.world.compact(leader.space.revision)
        part = leader.admission._queue.first()
        leader.fold()
        assert verdicts == [leader.space.revision] and changed_keys(leader) == live
        assert rewriting in (None, part.rewriting)


def test_old_condition_on_too_many_live_keys_is_left_to_the_fold() -> None:
    leader = aged(200, live=[b"q/n%03d" % number for number in range(600)])
    assert is_over_scan_limit(leader.decide(grow_old(leader, leader.space.revision)))


def test_only_the_range_deletes_with_tombstones_use_up_the_single_deletes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rewrites, "DELETES_MAX", 2)
    leader = aged(live=[b"p/a", *LIVE])
    leader.decide(Offer((DeleteRange(*prefix_range(b"p/")), DeleteRange(*QUEUE))))
    assert changed_keys(leader) == [b"p/a", *LIVE]


def test_key_that_has_the_name_of_the_mark_rejects_no_offer() -> None:
    first, second = aged(200), aged(200)
    first.decide(CLEAR)
    second.decide(Offer((Put(first.last_logged()[5][-1][0], b""),)))
    assert second.decide(CLEAR) == [second.space.revision]


def test_retry_is_recognized_by_the_mark_and_another_offer_is_not() -> None:
    leader = aged()
    offer, reordered, other = (
        Offer((Adjust(b"q/a", deltas), DeleteRange(*QUEUE)))
        for deltas in ({"m": 1, "n": 1}, {"n": 1, "m": 1}, {"n": 2})
    )
    verdicts = leader.decide(offer, client=b"me")
    logged = {leader.space.revision: leader.last_logged()}
    assert compared(batch(reordered, client=b"me"), verdicts, lambda _revisions: logged) == verdicts  # type: ignore[arg-type,return-value]
    assert isinstance(compared(batch(other, client=b"me"), verdicts, lambda _: logged), InvalidRequest)  # type: ignore[arg-type,return-value]


async def test_retry_of_a_rewritten_typed_offer_is_recognized_by_the_next_leader(
    autojump_clock: object,
) -> None:
    async def typed(offer: Offer) -> Any:
        results: list[Any] = []
        (await cluster.leader()).submit(batch(offer, client=b"typed"), results.append, compare=True)
        await cluster.until(lambda: bool(results))
        return results[0]

    async with running(3) as cluster:
        leader = await cluster.leader()
        for offer in come_and_go(600):
            await submit(leader, offer)
        verdicts = await typed(CLEAR)
        assert verdicts == [leader.space.revision]
        assert await submit(leader, CLEAR) == [leader.space.revision]
        await cluster.kill(leader.config.node)
        assert await typed(CLEAR) == verdicts
        assert isinstance(await typed(Offer((DeleteRange(b"q/", b"r"),))), InvalidRequest)


KEYS = [b"k%02d" % number for number in range(30)]


def some_offer(rng: random.Random, revision: int) -> Offer:
    def some_range() -> tuple[bytes, bytes]:
        first = rng.randrange(len(KEYS))
        end = first + rng.choice((2, 8, 30))
        return KEYS[first], KEYS[end] if end < len(KEYS) else b""

    def some_mutation() -> Mutation:
        key, lease = rng.choice(KEYS), rng.randint(1, 2)
        usual: list[Mutation] = [Put(key, MAP), Put(key, MAP), Delete(key), DeleteRange(*some_range())]
        return rng.choice(
            [
                *usual * 5,
                Put(key, MAP, lease),
                LeaseGrant(lease, 1000),
                LeaseRevoke(lease),
                Adjust(key, {"n": 1}),
            ]
        )

    return Offer(
        tuple(some_mutation() for _ in range(rng.choice((1, 1, 2, 6)))),
        reads=(rng.choice(KEYS),) if rng.random() < 0.1 else (),
        ranges=tuple(some_range() for _ in range(rng.choice((0, 0, 1, 2)))),
        at=max(0, revision - rng.choice((0, 2, 4, 8))),
    )


@pytest.mark.parametrize("seed", range(8))
def test_commits_and_records_equal_those_of_the_original_offers(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rewrites, "TOMBSTONES_MIN", 1)
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", (0, 200)[seed % 2])
    rng, twin = random.Random(seed), World()
    leader = Leader(Limits(entry_work_max=rng.choice((20, 4_096))))
    for _ in range(200):
        offer = some_offer(rng, twin.space.revision)
        [verdict] = leader.decide(offer)
        folded = twin.fold(value := entry(batch(offer)))
        [[expected]] = folded.verdicts
        if isinstance(expected, Rejected) and not expected.where.startswith("mutations"):
            assert isinstance(verdict, Rejected)  # the early check may name another failed condition
        else:
            assert verdict == expected
        for commit in commits(folded.slot, value, folded.outcome):
            assert leader.commits[-1].changes == commit.changes
        assert [leader.space.get(key) for key in KEYS] == [twin.space.get(key) for key in KEYS]
    assert sum(rewrites._MARK in value for value in leader.world.entries) > 10
