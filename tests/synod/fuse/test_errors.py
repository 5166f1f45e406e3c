"""Disk faults under a node: failing fsyncs, writes and reads, full and slow disks. Tests share a cluster."""

import errno
import json
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest

from journal.client import ClientConfig
from journal.connection import LOCAL, at_least
from journal.errors import JournalError, SpaceFull
from journal.storage.leveldb import LevelDBStorage
from journal.sync import SyncJournal, connect
from synod.chaos.fuse.disk import LOG_FILES, FuseDisk
from tests.harness.sets import in_ci
from tests.support.members import synod
from tests.support.waiting import until
from tests.synod.fuse.cluster import DEADLINE_S, FuseCluster, plan

pytestmark = pytest.mark.system


STORAGE_FAILED = 3
MIB = 1 << 20


@pytest.fixture(scope="module")
def cluster(
    tmp_path_factory: pytest.TempPathFactory, disks: Callable[[int], dict[int, FuseDisk]]
) -> Iterator[FuseCluster]:
    """Three nodes. Each test must leave all of them running, with healthy disks."""
    cluster = plan(tmp_path_factory.mktemp("cluster"), disks(3))
    cluster.start()
    cluster.wait_ready(DEADLINE_S)
    yield cluster
    cluster.kill_all()


@pytest.fixture
def journal(cluster: FuseCluster) -> Iterator[SyncJournal]:
    cluster.start()  # in case the previous test failed with a node down
    cluster.wait_ready(DEADLINE_S)
    with cluster.as_operator(), cluster.journal() as journal:
        journal.put(b"first", b"1")
        yield journal


def follower(cluster: FuseCluster) -> int:
    leader = cluster.leader()
    return next(node for node in cluster.nodes if node != leader)


def ended(cluster: FuseCluster, node: int) -> str:
    """Wait until a node exits with a storage failure, and return its last log line."""
    until(lambda: cluster.pid(node) is None, f"node {node} ends")
    assert cluster.exit_code(f"node-{node}") == STORAGE_FAILED
    log = cluster.log(f"node-{node}").read_text()
    assert "Traceback" not in log
    last = log.splitlines()[-1]
    assert "node.storage_failed" in last
    assert f"synod member remove {node}" in last, "it says what to do"
    return last


def start_again(cluster: FuseCluster, node: int, journal: SyncJournal) -> None:
    cluster.disks[node].heal()
    cluster.start_node(node)
    cluster.wait_ready(DEADLINE_S)
    journal.put(b"again", b"%d" % node)


@pytest.mark.parametrize("operation", in_ci(1, ["sync", "write"]))
def test_disk_error_stops_its_node_immediately_and_the_cluster_continues(
    cluster: FuseCluster, journal: SyncJournal, operation: str
) -> None:
    """The error hits the leader, then a follower. Neither may retry the failed operation.

    The kernel splits a write that starts within a page into two. If the second piece fails, the node sees
    a short write and continues with the remainder, so that write has to fail too.
    """
    times = 2 if operation == "write" else 1
    for node in (cluster.leader(), follower(cluster)):
        assert node is not None
        disk = cluster.disks[node]
        earlier = disk.look()["counts"].get(f"failed {operation}", 0)
        disk.fail(operation, errno.EIO, files=LOG_FILES, times=times)
        for number in range(20):
            journal.put(b"key/%d" % number, b"%d" % node)
        assert "Input/output error" in ended(cluster, node)
        seen = disk.look()
        assert 1 <= seen["counts"][f"failed {operation}"] - earlier <= times
        assert set(seen["after_failed_sync"]) <= {"write audit.log"}
        journal.put(b"without it", b"1")
        cluster.lose_power(node)
        start_again(cluster, node, journal)


def test_node_does_not_start_on_an_unreadable_disk(cluster: FuseCluster, journal: SyncJournal) -> None:
    node = follower(cluster)
    cluster.kill_node(node)
    cluster.disks[node].fail("read", errno.EIO, files=LOG_FILES)
    cluster.start_node(node)
    assert "cannot be opened" in ended(cluster, node)
    journal.put(b"without it", b"2")
    start_again(cluster, node, journal)


@pytest.mark.long
def test_read_error_stops_a_running_node(cluster: FuseCluster, journal: SyncJournal) -> None:
    """LevelDB memory-maps its tables, so the error arrives as SIGBUS. The log shows where it happened."""
    for number in range(200):
        journal.put(b"wide/%d" % number, os.urandom(1000))
    node = follower(cluster)
    cluster.kill_node(node, signal.SIGTERM)
    storage = LevelDBStorage(cluster.node_folder(node), create=False)
    storage._db.compact_range()
    storage.close()
    cluster.start_node(node)
    cluster.wait_ready(DEADLINE_S)
    disk = cluster.disks[node]
    disk.fail("read", errno.EIO, files="*.ldb")
    disk.drop_page_cache()
    with connect([cluster.endpoint(node)], config=ClientConfig(timeout_s=1.0)) as local:
        for number in range(200):
            if cluster.pid(node) is None:
                break
            with suppress(JournalError):
                local.get(b"wide/%d" % number, consistency=LOCAL)
    until(lambda: cluster.pid(node) is None, "the node ends")
    assert cluster.exit_code(f"node-{node}") == -signal.SIGBUS
    log = cluster.log(f"node-{node}").read_text()
    assert "Fatal Python error: Bus error" in log
    assert "journal/storage/leveldb.py" in log.partition("Bus error")[2]
    start_again(cluster, node, journal)
    assert journal.get(b"wide/0") is not None


def test_puts_are_refused_while_a_majority_of_disks_is_full_and_resume_automatically(
    cluster: FuseCluster, journal: SyncJournal
) -> None:
    node = follower(cluster)
    disk = cluster.disks[node]
    disk.leave(20 * MIB)  # the reserve is 32
    until(lambda: "disk full" in cluster.health(node), "the alarm")
    journal.put(b"grows", b"1")
    second = next(other for other in cluster.nodes if other not in (node, cluster.leader()))
    cluster.disks[second].leave(20 * MIB)
    here = ("--dir", str(cluster.folder))

    def refused() -> bool:
        try:
            journal.put(b"grows", b"1")
        except SpaceFull as full:
            assert full.node in (node, second)
            return True
        return False

    until(refused, "offers are refused")
    shown = json.loads(synod("status", "--json", *here).out)["nodes"]
    assert "disk full" in shown[node - 1]["health"]
    assert journal.get(b"first") is not None
    journal.delete(b"first")
    assert journal.get(b"first") is None
    journal.compact(journal.seen)
    assert cluster.pid(node) is not None
    disk.leave(1 << 30)
    until(lambda: not refused(), "offers are taken again, and nobody had to do anything")
    cluster.disks[second].leave(1 << 30)
    until(lambda: all(cluster.health(each) == "ok" for each in cluster.nodes), "the alarms go")


def test_node_survives_enospc_without_data_loss_or_restart(
    cluster: FuseCluster, journal: SyncJournal
) -> None:
    node = follower(cluster)
    disk, pid = cluster.disks[node], cluster.pid(node)
    disk.fail("write", errno.ENOSPC)
    kept = journal.put(b"kept", b"1")
    until(lambda: "disk.no_space" in cluster.log(f"node-{node}").read_text(), "the node meets the full disk")
    disk.heal()
    cluster.wait_ready(DEADLINE_S)
    assert cluster.pid(node) == pid
    with connect([cluster.endpoint(node)]) as local:
        assert local.get(b"kept", consistency=at_least(kept)) is not None


def test_slow_disk_on_a_minority_does_not_slow_commits(cluster: FuseCluster, journal: SyncJournal) -> None:
    node = follower(cluster)
    cluster.disks[node].slow("sync", 2.0)
    try:
        before = cluster.disks[node].look()["counts"]["sync"]
        for number in range(50):
            journal.put(b"key/%d" % number, b"1")
        assert cluster.disks[node].look()["counts"]["sync"] - before < 40, (
            "no put waited for its own sync there"
        )
        until(lambda: journal.put(b"key", b"1") and "disk" in cluster.health(node), "the node says so")
    finally:
        cluster.disks[node].heal()
    until(lambda: cluster.health(node) == "ok", "the node is well again")


def test_node_recovers_fully_or_refuses_to_start_after_losing_random_unsynced_sectors(stormy) -> None:
    """After a power loss that keeps random unsynced sectors, the node either finds its data intact or reports
    that it cannot be opened; it never continues with partial data."""
    cluster = stormy().cluster  # not the shared cluster: the node may be lost permanently
    with cluster.journal() as journal:
        node = follower(cluster)
        for number in range(100):
            journal.put(b"key/%d" % number, b"%d" % number)
        cluster.lose_power(node, keep="some", seed=3)
        cluster.start_node(node)
        until(
            lambda: cluster.pid(node) is None or cluster.health(node) == "ok",
            "it is back, or has said why not",
        )
        if cluster.pid(node) is None:
            assert "cannot be opened" in ended(cluster, node)
        for number in range(100):
            record = journal.get(b"key/%d" % number)
            assert record is not None
            assert record.value == b"%d" % number
