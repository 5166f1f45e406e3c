"""`make bench-fleet` at its smallest: every scene runs, and no fault stops a task."""

import subprocess
import sys

import pytest

from scripts.bench.fleet.__main__ import ROWS

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


def test_a_small_fleet_comes_through_every_scene():
    command = [sys.executable, "-m", "scripts.bench.fleet", "9", "--idle=1", "--grace=10"]
    rows = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    assert len(rows) == 2 + len(ROWS)  # a row without figures is left out
    assert [row.endswith("; 0 |") for row in rows if "tasks stopped" in row] == [True] * 4
