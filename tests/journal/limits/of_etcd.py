"""The limits of etcd's API."""

import base64
import http.client
import json
import os
from typing import Any

from journal import limits
from journal.node.applications import quotas
from journal.rpc.etcd import api, backend, checks, keys, plan, view, watch
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.server import dialect
from journal.rpc.server.edge import EdgeLimits
from tests.journal.limits.nodes import KIB, MIB, Nodes, numbered
from tests.journal.limits.of_state import grant
from tests.journal.limits.table import row
from tests.support.journal.etcd import txn
from tests.support.waiting import DEADLINE_S

RESPONSE_MIB = EdgeLimits().etcd_response_bytes_max // MIB
ALMOST_MIB = bytes(MIB - KIB)


def under(prefix: bytes) -> dict[str, bytes]:
    return {"key": prefix + b"/", "range_end": prefix + b"0"}


def post(nodes: Nodes, path: str, **fields: Any) -> http.client.HTTPResponse:
    """Call the JSON gateway on a new connection; the response's body is not read yet."""
    connection = http.client.HTTPConnection(nodes.endpoint, timeout=DEADLINE_S)
    nodes.stack.callback(connection.close)
    connection.request(
        "POST", f"/v3/{path}", json.dumps(fields, default=lambda raw: base64.b64encode(raw).decode())
    )
    return nodes.stack.enter_context(connection.getresponse())


@row("A request")
def request(nodes: Nodes) -> None:
    edge = checks.REQUEST_BYTES_MAX - 7  # the key, and the fields' headers
    nodes.etcd.put(b"k", bytes(edge))
    assert post(nodes, "kv/put", key=b"k", value=bytes(edge)).status == 200
    with nodes.refusal("request is too large"):
        nodes.etcd.put(b"k", bytes(edge + 1))
    with nodes.quick():
        assert b"request is too large" in post(nodes, "kv/put", key=b"k", value=bytes(edge + 1)).read()
    with nodes.refusal(f"over {checks.REQUEST_BYTES_MAX} bytes"):
        nodes.etcd(
            txn(success=[pb.PutRequest(key=b"k", ignore_value=True), pb.PutRequest(key=b"l", value=bytes(8))])
        )


@row("Compares or operations of a Txn")
def operations(nodes: Nodes) -> None:
    read, compare = pb.RangeRequest(key=b"absent"), pb.Compare(key=b"absent")
    nodes.etcd(txn([compare] * checks.OPERATIONS_MAX, [read] * checks.OPERATIONS_MAX))
    nested = [txn(success=[read] * 63)] * (checks.NESTED_MAX // 64)
    nodes.etcd(txn(success=nested))
    for too_many in (txn([compare] * (checks.OPERATIONS_MAX + 1)), txn(success=[*nested, read])):
        with nodes.refusal("too many operations"):
            nodes.etcd(too_many)


@row("A key")
def etcd_key(nodes: Nodes) -> None:
    nodes.etcd.put(b"k" * keys.ETCD_KEY_BYTES_MAX)
    with nodes.refusal(f"{keys.ETCD_KEY_BYTES_MAX} bytes"):
        nodes.etcd.put(b"k" * (keys.ETCD_KEY_BYTES_MAX + 1))


@row("A revision's events without `fragment`", is_costly=True)
def events_of_a_revision(nodes: Nodes) -> None:
    def watch_deletion(count: int) -> Any:
        nodes.fill(numbered(b"etcd/events/", count), ALMOST_MIB)
        revision = nodes.etcd(pb.DeleteRangeRequest(**under(b"events"))).header.revision
        nodes.await_idle()
        with (
            nodes.quick(),
            nodes.etcd.watch(**under(b"events"), prev_kv=True, start_revision=revision) as stream,
        ):
            assert next(stream).created
            return next(stream)

    edge = view.RESPONSE_BYTES_MAX // MIB
    assert len(watch_deletion(edge).events) == edge
    assert f"over {view.RESPONSE_BYTES_MAX} bytes" in watch_deletion(edge + 1).cancel_reason


@row("A response", "etcd_response_bytes_max", "JSON requests, and unread JSON responses", is_costly=True)
def response(nodes: Nodes) -> None:
    everything = pb.RangeRequest(**under(b"response"))
    nodes.fill(numbered(b"etcd/response/", RESPONSE_MIB), os.urandom(len(ALMOST_MIB)))
    calls = [nodes.another_etcd().begin(txn(success=[everything])) for _ in range(backend.LONG_READS_MAX)]
    assert all(call.result().responses[0].response_range.count == RESPONSE_MIB for call in calls)
    unread = post(nodes, "kv/txn", success=[{"request_range": under(b"response")}])
    assert (unread.status, post(nodes, "kv/range", **under(b"response")).status) == (200, 429)
    unread.close()

    nodes.etcd.put(b"response/more", ALMOST_MIB)
    with nodes.refusal(f"over {RESPONSE_MIB} MiB"):
        nodes.etcd(everything)
    with nodes.refusal("committed at revision"):
        nodes.etcd(pb.DeleteRangeRequest(**under(b"response"), prev_kv=True))


@row("JSON requests, and unread JSON responses", is_costly=True)
def unfinished_json_requests(nodes: Nodes) -> None:
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: node\r\nContent-Length: %d\r\n\r\n" % (2 * MIB)
    for _ in range(dialect.BODIES_BYTES_MAX // MIB):
        nodes.socket().sendall(head + bytes(MIB - KIB))
    nodes.await_idle()
    assert post(nodes, "kv/put", key=b"small").status == 200
    with nodes.quick():
        assert post(nodes, "kv/put", key=b"large", value=bytes(150 * KIB)).status == 429


@row("Large reads", is_costly=True)
def large_reads(nodes: Nodes) -> None:
    nodes.fill(numbered(b"etcd/list/", 50_000))
    slow = pb.RangeRequest(**under(b"list"), limit=1, sort_target="MOD", serializable=True)
    clients = [nodes.another_etcd() for _ in range(3)]
    calls = [client.begin(slow) for client in clients for _ in range(1_000)]
    outcomes = {call.details() if call.exception() else "served" for call in calls}
    assert outcomes - {"served"} == {"etcdserver: too many requests", "etcdserver: request timed out"}
    assert nodes.has_hit("etcd_long_reads_max")


def _bind(nodes: Nodes, lease: int, names: list[bytes]) -> None:
    for first in range(0, len(names), checks.OPERATIONS_MAX):
        part = names[first : first + checks.OPERATIONS_MAX]
        nodes.etcd(txn(success=[pb.PutRequest(key=name, lease=lease) for name in part]))


@row("Keys of a lease", "FOLD_LEASE_MORE_KEYS_MAX", is_costly=True)
def keys_of_an_etcd_lease(nodes: Nodes) -> None:
    lease = nodes.etcd(pb.LeaseGrantRequest(TTL=86_400)).ID
    *names, last = numbered(b"leased/", limits.FOLD_LEASE_MORE_KEYS_MAX, 404)  # 39 MiB in all
    _bind(nodes, lease, names)
    with nodes.refusal("FOLD_LEASE_MORE_KEYS_MAX"):
        _bind(nodes, lease, [last])
    calls = [nodes.etcd.begin(pb.LeaseTimeToLiveRequest(ID=lease, keys=True)) for _ in range(2)]
    assert all(len(call.result().keys) == len(names) for call in calls)
    nodes.etcd(pb.LeaseRevokeRequest(ID=lease))


@row("Leases", "reserved_leases", "reserved_leased_keys", is_costly=True)
def leases_of_etcd(nodes: Nodes) -> None:
    grant(nodes, range(1, quotas.LEASES_MAX))
    lease = nodes.etcd(pb.LeaseGrantRequest(TTL=86_400)).ID
    with nodes.refusal("reserved for the cluster"):
        nodes.etcd(pb.LeaseGrantRequest(TTL=86_400))
    for number in range(1, quotas.BINDINGS_MAX // limits.FOLD_LEASE_KEYS_MAX + 1):
        count = limits.FOLD_LEASE_KEYS_MAX - 2 * (number == 1)  # the etcd lease has a marker key
        nodes.fill(numbered(b"bound/%d/" % number, count), lease=number)
    nodes.etcd.put(b"last", lease=lease)
    with nodes.refusal("reserved for the cluster"):
        nodes.etcd.put(b"one more", lease=lease)


@row("Replaced or deleted by one request", is_costly=True)
def deleted_by_a_request(nodes: Nodes) -> None:
    nodes.fill(numbered(b"etcd/deleted/", plan.DELETED_KEYS_MAX + 1), bytes(2_500))
    nodes.await_idle()
    with nodes.refusal(f"over {plan.DELETED_KEYS_MAX} keys"):
        nodes.etcd(pb.DeleteRangeRequest(**under(b"deleted")))
    nodes.etcd(pb.DeleteRangeRequest(key=next(numbered(b"deleted/", 1))))
    assert nodes.etcd(pb.DeleteRangeRequest(**under(b"deleted"))).deleted == plan.DELETED_KEYS_MAX


@row("Per node", is_costly=True)
def watches_streams_and_connections(nodes: Nodes) -> None:
    def create(number: int) -> pb.WatchRequest:
        return pb.WatchRequest(create_request={"key": (b"%d" % number).ljust(keys.ETCD_KEY_BYTES_MAX)})

    stream = nodes.stack.enter_context(nodes.etcd.stream(create(0)))
    for number in range(1, watch.WATCHES_MAX + 1):
        assert not next(stream).canceled
        stream.send(create(number))
    with nodes.quick():
        assert f"{watch.WATCHES_MAX} watches" in next(stream).cancel_reason

    for _ in range(dialect.CONNECTIONS_MAX):
        assert post(nodes, "watch", create_request={"key": b"k"}).status == 200
    with nodes.quick():
        assert post(nodes, "kv/range", key=b"k").status == 503

    nodes.open_unread(api.METHODS["Watch/Watch"], api.STREAMS_MAX - dialect.CONNECTIONS_MAX - 1)
    nodes.await_idle()
    assert not nodes.has_hit("etcd_streams_max")
    with nodes.refusal("too many requests"):
        nodes.etcd(create(0))
