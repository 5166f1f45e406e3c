"""Nodes that join a history with a mark by hand."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

from journal.model.witness import mark_of
from journal.once import statuses
from journal.snapshots.restore import next_mark, restore
from journal.storage.identity import is_blank
from synod.local.state import free_ports
from tests.journal.node import cluster as in_memory
from tests.journal.snapshots.test_raised import old_world
from tests.support.journal.snapshots import save
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone


def restored(tmp_path: Path, endpoint: str) -> str:
    """Make the folder of node 1; return its mark."""
    file = tmp_path / "backup"
    mark = next_mark(save(old_world().storage, file), "", 4_000_000_000)
    trio.run(partial(restore, file, {1: tmp_path / "1"}, cluster="old", endpoints={1: endpoint}, mark=mark))
    return mark


def mark_at(endpoint: str) -> str | None:
    status = statuses([endpoint], "old", 5.0)[endpoint]
    return None if isinstance(status, str) else mark_of(status.history)


def node_words(tmp_path: Path, node: str, endpoint: str) -> list[str]:
    place = ["--dir", str(tmp_path / node), "--listen", endpoint]
    return ["-m", "synod", "node", "--node", node, "--cluster", "old", *place]


@contextmanager
def running(tmp_path: Path, node: str, endpoint: str, *more: str) -> Iterator[None]:
    with subprocess.Popen([sys.executable, *node_words(tmp_path, node, endpoint), *more]) as process:
        try:
            until(lambda: mark_at(endpoint) is not None)
            yield
        finally:
            process.kill()


async def test_a_node_can_take_a_mark_however_long_it_has_waited_for_its_peers(autojump_clock):
    async with in_memory.running(1) as cluster:
        await cluster.leader()
        await cluster.kill(1)
        await cluster.join(2)
        await trio.sleep(200)
        assert is_blank(cluster.storages[2]) and not is_blank(cluster.storages[1])


@pytest.mark.slow
def test_a_node_that_joins_or_rejoins_gets_the_mark(tmp_path: Path) -> None:
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    mark, others = restored(tmp_path, first), f"1={first}"
    with running(tmp_path, "2", second, "--join", "--members", others):
        assert mark_at(second) == ""  # too early: nobody answers
    with running(tmp_path, "1", first):
        with running(tmp_path, "2", second, "--join", "--members", others):
            added = synod_alone("member", "add", f"2={second}", "--endpoints", first)
            assert added.code == 0, added
            assert until(lambda: mark_at(second)) == mark_at(first) == mark
        shutil.rmtree(tmp_path / "2")
        with running(tmp_path, "2", second, "--rejoin", "learner", "--members", f"{others},2={second}"):
            assert until(lambda: mark_at(second)) == mark
