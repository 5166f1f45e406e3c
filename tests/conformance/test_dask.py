"""The manual's example: dask-cloudprovider's ECSCluster, unmodified."""

import json
from pathlib import Path

import pytest

from tests.conformance.local import Shell

DOCS = Path(__file__).parents[2] / "docs"


@pytest.mark.client("dask-cloudprovider")
def test_it_adapts_from_no_workers_and_back(tmp_path):
    shell = Shell(tmp_path, "dask")
    with shell.cluster():
        said = shell.run("python", DOCS / "examples" / "dask_sum.py")
        tasks = json.loads(shell.synod("ps", "--all", "--json"))["tasks"]
    assert f"dask_sum.py\n{said}```" in (DOCS / "guides/integrations.md").read_text()
    assert f"sum: {sum(number * number for number in range(200))}\n" in said
    assert len(tasks) >= 3 and {task["last_status"] for task in tasks} == {"STOPPED"}
