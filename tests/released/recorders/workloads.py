"""A cluster with jobs, shares, a pool, a role, an alarm and a framework. Releases from 0.3.0.dev0 have them.

Beside the cluster and its snapshot is ``restored``: a node's directory with a mark, from that snapshot.
"""

import json
import time
import urllib.request
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import boto3

from tests.released.recorders.nodes import API_PORT, BASE_PORT
from tests.released.release import Release
from tests.support.waiting import until

MESOS_PORT = API_PORT + 1
JOBS = {
    "done": """
team: data
tasks:
  part:
    count: 2
    attempts: 2
    retry_delay: 0
    working_directory: ""
    command: echo try $SYNOD_ATTEMPT; echo $SYNOD_TASK_INDEX > $SYNOD_OUTPUT/n; [ $SYNOD_ATTEMPT = 2 ]
""",
    # The second step needs more than the team's maximum.
    "waits": """
team: data
tasks:
  first: {working_directory: "", cpu: 64, command: echo from the release > $SYNOD_OUTPUT/word}
  second: {working_directory: "", cpu: 1024, after: [first], command: cat $SYNOD_INPUTS/first/word}
""",
}
COMMANDS = (
    *("job list", "job show done", "job attempts done", "job attempts waits", "job logs done"),
    *("quota list", "pool list", "alarm list", "framework list", "user list"),
)
METRIC = {"Namespace": "shop", "MetricName": "Backlog"}
RESTORE = """
import sys, time, trio
from functools import partial
from pathlib import Path
from journal.snapshots.file import reading
from journal.snapshots.restore import next_mark, restore

file, folder = map(Path, sys.argv[1:])
with reading(file) as reader:
    mark = next_mark(reader.header, "", time.time())
trio.run(partial(restore, file, {1: folder}, cluster="restored", endpoints={1: "127.0.0.1:1"}, mark=mark))
print(mark)
"""
"""As ``synod machine restore`` does it, which needs a machine."""


def aws(endpoint: str, service: str, operation: str, **params: Any) -> Any:
    """Return a call's response, as JSON."""
    keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    with closing(boto3.client(service, "us-east-1", endpoint_url=f"http://{endpoint}", **keys)) as client:
        response = getattr(client, operation)(**params)
    del response["ResponseMetadata"]
    return json.loads(json.dumps(response, default=lambda moment: moment.timestamp()))


def reports(synod: Callable[..., str], api: str, now: float) -> dict[str, Any]:
    """Return what commands and the API say of the cluster that was recorded at ``now``."""
    span = {"StartTime": now - 3600, "EndTime": now + 60, "Period": 60, "Statistics": ["Sum"]}
    calls = {
        "iam get_role": {"RoleName": "reader"},
        "iam get_role_policy": {"RoleName": "reader", "PolicyName": "own"},
        "iam list_attached_role_policies": {"RoleName": "reader"},
        "iam list_policies": {"Scope": "Local"},
        "ecs describe_capacity_providers": {"capacityProviders": ["spare"]},
        "cloudwatch describe_alarms": {},
        "cloudwatch get_metric_statistics": METRIC | span,
    }
    printed = {line: [*map(json.loads, synod(*line.split(), "--json").splitlines())] for line in COMMANDS}
    for documents in printed.values():
        documents[0].pop("revision", None)  # a restart raises it
    return printed | {call: aws(api, *call.split(), **params) for call, params in calls.items()}


def _policy(**statement: Any) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


def _fill(synod: Release, api: str) -> None:
    synod("quota", "set", "data", "--weight", "2", "--guaranteed", "cpu=128", "--max", "cpu=512")
    synod("pool", "create", "spare", "--max", "3", "--idle", "10m", "--no-default")
    synod("job", "run", "-", "--name", "done", "--wait", stdin=JOBS["done"])
    synod("job", "run", "-", "--name", "waits", stdin=JOBS["waits"])
    until(lambda: "SUCCEEDED" in synod("job", "attempts", "waits"))

    trust = _policy(Action="sts:AssumeRole", Principal={"Service": "ecs-tasks.amazonaws.com"})
    own, managed = (_policy(Action=action, Resource="*") for action in ("ecs:ListTasks", "sqs:SendMessage"))
    aws(api, "iam", "create_role", RoleName="reader", AssumeRolePolicyDocument=trust)
    aws(api, "iam", "put_role_policy", RoleName="reader", PolicyName="own", PolicyDocument=own)
    arn = aws(api, "iam", "create_policy", PolicyName="sends", PolicyDocument=managed)["Policy"]["Arn"]
    aws(api, "iam", "attach_role_policy", RoleName="reader", PolicyArn=arn)

    synod("metric", "put", "shop/Backlog", "42")
    rule = {"Statistic": "Maximum", "ComparisonOperator": "GreaterThanThreshold", "Threshold": 10}
    periods = {"Period": 60, "EvaluationPeriods": 1, "TreatMissingData": "ignore"}
    aws(api, "cloudwatch", "put_metric_alarm", AlarmName="backlog", **METRIC, **rule, **periods)
    aws(api, "cloudwatch", "set_alarm_state", AlarmName="backlog", StateValue="ALARM", StateReason="42")

    info = {"user": "ann", "name": "away", "failover_timeout": 86_400}
    body = json.dumps({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}}).encode()
    url, headers = f"http://127.0.0.1:{MESOS_PORT}/api/v1/scheduler", {"content-type": "application/json"}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, body, headers)) as events:
        events.readline()
    until(lambda: "disconnected" in synod("framework", "list").lower())


def record(synod: Release, data: Path) -> dict[str, Any]:
    api, snapshot = f"127.0.0.1:{API_PORT}", str(data / "snapshot.synod")
    ports = f"--base-port {BASE_PORT} --api-port {API_PORT} --mesos-port {MESOS_PORT}"
    with synod.running(f"--nodes 1 --agents 1 --tls off {ports}"):
        _fill(synod, api)
        now = time.time()
        said = {"reports": reports(synod, api, now), "time": now}
        revision_saved = json.loads(synod("snapshot", "save", snapshot, "--json"))["revision"]
        said["scan"] = json.loads(synod("scan", "--json", "--at", str(revision_saved)))
    said["mark"] = synod.python("-c", RESTORE, snapshot, str(data / "restored")).strip()
    return said | {"stopped": time.time()}
