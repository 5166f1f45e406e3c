"""EventBridge Scheduler on virtual time, and schedules that send to queues."""

import json

from schedulers.main import controllers
from tests.agent.world import CLUSTER
from tests.api.virtual import Client
from tests.support.api.queue import Queue
from tests.support.controllers import run_controllers

ECS = "arn:aws:ecs:us-east-1:123456789012"
SQS = "arn:aws:sqs:us-east-1:123456789012"
COMMAND = ["<aws.scheduler.schedule-arn>", "<aws.scheduler.scheduled-time>"]


def wanted(name="s", expression="rate(1 minute)", cluster=CLUSTER, **target):
    return {
        "Name": name,
        "ScheduleExpression": expression,
        "FlexibleTimeWindow": {"Mode": "OFF"},
        "Target": {
            "Arn": f"{ECS}:cluster/{cluster}",
            "RoleArn": "arn:aws:iam::123456789012:role/any",
            "EcsParameters": {"TaskDefinitionArn": f"{ECS}:task-definition/f", "Tags": [{"team": "a"}]},
            "Input": json.dumps({"containerOverrides": [{"name": "main", "command": COMMAND}]}),
            **target,
        },
    }


async def scheduler(here, kind):
    async with here.client() as journal:
        await run_controllers(journal, controllers([kind]), seed=here.clients)


def to_queue(name="q", **more):
    params = wanted(**{"Arn": f"{SQS}:{name}", "Input": "<aws.scheduler.scheduled-time>", **more})
    del params["Target"]["EcsParameters"]
    return params


async def new_queue(app, name, **attributes):
    await Client(app, "sqs")("CreateQueue", QueueName=name, Attributes=attributes)
    return Queue(app, name)


async def errors_in(queue):
    letters = await queue.receive(MessageAttributeNames=["All"], WaitTimeSeconds=20)
    return [letter["MessageAttributes"]["ERROR_MESSAGE"]["StringValue"] for letter in letters]
