"""A cluster that requires TLS, with what its users would miss: keys, secrets, messages, logs and a volume.

It is stopped by ``synod down`` while a service and a scheduled run have tasks. Beside the cluster and its
snapshot is ``restored``, which the release made of that snapshot with the cluster's keys.
"""

import json
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import boto3

from tests.released.recorders.nodes import write_history
from tests.released.release import Release
from tests.support.waiting import until

BASE_PORT, API_PORT, RESTORED_PORT = 13_100, 13_900, 13_501
SECRETS = {"AWSPREVIOUS": "hunter1", "AWSCURRENT": "hunter2"}
GROUP = "/shop/reports"
LINES = ["first line", "вторая 行", "last line"]
"""What a report prints."""
ENQUEUE = """
import sys
from journal import recipes, sync

with sync.connect([sys.argv[1]], identity=sys.argv[2]) as journal:
    recipes.enqueue(journal, b"orders", b"first", b"second")
"""


class Aws:
    """Calls a cluster's API with an access key."""

    def __init__(self, cluster: Path, key: dict[str, str]) -> None:
        self._session = boto3.Session(key["access_key_id"], key["secret_access_key"], region_name="us-east-1")
        self._trusted = str(cluster / "identity/operator/trusted.pem")

    def __call__(self, service: str, operation: str, /, **params: Any) -> Any:
        """Return the response, as JSON."""
        url = f"https://127.0.0.1:{API_PORT}"
        with closing(self._session.client(service, endpoint_url=url, verify=self._trusted)) as client:
            response = getattr(client, operation)(**params)
        del response["ResponseMetadata"]
        return json.loads(json.dumps(response, default=lambda moment: moment.timestamp()))


def reports(aws: Aws, finished: str) -> dict[str, Any]:
    """Return what the API says of things that a restart does not change. ``finished`` is a task."""
    streams = aws("logs", "describe_log_streams", logGroupName=GROUP)["logStreams"]
    read = {"logGroupName": GROUP, "startFromHead": True}
    return {
        "definition": aws("ecs", "describe_task_definition", taskDefinition="db:1"),
        "finished task": aws("ecs", "describe_tasks", tasks=[finished]),
        "secret": aws("secretsmanager", "describe_secret", SecretId="word"),
        "rule": aws("events", "describe_rule", Name="orders"),
        "targets": aws("events", "list_targets_by_rule", Rule="orders"),
        "logs": {
            name: aws("logs", "get_log_events", logStreamName=name, **read)["events"]
            for name in (stream["logStreamName"] for stream in streams)
        },
    }


def record(synod: Release, data: Path) -> dict[str, Any]:
    ports = f"--base-port {BASE_PORT} --api-port {API_PORT}"
    with synod.running(f"--nodes 1 --agents 1 --tls require --healthy-after 1 {ports}"):
        key = json.loads(synod("user", "create", "ann", "--admin", "--no-profile", "--json"))
        aws = Aws(synod.folder, key)
        said = write_history(synod) | {"key": key}
        said["has pinned volumes"] = "\n  volume " in synod.python("-m", "synod", "--help")
        _define_tasks(synod, aws, is_pinned=said["has pinned volumes"])
    synod.set_agent_options("--keep-stopped-hours", "0.001")
    with synod.running():
        removed = _run_report(aws).rpartition("/")[2]
        until(lambda: not (synod.folder / "agent-1/tasks" / removed).exists(), "only its log stream is left")
    synod.set_agent_options()
    with synod.running():
        said["finished"] = _run_report(aws)
        said["queue"] = _send_messages(synod, aws)
        said["db"] = _start_service(synod, aws)
        _start_scheduled_run(synod, aws)
        said["reports"] = reports(aws, said["finished"])
        revision = json.loads(synod("snapshot", "save", str(data / "snapshot.synod"), "--json"))["revision"]
        said["scan"] = json.loads(synod("scan", "--json", "--at", str(revision)))
    restore = ["snapshot", "restore", str(data / "snapshot.synod"), "--dir", str(data / "restored"), "--json"]
    restore += ["--keys", str(synod.folder / "identity/node-1"), "--members", f"1=127.0.0.1:{RESTORED_PORT}"]
    said["restored"] = json.loads(synod.python("-m", "synod", *restore))
    return said | {"stopped": time.time()}


def _define_tasks(synod: Release, aws: Aws, *, is_pinned: bool) -> None:
    for value in SECRETS.values():
        synod("secret", "put", "word", "--value", value)
    aws("logs", "create_log_group", logGroupName=GROUP)
    main = {"name": "main", "image": "none", "cpu": 16, "memory": 64}
    main["dockerLabels"] = {"io.synod.runtime": "process"}
    logging = {"awslogs-group": GROUP, "awslogs-stream-prefix": "report", "awslogs-region": "us-east-1"}
    report = main | {
        "command": ["sh", "-c", 'printf "%s\\n" "$@"; exit 7', "sh", *LINES],
        "logConfiguration": {"logDriver": "awslogs", "options": logging},
    }
    aws("ecs", "register_task_definition", family="report", containerDefinitions=[report])
    db = main | {
        "command": ["sh", "-c", 'cd "$SYNOD_VOLUME_ROWS"; echo "$WORD" >> rows; cat rows; exec sleep 3600'],
        "secrets": [
            {"name": "WORD", "valueFrom": aws("secretsmanager", "describe_secret", SecretId="word")["ARN"]}
        ],
        "mountPoints": [{"sourceVolume": "rows", "containerPath": "/srv"}],
    }
    pinned = {"scope": "shared", "autoprovision": True, "labels": {"io.synod.pinned": "true"}}
    volume = {"name": "rows"} | ({"dockerVolumeConfiguration": pinned} if is_pinned else {})
    aws("ecs", "register_task_definition", family="db", containerDefinitions=[db], volumes=[volume])


def _run_report(aws: Aws) -> str:
    """Run a task to its end; return its ARN."""
    [task] = aws("ecs", "run_task", taskDefinition="report")["tasks"]
    arn = task["taskArn"]
    until(lambda: aws("ecs", "describe_tasks", tasks=[arn])["tasks"][0]["lastStatus"] == "STOPPED")
    return arn


def _send_messages(synod: Release, aws: Aws) -> str:
    """Fill a recipe's queue and one of SQS, which is also a rule's target. Return the latter's URL."""
    synod.python("-c", ENQUEUE, f"127.0.0.1:{BASE_PORT + 1}", str(synod.folder / "identity/operator"))
    url = aws("sqs", "create_queue", QueueName="work")["QueueUrl"]
    aws("sqs", "send_message", QueueUrl=url, MessageBody="from the release")
    arn = aws("sqs", "get_queue_attributes", QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"][
        "QueueArn"
    ]
    aws("events", "put_rule", Name="orders", EventPattern=json.dumps({"source": ["shop"]}))
    aws(
        "events", "put_targets", Rule="orders", Targets=[{"Id": "work", "Arn": arn, "Input": '"by the rule"'}]
    )
    return url


def _start_service(synod: Release, aws: Aws) -> str:
    """Return the ARN of its task, which has written to the volume."""
    one_writer = {"minimumHealthyPercent": 0, "maximumPercent": 100}
    service = {"serviceName": "db", "taskDefinition": "db", "deploymentConfiguration": one_writer}
    aws("ecs", "create_service", desiredCount=1, **service)
    until(lambda: "steady state" in str(aws("ecs", "describe_services", services=["db"])))
    [arn] = aws("ecs", "list_tasks", serviceName="db")["taskArns"]
    assert synod("logs", arn.rpartition("/")[2]).split() == [SECRETS["AWSCURRENT"]]
    return arn


def _start_scheduled_run(synod: Release, aws: Aws) -> None:
    due = time.strftime("at(%Y-%m-%dT%H:%M:%S)", time.gmtime(time.time() + 15))
    synod("cron", "add", due, "--name", "once", "--", "sleep", "3600")

    def running() -> int:
        tasks = aws("ecs", "describe_tasks", tasks=aws("ecs", "list_tasks")["taskArns"])["tasks"]
        return sum(task["lastStatus"] == "RUNNING" for task in tasks)

    until(lambda: running() == 2, "the scheduled run")
