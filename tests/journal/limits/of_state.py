"""The limits on what the journal holds: leases, sessions and the index of recent changes."""

import os
from itertools import batched

from journal import limits
from journal.client import OfferId
from journal.limits import Limits
from journal.offers import EXPIRED, Adjust, DeleteRange, LeaseGrant, LeaseRevoke, Offer, Put, prefix_range
from journal.rpc import methods
from journal.rpc.pb import journal_pb2 as pb
from tests.journal.limits.nodes import Nodes, numbered
from tests.journal.limits.of_offers import SMALL
from tests.journal.limits.table import row
from tests.journal.rpc.harness import batch
from tests.support.waiting import DEADLINE_S

LIMITS = Limits()
DAY_MS = 86_400_000


def grant(nodes: Nodes, leases: range) -> None:
    parts = batched(leases, 500, strict=False)
    nodes.load((Offer(tuple(LeaseGrant(lease, DAY_MS) for lease in part)) for part in parts), together=16)


@row("LEASE_ID_BITS")
def lease_id(nodes: Nodes) -> None:
    leases = [nodes.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(ttl_ms=DAY_MS)).lease for _ in range(20)]
    assert max(leases).bit_length() <= limits.LEASE_ID_BITS


def _fill_and_end_a_lease(nodes: Nodes, key_bytes: int) -> None:
    grant(nodes, range(1, 2))
    *keys, last = numbered(b"leased/", limits.FOLD_LEASE_KEYS_MAX + 1, key_bytes)
    nodes.fill(keys, lease=1, key_bytes=key_bytes)
    with nodes.refusal("FOLD_LEASE_KEYS_MAX"):
        nodes.journal.put(last, b"", lease=1)
    with nodes.journal.tail(prefixes=[b"leased/"]) as tail:
        nodes.journal.offer(Offer((LeaseRevoke(1),)))
        assert len(next(commit for message in tail for commit in message.commits).changes) == len(keys)


@row("FOLD_LEASE_KEYS_MAX")
def keys_of_a_lease(nodes: Nodes) -> None:
    _fill_and_end_a_lease(nodes, 20)


@row("FOLD_LEASE_KEYS_MAX", is_costly=True)
def longest_keys_of_a_lease(nodes: Nodes) -> None:
    _fill_and_end_a_lease(nodes, limits.KEY_BYTES_MAX)


@row("FOLD_LEASES_MAX", is_costly=True)
def leases(nodes: Nodes) -> None:
    grant(nodes, range(1, limits.FOLD_LEASES_MAX + 1))
    with nodes.refusal("FOLD_LEASES_MAX"):
        nodes.journal.offer(Offer((LeaseGrant(2**40, DAY_MS),)))


@row("FOLD_BINDINGS_MAX", is_costly=True)
def leased_keys(nodes: Nodes) -> None:
    count = limits.FOLD_BINDINGS_MAX // limits.FOLD_LEASE_KEYS_MAX
    grant(nodes, range(1, count + 2))
    for lease in range(1, count + 1):
        nodes.fill(numbered(b"bound/%d/" % lease, limits.FOLD_LEASE_KEYS_MAX), lease=lease)
    with nodes.refusal("FOLD_BINDINGS_MAX"):
        nodes.journal.put(b"one more", b"", lease=count + 1)


@row("FOLD_SESSIONS_MAX", is_costly=True)
def sessions(nodes: Nodes) -> None:
    def open_sessions(numbers: range) -> None:
        base = nodes.status().revision
        requests = (pb.SubmitRequest(packed=batch(SMALL, client=b"%d" % n, base=base)) for n in numbers)
        stream = nodes.etcd.channel.stream_stream(
            methods.SUBMIT.path, methods.encode, pb.SubmitReply.FromString
        )
        assert all(
            result.packed for reply in stream(requests, timeout=DEADLINE_S) for result in reply.results
        )

    first = nodes.submit(SMALL, client=b"first")
    open_sessions(range(limits.FOLD_SESSIONS_MAX - 10))  # the nodes have a few of their own
    assert nodes.journal.outcome(OfferId(b"first", 0)) == first[0]
    open_sessions(range(-10, 0))
    with nodes.quick():
        assert nodes.submit(SMALL, client=b"first") == [EXPIRED]


@row("FOLD_SESSION_IDLE_REVISIONS_MAX", is_costly=True)
def idle_session(nodes: Nodes) -> None:
    [first] = nodes.submit(SMALL, client=b"first")
    nodes.load([SMALL] * (limits.FOLD_SESSION_IDLE_REVISIONS_MAX - 100), together=20_000)
    assert nodes.journal.outcome(OfferId(b"first", 0)) == first
    for _ in range(2):  # a slot begins with the evictions
        nodes.load([SMALL] * 101)
    with nodes.quick():
        assert nodes.submit(SMALL, client=b"first") == [EXPIRED]


@row("FOLD_SESSION_BYTES_MAX", is_costly=True)
def unacknowledged_verdicts(nodes: Nodes) -> None:
    def reject(clients: range) -> None:
        for client in clients:
            assert int not in map(
                type, nodes.submit(*offers, client=b"%d" % client, base=nodes.status().revision)
            )

    offers = [Offer((Adjust(key, {"n": 1}, {}, {}),)) for key in numbered(b"absent/", 4_000, 230)]
    count = limits.FOLD_SESSION_BYTES_MAX // (len(offers) * 260)  # a verdict has its key, and 20 to 30 bytes
    [first] = nodes.submit(SMALL, client=b"first")
    reject(range(count))
    assert nodes.journal.outcome(OfferId(b"first", 0)) == first
    reject(range(count, count * 11 // 10))
    with nodes.quick():
        assert nodes.submit(SMALL, client=b"first") == [EXPIRED]


@row("FOLD_RECENT_BYTES_MAX", "FOLD_SCAN_RECORDS_MAX", is_costly=True)
def old_range_condition(nodes: Nodes) -> None:
    *keys, last = numbered(b"scanned/", limits.FOLD_SCAN_RECORDS_MAX)  # a scan that reaches it fails
    nodes.fill([*keys, last])
    too_wide = SMALL._replace(ranges=(prefix_range(b"scanned/"),), at=nodes.journal.revision())
    others = list(numbered(b"other/", limits.FOLD_RECENT_BYTES_MAX // 4_000 + 1, 4_000))
    nodes.fill(others[:-200], key_bytes=4_000)
    nodes.journal.offer(too_wide)
    nodes.fill(others[-200:], key_bytes=4_000)
    nodes.journal.offer(too_wide._replace(ranges=((keys[0], last),)))
    nodes.await_idle()
    with nodes.refusal("FOLD_SCAN_RECORDS_MAX"):
        nodes.journal.offer(too_wide)


@row("offer_deleted_keys_max", is_costly=True)
def deleted_keys(nodes: Nodes) -> None:
    keys = list(numbered(b"deleted/", LIMITS.offer_deleted_keys_max + 1))
    nodes.fill(keys)
    deletes = [DeleteRange(part[0], part[-1] + b"\0") for part in batched(keys, 10_000, strict=False)]
    nodes.await_idle()
    with nodes.refusal("offer_deleted_keys_max"):
        nodes.journal.offer(Offer(tuple(deletes)))
    nodes.journal.offer(Offer(tuple(deletes[:-1])))


@row("lease_bytes_max", is_costly=True)
def values_of_a_lease(nodes: Nodes) -> None:
    grant(nodes, range(1, 2))
    value = os.urandom(LIMITS.value_bytes_max)
    count = LIMITS.lease_bytes_max // len(value)
    nodes.fill(numbered(b"etcd/cache/", count), value, lease=1)
    with nodes.refusal("lease_bytes_max"):
        for key in numbered(b"more/", 3):
            nodes.journal.put(key, value, lease=1)
    with nodes.etcd.watch(key=b"cache/", range_end=b"cache0", prev_kv=True, fragment=True) as watch:
        assert next(watch).created
        nodes.journal.offer(Offer((LeaseRevoke(1),)))
        while count:
            events = next(watch).events
            assert events and all(event.prev_kv.value == value for event in events)
            count -= len(events)


@row("leased_key_bytes_max", is_costly=True)
def names_of_leased_keys(nodes: Nodes) -> None:
    grant(nodes, range(1, 3))
    for lease in (1, 2):
        count = LIMITS.leased_key_bytes_max // limits.KEY_BYTES_MAX // 2
        keys = numbered(b"long/%d/" % lease, count, limits.KEY_BYTES_MAX)
        nodes.fill(keys, lease=lease, key_bytes=limits.KEY_BYTES_MAX)
    with nodes.refusal("leased_key_bytes_max"):
        for key in numbered(b"more/", 2, limits.KEY_BYTES_MAX):
            nodes.journal.offer(Offer((Put(key, b"", 1),)))
    nodes.journal.put(b"short", b"", lease=1)
