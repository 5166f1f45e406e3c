"""Every operation of the API, by every kind of user: allowed or refused as ``docs/reference/access.md`` says.

Requests are made from botocore's models and signed, so a new service is covered without a line here. They are
all about things named ``web``. What is expected is written down apart from the policies.
"""

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from synod.api import ecs
from synod.api.auth.policy.builtin import Builtin
from synod.api.core.calls import Service
from synod.server.services import SERVICES
from tests.support.api.callers import CALLERS, GIVEN, GROUP, USERS, arn, call_of, guarded

FREE = "sts:GetCallerIdentity"
READS = r".*:(Simulate|Describe|List|Get|Filter|Test|DiscoverInstances).*"
VALUES = r"secretsmanager:Get(?!ResourcePolicy).*|ssm:Get.*"
SHARED = r"""
    ecs:(ListClusters|ListAccountSettings|DescribeTaskDefinition|ListTaskDefinition.*)
    | ecs:DescribeCapacityProviders | iam:(GetRole|ListRoles|ListPolicies)
    | logs:(Describe|List)LogGroups | secretsmanager:(ListSecrets|GetRandomPassword) | ssm:DescribeParameters
    | elbv2:Describe.* | events:(ListRule.*|ListEventBuses|TestEventPattern) | scheduler:ListSchedule.*
    | batch:(Describe.*|ListJobs|ListSchedulingPolicies|CancelJob|TerminateJob)
    | ec2:(?!DescribeInstances).*
    | secretsmanager:ValidateResourcePolicy | logs:TestMetricFilter
    | cloudwatch:DescribeAlarm.* | application-autoscaling:(Describe.*|.*agResource|ListTagsForResource)
    | cloudwatch:ListMetrics | sqs:ListQueues | servicediscovery:(GetOperation|ListNamespaces|ListServices)
"""
"""What a team may do that is not about its own things.

EC2's resources are not owned by name, so ``tests/api/ec2/test_owners.py`` aims its calls at real ones."""
NO_TEAM = r"""
    ecs:(Create|Update|Delete)CapacityProvider
    | ecs:(Put|Delete)AccountSetting.* | ec2:DescribeInstances | elbv2:RegisterTargets
    | events:(PutEvents|DescribeEventBus|ListApiDestinations|ListConnections|UpdateEventBus)
    | events:(Create|Update|Delete)(ApiDestination|Connection)
"""
"""What no team may do."""


def expected(action: str) -> set[str]:
    def among(pattern: str) -> bool:
        return re.fullmatch(pattern, action, re.VERBOSE) is not None

    may = {"reader": among(READS) and not among(VALUES), "team": not among(NO_TEAM), "other": among(SHARED)}
    return set(USERS) if among(FREE) else {"admin", *(name for name in may if may[name])}


class Empty:
    """A journal without records."""

    async def get(self, _key: bytes) -> None:
        return None


@pytest.fixture(autouse=True)
def only_rights(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod.api.core.app.check", lambda _shape, _params: None)
    monkeypatch.setattr("synod.api.core.app.JournalOf", lambda _journal, _name: Empty())


async def deviations(service: Service[Any], operations: Iterable[str]) -> list[str]:
    app, found = guarded([service]), []
    for name in operations:
        for caller in CALLERS:
            reply = await app.respond(call_of(caller, service, name))
            is_reached = "Reached" in f"{reply.body!r} {reply.headers}"
            if is_reached is not (caller in expected(f"{service.name}:{name}")) or reply.status >= 500:
                found.append(f"{name} by {caller}: {'allowed' if is_reached else reply.body.decode()}")
    return found


@pytest.mark.slow
@pytest.mark.parametrize("service", SERVICES, ids=lambda service: service.name)
async def test_every_operation_by_everybody(service: Service[Any]) -> None:
    assert set(service.rights) == set(service.handlers)
    found = await deviations(service, service.handlers)
    assert not found, "\n".join(found)


def _defining(**container: Any) -> dict[str, Any]:
    return {"family": "web", "containerDefinitions": [container]}


def _running(cluster: str = "web", family: str = "web", role: str = "web") -> dict[str, Any]:
    return {
        "Arn": arn("ecs", f"cluster/{cluster}"),
        "EcsParameters": {"TaskDefinitionArn": arn("ecs", f"task-definition/{family}")},
        "Input": json.dumps({"taskRoleArn": role}),
    }


def by_the_way(name: str) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield calls about things of the team web that also reach for something called ``name``."""
    secrets, queue = [{"name": "A", "valueFrom": name}], arn("sqs", name)
    group, listener = GROUP.replace("web", name), {"ListenerArn": GIVEN["elbv2"]["ListenerArn"]}
    service = {"cluster": "web", "service": "web"}
    yield "ecs:RegisterTaskDefinition", _defining(secrets=secrets)
    yield "ecs:RegisterTaskDefinition", _defining(logConfiguration={"secretOptions": secrets})
    files = {"secretFiles": [{"path": "/run/secrets/a", "content": secrets[0]["valueFrom"]}]}
    yield "ecs:RegisterTaskDefinition", _defining(dockerLabels={"io.synod.options": json.dumps(files)})
    yield "ecs:RegisterTaskDefinition", _defining(repositoryCredentials={"credentialsParameter": name})
    yield "ecs:RegisterTaskDefinition", {**_defining(), "taskRoleArn": f"role/web/{name}"}
    for container in (
        {"secrets": secrets},
        {"logConfiguration": {"secretOptions": secrets}},
        {"jobRoleArn": name},
    ):
        yield "batch:RegisterJobDefinition", {"jobDefinitionName": "web", "containerProperties": container}
    yield "batch:SubmitJob", {"jobQueue": name, "jobDefinition": "web"}
    yield "batch:SubmitJob", {"jobQueue": "default", "jobDefinition": name}
    yield "batch:CreateJobQueue", {"jobQueueName": "web", "schedulingPolicyArn": name}
    yield "ecs:UpdateService", {**service, "loadBalancers": [{"targetGroupArn": group}]}
    for target in (_running(cluster=name), _running(family=name), _running(role=name)):
        yield "events:PutTargets", {"Rule": "web", "Targets": [target]}
        yield "scheduler:CreateSchedule", {"Name": "web", "Target": target}
    for sink in (queue, arn("events", f"api-destination/{name}")):
        yield "events:PutTargets", {"Rule": "web", "Targets": [{"Arn": sink}]}
    yield (
        "events:PutTargets",
        {"Rule": "web", "Targets": [{**_running(), "DeadLetterConfig": {"Arn": queue}}]},
    )
    yield "events:PutRule", {"Name": "web", "EventBusName": name}
    yield "events:PutEvents", {"Entries": [{"EventBusName": "web"}, {"EventBusName": name}]}
    yield "events:UpdateEventBus", {"Name": name}
    for resource in (f"event-bus/{name}", f"rule/{name}/web"):
        yield "events:TagResource", {"ResourceARN": arn("events", resource)}
    yield "scheduler:CreateSchedule", {"Name": "web", "Target": {"Arn": arn("events", f"event-bus/{name}")}}
    yield "scheduler:DeleteSchedule", {"Name": "web", "GroupName": name}
    redrive = json.dumps({"deadLetterTargetArn": queue})
    yield "sqs:CreateQueue", {"QueueName": "web.fifo", "Attributes": {"RedrivePolicy": redrive}}
    yield "elbv2:CreateRule", {**listener, "Actions": [{"TargetGroupArn": group}]}
    yield "elbv2:ModifyListener", {**listener, "Certificates": [{"CertificateArn": name}]}
    yield (
        "logs:PutMetricFilter",
        {"logGroupName": "web", "metricTransformations": [{"metricNamespace": name}]},
    )
    yield "cloudwatch:PutCompositeAlarm", {"AlarmName": "web", "AlarmRule": f"OK({name})"}
    yield "cloudwatch:DescribeAlarms", {"ChildrenOfAlarmName": name}
    yield "secretsmanager:BatchGetSecretValue", {"SecretIdList": ["web", name]}


@pytest.mark.parametrize(("name", "outcome"), [("web", "Reached"), ("db", "is not authorized")])
async def test_a_team_does_not_get_out_by_way_of_its_own_things(name: str, outcome: str) -> None:
    app, services = guarded(), {service.name: service for service in SERVICES}
    for action, params in by_the_way(name):
        service, operation = action.split(":")
        reply = await app.respond(call_of("team", services[service], operation, params))
        assert outcome in str(reply), (action, params)


async def test_planted_holes_are_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    unchecked = replace(ecs.SERVICE, rights={"StopTask": lambda _call: ()})
    assert "StopTask by powerless: allowed" in await deviations(unchecked, ["StopTask"])
    lax = replace(ecs.SERVICE.permissions, read=["ecs:De*"], shared=["ecs:Register*"])
    monkeypatch.setattr("tests.support.api.signed.BUILTIN", Builtin([lax]))
    assert await deviations(ecs.SERVICE, ["DeleteCluster"]) == ["DeleteCluster by reader: allowed"]
    assert await deviations(ecs.SERVICE, ["RegisterTaskDefinition"]) == [
        "RegisterTaskDefinition by other: allowed"
    ]
