"""Tests of how a chaos run handles deadlines, overloaded machines and paused clients."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import asynccontextmanager, closing, nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import psutil
import pytest
import trio

from journal.errors import Unavailable
from synod.chaos import arena as arenas
from synod.chaos import faults
from synod.chaos.arena import Arena, NoProgress
from synod.chaos.judge import Verdict
from synod.chaos.schedule import rounds
from synod.local import LocalCluster
from tests.support.waiting import until


@pytest.fixture
def arena(tmp_path):
    cluster = LocalCluster.create(tmp_path / "cluster", nodes=1)
    with closing(Arena(tmp_path, cluster, say=lambda _text: None)) as arena:
        yield arena


@pytest.fixture
def process():
    with subprocess.Popen([sys.executable, "-S", "-c", "input()"], stdin=subprocess.PIPE) as process:
        yield process
        process.kill()


def load(monkeypatch, per_core):
    monkeypatch.setattr(os, "getloadavg", lambda: (per_core * len(os.sched_getaffinity(0)), 0, 0))


def word(arena, *of_history):
    return Verdict("", [*arena.problems, *of_history]).word(arena.excused)


@pytest.mark.parametrize(("failures", "result"), [(3, "PASSED"), (10**6, "FAILED")])
async def test_last_promotion_is_retried(autojump_clock, arena, monkeypatch, failures, result):
    async def grow():
        nonlocal failures
        if (failures := failures - 1) >= 0:
            return "node 7 does not vote yet: no leader answered within 10 s"
        arena.joining = None
        return "node 7 votes"

    load(monkeypatch, 1)
    arena.joining, arena.grow = 7, grow
    await arena.promote_last()
    assert word(arena) == result


async def test_added_node_is_marked_to_rejoin_if_it_loses_its_directory(arena, monkeypatch):
    for call in ("ensure", "promote"):
        monkeypatch.setattr(arenas, call, AsyncMock())
    arena.cluster.__class__, arena.network, arena.start = arenas.ChaosCluster, Mock(), AsyncMock()
    arena.journal = nullcontext
    assert await arena.grow() == "node 2 votes"
    assert arena.cluster.plans()[-1].created


def test_overloaded_machine_excuses_only_missed_deadlines(arena, monkeypatch):
    load(monkeypatch, 15)
    arena.failed(ExceptionGroup("", [NoProgress("0 offers")]))
    assert word(arena) == "INCONCLUSIVE"
    assert word(arena, "an acknowledged offer is lost") == "FAILED"
    arena.failed(ExceptionGroup("", [NoProgress("0 offers"), arenas.ClientFailed("it exited")]))
    assert word(arena) == "FAILED"


async def test_compaction_keeps_revisions_that_a_paused_client_has_not_read(arena, process, monkeypatch):
    @asynccontextmanager
    async def journal():
        async def compact(_revision):
            raise Unavailable("not needed")

        yield SimpleNamespace(compact=compact)

    async def compacted_at(second):
        clock.monotonic = lambda: second
        await arena.compact()
        return arena.compacted

    monkeypatch.setattr(arenas, "time", clock := SimpleNamespace(monotonic=lambda: 20))
    arena.journal, arena._revisions = journal, [(second, 1_000 * second + 100) for second in range(60)]
    with arena.client_paused(SimpleNamespace(process=process)):
        until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_STOPPED)
        assert await compacted_at(27) == 11_000
    until(lambda: psutil.Process(process.pid).status() != psutil.STATUS_STOPPED)
    assert await compacted_at(30) == 11_000
    assert await compacted_at(40) == 31_000


@pytest.mark.parametrize("kind", ["hung-disk", "thin-links"])
@pytest.mark.parametrize(("offers_max", "result"), [(128, "FAILED"), (10**6, "PASSED")])
async def test_run_fails_if_commits_stall_during_a_fault_with_a_healthy_majority(
    autojump_clock, arena, monkeypatch, kind, offers_max, result
):
    load(monkeypatch, 1)
    arena.cluster, arena.network, arena.fuse = Mock(nodes=[1, 2, 3]), MagicMock(), {1: Mock()}
    arena.write_bulk, began = AsyncMock(), trio.current_time()
    arena.accepted = lambda: min(offers_max, int(10 * (trio.current_time() - began)))
    await faults.INJECTORS[kind](arena, next(rounds(1, 3, [kind])).faults[0], [1])
    assert word(arena) == result
