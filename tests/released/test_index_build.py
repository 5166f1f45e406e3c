"""The index of live keys and the log's summaries are built for a directory of 1.0.0, despite kills."""

import os
import random
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import islice
from pathlib import Path

import grpc
import pytest
import trio

from journal.connection import LOCAL
from journal.limits import Limits
from journal.node.fold.summaries import Summaries
from journal.offers import Delete, Offer, Put
from journal.rpc.pb import etcd_pb2 as pb
from journal.snapshots.verify import verify
from journal.space import Space
from journal.space.spans import read_spans
from journal.storage.leveldb import LevelDBStorage
from journal.sync import SyncJournal, connect
from tests.released.conftest import Recording
from tests.released.opening import move
from tests.released.recorders.unindexed import CLUSTER, DELETED, KEYS, LONE_PUTS
from tests.support.small_disk import small_disk, use_up
from tests.support.waiting import until
from tests.synod.chaos.test_full_disk import PATIENT, Nodes
from tests.synod.cli.conftest import synod_alone

PAUSED = "the build is paused"
PAUSING_NODE = f"""
import os, runpy, sys
from journal.node.fold.summarizer import Summarizer
from journal.space import Space

owner, method = sys.argv.pop(1).split(".")
steps_left, step = int(sys.argv.pop(1)), getattr(globals()[owner], method)

def step_or_pause(*arguments):
    global steps_left
    steps_left -= 1
    if steps_left == -1:
        os.write(2, b"{PAUSED}\\n")
    return step(*arguments) if steps_left >= 0 else []

setattr(globals()[owner], method, step_or_pause)
runpy.run_module("synod", run_name="__main__")
"""
"""A node that takes only so many background steps, so that a kill lands within the build at any speed."""
RECORDING = Recording("30b723e8", "unindexed")


def place_directory(name: str, nodes: Nodes) -> None:
    """Make a recorded directory that of the node."""
    folder, endpoint = nodes.folder / "node-1", nodes.endpoints[1]
    shutil.copytree(RECORDING.unpack(nodes.folder / "release") / name, folder, dirs_exist_ok=True)
    move(synod_alone, folder, CLUSTER, endpoint)


@contextmanager
def running(nodes: Nodes, *program: str) -> Iterator[SyncJournal]:
    """Run the node with an empty log file, and kill it afterwards."""
    (nodes.folder / "log-1").unlink(missing_ok=True)
    nodes.program = list(program)
    nodes.start(1)
    try:
        with connect(list(nodes.endpoints.values()), config=PATIENT) as journal:
            yield journal
    finally:
        nodes.stop()
    assert nodes.processes[1].returncode == -signal.SIGKILL, nodes.log(1)


def commit(journal: SyncJournal, model: dict[bytes, bytes], puts: list[bytes], deletes: list[bytes]) -> int:
    mutations = [*(Put(key, key) for key in puts), *map(Delete, deletes)]
    offers = [Offer(tuple(mutations[first : first + 500])) for first in range(0, len(mutations), 500)]
    assert all(isinstance(journal.offer(offer), int) for offer in offers)
    model.update({key: key for key in puts})
    for key in deletes:
        del model[key]
    return journal.revision()


def scanned(journal: SyncJournal, at: int) -> dict[bytes, bytes | None]:
    return {key: record.value for key, record in journal.scan(b"k", b"l", at=at, consistency=LOCAL).items}


def unindexed_from(folder: Path) -> bytes | None:
    with closing(LevelDBStorage(folder, create=False)) as storage:
        last = read_spans(storage)[-1]
    return last.start if last.needs_reindex else None


@pytest.mark.long
@pytest.mark.parametrize("is_full", [False, pytest.param(True, marks=pytest.mark.system)])
def test_build_of_the_index_survives_kills(tmp_path: Path, is_full: bool) -> None:
    rng, folder, nodes = random.Random(71), tmp_path / "node-1", Nodes(tmp_path, 24, count=1)
    model = {key: key for key in sorted({*KEYS} - {*DELETED})}
    past = {RECORDING.said["put at"]: {key: key for key in KEYS}, RECORDING.said["deleted at"]: dict(model)}
    with ExitStack() as stack:
        if is_full:
            assert os.geteuid() == 0, "this test mounts a file system: run it as root"
            stack.enter_context(small_disk(folder, 128))
        place_directory("keys", nodes)
        if is_full:
            use_up(folder)
        reached = b""
        for steps in (1, 5, 2, 4):
            with running(nodes, "-c", PAUSING_NODE, "Space.index_step", str(steps)) as journal:
                until(lambda: PAUSED in nodes.log(1))
                puts = [] if is_full else rng.sample(sorted(set(KEYS) - set(model)), 20)
                revision = commit(journal, model, puts, rng.sample(sorted(model), 20))
                past[revision] = dict(model)
                assert {at: scanned(journal, at) for at in past} == past
            assert "index.building" in nodes.log(1) and "index.built" not in nodes.log(1)
            assert ("disk.full" in nodes.log(1)) == is_full
            before, reached = reached, unindexed_from(folder) or b""
            assert reached > before, "the build is unfinished, and continues where it was"
            assert not trio.run(verify, folder).findings
        with running(nodes, "-m", "synod") as journal:
            until(lambda: "index.built" in nodes.log(1))
            revision = commit(journal, model, [], [min(model)])
            past[revision] = model
            assert {at: scanned(journal, at) for at in past} == past
        assert unindexed_from(folder) is None and not trio.run(verify, folder).findings


def summarized_up_to(folder: Path) -> int:
    """Return the revision up to which usable summaries cover the log without a gap."""
    with closing(LevelDBStorage(folder, create=False)) as storage:
        summaries, last = Summaries(Space.load(storage, log_reach_bytes=Limits().log_reach_bytes)), 0
        while (summary := summaries.reaching(last + 1)) is not None and summary.first == last + 1:
            last = summary.last
    return last


@pytest.mark.long
def test_build_of_the_summaries_survives_kills(tmp_path: Path) -> None:
    folder, nodes = tmp_path / "node-1", Nodes(tmp_path, 24, count=1)
    own: dict[int, bytes] = {}
    latest: dict[bytes, tuple[int, int]] = {}
    origins: list[tuple[int, int]] = []  # the create revision and the version of each of those puts
    for revision, put in enumerate(LONE_PUTS, RECORDING.said["first lone put at"]):
        if put.key.startswith(b"etcd/k1"):
            created, version = latest.get(put.key, (revision, 0))
            own[revision], latest[put.key] = put.value, (created, version + 1)
            origins.append(latest[put.key])

    def check(journal: SyncJournal) -> None:
        received: dict[int, bytes | None] = {}
        with journal.tail(0, [b"etcd/k1"]) as tail:
            for message in tail:
                received.update({commit.revision: commit.changes[0].value for commit in message.commits})
                if max(own) in received:
                    break
        assert received == own
        with grpc.insecure_channel(nodes.endpoints[1]) as channel:
            watch = channel.stream_stream(
                "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
            )
            create = pb.WatchCreateRequest(key=b"k1", range_end=b"k2", start_revision=1)
            responses = watch(iter([pb.WatchRequest(create_request=create)]), timeout=60)
            events = islice((event.kv for response in responses for event in response.events), len(own))
            assert [(kv.create_revision, kv.version) for kv in events] == origins

    place_directory("offers", nodes)
    reached = 0
    for steps in (20, 15, 30):
        with running(nodes, "-c", PAUSING_NODE, "Summarizer.step", str(steps)) as journal:
            until(lambda: PAUSED in nodes.log(1))
            journal.offer(Offer((Put(b"synced", b""),)))
            check(journal)
        assert "summaries.building" in nodes.log(1) and "summaries.built" not in nodes.log(1)
        before, reached = reached, summarized_up_to(folder)
        assert reached > before, "the build continues where it was"
    with running(nodes, "-m", "synod") as journal:
        until(lambda: "summaries.built" in nodes.log(1))
        journal.offer(Offer((Put(b"synced", b""),)))
        check(journal)
    assert summarized_up_to(folder) == len(LONE_PUTS) and not trio.run(verify, folder).findings
