"""OpenTofu with a team's key."""

import shutil
from contextlib import closing, suppress

import boto3
import pytest

from tests.conformance.test_terraform import cluster, key_of, records
from tests.conformance.tofu import SOURCES, Tofu
from tests.support.waiting import until

__all__ = ["cluster"]

pytestmark = [pytest.mark.client("opentofu"), pytest.mark.timeout(900)]


def test_a_team_applies_and_destroys_a_service_and_batch_in_one_cluster(cluster, tmp_path):
    key = key_of(cluster, "pay-ci", "--team", "pay")
    before, tofu = records(cluster), Tofu(tmp_path, key).configure()
    shutil.copy(SOURCES / "team.tf", tmp_path)
    tofu.apply(1)
    assert not tofu.pending(1)
    tofu.apply(1, "-destroy", "-target=aws_ecs_cluster.pay")
    assert_runs_a_job(key)
    tofu.apply(1, "-destroy")
    with suppress(AssertionError):  # what stays is reported below
        until(lambda: records(cluster).keys() <= before.keys(), "the cluster's machines to stop")
    assert not records(cluster).keys() - before.keys()


def assert_runs_a_job(key: dict[str, str]) -> None:
    session = boto3.Session(key["AWS_ACCESS_KEY_ID"], key["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")
    where = {"endpoint_url": key["AWS_ENDPOINT_URL"], "verify": key["AWS_CA_BUNDLE"]}
    with closing(session.client("batch", **where)) as batch, closing(session.client("logs", **where)) as logs:
        job = batch.submit_job(jobName="j", jobQueue="pay", jobDefinition="pay")["jobId"]
        until(lambda: batch.describe_jobs(jobs=[job])["jobs"][0]["status"] == "SUCCEEDED", "the job's end")
        output = {"logGroupName": "/aws/batch/pay", "filterPattern": "paid"}
        until(lambda: logs.filter_log_events(**output)["events"], "the job's output")
