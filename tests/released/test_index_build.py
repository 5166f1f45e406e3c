"""The index of live keys is built for a release's directory, although the node is killed again and again."""

from __future__ import annotations

import os
import random
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
import trio

from journal.connection import LOCAL
from journal.offers import Delete, Offer, Put
from journal.snapshots.verify import verify
from journal.space.spans import read_spans
from journal.storage.leveldb import LevelDBStorage
from journal.sync import SyncJournal, connect
from tests.released.conftest import Released
from tests.support.small_disk import small_disk, use_up
from tests.support.waiting import until
from tests.synod.chaos.test_full_disk import PATIENT, Nodes

KEYS = 20_000
PAUSED = "the build is paused"
PAUSING_NODE = f"""
import os, runpy, sys
from journal.space import Space

steps_left, index_step = int(sys.argv.pop(1)), Space.index_step

def step_or_pause(space):
    global steps_left
    steps_left -= 1
    if steps_left == -1:
        os.write(2, b"{PAUSED}\\n")
    return index_step(space) if steps_left >= 0 else []

Space.index_step = step_or_pause
runpy.run_module("synod", run_name="__main__")
"""
"""A node that takes only so many background steps, so that a kill lands within the build at any speed."""
RELEASED_NODE = (
    "import runpy, sys; sys.path[0] = sys.argv.pop(1); runpy.run_module('synod', run_name='__main__')"
)


@contextmanager
def running(nodes: Nodes, *program: str, create: bool = False) -> Iterator[SyncJournal]:
    """Run the node with an empty log file, and kill it afterwards."""
    (nodes.folder / "log-1").unlink(missing_ok=True)
    nodes.program = list(program)
    nodes.start(1, create=create)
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
def test_build_of_the_index_survives_kills(fourth: Released, tmp_path: Path, is_full: bool) -> None:
    rng, folder, nodes = random.Random(71), tmp_path / "node-1", Nodes(tmp_path, 24, count=1)
    keys = [b"k%05d" % number for number in range(KEYS)]
    model: dict[bytes, bytes] = {}
    past: dict[int, dict[bytes, bytes]] = {}
    with ExitStack() as stack:
        if is_full:
            assert os.geteuid() == 0, "this test mounts a file system: run it as root"
            stack.enter_context(small_disk(folder, 128))
        with running(nodes, "-c", RELEASED_NODE, str(fourth.source()), create=True) as journal:
            for puts, deletes in ((keys, []), ([], rng.sample(keys, KEYS * 9 // 10))):
                revision = commit(journal, model, puts, deletes)
                past[revision] = dict(model)
        if is_full:
            use_up(folder)
        reached = b""
        for steps in (1, 5, 2, 4):
            with running(nodes, "-c", PAUSING_NODE, str(steps)) as journal:
                until(lambda: PAUSED in nodes.log(1))
                puts = [] if is_full else rng.sample(sorted(set(keys) - set(model)), 20)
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
