"""Three nodes and two agents without TLS: keys with a history, a service, a client token and a queued run.

The nodes' addresses are part of what they wrote, so they are the same in every run of the tests.
"""

import json
import signal
from pathlib import Path
from typing import Any

import boto3

from tests.released.release import Release

BASE_PORT = 14_100
API_PORT = 14_900
ROUNDS, KEYS = 4, 200


def record(synod: Release, data: Path) -> dict[str, Any]:
    plain = "--tls off" if "--tls" in synod("up", "--help") else ""
    with synod.running(f"--nodes 3 --agents 2 --base-port {BASE_PORT} --api-port {API_PORT} {plain}"):
        said = write_history(synod) | {"ecs": _use_the_api(synod)}
        synod("put", "the end", "of what this release wrote")
        synod("snapshot", "save", str(data / "snapshot.synod"))
        return said | {"scan": json.loads(synod("scan", "--json"))}


def write_history(synod: Release) -> dict[str, Any]:
    """Write keys in several rounds, and compact. Return scans of the past, and the oldest revision."""
    at = []
    for turn in range(ROUNDS):
        offers = [
            {
                "label": f"round {turn}",
                "mutations": [{"put": f"bulk/{key:04}", "value": f"{turn}" * (key % 9)}],
            }
            for key in range(KEYS)
        ]
        synod("offer", stdin=json.dumps(offers))
        at.append(json.loads(synod("put", "greeting", f"hello {turn}", "--json"))["revision"])
    synod("put", "ключ/鍵/🗝", "значение ‮ 値\n\x1b[31m")
    synod("del", "bulk/0007")
    synod("lease", "grant", "3600", "--id", "77")
    synod("offer", stdin='{"mutations": [{"put": "leased", "value": "x", "lease": 77}]}')
    synod("compact", str(at[1]))
    past = {str(revision): json.loads(synod("scan", "--json", "--at", str(revision))) for revision in at[2:]}
    return {"past": past, "compacted": at[1]}


def _use_the_api(synod: Release) -> dict[str, Any]:
    ecs = boto3.client(
        "ecs",
        endpoint_url=f"http://127.0.0.1:{API_PORT}",
        region_name="us-east-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
    )
    ecs.register_task_definition(
        family="web",
        containerDefinitions=[
            {"name": "web", "image": "none", "command": ["sleep", "3600"], "cpu": 64, "memory": 32}
        ],
    )
    ecs.create_service(serviceName="web", taskDefinition="web:1", desiredCount=3)
    ecs.get_waiter("services_stable").wait(services=["web"], WaiterConfig={"Delay": 1, "MaxAttempts": 90})
    token = ecs.run_task(taskDefinition="web:1", clientToken="once")["tasks"][0]["taskArn"]
    _queue_a_run(synod)
    service = ecs.describe_services(services=["web"])["services"][0]
    return {
        "token": token,
        "service": {name: service[name] for name in ("serviceArn", "taskDefinition", "desiredCount")},
        "definition": ecs.describe_task_definition(taskDefinition="web:1")["taskDefinition"][
            "taskDefinitionArn"
        ],
    }


def _queue_a_run(synod: Release) -> None:
    """Ask for more than there is room for, and leave it in the queue."""
    wants = ("--wait-for-capacity", "--cpu", "4000", "--memory", "8000", "--count", "3")
    with synod.start(
        "-m", "synod", "run", *wants, "--dir", str(synod.folder), "--", "sleep", "60"
    ) as waiting:
        assert waiting.stderr is not None
        next(line for line in waiting.stderr if "queued" in line)
        waiting.send_signal(signal.SIGINT)
