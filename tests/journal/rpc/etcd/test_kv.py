"""etcd KV and lease cases beyond the differential test: isolation from Synod's own keys, races, sizes."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from queue import Queue

import grpc
import msgpack
import pytest
import trio

from journal.errors import SpaceFull
from journal.limits import Limits
from journal.node.applications import quotas
from journal.offers import PUT, Delete, LeaseGrant, LeaseRevoke, Offer, Put, pack_nameless
from journal.rpc import bridge, methods
from journal.rpc.etcd import api, backend, keys, offers, view
from journal.rpc.etcd.checks import REQUEST_BYTES_MAX
from journal.rpc.pb import admin_pb2
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.server.edge import EdgeLimits
from journal.security.policy import NOBODY
from tests.journal.rpc.etcd.harness import on_a_node
from tests.journal.rpc.harness import guest, served
from tests.support.journal.etcd import txn
from tests.support.waiting import until

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
NO_LEASE = ("NOT_FOUND", "etcdserver: requested lease not found")
COMPACTED = ("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted")


def overtaken(node, *mutations):
    """Make another client's offer commit just before the next submitted one."""
    real = node.here.node.submit

    def submit(*arguments, **options):
        node.here.node.submit = real
        real(pack_nameless([Offer(mutations)], 0), lambda _verdicts: real(*arguments, **options))

    node.here.node.submit = submit


@on_a_node
def test_an_empty_store_is_at_revision_1(node):
    assert [node.etcd(pb.RangeRequest(key=b"a")).header.revision for _ in range(2)] == [1, 1]


@on_a_node
def test_etcd_clients_can_neither_read_nor_delete_keys_outside_the_etcd_prefix(node):
    others = [b"cluster/a", b"etcd", b"etcd.", b"etcd0", b"synod/x", b"\xff"]
    node.offer(*(Put(key, b"theirs") for key in others))
    node.etcd.put(b"cluster/a", b"ours")
    assert node.etcd.items() == {b"cluster/a": b"ours"}
    assert node.etcd.items(b"\0", b"\xff" * 5_000) == {b"cluster/a": b"ours"}
    assert node.etcd(pb.DeleteRangeRequest(**EVERYTHING)).deleted == 1
    assert [node.here.node.space.get(key).value for key in others] == [b"theirs"] * len(others)


@on_a_node
def test_leases_granted_through_the_native_api_are_invisible_to_etcd_clients(node):
    etcd = node.etcd
    node.offer(LeaseGrant(7, 600_000), Put(b"alive", b"", 7))
    assert etcd(pb.LeaseGrantRequest(ID=8, TTL=600)).ID == 8
    assert etcd.outcome(pb.LeaseRevokeRequest(ID=7)) == NO_LEASE
    assert etcd.outcome(pb.PutRequest(key=b"a", lease=7)) == NO_LEASE
    assert etcd(pb.LeaseKeepAliveRequest(ID=7)).TTL == 0
    left = etcd(pb.LeaseTimeToLiveRequest(ID=7, keys=True))
    assert (left.TTL, left.keys) == (-1, [])
    assert [lease.ID for lease in etcd(pb.LeaseLeasesRequest()).leases] == [8]
    assert node.here.node.space.leases[7].keys == {b"alive"}


@pytest.mark.parametrize("call", [pb.LeaseRevokeRequest(ID=7), pb.PutRequest(key=b"a", lease=7)])
@on_a_node
def test_etcd_call_fails_if_its_lease_is_revoked_and_a_native_client_reuses_the_id_meanwhile(node, call):
    node.etcd(pb.LeaseGrantRequest(ID=7, TTL=600))
    real = node.here.node.submit

    def submit(*arguments, **options):
        node.here.node.submit = real
        swap = [Offer((LeaseRevoke(7),)), Offer((LeaseGrant(7, 600_000),))]
        real(pack_nameless(swap, 0), lambda _verdicts: real(*arguments, **options))

    node.here.node.submit = submit
    assert node.etcd.outcome(call) == NO_LEASE
    assert node.here.node.space.leases[7].keys == set()


@on_a_node
def test_etcd_clients_cannot_use_the_lease_capacity_reserved_for_native_clients(node, monkeypatch):
    monkeypatch.setattr(quotas, "LEASES_MAX", 1)
    monkeypatch.setattr(quotas, "BINDINGS_MAX", 2)
    node.etcd(pb.LeaseGrantRequest(ID=1, TTL=600))
    node.etcd.put(b"a", lease=1)
    for request in (pb.LeaseGrantRequest(TTL=600), pb.PutRequest(key=b"b", lease=1)):
        assert "reserved for the cluster" in node.etcd.outcome(request)[1]


@on_a_node
def test_no_lease_is_shorter_than_asked_for(node):
    assert [node.etcd(pb.LeaseGrantRequest(TTL=ttl)).TTL for ttl in (-5, 1, 10**7)] == [2, 2, 10**7]
    assert node.etcd(pb.LeaseKeepAliveRequest(ID=-1)).TTL == 0
    assert node.etcd.outcome(pb.PutRequest(key=b"a", lease=-1)) == NO_LEASE


@on_a_node
def test_etcd_compact_hides_old_revisions_from_etcd_clients_but_deletes_nothing(node):
    first, second, third = (node.etcd.put(b"a", value) for value in (b"1", b"2", b"3"))
    node.etcd(pb.CompactionRequest(revision=second))
    assert node.etcd.outcome(pb.RangeRequest(key=b"a", revision=first)) == COMPACTED
    assert node.here.node.space.get(b"etcd/a", first).value == b"1"
    trio.from_thread.run(node.here.call, methods.COMPACT, admin_pb2.CompactRequest(revision=third))
    assert node.etcd.outcome(pb.RangeRequest(key=b"a", revision=second)) == COMPACTED


@pytest.mark.parametrize(
    "compare",
    [
        pb.Compare(key=b"a", target="VALUE", value=b"old"),
        pb.Compare(key=b"new", target="CREATE", create_revision=0),
        pb.Compare(key=b"m", range_end=b"z", target="VERSION", version=0),
    ],
)
@on_a_node
def test_compare_is_reevaluated_if_its_keys_change_before_the_commit(node, compare):
    node.etcd.put(b"a", b"old")
    overtaken(node, Put(b"etcd/a", b"theirs"), Put(b"etcd/new", b""))
    response = node.etcd(txn([compare], [pb.PutRequest(key=b"then")], [pb.PutRequest(key=b"else")]))
    assert not response.succeeded
    assert node.etcd.items().keys() == {b"a", b"new", b"else"}


@on_a_node
def test_prev_kv_and_ignore_value_see_a_write_that_commits_just_before_the_put(node):
    node.etcd.put(b"a", b"old")
    overtaken(node, Put(b"etcd/a", b"theirs"))
    assert node.etcd(pb.PutRequest(key=b"a", value=b"ours", prev_kv=True)).prev_kv.value == b"theirs"
    overtaken(node, Put(b"etcd/a", b"theirs"))
    node.etcd(pb.PutRequest(key=b"a", ignore_value=True))
    assert node.etcd.items() == {b"a": b"theirs"}


@on_a_node
def test_lagging_node_catches_up_before_reporting_a_failed_compare_or_a_missing_lease(node, monkeypatch):
    before = node.etcd.put(b"other")
    node.etcd(pb.LeaseGrantRequest(ID=7, TTL=600))
    node.etcd.put(b"a")
    real, is_stale = backend.Backend.view, [False]

    def stale_once(self):
        stale, is_stale[0] = is_stale[0], False
        return real(self)._replace(revision=before) if stale else real(self)

    monkeypatch.setattr(backend.Backend, "view", stale_once)
    exists = pb.Compare(key=b"a", target="VERSION", result="GREATER", version=0)
    is_stale[0] = True
    assert node.etcd(txn([exists], [pb.PutRequest(key=b"b")])).succeeded
    is_stale[0] = True
    node.etcd.put(b"c", lease=7)
    is_stale[0] = True
    assert node.etcd(pb.LeaseKeepAliveRequest(ID=7)).TTL == 600


@on_a_node
def test_lagging_node_fails_a_keep_alive_with_unavailable(node, monkeypatch):
    monkeypatch.setattr(backend.Backend, "current", lambda _self: asyncio.Event().wait())
    monkeypatch.setattr("journal.rpc.etcd.leases.UNKNOWN_LEASE_S", 0.01)
    assert node.etcd.outcome(pb.LeaseKeepAliveRequest(ID=7))[0] == "UNAVAILABLE"


@on_a_node
def test_a_plain_put_is_one_offer_and_no_read(node, monkeypatch):
    monkeypatch.setattr(view.View, "get", None)
    assert [node.etcd.put(b"a") for _ in range(2)] == [1, 2]
    assert not node.here.node.counters.reads


@on_a_node
def test_only_serializable_reads_skip_the_leader(node):
    node.etcd.put(b"a")
    local, usual = pb.RangeRequest(key=b"a", serializable=True), pb.RangeRequest(key=b"a")
    for request in (local, txn(success=[local]), usual, txn(success=[local, usual]), txn()):
        node.etcd(request)
    assert node.here.node.counters.reads == {"local": 2, "linearizable": 3}


@on_a_node
def test_concurrent_increments_are_not_lost_and_share_one_client_id(node):
    def increment(_number):
        while True:
            [kv] = node.etcd(pb.RangeRequest(key=b"n")).kvs
            unchanged = pb.Compare(key=b"n", target="MOD", mod_revision=kv.mod_revision)
            if node.etcd(txn([unchanged], [pb.PutRequest(key=b"n", value=kv.value + b"x")])).succeeded:
                return

    node.etcd.put(b"n", b"")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(20)))
    assert node.etcd.items() == {b"n": b"x" * 20}
    assert node.here.node.space.sessions == 1


@on_a_node
def test_size_limits_match_etcds(node):
    largest = bytes(REQUEST_BYTES_MAX - 7)
    node.etcd.put(b"a", largest)
    assert node.etcd.items() == {b"a": largest}
    too_large = ("INVALID_ARGUMENT", "etcdserver: request is too large")
    assert node.etcd.outcome(pb.PutRequest(key=b"a", value=largest + b"x")) == too_large
    puts = [pb.PutRequest(key=b"%03d" % number, value=bytes(12_200)) for number in range(129)]
    node.etcd(txn(success=puts[:128]))
    assert "too many operations" in node.etcd.outcome(txn(success=puts))[1]
    assert "too many operations" in node.etcd.outcome(txn(success=[*puts[:99], txn(success=puts[99:])]))[1]
    longest = b"k" * keys.ETCD_KEY_BYTES_MAX
    node.etcd.put(longest)
    assert "a key may have 4091 bytes" in node.etcd.outcome(pb.PutRequest(key=longest + b"k"))[1]
    assert node.etcd(pb.DeleteRangeRequest(key=longest + b"k")).deleted == 0
    assert node.etcd(txn([pb.Compare(key=longest + b"kk")], [pb.DeleteRangeRequest(key=longest)])).succeeded


def test_node_configured_with_a_1_mib_offer_or_batch_limit_passes_validation():
    Limits(offer_bytes_max=2**20).validate()
    Limits(batch_bytes_max=2**20).validate()


@on_a_node
def test_writing_a_key_twice_in_a_transaction_is_refused(node):
    put, delete = pb.PutRequest(key=b"b"), pb.DeleteRangeRequest(key=b"a", range_end=b"\0")
    for branch in ([put, delete], [txn(success=[put]), txn(failure=[delete])], [txn(failure=[put, put])]):
        assert "duplicate key" in node.etcd.outcome(txn(success=branch))[1]


@on_a_node
def test_multi_page_range_applies_sort_limit_and_the_transactions_own_writes(node, monkeypatch):
    monkeypatch.setattr(view, "PAGE_KEYS", 2)
    node.offer(*(Put(b"etcd/%02d" % number, b"%02d" % (number * 7 % 20)) for number in range(20)))
    top = node.etcd(pb.RangeRequest(**EVERYTHING, limit=2, sort_target="VALUE", sort_order="DESCEND"))
    assert ([kv.value for kv in top.kvs], top.more, top.count) == ([b"19", b"18"], True, 20)
    assert list(node.etcd.items(limit=3)) == [b"00", b"01", b"02"]
    assert list(node.etcd.items(limit=3, sort_order="DESCEND")) == [b"19", b"18", b"17"]
    writes = [
        pb.DeleteRangeRequest(key=b"01", range_end=b"19"),
        pb.PutRequest(key=b"19"),
        pb.PutRequest(key=b"2"),
    ]
    read = node.etcd(txn(success=[*writes, pb.RangeRequest(**EVERYTHING)])).responses[-1].response_range
    assert [(kv.key, kv.version) for kv in read.kvs] == [(b"00", 1), (b"19", 2), (b"2", 1)]


@on_a_node
def test_delete_of_more_keys_than_one_mutation_allows_takes_one_revision(node):
    for thousand in range(11):
        before = node.offer(*(Put(b"etcd/%02d%03d" % (thousand, number), b"") for number in range(1_000)))
    response = node.etcd(pb.DeleteRangeRequest(**EVERYTHING))
    assert (response.deleted, response.header.revision) == (11_000, before + 1)
    assert node.etcd(pb.RangeRequest(**EVERYTHING)).count == 0


@on_a_node
def test_delete_of_a_range_with_more_tombstones_than_one_mutation_allows_is_split(node, monkeypatch):
    monkeypatch.setattr(view, "PAGE_KEYS", 2)
    monkeypatch.setattr("journal.intake.rewrites.DELETES_MAX", 0)
    monkeypatch.setattr("journal.rpc.etcd.plan._PIECE_PAGES_MAX", 1)
    monkeypatch.setattr("journal.space.reached.FOLD_SCAN_RECORDS_MAX", 1_100)
    for half in (b"a", b"b"):
        node.offer(*(Put(b"etcd/%s%03d" % (half, number), b"") for number in range(800)))
        node.etcd(pb.DeleteRangeRequest(key=half, range_end=half + b"~"))
    node.offer(Put(b"etcd/c", b""))
    assert node.etcd(pb.DeleteRangeRequest(**EVERYTHING)).deleted == 1


@on_a_node
def test_delete_of_more_keys_than_one_mutation_allows_does_not_visit_the_tombstones(node, monkeypatch):
    def parts(self, span, *, visits_deleted=False, **options):
        visits.append(visits_deleted)
        return original(self, span, visits_deleted=visits_deleted, **options)

    original, visits = view.View.parts, []
    monkeypatch.setattr(view.View, "parts", parts)
    monkeypatch.setattr("journal.space.reached.FOLD_SCAN_RECORDS_MAX", 500)
    for module in ("intake.footprint", "rpc.etcd.plan", "space.reached"):
        monkeypatch.setattr(f"journal.{module}.FOLD_DELETE_RANGE_KEYS_MAX", 600)
    monkeypatch.setattr("journal.intake.rewrites.DELETES_MAX", 600)
    for name in (b"a", b"b"):
        node.offer(*(Put(b"etcd/%s%03d" % (name, number), b"") for number in range(900)))
    node.offer(*(Delete(b"etcd/b%03d" % number) for number in range(900)))
    until(lambda: not node.here.node.space.is_indexing)
    assert node.etcd(pb.DeleteRangeRequest(**EVERYTHING)).deleted == 900
    assert visits and not any(visits)


@on_a_node
def test_delete_of_too_many_keys_is_refused_without_deleting_any(node, monkeypatch):
    monkeypatch.setattr("journal.rpc.etcd.plan.DELETED_KEYS_MAX", 1_099)
    for module in ("intake.footprint", "rpc.etcd.plan", "space.reached"):
        monkeypatch.setattr(f"journal.{module}.FOLD_DELETE_RANGE_KEYS_MAX", 1_000)
    for hundred in range(11):
        node.offer(*(Put(b"etcd/%02d%03d" % (hundred, number), b"") for number in range(100)))
    halves = [{"key": b"00", "range_end": b"05"}, {"key": b"05", "range_end": b"11"}]
    in_two = pb.TxnRequest(success=[{"request_delete_range": half} for half in halves])
    for request in (pb.DeleteRangeRequest(**EVERYTHING), in_two):
        assert "deletes over 1099 keys: delete narrower ranges" in node.etcd.outcome(request)[1]
    assert [node.etcd(pb.DeleteRangeRequest(**half)).deleted for half in halves] == [500, 600]


@on_a_node(edge=EdgeLimits.for_etcd_responses(1_500))
def test_a_response_that_is_too_large_says_whether_anything_was_written(node):
    node.offer(Put(b"etcd/a", bytes(1_000)), Put(b"etcd/b", bytes(1_000)))
    assert "with a limit" in node.etcd.outcome(pb.RangeRequest(**EVERYTHING))[1]
    assert (len(node.etcd.items(limit=1)), len(node.etcd.items(keys_only=True))) == (1, 2)
    refusal = node.etcd.outcome(pb.DeleteRangeRequest(**EVERYTHING, prev_kv=True))
    assert "committed at revision 2" in refusal[1]


@on_a_node(edge=EdgeLimits.for_etcd_responses(5_000))
def test_page_that_is_too_large_comes_back_shorter_with_the_full_count(node):
    node.offer(*(Put(b"etcd/%d" % number, bytes(1_000)) for number in range(9)))
    page = node.etcd(pb.RangeRequest(**EVERYTHING, limit=10_000))
    assert ([kv.key for kv in page.kvs], page.more, page.count) == ([b"0", b"1", b"2", b"3"], True, 9)
    assert len(node.etcd.items(b"5")) == 4, "a list without a limit may take the whole response"


def test_the_largest_response_fits_among_the_unread_ones():
    assert EdgeLimits.for_etcd_responses(EdgeLimits().etcd_response_bytes_max) == EdgeLimits()
    assert EdgeLimits.for_etcd_responses(2**30).direct_unread_bytes_max == 2**31
    with pytest.raises(ValueError, match="under 2 GiB"):
        EdgeLimits.for_etcd_responses(2**31).validate()


@on_a_node
def test_pages_of_separate_calls_share_their_counts(node, monkeypatch):
    node.offer(*(Put(b"etcd/%03d" % number, b"") for number in range(900)))
    assert node.etcd(pb.RangeRequest(**EVERYTHING, limit=1)).count == 900
    monkeypatch.setattr("journal.rpc.etcd.counts._count", lambda *_arguments: iter(()))
    node.etcd.put(b"new")
    assert node.etcd(pb.RangeRequest(key=b"100", range_end=b"\0", limit=1)).count == 801


@on_a_node
def test_too_many_large_reads_refuse_a_range_but_time_out_a_committed_put_with_prev_kv(node, monkeypatch):
    monkeypatch.setattr(backend, "LONG_READS_BEGUN_MAX", 0)
    node.etcd.put(b"a", bytes(10**6))
    assert node.etcd.outcome(pb.RangeRequest(key=b"a", range_end=b"b"))[1] == "etcdserver: too many requests"
    assert node.etcd.outcome(pb.PutRequest(key=b"a", prev_kv=True))[1] == "etcdserver: request timed out"


@on_a_node
def test_multi_page_range_fails_with_a_timeout_after_its_time_limit(node, monkeypatch):
    monkeypatch.setattr(backend, "LONG_READ_S", 0)
    node.etcd.put(b"a", bytes(10**6))
    assert node.etcd.outcome(pb.RangeRequest(**EVERYTHING))[1] == "etcdserver: request timed out"


@on_a_node(edge=EdgeLimits(direct_unread_bytes_max=20 * 2**20))
def test_large_reads_that_finish_together_do_not_close_the_connection(node, monkeypatch):
    monkeypatch.setattr(backend, "BUFFER_WAIT_S", 600)
    monkeypatch.setattr(backend, "LONG_READ_S", 600)
    for number in range(10):
        node.etcd.put(b"%d" % number, bytes(10**6))
    read = node.etcd.channel.unary_unary(
        "/etcdserverpb.KV/Range", methods.encode, pb.RangeResponse.FromString
    )
    calls = [read.future(pb.RangeRequest(**EVERYTHING)) for _ in range(4)]
    assert [call.result().count for call in calls] == [10] * 4


@on_a_node
def test_etcd_keep_alive_streams_are_limited_separately_from_native_streams(node, monkeypatch):
    monkeypatch.setattr(api, "STREAMS_MAX", 1)
    request, more = pb.LeaseKeepAliveRequest(ID=node.etcd(pb.LeaseGrantRequest(TTL=60)).ID), Queue()
    keep_alive = node.etcd.channel.stream_stream(
        "/etcdserverpb.Lease/LeaseKeepAlive", methods.encode, pb.LeaseKeepAliveResponse.FromString
    )
    more.put(request)
    first = keep_alive(iter(more.get, None))
    assert next(first).TTL and node.here.server.edge.streams == 0
    with pytest.raises(grpc.RpcError, match="too many requests"):
        next(keep_alive(iter([request])))
    more.put(None)
    assert not [*first] and next(keep_alive(iter([request]))).TTL


@guest
async def test_lone_writes_are_submitted_at_once_and_concurrent_ones_together():
    async with served() as here:
        real, sizes = here.node.submit, []

        def counted(data, *arguments, **options):
            sizes.append(len(msgpack.unpackb(data)[3]))
            real(data, *arguments, **options)

        async def rounds():
            shared, at_once = offers.Offers(here.server.edge), []
            for count in (1, 1, 3, 3):
                before, offer = len(sizes), Offer((Put(b"a", b""),))
                writes = [asyncio.ensure_future(shared.submit(offer, NOBODY)) for _ in range(count)]
                await asyncio.sleep(0)
                at_once.append(len(sizes) - before)
                await asyncio.gather(*writes)
            return at_once

        here.node.submit = counted
        assert (await bridge.host().run(rounds), sizes) == ([0, 1, 1, 0], [1, 1, 1, 2, 3])


@guest
async def test_only_a_few_queued_long_reads_hold_what_they_have_read():
    holding, counts = set(), []

    def read(number):
        holding.add(number)
        try:
            for _ in range(3):
                counts.append(len(holding))
                yield view.STEP_KEYS
            return number
        finally:
            holding.remove(number)

    async def many():
        shared = backend.Backend(here.server.edge)
        return await asyncio.gather(*(shared.run(partial(read, number)) for number in range(300)))

    async with served() as here:
        assert await bridge.host().run(many) == list(range(300))
    assert max(counts) == backend.LONG_READS_HOLDING_MAX + 1


@guest
async def test_refused_offer_does_not_fail_the_rest_of_its_batch():
    async with served() as here:
        real, sizes = here.node.submit, []

        def on_a_full_disk(data, *arguments, **options):
            batch = msgpack.unpackb(data)[3]
            sizes.append(len(batch))
            if any(offer[6][0][0] == PUT for offer in batch):
                raise SpaceFull(1, 0, 1)
            real(data, *arguments, **options)

        async def both():
            shared = offers.Offers(here.server.edge)
            each = (shared.submit(Offer((mutation,)), NOBODY) for mutation in (Put(b"a", b""), Delete(b"b")))
            return await asyncio.gather(*each, return_exceptions=True)

        here.node.submit = on_a_full_disk
        put, delete = await bridge.host().run(both)
        assert (type(put), delete, sizes) == (SpaceFull, 1, [2, 1, 1])


@on_a_node
def test_error_for_an_unsupported_etcd_method_names_the_command_to_use_instead(node):
    for path, expected in {
        "/etcdserverpb.Cluster/MemberAdd": "`synod member add`",
        "/etcdserverpb.Maintenance/Snapshot": "`synod snapshot save`",
        "/etcdserverpb.Auth/UserAdd": "`synod token`",
        "/etcdserverpb.Auth/Authenticate": "etcdserver: authentication is not enabled",
        "/etcdserverpb.KV/Put": "is not a etcdserverpb.PutRequest",
    }.items():
        with pytest.raises(grpc.RpcError) as caught:
            node.etcd.channel.unary_unary(path)(b"\xff")
        assert expected in caught.value.details()
