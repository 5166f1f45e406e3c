"""The benchmark of short tasks: its rows on a real cluster, and its table."""

from pathlib import Path

import pytest
import trio

from scripts.bench.tasks import rows, sides
from scripts.bench.tasks.__main__ import table


@pytest.mark.slow
def test_synod_runs_every_kind_of_row(tmp_path: Path):
    async def measure(run):
        return {
            "one": await rows.one(run, tmp_path, 1),
            "memory": await rows.memory(run, tmp_path, 4),
            "chain": await rows.many(run, tmp_path, 3, is_chain=True),
            "many": await rows.many(run, tmp_path, 40),
        }

    assert sides.synod(tmp_path, 4, tmp_path, measure).keys() == {"one", "memory", "chain", "many"}
    assert (tmp_path / "lines").read_text() == "x\n" * 40
    for group in Path("/sys/fs/cgroup").glob(f"*/{tmp_path.name}"):
        group.rmdir()


def test_a_side_that_runs_a_task_twice_is_not_measured(tmp_path: Path):
    async def twice(_work):
        (tmp_path / "lines").write_text("x\n" * 4)

    with pytest.raises(RuntimeError, match="3 tasks wrote 4 lines"):
        trio.run(rows.many, twice, tmp_path, 3)


def test_the_ratio_is_of_medians_and_to_the_rows_peer():
    rounds = {"Synod": {"one": [0.02, 0.03, 0.9], "many": [3.0]}, "Nomad": {"one": [0.3]}}
    one, many = table(["one", "many"], rounds).splitlines()[2:]
    assert "| 30 ms | 300 ms | 0.10 " in one and one.endswith("Nomad |")
    assert many.endswith("| 3.00 s |  |  |")
