"""Every kind of user, and a signed call of any operation."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache
from typing import Any
from unittest import mock
from urllib.parse import urlencode, urlsplit

import botocore.auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.model import ServiceModel
from botocore.serialize import create_serializer

from cluster import keys
from cluster.records.names import Namespace
from journal.http import Request
from journal.security.policy import Caller
from journal.types import Revision
from synod.api.auth.limits import Shares
from synod.api.auth.policy.principals import Attached
from synod.api.aws.errors import ApiError
from synod.api.core.app import App
from synod.api.core.calls import Service
from synod.server.services import SERVICES
from tests.support.api.models import LOADER
from tests.support.api.signed import ELSEWHERE, NOW, World, of_user

USERS = {
    "admin": Attached(name="admin"),
    "reader": Attached(name="read-only"),
    "team": Attached(name="team", clusters=("web",)),
    "other": Attached(name="team", clusters=("db", "we", "web-2", "default")),
    "powerless": Attached(name="team"),
}
CALLERS = (*USERS, "stranger", "unsigned")


def arn(service: str, resource: str) -> str:
    return f"arn:aws:{service}:us-east-1:123456789012:{resource}"


SPACE = Namespace(name="web.internal")
GROUP = arn("elasticloadbalancing", "targetgroup/web/1")
GIVEN: dict[str, dict[str, Any]] = {
    "batch": {"resourceArn": arn("batch", "job-queue/web")},
    "application-autoscaling": {
        "ServiceNamespace": "ecs",
        "ScalableDimension": "ecs:service:DesiredCount",
        "ResourceId": "service/web/api",
    },
    "cloudwatch": {
        **dict.fromkeys(("Namespace", "MetricName"), "web"),
        "MetricStat": {},
        "AlarmRule": "TRUE",
        "Statistic": "Sum",
        "Period": 60,
    },
    "ecs": {
        **dict.fromkeys(("cluster", "clusterName", "clusters"), "web"),
        "capacityProviders": "FARGATE",
        "resourceArn": arn("ecs", "service/web/api"),
        "serviceDeploymentArn": arn("ecs", "service-deployment/web/api/1"),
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
    "iam": {
        "PolicyArn": "arn:aws:iam::123456789012:policy/web",
        "PermissionsBoundary": "arn:aws:iam::123456789012:policy/web",
        "PolicySourceArn": "arn:aws:iam::123456789012:role/web",
    },
    "servicediscovery": {
        **dict.fromkeys(("Id", "ServiceId", "NamespaceId", "ResourceARN"), SPACE.id),
        **dict.fromkeys(("Name", "NamespaceName"), SPACE.name),
    },
    "logs": {"logGroupName": "/ecs/web", "resourceArn": arn("logs", "log-group:/ecs/web")},
    "secretsmanager": {"SecretIdList": "web"},
}
"""Parameters that are optional, or for which the word web will not do; of a list, its one item."""


def sample(shape: Any, given: Mapping[str, Any], name: str = "") -> Any:
    if shape.type_name == "structure":
        names = [each for each in shape.members if each in shape.required_members or each in given]
        return {each: sample(shape.members[each], given, each) for each in names}
    if shape.type_name == "list":
        return [sample(shape.member, given, name)]
    return given.get(name) or {"string": "web", "boolean": True, "map": {}}.get(shape.type_name, 1)


@cache
def model_of(name: str, version: str) -> Any:
    return ServiceModel(LOADER.load_service_model(name, "service-2", version), name)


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
    return App(replace(world.app.api, teams=world.gate.teams), stubs, world.gate)
