"""Batch jobs from boto3, as real processes on a real cluster."""

import json
import shlex

import pytest

from tests.api.world import aws
from tests.support.api.batch import client_of, definition, resources
from tests.support.waiting import until

pytestmark = pytest.mark.slow


SHELL = {"command": ["sh", "-c", "Ref::script"]}


class Batch:
    """Submits shell scripts. In them, ``gate NAME`` waits until the test opens that gate."""

    def __init__(self, client, logs, folder):
        self.client, self.logs, self.folder, self.submitted = client, logs, folder, []

    def submit(self, script, *, size=None, after=(), **params):
        gate = f'gate() {{ until [ -e "{self.folder}/$1" ]; do sleep 0.1; done; }}; '
        params |= {"arrayProperties": {"size": size}} if size else {}
        job = self.client.submit_job(
            jobName="test",
            jobQueue="default",
            jobDefinition="shell",
            parameters={"script": gate + script.replace("$I", "$AWS_BATCH_JOB_ARRAY_INDEX")},
            dependsOn=[{"jobId": each} if isinstance(each, str) else each for each in after],
            **params,
        )
        self.submitted.append(job["jobId"])
        return job["jobId"]

    def open(self, *gates):
        for gate in gates:
            (self.folder / gate).touch()

    def job(self, job_id):
        [job] = self.client.describe_jobs(jobs=[job_id])["jobs"]
        return job

    def reaches(self, job_id, status):
        def look():
            job = self.job(job_id)
            assert job["status"] == status or job["status"] not in ("SUCCEEDED", "FAILED"), job
            return job if job["status"] == status else None

        return until(look, f"{job_id} is {status}")

    def statuses(self, array, size):
        return [
            job["status"]
            for job in self.client.describe_jobs(jobs=[f"{array}:{n}" for n in range(size)])["jobs"]
        ]

    def lines(self, container):
        where = {"logGroupName": "/aws/batch/job", "logStreamName": container["logStreamName"]}
        return until(lambda: [event["message"] for event in self.logs.get_log_events(**where)["events"]])


@pytest.fixture(scope="module")
def clients(served):
    with client_of("batch", served.endpoints[0]) as batch, client_of("logs", served.endpoints[1]) as logs:
        batch.register_job_definition(**definition("shell", SHELL))
        yield batch, logs


@pytest.fixture
def batch(clients, tmp_path):
    batch = Batch(*clients, tmp_path)
    yield batch
    for job_id in batch.submitted:
        batch.client.terminate_job(jobId=job_id, reason="the test is over")


def test_a_job_runs_with_its_variables_and_its_log_can_be_read(batch, ecs):
    job_id = batch.submit(
        "echo $AWS_BATCH_JOB_ID $AWS_BATCH_JOB_ATTEMPT $AWS_BATCH_JQ_NAME $AWS_BATCH_CE_NAME"
        " $WHO [$I]; gate end",
        containerOverrides={
            "environment": [{"name": "WHO", "value": "{index}"}],
            "resourceRequirements": resources("0.125"),
        },
        tags={"colour": "red"},
        propagateTags=True,
    )
    running = batch.reaches(job_id, "RUNNING")
    assert running["attempts"] == [] and "stoppedAt" not in running
    assert batch.lines(running["container"]) == [f"{job_id} 1 default default {{index}} []"]
    [task] = ecs.describe_tasks(tasks=[running["container"]["taskArn"]], include=["TAGS"])["tasks"]
    assert (task["cpu"], task["tags"]) == ("128", [{"key": "colour", "value": "red"}])
    assert job_id in [it["jobId"] for it in batch.client.list_jobs(jobQueue="default")["jobSummaryList"]]

    batch.client.cancel_job(jobId=job_id, reason="too late to cancel")
    batch.open("end")
    job = batch.reaches(job_id, "SUCCEEDED")
    assert job["createdAt"] <= job["startedAt"] <= job["stoppedAt"] and "isCancelled" not in job
    assert job["container"]["exitCode"] == 0 and job["container"]["logStreamName"].startswith(
        "shell/default/"
    )
    assert [it["container"]["taskArn"] for it in job["attempts"]] == [task["taskArn"]]


def test_evaluate_on_exit_decides_which_failures_are_retried(batch):
    rules = [{"onExitCode": "4*", "action": "RETRY"}, {"onReason": "*", "action": "EXIT"}]
    script = "echo attempt $AWS_BATCH_JOB_ATTEMPT; [ $AWS_BATCH_JOB_ATTEMPT = 1 ] && exit 42; exit 3"
    ruled = batch.submit(script, retryStrategy={"attempts": 5, "evaluateOnExit": rules})
    unmatched = batch.submit("exit 3", retryStrategy={"attempts": 2, "evaluateOnExit": rules[:1]})

    job = batch.reaches(ruled, "FAILED")
    assert [it["container"]["exitCode"] for it in job["attempts"]] == [42, 3]
    assert [batch.lines(it["container"]) for it in job["attempts"]] == [["attempt 1"], ["attempt 2"]]
    assert (job["container"]["exitCode"], job["statusReason"]) == (3, "Essential container in task exited")
    assert len(batch.reaches(unmatched, "FAILED")["attempts"]) == 2


def test_a_job_waits_for_its_dependencies_and_fails_with_them(batch):
    good, bad = batch.submit("gate good"), batch.submit("gate bad; exit 1")
    follower, doomed = batch.submit("true", after=[good]), batch.submit("true", size=2, after=[good, bad])
    batch.reaches(good, "RUNNING")
    assert [batch.job(it)["status"] for it in (follower, f"{doomed}:1")] == ["PENDING"] * 2
    batch.open("good", "bad")
    assert batch.reaches(follower, "SUCCEEDED")["startedAt"] >= batch.job(good)["stoppedAt"]
    for job_id in (doomed, f"{doomed}:1"):
        job = batch.reaches(job_id, "FAILED")
        assert (job["statusReason"], job["attempts"]) == ("Dependent Job failed", [])


def test_n_to_n_pairs_children_and_one_failed_child_fails_its_array(batch):
    first = batch.submit("gate $I; [ $I != 2 ]", size=3)
    second = batch.submit(
        "echo $AWS_BATCH_JOB_ID $I $AWS_BATCH_JOB_ARRAY_SIZE",
        size=3,
        after=[{"jobId": first, "type": "N_TO_N"}],
    )
    batch.open("1")
    child = batch.reaches(f"{second}:1", "SUCCEEDED")
    assert batch.lines(child["container"]) == [f"{second}:1 1 3"] and child["arrayProperties"]["index"] == 1
    assert batch.statuses(second, 3) == ["PENDING", "SUCCEEDED", "PENDING"]
    assert batch.job(second)["status"] == "PENDING"

    batch.open("0", "2")
    parent = batch.reaches(first, "FAILED")
    assert parent["statusReason"] == "Array Child Job failed"
    assert {it: n for it, n in parent["arrayProperties"]["statusSummary"].items() if n} == {
        "SUCCEEDED": 2,
        "FAILED": 1,
    }
    [failed] = batch.client.list_jobs(arrayJobId=first, jobStatus="FAILED")["jobSummaryList"]
    assert (failed["jobId"], failed["container"]["exitCode"]) == (f"{first}:2", 1)
    batch.reaches(second, "FAILED")
    assert batch.statuses(second, 3) == ["SUCCEEDED", "SUCCEEDED", "FAILED"]


def test_a_sequential_array_runs_in_order_and_ends_with_its_first_failure(batch):
    array = batch.submit("gate go; [ $I != 1 ]", size=3, after=[{"type": "SEQUENTIAL"}])
    batch.reaches(f"{array}:0", "RUNNING")
    assert batch.statuses(array, 3) == ["RUNNING", "PENDING", "PENDING"]
    batch.open("go")
    batch.reaches(array, "FAILED")
    assert batch.statuses(array, 3) == ["SUCCEEDED", "FAILED", "FAILED"]
    assert batch.job(f"{array}:2")["attempts"] == []


def test_terminating_a_job_or_one_child_is_final(batch):
    retried = {"retryStrategy": {"attempts": 3}}
    single, array = batch.submit("gate never", **retried), batch.submit("gate end", size=2, **retried)
    for job_id in (single, f"{array}:1"):
        batch.reaches(job_id, "RUNNING")
        batch.client.terminate_job(jobId=job_id, reason="not needed")
        job = batch.reaches(job_id, "FAILED")
        assert (job["statusReason"], len(job["attempts"])) == ("not needed", 1)
    assert batch.job(single)["isTerminated"]
    batch.open("end")
    batch.reaches(array, "FAILED")
    assert batch.statuses(array, 2) == ["SUCCEEDED", "FAILED"]


def test_a_job_that_does_not_fit_says_why_and_can_be_cancelled(batch):
    job_id = batch.submit("true", containerOverrides={"memory": 1_000_000})
    job = batch.job(job_id)
    assert job["status"] == "RUNNABLE" and "needs 1000000 MiB" in job["statusReason"]
    batch.client.cancel_job(jobId=job_id, reason="too large")
    job = batch.reaches(job_id, "FAILED")
    assert (job["statusReason"], job["isCancelled"], job["attempts"]) == ("too large", True, [])


def test_cancelling_an_array_lets_the_children_that_have_started_finish(batch):
    array = batch.submit("gate end", size=2, after=[{"type": "SEQUENTIAL"}])
    batch.reaches(f"{array}:0", "RUNNING")
    with pytest.raises(
        batch.client.exceptions.ClientException, match=f"waiting child {array}:1 is not supported"
    ):
        batch.client.terminate_job(jobId=f"{array}:1", reason="only this one")
    batch.client.cancel_job(jobId=array, reason="enough")
    batch.reaches(f"{array}:1", "FAILED")
    batch.open("end")
    assert batch.reaches(array, "FAILED")["statusReason"] == "enough"
    assert batch.statuses(array, 2) == ["SUCCEEDED", "FAILED"]


def test_a_job_still_runs_when_its_definition_has_been_deregistered(batch):
    first = batch.submit("gate go")
    arn = batch.client.register_job_definition(**definition("once"))["jobDefinitionArn"]
    job = batch.client.submit_job(
        jobName="once", jobQueue="default", jobDefinition=arn, dependsOn=[{"jobId": first}]
    )
    batch.client.deregister_job_definition(jobDefinition=arn)
    batch.open("go")
    assert batch.reaches(job["jobArn"], "SUCCEEDED")["jobDefinition"] == arn


@pytest.mark.client("awscli")
@pytest.mark.long
def test_aws_batch(served, batch):
    def run(line):
        return json.loads(aws(served, *shlex.split(line), service="batch"))

    job_id = run(
        "submit-job --job-name cli --job-queue default --job-definition shell --parameters script=true"
    )["jobId"]
    batch.reaches(job_id, "SUCCEEDED")
    listed = run("list-jobs --job-queue default --filters name=JOB_NAME,values=CLI")["jobSummaryList"]
    assert [(it["jobId"], it["container"]["exitCode"]) for it in listed] == [(job_id, 0)]
