"""``synod copy-etcd``, between a real etcd and real nodes."""

import random
import subprocess
import time
from contextlib import closing, contextmanager
from functools import partial
from types import SimpleNamespace

import grpc
import msgpack
import pytest

from journal.rpc.client.etcd import EtcdClient, EtcdFailed, etcd_channel
from journal.rpc.pb import etcd_pb2 as pb
from journal.security.credentials import OWN, TRUSTED
from scripts.bench.tls import self_signed
from synod.admin import etcd_copy, etcd_leases
from synod.local import LocalCluster
from tests.support.journal.etcd import Client, txn
from tests.support.journal.real_etcd import running_etcd
from tests.support.journal.tcp import closed_port
from tests.support.waiting import until
from tests.synod.cli.conftest import ALONE, READY_S

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    folder = tmp_path_factory.mktemp("copy")
    cluster = LocalCluster.create(folder / "synod", nodes=1, node_args=ALONE)
    cluster.start()
    try:
        with running_etcd(folder) as address, Client(address) as etcd, Client(cluster.endpoint(1)) as node:
            cluster.wait_ready(READY_S)
            yield address, etcd, node, cluster
    finally:
        cluster.kill_all()


@pytest.fixture
def sides(servers, synod):
    """The command, a client of etcd and one of Synod. Both are empty."""
    address, etcd, node, cluster = servers

    def copy(*arguments, urls=address):
        return synod("copy-etcd", urls, "--dir", str(cluster.folder), *arguments)

    for server in (etcd, node):
        server(pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
        for lease in server(pb.LeaseLeasesRequest()).leases:
            server.outcome(pb.LeaseRevokeRequest(ID=lease.ID))
    assert copy("--replace").code == 0
    return copy, etcd, node


def contents(server):
    records = server(pb.RangeRequest(key=b"\0", range_end=b"\0")).kvs
    return [(record.key, record.value, record.lease) for record in records]


def line(server):
    request = pb.RangeRequest(key=b"lock/", range_end=b"lock0", sort_target="CREATE", sort_order="ASCEND")
    return [record.key for record in server(request).kvs]


def test_keys_leases_and_the_order_of_a_lock_are_copied_and_then_only_differences(sides):
    copy, etcd, node = sides
    for first in range(0, 300, 100):
        etcd(txn(success=[pb.PutRequest(key=b"k%03d" % number) for number in range(first, first + 100)]))
    for key, value in ((b"\0", b"lowest"), (b"\xff\xff", b"\xff"), (b"large", bytes(1_400_000))):
        etcd.put(key, value)
    for lease in (9, 3, 7, 5):
        etcd(pb.LeaseGrantRequest(ID=lease, TTL=600 + lease))
    for lease in (9, 3, 7):
        etcd.put(b"lock/%d" % lease, lease=lease)
    facts = copy("--json").json
    assert (facts["keys"], facts["leases"], facts["written"], facts["is_current"]) == (306, 4, 306, True)
    assert contents(node) == contents(etcd) and line(node) == [b"lock/9", b"lock/3", b"lock/7"]
    assert node(pb.LeaseTimeToLiveRequest(ID=5)).grantedTTL == 605

    etcd(pb.DeleteRangeRequest(key=b"k100", range_end=b"k110"))
    etcd(pb.DeleteRangeRequest(key=b"lock/9"))
    etcd.put(b"lock/9", lease=9)
    etcd.put(b"k000", b"changed")
    etcd.put(b"k001", b"", lease=5)
    done = copy()
    assert done.code == 0 and done.out.endswith("written: 5; deleted: 11)\n")
    assert contents(node) == contents(etcd) and line(node) == [b"lock/3", b"lock/7", b"lock/9"]

    etcd.put(b"lock/3", b"proclaimed", lease=3)
    etcd.put(b"k001")
    etcd(pb.DeleteRangeRequest(key=b"lock/7"))
    etcd.put(b"lock/7", lease=7)
    assert copy().out.endswith("written: 3; deleted: 0)\n")
    assert contents(node) == contents(etcd) and line(node) == [b"lock/3", b"lock/9", b"lock/7"]


@pytest.mark.parametrize("write", [pb.PutRequest(key=b"a", value=b"new"), pb.DeleteRangeRequest(key=b"a")])
def test_writes_after_the_switch_are_kept_unless_replaced_and_can_be_copied_back(sides, write):
    copy, etcd, node = sides
    etcd.put(b"a")
    assert copy().code == 0
    node(write)
    switched = contents(node)
    done = copy()
    assert done.code == 2 and "--replace" in done.err and contents(node) == switched
    assert copy("--back").code == 0 and contents(etcd) == switched


@pytest.fixture
def leased(sides):
    """The sides after a copy of the key ``lock``, with lease 1, and of lease 2."""
    copy, etcd, _node = sides
    for lease in (1, 2):
        etcd(pb.LeaseGrantRequest(ID=lease, TTL=600))
    etcd.put(b"lock", lease=1)
    assert copy().code == 0
    return sides


def pass_time(monkeypatch, seconds):
    clock = SimpleNamespace(time=lambda: time.time() + seconds, monotonic=lambda: time.monotonic() + seconds)
    monkeypatch.setattr(etcd_leases, "time", clock)


@pytest.mark.parametrize(
    ("release", "error"),
    [
        (pb.DeleteRangeRequest(key=b"lock"), "deleted the key b'lock'"),
        (pb.LeaseRevokeRequest(ID=1), "revoked the lease 1"),
    ],
)
def test_lock_released_after_the_switch_does_not_come_back(leased, release, error):
    copy, etcd, node = leased
    node(release)
    done = copy()
    assert done.code == 2 and error in done.err and not contents(node)
    assert copy("--back").code == 0 and not contents(etcd)


def test_lease_that_expired_before_the_switch_comes_back(leased, monkeypatch):
    copy, etcd, node = leased
    node(pb.LeaseRevokeRequest(ID=1))
    pass_time(monkeypatch, 600)
    assert copy().code == 0 and contents(node) == contents(etcd) != []


def test_lock_renewed_after_the_switch_outlives_its_original(leased, monkeypatch):
    copy, etcd, node = leased
    etcd(pb.LeaseRevokeRequest(ID=1))
    pass_time(monkeypatch, 300)  # and the lease still has its whole TTL
    done = copy()
    assert done.code == 2 and "renewed the lease 1" in done.err and contents(node)
    assert copy("--back").code == 0 and contents(etcd) == contents(node)


def test_way_back_spares_a_lock_that_is_still_renewed_at_etcd(leased, monkeypatch):
    copy, etcd, node = leased
    node(pb.LeaseRevokeRequest(ID=1))
    pass_time(monkeypatch, 300)  # and the lease still has its whole TTL
    done = copy("--back")
    assert done.code == 2 and "renewed the lease 1" in done.err and contents(etcd)


def test_call_reaches_a_node_that_comes_back_while_it_is_retried(servers, monkeypatch):
    cluster = servers[3]
    monkeypatch.setattr("journal.rpc.client.etcd.RECONNECT_S", READY_S)

    def restart_once():
        assert cluster.pid(1) is None, "the second attempt failed too"
        cluster.start_node(1)
        cluster.wait_ready(READY_S)
        return 0

    with closing(EtcdClient("Synod", [etcd_channel(cluster.endpoint(1), None)], 15)) as client:
        leases = client.leases()
        cluster.kill_node(1)
        backoff = SimpleNamespace(next_s=restart_once)
        monkeypatch.setattr("journal.rpc.client.etcd.Backoff", lambda *_arguments: backoff)
        assert client.leases() == leases


def test_only_copied_leases_that_have_ended_are_revoked(leased):
    copy, etcd, node = leased
    node(pb.LeaseGrantRequest(ID=3, TTL=600))
    for lease in (1, 2):
        etcd(pb.LeaseRevokeRequest(ID=lease))
    assert copy().code == 0 and [lease.ID for lease in node(pb.LeaseLeasesRequest()).leases] == [3]


def test_ended_lease_keeps_its_keys_with_another_prefix(leased):
    copy, etcd, node = leased
    assert copy("--prefix", "lock", "--replace").code == 0
    node.put(b"other", lease=1)
    etcd(pb.LeaseRevokeRequest(ID=1))
    assert copy("--prefix", "lock").code == 0 and set(node.items()) == {b"other"}


def test_retries_back_off(monkeypatch):
    pauses = []
    monkeypatch.setattr("journal.rpc.client.etcd.RECONNECT_S", 0)
    monkeypatch.setattr(
        "journal.rpc.client.etcd.time", SimpleNamespace(monotonic=lambda: sum(pauses), sleep=pauses.append)
    )
    with (
        closed_port() as port,
        closing(EtcdClient("etcd", [etcd_channel(f"127.0.0.1:{port}", None)], 10)) as etcd,
        pytest.raises(EtcdFailed),
    ):
        etcd.leases()
    assert len(pauses) < 30


def test_no_stream_must_renew_all_leases_within_one_timeout(leased, servers, monkeypatch):
    streams, anywhere = [], EtcdClient._anywhere
    monkeypatch.setattr("journal.rpc.client.etcd.RENEWALS_MAX", 2)
    monkeypatch.setattr(EtcdClient, "_anywhere", lambda *given: streams.append(1) or anywhere(*given))
    with closing(EtcdClient("etcd", [etcd_channel(servers[0], None)], 10)) as etcd:
        assert etcd.renew([1, 3, 2]) == [600, 0, 600] and len(streams) == 2


def test_lease_that_is_never_renewed_and_never_ends_is_reported(sides, servers, monkeypatch):
    monkeypatch.setattr(EtcdClient, "renew", lambda _server, _leases: [0])
    with closing(EtcdClient("etcd", [etcd_channel(servers[0], None)], 1)) as etcd:
        assert etcd.grant(0x2A, 600) == 600
        with pytest.raises(EtcdFailed, match="etcd: the lease 2a can be neither renewed nor granted again"):
            etcd.grant(0x2A, 600)


def test_way_back_deletes_no_key_that_was_never_copied(sides):
    copy, etcd, _node = sides
    etcd.put(b"app/a")
    assert copy("--prefix", "app/", "--replace").code == 0
    etcd.put(b"precious")
    assert copy("--back").code == copy("--back", "--prefix", "p").code == 2
    assert copy("--back", "--prefix", "app/").code == 0 and set(etcd.items()) == {b"app/a", b"precious"}


def test_lease_is_not_merged_with_another_of_its_id(sides):
    copy, etcd, node = sides
    etcd(pb.LeaseGrantRequest(ID=1, TTL=60))
    node(pb.LeaseGrantRequest(ID=1, TTL=600))
    assert "Synod has another lease with the id 1" in copy().err


def test_prefix_leaves_other_keys_and_leases_alone(sides):
    copy, etcd, node = sides
    etcd(pb.LeaseGrantRequest(ID=1, TTL=600))
    etcd.put(b"theirs", lease=1)
    etcd.put(b"one/a")
    node.put(b"ours")
    assert copy().code == 2 and copy("--prefix", "one/").code == 0
    assert set(node.items()) == {b"one/a", b"ours"} and not node(pb.LeaseLeasesRequest()).leases


@pytest.mark.parametrize("side", ["source", "destination"])
def test_write_during_the_copy_is_reported(sides, monkeypatch, side):
    copy, etcd, node = sides
    write = EtcdClient.write

    def disturbed(self, *arguments):
        succeeded = write(self, *arguments)
        (etcd if side == "source" else node).put(b"a", b"meanwhile")
        return succeeded

    etcd.put(b"a")
    with monkeypatch.context() as patch:
        patch.setattr(EtcdClient, "write", disturbed)
        done = copy()
    if side == "source":
        assert done.code == 0 and "etcd has changed since" in done.err
    else:
        assert done.code == 1 and "the copy differs" in done.err and copy().code == 2


@pytest.mark.parametrize(
    "meanwhile", [None, pb.PutRequest(key=b"c", value=b"new"), pb.DeleteRangeRequest(key=b"a")]
)
def test_interrupted_copy_goes_on_unless_a_client_has_written_since(sides, monkeypatch, meanwhile):
    copy, etcd, node = sides
    etcd.put(b"a")
    etcd.put(b"b")
    assert copy().code == 0
    etcd(pb.DeleteRangeRequest(key=b"b"))
    etcd.put(b"c")
    write = EtcdClient.write

    def unanswered(self, *arguments):
        write(self, *arguments)
        raise EtcdFailed(self.name, grpc.StatusCode.UNAVAILABLE, "gone")

    with monkeypatch.context() as patch:
        patch.setattr(EtcdClient, "write", unanswered)
        assert copy().code == 3
    if meanwhile:
        node(meanwhile)
    before = contents(node)
    assert copy().code == (2 if meanwhile else 0)
    assert contents(node) == (before if meanwhile else contents(etcd))


def fail():
    raise EtcdFailed("Synod", grpc.StatusCode.UNAVAILABLE, "gone")


@contextmanager
def after(monkeypatch, owner, name, action):
    """Call ``action`` after the first call of a function."""
    function, actions = getattr(owner, name), [action]

    def disturbed(*arguments):
        result = function(*arguments)
        if actions:
            actions.pop()()
        return result

    with monkeypatch.context() as patch:
        patch.setattr(owner, name, disturbed)
        yield
    assert not actions


def interrupt(copy, monkeypatch, *, after_writes, meanwhile=lambda: None, announced=1):
    """Run a copy that writes one key in each Txn. ``meanwhile`` is called after the first."""
    write, writes = EtcdClient.write, []

    def disturbed(self, *arguments):
        succeeded = write(self, *arguments)
        writes.append(arguments)
        if len(writes) == 1:
            meanwhile()
        if len(writes) == after_writes:
            raise EtcdFailed(self.name, grpc.StatusCode.UNAVAILABLE, "gone")
        return succeeded

    with monkeypatch.context() as patch:
        patch.setattr(etcd_copy, "BATCH_OPERATIONS", 1)
        patch.setattr(etcd_copy, "ANNOUNCED_OPERATIONS", announced)
        patch.setattr(EtcdClient, "write", disturbed)
        return copy().code


@pytest.mark.parametrize(
    "write",
    [
        None,
        pb.PutRequest(key=b"a", value=b"new"),
        pb.PutRequest(key=b"new"),
        pb.PutRequest(key=b"new", lease=2),
        pb.DeleteRangeRequest(key=b"a"),
    ],
)
def test_write_long_before_the_interruption_is_not_overwritten(leased, monkeypatch, write):
    copy, etcd, node = leased
    for key in (b"a", b"b", b"c", b"d"):
        etcd.put(key)
    assert interrupt(copy, monkeypatch, after_writes=3, meanwhile=lambda: write and node(write)) == 3
    before = contents(node)
    assert copy().code == (2 if write else 0) and contents(node) == (before if write else contents(etcd))


@pytest.mark.parametrize("after_writes", [1, 3, 4, 5])
def test_copy_that_is_interrupted_among_the_leased_keys_goes_on(leased, monkeypatch, after_writes):
    """The second write deletes ``lock`` to create it again. After that one, a client may have done so."""
    copy, etcd, node = leased
    etcd(pb.DeleteRangeRequest(key=b"lock"))
    etcd.put(b"plain")
    for key, lease in ((b"first", 2), (b"lock", 1), (b"last", 2)):
        etcd.put(key, lease=lease)
    assert interrupt(copy, monkeypatch, after_writes=after_writes) == 3
    assert copy().code == 0 and contents(node) == contents(etcd)


@pytest.mark.parametrize("release", [pb.DeleteRangeRequest(key=b"lock"), pb.LeaseRevokeRequest(ID=1)])
def test_lock_released_after_an_interrupted_copy_does_not_come_back(leased, monkeypatch, release):
    copy, etcd, node = leased
    etcd.put(b"a")
    assert interrupt(copy, monkeypatch, after_writes=1) == 3
    node(release)
    assert copy().code == 2 and set(node.items()) == {b"a"}


@pytest.mark.parametrize(("after_writes", "codes"), [(0, (1, 2)), (2, (3, 2))])
@pytest.mark.parametrize(
    "write",
    [
        pb.PutRequest(key=b"taken", lease=2),
        pb.DeleteRangeRequest(key=b"lock"),
        pb.PutRequest(key=b"c", value=b"new"),
    ],
)
def test_write_during_a_copy_is_kept(leased, monkeypatch, write, after_writes, codes):
    copy, etcd, node = leased
    for key in (b"a", b"b", b"c"):
        etcd.put(key)
    first = interrupt(copy, monkeypatch, after_writes=after_writes, meanwhile=lambda: node(write))
    assert (first, copy().code) == codes
    assert node.items().get(write.key) == getattr(write, "value", None)


def test_lock_taken_while_leased_keys_are_copied_is_kept(leased, monkeypatch):
    copy, etcd, node = leased
    for key in (b"a", b"b", b"c"):
        etcd.put(key, lease=2)
    node(pb.LeaseGrantRequest(ID=3, TTL=600))
    assert interrupt(copy, monkeypatch, after_writes=2, meanwhile=lambda: node.put(b"taken", lease=3)) == 3
    assert copy().code == 2 and b"taken" in node.items()


def test_lock_renewed_after_an_interrupted_copy_outlives_its_original(leased, monkeypatch):
    copy, etcd, node = leased
    etcd.put(b"a")
    assert interrupt(copy, monkeypatch, after_writes=1) == 3
    etcd(pb.LeaseRevokeRequest(ID=1))
    pass_time(monkeypatch, 300)
    assert "renewed the lease 1" in copy().err and b"lock" in node.items()


def test_lease_that_an_interrupted_copy_granted_stays_revoked(sides, monkeypatch):
    copy, etcd, node = sides
    etcd(pb.LeaseGrantRequest(ID=1, TTL=600))
    etcd.put(b"lock", lease=1)
    assert interrupt(copy, monkeypatch, after_writes=1) == 3
    node(pb.LeaseRevokeRequest(ID=1))
    assert "revoked the lease 1" in copy().err


def test_key_that_expired_before_an_interrupted_grant_comes_back(leased, monkeypatch):
    copy, etcd, node = leased
    node(pb.LeaseRevokeRequest(ID=1))
    pass_time(monkeypatch, 600)
    with after(monkeypatch, EtcdClient, "grant", fail):
        assert copy().code == 3
    assert copy().code == 0 and contents(node) == contents(etcd)


RELEASES = [pb.DeleteRangeRequest(key=b"lock"), pb.LeaseRevokeRequest(ID=1)]


@pytest.mark.parametrize("release", RELEASES)
def test_lock_released_during_a_long_copy_does_not_come_back(leased, monkeypatch, release):
    copy, etcd, node = leased
    etcd.put(b"a")

    def meanwhile():
        node(release)
        node(pb.DeleteRangeRequest(key=b"a"))  # an empty destination is no fresh one

    with after(monkeypatch, EtcdClient, "write", meanwhile):
        assert copy().code == 1 and not contents(node)
    pass_time(monkeypatch, 600)
    assert copy().code == 2 and not contents(node)
    assert copy("--replace").code == 0 and contents(node) == contents(etcd)


def test_lease_that_would_have_expired_during_the_copy_is_kept_alive(leased, monkeypatch):
    copy, etcd, _node = leased
    etcd.put(b"a")
    calls, renew = [], EtcdClient.renew
    monkeypatch.setattr(EtcdClient, "renew", lambda self, ids: calls.append(ids) or renew(self, ids))
    with after(monkeypatch, EtcdClient, "write", lambda: calls.append("write")):
        assert copy().code == 0 and calls[:2] == [[1, 2], "write"]


@pytest.mark.parametrize("is_leased", [False, True])
def test_lease_that_expires_while_the_copy_stalls_comes_back(leased, monkeypatch, is_leased):
    copy, etcd, node = leased
    for key in (b"a", b"b", b"c"):
        etcd.put(key, lease=2 * is_leased)

    def stall():
        node(pb.LeaseRevokeRequest(ID=1))
        pass_time(monkeypatch, 601)

    assert interrupt(copy, monkeypatch, after_writes=0, meanwhile=stall) == is_leased
    assert copy().code == 0 and contents(node) == contents(etcd)


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_lock_released_during_the_grants_does_not_come_back(leased, monkeypatch, is_interrupted):
    copy, etcd, node = leased
    etcd(pb.LeaseGrantRequest(ID=3, TTL=600))
    with after(monkeypatch, EtcdClient, "grant", lambda: node(RELEASES[0]) and is_interrupted and fail()):
        assert copy().code == (3 if is_interrupted else 1)
    assert copy().code == 2 and not contents(node)


@pytest.mark.parametrize("change", [*RELEASES, pb.LeaseRevokeRequest(ID=2)])
def test_lock_released_at_the_source_during_the_copy_is_reported(leased, monkeypatch, change):
    copy, etcd, _node = leased
    etcd.put(b"a", lease=1)
    with after(monkeypatch, EtcdClient, "write", lambda: etcd(change)):
        assert "etcd has changed since" in copy().err
    assert copy("--json").json["is_current"]


@pytest.mark.parametrize("write", [pb.PutRequest(key=b"new"), *RELEASES])
def test_write_between_the_checks_and_the_copy_is_kept(leased, monkeypatch, write):
    copy, _etcd, node = leased
    seen = []
    with after(
        monkeypatch, etcd_leases.LeaseKeeper, "conflict", lambda: node(write) and seen.extend(contents(node))
    ):
        assert copy().code == 1 and contents(node) == seen


@pytest.mark.parametrize("is_compacted", [False, True])
def test_released_lock_is_noticed_after_a_compaction_or_a_change_at_the_source(leased, is_compacted):
    copy, etcd, node = leased
    revision = node(RELEASES[0]).header.revision
    if is_compacted:
        node(pb.CompactionRequest(revision=revision))
    else:
        etcd.put(b"lock", b"proclaimed", lease=1)
    assert "deleted the key b'lock'" in copy().err


@pytest.mark.parametrize("leases", [(0, 0), (1, 1), (1, 0)])
def test_key_deleted_before_the_copy_overwrites_it_does_not_come_back(leased, monkeypatch, leases):
    copy, etcd, node = leased
    for value, lease in zip((b"old", b"new"), leases, strict=True):
        assert copy().code == 0
        for key in (b"a", b"b"):
            etcd.put(key, value, lease=lease)
    code = interrupt(
        copy, monkeypatch, after_writes=0, meanwhile=lambda: node(pb.DeleteRangeRequest(key=b"b"))
    )
    assert code == 1 and b"b" not in node.items()


def _move_to_the_end(etcd):
    etcd(pb.DeleteRangeRequest(key=b"lock"))
    etcd.put(b"first", lease=2)
    etcd.put(b"lock", lease=1)
    return b"lock"


def _attach_to_a_lease(etcd):
    etcd.put(b"plain", lease=2)
    return b"plain"


def _end_the_lease(etcd, new_lease=0):
    etcd(pb.LeaseRevokeRequest(ID=1))
    etcd.put(b"lock", b"new", lease=new_lease)
    return b"lock"


CHANGES = [_move_to_the_end, _attach_to_a_lease, _end_the_lease, partial(_end_the_lease, new_lease=2)]
"""Changes at the source, each of which returns a key that the copy must then replace."""


def before_write_of(monkeypatch, key, action):
    """Call ``action`` just before the copy's first write of ``key``."""
    write, actions = EtcdClient.write, [action]

    def disturbed(self, operations, conditions):
        if actions and key in map(etcd_copy._key_of, operations):
            actions.pop()()
        return write(self, operations, conditions)

    monkeypatch.setattr(EtcdClient, "write", disturbed)


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_key_deleted_just_before_the_copy_replaces_it_does_not_come_back(
    leased, monkeypatch, change, is_interrupted
):
    copy, etcd, node = leased
    etcd.put(b"plain")
    assert copy().code == 0
    key = change(etcd)

    def delete():
        assert node(pb.DeleteRangeRequest(key=key)).deleted
        if is_interrupted:
            fail()

    before_write_of(monkeypatch, key, delete)
    assert [copy().code, copy().code] == [3 if is_interrupted else 1, 2]
    assert key not in node.items()


@pytest.mark.parametrize("new_lease", [0, 2])
def test_key_that_expires_just_before_the_copy_replaces_it_is_copied(leased, monkeypatch, new_lease):
    copy, etcd, node = leased
    before_write_of(monkeypatch, _end_the_lease(etcd, new_lease), lambda: node(pb.LeaseRevokeRequest(ID=1)))
    assert copy().code == 0 and contents(node) == contents(etcd)


def test_no_read_relies_on_the_lease_of_a_key_without_its_value(leased, monkeypatch):
    """etcd 3.7 omits it."""
    copy, etcd, node = leased
    read = EtcdClient.range

    def like_3_7(self, request):
        response = read(self, request)
        for record in response.kvs if request.keys_only else ():
            record.lease = 0
        return response

    monkeypatch.setattr(EtcdClient, "range", like_3_7)
    assert copy("--json").json["is_current"] and copy("--back").code == 0
    etcd(pb.DeleteRangeRequest(key=b"lock"))
    assert copy("--back").code == 2 and not contents(etcd) and contents(node)


@pytest.mark.parametrize(
    ("version", "code"),
    [("3.3.27", 1), ("3.4.0", 0), ("3.7.5", 0), ("3.8.0-alpha.0", 1), ("3.40.1", 1), ("4.5.0", 1), ("", 1)],
)
def test_unknown_version_of_etcd_is_refused(sides, monkeypatch, version, code):
    copy, etcd, node = sides
    etcd.put(b"a")
    monkeypatch.setattr(EtcdClient, "version", lambda _self: version)
    done = copy("--replace")
    assert done.code == code and bool(contents(node)) == (not code)
    assert not code or "3.4 to 3.7" in done.err


@pytest.mark.parametrize(
    "write",
    [
        pb.PutRequest(key=b"a", value=b"new", lease=2),
        pb.PutRequest(key=b"taken", lease=1),
        pb.DeleteRangeRequest(key=b"a"),
        pb.DeleteRangeRequest(key=b"lock"),
    ],
)
def test_write_under_a_copied_lease_long_before_the_interruption_is_kept(leased, monkeypatch, write):
    copy, etcd, node = leased
    for key in (b"a", b"b", b"c", b"d"):
        etcd.put(key, lease=2)
    assert interrupt(copy, monkeypatch, after_writes=3, meanwhile=lambda: node(write)) == 3
    before = contents(node)
    assert copy().code == 2 and contents(node) == before


@pytest.mark.parametrize("lease", [0, 1])
@pytest.mark.parametrize(("key", "is_early"), [(b"a", True), (b"a", False), (b"b", False)])
def test_deleted_key_of_the_last_announcement_does_not_come_back(leased, monkeypatch, lease, key, is_early):
    copy, etcd, node = leased
    for each in (b"a", b"b", b"c"):
        etcd.put(each, lease=lease)
    delete = pb.DeleteRangeRequest(key=key)
    code = interrupt(
        copy, monkeypatch, after_writes=2, meanwhile=lambda: is_early and node(delete), announced=10
    )
    node(delete)
    assert (code, copy().code) == (3, 2) and key not in node.items()


def test_deleted_key_that_was_written_beside_a_deletion_does_not_come_back(sides, monkeypatch):
    copy, etcd, node = sides
    etcd.put(b"a")
    assert copy().code == 0
    etcd(txn(success=[pb.DeleteRangeRequest(key=b"a"), pb.PutRequest(key=b"b")]))
    with after(monkeypatch, etcd_copy._Writer, "write_unleased", fail):
        assert copy().code == 3
    node(pb.DeleteRangeRequest(key=b"b"))
    assert copy().code == 2 and not contents(node)


def test_keys_that_expired_after_an_interrupted_copy_come_back(leased, monkeypatch):
    copy, etcd, node = leased
    for key, lease in ((b"a", 1), (b"b", 2), (b"c", 1), (b"d", 2)):
        etcd.put(key, lease=lease)
    assert interrupt(copy, monkeypatch, after_writes=3, announced=10) == 3
    node(pb.LeaseRevokeRequest(ID=1))
    pass_time(monkeypatch, 600)
    assert copy().code == 0 and contents(node) == contents(etcd)


@pytest.mark.parametrize("is_renewed", [False, True])
def test_lock_renewed_after_an_interruption_among_the_leased_keys_is_kept(leased, monkeypatch, is_renewed):
    copy, etcd, node = leased
    etcd.put(b"a", lease=2)
    assert interrupt(copy, monkeypatch, after_writes=1) == 3
    etcd(pb.LeaseRevokeRequest(ID=1))
    pass_time(monkeypatch, 300 * is_renewed)  # and the lease still has its whole TTL
    assert copy().code == 2 * is_renewed and (b"lock" in node.items()) == is_renewed


def test_lease_revoked_after_a_copy_that_outlasted_its_ttl_stays_revoked(leased, monkeypatch):
    copy, etcd, node = leased
    for key in (b"a", b"b", b"c"):
        etcd.put(key, lease=2)
    assert interrupt(copy, monkeypatch, after_writes=2, meanwhile=lambda: pass_time(monkeypatch, 900)) == 3
    node(RELEASES[1])
    assert "revoked the lease 1" in copy().err


def test_late_renewal_by_an_interrupted_copy_is_not_taken_for_a_clients(leased, monkeypatch):
    copy, etcd, node = leased
    etcd.put(b"a", lease=2)
    renew = EtcdClient.renew
    with monkeypatch.context() as patch:

        def meanwhile():
            patch.setattr(EtcdClient, "renew", lambda *given: renew(*given) and fail())
            pass_time(monkeypatch, 300)

        assert interrupt(copy, patch, after_writes=0, meanwhile=meanwhile) == 3
    etcd(pb.LeaseRevokeRequest(ID=1))
    assert copy().code == 0 and contents(node) == contents(etcd)


def test_lock_renewed_during_the_copy_outlives_its_original(leased, monkeypatch):
    copy, etcd, node = leased
    etcd.put(b"a")
    etcd(pb.LeaseRevokeRequest(ID=1))
    with after(monkeypatch, EtcdClient, "write", lambda: pass_time(monkeypatch, 300)):
        assert copy().code == 1 and b"lock" in node.items()


@pytest.mark.parametrize("is_revoked", [False, True])
def test_marks_of_the_last_version_are_read(leased, monkeypatch, is_revoked):
    copy, etcd, node = leased
    for key in (b"a", b"b", b"c"):
        etcd.put(key, lease=2)

    def packed_as_before(mark):
        if isinstance(mark, etcd_leases.SharedLeases):
            return msgpack.packb([*mark[:2], time.time(), float("inf")])
        return msgpack.packb(mark[:5])

    with monkeypatch.context() as patch:
        patch.setattr(
            "synod.cli.copy_etcd.msgpack", SimpleNamespace(packb=packed_as_before, unpackb=msgpack.unpackb)
        )
        assert interrupt(copy, monkeypatch, after_writes=2) == 3
    if is_revoked:
        node(pb.LeaseRevokeRequest(ID=1))
    assert copy().code == 2 * is_revoked


def test_write_that_is_sent_twice_is_not_taken_for_a_clients(leased, monkeypatch):
    copy, etcd, node = leased
    etcd(pb.DeleteRangeRequest(key=b"lock"))
    etcd.put(b"a", b"value")
    etcd.put(b"b", lease=2)
    write = EtcdClient.write
    monkeypatch.setattr(EtcdClient, "write", lambda *given: write(*given) and write(*given))
    assert copy().code == 0 and contents(node) == contents(etcd)


def test_interrupted_way_back_from_an_interrupted_copy_goes_on(sides, monkeypatch):
    copy, etcd, node = sides
    for key in (b"a", b"b", b"c"):
        etcd.put(key)
    assert interrupt(copy, monkeypatch, after_writes=1) == 3
    assert interrupt(lambda: copy("--back", "--replace"), monkeypatch, after_writes=1) == 3
    assert copy("--back").code == 0 and contents(etcd) == contents(node)


def test_refused_key_is_named_and_the_copy_goes_on_without_it(sides):
    copy, etcd, node = sides
    etcd.put(b"a")
    etcd.put(long_key := b"long" * 2_000)
    done = copy()
    assert done.code == 1 and "Synod refuses the key b'longlong" in done.err
    assert "did not finish" in copy("--back").err
    etcd(pb.DeleteRangeRequest(key=long_key))
    assert copy().code == 0 and contents(node) == contents(etcd)


def test_leases_are_renewed_while_the_copy_goes_on(sides, monkeypatch):
    copy, etcd, _node = sides
    etcd(pb.LeaseGrantRequest(ID=1, TTL=600))
    renewals, renew = [], EtcdClient.renew
    monkeypatch.setattr(etcd_leases, "RENEWALS_PER_TTL", 10**6)
    monkeypatch.setattr(EtcdClient, "renew", lambda self, ids: renewals.append(ids) or renew(self, ids))
    with after(monkeypatch, etcd_copy, "is_unchanged", lambda: renewals.clear() or until(lambda: renewals)):
        assert copy("--replace").code == 0


def test_member_that_is_down_is_passed_over_and_bad_addresses_are_refused(sides, servers, tmp_path):
    copy, (address, _etcd, _node, cluster) = sides[0], servers
    with closed_port() as port:
        assert copy(urls=f"127.0.0.1:{port}, HTTP://{address}/").code == 0
        assert copy("--timeout", "0.3", urls=f"127.0.0.1:{port}").code == 3
    (tmp_path / "ca").write_text("text")
    for urls, arguments, error in (
        (cluster.endpoint(1), (), "this Synod cluster"),
        ("unix://socket", (), "must begin with"),
        ("", (), "URLS"),
        (address, ("--cacert", str(tmp_path / "ca")), "is not a PEM file"),
        (address, ("--cert", "file"), "go together"),
        (address, ("--user", "root"), "ETCDCTL_PASSWORD"),
    ):
        done = copy(*arguments, urls=urls)
        assert done.code == 64 and error in done.err, done


def test_etcd_with_certificates_and_a_password_is_copied(sides, tmp_path, monkeypatch):
    copy, _etcd, node = sides
    identity = self_signed(tmp_path / "identity")
    files = [f"--cacert={identity / TRUSTED}", f"--cert={identity / OWN}", f"--key={identity / OWN}"]
    with running_etcd(tmp_path, identity) as address:
        for command in ("put a secret", "user add root:word", "auth enable"):
            etcdctl = ["etcdctl", f"--endpoints=https://{address}", *files, *command.split()]
            subprocess.run(etcdctl, check=True, capture_output=True)
        monkeypatch.setenv("ETCDCTL_PASSWORD", "wrong")
        assert "authentication failed" in copy(*files, "--user=root", urls=address).err
        monkeypatch.setenv("ETCDCTL_PASSWORD", "word")
        assert copy(*files, "--user=root", urls=address).code == 0
    assert node.items() == {b"a": b"secret"}


def test_lease_that_a_restored_destination_does_not_renew_is_granted_again(sides, monkeypatch):
    copy, etcd, node = sides
    etcd(pb.LeaseGrantRequest(ID=5, TTL=600))
    etcd.put(b"leader", lease=5)
    assert copy().code == 0
    inherited, renew, revoke = {5}, EtcdClient.renew, EtcdClient.revoke

    def renew_all_but_inherited(server, leases):
        return [0 if lease in inherited else renew(server, [lease])[0] for lease in leases]

    monkeypatch.setattr(EtcdClient, "renew", renew_all_but_inherited)
    monkeypatch.setattr(
        EtcdClient, "revoke", lambda server, lease: (revoke(server, lease), inherited.clear())
    )
    assert copy("--replace").code == 0 and contents(node) == contents(etcd) and not inherited


@pytest.mark.parametrize("seed", range(20))
def test_differences_turn_one_range_into_another_with_no_needless_write(seed):
    rng = random.Random(seed)
    wanted, present = (
        {b"%d" % key: (rng.choice((b"a", b"b")), rng.choice(leases)) for key in rng.sample(range(9), 5)}
        for leases in ((0,), (0, 0, 1))
    )
    ranges = [
        iter([pb.KeyValue(key=key, value=value, lease=lease) for key, (value, lease) in sorted(side.items())])
        for side in (wanted, present)
    ]
    for operation in etcd_copy.differences(*ranges):
        if put := operation.request_put.key:
            assert present.get(put) != wanted[put]
            present[put] = operation.request_put.value, 0
        else:
            del present[operation.request_delete_range.key]
    assert present == wanted
