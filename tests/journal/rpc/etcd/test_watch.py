"""etcd watches: ordering, progress notifications, cancellation and limits."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice
from unittest.mock import Mock

import grpc
import pytest
import trio

from journal.node.fold import tails
from journal.offers import Delete, Offer, Put
from journal.rpc import methods
from journal.rpc.etcd import backend, events, watch
from journal.rpc.pb import admin_pb2
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.server import send_budget, shares
from journal.rpc.server.edge import EdgeLimits
from journal.security.policy import NOBODY
from tests.journal.rpc.etcd.harness import on_a_node
from tests.journal.rpc.harness import batch
from tests.support.journal.shares import HeldCatchUp
from tests.support.waiting import until

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
PROGRESS = pb.WatchRequest(progress_request={})


@pytest.fixture
def quick_ticks(monkeypatch):
    monkeypatch.setattr(watch, "TICK_S", 0.005)


def keys_of(response):
    return [event.kv.key for event in response.events]


@on_a_node
def test_watch_sees_only_its_keys_and_continues_after_half_close(node):
    with node.etcd.watch(**EVERYTHING) as stream:
        stream.send(None)
        assert next(stream).created
        node.offer(Put(b"etcd/gone", b""), Delete(b"etcd/gone"))
        node.offer(Put(b"cluster/a", b""), Put(b"etcd/a", b""), Put(b"etcd0", b""))
        assert keys_of(next(stream)) == [b"a"]
    until(lambda: not node.here.node.tails.watches)


@on_a_node
def test_progress_response_is_sent_only_after_all_earlier_events(node, monkeypatch):
    monkeypatch.setattr(watch, "RUN_BYTES", 1)
    revisions = [node.etcd.put(b"a") for _ in range(30)]
    with node.etcd.watch(key=b"a", start_revision=1) as stream:
        stream.send(PROGRESS)
        seen = []
        while (response := next(stream)).watch_id != -1:
            seen += [event.kv.mod_revision for event in response.events]
        assert (seen, response.header.revision) == (revisions, revisions[-1])


@pytest.mark.usefixtures("quick_ticks")
@on_a_node
def test_watch_from_a_future_revision_reports_no_earlier_progress(node):
    now = node.etcd.put(b"a")
    with node.etcd.watch(key=b"a", start_revision=now + 3, progress_notify=True) as stream:
        stream.send(PROGRESS)
        stream.send(pb.WatchRequest(create_request={"key": b"z"}))
        assert [(response.watch_id, response.created) for response in (next(stream), next(stream))] == [
            (0, True),
            (1, True),
        ]
        node.etcd.put(b"a")
        node.etcd.put(b"a")
        progress = {
            response.watch_id: (response.header.revision, keys_of(response))
            for response in (next(stream), next(stream))
        }
        assert progress.items() <= {-1: (now + 2, []), 0: (now + 2, [])}.items()


@on_a_node
def test_watch_from_now_starts_after_the_writes_whose_fold_the_node_had_deferred(node, monkeypatch):
    def fold_first(reply, **_options):
        monkeypatch.undo()
        journal.submit(batch(Offer((Put(b"etcd/a", b"before"),))), lambda verdicts: reply(*verdicts))

    journal = node.here.node
    with node.etcd.watch(key=b"other") as stream:
        assert next(stream).created
        monkeypatch.setattr(type(journal), "is_fold_deferred", property(bool, lambda *_: None), raising=False)
        monkeypatch.setattr(journal, "read_barrier", fold_first)
        stream.send(pb.WatchRequest(create_request={"key": b"a"}))
        created = next(stream)
        assert created.header.revision == 2
        node.etcd.put(b"a", b"after")
        assert [event.kv.value for event in next(stream).events] == [b"after"]


@on_a_node
def test_watch_ids_are_assigned_and_duplicate_or_excess_watches_are_refused(node, monkeypatch):
    monkeypatch.setattr(watch, "WATCHES_MAX", 3)
    with node.etcd.watch(key=b"a", watch_id=1) as stream:
        for fields in ({"watch_id": 1}, {}, {}, {}):
            stream.send(pb.WatchRequest(create_request={"key": b"a", **fields}))
        stream.send(pb.WatchRequest(cancel_request={"watch_id": 9}))
        stream.send(pb.WatchRequest(cancel_request={"watch_id": 0}))
        stream.send(pb.WatchRequest(create_request={"key": b"a"}))
        responses = [next(stream) for _ in range(7)]
    assert [response.watch_id for response in responses] == [1, -1, 0, 2, -1, 0, 3]
    assert [response.canceled for response in responses] == [False, True, False, False, True, True, False]
    assert "duplicate watch ID" in responses[1].cancel_reason
    assert "3 watches" in responses[4].cancel_reason


@on_a_node
def test_events_of_one_revision_are_split_across_responses_only_with_the_fragment_option(node, monkeypatch):
    monkeypatch.setattr(events, "MESSAGE_BYTES", 1)
    node.offer(Put(b"etcd/a", b""), Put(b"etcd/b", b""))
    node.offer(Put(b"etcd/c", b""))
    whole = [([b"a", b"b"], False), ([b"c"], False)]
    for fragment, expected in ((False, whole), (True, [([b"a"], True), ([b"b"], False), ([b"c"], False)])):
        with node.etcd.watch(**EVERYTHING, start_revision=1, fragment=fragment) as stream:
            next(stream)
            assert [(keys_of(each := next(stream)), each.fragment) for _ in expected] == expected
    monkeypatch.setattr(events, "RESPONSE_BYTES_MAX", 20)
    with node.etcd.watch(**EVERYTHING, start_revision=1) as stream:
        next(stream)
        assert "watch with fragment" in next(stream).cancel_reason


@on_a_node
def test_watch_from_a_compacted_revision_is_cancelled(node):
    first, second = node.etcd.put(b"a"), node.etcd.put(b"a")
    node.etcd(pb.CompactionRequest(revision=second))
    for start, expected in ((first, (second, [])), (second, (0, [b"a"]))):
        with node.etcd.watch(key=b"a", start_revision=start) as stream:
            _created, response = next(stream), next(stream)
            assert (response.compact_revision, keys_of(response)) == expected


@on_a_node
def test_watch_can_resume_at_the_reported_compact_revision_after_native_compaction(node):
    revisions = [node.etcd.put(b"a") for _ in range(4)]
    trio.from_thread.run(node.here.call, methods.COMPACT, admin_pb2.CompactRequest(revision=revisions[2]))
    for start in revisions[:3]:
        with node.etcd.watch(key=b"a", start_revision=start) as stream:
            created, ended = next(stream), next(stream)
            assert (created.created, ended.canceled, ended.compact_revision) == (True, True, revisions[3])
    with node.etcd.watch(key=b"a", start_revision=revisions[3], prev_kv=True) as stream:
        next(stream)
        assert next(stream).events[0].prev_kv.version == 3


@on_a_node
def test_watch_can_resume_at_the_reported_compact_revision_where_the_log_begins_after_the_history(node):
    revisions = [node.etcd.put(b"a") for _ in range(4)]
    trio.from_thread.run(node.here.call, methods.COMPACT, admin_pb2.CompactRequest(revision=revisions[0]))
    hub, slots = node.here.node.tails, node.here.node.space.slots

    def lose_the_log():  # as a snapshot does, whether it is installed or restored
        slots.base = revisions[-1]
        hub.reload(hub._log)

    trio.from_thread.run_sync(lose_the_log)
    for start in revisions:
        with node.etcd.watch(key=b"a", start_revision=start) as stream:
            _created, ended = next(stream), next(stream)
            assert (ended.canceled, ended.compact_revision) == (True, revisions[-1] + 1)
    node.etcd.put(b"a")
    with node.etcd.watch(key=b"a", start_revision=ended.compact_revision) as stream:
        next(stream)
        assert next(stream).events[0].kv.version == 5


@pytest.mark.usefixtures("quick_ticks")
@on_a_node
def test_call_that_requires_a_leader_fails_without_one(node, monkeypatch):
    needs_leader = (("hasleader", "true"),)
    with node.etcd.watch(needs_leader, key=b"a") as strict, node.etcd.watch(key=b"a") as patient:
        with node.etcd.stream(pb.LeaseKeepAliveRequest(ID=1), needs_leader) as renewals:
            next(strict), next(patient), next(renewals)
            monkeypatch.setattr(backend.Backend, "has_leader", False)
            for idle in (strict, renewals):
                with pytest.raises(grpc.RpcError, match="etcdserver: no leader"):
                    next(idle)
        assert node.etcd.outcome(pb.PutRequest(key=b"a"), needs_leader) == (
            "UNAVAILABLE",
            "etcdserver: no leader",
        )
        node.etcd.put(b"a")
        assert keys_of(next(patient)) == [b"a"]


@on_a_node(edge=EdgeLimits(direct_stream_bytes_max=4 * 2**20))
def test_large_value_reaches_many_watches_within_the_buffer_limit(node, monkeypatch):
    monkeypatch.setattr(send_budget, "STALLED_S", 600)
    with ExitStack() as stack, ThreadPoolExecutor(20) as readers:
        streams = [stack.enter_context(node.etcd.watch(key=b"a")) for _ in range(20)]
        assert all(next(stream).created for stream in streams)

        def sizes_of(stream):
            sizes = []
            while 0 not in sizes:
                sizes += [len(event.kv.value) for event in next(stream).events]
            return sizes

        results = readers.map(sizes_of, streams)
        for size in (10**6, 0):
            node.etcd.put(b"a", bytes(size))
        assert [*results] == [[10**6, 0]] * 20


@on_a_node(edge=EdgeLimits(direct_stream_bytes_max=4 * 2**20))
def test_large_previous_value_reaches_many_watches_within_the_buffer_limit(node, monkeypatch):
    monkeypatch.setattr(send_budget, "STALLED_S", 600)
    node.etcd.put(b"a", bytes(10**6))
    with ExitStack() as stack, ThreadPoolExecutor(20) as readers:
        streams = [stack.enter_context(node.etcd.watch(key=b"a", prev_kv=True)) for _ in range(20)]
        assert all(next(stream).created for stream in streams)
        sizes = readers.map(lambda stream: len(next(stream).events[0].prev_kv.value), streams)
        node.etcd(pb.DeleteRangeRequest(key=b"a"))
        assert [*sizes] == [10**6] * 20


def test_large_responses_stop_waiting_for_buffer_space_held_by_a_stalled_client(monkeypatch):
    async def waits(unsent_mib):
        edge.loop, edge.unsent_bytes = asyncio.get_running_loop(), Mock(return_value=unsent_mib << 20)
        await served.await_buffer_space(2**20)
        return edge.unsent_bytes.call_count > 1

    async def sequence():
        return [await waits(unsent_mib) for unsent_mib in (40, 40, 45, 0, 40)]

    monkeypatch.setattr(backend, "BUFFER_WAIT_S", 0.2)
    edge = Mock(limits=EdgeLimits(), **{"node.config.cluster": "c"})
    served = backend.Backend(edge)
    assert asyncio.run(sequence()) == [True, False, False, False, True]


@on_a_node
def test_commit_while_a_watch_waits_for_buffer_space_is_delivered_once(node, monkeypatch):
    def wait(budget, *arguments):
        monkeypatch.undo()
        return asyncio.ensure_future(commit_first(budget, *arguments))

    async def commit_first(budget, *arguments):
        await backends[0].commit(Offer((Put(b"etcd/b", b""),)), NOBODY)
        await budget.wait(*arguments)

    backends = []
    monkeypatch.setattr(backend.Backend, "check_may_read", lambda self, _caller: backends.append(self))
    monkeypatch.setattr(send_budget.SendBudget, "admit", lambda *_arguments: False)
    monkeypatch.setattr(send_budget.SendBudget, "wait", wait)
    with node.etcd.watch(**EVERYTHING) as stream:
        assert next(stream).created
        node.offer(Put(b"etcd/a", b"1"))
        assert keys_of(next(stream)) == [b"a", b"b"]
        node.offer(Put(b"etcd/c", b""))
        assert keys_of(next(stream)) == [b"c"]


@pytest.fixture
def catch_up(monkeypatch):
    return HeldCatchUp(monkeypatch)


@pytest.mark.usefixtures("quick_ticks")
@on_a_node
def test_lagging_watch_reports_no_progress_and_does_not_delay_other_watches_on_its_stream(node, catch_up):
    revisions = [node.etcd.put(b"old") for _ in range(3)]
    with node.etcd.watch(key=b"old", start_revision=1, progress_notify=True) as stream:
        stream.send(PROGRESS)
        stream.send(pb.WatchRequest(create_request={"key": b"new", "progress_notify": True}))
        assert [next(stream).watch_id for _ in range(5)] == [0, 1, 1, 1, 1]
        node.etcd.put(b"new")
        assert keys_of(next(response for response in stream if response.events)) == [b"new"]
        catch_up.release()
        missed = next(response for response in stream if response.watch_id != 1)
        assert [event.kv.mod_revision for event in missed.events] == revisions


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.usefixtures("quick_ticks")
@on_a_node
def test_watch_that_waits_for_the_send_budget_reports_no_progress_and_delays_no_other(
    node, monkeypatch, is_cancelled
):
    monkeypatch.setattr(send_budget, "STALLED_S", 600)
    monkeypatch.setattr(shares, "CURRENT_BYTES_MAX", 0)
    edge = node.here.server.edge
    budget = edge.send_budgets[edge.shares.catch_up]
    assert budget.admit("stalled", "other", 2**30)
    node.etcd.put(b"large", bytes(100_000))
    for key in (b"small", b"other"):
        node.etcd.put(key)
    with node.etcd.watch(key=b"large", start_revision=1, progress_notify=True) as stream:
        until(lambda: len(budget._lanes) == 2)
        stream.send(PROGRESS)
        stream.send(pb.WatchRequest(create_request={"key": b"small", "start_revision": 1}))
        stream.send(pb.WatchRequest(create_request={"key": b"idle", "progress_notify": True}))
        responses = [next(stream) for _ in range(7)]
        while not any(response.events for response in responses):
            responses.append(next(stream))
        assert [each.watch_id for each in responses if each.watch_id != 2] == [0, 1, 1]
        if is_cancelled:
            stream.send(pb.WatchRequest(cancel_request={"watch_id": 0}))
        else:
            edge.loop.call_soon_threadsafe(budget.release, "stalled", "other")
        last, progress = islice((response for response in stream if response.watch_id != 2), 2)
        assert (last.canceled, keys_of(last)) == (is_cancelled, [] if is_cancelled else [b"large"])
        assert progress.watch_id == -1
        assert budget._lanes.keys() <= {"other"}


@on_a_node
def test_a_watch_can_be_cancelled_while_it_waits_to_catch_up(node, catch_up):
    for key in (b"a", b"b"):
        node.etcd.put(key)
    with node.etcd.watch(key=b"a", start_revision=1) as stream:
        stream.send(pb.WatchRequest(create_request={"key": b"b", "start_revision": 1}))
        stream.send(pb.WatchRequest(cancel_request={"watch_id": 0}))
        assert [next(stream).canceled for _ in range(3)] == [False, False, True]
        catch_up.release()
        assert ((response := next(stream)).watch_id, keys_of(response)) == (1, [b"b"])


@pytest.mark.parametrize("search_cost_min", [0, 10**6])
@on_a_node
def test_watches_from_an_old_revision_skip_commits_of_other_keys_and_miss_no_event(
    node, monkeypatch, search_cost_min
):
    monkeypatch.setattr(shares, "CURRENT_BYTES_MAX", -1)
    monkeypatch.setattr(watch, "RUN_BYTES", 1)
    monkeypatch.setattr(tails, "NEAR_BYTES_MAX", -1)
    monkeypatch.setattr(tails, "SEARCH_COST_MIN", search_cost_min)
    monkeypatch.setattr(
        "journal.node.fold.log_index.DENSE_DIVISOR", 0
    )  # the first watch may be alone at first
    rng, keys, live = random.Random(1), [b"a", b"a\0", b"b", b"c"], set()
    expected, received = {key: [] for key in keys}, {key: [] for key in keys}
    for key in rng.choices(keys, k=40):
        live ^= {key}
        expected[key].append(node.offer(Put(b"etcd/" + key, b"1") if key in live else Delete(b"etcd/" + key)))
    monkeypatch.setattr(node.here.node.tails, "take", take := Mock(wraps=node.here.node.tails.take))
    with node.etcd.watch(key=keys[0], start_revision=1) as stream:
        for key in keys[1:]:
            stream.send(pb.WatchRequest(create_request={"key": key, "start_revision": 1}))
        stream.send(PROGRESS)
        while (response := next(stream)).watch_id != -1:
            received[keys[response.watch_id]] += [event.kv.mod_revision for event in response.events]
    assert received == expected
    assert take.call_count <= 40 + len(keys)


@on_a_node
def test_identical_watches_share_a_response_but_one_that_starts_later_does_not(node, monkeypatch):
    monkeypatch.setattr(node.here.node.tails, "take", take := Mock(wraps=node.here.node.tails.take))
    now = node.etcd.put(b"a")
    with node.etcd.watch(key=b"a", start_revision=now + 2) as stream:
        for _ in range(5):
            stream.send(pb.WatchRequest(create_request={"key": b"a"}))
        stream.send(pb.WatchRequest(create_request={"key": b"b", "range_end": b"a"}))  # refused
        assert [next(stream).watch_id for _ in range(7)] == [*range(6), -1]
        take.reset_mock()
        offer = Offer((Put(b"etcd/a", b""),))
        trio.from_thread.run(node.here.connection.submit, batch(offer, offer))
        counts = {response.watch_id: len(response.events) for response in [next(stream) for _ in range(6)]}
    assert counts == {0: 1, 1: 2, 2: 2, 3: 2, 4: 2, 5: 2}
    assert take.call_count == 2


@on_a_node
def test_watch_that_starts_within_a_response_to_another_gets_the_rest_of_it(node, monkeypatch):
    def read(start, **options):
        with node.etcd.watch(key=b"k", range_end=b"l", start_revision=start, **options) as stream:
            assert next(stream).created
            return [(event.kv.mod_revision, event.prev_kv.version) for event in next(stream).events]

    monkeypatch.setattr(node.here.node.tails, "is_within", lambda *_arguments: False)
    monkeypatch.setattr(node.here.node.tails, "take", take := Mock(wraps=node.here.node.tails.take))
    names = [b"etcd/k%d" % number for number in range(500)]  # whose events are small, but many
    first = node.offer(*[Put(name, b"") for name in names]) + 1
    offers = [Offer((Delete(one), Delete(other))) for one, other in zip(names[::2], names[1::2], strict=True)]
    trio.from_thread.run(node.here.connection.submit, batch(*offers))
    for skipped in (0, 1, 100, 249):
        assert read(first + skipped) == [(first + index // 2, 0) for index in range(2 * skipped, 500)]
    assert take.call_count == 1
    assert read(first + 249, prev_kv=True) == [(first + 249, 1)] * 2
    trio.from_thread.run(node.here.call, methods.COMPACT, admin_pb2.CompactRequest(revision=first + 9))
    assert read(first + 9) == [], "compacted"
    with node.etcd.watch(key=b"k", range_end=b"l", start_revision=first + 248) as stream:
        assert [len(next(stream).events) for _ in range(2)] == [0, 4]
        node.etcd.put(b"k")
        assert keys_of(next(stream)) == [b"k"]


@on_a_node
def test_watch_yields_to_the_event_loop_between_events_that_are_slow_to_read(node, monkeypatch):
    def counted(share, work):
        get.reset_mock()
        result = charge(share, work)
        reads_per_step.append(get.call_count)
        return result

    for _ in range(2):
        revision = node.offer(*[Put(b"etcd/%d" % number, b"") for number in range(10)])
    charge, reads_per_step, space = shares.Share.charge, [], node.here.node.space
    monkeypatch.setattr(watch, "STEP_S", -1)
    monkeypatch.setattr(space, "get", get := Mock(wraps=space.get))
    monkeypatch.setattr(shares.Share, "charge", counted)
    with node.etcd.watch(**EVERYTHING, start_revision=revision, prev_kv=True) as stream:
        assert [len(next(stream).events) for _ in range(2)] == [0, 10]
    assert max(reads_per_step) == 1


@on_a_node
def test_watch_ends_when_its_node_is_removed(node, quick_ticks, monkeypatch):
    with node.etcd.watch(**EVERYTHING) as stream:
        assert next(stream).created
        monkeypatch.setattr(type(node.here.node), "is_removed", True)
        with pytest.raises(grpc.RpcError) as ended:
            next(stream)
    assert ended.value.code() == grpc.StatusCode.UNAVAILABLE
