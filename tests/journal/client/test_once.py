"""The one-shot client ``Once``, against nodes that respond, refuse, hang or are down."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

from journal.client import OfferUnknown
from journal.connection import LOCAL, at_least
from journal.errors import (
    JournalError,
    NotLeader,
    OfferInvalid,
    Overloaded,
    RevisionInFuture,
    Unavailable,
    WrongCluster,
)
from journal.offers import Offer, Put, Rejected
from journal.once import Once, _Attempts, statuses
from synod.local import LocalCluster

pytestmark = pytest.mark.slow

READY_S = 60.0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(tmp_path_factory.mktemp("once"), nodes=3)
    cluster.start()
    try:
        cluster.wait_ready(READY_S)
        yield cluster
    finally:
        cluster.stop()


def put(key: bytes, value: bytes = b"x", *, expect: int | None = None) -> Offer:
    return Offer((Put(key, value),), expect=() if expect is None else ((key, expect),))


def test_one_shot_client_offers_and_reads_through_any_single_node(cluster: LocalCluster) -> None:
    """A follower redirects to the leader, which is tried next."""
    revisions = []
    for endpoint in cluster.endpoints:
        client = Once([endpoint], cluster=cluster.cluster_id)
        revision = client.offer(put(b"a", endpoint.encode()))
        assert isinstance(revision, int), revision
        revisions.append(revision)
        reply = client.get_many([b"a", b"none"])
        assert reply.revision >= revision
        assert [record and (record.value, record.mod) for record in reply.records] == [
            (endpoint.encode(), revision),
            None,
        ]
        [first] = client.get_many([b"a"], at=revisions[0]).records
        assert first is not None and first.mod == revisions[0]
        assert client.get_many([b"a"], consistency=at_least(revision)).revision >= revision
        assert client.get_many([], consistency=LOCAL).records == []
    assert revisions == sorted(set(revisions))


def test_rejections_and_errors_are_reported_immediately(cluster: LocalCluster) -> None:
    client = Once(cluster.endpoints)
    first = client.offer(put(b"b", expect=0))
    rejected = client.offer(put(b"b", expect=0))
    assert isinstance(rejected, Rejected) and rejected.revision == first
    assert isinstance(client.offer(put(b"k" * 5_000)), OfferInvalid)
    with pytest.raises(RevisionInFuture):
        client.get_many([b"b"], at=10**9)
    with pytest.raises(WrongCluster, match="other"):
        Once(cluster.endpoints, cluster="other").get_many([b"b"])
    refused = Once(cluster.endpoints, cluster="other").offer(put(b"b"))
    assert isinstance(refused, WrongCluster)


def test_calls_are_retried_through_a_leader_failover(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    assert leader is not None
    cluster.kill(f"node-{leader}")
    try:
        client = Once(cluster.endpoints, timeout_s=30)
        assert isinstance(client.offer(put(b"c", b"survived")), int)
        [record] = client.get_many([b"c"]).records
        assert record is not None and (record.value, record.version) == (b"survived", 1)
        by_endpoint = statuses(cluster.endpoints, cluster.cluster_id, 30)
        assert sum(isinstance(status, str) and "refused" in status for status in by_endpoint.values()) == 1
    finally:
        cluster.start()
        cluster.wait_ready(READY_S)


@contextmanager
def proxy_to(there: str, alter: Callable[[int, bytes], bytes | None]) -> Iterator[str]:
    """Run a TCP proxy to a node. ``harm`` may alter each connection's responses, or close it with None."""
    host, _, port = there.rpartition(":")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)

        def serve() -> None:
            number = 0
            while True:
                try:
                    here, _ = server.accept()
                except OSError:
                    return
                number += 1
                threading.Thread(target=carry, args=(number, here), daemon=True).start()

        def carry(number: int, here: socket.socket) -> None:
            with suppress(OSError), here, socket.create_connection((host, int(port))) as node:
                there = threading.Thread(target=pump, args=(here, node), daemon=True)
                there.start()
                while data := node.recv(65_536):
                    changed = alter(number, data)
                    if changed is None:
                        here.shutdown(socket.SHUT_RDWR)
                        break
                    here.sendall(changed)

        threading.Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{server.getsockname()[1]}"


def pump(source: socket.socket, to: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65_536):
            to.sendall(data)
        to.shutdown(socket.SHUT_RDWR)


def has_message(data: bytes) -> bool:
    """Return whether these HTTP/2 frames include a non-empty DATA frame."""
    offset = 0
    while offset + 9 <= len(data):
        length = int.from_bytes(data[offset : offset + 3], "big")
        if length and data[offset + 3] == 0:
            return True
        offset += 9 + length
    return False


def test_offer_whose_response_is_lost_is_retried_and_committed_once(cluster: LocalCluster) -> None:
    """The offer's condition holds only once, so a retry under a new id would be rejected."""
    leader = cluster.leader()
    assert leader is not None
    lost: list[int] = []

    def lose_first_verdict(number: int, data: bytes) -> bytes | None:
        # The first connection reads the current revision; the second carries the offer.
        if number == 2 and has_message(data):
            lost.append(number)
            return None
        return data

    with proxy_to(cluster.endpoint(leader), lose_first_verdict) as proxy:
        revision = Once([proxy], timeout_s=30).offer(put(b"d", expect=0))
    assert lost, "no answer was lost"
    assert isinstance(revision, int), revision
    [record] = Once(cluster.endpoints).get_many([b"d"]).records
    assert record is not None and (record.mod, record.version) == (revision, 1)


def test_calls_time_out_if_no_node_responds(cluster: LocalCluster) -> None:
    nobody = Once(["127.0.0.1:1"], timeout_s=0.2)
    with pytest.raises(Unavailable, match=r"no answer within 0.2 s; .*127.0.0.1:1: Connection refused"):
        nobody.get_many([b"a"])
    refused = nobody.offer(put(b"a"))
    assert isinstance(refused, Unavailable), "it was certainly not submitted"
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(Unavailable, match="no answer within"):
            Once([endpoint], timeout_s=0.2).get_many([b"a"])
    leader = cluster.leader()
    assert leader is not None
    with proxy_to(cluster.endpoint(leader), lambda number, data: data if number == 1 else b"") as proxy:
        unknown: object = Once([proxy], timeout_s=1).offer(put(b"e"))
    assert isinstance(unknown, OfferUnknown) and isinstance(unknown, JournalError)


def test_status_reports_an_endpoint_that_speaks_only_http1() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            here, _ = server.accept()
            with here:
                here.recv(1_000)
                here.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

        threading.Thread(target=serve, daemon=True).start()
        endpoint = f"127.0.0.1:{server.getsockname()[1]}"
        assert "speaks HTTP/1" in str(statuses([endpoint], None, 30)[endpoint])


def test_timeout_error_reports_the_leaders_overload_rather_than_a_later_redirect(monkeypatch):
    now = [0.0]
    monkeypatch.setattr("journal.once.time", SimpleNamespace(monotonic=lambda: now[0], sleep=lambda _s: None))

    def call(endpoint, _timeout_s):
        now[0] += 1
        raise Overloaded("disk_reserve_bytes", 1, 200) if endpoint == "a" else NotLeader(1, "a")

    with pytest.raises(Unavailable, match="last error: disk_reserve_bytes"):
        _Attempts(["a", "b", "c"], 3).first_response(call)


def test_an_attempt_that_the_deadline_cuts_short_does_not_hide_the_reason(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now, sleep=lambda _seconds: None)
    monkeypatch.setattr("journal.once.time", clock)
    attempts = iter([(0.999, "no trusted certificate"), (1.0, "no answer within 0.001 s")])

    def call(_endpoint, _timeout_s):
        clock.now, reason = next(attempts)
        raise Unavailable(reason)

    with pytest.raises(Unavailable, match="last error: no trusted certificate"):
        _Attempts(["a:1"], 1.0).first_response(call)
