"""The long check of an old range condition holds up only the later offers of the same client."""

from collections.abc import Callable
from dataclasses import replace
from itertools import count
from typing import Any

import pytest

from journal.entries import pack_compaction
from journal.errors import Overloaded, Unavailable
from journal.intake.admission import CHECK_STEP_DIVISOR
from journal.intake.disk_pace import BYTES_PER_S
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.node.loop import CHECK_PAUSE_S
from journal.offers import Delete, LeaseGrant, Offer, Put, Reason, Rejected, Verdict
from journal.space.versions import Versions
from journal.types import Revision
from tests.journal.intake.test_rewrites import (
    Leader,
    aged,
    coarse_index,
    delete_and_grow_old,
    grow_old,
    small_limits,
)
from tests.journal.node.cluster import running, submit
from tests.journal.space.world import LIMITS, batch

__all__ = ["coarse_index", "small_limits"]
pytestmark = pytest.mark.usefixtures("coarse_index")

SMALL = Limits(entry_work_max=60)
CONDITION = ((b"q/", b"q/m00550"),)
TOMBSTONES = 151
PUT = Offer((Put(b"other", b""),))


def with_long_check(limits: Limits = SMALL) -> tuple[Leader, Offer]:
    """Return a leader, and an offer whose range is too long for the fold. A check reads ``TOMBSTONES``."""
    leader = aged(limits=limits)
    offer = grow_old(leader, leader.space.revision)._replace(ranges=CONDITION)
    delete_and_grow_old(leader, b"q/m00550-")
    return leader, offer


def send(leader: Leader, offer: Offer, client: bytes, sequence: int = 0, party: str = "") -> list[Any]:
    """Queue a batch; return a list that receives its verdicts or its error."""
    results: list[Any] = []
    raw = unpack_batch(batch(offer, client=client, first=sequence), LIMITS)
    leader.admission.submit(raw, results.append, party=party or client)
    return results


def step(leader: Leader, steps: int = 1) -> None:
    for _ in range(steps):
        leader.fold_queued()
        leader.admission.check_step()


def finish_check(leader: Leader) -> None:
    """Run the check until its offer is queued again."""
    leader.fold_queued()
    while not leader.admission.waiting:
        leader.admission.check_step()


def commit(leader: Leader, offer: Offer) -> Verdict:
    """Decide ``offer`` without advancing any check."""
    verdicts = leader.submit(offer)
    leader.fold_queued()
    return verdicts[0]


@pytest.fixture
def rows_read(monkeypatch: pytest.MonkeyPatch) -> Callable[[], int]:
    """Return a function that returns the rows read since its last call."""

    def counted(*arguments: Any, **named: Any) -> Any:
        result = rows(*arguments, **named)
        sizes.append(len(result[0]))
        return result

    def taken() -> int:
        total, sizes[:] = sum(sizes), []
        return total

    rows, sizes = Versions.rows, list[int]()
    monkeypatch.setattr(Versions, "rows", counted)
    return taken


def test_check_that_is_set_aside_goes_on_where_it_was_and_pauses_seldom(rows_read) -> None:
    leader, offer = with_long_check()
    rows_read()
    verdicts, pauses = leader.submit(offer), 0
    while leader.fold_queued() or not verdicts:
        pauses += leader.admission.check_step()
    assert rows_read() == TOMBSTONES
    assert pauses <= TOMBSTONES / (SMALL.entry_work_max / CHECK_STEP_DIVISOR)


def test_other_offers_pass_a_long_check_which_still_reads_each_tombstone_once(
    rows_read: Callable[[], int],
) -> None:
    leader, offer = with_long_check()
    rows_read()
    verdicts, reads = leader.submit(offer), []
    for lease in count(1):
        # This key alone overflows the index of recent keys, and its deletion hides the tombstones again.
        neighbor = b"q/m00550-" + bytes(300)
        passing = Offer((LeaseGrant(lease, 1000), Put(neighbor, b"") if lease % 2 else Delete(neighbor)))
        assert isinstance(commit(leader, passing), int)
        if verdicts:
            break
        leader.admission.check_step()
        reads.append(rows_read())
        assert sum(reads) < TOMBSTONES + 100
    assert isinstance(verdicts[0], int) and max(reads) < 100


def test_check_takes_larger_steps_on_a_busy_leader(rows_read: Callable[[], int]) -> None:
    reads = []
    for puts in (1, 34, 1_000):
        leader, offer = with_long_check()
        leader.submit(offer)
        leader.submit(*[PUT] * puts)
        leader.fold_queued()
        rows_read()
        leader.admission.check_step()
        reads.append(rows_read())
    assert 2 * reads[0] < reads[1] < reads[2] < 2 * reads[1]


@pytest.mark.parametrize("is_finished", [False, True])
@pytest.mark.parametrize("change", [Put(b"q/b", b""), Delete(b"q/a")], ids=repr)
def test_change_of_a_key_that_the_check_has_passed_rejects_the_offer(change: Any, is_finished: bool) -> None:
    leader, offer = with_long_check()
    verdicts = leader.submit(offer)
    step(leader, 5)
    changed = leader.submit(Offer((change,)))
    if is_finished:
        leader.propose()
        while leader.admission.check_step():
            pass
    leader.fold()
    assert verdicts == [Rejected(Reason.RANGE, "ranges[0]", change.key, changed[0])]  # type: ignore[arg-type]


def test_checked_offer_keeps_its_result_while_it_waits_for_earlier_slots() -> None:
    leader, offer = with_long_check()
    verdicts = leader.submit(offer)
    finish_check(leader)
    leader.in_flight.append(pack_compaction(Revision(0)))
    leader.propose()
    assert not leader.admission.check_step()
    leader.fold_queued()
    assert verdicts == [leader.space.revision]


def test_rejection_names_the_latest_change_of_its_key() -> None:
    leader, offer = with_long_check()
    verdicts = leader.submit(offer)
    step(leader, 5)
    revisions: list[Any] = [commit(leader, Offer((Put(b"q/b", b""),))) for _ in range(2)]
    leader.fold()
    assert verdicts == [Rejected(Reason.RANGE, "ranges[0]", b"q/b", revisions[1])]


def test_check_starts_again_if_it_has_missed_a_slot() -> None:
    leader, offer = with_long_check()
    verdicts = leader.submit(offer)
    step(leader, 5)
    leader.world.offer(Offer((Put(b"q/b", b""),)))
    commit(leader, PUT)
    leader.fold()
    assert isinstance(verdicts[0], Rejected) and verdicts[0].key == b"q/b"


@pytest.mark.parametrize("is_finished", [False, True])
@pytest.mark.parametrize("beyond", [0, 1])
def test_compaction_during_a_check_rejects_the_offer_only_if_it_passes_its_revision(
    beyond: int, is_finished: bool
) -> None:
    leader, offer = with_long_check()
    verdicts = leader.submit(offer)
    finish_check(leader) if is_finished else step(leader, 5)
    leader.in_flight.append(pack_compaction(Revision(offer.at + beyond)))
    leader.fold_slot()
    leader.fold()
    compacted = Rejected(Reason.COMPACTED, "at", revision=offer.at + 1)
    assert verdicts == [compacted if beyond else leader.space.revision]


def test_offers_of_the_same_client_keep_their_order_and_a_retry_gets_the_first_verdict() -> None:
    leader, offer = with_long_check()
    offer = offer._replace(mutations=(Put(b"q/b", b""),))
    first, second = send(leader, offer, b"me"), send(leader, PUT, b"me", 1)
    step(leader, 2)
    retry, third = send(leader, offer, b"me"), send(leader, PUT, b"me", 2)
    while leader.admission.check_step():  # so the checked offer is queued behind those two
        pass
    fourth = send(leader, PUT, b"me", 3)
    leader.fold()
    revision = leader.space.revision
    assert [*first, *second, *third, *fourth] == [[revision - back] for back in (3, 2, 1, 0)]
    assert retry == first


def test_offers_of_a_batch_without_a_client_keep_their_order_through_several_checks() -> None:
    leader, offer = with_long_check()
    before = leader.space.revision
    verdicts = leader.submit(PUT, offer, PUT, offer._replace(ranges=((b"q/", b"q/m00540"),)), PUT)
    leader.fold()
    assert verdicts == [before + number for number in (1, 2, 3, 4, 5)]


def test_offer_with_a_certain_verdict_does_not_wait_for_a_check() -> None:
    leader, offer = with_long_check()
    assert isinstance(commit(leader, offer._replace(reads=(b"other",))), Rejected)


def test_many_offers_share_a_check_and_return_between_the_others(rows_read: Callable[[], int]) -> None:
    leader, offer = with_long_check()
    results = [send(leader, offer, b"%d" % number) for number in range(10)]
    leader.fold_queued()
    rows_read()
    finish_check(leader)
    for number, result in enumerate(results):
        assert isinstance(commit(leader, PUT), int) and result
        assert not any(results[number + 1 :])
        leader.admission.check_step()
    assert rows_read() < TOMBSTONES + 100 and all(isinstance(result[0][0], int) for result in results)


def test_parties_take_turns_at_long_checks() -> None:
    leader, offer = with_long_check()
    greedy = [send(leader, offer, b"%d" % number, party="greedy") for number in range(5)]
    leader.fold_queued()
    other = send(leader, offer, b"other")
    leader.fold()
    assert other < greedy[1]


@pytest.mark.parametrize("other", ["range", "earlier revision", "later revision"])
def test_result_of_a_check_is_not_used_for_another_condition(other: str) -> None:
    leader, failing = with_long_check()
    leader.decide(Offer((Put(b"q/m00549-", b""),)))
    holding = failing._replace(at=leader.space.revision)
    delete_and_grow_old(leader, b"q/m00550-")
    if other == "range":
        holding = failing._replace(ranges=((b"q/", b"q/m00540"),))
    order = [failing, holding] if other == "later revision" else [holding, failing]
    verdicts = [leader.submit(offer) for offer in order]
    leader.fold()
    assert [isinstance(each[0], int) for each in verdicts] == [offer is holding for offer in order]


def test_offer_is_measured_again_when_it_returns() -> None:
    leader, offer = with_long_check(replace(SMALL, offer_replaced_bytes_max=1_000))
    verdicts = leader.submit(offer)
    step(leader, 2)
    commit(leader, Offer((Put(b"done", bytes(2_000)),)))
    leader.fold()
    assert verdicts == [Rejected(Reason.LIMIT, "mutations", field="offer_replaced_bytes_max")]


def test_batches_that_are_set_aside_do_not_count_as_congestion() -> None:
    leader, offer = with_long_check()
    large = Offer((Put(b"large", bytes(1 << 20)),))
    send(leader, offer, b"me")
    for sequence in (1, 2, 3):
        send(leader, large._replace(mutations=(Put(b"%d" % sequence, bytes(1 << 20)),)), b"me", sequence)
    leader.fold_queued()
    passing = send(leader, large, b"other")
    leader.fold_queued()
    assert passing
    leader.fold()
    assert leader.admission._backlog.unanswered_bytes == 0


@pytest.mark.parametrize("limits", [{"offers_inflight_max": 16}, {"inflight_bytes_max": 1_024}], ids=str)
@pytest.mark.parametrize("is_same_client", [True, False])
def test_offers_that_are_set_aside_leave_room_for_others(is_same_client: bool, limits: Any) -> None:
    leader, offer = with_long_check(replace(SMALL, **limits))
    send(leader, offer, b"me")
    leader.fold_queued()
    with pytest.raises(Overloaded):
        for number in range(1, 100):
            send(leader, *((PUT, b"me") if is_same_client else (offer, b"")), number)
    assert isinstance(commit(leader, Offer((Put(b"other", bytes(25)),))), int)


def test_batches_are_set_aside_in_bounded_turns() -> None:
    leader, offer = with_long_check()
    send(leader, offer, b"me")
    leader.fold_queued()
    for sequence in range(1, SMALL.entry_work_max + 2):
        send(leader, PUT, b"me", sequence)
    leader.turn()
    assert leader.admission.waiting_calls == 1


@pytest.mark.parametrize("is_finished", [False, True])
def test_loss_of_leadership_fails_the_offers_that_are_set_aside(is_finished: bool) -> None:
    leader, offer = with_long_check()
    results = [send(leader, offer, b"me"), send(leader, PUT, b"me", 1), send(leader, offer, b"other")]
    finish_check(leader) if is_finished else step(leader, 2)
    admission, queued = leader.admission, Unavailable("not proposed")
    admission.fail(queued, Unavailable("unknown"))
    admission.answer_failed()
    assert results == [[queued]] * 3
    assert admission.idle and not admission.has_checks and admission._backlog.unanswered_bytes == 0
    assert leader.decide(offer, client=b"me") == [leader.space.revision]


async def test_idle_node_finishes_a_long_check_without_waiting_for_its_timers(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.intake.rewrites.CHECKED_ROW_WORK", 1_000)
    keys = [b"q/m%05d" % number for number in range(600)]
    async with running(1) as cluster:
        leader = await cluster.leader()
        await submit(leader, Offer(tuple(Put(key, b"") for key in keys)))
        await submit(leader, Offer(tuple(map(Delete, keys))))
        offer = Offer(PUT.mutations, ranges=CONDITION, at=leader.space.revision)
        await cluster.until(lambda: not leader.space.versions.live.needs_reindex)
        await submit(leader, Offer((Put(keys[550], b""),)), Offer((Delete(keys[550]),)))
        while leader.space.conditions.recent_floor <= offer.at + 2:
            await submit(leader, PUT)
        began = autojump_clock.current_time()
        assert await submit(leader, offer) == [leader.space.revision]
        assert 100 < (autojump_clock.current_time() - began) / CHECK_PAUSE_S < 200


@pytest.mark.parametrize("rests_before_the_end", [True, False])
def test_party_that_waits_for_the_disks_holds_up_no_other_partys_check(rests_before_the_end: bool) -> None:
    leader, offer = with_long_check()
    leader.admission.note_disks(0.0, are_behind=True)
    large = Offer((Put(b"large", bytes(BYTES_PER_S)),))
    slowed = [send(leader, offer, b"checked", party="bulk"), send(leader, PUT, b"checked", 1, party="bulk")]
    step(leader)
    send(leader, large, b"writer", party="bulk")
    leader.fold_queued()
    if rests_before_the_end:
        send(leader, large, b"writer", 1, party="bulk")
        leader.fold_queued()
    slowed.append(send(leader, PUT, b"checked", 2, party="bulk"))
    other = send(leader, offer._replace(ranges=((b"q/l", CONDITION[0][1]),)), b"other")
    step(leader, 100)
    assert other and not any(slowed)
    leader.admission.note_disks(0.0, are_behind=False)
    leader.fold()
    revisions = [revision for [[revision]] in (other, *slowed)]
    assert revisions == sorted(revisions)
