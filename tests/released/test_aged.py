"""The journal with a past that a release wrote (``recorders/aged.py``) opens whole, and goes on."""

from contextlib import closing

import pytest

from journal import sync
from journal.commits import Interest
from journal.limits import Limits
from journal.node.fold.tails import TailHub
from journal.offers import DeleteRange, Offer, prefix_range
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.pb.etcd_lock_pb2 import LockRequest
from journal.security.grants import Grant
from journal.security.identity import parse_identity
from journal.space import Space
from journal.storage.leveldb import LevelDBStorage
from journal.storage.log import LogStore
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.released.conftest import READY_S, recordings
from tests.released.opening import move
from tests.released.recorders.aged import LEASES
from tests.support.journal.etcd import Client
from tests.synod.cli.conftest import FAST, synod_process
from tests.synod.cli.conftest import synod as synod

pytestmark = pytest.mark.parametrize("recording", recordings("aged", "1.1.0.dev"))


@pytest.mark.slow
def test_its_records_leases_and_lock_go_on(recording, synod, tmp_path):
    cluster = LocalCluster.load(recording.unpack(tmp_path) / "cluster")
    said, endpoint = recording.said, f"127.0.0.1:{free_ports(1)[0]}"
    with synod_process(*move(synod, cluster.node_folder(1), cluster.cluster_id, endpoint), *FAST) as node:
        try:
            assert synod("status", "--wait", str(READY_S), "--endpoints", endpoint).code == 0
            for scan in (said["scan"], *said["past"].values()):
                today = synod("scan", "--json", "--at", str(scan["revision"]), "--endpoints", endpoint).json
                assert today["records"] == scan["records"]
            with sync.connect([endpoint]) as journal, Client(endpoint) as etcd:
                for lease, ttl_s in LEASES.items():
                    granted = etcd(pb.LeaseTimeToLiveRequest(ID=lease, keys=True))
                    assert granted.grantedTTL == ttl_s and b"leased/%d" % lease in granted.keys
                assert etcd(LockRequest(name=b"lock", lease=-7)).key == said["lock"].encode()
                journal.offer(Offer((DeleteRange(*prefix_range(b"queue/")),)))
                assert not journal.scan(*prefix_range(b"queue/")).items
        finally:
            node.kill()


def test_its_summary_gives_the_commits_and_old_versions_of_its_log(recording, tmp_path):
    (first, last), limits = recording.said["lone"], Limits()
    folder = recording.unpack(tmp_path) / "cluster/node-1"
    with closing(LevelDBStorage(folder, create=False)) as storage:
        space = Space.load(storage, log_reach_bytes=limits.log_reach_bytes)
        hub = TailHub(space, LogStore(storage, limits), limits)
        logged = hub.read(first - 1, 1 << 20).commits[: last + 1 - first]
        hub._index._read_log = None
        watch = hub.watch(Interest(prefixes=(b"lone/",)), lambda: None, first - 1)
        assert hub.take(watch, 1 << 20, until=last).commits == logged
        overwritten = dict(hub.summaries.reaching(first).heads_in(*prefix_range(b"lone/")))
        assert len(overwritten) == 46
        assert overwritten.items() <= space.versions.superseded_between(first, last, 1 << 20).items()


def test_its_directory_and_its_snapshot_are_whole(recording, synod, tmp_path):
    data = recording.unpack(tmp_path / "release")
    file = data / "snapshot.synod"
    restored = synod("snapshot", "restore", str(file), "--dir", str(tmp_path / "new"), "--json").json
    for path in (file, data / "cluster/node-1", *restored["folders"].values()):
        assert synod("verify", str(path)).code == 0, path


def test_its_application_has_the_same_keys_and_leases(recording):
    shop = parse_identity(recording.said["identity"])
    assert shop.grant == Grant((b"shop/", b"\xff&"), is_read_only=True)
    assert shop.leases.start == int(recording.said["first lease"])
