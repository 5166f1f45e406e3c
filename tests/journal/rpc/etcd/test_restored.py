"""What etcd's clients see after restores that keep the cluster's id."""

import subprocess
import sys
from contextlib import closing
from functools import partial

import grpc
import pytest
import trio

from journal.model.witness import marked_at
from journal.offers import Offer, Put
from journal.rpc.pb import etcd_pb2 as pb
from journal.snapshots.restore import next_mark, restore
from journal.space import Space
from journal.storage.leveldb import LevelDBStorage
from synod.local.state import free_ports
from tests.journal.space.world import World
from tests.support.journal.etcd import Client
from tests.support.journal.snapshots import save
from tests.support.waiting import until


def restored(storage, folder, now, endpoint="127.0.0.1:1"):
    file = folder.with_suffix(".backup")
    mark = next_mark(save(storage, file), "", now)
    trio.run(partial(restore, file, {1: folder}, cluster="old", endpoints={1: endpoint}, mark=mark))
    return folder


def backed_up():
    world = World()
    world.offer(Offer((Put(b"etcd/a", b"v"),)))
    world.flush()
    return world.storage


@pytest.mark.slow
def test_each_restore_has_its_own_cluster_id_and_revisions_of_14_digits(tmp_path):
    headers = []
    for now in (1_900_000_000, 2_600_000_000):
        endpoint = f"127.0.0.1:{free_ports(1)[0]}"
        folder = restored(backed_up(), tmp_path / str(now), now, endpoint)
        words = (
            "-m",
            "synod",
            "node",
            "--node",
            "1",
            "--cluster",
            "old",
            "--dir",
            folder,
            "--listen",
            endpoint,
        )
        with subprocess.Popen([sys.executable, *words]) as process, Client(endpoint) as etcd:
            try:
                headers.append(
                    until(partial(etcd, pb.RangeRequest(key=b"a")), ignoring=(grpc.RpcError,)).header
                )
            finally:
                process.kill()
    assert headers[0].cluster_id != headers[1].cluster_id
    assert headers[0].revision < headers[1].revision < 10**14


def test_a_mark_stays_later_than_that_of_a_backup_whose_restore_had_a_clock_far_ahead(tmp_path):
    with closing(LevelDBStorage(restored(backed_up(), tmp_path / "first", 3_000_000_000))) as storage:
        header = save(storage, tmp_path / "backup")
    assert marked_at(next_mark(header, "", 1_900_000_000)) > 3_000_000_000


def test_revisions_rise_when_a_history_that_version_1_0_restored_is_restored_again(tmp_path, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr("journal.snapshots.first_revision.EPOCH_S", 0)
        first = restored(backed_up(), tmp_path / "first", 1_900_000_000)
    with closing(LevelDBStorage(first)) as storage:
        second = restored(storage, tmp_path / "second", 1_900_000_060)
    with closing(LevelDBStorage(second)) as storage:
        assert Space.load(storage).revision == 190_000_006_000_000
