"""The Lock and Election services. Tests that take ``service`` run against a real etcd too."""

import asyncio
import json
import signal
import socket
import subprocess
import threading
from base64 import b64encode
from itertools import count

import grpc
import httpx
import pytest

from journal import sync
from journal.model import lease_pause
from journal.node.lease import pause
from journal.offers import Delete, LeaseGrant, Put
from journal.rpc.etcd import locks, waiters, watch
from journal.rpc.etcd.errors import Error
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.pb.etcd_election_pb2 import CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest
from journal.rpc.pb.etcd_lock_pb2 import LockRequest, UnlockRequest
from journal.types import NodeId
from journal.util.endpoints import host_port
from tests.journal.rpc.etcd.harness import beside_etcd, on_a_node
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.system

NUMBERS = count(10)


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with beside_etcd(tmp_path_factory.mktemp("locks")) as started:
        yield started


@pytest.fixture(params=["etcd", "synod"])
def service(request, servers):
    etcd, nodes, _cluster = servers
    return etcd if request.param == "etcd" else nodes[0]


@pytest.fixture
def name():
    return b"door%d" % next(NUMBERS)


def grant(service, sign=1):
    return service(pb.LeaseGrantRequest(ID=sign * next(NUMBERS), TTL=600)).ID


def queue(service, name):
    return list(service.items(name + b"/", name + b"0", sort_target="CREATE"))


def queued(service, request):
    """Begin a Lock or a Campaign, and return its future once it has a key."""
    waiting = service.begin(request)
    until(lambda: b"%b/%x" % (request.name, request.lease) in queue(service, request.name))
    return waiting


def test_a_lock_passes_on_in_order_by_unlock_and_by_the_end_of_a_lease(service, name):
    leases = [grant(service), grant(service, -1), grant(service)]
    held = service(LockRequest(name=name, lease=leases[0]))
    second, third = (queued(service, LockRequest(name=name, lease=lease)) for lease in leases[1:])
    assert service(LockRequest(name=name, lease=leases[0])).key == held.key
    assert queue(service, name) == [b"%b/%x" % (name, lease) for lease in leases]
    released = service(UnlockRequest(key=held.key)).header.revision
    assert second.result().key == b"%b/-%x" % (name, -leases[1]) and not third.done()
    assert second.result().header.revision >= released
    service(pb.LeaseRevokeRequest(ID=leases[1]))
    assert [third.result().key] == queue(service, name)


def test_a_lock_without_a_lease_gets_one_and_an_unknown_lease_is_refused(service, name):
    [kv] = service(pb.RangeRequest(key=service(LockRequest(name=name)).key)).kvs
    assert service(pb.LeaseTimeToLiveRequest(ID=kv.lease)).grantedTTL == 60
    assert service.outcome(LockRequest(name=name, lease=1))[1] == "etcdserver: requested lease not found"


@pytest.mark.parametrize("kind", [LockRequest, CampaignRequest])
def test_a_cancelled_waiter_leaves_and_the_next_waits_for_the_holder(service, name, kind):
    holder = grant(service)
    service(kind(name=name, lease=holder))
    cancelled, last = (queued(service, kind(name=name, lease=grant(service))) for _ in range(2))
    cancelled.cancel()
    until(lambda: len(queue(service, name)) == 2)
    revoked = service(pb.LeaseRevokeRequest(ID=holder)).header.revision
    assert last.result().header.revision >= revoked or kind is CampaignRequest  # etcd's is of the put
    assert len(queue(service, name)) == 1


def test_an_election_is_observed_through_values_and_terms(service, name):
    assert service.outcome(LeaderRequest(name=name)) == ("UNKNOWN", "election: no leader")
    observed, lease = service.observe(LeaderRequest(name=name)), grant(service)
    leader = service(CampaignRequest(name=name, lease=lease, value=b"a")).leader
    kv = service(LeaderRequest(name=name)).kv
    assert (leader.name, leader.key, leader.rev, leader.lease) == (name, kv.key, kv.create_revision, lease)
    assert next(observed).kv == kv
    rival = queued(service, CampaignRequest(name=name, lease=grant(service), value=b"d"))
    for value in (b"b", b"c"):
        service(ProclaimRequest(leader=leader, value=value))
    assert not rival.done()
    service(ResignRequest(leader=leader))
    assert [next(observed).kv.value for _ in range(3)] == [b"b", b"c", b"d"]
    observed.cancel()
    assert service.outcome(ProclaimRequest(leader=leader)) == ("UNKNOWN", "election: not leader")
    stale = rival.result().leader
    stale.rev -= 1
    service(ResignRequest(leader=stale))
    assert service(LeaderRequest(name=name)).kv.value == b"d"
    for request in (ProclaimRequest(), ResignRequest()):
        assert service.outcome(request) == ("UNKNOWN", '"leader" field must be provided')


@pytest.mark.parametrize(("kind", "words"), [(LockRequest, ["lock"]), (CampaignRequest, ["elect", "me"])])
def test_etcdctl_shares_the_queue(service, name, kind, words):
    holder = grant(service)
    service(kind(name=name, lease=holder))
    command = ["etcdctl", "--endpoints", service.endpoint, words[0], name.decode(), *words[1:]]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as etcdctl:
        try:
            until(lambda: len(queue(service, name)) == 2)
            last = queued(service, kind(name=name, lease=grant(service)))
            service(pb.LeaseRevokeRequest(ID=holder))
            assert etcdctl.stdout.readline().strip() == queue(service, name)[0] and not last.done()
            etcdctl.terminate()
            last.result()
        finally:
            etcdctl.terminate()


def test_json_calls_and_a_waiter_that_disconnects(service, name):
    fields = {"name": b64encode(name).decode(), "lease": grant(service)}
    with httpx.Client(base_url=f"http://{service.endpoint}/v3", trust_env=False, timeout=DEADLINE_S) as http:
        missing = http.post("/election/leader", json=fields)
        assert (missing.status_code, missing.json()["code"]) == (500, 2)
        key = http.post("/lock/lock", json=fields).json()["key"]
        with socket.create_connection(host_port(service.endpoint)) as waiter:
            body = json.dumps(fields | {"lease": grant(service)}).encode()
            head = b"POST /v3/lock/lock HTTP/1.1\r\nHost: node\r\nContent-Length: %d\r\n\r\n" % len(body)
            waiter.sendall(head + body)
            until(lambda: len(queue(service, name)) == 2)
        until(lambda: len(queue(service, name)) == 1)
        http.post("/lock/unlock", json={"key": key}).raise_for_status()
        leader = http.post("/election/campaign", json=fields).json()["leader"]
        http.post("/election/proclaim", json={"leader": leader, "value": "YQ=="}).raise_for_status()
        with http.stream("POST", "/election/observe", json=fields) as observed:
            assert json.loads(next(observed.iter_lines()))["result"]["kv"]["value"] == "YQ=="
        http.post("/election/resign", json={"leader": leader}).raise_for_status()
    assert queue(service, name) == []


@pytest.mark.parametrize("path", ["/lock/lock", "/election/campaign"])
def test_a_json_call_ends_at_its_timeout_and_leaves(service, name, path):
    held = service(LockRequest(name=name, lease=grant(service)))
    fields = {"name": b64encode(name).decode(), "lease": grant(service)}
    with httpx.Client(base_url=f"http://{service.endpoint}/v3", trust_env=False, timeout=DEADLINE_S) as http:
        late = http.post(path, json=fields, headers={"Grpc-Timeout": "200m"})
        assert (late.status_code, late.json()["code"]) == (504, 4)
        assert http.post(path, json=fields, headers={"Grpc-Timeout": "5 seconds"}).status_code == 400
    until(lambda: queue(service, name) == [held.key])


def test_a_repeated_lock_keeps_the_value_of_its_key(service, name):
    request = LockRequest(name=name, lease=grant(service))
    service.put(key := service(request).key, b"owner", lease=request.lease)
    assert service(request).key == key and service.items(key, b"") == {key: b"owner"}


@pytest.mark.parametrize("kind", [LockRequest, CampaignRequest])
def test_a_call_that_fails_without_a_quorum_leaves_no_key(servers, name, kind):
    """The leader has stored the key's entry, and commits it when its followers are back."""
    _etcd, (leader, *_others), cluster = servers
    with sync.connect(cluster.endpoints) as journal:
        journal.transfer_leadership(NodeId(1))
    request = kind(name=name, lease=grant(leader))
    for node in (2, 3):
        cluster.pause_node(node)
    try:
        assert leader.outcome(request)[0] == "UNAVAILABLE"
    finally:
        for node in (2, 3):
            cluster.resume_node(node)
    until(lambda: leader.put(b"back"), ignoring=(grpc.RpcError,))
    until(lambda: not queue(leader, name), ignoring=(grpc.RpcError,))


@pytest.mark.parametrize("leader", [1, 2])
def test_a_node_that_stops_takes_its_waiters_out_of_the_line(servers, name, leader):
    _etcd, (other, stopping, _third), cluster = servers
    with sync.connect(cluster.endpoints) as journal:
        journal.transfer_leadership(NodeId(leader))
    until(lambda: stopping.put(b"up"), ignoring=(grpc.RpcError,))
    held = stopping(LockRequest(name=name, lease=grant(other)))
    calls = [queued(stopping, kind(name=name, lease=grant(other))) for kind in (LockRequest, CampaignRequest)]
    cluster.kill_node(2, signal.SIGTERM)
    cluster.start_node(2)
    cluster.wait_ready(DEADLINE_S)
    assert [call.exception().code() for call in calls] == [grpc.StatusCode.UNAVAILABLE] * 2
    assert queue(other, name) == [held.key]


def test_a_waiter_keeps_its_place_when_the_leader_dies(servers, name):
    _etcd, (follower, *_others), cluster = servers
    with sync.connect(cluster.endpoints) as journal:
        journal.transfer_leadership(NodeId(3))  # the other tests use node 1
    held = follower(LockRequest(name=name, lease=grant(follower)))
    waiting = queued(follower, LockRequest(name=name, lease=grant(follower)))
    cluster.kill_node(3)
    until(lambda: len(queue(follower, name)) == 2, ignoring=(grpc.RpcError,))
    assert not waiting.done()
    follower(UnlockRequest(key=held.key))
    assert [waiting.result().key] == queue(follower, name)


@on_a_node
def test_a_waiter_reads_again_after_finding_no_leader(node, monkeypatch):
    async def call(self, name, request):
        if name == "KV/Txn" and request.compare and not request.failure and failures:
            raise failures.pop()
        return await original(self, name, request)

    etcd, original, failures = node.etcd, locks.Contender._call, [Error.NO_LEADER.failure()]
    monkeypatch.setattr(locks.Contender, "_call", call)
    monkeypatch.setattr(locks, "RETRY_S", 0)
    held = etcd(LockRequest(name=b"l"))
    waiting = queued(etcd, LockRequest(name=b"l", lease=grant(etcd)))
    etcd(UnlockRequest(key=held.key))
    assert waiting.result().key and not failures


@on_a_node
def test_a_waiter_does_not_read_again_at_a_removed_node(node, monkeypatch):
    async def call(self, name, request):
        if name == "KV/Txn" and request.compare and not request.failure:
            monkeypatch.setattr(type(node.here.node), "is_removed", True)
            raise Error.NO_LEADER.failure()
        return await original(self, name, request)

    original = locks.Contender._call
    node.etcd(LockRequest(name=b"l"))
    monkeypatch.setattr(locks.Contender, "_call", call)
    waiting = queued(node.etcd, LockRequest(name=b"l", lease=grant(node.etcd)))
    assert waiting.exception().code() == grpc.StatusCode.UNAVAILABLE


@pytest.mark.parametrize(("kind", "word"), [(LockRequest, "mutex"), (CampaignRequest, "election")])
@on_a_node
def test_a_waiter_fails_as_soon_as_its_lease_ends(node, kind, word):
    """etcd 3.4 differs: it tells such a waiter that it holds the lock, once the holder has left."""
    node.etcd(kind(name=b"e"))
    waiting = queued(node.etcd, kind(name=b"e", lease=(lease := grant(node.etcd))))
    node.etcd(pb.LeaseRevokeRequest(ID=lease))
    assert waiting.exception().details() == f"{word}: session is expired"


@on_a_node
def test_cancelling_a_call_does_not_delete_the_key_of_its_repetition(node, monkeypatch):
    async def leave(self, joining):
        await original(self, joining)
        left.append(True)

    etcd, original, left = node.etcd, locks.Contender._leave, []
    monkeypatch.setattr(locks.Contender, "_leave", leave)
    held, request = etcd(LockRequest(name=b"l")), LockRequest(name=b"l", lease=grant(etcd))
    first, again = queued(etcd, request), etcd.begin(request)
    until(lambda: etcd(pb.RangeRequest(key=b"l/%x" % request.lease)).kvs[0].version == 2)
    first.cancel()
    until(lambda: left)
    etcd(UnlockRequest(key=held.key))
    assert [again.result().key] == queue(etcd, b"l")


@pytest.mark.parametrize("waiters_ahead", [0, 1])
@on_a_node
def test_a_late_call_leaves_only_if_its_key_has_not_become_the_holder(node, monkeypatch, waiters_ahead):
    async def leave(self, joining):
        is_leaving.set()
        await asyncio.to_thread(is_unlocked.wait, DEADLINE_S)
        await original(self, joining)
        left.append(True)

    etcd, original, left = node.etcd, locks.Contender._leave, []
    is_leaving, is_unlocked = threading.Event(), threading.Event()
    monkeypatch.setattr(locks.Contender, "_leave", leave)
    held = etcd(LockRequest(name=b"l"))
    ahead = [queued(etcd, LockRequest(name=b"l", lease=grant(etcd))) for _ in range(waiters_ahead)]
    request = LockRequest(name=b"l", lease=grant(etcd))
    waiting, late = queued(etcd, request), etcd.begin(request)
    until(lambda: etcd(pb.RangeRequest(key=b"l/%x" % request.lease)).kvs[0].version == 2)
    late.cancel()
    until(is_leaving.is_set)
    etcd(UnlockRequest(key=held.key))
    holder = [*ahead, waiting][0].result().key
    is_unlocked.set()
    until(lambda: left)
    assert queue(etcd, b"l") == [holder]


@pytest.mark.parametrize("is_at_two_nodes", [False, True])
@on_a_node
def test_repeated_calls_that_all_gave_up_leave_even_if_their_key_has_become_the_holder(
    node, monkeypatch, is_at_two_nodes
):
    async def leave(self, joining):
        leaving.append(True)
        await asyncio.to_thread(is_unlocked.wait, DEADLINE_S)
        await joining
        if is_at_two_nodes:
            self._api.waiters.given_up = waiters.GivenUp()
        await original(self, joining)

    etcd, original, leaving, is_unlocked = node.etcd, locks.Contender._leave, [], threading.Event()
    monkeypatch.setattr(locks.Contender, "_leave", leave)
    held, request = etcd(LockRequest(name=b"l")), LockRequest(name=b"l", lease=grant(etcd))
    calls = queued(etcd, request), etcd.begin(request)
    until(lambda: etcd(pb.RangeRequest(key=b"l/%x" % request.lease)).kvs[0].version == 2)
    for call in calls:
        call.cancel()
    until(lambda: len(leaving) == 2)
    etcd(UnlockRequest(key=held.key))
    is_unlocked.set()
    until(lambda: not queue(etcd, b"l"))


@on_a_node
def test_a_waiter_beyond_the_limit_on_watches_is_refused_and_leaves(node, monkeypatch):
    monkeypatch.setattr(watch, "WATCHES_MAX", 1)
    held = node.etcd(LockRequest(name=b"l"))
    assert node.etcd.outcome(LockRequest(name=b"l"))[0] == "RESOURCE_EXHAUSTED"
    until(lambda: queue(node.etcd, b"l") == [held.key])


@on_a_node
def test_after_a_restore_a_lock_waits_and_a_put_with_a_lease_is_unavailable(node, monkeypatch):
    monkeypatch.setattr(locks, "is_paused", lambda space: polls.append(True) or pause.is_paused(space))
    etcd, polls = node.etcd, []
    node.offer(LeaseGrant(lease_pause.LEASE, 600_000), Put(lease_pause.KEY, b"", lease_pause.LEASE))
    status, text = etcd.outcome(pb.PutRequest(key=b"leader", lease=grant(etcd)))
    assert status == "UNAVAILABLE" and "just restored" in text
    waiting = etcd.begin(LockRequest(name=b"l"))
    until(lambda: len(polls) > 1)
    assert not waiting.done()
    node.offer(Delete(lease_pause.KEY))
    assert waiting.result().key
