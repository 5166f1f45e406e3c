"""An unmodified Airflow runs a DAG of Batch jobs, and shows their logs."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.conformance.clients import AIRFLOW
from tests.support.api.batch import client_of, definition


@pytest.mark.client("apache-airflow-providers-amazon")
@pytest.mark.timeout(600)
def test_airflows_batch_operator(served, tmp_path):
    assert AIRFLOW.exists(), "Airflow is not installed: run `make conformance`"
    with client_of("batch", served.endpoints[0]) as batch:
        batch.register_job_definition(**definition("airflow", {"command": ["sh", "-c", "Ref::script"]}))
    (tmp_path / "dags").mkdir()
    dag = shutil.copy(Path(__file__).with_name("airflow_dag.py"), tmp_path / "dags")
    environment = {
        "PATH": f"{AIRFLOW / 'bin'}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "AIRFLOW_HOME": str(tmp_path),
        "AIRFLOW__CORE__LOAD_EXAMPLES": "false",
        "AWS_ENDPOINT_URL": f"http://{served.endpoints[0]}",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "any",
        "AWS_SECRET_ACCESS_KEY": "any",
        "AWS_EC2_METADATA_DISABLED": "true",
    }

    def run(*arguments):
        command = [AIRFLOW / "bin" / "python", *arguments]
        done = subprocess.run(
            command, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    run("-m", "airflow", "db", "migrate")
    output = run(dag)
    assert 'states {"array": "success", "broken": "failed", "hello": "success"}' in output, output
    assert "hello from default" in output, "the operator shows the job's log"
    assert "'exitCode': 1" in output, "and why a job failed"
