"""Locks, queues and counters under node kills and client partitions, on virtual time, checked by commits."""

import random
from pathlib import Path

import pytest
import trio

from journal.client import connect
from journal.connection_local import LocalConnector
from journal.offers import Mutation, Offer
from journal.recipes import Held
from synod.history import Recorder
from synod.history.client import RecordingClient, commit_json
from synod.history.format import Change, Commit
from synod.history.invariants import Invariants
from synod.history.workloads import Recipes
from tests.journal.client.wire import Wire
from tests.journal.node.cluster import Cluster, running

CLIENTS = 4
ROUNDS = 3


async def work(cluster: Cluster, wire: Wire, recorder: Recorder, number: int) -> None:
    """Run one client of the ``recipes`` workload; some of its offers time out early."""
    rng = random.Random(number)
    async with connect(cluster.endpoints, connector=LocalConnector(wire, "test"), rng=rng) as journal:
        client = RecordingClient(journal, recorder, f"w{number}", lambda: rng.choice([0.002, 5.0, 5.0]))
        kind = Recipes(client, rng, f"w{number}")
        while True:
            await kind.step()
            await trio.sleep(rng.uniform(0, 0.3))


async def harm(cluster: Cluster, wires: list[Wire], rng: random.Random) -> None:
    """Repeatedly kill the leader, and partition clients for up to longer than their lease TTLs."""
    for _ in range(ROUNDS):
        wire = rng.choice(wires)
        wire.is_cut = True
        await trio.sleep(rng.uniform(0, 8))
        leader = int((await cluster.leader()).config.node)
        await cluster.kill(leader)
        wire.is_cut = False
        await trio.sleep(rng.uniform(0, 4))
        await cluster.start(leader)
        await trio.sleep(rng.uniform(0, 4))


async def judged(folder: Path, seed: int) -> Invariants:
    rng, recorder = random.Random(seed), Recorder(folder / "history.jsonl")
    commits: list[Commit] = []
    async with running(3) as cluster:
        wires = [Wire(cluster) for _ in range(CLIENTS)]
        async with trio.open_nursery() as nursery:
            for number, wire in enumerate(wires):
                nursery.start_soon(work, cluster, wire, recorder, seed * 100 + number)
            await harm(cluster, wires, rng)
            nursery.cancel_scope.cancel()
        async with connect(cluster.endpoints, connector=LocalConnector(Wire(cluster), "test")) as journal:
            last = await journal.revision()
            async with journal.tail(0) as tail:
                async for message in tail:
                    for revision, client, sequence, label, changes, _slot in map(
                        commit_json, message.commits
                    ):
                        changed = tuple(Change(*change) for change in changes)
                        commits.append(Commit(revision, client, sequence, label, changed))
                    if message.last >= last:
                        break
    recorder.close()
    return Invariants().fold(commits)


@pytest.mark.slow
async def test_lock_queue_and_counter_invariants_hold_under_faults(autojump_clock, tmp_path: Path) -> None:
    invariants = await judged(tmp_path, 1)
    assert invariants.violations == []
    assert invariants.judged > 100


@pytest.mark.slow
async def test_checker_detects_stale_lock_holders_when_fencing_is_disabled(
    autojump_clock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unfenced(_held: Held, *mutations: Mutation, label: str = "") -> Offer:
        return Offer(mutations, label=label)

    monkeypatch.setattr(Held, "fenced", unfenced)
    for name in ("_enqueue", "_work", "_count"):
        monkeypatch.setattr(Recipes, name, Recipes._guarded)
    invariants = await judged(tmp_path, 0)
    assert any("of the lock wrote after holder" in violation for violation in invariants.violations)
