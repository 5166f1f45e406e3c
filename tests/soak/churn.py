"""The load of a soak test: creates things through the API, each under a new name, and deletes them again."""

import base64
import json
import random
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from synod.local import LocalCluster
from tests.chaos.traffic import web_command
from tests.support import aws

SERVICE = "web"
QUEUE, EVENT_QUEUE = "messages", "events"


def short_periods(keep_s: float) -> dict[str, Any]:
    """Return arguments of ``LocalCluster.create`` with which what is kept for hours is kept ``keep_s``."""
    hours = f"{keep_s / 3600:.6f}"
    api = [word for what in ("deleted", "stopped", "tokens") for word in (f"--keep-{what}-hours", hours)]
    return {
        "agent_args": ("--keep-stopped-hours", hours, "--keep-logs-mib", "1"),
        "scheduler_args": ("--healthy-after", "1"),
        "api_args": (*api, "--sweep-interval", f"{min(max(keep_s / 5, 0.2), 60):g}"),
    }


class Churn:
    """Each step raises what boto3 raises. ``done`` counts what was created."""

    def __init__(self, cluster: LocalCluster, message_bytes: int) -> None:
        self.done: Counter[str] = Counter()
        self._message_bytes = message_bytes
        self._rng = random.Random(0)
        self._ecs, self._sqs, self._events, self._secrets, self._ssm = (
            aws.client(cluster, service) for service in ("ecs", "sqs", "events", "secretsmanager", "ssm")
        )
        self._urls = {
            name: self._sqs.create_queue(QueueName=name)["QueueUrl"] for name in (QUEUE, EVENT_QUEUE)
        }
        self._release = self._register_release()
        self._ecs.create_service(serviceName=SERVICE, taskDefinition=self._release, desiredCount=2)
        self._register("short", ["sh", "-c", "seq 200"])
        queue = self._sqs.get_queue_attributes(QueueUrl=self._urls[EVENT_QUEUE], AttributeNames=["QueueArn"])
        self._events.put_rule(Name="all", EventPattern=json.dumps({"source": ["aws.ecs"]}))
        self._events.put_targets(
            Rule="all", Targets=[{"Id": "queue", "Arn": queue["Attributes"]["QueueArn"]}]
        )

    @property
    def steps(self) -> Sequence[tuple[float, Callable[[], None]]]:
        """Return each step with the seconds between two of its runs."""
        return (
            (0.5, self.message),
            (1.0, self.receive_events),
            (2.0, self.secret),
            (3.0, self.task),
            (10.0, self.short_lived_cluster),
            (15.0, self.deployment),
        )

    def task(self) -> None:
        reply = self._ecs.run_task(taskDefinition="short", clientToken=self._name("tasks"))
        if reply["failures"]:
            raise RuntimeError(f"a task was not placed: {reply['failures']}")

    def deployment(self) -> None:
        """Deploy a new revision, and delete the previous one while its tasks still run."""
        previous, self._release = self._release, self._register_release()
        self._ecs.update_service(service=SERVICE, taskDefinition=self._release)
        self._delete_definition(previous)

    def message(self) -> None:
        self._name("messages")
        body = base64.b85encode(self._rng.randbytes(self._message_bytes * 4 // 5)).decode()
        self._sqs.send_message(QueueUrl=self._urls[QUEUE], MessageBody=body)
        self._drain(QUEUE)

    def receive_events(self) -> None:
        self.done["events"] += self._drain(EVENT_QUEUE)

    def secret(self) -> None:
        name = self._name("secrets")
        self._secrets.create_secret(Name=name, SecretString="first")
        self._secrets.put_secret_value(SecretId=name, SecretString="second")
        self._secrets.delete_secret(SecretId=name, ForceDeleteWithoutRecovery=True)
        self._ssm.put_parameter(Name=name, Value="value", Type="SecureString")
        self._ssm.delete_parameter(Name=name)

    def short_lived_cluster(self) -> None:
        """Create and delete an ECS cluster with an instance, a service and a queue, as a CI job would."""
        name, ecs = self._name("clusters"), self._ecs
        ecs.create_cluster(clusterName=name)
        resources = [{"name": it, "type": "INTEGER", "integerValue": 1024} for it in ("CPU", "MEMORY")]
        instance = ecs.register_container_instance(cluster=name, totalResources=resources)[
            "containerInstance"
        ]
        definition = self._register("preview", ["true"])
        ecs.create_service(cluster=name, serviceName=name, taskDefinition=definition, desiredCount=0)
        url = self._sqs.create_queue(QueueName=name)["QueueUrl"]
        self._sqs.delete_queue(QueueUrl=url)
        ecs.delete_service(cluster=name, service=name)
        ecs.deregister_container_instance(cluster=name, containerInstance=instance["containerInstanceArn"])
        self._delete_definition(definition)
        waiting = {"Delay": 0.1, "MaxAttempts": 600}
        ecs.get_waiter("services_inactive").wait(cluster=name, services=[name], WaiterConfig=waiting)
        ecs.delete_cluster(cluster=name)

    def _name(self, kind: str) -> str:
        self.done[kind] += 1
        return f"{kind}-{self.done[kind]:06d}"

    def _drain(self, queue: str) -> int:
        url, received = self._urls[queue], 0
        while messages := self._sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10).get("Messages"):
            entries = [{"Id": it["MessageId"], "ReceiptHandle": it["ReceiptHandle"]} for it in messages]
            self._sqs.delete_message_batch(QueueUrl=url, Entries=entries)
            received += len(messages)
        return received

    def _register_release(self) -> str:
        command = web_command(SERVICE, self._name("deployments"))
        return self._register(SERVICE, command, portMappings=[{"containerPort": 80}])

    def _register(self, family: str, command: list[str], **more: object) -> str:
        container = {
            "name": "main",
            "image": "none",
            "dockerLabels": {"io.synod.runtime": "process"},
            "memory": 32,
            "command": command,
            "stopTimeout": 2,
            "environment": [{"name": f"SETTING_{number}", "value": "v" * 30} for number in range(40)],
            "logConfiguration": {"logDriver": "awslogs", "options": {"awslogs-group": family}},
            **more,
        }
        reply = self._ecs.register_task_definition(family=family, containerDefinitions=[container])
        return f"{family}:{reply['taskDefinition']['revision']}"

    def _delete_definition(self, name: str) -> None:
        self._ecs.deregister_task_definition(taskDefinition=name)
        self._ecs.delete_task_definitions(taskDefinitions=[name])
