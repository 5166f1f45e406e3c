"""The simulator repeats a run exactly, and its checkers catch what is planted."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim_cluster.planted import BUGS

ROOT = Path(__file__).parents[2]


def simulated(options):
    command = [sys.executable, "-m", "tests.sim_cluster", "--jobs=1", *options.split()]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert " runs, " in done.stdout, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    "options",
    [
        "--seed 2 --work canary bad_release --faults hung_engine outage",
        "--seed 1 --work restore array --faults power_cut dead_disk",
        "--seed 1 --work gang schedule --faults wrong_clock late_offers",
    ],
)
def test_a_cluster_keeps_its_promises_through_faults(options):
    story = simulated(options)
    assert " 0 failed" in story and "FAULT" in story, story


@pytest.mark.long
def test_a_seed_repeats_its_run():
    first, second = (
        simulated("--seed 1 --work array --faults dead_disk --trace").splitlines()[:-1] for _ in range(2)
    )
    assert first == second


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_caught(name):
    _, rule, options = BUGS[name]
    caught = re.search(rf"^seed (\d+): {rule}:", simulated(f"{options} --plant {name}"), re.MULTILINE)
    assert caught
    assert " 0 failed" in simulated(f"{options} --seed {caught[1]}")
