"""The submitter's rules, one by one, on virtual time against a fake journal with injected faults."""

import gc
import random
from typing import Any

import pytest
import trio

from journal.client import ClientConfig, Journal, OfferRejected, OffersUnresolved, OfferUnknown, connect
from journal.client import submitter as submitter_module
from journal.client.pending import Pending
from journal.connection import LOCAL, NotSent
from journal.errors import JournalError, OfferInvalid, Overloaded, Unavailable, WrongCluster
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.offers import Adjust, Offer, Put, RawBatch, Reason, Rejected, Verdict, pack_batch, pack_offer
from journal.types import Revision

from .fake import LATENCY_S, FakeCluster, Fault, Faults, client


def put(key: bytes, value: bytes = b"") -> Offer:
    return Offer((Put(key, value),))


def faulty(*script: Fault) -> FakeCluster:
    return FakeCluster(faults=Faults(script=list(script)))


def acked(journal: Journal) -> int:
    return journal._submitter.acked


def next_sequence(journal: Journal) -> int:
    return journal._submitter._next


# -- without faults ------------------------------------------------------------------------


async def test_committed_offer_returns_its_revision(autojump_clock: object) -> None:
    async with client(FakeCluster()) as journal:
        assert await journal.put(b"a", b"1") == 1
        assert await journal.put(b"a", b"2") == 2
        assert journal.seen == 2


async def test_rejected_offer_raises_with_the_reason_and_the_conflicting_revision(
    autojump_clock: object,
) -> None:
    async with client(FakeCluster()) as journal:
        await journal.put(b"a", b"1")
        with pytest.raises(OfferRejected, match="a is at revision 1") as caught:
            await journal.offer(Offer((Put(b"a", b"2"),), expect=((b"a", 0),)))
        assert caught.value.receipt.reason is Reason.EXPECT
        assert caught.value.receipt.revision == 1


@pytest.mark.parametrize("reason", [Reason.READ, Reason.EXPECT, Reason.COMPACTED, Reason.FUTURE])
async def test_rejection_raises_the_clients_highest_seen_revision_to_the_one_it_names(
    autojump_clock: object, reason: Reason
) -> None:
    """A client that learns of revision 3, even from a rejection, reads nothing older from then on."""
    async with client(FakeCluster()) as journal:
        for value in (b"1", b"2", b"3"):
            await journal.put(b"a", value)
        offers = {
            Reason.READ: Offer((Put(b"b", b""),), reads=(b"a",), at=1),
            Reason.EXPECT: Offer((Put(b"b", b""),), expect=((b"a", 1),)),
            Reason.COMPACTED: Offer((Put(b"b", b""),), reads=(b"b",), at=1),
            Reason.FUTURE: Offer((Put(b"b", b""),), reads=(b"b",), at=99),
        }
        if reason is Reason.COMPACTED:
            await journal.compact(3)
        journal._router.seen = Revision(0)  # as if those offers had been another client's
        with pytest.raises(OfferRejected) as caught:
            await journal.offer(offers[reason])
        assert (caught.value.receipt.reason, caught.value.receipt.revision) == (reason, 3)
        assert journal.seen == 3


async def test_exception_in_a_connect_block_is_not_wrapped_in_an_exception_group(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    with pytest.raises(OfferRejected):
        async with connect(cluster.endpoints, connector=cluster) as journal:
            await journal.offer(Offer((Put(b"a", b"2"),), expect=((b"a", 7),)))


async def test_cancelling_a_connect_block_closes_the_client_promptly(autojump_clock: object) -> None:
    cluster = FakeCluster()
    cluster.lead(None)
    with trio.move_on_after(1) as scope:
        async with connect(cluster.endpoints, connector=cluster) as journal:
            await journal.put(b"a", b"1")
    assert scope.cancelled_caught
    assert trio.current_time() < 3  # closing did not hang


async def test_concurrent_offers_are_batched_into_few_messages(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster, messages_inflight_max=4) as journal, trio.open_nursery() as nursery:
        for i in range(640):
            nursery.start_soon(journal.put, b"%d" % i, b"")
    messages = [len(batch.offers) for batch in cluster.journal.submissions]
    assert sum(messages) == 640
    assert len(messages) <= 3, messages  # simultaneous callers share a message
    assert cluster.max_submits <= 4


async def test_finished_offers_leave_no_reference_cycles(autojump_clock: object) -> None:
    async with client(FakeCluster()) as journal:
        await journal.put(b"before", b"")
        gc.collect()
        of_other_tests = {obj for obj in gc.get_objects() if type(obj) is Pending}
        gc.disable()
        try:
            await journal.offer_many([put(b"%d" % i) for i in range(100)])
            left = [obj for obj in gc.get_objects() if type(obj) is Pending and obj not in of_other_tests]
        finally:
            gc.enable()
    assert not left


async def test_batches_respect_the_size_limits_and_keep_the_order_of_offers(autojump_clock: object) -> None:
    cluster = FakeCluster()
    settings = {"messages_inflight_max": 3, "message_offers_max": 10, "message_bytes_max": 4_000}
    async with client(cluster, **settings) as journal:
        offers = [put(b"%d" % i, bytes(i * 7)) for i in range(100)]
        revisions = await journal.offer_many(offers)
        lone = await journal.put(b"large", bytes(10_000))  # over the message limit: sent alone
    assert revisions == list(range(1, 101)), "one client's offers are decided in their order"
    assert lone == 101
    batches = cluster.journal.submissions
    assert max(len(batch.offers) for batch in batches) == 10
    assert all(len(batch.data) <= 4_000 + 100 for batch in batches if len(batch.offers) > 1)
    assert cluster.max_submits <= 3


async def test_single_offer_does_not_wait_behind_all_of_a_large_offer_many(
    autojump_clock: object, monkeypatch
) -> None:
    monkeypatch.setattr(submitter_module, "MANY_OUTSTANDING_MAX", submitter_module.MANY_OUTSTANDING_MAX // 10)
    cluster = FakeCluster()
    async with client(cluster, messages_inflight_max=1, message_offers_max=100) as journal:
        done_at: dict[str, int] = {}

        async def many() -> None:
            await journal.offer_many([put(b"m%d" % i) for i in range(3_000)])
            done_at["many"] = cluster.journal.revision

        async with trio.open_nursery() as nursery:
            nursery.start_soon(many)
            await trio.sleep(LATENCY_S)
            done_at["one"] = await journal.put(b"one", b"")
    assert done_at["one"] <= submitter_module.MANY_OUTSTANDING_MAX + 100
    assert done_at["many"] == 3_001


async def test_client_sends_no_offer_more_than_a_deduplication_window_past_its_oldest_unanswered_one(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(submitter_module, "FOLD_SESSION_WINDOW_OFFERS_MAX", 100)
    cluster = faulty(Fault.SILENT_REPLY)  # the first message gets no response until it times out
    async with client(cluster, message_offers_max=7, messages_inflight_max=4) as journal:
        await journal.offer_many([put(b"%d" % i) for i in range(1_000)])
        assert acked(journal) == next_sequence(journal) == 1_001
    for batch in cluster.journal.submissions:
        assert all(batch.acked <= offer[0] < batch.acked + 100 for offer in batch.offers)


async def test_invalid_offer_does_not_fail_others_in_its_message(autojump_clock: object) -> None:
    cluster = FakeCluster()
    results: dict[int, object] = {}
    async with client(cluster) as journal:

        async def put_key(i: int) -> None:
            key = b"x" * 5_000 if i % 10 == 3 else b"%d" % i
            try:
                results[i] = await journal.put(key, b"")
            except OfferInvalid as error:
                results[i] = error

        async with trio.open_nursery() as nursery:
            for i in range(100):
                nursery.start_soon(put_key, i)
        assert acked(journal) == next_sequence(journal)
    refused = {i for i, result in results.items() if isinstance(result, OfferInvalid)}
    assert refused == {i for i in range(100) if i % 10 == 3}
    assert "KEY_BYTES_MAX" in str(results[3])
    assert str(results[3]).startswith("mutations[0].key")


async def test_batch_over_the_nodes_size_limit_is_split_and_committed(autojump_clock: object) -> None:
    """The nodes' batch limits may be lower than the client's, and the error then names no single offer."""
    cluster = FakeCluster()
    for node in cluster.nodes.values():
        node.limits = Limits(batch_offers_max=5, entry_offers_max=5)
    async with client(cluster) as journal:
        verdicts = await journal.offer_many([put(b"%d" % i) for i in range(64)])
    assert verdicts == list(range(1, 65))


async def test_unencodable_or_oversized_offer_is_rejected_before_sending(autojump_clock: object) -> None:
    async with client(FakeCluster()) as journal:
        with pytest.raises(OfferInvalid, match="cannot be packed"):
            await journal.offer(Offer((Put(b"a", object()),)))  # type: ignore[arg-type]
        with pytest.raises(OfferInvalid, match="offer_bytes_max"):
            await journal.put(b"a", bytes(2_000_000))
        assert await journal.put(b"a", b"") == 1
        with pytest.raises(OffersUnresolved) as caught:
            await journal.offer_many([put(b"b"), Offer((Put(b"a", 1.5j),)), put(b"c")])  # type: ignore[arg-type]
        assert caught.value.verdicts[0] == 2
        assert isinstance(caught.value.verdicts[1], OfferInvalid)
        assert caught.value.verdicts[2] == 3


# -- the leader ----------------------------------------------------------------------------


async def test_first_redirect_to_the_leader_is_followed_without_backoff(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        for endpoint in ("n2:1", "n3:1", "n1:1"):
            cluster.lead(endpoint)
            before = trio.current_time()
            await journal.put(b"a", b"")
            assert trio.current_time() - before < 6 * LATENCY_S, "the first redirect waits for nothing"
    assert set(cluster.journal.applied.values()) == {1}


async def test_redirected_message_is_not_overtaken_by_one_that_waits_for_the_leader(
    autojump_clock: object,
) -> None:
    for _ in range(12):  # trio runs the two tasks in either order
        cluster = FakeCluster()
        cluster.lead("n3:1")
        config = ClientConfig(message_offers_max=1)
        async with connect(["n1:1"], connector=cluster, config=config) as journal:
            assert await journal.offer_many([put(b"a"), put(b"b")]) == [1, 2]


async def test_redirect_to_a_leader_outside_the_configured_endpoints_is_followed(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    cluster.lead("n3:1")
    async with connect(["n1:1"], connector=cluster) as journal:
        assert await journal.put(b"a", b"") == 1


async def test_leader_discovery_causes_no_retry_storm(autojump_clock: object) -> None:
    """With 6,400 callers and no leader for 10 s, there are a few probes per second, not one per caller."""
    cluster = FakeCluster()
    async with client(cluster, timeout_s=60.0) as journal:
        cluster.lead(None)
        async with trio.open_nursery() as nursery:
            for i in range(6_400):
                nursery.start_soon(journal.put, b"%d" % i, b"")
            await trio.sleep(10)
            probes = sum(node.submits for node in cluster.nodes.values())
            cluster.lead("n2:1")
    assert 10 * 2 < probes < 10 * 12, probes
    assert cluster.journal.revision == 6_400


async def test_redirect_loop_causes_no_retry_storm(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        cluster.lead(None)
        cluster.nodes["n1:1"].hint, cluster.nodes["n2:1"].hint = "n2:1", "n1:1"
        cluster.nodes["n3:1"].up = False
        with pytest.raises(Unavailable, match="will not be"):
            await journal.put(
                b"a",
                b"",
            )
    assert sum(node.submits for node in cluster.nodes.values()) < 120


async def test_messages_commit_exactly_once_across_a_leader_crash(autojump_clock: object) -> None:
    cluster = FakeCluster()
    async with client(cluster, message_offers_max=10) as journal, trio.open_nursery() as nursery:
        nursery.start_soon(journal.offer_many, [put(b"%d" % i) for i in range(1_000)])
        await trio.sleep(5 * LATENCY_S)
        cluster.nodes["n1:1"].up = False
        cluster.lead(None)
        await trio.sleep(2)
        cluster.lead("n3:1")
    assert cluster.journal.revision == 1_000
    assert set(cluster.journal.applied.values()) == {1}


async def test_offer_goes_to_the_new_leader_after_an_attempt_at_a_hung_one_times_out(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        await journal.put(b"a", b"")
        cluster.nodes["n1:1"].silent = True
        cluster.lead("n2:1")
        before = trio.current_time()
        await journal.put(b"b", b"")
        assert 3 <= trio.current_time() - before < 7


async def test_nodes_of_another_cluster_are_skipped(autojump_clock: object) -> None:
    cluster = FakeCluster()
    cluster.lead("n2:1")
    cluster.nodes["n1:1"].cluster = "other"
    async with client(cluster) as journal:
        for i in range(10):
            await journal.put(b"%d" % i, b"")
        for node in cluster.nodes.values():
            node.cluster = "other"
        with pytest.raises(WrongCluster):
            await journal.put(b"a", b"")
        with pytest.raises(WrongCluster):
            await journal.get(b"a")


async def test_first_offer_to_the_wrong_cluster_raises_wrong_cluster(autojump_clock: object) -> None:
    """The error comes from the read of the base revision, before any offer has left the queue."""
    cluster = FakeCluster()
    for node in cluster.nodes.values():
        node.cluster = "other"
    async with client(cluster) as journal:
        with trio.fail_after(60):
            with pytest.raises(WrongCluster):
                await journal.put(b"a", b"", timeout_s=None)
            offers = [put(b"%d" % number) for number in range(200)]
            with pytest.raises(OffersUnresolved) as caught:
                await journal.offer_many(offers, timeout_s=None)
        assert all(isinstance(result, WrongCluster) for result in caught.value.verdicts)


# -- exactly once --------------------------------------------------------------------------


@pytest.mark.parametrize("fault", list(Fault))
async def test_offer_commits_once_despite_a_lost_late_or_duplicated_message(
    autojump_clock: object, fault: Fault
) -> None:
    cluster = faulty(fault)
    async with client(cluster, timeout_s=30.0) as journal:
        assert await journal.put(b"a", b"1") == 1
        await trio.sleep(10)  # late copies arrive
        assert await journal.put(b"a", b"2") == 2
        assert acked(journal) == next_sequence(journal) == 3
    assert cluster.journal.applied == {(journal._submitter.client, 1): 1, (journal._submitter.client, 2): 1}


async def test_resent_offer_keeps_its_id_and_base_revision(autojump_clock: object) -> None:
    cluster = faulty(Fault.REPLY_LOST, Fault.REPLY_LOST)
    async with client(cluster, messages_inflight_max=2) as journal:
        await journal.revision()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(journal.put, b"a", b"")
            await trio.sleep(LATENCY_S / 2)
            nursery.start_soon(journal.put, b"b", b"")
    first = [batch for batch in cluster.journal.submissions if batch.offers[0][0] == 1]
    assert len(first) >= 2
    assert {batch.base for batch in first} == {0}, "though the client had seen revision 2 meanwhile"
    assert set(cluster.journal.applied.values()) == {1}


async def test_offer_whose_response_is_lost_before_a_session_eviction_is_unknown_and_applied_once(
    autojump_clock: object,
) -> None:
    """The offer took effect, the reply was lost, and then the journal evicted the client's session."""
    cluster = faulty(Fault.SILENT_REPLY)
    async with client(cluster, timeout_s=30.0) as journal, trio.open_nursery() as nursery:

        async def lost() -> None:
            with pytest.raises(OfferUnknown, match="forgotten"):
                await journal.put(b"a", b"")

        nursery.start_soon(lost)
        await trio.sleep(1)
        cluster.journal.forget(journal._submitter.client)
        cluster.journal.fold(foreign_batch())
    assert cluster.journal.applied[journal._submitter.client, 1] == 1


async def test_planted_bug_retry_with_a_newer_base_revision_applies_an_offer_twice(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: a retry takes a newer base revision, so after a session eviction it is applied again."""
    original = submitter_module.Submitter._learn_base

    async def renewing(self: Any, connection: Any, message: Any) -> None:
        message.base = None
        reply = await connection.get([], at=None, consistency=LOCAL)
        self._router.saw(reply.revision)
        await original(self, connection, message)

    monkeypatch.setattr(submitter_module.Submitter, "_learn_base", renewing)
    cluster = faulty(Fault.SILENT_REPLY)
    async with client(cluster, timeout_s=30.0) as journal, trio.open_nursery() as nursery:
        nursery.start_soon(journal.put, b"a", b"")
        await trio.sleep(1)
        cluster.journal.forget(journal._submitter.client)
        cluster.journal.fold(foreign_batch())
        await trio.sleep(0.1)
    assert cluster.journal.applied[journal._submitter.client, 1] == 2


async def test_client_whose_session_was_evicted_resends_with_a_newer_base_revision(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        await journal.put(b"a", b"")
        cluster.journal.forget(journal._submitter.client)
        cluster.journal.fold(foreign_batch())
        assert await journal.put(b"b", b"") == 3
        assert await journal.offer_many([put(b"c"), put(b"d")]) == [4, 5]


async def test_client_whose_session_was_evicted_waits_for_a_new_revision_before_resending(
    autojump_clock: object,
) -> None:
    """After an eviction only bases above the current revision are accepted, so an early retry would fail."""
    cluster = FakeCluster()
    async with client(cluster) as journal, trio.open_nursery() as nursery:
        await journal.put(b"a", b"")
        cluster.journal.forget(journal._submitter.client)
        sent = len(cluster.journal.submissions)
        nursery.start_soon(journal.put, b"b", b"")
        await trio.sleep(0.5)
        assert len(cluster.journal.submissions) == sent + 1, "it was refused once, and waits"
        cluster.journal.fold(foreign_batch())
    assert [commit.changes[0].key for commit in cluster.journal.commits] == [b"a", b"foreign", b"b"]
    assert len(cluster.journal.submissions) == sent + 3


async def test_offer_raises_unavailable_if_the_session_is_evicted_at_every_attempt(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = FakeCluster()
    fold = cluster.journal.fold

    def forgetful(raw: RawBatch) -> list[Verdict]:
        """After each submit, commit another client's offer, and make all bases so far too old to accept."""
        verdicts = fold(raw)
        fold(foreign_batch(cluster.journal.revision))
        cluster.journal.forgotten_floor = cluster.journal.revision + 1
        return verdicts

    async with client(cluster) as journal:
        cluster.journal.forgotten_floor = 1
        monkeypatch.setattr(cluster.journal, "fold", forgetful)
        with pytest.raises(Unavailable, match="was not committed"):
            await journal.put(b"a", b"")
        assert acked(journal) == next_sequence(journal)
    assert {client for client, _sequence in cluster.journal.applied} == {b"foreign"}


async def test_offer_times_out_if_the_revision_never_passes_the_last_session_eviction(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        cluster.journal.forgotten_floor = 1_000
        with pytest.raises(Unavailable, match="will not be committed"):
            await journal.put(b"a", b"")
        assert acked(journal) == next_sequence(journal)
    assert cluster.journal.revision == 0


def foreign_batch(sequence: int = 0) -> Any:
    """Return another client's batch, which advances the revision."""
    packed = [pack_offer(sequence, put(b"foreign"))]
    return unpack_batch(pack_batch(b"foreign", sequence, 10**6, packed), Limits())


# -- deadlines, cancellation, withdrawal ---------------------------------------------------


async def test_offer_that_times_out_without_a_leader_raises_unavailable_and_never_commits(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    cluster.lead(None)
    async with client(cluster) as journal:
        with pytest.raises(Unavailable, match="will not be committed; last error: this node is not"):
            await journal.offer(put(b"a"), timeout_s=1.0)
        assert trio.current_time() == pytest.approx(1.0, abs=0.02)
        cluster.lead("n2:1")
        assert await journal.put(b"b", b"") == 1
        await trio.sleep(10)
        assert cluster.journal.revision == 1
        assert acked(journal) == next_sequence(journal)


async def test_unanswered_offer_raises_offer_unknown_and_outcome_later_returns_its_revision(
    autojump_clock: object,
) -> None:
    cluster = faulty(Fault.SILENT_REPLY)
    async with client(cluster) as journal:
        with pytest.raises(OfferUnknown, match="may still be committed") as caught:
            await journal.offer(put(b"a"), timeout_s=1.0)
        assert str(caught.value.id).endswith(":1")
        assert await journal.outcome(caught.value.id) == 1, "it had been committed"
        assert acked(journal) == next_sequence(journal)


async def test_lost_offer_whose_caller_timed_out_is_withdrawn_instead_of_retried(
    autojump_clock: object,
) -> None:
    cluster = faulty(Fault.SILENT_REQUEST)
    async with client(cluster) as journal:
        with pytest.raises(OfferUnknown) as caught:
            await journal.offer(put(b"a"), timeout_s=1.0)
        assert await journal.outcome(caught.value.id) is None, "it was not committed and never will be"
        assert acked(journal) == next_sequence(journal)
        assert journal.counters.withdrawals == 1
        assert await journal.get(b"a") is None


async def test_a_late_copy_of_a_withdrawn_offer_has_no_effect(autojump_clock: object) -> None:
    cluster = faulty(Fault.LATE, Fault.OVERLOADED)
    cluster.faults.late_s = 20.0
    async with client(cluster) as journal:
        cluster.lead("n1:1")
        with pytest.raises(OfferUnknown) as caught:
            await journal.offer(put(b"a"), timeout_s=0.005)
        assert await journal.outcome(caught.value.id) is None
        await trio.sleep(60)  # the late copy has arrived
        assert len(cluster.journal.submissions) == 2
        assert await journal.get(b"a") is None


async def test_planted_bug_without_withdrawal_an_offer_commits_after_its_caller_timed_out(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(submitter_module.Submitter, "_withdrawal", lambda self, pending: pending.packed)
    cluster = faulty(Fault.SILENT_REQUEST)
    async with client(cluster) as journal:
        with pytest.raises(OfferUnknown) as caught:
            await journal.offer(put(b"a"), timeout_s=1.0)
        assert await journal.outcome(caught.value.id) == 1


async def test_cancelled_callers_leave_no_queued_or_unresolved_offers(autojump_clock: object) -> None:
    cluster = FakeCluster(faults=Faults(rate=0.3, rng=random.Random(5)))
    rng = random.Random(7)
    async with client(cluster) as journal:

        async def hasty(i: int) -> None:
            with trio.move_on_after(rng.uniform(0, 6 * LATENCY_S)):
                await journal.put(b"%d" % i, b"")

        async with trio.open_nursery() as nursery:
            for i in range(500):
                nursery.start_soon(hasty, i)
                await trio.sleep(0.0002)
        cluster.faults.rate = 0.0
        await trio.sleep(30)
        assert await journal.put(b"last", b"")
        assert acked(journal) == next_sequence(journal)
        assert not journal._submitter._unsettled
        assert not journal._submitter._queue
    assert set(cluster.journal.applied.values()) == {1}


async def test_an_offer_cancelled_in_the_queue_is_never_sent(autojump_clock: object) -> None:
    cluster = FakeCluster()
    cluster.lead(None)
    async with client(cluster) as journal:
        with trio.move_on_after(1):
            await journal.put(b"a", b"")
        assert not journal._submitter._unsettled
        cluster.lead("n2:1")
        await trio.sleep(5)
        assert await journal.put(b"b", b"") == 1
    assert cluster.journal.applied == {(journal._submitter.client, 2): 1}


async def test_timed_out_offers_do_not_accumulate_in_the_queue_without_a_leader(
    autojump_clock: object,
) -> None:
    cluster = FakeCluster()
    cluster.lead(None)
    async with client(cluster, messages_inflight_max=1, message_offers_max=1) as journal:

        async def impatient(i: int) -> None:
            with pytest.raises(Unavailable):
                await journal.offer(put(b"%d" % i), timeout_s=0.01)

        for _ in range(50):
            async with trio.open_nursery() as nursery:
                for i in range(100):
                    nursery.start_soon(impatient, i)
        assert len(journal._submitter._queue) < 2_500
        assert len(journal._submitter._window) < 2_500


async def test_each_of_500_offers_times_out_within_20_ms_of_its_deadline(autojump_clock: object) -> None:
    cluster = FakeCluster()
    cluster.lead(None)
    async with client(cluster) as journal:
        ended: list[float] = []

        async def offer_with(timeout_s: float) -> None:
            with pytest.raises((Unavailable, OfferUnknown)):  # the latter while a probe carries it
                await journal.offer(put(b"a"), timeout_s=timeout_s)
            ended.append(trio.current_time() - timeout_s)

        async with trio.open_nursery() as nursery:
            for i in range(500):
                nursery.start_soon(offer_with, 1.0 + i / 1000)
    assert all(0 <= late <= 0.02 for late in ended), max(ended)


async def test_offer_many_reports_each_offers_outcome(autojump_clock: object) -> None:
    cluster = faulty(Fault.NONE, Fault.SILENT_REPLY)
    async with client(cluster, message_offers_max=2, messages_inflight_max=1) as journal:
        with pytest.raises(OffersUnresolved, match="4 of 6") as caught:
            await journal.offer_many([put(b"%d" % i) for i in range(6)], timeout_s=1.0)
    verdicts = caught.value.verdicts
    assert verdicts[:2] == [1, 2]
    assert all(isinstance(verdict, OfferUnknown) for verdict in verdicts[2:4])
    assert all(isinstance(verdict, Unavailable) for verdict in verdicts[4:])


async def test_outcome_rejects_the_id_of_an_own_offer_that_already_returned_its_verdict(
    autojump_clock: object,
) -> None:
    from journal.client import OfferId
    from journal.errors import InvalidRequest

    async with client(FakeCluster()) as journal:
        await journal.put(b"a", b"")
        with pytest.raises(InvalidRequest, match="not waiting to be settled"):
            await journal.outcome(OfferId(journal._submitter.client, 1))
        assert await journal.outcome(OfferId(b"somebody", 1)) is None


# -- overload ------------------------------------------------------------------------------


async def test_overloaded_is_retried_after_the_requested_delay(autojump_clock: object) -> None:
    cluster = faulty(*[Fault.OVERLOADED] * 5)
    async with client(cluster) as journal:
        assert await journal.put(b"a", b"") == 1
        assert trio.current_time() >= 5 * 0.010
        assert journal.counters.overloads == 5


async def test_persistent_overload_raises_overloaded(autojump_clock: object) -> None:
    cluster = FakeCluster(faults=Faults(rate=1.0, kinds=[Fault.OVERLOADED]))
    async with client(cluster) as journal:
        with pytest.raises(Overloaded, match="offers_inflight_max"):
            await journal.put(b"a", b"")
        assert cluster.nodes["n1:1"].submits < 30, "the waits grow"
        assert acked(journal) == next_sequence(journal)


async def test_message_over_the_nodes_inflight_limit_is_split(autojump_clock: object) -> None:
    cluster = FakeCluster()
    for node in cluster.nodes.values():
        node.limits = Limits(offers_inflight_max=100)
    async with client(cluster, messages_inflight_max=1) as journal:
        verdicts = await journal.offer_many([put(b"%d" % i) for i in range(500)])
    assert verdicts == list(range(1, 501))


# -- closing -------------------------------------------------------------------------------


async def test_closing_fails_all_waiting_callers(autojump_clock: object) -> None:
    cluster = faulty(Fault.SILENT_REPLY)
    errors: dict[str, JournalError] = {}
    async with trio.open_nursery() as nursery:
        closing = trio.Event()

        async def wait_for(journal: Journal, name: str) -> None:
            try:
                await journal.put(name.encode(), b"")
            except JournalError as error:
                errors[name] = error

        async with client(cluster, messages_inflight_max=1) as journal:
            nursery.start_soon(wait_for, journal, "sent")
            await trio.sleep(0.1)
            nursery.start_soon(wait_for, journal, "queued")
            await trio.sleep(0.1)
        closing.set()
    assert isinstance(errors["sent"], OfferUnknown)
    assert isinstance(errors["queued"], NotSent)
    with pytest.raises(NotSent, match="closed"):
        await journal.put(b"a", b"")


def test_placeholder_offer_sent_to_withdraw_an_id_is_rejected_by_the_fold() -> None:
    assert isinstance(submitter_module.WITHDRAWN.mutations[1], Adjust)
    receipt = FakeCluster().journal._apply(b"c", 1, submitter_module.WITHDRAWN)
    assert isinstance(receipt, Rejected)
    assert receipt.reason is Reason.ABSENT
