"""Simulator tests for ``make test``: a few seeds, determinism, and regression seeds."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from journal.intake import admission, rewrites
from journal.offer_parts import AT
from synod.testing.sim import determinism
from synod.testing.sim.agenda import Line, Violation
from tests.harness.sets import in_ci
from tests.sim.cli import main, replay_command
from tests.sim.options import KINDS, Options, draw, only_full_disks
from tests.sim.report import columns, failure
from tests.sim.run import Result, simulate

ROOT = Path(__file__).resolve().parents[2]
SEEDS = range(1, 13)

FOUND = {
    281: "a removal was acknowledged while the removed node was still needed",
    332: "finished snapshot transfers stayed open, and blocked a third node's transfer",
    557: "a node that knew none of the current members could not respond to them",
    470: "the write queue's limit was checked only after a whole burst of messages",
    767: "new clients were refused if an evicted client's last offer had been rejected",
    875: "the same bug as 767",
}
"""Seeds that once found a journal bug, each with a description. A seed reproduces its run only while the
random draws are unchanged, so each bug also has its own directed test."""


@pytest.mark.parametrize("seed", in_ci(1, SEEDS))
def test_invariants_hold_under_random_faults(seed: int) -> None:
    settings = ["storm_s=3"]  # keeps the run cheap
    result = simulate(draw(seed).with_settings(settings))
    assert result.ok, failure(result, replay=replay_command(result.options, settings))


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(1, FOUND))
def test_seed_that_once_found_a_bug_now_passes(seed: int) -> None:
    result = simulate(draw(seed))
    assert result.ok, failure(result, replay=replay_command(result.options, []))


@pytest.mark.slow
def test_offers_succeed_with_two_full_disks_of_five() -> None:
    settings = ["nodes=5", "storm_s=6", "clients=1", "scenarios=lock,transactions"]
    result = simulate(only_full_disks(draw(5)).with_settings(settings))
    assert result.ok, result.violations[0]
    assert result.counts["rests"]


@pytest.mark.slow
def test_invariants_hold_while_the_leader_rewrites_offers(monkeypatch: pytest.MonkeyPatch) -> None:
    def rewritten(offer, *arguments):
        result = yield from rewrites.rewritten(offer, *arguments)
        if isinstance(result, tuple) and result != offer:
            rewritten_parts.add("condition" if result[AT] != offer[AT] else "delete")
        return result

    def folded(check, slot):
        note_slot(check, slot)
        if check.result is None and slot.revision > slot.before:
            rewritten_parts.add("long check")

    rewritten_parts: set[str] = set()
    note_slot = rewrites.RangeCheck.folded
    monkeypatch.setattr(rewrites.RangeCheck, "folded", folded)
    monkeypatch.setattr(admission, "rewritten", rewritten)
    settings = ["weights=4,0,0,0,1,0,0,0,0,0,0", "recent_bytes=0", "nodes=3", "crash_s=1", "storm_s=3"]
    settings += ["pause_s=0.02", "clients=4", "workers=3"]
    for seed in range(1, 200, 7):  # for these, one tombstone is enough (``run._format``)
        result = simulate(draw(seed).with_settings(settings))
        assert result.ok, failure(result, replay=replay_command(result.options, settings))
        if rewritten_parts == {"condition", "delete", "long check"}:
            return
    pytest.fail(
        f"expected rewritten conditions and deletes, and a slot during a check; got {rewritten_parts}"
    )


EVERYTHING = (
    *("members_s=0.5", "damage_s=0.8", "full_disk_s=1.5", "outage_s=1", "crash_s=1", "power_s=2", "nodes=3"),
    *("log_slots_retained=1", "retain_revisions=1", "storm_s=3", "lull=0.3"),
    "scenarios=lock,quiet,leases,one_shots,etcd,long_folds,queue",
)


@pytest.mark.slow
@pytest.mark.parametrize("hash_seeds", [("1", "2")])
def test_simulated_run_does_not_depend_on_pythonhashseed(hash_seeds: tuple[str, ...]) -> None:
    """Many kinds of faults are on, to cover iteration order in membership, snapshot and repair state."""
    digests = []
    for hash_seed in hash_seeds:
        command = [sys.executable, "-m", "tests.sim", "--seed", "4", "--digest"]
        for setting in EVERYTHING:
            command += ["--set", setting]
        done = subprocess.run(
            command,
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            timeout=200,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        digests.append(done.stdout.split()[1])
    assert len(digests[0]) == 64
    assert digests[0] == digests[1]


@pytest.mark.long
def test_run_is_independent_of_memory_addresses() -> None:
    """A client is killed in this run, and trio by default cancels its tasks in memory address order."""
    options = draw(145).with_settings(["pause_node_s=1", "down_s=0.1"])
    digests, kept = set(), []
    for number in range(5):
        digests.add(simulate(options, digest=True).digest)
        kept.append([object() for _ in range(1000 + 377 * number)])
    assert len(digests) == 1


def test_tasks_are_cancelled_in_start_order() -> None:
    cancelled = []

    async def wait(number: int) -> None:
        def abort(_raise_cancel: object) -> trio.lowlevel.Abort:
            cancelled.append(number)
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

    async def start_and_cancel() -> None:
        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(wait, number)
            await trio.sleep(1)
            nursery.cancel_scope.cancel()

    determinism.run(1, start_and_cancel)
    assert cancelled == list(range(100))


def test_different_seeds_give_different_runs() -> None:
    one, other = (simulate(Options(seed=seed, storm_s=0.1, nodes=1), digest=True) for seed in (1, 2))
    assert one.digest != other.digest


# -- reports and the command line -----------------------------------------------------------------


def test_failure_report_has_options_violation_and_replay_command() -> None:
    options = Options(seed=7, nodes=3, loss=0.25)
    result = Result(options, [Violation(1.5, "a slot has one value", "slot 3")])
    result.lines = [
        Line(0.5, 2, "leader.elected ballot=1.2"),
        Line(1.0, 0, "partition"),
        Line(2.0, 1, "later"),
    ]
    text = failure(result, replay=replay_command(options, ["loss=0.25"]))
    assert "seed=7 nodes=3 loss=0.25" in text
    assert "a slot has one value: slot 3" in text
    assert 'make sim SEED=7 ARGS="--trace --set loss=0.25"' in text
    assert "later" not in text, "what came after the violation is left out"


def test_report_has_a_log_column_for_each_node_including_nodes_that_join_later() -> None:
    lines = [Line(0.5, 2, "elected"), Line(0.75, 0, "partition"), Line(1.0, 4, "joined")]
    head, *rows = columns(lines, 3).splitlines()
    names = [name.strip() for name in head.split("|")]
    assert names == ["time", "world", "node 1", "node 2", "node 3", "node 4"]
    assert [cell.strip() for cell in rows[0].split("|")][3] == "elected"
    assert rows[1].split("|")[1].strip() == "partition"
    assert rows[2].split("|")[5].strip() == "joined"


def test_run_options_depend_only_on_the_seed_and_can_be_overridden() -> None:
    assert draw(5) == draw(5)
    assert len({draw(seed).nodes for seed in range(50)}) == 3
    assert all(len(draw(seed).weights) == len(KINDS) for seed in range(20))
    changed = draw(5).with_settings(["loss=0.5", "nodes=7", "power_at_the_end=yes"])
    assert (changed.loss, changed.nodes, changed.power_at_the_end) == (0.5, 7, True)
    with pytest.raises(ValueError, match="must be name=value"):
        draw(5).with_settings(["los=1"])


def test_random_options_allow_disk_damage_on_at_most_a_minority_of_nodes() -> None:
    for seed in range(200):
        options = draw(seed)
        voters = 3 if options.members_s else options.nodes
        assert 2 * options.spoiled_max < voters


def test_simulator_command_prints_the_number_of_runs_and_failures(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--runs", "2", "--jobs", "1", "--set", "storm_s=0.1", "--set", "nodes=1"]) == 0
    assert "2 runs, 0 failed" in capsys.readouterr().out
