"""Libraries that applications bring along, unmodified: Celery over SQS, and watchtower."""

import shutil
from pathlib import Path

import pytest

from tests.conformance.local import Shell
from tests.support.api.batch import client_of
from tests.support.waiting import until

HERE = Path(__file__).parent


@pytest.mark.client("celery")
@pytest.mark.timeout(400)
def test_celery_runs_groups_chains_and_retries(served, tmp_path):
    shell = Shell(tmp_path, "libraries", served.endpoints[0])
    shutil.copy(HERE / "celery_app.py", tmp_path)
    worker = ("celery", "-A", "celery_app", "worker", "--concurrency", "2", "--queues", "celery,ordered.fifo")
    with shell.running(*worker), client_of("sqs", served.endpoints[1]) as sqs:
        assert shell.run("python", "celery_app.py").split() == ["465", "7", "retried", "fifo"]
        counts = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
        asked = {"QueueUrl": sqs.get_queue_url(QueueName="celery")["QueueUrl"], "AttributeNames": counts}
        until(lambda: {*sqs.get_queue_attributes(**asked)["Attributes"].values()} == {"0"}, "an empty queue")


@pytest.mark.client("watchtower")
def test_watchtower_loses_no_line(served, tmp_path):
    Shell(tmp_path, "libraries", served.endpoints[0]).run("python", HERE / "watchtower_log.py")
    with client_of("logs", served.endpoints[1]) as logs:
        pages = logs.get_paginator("filter_log_events").paginate(logGroupName="shop")
        *lines, last = pages.search("events[].message")
        assert logs.describe_log_groups(logGroupNamePrefix="shop")["logGroups"][0]["retentionInDays"] == 7
    assert [line[:9] for line in lines] == [f"{number:04d} café" for number in range(1_500)]
    assert last == '{"order": 1}'
