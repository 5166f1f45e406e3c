"""The manual's example: dask-cloudprovider's ECSCluster, unmodified."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conformance.clients import program

DOCS = Path(__file__).parents[2] / "docs"


@pytest.mark.client("dask-cloudprovider")
def test_it_adapts_from_no_workers_and_back(tmp_path):
    python = program("python", "dask")
    environment = os.environ | {
        "SYNOD_DIR": str(tmp_path),
        "PATH": f"{python.parent}:{os.environ['PATH']}",
        "AWS_ENDPOINT_URL": "http://127.0.0.1:8400",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "any",
        "AWS_SECRET_ACCESS_KEY": "any",
        "AWS_EC2_METADATA_DISABLED": "true",
    }

    def run(*command):
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, check=False, timeout=200
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    synod = (sys.executable, "-m", "synod")
    run(*synod, "up", "--nodes", "1", "--detach")
    try:
        said = run(python, DOCS / "examples" / "dask_sum.py")
        tasks = json.loads(run(*synod, "ps", "--all", "--json"))["tasks"]
    finally:
        run(*synod, "down")
    assert f"dask_sum.py\n{said}```" in (DOCS / "dask.md").read_text()
    assert f"sum: {sum(number * number for number in range(200))}\n" in said
    assert len(tasks) >= 3 and {task["last_status"] for task in tasks} == {"STOPPED"}
