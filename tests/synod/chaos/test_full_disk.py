"""Full and corrupted disks under real nodes, with real LevelDB on small dedicated file systems."""

import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

from journal.client import ClientConfig, OfferUnknown
from journal.connection import LOCAL
from journal.errors import SpaceFull
from journal.model.retention import KEY, Retention
from journal.offers import Delete, DeleteRange, Offer, Put
from journal.once import Once
from journal.repair.scrub import Scrub
from journal.snapshots.verify import verify
from journal.status import NodeStatus
from journal.storage.leveldb import LevelDBStorage
from journal.storage.records import ACCEPTED, CURRENT, family_end
from journal.sync import SyncJournal, connect
from tests.harness.sets import in_ci
from tests.support.small_disk import VALUE, churn, free_mib, is_filled, is_taken, small_disk, use_up
from tests.support.waiting import until

pytestmark = pytest.mark.system


ROOT = Path(__file__).parents[3]
DEADLINE_S = 60.0
PATIENT = ClientConfig(timeout_s=DEADLINE_S)


class Nodes:
    """A cluster of node processes."""

    def __init__(self, folder: Path, reserve_mib: int, *options: str, count: int = 3) -> None:
        self.folder = folder
        self.options = options
        self.program = ["-m", "synod"]
        self.reserve_mib = reserve_mib
        with ExitStack() as probes:  # keep all sockets open at once, so that the ports differ
            sockets = [probes.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
            self.endpoints = {n: f"127.0.0.1:{s.getsockname()[1]}" for n, s in enumerate(sockets, 1)}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, node: int, *, create: bool = False) -> None:
        members = ",".join(f"{n}={endpoint}" for n, endpoint in self.endpoints.items())
        command = [sys.executable, *self.program, "node", "--node", str(node)]
        command += ["--dir", str(self.folder / f"node-{node}"), "--listen", self.endpoints[node]]
        command += ["--cluster", "c", "--members", members, "--disk-reserve-mib", str(self.reserve_mib)]
        with (self.folder / f"log-{node}").open("ab") as log:
            self.processes[node] = subprocess.Popen(
                [*command, *self.options, *["--create"] * create], cwd=ROOT, stdout=log, stderr=log
            )

    def log(self, node: int) -> str:
        return (self.folder / f"log-{node}").read_text()

    def terminate(self, node: int) -> None:
        self.processes[node].terminate()
        assert self.processes[node].wait(DEADLINE_S) == 0

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()


@pytest.fixture
def tmp(tmp_path: Path) -> Path:
    assert os.geteuid() == 0, "these tests mount file systems: run them as root"
    return tmp_path


@contextmanager
def started(folder: Path, *options: str, reserve_mib: int, count: int = 3) -> Iterator[Nodes]:
    nodes = Nodes(folder, reserve_mib, *options, count=count)
    try:
        for node in nodes.endpoints:
            nodes.start(node, create=True)
        yield nodes
    finally:
        nodes.stop()


def health(journal: SyncJournal, endpoint: str) -> str:
    status = journal.statuses().get(endpoint)
    return getattr(status, "health", str(status))


def fill(journal: SyncJournal, stop: Callable[[], bool], values: int = 400) -> int:
    for number in range(values):
        if stop():
            return number
        journal.put(b"bulk/%d" % number, VALUE)
    raise AssertionError("the disk did not fill up")


def test_leader_with_a_full_disk_is_replaced_and_later_catches_up(tmp: Path) -> None:
    with (
        small_disk(tmp / "node-2", 72) as grow,
        started(tmp, "--election-timeout-ms", "3000", reserve_mib=44) as nodes,
        connect(list(nodes.endpoints.values()), config=PATIENT) as journal,
    ):
        journal.put(b"first", b"1")
        journal.put(KEY, Retention(hours=72, disk_percent=100).pack())
        journal.transfer_leadership(2)
        fill(journal, lambda: "disk.resting" in nodes.log(2))
        assert "leader.disk_full" in nodes.log(2)
        journal.put(b"after", b"1")
        alarm = "node 2 full: the others go on"
        until(lambda: any(alarm in health(journal, nodes.endpoints[n]) for n in (1, 3)))
        until(lambda: Once([nodes.endpoints[2]]).get_many([b"after"], consistency=LOCAL).records[0])
        assert not any(getattr(status, "compacted", 0) for status in journal.statuses().values())
        with connect([nodes.endpoints[2]], config=PATIENT) as through_it:
            assert through_it.get(b"first", consistency=LOCAL) is not None
            with through_it.tail(0, [b"after"]) as tail:
                while tail.revision < journal.seen:
                    assert tail.next(DEADLINE_S) is not None
            assert through_it.get(b"after") is not None
        grow(400)
        until(lambda: len(chains(journal)) == 1, "node 2 has caught up")
        assert "disk.no_space" not in nodes.log(2)


@pytest.mark.long
def test_node_full_of_compacted_history_reclaims_its_space(tmp: Path) -> None:
    with (
        small_disk(tmp / "node-2", 96),
        started(tmp, reserve_mib=24) as nodes,
        connect(list(nodes.endpoints.values()), config=PATIENT) as journal,
    ):
        while "disk.resting" not in nodes.log(2):
            churn(journal, 8)
        churn(journal, 64)  # more than it can store, even if a LevelDB compaction frees some space
        journal.compact(journal.revision())
        until(lambda: free_mib(tmp / "node-2") > 36, "the space is back")
        until(lambda: len(chains(journal)) == 1, "node 2 has caught up")
        assert "snapshot.installed" in nodes.log(2)


def test_offers_are_refused_while_a_node_needed_for_quorum_has_a_full_disk(tmp: Path) -> None:
    with ExitStack() as stack:
        grow = stack.enter_context(small_disk(tmp / "node-2", 72))
        nodes = stack.enter_context(started(tmp, reserve_mib=44, count=2))
        with connect(list(nodes.endpoints.values()), config=PATIENT) as journal:
            journal.put(b"first", b"1", label="first")
            with pytest.raises(SpaceFull) as refused:
                fill(journal, lambda: False)
            assert refused.value.node == 2
            assert "full" in health(journal, nodes.endpoints[2])
            # Reads and deletes still work, even in a batch with an offer that is refused.
            assert journal.get(b"first") is not None
            journal.delete(b"first")
            assert journal.get(b"first") is None
            with pytest.raises(SpaceFull):
                journal.offer(Offer(mutations=(Put(b"small", b""),)))
            journal.compact(journal.seen)
            # Once there is space again, the node recovers without operator action.
            grow(400)
            until(
                lambda: (
                    "disk of" not in health(journal, nodes.endpoints[2])
                    and "disk full" not in health(journal, nodes.endpoints[2])
                ),
                "the alarm goes",
            )
            until(lambda: is_taken(journal, b"again"), "offers are taken again")
            assert all(process.poll() is None for process in nodes.processes.values())


@pytest.mark.long
def test_compaction_reclaims_space_when_all_disks_are_full(tmp: Path) -> None:
    with ExitStack() as stack:
        for node in (1, 2, 3):
            stack.enter_context(small_disk(tmp / f"node-{node}", 96))
        nodes = stack.enter_context(started(tmp, reserve_mib=24))
        journal = stack.enter_context(connect(list(nodes.endpoints.values()), config=PATIENT))
        with pytest.raises(SpaceFull):
            churn(journal, 400)
        until(lambda: "`synod retention set`" in health(journal, nodes.endpoints[1]), "the alarm")
        assert journal.get(b"job/0", at=1) is not None, "nobody has given up any history"
        journal.compact(journal.revision())
        until(lambda: is_taken(journal, b"again"), "offers are taken again")
        until(lambda: min(free_mib(tmp / f"node-{node}") for node in (1, 2, 3)) > 60, "the space is back")
        assert all("disk.no_space" not in nodes.log(node) for node in (1, 2, 3))


@pytest.mark.long
def test_automatic_compaction_keeps_the_smallest_disk_of_the_cluster_from_filling(tmp: Path) -> None:
    """The leader's disk is large, so only the follower's disk can trigger compaction."""
    with small_disk(tmp / "node-2", 96), started(tmp, "--bound-history", reserve_mib=24) as nodes:
        with connect(list(nodes.endpoints.values()), config=PATIENT) as journal:
            journal.transfer_leadership(1)
            churn(journal, 240)  # log and history together exceed the disk
            status = journal.statuses()[nodes.endpoints[1]]
            assert isinstance(status, NodeStatus) and 0 < status.compacted < status.revision
            until(lambda: free_mib(tmp / "node-2") > 55, "history and garbage take their shares")
        assert "disk.no_space" not in nodes.log(2)


@pytest.mark.parametrize("is_bounded", in_ci(1, [True, False]))
def test_data_that_fills_the_disk_can_be_deleted_in_one_offer(tmp: Path, is_bounded: bool) -> None:
    """Deleting keeps the old values as MVCC history, although the disk has no space for a second copy."""
    disk = tmp / "node-1"
    with small_disk(disk, 256), started(tmp, reserve_mib=8, count=1) as nodes:
        with connect(list(nodes.endpoints.values()), config=PATIENT) as journal:
            for number in range(200):  # 50 MiB
                journal.put(b"bulk/%d" % number, VALUE)
            journal.compact(journal.revision())
            until(lambda: free_mib(disk) > 157, "only the data is left")
            until(lambda: is_filled(journal, disk, 30), "the disk is full")
            if is_bounded:
                journal.put(KEY, Retention(hours=72, disk_percent=10).pack())
            journal.offer(Offer((DeleteRange(b"bulk/", b"bulk0"),)))
            assert not journal.scan(b"bulk/", b"bulk0").items
            if not is_bounded:
                journal.compact(journal.revision())
            # The filler file's size depends on whether the node had freed its reserve file for a compaction.
            others_mib = (disk / "rubbish").stat().st_size >> 20
            until(lambda: free_mib(disk) + others_mib > 157 + 40, "the space is back")
            until(lambda: is_taken(journal, b"again"), "offers are taken again")
        nodes.terminate(1)
        assert "disk.no_space" not in nodes.log(1)
        assert trio.run(verify, tmp / "node-1").findings == []


@pytest.mark.parametrize("is_down", in_ci(1, [True, False]))
def test_node_recovers_when_another_program_fills_its_disk_completely(tmp: Path, is_down: bool) -> None:
    """The node's own log output goes to the full disk too."""
    disk = tmp / "disk"
    with small_disk(disk, 256), started(disk, reserve_mib=8, count=1) as nodes:
        with connect(list(nodes.endpoints.values()), config=PATIENT) as journal:
            journal.put(b"kept", b"1")
            churn(journal, 160)
            journal.put(b"deleted", VALUE)
            until(lambda: (disk / "node-1" / "BALLAST").stat().st_size >= 30 << 20, "the ballast has grown")
            if is_down:
                nodes.stop()
            with (disk / "log-1").open("ab") as log:
                log.write(b"." * (-log.tell() % 4096))  # to the end of its last block
            use_up(disk)
            if is_down:
                nodes.start(1)
            journal.offer(Offer((Delete(b"deleted"),)))
            until(lambda: "data are refused" in health(journal, nodes.endpoints[1]), "the alarm")
            assert journal.get(b"kept") is not None
            journal.compact(journal.revision())
            # A write that finds no space reopens the storage, and the retry of an offer may then be refused.
            until(lambda: is_taken(journal, b"again"), "offers are taken again", ignoring=(OfferUnknown,))
        assert nodes.processes[1].poll() is None


def test_node_started_on_a_full_disk_waits_for_space_while_the_others_commit(tmp: Path) -> None:
    with (
        small_disk(tmp / "node-2", 16),
        started(tmp, reserve_mib=1) as nodes,
        connect(list(nodes.endpoints.values()), config=PATIENT) as journal,
    ):
        journal.put(b"first", b"1")
        until(lambda: len(chains(journal)) == 1, "all have folded it")
        nodes.terminate(2)
        (tmp / "node-2" / "BALLAST").unlink()
        use_up(tmp / "node-2")
        nodes.start(2)
        until(lambda: "disk.no_space" in nodes.log(2), "the node says why it waits")
        until(lambda: is_taken(journal, b"after"), "the others go on")
        (tmp / "node-2" / "rubbish").unlink()
        until(lambda: len(chains(journal)) == 1, "node 2 is back")
        assert nodes.processes[2].poll() is None and "Traceback" not in nodes.log(2)


@pytest.mark.long
@pytest.mark.parametrize("data_mib", [20, 60])
def test_follower_installs_a_snapshot_on_a_small_disk_and_reclaims_the_old_data(
    tmp: Path, data_mib: int
) -> None:
    """The disk has space for two copies of the 60 MiB data set, but not for three."""
    with (
        small_disk(tmp / "node-2", 200),
        started(tmp, "--log-slots-retained", "1", reserve_mib=8) as nodes,
        connect(list(nodes.endpoints.values()), config=PATIENT) as journal,
    ):
        journal.transfer_leadership(1)
        for number in range(4 * data_mib):
            until(partial(is_taken, journal, b"bulk/%d" % number, VALUE), "there is room")
            if number % 20 == 19:
                journal.compact(journal.revision())
        until(lambda: len(chains(journal)) == 1, "all have folded it")
        nodes.terminate(2)
        for _ in range(40):
            until(partial(is_taken, journal, b"later"), "the others go on")
            journal.delete(b"later")
        journal.compact(journal.revision())
        for other in (1, 3):  # drop their send queues, from which node 2 could catch up without a snapshot
            nodes.terminate(other)
            nodes.start(other)
        journal.compact(journal.put(b"last", b""))
        nodes.start(2)
        until(lambda: len(chains(journal)) == 1, "node 2 has caught up")
        assert "snapshot.installed" in nodes.log(2)
        assert ("disk.no_space" in nodes.log(2)) == (data_mib == 60)
        until(
            lambda: free_mib(tmp / "node-2") > 160 - data_mib,
            "the old space and the staged one are reclaimed",
        )
        until(partial(is_taken, journal, b"again"), "offers are taken")


SHORT_MANIFEST = """
import journal.program.node as node, synod.cli
node.MANIFEST_LOOK_S, node.manifest_bytes_max = 0.05, lambda capacity: 1_000
synod.cli.main()
"""


def test_node_reopens_its_storage_to_shrink_the_leveldb_manifest(tmp: Path) -> None:
    nodes = Nodes(tmp, 4, count=1)
    nodes.program = ["-c", SHORT_MANIFEST]
    with ExitStack() as stack:
        stack.enter_context(small_disk(tmp / "node-1", 64))
        stack.callback(nodes.stop)
        nodes.start(1, create=True)
        journal = stack.enter_context(connect(list(nodes.endpoints.values()), config=PATIENT))
        journal.put(b"first", b"1")
        [first] = (tmp / "node-1").glob("MANIFEST-*")
        fill(journal, lambda: "storage.reopening" in nodes.log(1), values=60)
        until(lambda: not first.exists(), "the manifest is replaced")
        assert journal.get(b"first") is not None and nodes.processes[1].poll() is None


def test_corrupt_records_are_repaired_and_the_key_space_is_rebuilt(tmp: Path) -> None:
    with (
        started(tmp, reserve_mib=1) as nodes,
        connect(list(nodes.endpoints.values()), config=PATIENT) as journal,
    ):
        for number in range(50):
            journal.put(b"key/%d" % number, b"value %d" % number)
        until(lambda: len(chains(journal)) == 1, "all have folded it")
        nodes.terminate(3)
        spoil(tmp / "node-3")
        nodes.start(3)
        until(lambda: "space.rebuilt" in nodes.log(3), "the space is folded anew")
        journal.put(b"after", b"1")
        until(lambda: len(chains(journal)) == 1, "all nodes have the same chain")
        nodes.terminate(3)
        assert "Traceback" not in nodes.log(3)
        assert damages(tmp / "node-3") == []


def spoil(folder: Path) -> None:
    """Flip one bit in a log entry and one in a key's record."""
    storage = LevelDBStorage(folder, create=False)
    entries = [key for key, _value in storage.iterate(ACCEPTED, family_end(ACCEPTED))]
    keys = [key for key, _value in storage.iterate(CURRENT, family_end(CURRENT))]
    writes = []
    for key in (entries[-1], keys[len(keys) // 2]):
        stored = bytearray(storage.get(key) or b"")
        stored[-1] ^= 1
        writes.append((key, bytes(stored)))
    storage.write_now(writes, sync=True)
    storage.close()


def damages(folder: Path) -> list[str]:
    """Scrub all records in a data directory and return the errors."""
    storage = LevelDBStorage(folder, create=False)
    scrub, errors = Scrub(storage), []
    while not scrub.passes:
        errors += scrub.step(1_000)
    storage.close()
    return [str(error) for error in errors]


def chains(journal: SyncJournal) -> set[object]:
    return {
        (getattr(status, "applied", None), getattr(status, "chain", str(status)))
        for status in journal.statuses().values()
    }
