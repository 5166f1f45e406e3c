"""Tests of how a chaos run handles deadlines, overloaded machines and paused clients."""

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
from synod.chaos import faults
from synod.chaos import harness as harness_module
from synod.chaos.harness import Harness, NoProgress
from synod.chaos.judge import RunResult
from synod.chaos.schedule import rounds
from synod.local import LocalCluster
from tests.support.waiting import until


@pytest.fixture
def harness(tmp_path):
    cluster = LocalCluster.create(tmp_path / "cluster", nodes=1)
    with closing(Harness(tmp_path, cluster, say=lambda _text: None)) as harness:
        yield harness


@pytest.fixture
def process():
    with subprocess.Popen([sys.executable, "-S", "-c", "input()"], stdin=subprocess.PIPE) as process:
        yield process
        process.kill()


def load(monkeypatch, per_core):
    monkeypatch.setattr(os, "getloadavg", lambda: (per_core * len(os.sched_getaffinity(0)), 0, 0))


def word(harness, *of_history):
    return RunResult("", [*harness.problems, *of_history]).word(harness.excused)


@pytest.mark.parametrize(("failures", "result"), [(3, "PASSED"), (10**6, "FAILED")])
async def test_harness_retries_promoting_a_learner_after_the_faults_and_fails_at_the_deadline(
    autojump_clock, harness, monkeypatch, failures, result
):
    async def grow():
        nonlocal failures
        if (failures := failures - 1) >= 0:
            return "node 7 does not vote yet: no leader answered within 10 s"
        harness.joining = None
        return "node 7 votes"

    load(monkeypatch, 1)
    harness.joining, harness.grow = 7, grow
    await harness.promote_last()
    assert word(harness) == result


async def test_node_added_during_a_run_is_recorded_as_created_so_that_it_rejoins_after_a_wipe(
    harness, monkeypatch
):
    for call in ("ensure", "promote"):
        monkeypatch.setattr(harness_module, call, AsyncMock())
    harness.cluster.__class__, harness.network, harness.start = (
        harness_module.ChaosCluster,
        Mock(),
        AsyncMock(),
    )
    harness.journal = nullcontext
    assert await harness.grow() == "node 2 votes"
    assert harness.cluster.plans()[-1].created


def test_run_on_an_overloaded_machine_is_inconclusive_only_if_all_failures_are_missed_deadlines(
    harness, monkeypatch
):
    load(monkeypatch, 15)
    harness.failed(ExceptionGroup("", [NoProgress("0 offers")]))
    assert word(harness) == "INCONCLUSIVE"
    assert word(harness, "an acknowledged offer is lost") == "FAILED"
    harness.failed(ExceptionGroup("", [NoProgress("0 offers"), harness_module.ClientFailed("it exited")]))
    assert word(harness) == "FAILED"


async def test_compaction_keeps_revisions_that_a_paused_client_has_not_read(harness, process, monkeypatch):
    @asynccontextmanager
    async def journal():
        async def compact(_revision):
            raise Unavailable("not needed")

        yield SimpleNamespace(compact=compact)

    async def compacted_at(second):
        clock.monotonic = lambda: second
        await harness.compact()
        return harness.compacted

    monkeypatch.setattr(harness_module, "time", clock := SimpleNamespace(monotonic=lambda: 20))
    harness.journal, harness._revisions = journal, [(second, 1_000 * second + 100) for second in range(60)]
    with harness.client_paused(SimpleNamespace(process=process)):
        until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_STOPPED)
        assert await compacted_at(27) == 11_000
    until(lambda: psutil.Process(process.pid).status() != psutil.STATUS_STOPPED)
    assert await compacted_at(30) == 11_000
    assert await compacted_at(40) == 31_000


@pytest.mark.parametrize("kind", ["hung-disk", "thin-links"])
@pytest.mark.parametrize(("offers_max", "result"), [(128, "FAILED"), (10**6, "PASSED")])
async def test_run_fails_if_commits_stall_during_a_fault_with_a_healthy_majority(
    autojump_clock, harness, monkeypatch, kind, offers_max, result
):
    load(monkeypatch, 1)
    harness.cluster, harness.network, harness.fuse = Mock(nodes=[1, 2, 3]), MagicMock(), {1: Mock()}
    harness.write_bulk, began = AsyncMock(), trio.current_time()
    harness.accepted = lambda: min(offers_max, int(10 * (trio.current_time() - began)))
    await faults.INJECTORS[kind](harness, next(rounds(1, 3, [kind])).faults[0], [1])
    assert word(harness) == result
