"""The limits on reads, on open calls and connections, and on what clients leave unread."""

import resource
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

import grpc

from journal.limits import FOLD_LEASE_KEYS_MAX, KEY_BYTES_MAX, Limits
from journal.offers import LeaseGrant, LeaseRevoke, Offer, Put, prefix_range
from journal.rpc import methods
from journal.rpc.etcd import api
from journal.rpc.pb import admin_pb2, etcd_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.tails import FILTER_KEY_BYTES, PREFIXES_MAX
from tests.journal.limits.nodes import KIB, MIB, Nodes, begin_call, numbered
from tests.journal.limits.of_offers import SMALL
from tests.journal.limits.table import row
from tests.journal.rpc.harness import batch
from tests.support.journal.http2_client import BEGIN, message
from tests.support.waiting import DEADLINE_S, until

LIMITS, EDGE = Limits(), EdgeLimits()
HOUR_MS = 3_600_000


def quiet_tail(nodes: Nodes) -> pb.TailRequest:
    return pb.TailRequest(after=nodes.status().revision, keys=[b"quiet"], progress_ms=HOUR_MS, quiet=True)


@row("scan_keys_max")
def keys_of_a_read(nodes: Nodes) -> None:
    keys = list(numbered(b"scan/", LIMITS.scan_keys_max + 1))
    nodes.fill(keys)
    assert len(nodes.journal.scan(*prefix_range(b"scan/")).items) == len(keys)
    page = nodes.call(
        methods.SCAN, pb.ScanRequest(range={"start": b"scan/", "end": b"scan0"}, limit_keys=10**6)
    )
    assert (len(page.records), page.next) == (LIMITS.scan_keys_max, keys[-1])
    assert all(nodes.journal.get_many(keys[:-1]).records)
    with nodes.refusal("scan_keys_max"):
        nodes.call(methods.GET, pb.GetRequest(keys=keys))


@row("scan_bytes_max", "get_bytes_max", "tail_message_bytes_max")
def bytes_of_a_read(nodes: Nodes) -> None:
    before, keys = nodes.status().revision, list(numbered(b"large/", 17))
    nodes.fill(keys, bytes(EDGE.get_bytes_max // 16 - len(keys[0])))
    page = nodes.call(
        methods.SCAN, pb.ScanRequest(range={"start": b"large/", "end": b"large0"}, limit_bytes=2**30)
    )
    assert len(page.records) == 16 * LIMITS.scan_bytes_max // EDGE.get_bytes_max
    assert len(nodes.call(methods.GET, pb.GetRequest(keys=keys[:16])).records) == 16
    with nodes.refusal("get_bytes_max"):
        nodes.call(methods.GET, pb.GetRequest(keys=keys))
    for received in nodes.tail(after=before, in_parts=True):
        assert received.ByteSize() < LIMITS.tail_message_bytes_max + KIB
        if received.last == received.current:
            break


@row("get_bytes_max", is_costly=True)
def burst_of_the_largest_reads(nodes: Nodes) -> None:
    nodes.journal.put(b"largest", bytes(LIMITS.value_bytes_max))
    wide_open = [("grpc.http2.lookahead_bytes", 2**30), ("grpc.http2.bdp_probe", 0)]
    get = nodes.another_etcd(wide_open).channel.unary_unary(methods.GET.path, methods.encode, len)
    request = pb.GetRequest(keys=[b"largest"], consistency=pb.CONSISTENCY_LOCAL)
    calls = [get.future(request, timeout=DEADLINE_S) for _ in range(EDGE.streams_per_connection_max)]
    assert all(call.result() > LIMITS.value_bytes_max for call in calls)


@row("KEY_BYTES_MAX", is_costly=True)
def reads_of_the_longest_absent_keys(nodes: Nodes) -> None:
    for number in range(1_000):  # 2 GB
        keys = list(numbered(b"absent/%d/" % number, EDGE.get_bytes_max // KEY_BYTES_MAX, KEY_BYTES_MAX))
        assert not any(nodes.journal.get_many(keys).records)


def _open_snapshots(nodes: Nodes) -> None:
    nodes.fill(numbered(b"snapshot/", 3), bytes(LIMITS.snapshot_chunk_bytes_max))
    read = partial(nodes.call, methods.READ_SNAPSHOT)
    for view in range(1, LIMITS.snapshot_views_max + 1):
        until(lambda view=view: not read(admin_pb2.ReadSnapshotRequest(view=view)).end)
    with nodes.refusal("snapshot_views_max"):
        read(admin_pb2.ReadSnapshotRequest(view=100))


@row("snapshot_views_max")
def snapshots(nodes: Nodes) -> None:
    _open_snapshots(nodes)


@row("snapshot_idle_s", is_costly=True)
def abandoned_snapshots(nodes: Nodes) -> None:
    _open_snapshots(nodes)
    request = admin_pb2.ReadSnapshotRequest(view=100)
    until(partial(nodes.call, methods.READ_SNAPSHOT, request), ignoring=(grpc.RpcError,))


@row("streams_per_connection_max")
def calls_of_a_connection(nodes: Nodes) -> None:
    client, request = nodes.another_etcd(), quiet_tail(nodes)
    start = partial(
        client.channel.unary_stream(methods.TAIL.path, methods.encode), request, timeout=DEADLINE_S
    )
    until(lambda: not nodes.status().tails)
    tails = [start() for _ in range(EDGE.streams_per_connection_max)]
    until(lambda: nodes.status().tails == len(tails))
    waiting = start()
    nodes.journal.put(b"small", b"")
    assert nodes.status().tails == len(tails)
    tails[0].cancel()
    next(waiting)


@row("tails_max", "submit_streams_max", "direct_calls_max", is_costly=True)
def open_calls(nodes: Nodes) -> None:
    nodes.open_unread(methods.TAIL, LIMITS.tails_max - 1, quiet_tail(nodes))
    until(lambda: nodes.status().tails == LIMITS.tails_max - 1)
    next(nodes.tail())
    with nodes.refusal("tails_max"):
        next(nodes.tail())

    nodes.open_unread(methods.SUBMIT, EDGE.submit_streams_max)
    nodes.await_idle()
    with nodes.refusal("submit_streams_max"):
        next(nodes.etcd.channel.stream_stream(methods.SUBMIT.path)(iter(()), timeout=DEADLINE_S))

    with ExitStack() as crowd:
        left = EDGE.direct_calls_max - LIMITS.tails_max - EDGE.submit_streams_max
        for connection in nodes.open_unread(api.METHODS["Watch/Watch"], left + 1):
            crowd.callback(connection.close)
        until(lambda: nodes.has_hit("direct_calls_max"))
        with nodes.refusal("direct_calls_max"):
            nodes.call(methods.GET, pb.GetRequest())


@row("direct_connections_max", is_costly=True)
def connections(nodes: Nodes) -> None:
    _soft, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for _ in range(EDGE.direct_connections_max + 1):
        nodes.socket().sendall(BEGIN)
    until(lambda: nodes.has_hit("direct_connections_max"))
    nodes.await_idle()
    with nodes.quick():
        assert nodes.another_etcd().put(b"newcomer")


@row("open_request_bytes_max", "tail_filter_bytes_max")
def memory_of_open_calls(nodes: Nodes) -> None:
    def fill(limit: str, count: int, keys: list[bytes]) -> None:
        greedy = nodes.another_etcd()
        for _ in range(count):
            next(nodes.tail(greedy, keys=keys))
        with nodes.refusal(limit):
            for _ in range(2):  # the first bytes of each call are free
                next(nodes.tail(greedy, keys=keys))
        next(nodes.tail(keys=keys))
        greedy.channel.close()

    fill("open_request_bytes_max", EDGE.open_request_bytes_max // (2 * MIB), [bytes(KEY_BYTES_MAX - 3)] * 512)
    keys = list(numbered(b"", PREFIXES_MAX))
    fill("tail_filter_bytes_max", EDGE.tail_filter_bytes_max // (len(keys) * (14 + FILTER_KEY_BYTES)), keys)


@row("direct_request_bytes_max")
def unfinished_requests(nodes: Nodes) -> None:
    unfinished = BEGIN + begin_call(1, methods.SUBMIT_ONCE, message(bytes(2 * MIB))[:MIB])
    for _ in range(EDGE.direct_request_bytes_max // MIB - 1):
        nodes.socket().sendall(unfinished)
    nodes.journal.put(b"small", b"")
    assert not nodes.has_hit("direct_request_bytes_max")
    for _ in range(2):
        nodes.socket().sendall(unfinished)
    until(lambda: nodes.has_hit("direct_request_bytes_max"))


@row("direct_unread_bytes_max", "Unread responses", is_costly=True)
def unread_responses(nodes: Nodes) -> None:
    nodes.journal.put(b"unread", bytes(LIMITS.value_bytes_max))
    count = EDGE.direct_unread_bytes_max // LIMITS.value_bytes_max
    nodes.open_unread(methods.GET, count, pb.GetRequest(keys=[b"unread"]), per_connection=1)
    nodes.await_idle()
    assert not nodes.has_hit("direct_unread_bytes_max")
    nodes.open_unread(methods.GET, 20_000, pb.GetRequest(keys=[b"unread"]), per_connection=100)
    until(lambda: nodes.has_hit("direct_unread_bytes_max"))


@row("direct_stream_bytes_max", "Watch responses over 32 KiB", is_costly=True)
def stalled_readers(nodes: Nodes) -> None:
    count, request = 1_500, pb.TailRequest(after=nodes.status().revision, prefixes=[b"etcd/"])
    nodes.open_unread(methods.TAIL, count, request, per_connection=10)
    until(lambda: nodes.status().tails == count)
    with nodes.etcd.watch(key=b"stalled") as watch:
        assert next(watch).created
        nodes.journal.put(b"etcd/stalled", bytes(LIMITS.value_bytes_max))
        assert next(watch).events
    until(lambda: nodes.has_hit("direct_stream_bytes_max"))


def _stall_within_the_largest_commit(nodes: Nodes, open_reader: Callable[[int, bytes], None]) -> None:
    nodes.journal.offer(Offer((LeaseGrant(1, HOUR_MS),)))
    keys = list(numbered(b"etcd/leased/", FOLD_LEASE_KEYS_MAX, KEY_BYTES_MAX))
    nodes.fill(keys, lease=1, key_bytes=KEY_BYTES_MAX)
    revision = nodes.journal.offer(Offer((LeaseRevoke(1),)))
    for number in range(50):  # one after another, and each with its own filter, so that they share nothing
        open_reader(revision, b"other/%d" % number)
        nodes.await_idle()


@row("direct_stream_bytes_max", is_costly=True)
def tails_that_stall_within_the_largest_commit(nodes: Nodes) -> None:
    def open_tail(revision: int, other: bytes) -> None:
        request = pb.TailRequest(after=revision - 1, prefixes=[b"etcd/", other], in_parts=True)
        nodes.open_unread(methods.TAIL, 1, request)

    _stall_within_the_largest_commit(nodes, open_tail)


@row("direct_stream_bytes_max", is_costly=True)
def watches_that_stall_within_the_largest_commit(nodes: Nodes) -> None:
    def open_watch(revision: int, other: bytes) -> None:
        create = {"key": b"leased/", "range_end": other, "start_revision": revision, "fragment": True}
        nodes.open_unread(api.METHODS["Watch/Watch"], 1, etcd_pb2.WatchRequest(create_request=create))

    _stall_within_the_largest_commit(nodes, open_watch)


def _submit_unread(nodes: Nodes, streams: int, packed: bytes, count: int) -> None:
    """Send ``count`` batches on each of some streams, as far as the node takes them, and read no verdict."""
    narrow = [("grpc.http2.lookahead_bytes", KIB), ("grpc.http2.bdp_probe", 0)]
    submit = nodes.another_etcd(narrow).channel.stream_stream(methods.SUBMIT.path)
    for _ in range(streams):
        nodes.stack.callback(
            submit(iter([pb.SubmitRequest(packed=packed).SerializeToString()] * count)).cancel
        )


@row("stream_requests_max", "stream_unsent_offers_max", "unsent_offers_max", is_costly=True)
def unread_verdicts(nodes: Nodes) -> None:
    for offers, limit in ((1, EDGE.stream_requests_max), (1_000, EDGE.stream_unsent_offers_max)):
        before = nodes.status().revision
        _submit_unread(nodes, 1, batch(*[SMALL] * offers), 20 * limit // offers)
        until(lambda edge=before + limit: nodes.status().revision >= edge)
        nodes.await_idle()
        assert nodes.status().revision < before + 10 * limit, "the node reads on"
    doomed = batch(*[SMALL._replace(expect=((b"small", 1),))] * 1_000)
    _submit_unread(nodes, 2 * EDGE.unsent_offers_max // EDGE.stream_unsent_offers_max, doomed, 200)
    until(lambda: nodes.has_hit("unsent_offers_max"))


@contextmanager
def _without_followers(nodes: Nodes) -> Iterator[None]:
    """Pause the followers, so that nothing commits."""
    followers = [node for node in nodes.cluster.nodes if node != nodes.leader]
    for node in followers:
        nodes.cluster.pause_node(node)
    try:
        yield
    finally:
        for node in followers:
            nodes.cluster.resume_node(node)


@row("offers_inflight_max", "inflight_bytes_max", is_costly=True)
def offers_in_flight(nodes: Nodes) -> None:
    def overfill(limit: str, count: int, offers: list[Offer]) -> None:
        request = pb.SubmitRequest(packed=batch(*offers))
        with _without_followers(nodes), nodes.quick():
            calls = [submit.future(request, timeout=DEADLINE_S) for _ in range(count + 1)]
            until(lambda: any(call.done() and limit in call.details() for call in calls))
        # One caller gets only a part of the limit: the rest is kept for the others.
        assert count // 4 <= sum(not call.exception() for call in calls) <= count

    submit = nodes.etcd.channel.unary_unary(methods.SUBMIT_ONCE.path, methods.encode)
    overfill("offers_inflight_max", LIMITS.offers_inflight_max // 4_096, [SMALL] * 4_096)
    overfill("inflight_bytes_max", LIMITS.inflight_bytes_max // MIB, [Offer((Put(b"k", bytes(MIB - KIB)),))])
