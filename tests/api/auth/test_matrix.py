"""Every operation of the API, by every kind of user: allowed or refused as ``docs/users.md`` says.

Requests are made from botocore's models and signed, so a new service is covered without a line here. They are
all about things named ``web``. What is expected is written down apart from the policies.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache
from typing import Any
from unittest import mock
from urllib.parse import urlencode, urlsplit

import botocore.auth
import pytest
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.serialize import create_serializer
from botocore.session import Session

from api import ecs
from api.auth.limits import Shares
from api.auth.policy.builtin import Builtin
from api.auth.policy.principals import Attached
from api.aws.errors import ApiError
from api.core.app import App
from api.core.calls import Service
from api.services import SERVICES
from cluster import keys
from cluster.records.names import Namespace
from journal.http import Request
from journal.security.policy import Caller
from journal.types import Revision
from tests.api.auth.test_gate import ELSEWHERE, NOW, World, of_user

USERS = {
    "admin": Attached(name="admin"),
    "reader": Attached(name="read-only"),
    "team": Attached(name="team", clusters=("web",)),
    "other": Attached(name="team", clusters=("db", "we", "web-2", "default")),
    "powerless": Attached(name="team"),
}
CALLERS = (*USERS, "stranger", "unsigned")

FREE = "sts:GetCallerIdentity"
READS = r".*:(Describe|List|Get|Filter|Test|DiscoverInstances).*"
VALUES = r"secretsmanager:Get.*|ssm:Get.*"
SHARED = r"""
    ecs:(ListClusters|ListAccountSettings|DescribeTaskDefinition|ListTaskDefinition.*)
    | logs:DescribeLogGroups | secretsmanager:(ListSecrets|GetRandomPassword) | ssm:DescribeParameters
    | elbv2:Describe.* | events:(ListRule.*|ListEventBuses|TestEventPattern) | scheduler:ListSchedule.*
    | sqs:ListQueues | servicediscovery:(GetOperation|ListNamespaces|ListServices)
"""
"""What a team may do that is not about its own things."""
NO_TEAM = r"""
    ecs:(Put|Delete)AccountSetting.* | ec2:.* | elbv2:RegisterTargets
    | events:(PutEvents|DescribeEventBus|ListApiDestinations|Create.*)
"""
"""What no team may do."""


def arn(service: str, resource: str) -> str:
    return f"arn:aws:{service}:us-east-1:123456789012:{resource}"


SPACE = Namespace(name="web.internal")
GROUP = arn("elasticloadbalancing", "targetgroup/web/1")
GIVEN: dict[str, dict[str, Any]] = {
    "ecs": {
        **dict.fromkeys(("cluster", "clusterName", "clusters"), "web"),
        "resourceArn": arn("ecs", "service/web/api"),
        "serviceDeploymentArns": arn("ecs", "service-deployment/web/api/1"),
        "serviceRevisionArns": arn("ecs", "service-revision/web/api/1"),
    },
    "elbv2": {
        **dict.fromkeys(("TargetGroupArn", "ResourceArns"), GROUP),
        "LoadBalancerArn": arn("elasticloadbalancing", "loadbalancer/app/web/1"),
        "ListenerArn": arn("elasticloadbalancing", "listener/app/web/1/2"),
        "RuleArn": arn("elasticloadbalancing", "listener-rule/app/web/1/2/3"),
        "CertificateArn": "web",
    },
    "events": {"ResourceARN": arn("events", "rule/web")},
    "servicediscovery": {
        **dict.fromkeys(("Id", "ServiceId", "NamespaceId", "ResourceARN"), SPACE.id),
        **dict.fromkeys(("Name", "NamespaceName"), SPACE.name),
    },
    "logs": {"logGroupName": "/ecs/web", "resourceArn": arn("logs", "log-group:/ecs/web")},
    "secretsmanager": {"SecretIdList": "web"},
}
"""Parameters that are optional, or for which the word web will not do; of a list, its one item."""


def expected(action: str) -> set[str]:
    def among(pattern: str) -> bool:
        return re.fullmatch(pattern, action, re.VERBOSE) is not None

    may = {"reader": among(READS) and not among(VALUES), "team": not among(NO_TEAM), "other": among(SHARED)}
    return set(USERS) if among(FREE) else {"admin", *(name for name in may if may[name])}


def sample(shape: Any, given: Mapping[str, Any], name: str = "") -> Any:
    if shape.type_name == "structure":
        names = [each for each in shape.members if each in shape.required_members or each in given]
        return {each: sample(shape.members[each], given, each) for each in names}
    if shape.type_name == "list":
        return [sample(shape.member, given, name)]
    return given.get(name) or {"string": "web", "boolean": True, "map": {}}.get(shape.type_name, 1)


@cache
def model_of(name: str, version: str) -> Any:
    return Session().get_service_model(name, version)


def signed_by(caller: str, service: str, asked: AWSRequest) -> Request:
    if caller != "unsigned":
        with mock.patch.object(
            botocore.auth, "get_current_datetime", lambda: datetime.fromtimestamp(NOW, UTC)
        ):
            botocore.auth.SigV4Auth(Credentials(caller, "secret"), service, "us-east-1").add_auth(asked)
    sent = asked.prepare()
    headers = {name.lower(): value for name, value in sent.headers.items()} | {"host": "api.example"}
    url = urlsplit(sent.url)
    return Request(sent.method, url.path, url.query, headers, asked.body or b"", Caller(address=ELSEWHERE))


def call_of(
    caller: str, service: Service[Any], name: str, params: Mapping[str, Any] | None = None
) -> Request:
    model = model_of(service.name, service.version)
    operation = model.operation_model(name)
    if params is None:
        params = sample(operation.input_shape, GIVEN.get(service.name, {})) if operation.input_shape else {}
    made = create_serializer(model.resolved_protocol, False).serialize_to_request(params, operation)
    url = f"http://api.example{made['url_path']}?{urlencode(made['query_string'], doseq=True)}"
    asked = AWSRequest(made["method"], url, made["headers"], made["body"])
    return signed_by(caller, model.signing_name, asked)


class Empty:
    """A journal without records."""

    async def get(self, _key: bytes) -> None:
        return None


@pytest.fixture(autouse=True)
def only_rights(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("api.core.app.check", lambda _shape, _params: None)
    monkeypatch.setattr("api.core.app.JournalOf", lambda _journal, _name: Empty())


def guarded(services: Iterable[Service[Any]] = SERVICES) -> App:
    """Return an application whose handlers only say that they were reached."""

    async def reached(_call: Any) -> Mapping[str, Any]:
        raise ApiError("Reached", "")

    world = World(shares=Shares(1, 10_000, 1))
    for name, policy in USERS.items():
        for key, record in of_user(name, policy, name, "secret").items():
            world.copy.put(key, record)
    world.app.api.live.state.load([(keys.namespace(SPACE.id), SPACE.pack(), Revision(1))], Revision(1))
    stubs = [replace(each, handlers=dict.fromkeys(each.handlers, reached)) for each in services]
    return App(world.app.api, stubs, world.gate)


async def deviations(service: Service[Any], operations: Iterable[str]) -> list[str]:
    app, found = guarded([service]), []
    for name in operations:
        for caller in CALLERS:
            reply = await app.respond(call_of(caller, service, name))
            is_reached = "Reached" in f"{reply.body!r} {reply.headers}"
            if is_reached is not (caller in expected(f"{service.name}:{name}")) or reply.status >= 500:
                found.append(f"{name} by {caller}: {'allowed' if is_reached else reply.body.decode()}")
    return found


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
    yield "ecs:RegisterTaskDefinition", _defining(repositoryCredentials={"credentialsParameter": name})
    yield "ecs:RegisterTaskDefinition", {**_defining(), "taskRoleArn": f"role/web/{name}"}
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
    yield "scheduler:DeleteSchedule", {"Name": "web", "GroupName": name}
    redrive = json.dumps({"deadLetterTargetArn": queue})
    yield "sqs:CreateQueue", {"QueueName": "web.fifo", "Attributes": {"RedrivePolicy": redrive}}
    yield "elbv2:CreateRule", {**listener, "Actions": [{"TargetGroupArn": group}]}
    yield "elbv2:ModifyListener", {**listener, "Certificates": [{"CertificateArn": name}]}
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
    monkeypatch.setattr("tests.api.auth.test_gate.BUILTIN", Builtin([lax]))
    assert await deviations(ecs.SERVICE, ["DeleteCluster"]) == ["DeleteCluster by reader: allowed"]
    assert await deviations(ecs.SERVICE, ["RegisterTaskDefinition"]) == [
        "RegisterTaskDefinition by other: allowed"
    ]
