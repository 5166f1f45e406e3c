"""Tails over gRPC: contiguity, filters, limits, snapshots and termination."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import Mock

import grpc
import grpc.aio
import pytest
import trio

from journal.commits import Commit
from journal.connection import TailMessage
from journal.errors import InvalidRequest, Overloaded, RevisionCompacted, RevisionInFuture, Unavailable
from journal.limits import Limits
from journal.node.fold import log_index
from journal.offers import Delete, Offer, Put
from journal.rpc import bridge, methods
from journal.rpc.client.connection import TAIL_MESSAGES_AHEAD_MAX
from journal.rpc.http2.client import STREAM_WINDOW_BYTES
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import runs, send_budget, shares, tails
from journal.rpc.server.edge import EdgeLimits
from journal.space import passes
from journal.types import Revision
from journal.util.transports import BUILTIN
from tests.journal.rpc.harness import Default, Served, batch, builtin_in_ci, guest, served
from tests.journal.rpc.server.test_shares import on_virtual_time
from tests.support.journal.shares import HeldCatchUp
from tests.support.waiting import eventually

ZERO = Revision(0)

pytestmark = pytest.mark.usefixtures("both_transports")


@contextlib.asynccontextmanager
async def plain_tail(here: Served, request: pb.TailRequest) -> AsyncIterator[Any]:
    """Open a tail with plain grpcio, and yield a function that reads one message."""
    call: Any = here.channel.unary_stream(
        methods.TAIL.path,
        request_serializer=methods.encode,
        response_deserializer=methods.TAIL.decode_reply,
    )(request)

    async def read() -> Any:
        return await call.read()

    try:
        yield lambda: bridge.host().run(read)
    finally:
        call.cancel()


async def read_to(tail: AsyncIterator[TailMessage], last: int, *, after: int = 0) -> list[Commit]:
    """Read up to revision ``last``, and assert that the messages leave no gap."""
    commits: list[Commit] = []
    while after < last:
        message = await anext(tail)
        assert message.first == after + 1
        after = message.last
        commits += message.commits
    return commits


def spy_on_reads(patch: pytest.MonkeyPatch, here: Served, on_read=lambda: None) -> list[Revision]:
    """Return a list that collects the first revision of each read by a tail."""
    firsts, take = [], here.node.tails.take

    def spy(watch, *arguments, **options):
        firsts.append(watch.first)
        on_read()
        return take(watch, *arguments, **options)

    patch.setattr(here.node.tails, "take", spy)
    return firsts


@guest
async def test_tail_delivers_each_past_revision_once_and_then_follows() -> None:
    async with served() as here:
        await here.put(b"a", b"1")
        await here.connection.submit(batch(Offer((Put(b"b", b"2"),), label="who"), Offer((Delete(b"a"),))))
        async with here.connection.tail(ZERO, []) as tail:
            commits = await read_to(tail, 3)
            assert [commit.revision for commit in commits] == [1, 2, 3]
            assert commits[1].label == "who"
            assert commits[2].changes[0].value is None
            await here.put(b"c", b"3")
            (commit,) = await read_to(tail, 4, after=3)
            assert commit.changes == ((b"c", b"3", 0),)


@guest
async def test_open_tail_delivers_nothing_once_its_node_may_have_diverged() -> None:
    async with served() as here, here.connection.tail(ZERO, []) as tail:
        await here.put(b"a", b"1")
        await read_to(tail, 1)
        here.node.check_readable = Mock(side_effect=Unavailable("its history differs"))
        await here.put(b"b", b"2")
        with pytest.raises(Unavailable, match="its history differs"):
            await read_to(tail, 2, after=1)


@guest
async def test_filtered_tail_omits_other_keys_but_leaves_no_gap_in_the_revisions() -> None:
    async with served() as here:
        await here.offer(Put(b"task/1", b"x"), Put(b"other", b"y"))
        await here.put(b"other")
        await here.put(b"task/2")
        async with here.connection.tail(ZERO, [b"task/", b"task/1", b"zzz"]) as tail:
            commits = await read_to(tail, 3)
        assert [commit.revision for commit in commits] == [1, 3]
        assert [change.key for change in commits[0].changes] == [b"task/1"]


@guest
async def test_key_filter_matches_exactly_not_by_prefix() -> None:
    async with served() as here:
        await here.offer(Put(b"task/1", b""), Put(b"task/10", b""), Put(b"job/1", b""))
        await here.put(b"task/10")
        await here.put(b"task/1")
        asked = [b"job/", b"task/1"]
        async with here.connection.tail(ZERO, asked, keys=[b"task/1"]) as tail:
            commits = await read_to(tail, 3)
        assert [[change.key for change in commit.changes] for commit in commits] == [
            [b"task/1", b"job/1"],
            [b"task/1"],
        ]
        request = pb.TailRequest(keys=[b"task/1"], snapshot=pb.SNAPSHOT_MODE_FIRST)
        async with plain_tail(here, request) as read:
            assert [record.key for record in (await read()).snapshot.records] == [b"task/1"]


@guest
async def test_filtered_out_revisions_are_reported_with_the_next_matching_commit() -> None:
    """A message per slot would defeat the filter, which should spare its reader irrelevant traffic."""
    slots = 50
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tails, "PROGRESS_DELAY_S", 60.0)
        async with served() as here, here.connection.tail(ZERO, [b"mine"], progress_interval_s=60) as tail:
            await anext(tail)  # the tail is open
            for _ in range(slots):
                await here.put(b"others")
            last = await here.put(b"mine/1")
            message = await anext(tail)
            assert (message.first, message.last) == (1, last)
            assert [commit.revision for commit in message.commits] == [last]


@guest
async def test_filtered_out_revisions_are_reported_soon_if_no_match_follows() -> None:
    async with served() as here, here.connection.tail(ZERO, [b"mine"], progress_interval_s=60) as tail:
        await anext(tail)
        for revision in range(1, 4):
            await here.put(b"others")
            message = await anext(tail)
            assert (message.first, message.last, list(message.commits)) == (revision, revision, [])


@builtin_in_ci
@guest
async def test_filtered_tail_does_not_read_non_matching_commits() -> None:
    """A node could not keep up if each of thousands of tails read every slot."""
    async with served() as here, here.connection.tail(ZERO, [b"mine"]) as tail:
        await anext(tail)
        with pytest.MonkeyPatch.context() as patch:
            read = spy_on_reads(patch, here)
            for _ in range(20):
                await here.put(b"others")
            last = await here.put(b"mine")
            (commit,) = await read_to(tail, last)
        assert commit.revision == last
        assert read == [last]


@builtin_in_ci
@guest
async def test_progress_messages_to_many_tails_are_rate_limited_round_robin() -> None:
    """Each round notifies only as many tails as the total rate allows, and every tail is reached."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tails, "PROGRESS_PER_S_MAX", 2 / tails.PROGRESS_DELAY_S)  # two per round
        async with served() as here, contextlib.AsyncExitStack() as stack:
            readers = [
                await stack.enter_async_context(here.connection.tail(ZERO, [b"mine"], progress_interval_s=60))
                for _ in range(7)
            ]
            for tail in readers:
                await anext(tail)
            due: list[int] = []
            go = tails._ProgressScheduler._go

            def turn(self: Any) -> None:
                before = {waiter for waiter in self._waiters if waiter.is_due}
                go(self)
                due.append(len({waiter for waiter in self._waiters if waiter.is_due} - before))

            patch.setattr(tails._ProgressScheduler, "_go", turn)
            last = await here.put(b"others")
            for tail in readers:
                message = await anext(tail)
                assert (message.first, message.last) == (last, last)
            assert due == [2, 2, 2, 1]


@guest
async def test_idle_tail_reports_progress_immediately_and_then_periodically() -> None:
    async with served() as here:
        await here.put(b"a")
        async with here.connection.tail(Revision(1), [], progress_interval_s=0.1) as tail:
            for _ in range(3):
                message = await anext(tail)
                assert (message.first, message.last, list(message.commits)) == (2, 1, [])
                assert message.current == 1


@on_virtual_time
async def test_busy_tail_sets_no_timer_for_each_commit_and_still_times_out_on_time(_shares, clock) -> None:
    loop = asyncio.get_running_loop()
    waiter, loop.call_at = tails._TailWaiter(loop, ZERO), Mock(wraps=loop.call_at)
    for _ in range(100):
        woken = waiter.wait(1.0)
        clock.work(0.001)
        waiter.wake()
        assert await woken
    for timeout_s in (1.0, 0.5):
        began = clock.now
        assert not await waiter.wait(timeout_s)
        assert clock.now == pytest.approx(began + timeout_s)
    assert loop.call_at.call_count == 3


@builtin_in_ci
@guest
async def test_tail_begins_only_after_a_deferred_fold(monkeypatch) -> None:
    async def follow():
        async with here.connection.tail(Revision(1), []) as tail:
            assert (await anext(tail)).current == 1

    async with served() as here, trio.open_nursery() as nursery:
        always = property(lambda _node: True, lambda _node, _value: None)
        monkeypatch.setattr(type(here.node), "is_fold_deferred", always, raising=False)
        monkeypatch.setattr(here.node, "read_barrier", barrier := Mock())
        nursery.start_soon(follow)
        await eventually(lambda: barrier.called)
        barrier.call_args.args[0](await here.put(b"k"))


@guest
async def test_send_budget_learns_that_a_page_of_a_snapshot_was_taken(monkeypatch) -> None:
    monkeypatch.setattr("journal.rpc.server.send_budget.SendBudget.note_taken", note_taken := Mock())
    async with served() as here, plain_tail(here, pb.TailRequest(snapshot=pb.SNAPSHOT_MODE_FIRST)) as read:
        assert (await read()).snapshot.end
        await eventually(lambda: note_taken.called)


@guest
async def test_tail_from_a_future_or_compacted_revision_fails() -> None:
    async with served() as here:
        for _ in range(5):
            await here.put(b"a")
        with pytest.raises(RevisionInFuture) as future:
            async with here.connection.tail(Revision(2**40), []) as tail:
                await anext(tail)
        assert future.value.current == 5
        await here.connection.compact(Revision(4))
        with pytest.raises(RevisionCompacted):
            async with here.connection.tail(ZERO, []) as tail:
                await anext(tail)
        async with here.connection.tail(Revision(4), []) as tail:
            assert (await anext(tail)).commits[0].revision == 5


@guest
async def test_tail_is_refused_for_too_long_or_too_many_prefixes_or_over_tails_max() -> None:
    async with served(limits=Limits(tails_max=1)) as here:
        for prefixes in ([b"k" * 5000], [b"%d" % number for number in range(2000)]):
            with pytest.raises(InvalidRequest, match="prefixes"):
                async with here.connection.tail(ZERO, prefixes) as tail:
                    await anext(tail)
        async with here.connection.tail(ZERO, []) as tail:
            await anext(tail)
            assert here.node.status().tails == 1
            with pytest.raises(Overloaded, match="tails_max=1"):
                async with here.connection.tail(ZERO, []) as second:
                    await anext(second)
        await eventually(lambda: here.node.status().tails == 0)


@guest
async def test_commits_that_exceed_the_message_size_are_sent_in_several_messages() -> None:
    async with served(limits=Limits(tail_message_bytes_max=1000)) as here:
        offers = [Offer((Put(b"k%d" % number, bytes(300)),)) for number in range(10)]
        await here.connection.submit(batch(*offers))
        async with plain_tail(here, pb.TailRequest()) as read:
            last, sizes = 0, []
            while last < 10:
                message = await read()
                assert message.first == last + 1
                assert [commit.revision for commit in message.commits] == list(
                    range(last + 1, message.last + 1)
                )
                last = message.last
                sizes.append(message.ByteSize())
        assert len(sizes) >= 4 and max(sizes) < 1500


@guest
async def test_filtered_tail_continues_after_a_partial_read() -> None:
    """One read returns only part of the backlog; the rest must be sent without waiting for a new commit."""
    async with served(limits=Limits(tail_message_bytes_max=1000)) as here:
        for number in range(10):
            await here.put(b"mine/%d" % number, bytes(300))
            await here.put(b"others", bytes(300))
        async with here.connection.tail(ZERO, [b"mine/"], progress_interval_s=60) as tail:
            commits = await read_to(tail, 19)
        assert [commit.revision for commit in commits] == list(range(1, 20, 2))


@builtin_in_ci
@guest
async def test_long_filtered_out_backlog_reports_progress_and_yields_between_reads() -> None:
    async with served(limits=Limits(tail_message_bytes_max=1000)) as here:
        for _ in range(20):
            await here.put(b"others", bytes(300))
        loop = bridge.host().loop
        turns: list[int] = [0]

        def on_read() -> None:
            assert turns[0] == 0, "the loop has turned since the last read"
            turns[0] += 1
            loop.call_soon(turns.__setitem__, 0, 0)

        for untold_s in (0.0, 60.0):
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(tails, "PROGRESS_DELAY_S", untold_s)
                spy_on_reads(patch, here, on_read)
                async with here.connection.tail(ZERO, [b"mine"], progress_interval_s=60) as tail:
                    spans: list[int] = []
                    while sum(spans) < 20:
                        message = await anext(tail)
                        assert (message.first, message.commits) == (sum(spans) + 1, [])
                        spans.append(message.last - message.first + 1)
            assert len(spans) > 3 if untold_s == 0 else len(spans) <= 2


@pytest.mark.slow
@guest
async def test_slow_reader_neither_blocks_other_tails_nor_buffers_without_bound() -> None:
    async with (
        served() as here,
        here.connection.tail(ZERO, []) as slow,
        here.connection.tail(ZERO, []) as quick,
    ):
        for _ in range(200):
            await here.put(b"k", bytes(50_000))
        assert len(await read_to(quick, 200)) == 200
        if Default.transport == BUILTIN:
            waiting: list[bytes] = list(slow._replies._messages)  # type: ignore[attr-defined]
            assert 0 < sum(map(len, waiting)) <= STREAM_WINDOW_BYTES
        else:
            assert len(slow._messages) <= TAIL_MESSAGES_AHEAD_MAX  # type: ignore[attr-defined]
        assert len(await read_to(slow, 200)) == 200


@pytest.mark.parametrize("size", [1, 1_000_000])
@guest
async def test_new_commits_are_encoded_once_for_all_up_to_date_tails(size: int) -> None:
    encoded: list[object] = []
    encode = tails._encode

    def counted(chunk: Any, *others: Any) -> Any:
        encoded.append(chunk.first)
        return encode(chunk, *others)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tails, "_encode", counted)
        async with served() as here, contextlib.AsyncExitStack() as stack:
            readers = [await stack.enter_async_context(here.connection.tail(ZERO, [])) for _ in range(5)]
            for reader in readers:
                await anext(reader)
            await here.put(b"k", bytes(size))
            for reader in readers:
                assert len(await read_to(reader, 1)) == 1
    assert encoded == [1]


@guest
async def test_later_tail_reuses_the_encoding_of_a_large_commit_unless_it_was_compacted(monkeypatch) -> None:
    monkeypatch.setattr(tails, "_encode", encode := Mock(wraps=tails._encode))
    async with served() as here:
        for last in (1, 2, 3):
            await here.put(b"k", bytes(100_000))
            async with here.connection.tail(ZERO, []) as tail:
                assert len(await read_to(tail, last)) == last
        assert [call.args[0][:2] for call in encode.call_args_list] == [(1, 1), (2, 2), (3, 3)]
        await here.connection.compact(Revision(1))
        with pytest.raises(RevisionCompacted):
            async with here.connection.tail(ZERO, []) as tail:
                await anext(tail)


@guest
async def test_tails_with_different_filters_or_formats_get_their_own_encodings() -> None:
    """An encoded chunk is shared only between tails that requested the same filter and format."""
    async with (
        served() as here,
        here.connection.tail(ZERO, []) as everything,
        here.connection.tail(ZERO, [b"a"]) as filtered,
        plain_tail(here, pb.TailRequest()) as plain,
    ):
        for read in (lambda: anext(everything), lambda: anext(filtered), plain):
            await read()
        await here.offer(Put(b"a", b""), Put(b"b", b""))
        (commit,) = await read_to(everything, 1)
        assert len(commit.changes) == 2
        (commit,) = await read_to(filtered, 1)
        assert len(commit.changes) == 1
        assert len((await plain()).commits[0].changes) == 2


# -- the typed form and snapshots ---------------------------------------------------------------


@guest
async def test_plain_grpc_client_gets_commits_as_protobuf_messages() -> None:
    async with served() as here:
        await here.offer(Put(b"a", b"1"), Delete(b"none"), label="me")
        async with plain_tail(here, pb.TailRequest()) as read:
            message = await read()
            (commit,) = message.commits
            assert (commit.revision, commit.label, commit.time_ms > 0) == (1, "me", True)
            assert [(change.key, change.value) for change in commit.changes] == [(b"a", b"1")]
            await here.offer(Delete(b"a"))
            message = await read()
            assert not message.commits[0].changes[0].HasField("value")


@guest
async def test_tail_sends_a_snapshot_and_then_later_commits() -> None:
    async with served() as here:
        offer = Offer(mutations=tuple(Put(b"task/%04d" % number, b"v") for number in range(700)))
        await here.connection.submit(batch(offer, Offer((Put(b"other", b"v"),))))
        request = pb.TailRequest(prefixes=[b"task/"], snapshot=pb.SNAPSHOT_MODE_FIRST)
        async with plain_tail(here, request) as read:
            pages = [await read()]
            while not pages[-1].snapshot.end:
                pages.append(await read())
            keys = [record.key for page in pages for record in page.snapshot.records]
            assert keys == [b"task/%04d" % number for number in range(700)]
            assert [page.snapshot.begin for page in pages] == [True] + [False] * (len(pages) - 1)
            assert {(page.first, page.last) for page in pages} == {(3, 2)}
            await here.put(b"task/9999")
            message = await read()
            while not message.commits:
                message = await read()
            assert message.first == 3 and message.commits[0].revision == 3


@guest
async def test_empty_snapshot_still_has_begin_and_end() -> None:
    async with served() as here, plain_tail(here, pb.TailRequest(snapshot=pb.SNAPSHOT_MODE_FIRST)) as read:
        page = await read()
        assert page.snapshot.begin and page.snapshot.end and not page.snapshot.records


@guest
async def test_a_reader_behind_the_compaction_gets_a_snapshot_if_it_asked_for_that() -> None:
    async with served() as here:
        for number in range(6):
            await here.put(b"k%d" % (number % 2), b"%d" % number)
        await here.connection.compact(Revision(5))
        request = pb.TailRequest(after=1, snapshot=pb.SNAPSHOT_MODE_IF_COMPACTED)
        async with plain_tail(here, request) as read:
            page = await read()
            assert page.snapshot.begin and page.snapshot.end and page.last == 6
            records = [(record.key, record.value) for record in page.snapshot.records]
            assert records == [(b"k0", b"4"), (b"k1", b"5")]
        request = pb.TailRequest(after=5, snapshot=pb.SNAPSHOT_MODE_IF_COMPACTED)
        async with plain_tail(here, request) as read:
            assert (await read()).commits[0].revision == 6


# -- termination ----------------------------------------------------------------------------


@guest
async def test_tails_end_with_a_reason_when_the_node_stops() -> None:
    async with served() as here, here.connection.tail(ZERO, [], progress_interval_s=60) as tail:
        await anext(tail)
        await bridge.host().run(here.server.aclose)
        for _ in range(2):
            with pytest.raises(Unavailable, match="the node is stopping"):
                await anext(tail)


@guest
async def test_cancelled_tail_is_removed_from_the_node() -> None:
    async with served() as here:
        with trio.move_on_after(0.1):
            async with here.connection.tail(ZERO, []) as tail:
                while True:
                    await anext(tail)
        await eventually(lambda: here.node.tails.open == 0)
        assert not here.node.tails.watches


@guest
async def test_exception_in_the_with_block_propagates_unwrapped() -> None:
    async with served() as here:
        with pytest.raises(ZeroDivisionError):
            async with here.connection.tail(ZERO, []):
                raise ZeroDivisionError


@guest
async def test_tail_of_an_unreachable_node_is_unavailable(dead_endpoint) -> None:
    async with served() as here:
        unreachable = await here.connector.connect(dead_endpoint)
        with pytest.raises(Unavailable, match=f"{dead_endpoint}: "):
            async with unreachable.tail(ZERO, []) as tail:
                await anext(tail)


@guest
async def test_grpcio_tail_ends_with_unavailable_when_the_server_closes() -> None:
    async with served() as here:
        call: Any = here.channel.unary_stream(methods.TAIL.path, request_serializer=methods.encode)(
            pb.TailRequest()
        )

        async def read_all() -> None:
            async for _message in call:
                await bridge.host().loop.create_task(here.server.aclose())

        with pytest.raises(grpc.aio.AioRpcError) as ended:
            await bridge.host().run(read_all)
        assert ended.value.code() is grpc.StatusCode.UNAVAILABLE


@builtin_in_ci
@guest
async def test_low_traffic_tail_skips_non_matching_history_and_gets_only_matching_commits(
    monkeypatch,
) -> None:
    monkeypatch.setattr("journal.node.fold.tails.NEAR_BYTES_MAX", -1)
    async with served() as here:
        for key in (b"own/1", b"other", b"other"):
            await here.put(key)
        monkeypatch.setattr(passes, "commits", decode := Mock(wraps=passes.commits))
        quiet = {"progress_interval_s": 600, "is_quiet": True}
        async with here.connection.tail(1, [b"own/"], **quiet) as tail:
            assert await read_to(tail, 3, after=1) == [] and not decode.called
            async with here.connection.tail(3, [b"own/"], progress_interval_s=600) as usual:
                await anext(usual)
                await here.put(b"other")
                await read_to(usual, 4, after=3)
            await here.offer(Delete(b"own/1"))
            assert (await anext(tail))[:2] == (4, 5)
        async with here.connection.tail(4, [b"a", b"own/"], **quiet) as tail:
            assert [commit.revision for commit in await read_to(tail, 5, after=4)] == [5]


@builtin_in_ci
@guest
async def test_resumed_low_traffic_tail_reads_only_matching_commits_and_misses_none(monkeypatch) -> None:
    rng, prefixes = random.Random(1), [b"a", b"c"]
    async with served() as here:
        for _ in range(80):
            key = rng.choice([b"a", b"a\0", b"c1", b"b", b"b", b"b", b"d", b"d"])
            await here.offer(Put(b"other", b""), Put(key, b"") if rng.random() < 0.7 else Delete(key))
        async with here.connection.tail(0, prefixes) as tail:
            own = await read_to(tail, 80, after=0)
        monkeypatch.setattr("journal.node.fold.tails.NEAR_BYTES_MAX", -1)
        monkeypatch.setattr(log_index.LogIndex, "select", select := Mock(wraps=here.node.tails._index.select))
        for after, cost_min in ((0, 10**6), (33, 10**6), (70, 10**6), (1, 100)):
            monkeypatch.setattr("journal.node.fold.tails.SEARCH_COST_MIN", cost_min)
            async with here.connection.tail(after, prefixes, progress_interval_s=0.1, is_quiet=True) as tail:
                missed = [commit for commit in own if commit.revision > after]
                assert await read_to(tail, 80, after=after) == missed
            assert select.called == (cost_min == 100)


@builtin_in_ci
@guest
async def test_tails_that_start_at_different_revisions_share_their_encoded_runs(monkeypatch) -> None:
    monkeypatch.setattr(runs, "RUN_BYTES", 10_000)
    monkeypatch.setattr(runs, "REUSE_BYTES_MIN", 5_000)
    monkeypatch.setattr(tails, "_encode", encode := Mock(wraps=tails._encode))
    async with served() as here:
        for _ in range(60):
            await here.put(b"k", bytes(1_000))
        for after in range(5):
            async with here.connection.tail(after, []) as tail:
                assert len(await read_to(tail, 60, after=after)) == 60 - after
    assert sum(len(call.args[0].commits) for call in encode.call_args_list) < 60 + 5 * 10


@builtin_in_ci
@guest
async def test_tail_that_keeps_up_does_not_wait_for_the_send_budget_of_lagging_ones(monkeypatch) -> None:
    monkeypatch.setattr(send_budget, "STALLED_S", 600)
    async with served() as here, here.connection.tail(ZERO, []) as tail:
        edge = here.server.edge
        budget = edge.send_budgets[edge.shares.catch_up]
        assert budget.admit("stalled", "other", edge.limits.direct_stream_bytes_max)
        assert len(await read_to(tail, await here.put(b"k", bytes(100_000)))) == 1


@builtin_in_ci
@guest
async def test_large_messages_wait_for_the_send_budget_and_none_is_lost(monkeypatch) -> None:
    async def follow():
        async with here.connection.tail(ZERO, []) as tail:
            assert [commit.revision for commit in await read_to(tail, 3)] == [1, 2, 3]

    monkeypatch.setattr(send_budget, "STALLED_S", 600)
    async with served(edge=EdgeLimits(direct_stream_bytes_max=6 * 2**20)) as here:
        for _ in range(3):
            await here.put(b"k", bytes(1_400_000))
        async with trio.open_nursery() as nursery:
            for _ in range(12):
                nursery.start_soon(follow)


@builtin_in_ci
@pytest.mark.parametrize("is_quiet", [False, True])
@pytest.mark.parametrize("current_bytes_max", [-1, 10**6])
@guest
async def test_tails_read_for_at_most_one_time_slice_per_event_loop_iteration(
    monkeypatch, is_quiet, current_bytes_max
) -> None:
    def on_read():
        this_turn.append(None)
        reads_per_turn.append(len(this_turn))
        bridge.host().loop.call_soon(this_turn.clear)

    async def resume():
        async with here.connection.tail(0, [b"own"], progress_interval_s=600, is_quiet=is_quiet) as tail:
            assert len(await read_to(tail, 5, after=0)) == 5

    monkeypatch.setattr(shares, "CURRENT_BYTES_MAX", current_bytes_max)
    monkeypatch.setattr(shares, "CURRENT_SLICE_S" if current_bytes_max > 0 else "CATCH_UP_SLICE_S", 0)
    async with served(limits=Limits(tail_message_bytes_max=1)) as here, trio.open_nursery() as nursery:
        for _ in range(5):
            await here.put(b"own")
        this_turn, reads_per_turn = [], []
        spy_on_reads(monkeypatch, here, on_read)
        for _ in range(10):
            nursery.start_soon(resume)
    assert max(reads_per_turn) <= 2  # the end of one slice, and the start of the next
    assert len(reads_per_turn) == 41  # the last run is encoded once for all


@guest
async def test_tail_queued_for_catch_up_sends_progress_and_delays_no_current_tail(monkeypatch) -> None:
    monkeypatch.setattr(tails, "QUEUED_SILENCE_S", 0.01)
    catch_up = HeldCatchUp(monkeypatch)
    async with served() as here:
        await here.put(b"a")
        await here.put(b"b")
        async with (
            here.connection.tail(0, [], progress_interval_s=600, is_quiet=True) as behind,
            here.connection.tail(2, []) as current,
        ):
            await here.put(b"c")
            assert len(await read_to(current, 3, after=2)) == 1
            assert (await anext(behind))[:2] == (1, 0)
            catch_up.release()
            assert len(await read_to(behind, 3)) == 3


@builtin_in_ci
@guest
async def test_tails_snapshot_is_read_within_the_time_budget_for_lagging_readers(monkeypatch) -> None:
    catch_up = HeldCatchUp(monkeypatch)
    async with served() as here, plain_tail(here, pb.TailRequest(snapshot=pb.SNAPSHOT_MODE_FIRST)) as read:
        await eventually(lambda: catch_up.waiting)
        assert (await read()).snapshot == pb.SnapshotPage(begin=True), "it is not silent meanwhile"
        catch_up.release()
        while not (message := await read()).snapshot.end:
            assert message.HasField("snapshot")
        assert not message.snapshot.begin


@guest
async def test_lease_renewal_is_served_when_tails_exhaust_the_call_limit() -> None:
    async with served(edge=EdgeLimits(direct_calls_max=2)) as here:
        await here.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(lease=7, ttl_ms=60_000))
        async with here.connection.tail(ZERO, []) as tail, here.connection.tail(ZERO, []) as second:
            await anext(tail)
            await anext(second)
            with pytest.raises(Overloaded, match="direct_calls_max"):
                await here.connection.outcome(b"me", 1)
            assert await here.connection.lease_renew(7) == (60_000, here.node.generation)
