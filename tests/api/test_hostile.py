"""No value, in any place of any served operation or route, gives a 500.

Each request is a good one about things that exist, but for one place of its model, so that it gets as far
into its handler as that value lets it. ``SYNOD_HOSTILE_VALUES=1000`` tries every value in every place.
"""

import json
import os
import random
import re
from collections.abc import Iterator
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Any
from urllib.parse import quote

import pytest
import trio

from cluster.feed import share
from cluster.iam.trust import OF_TASKS
from cluster.records.protections import Protection
from journal.http import Request
from journal.offers import DeleteRange, Offer, prefix_range
from synod.api.core.app import App
from synod.api.ecs.arns import EcsArns
from synod.api.stream.hub import Hub
from synod.api.stream.route import Stream
from synod.server.services import SERVICES, routes
from tests.agent.world import CLUSTER
from tests.api.virtual import Client, Failed
from tests.api.world import RESOURCES
from tests.harness.sets import in_ci
from tests.support.api.blox_requests import of_blox
from tests.support.api.callers import arn, model_of
from tests.support.api.ec2 import network_for, tcp
from tests.support.api.served import CONTAINER, served
from tests.support.api.unenforced import accepting
from tests.support.api.wire import sent

VALUES = int(os.environ.get("SYNOD_HOSTILE_VALUES", "2"))
"""Tried in each place."""
MARK = 7654321
"""Stands in a request for the value, which botocore might refuse to write."""
DEPTH_MAX = 6
DIGITS = "9" * 5_000
"""More than ``int`` converts."""

NUMBERS = ["0", "-1", "2147483647", "-2147483648", "9223372036854775807", "9" * 400, DIGITS, "1e308", "1e999"]
NUMBERS += ["-1e308", "0.5", "NaN", "253402300799", "-62135596800", "null", '"1"', "[]"]
TEXTS = [
    *("", " ", "\0", "\n", "\ud800", "²", "٣", "İ\U0001f600", "-1", "1e999", "nan", "9" * 400),
    *(DIGITS, "x" * 70_000, "{}", "[]", "null"),
    *("/", ":", "*", "%", "%zz", "../..", "a/b/c", "a:b", "arn:", "arn:aws:::::", "http://[", "[::1"),
    *("a{99999999999}", "(" * 500, "[" * 2_000, '{"a":' * 600 + "1" + "}" * 600, '{"a":[1e999]}'),
    *('{"a":["\\ud800"]}', '{"\\ud800":1}', '{"instanceId":"\\ud800"}', f'{{"a":{DIGITS}}}'),
    *("at(9999-12-31T23:59:59)", "at(0001-01-01T00:00:00)", "rate(9999999 days)", "cron(² * * * ? *)"),
    *("registeredAt > 0001-01-01T00:00:00+99:99", "attribute:a =~ a{²}"),
]  # fmt: skip


def texts(good: str) -> list[str]:
    """Return the hostile texts, and those that begin as a good one."""
    ends = ("\0", "/", ":", ":²", f":{DIGITS}", f"/{DIGITS}", "\n", "é" * 300)
    return [
        *TEXTS,
        *(good + end for end in ends),
        good[:-1],
        *(re.sub(r"\d+", n, good) for n in ("²", DIGITS)),
    ]


# -- operations -------------------------------------------------------------------------

QUEUE = "http://any/123456789012/web"
POLICY = '{"Statement": {"Effect": "Allow", "Principal": {"AWS": "123456789012"}}}'
GOOD: dict[str, dict[str, Any]] = {
    "batch": {
        "containerProperties": {},
        "image": "web",
        "vcpus": 1,
        "memory": 8,
        "computeEnvironment": CLUSTER,
        "computeEnvironmentOrder": "",
        "resourceArn": arn("batch", "job-queue/default"),
        "tags": {"web": "web"},
    },
    "cloudwatch": {
        **dict.fromkeys(("Namespace", "MetricName"), "web"),
        **dict.fromkeys(("MetricData", "MetricStat"), ""),
        **dict.fromkeys(("Period", "EndTime"), 60),
        **dict.fromkeys(("Stat", "Statistics"), "Sum"),
        **dict.fromkeys(("Value", "Threshold", "EvaluationPeriods"), 1),
        "Statistic": "Sum",
        "ComparisonOperator": "LessThanThreshold",
        "StateValue": "OK",
        "AlarmRule": "ALARM(web)",
        "ResourceARN": arn("cloudwatch", "alarm:web"),
    },
    "application-autoscaling": {
        "ServiceNamespace": "ecs",
        "ScalableDimension": "ecs:service:DesiredCount",
        "ResourceId": f"service/{CLUSTER}/web",
        **dict.fromkeys(("MinCapacity", "MaxCapacity", "MetricIntervalLowerBound"), 1),
        **dict.fromkeys(("ScalableTargetAction", "StepScalingPolicyConfiguration", "StepAdjustments"), ""),
        "AdjustmentType": "ExactCapacity",
        "Schedule": "rate(1 hour)",
    },
    "ec2": {
        "CidrBlock": "10.0.2.0/24",
        **dict.fromkeys(("DestinationCidrBlock", "CidrIpv4"), "0.0.0.0/0"),
        "IpPermissions": [tcp(80)],
        "Key": "web",
    },
    "ecs": {
        "cluster": CLUSTER,
        "resourceArn": arn("ecs", f"cluster/{CLUSTER}"),
        "taskDefinition": "web:1",
        "containerDefinitions": [CONTAINER],
        "desiredCount": 1,
        "value": "enabled",
        "key": "web",
        "settings": [{"name": "containerInsights", "value": "disabled"}],
        "serviceDeploymentArn": arn("ecs", f"service-deployment/{CLUSTER}/web/1"),
        "serviceDeploymentArns": arn("ecs", f"service-deployment/{CLUSTER}/web/1"),
        "serviceRevisionArns": arn("ecs", f"service-revision/{CLUSTER}/web/1"),
        "force": True,
    },
    "elbv2": {"Name": "web", "Port": 8080, "Protocol": "HTTP", "Field": "path-pattern", "Values": "/a"},
    "events": {
        "EventPattern": '{"a":[1]}',
        "Event": "{}",
        "Detail": "{}",
        "Source": "web",
        "DetailType": "web",
        "Arn": arn("sqs", "web"),
        "ResourceARN": arn("events", "rule/web"),
    },
    "logs": {"logGroupName": "web", "policyName": "web", "policyDocument": POLICY, "metricValue": "1"},
    "iam": {
        "AssumeRolePolicyDocument": json.dumps(OF_TASKS),
        "PolicyDocument": '{"Statement": {"Effect": "Allow", "Action": "*", "Resource": "*"}}',
        "VersionId": "v2",
    },
    "scheduler": {
        "ScheduleExpression": "rate(1 hour)",
        "Arn": arn("sqs", "web"),
        "Input": "{}",
        "RoleArn": "arn:aws:iam::123456789012:role/web",
        "ClientToken": "web",
        "Mode": "OFF",
        "ResourceArn": arn("scheduler", "schedule-group/web"),
    },
    "secretsmanager": {"SecretString": "web", "SecretIdList": "web", "ResourcePolicy": POLICY, "Key": "web"},
    "servicediscovery": {"NamespaceName": "web", "Attributes": {"AWS_INSTANCE_IPV4": "127.0.0.1"}},
    "sqs": {"QueueUrl": QUEUE},
    "ssm": {"Type": "String", "Path": "/", "ResourceType": "Parameter", "Overwrite": True},
}
"""By the name of a member, where it is optional or the word web will not do; of a list, its one item."""
KEYS = {
    "sqs": ("RedrivePolicy", "VisibilityTimeout", "Policy", "FifoQueue"),
    "servicediscovery": ("AWS_INSTANCE_PORT", "AWS_INSTANCE_IPV4"),
}
"""Of maps, those that mean something."""
NAMES = {"Name", "QueueName", "serviceName", "clusterName", "logGroupName", "jobQueueName"}
NAMES |= {"RoleName", "PolicyName"}
ATTRIBUTES = {
    "ModifyListenerAttributes": "routing.http.response.server.enabled",
    "ModifyLoadBalancerAttributes": "deletion_protection.enabled",
    "ModifyTargetGroupAttributes": "stickiness.enabled",
}
REFUSED = {
    "ecs": {
        *("SubmitContainerStateChange", "SubmitTaskStateChange", "UpdateContainerAgent", "DeleteCluster"),
        *("ContinueServiceDeployment", "StopServiceDeployment"),
    },
    "elbv2": {"AddListenerCertificates", "RemoveListenerCertificates"},
    "logs": {"PutLogEvents"},
    "secretsmanager": {"RotateSecret"},
}
"""Operations whose good request is refused too: always, or for what this API lacks (a certificate, a log)."""


def sample(shape: Any, good: dict[str, Any], name: str = "") -> Any:
    given = good.get(name)
    match shape.type_name:
        case "structure":
            names = [each for each in shape.members if each in shape.required_members or each in good]
            return {each: sample(shape.members[each], good, each) for each in names}
        case "list":
            return given if isinstance(given, list) else [sample(shape.member, good, name)]
        case "string":
            known = shape.metadata.get("enum") or ["web".ljust(shape.metadata.get("min", 0), "b")]
            return given if isinstance(given, str) else known[0]
        case "map":
            return given or {}
        case "blob":
            return b"web"
        case "boolean":
            return True
    return given if isinstance(given, int) else shape.metadata.get("min") or 1


def places(
    shape: Any, value: Any, good: dict[str, Any], keys: Any, path: tuple[str, ...] = ()
) -> Iterator[Any]:
    """Yield (path, what is good there, ``value`` with the mark there), for each text, number and time."""
    if len(path) > DEPTH_MAX:
        return
    match shape.type_name:
        case "structure":
            for name, member in shape.members.items():
                inner = value[name] if name in value else sample(member, good, name)
                for *found, marked in places(member, inner, good, keys, (*path, name)):
                    yield *found, {**value, name: marked}
        case "list":
            for *found, marked in places(shape.member, value[0], good, keys, path):
                yield *found, [marked]
        case "map":
            inner = sample(shape.value, good)
            yield (*path, "key"), "web", {**value, str(MARK): inner}
            for key in ("web", *keys):
                for *found, marked in places(shape.value, inner, good, keys, (*path, key)):
                    yield *found, {**value, key: marked}
        case "string":
            yield path, value, str(MARK)
        case "integer" | "long" | "double" | "float" | "timestamp":
            yield path, value, MARK


def filled(request: Request, value: str, is_text: bool) -> Request:
    """Return the request with the value, in each part's own encoding, where the mark was."""
    quoted = quote(value, safe="", errors="surrogatepass")
    if request.body.startswith(b"{"):
        mark, written = (f'"{MARK}"', json.dumps(value)) if is_text else (rf"{MARK}(\.0)?", value)
    else:
        mark, written = str(MARK), quoted
    return replace(
        request,
        path=request.path.replace(str(MARK), quoted),
        query_string=request.query_string.replace(str(MARK), quoted),
        body=re.sub(mark, lambda _: written, request.body.decode()).encode(),
    )


async def furnish(app: App, service: str, called: str, task: str) -> dict[str, Any]:
    """Make the things that a call is about, unless they are there; return the good values."""
    good, fresh = dict(GOOD.get(service, {})), f"n{app.api.rng.getrandbits(32)}"

    async def make(operation: str, of: str = service, **params: Any) -> Any:
        shape = model_of(of, None).operation_model(operation).input_shape
        with suppress(Failed):
            return await Client(app, of)(operation, **{**sample(shape, good), **params})

    if service in ("sqs", "events", "scheduler"):
        await make("CreateQueue", "sqs")
    match service:
        case "application-autoscaling":
            await make("RegisterTaskDefinition", "ecs", containerDefinitions=[CONTAINER])
            await make("CreateService", "ecs", cluster=CLUSTER, taskDefinition="web", desiredCount=0)
            good["ResourceARN"] = (await make("RegisterScalableTarget"))["ScalableTargetARN"]
            await make("PutScalingPolicy")
            await make("PutScheduledAction")
        case "ec2":
            await app.api.journal.offer(Offer((DeleteRange(*prefix_range(b"network/")),)))
            good |= await network_for(Client(app, "ec2"), called)
        case "cloudwatch":
            await make("PutMetricAlarm")
            if called == "PutCompositeAlarm":
                good["AlarmName"] = fresh
        case "batch" if "ComputeEnvironment" in called:
            good |= {"computeEnvironmentName": fresh, "type": "UNMANAGED"}
            await make("CreateComputeEnvironment", state="DISABLED")
            good |= {"computeEnvironmentName": f"{fresh}-new", "computeEnvironment": fresh}
        case "batch":
            good["jobDefinition"] = (await make("RegisterJobDefinition"))["jobDefinitionArn"]
            good["arn"] = good["arns"] = (await make("CreateSchedulingPolicy", name=fresh))["arn"]
            good["name"] = f"{fresh}-new"
            state = "DISABLED" if called == "DeleteJobQueue" else "ENABLED"
            good["jobQueue"] = (await make("CreateJobQueue", jobQueueName=fresh, state=state))["jobQueueArn"]
            if job := await make("SubmitJob", arrayProperties={"size": 2}):
                good |= {"jobId": job["jobId"], "jobs": f"{job['jobId']}:1"}
        case "ecs" if "CapacityProvider" in called:
            del good["cluster"]
            good |= {"autoScalingGroupProvider": "", "name": fresh}
            await make("CreateCapacityProvider")
            if called == "PutClusterCapacityProviders":
                good["cluster"] = CLUSTER
            good |= dict.fromkeys(("capacityProvider", "capacityProviders"), fresh)
            good |= {"weight": 1, "name": f"{fresh}-new" if called.startswith("Create") else fresh}
        case "ecs":
            made = await make("RegisterTaskDefinition")
            good["taskDefinition"] = made["taskDefinition"]["taskDefinitionArn"]
            await make("CreateService")
            made = await make("RegisterContainerInstance", totalResources=RESOURCES)
            instance = made["containerInstance"]["containerInstanceArn"]
            good |= {"task": task, "tasks": task, "service": "web"}
            good |= dict.fromkeys(("containerInstance", "containerInstances", "targetId"), instance)
            await make("PutAttributes")
        case "elbv2":
            group = (await make("CreateTargetGroup", Name=fresh))["TargetGroups"][0]
            action = {"Type": "forward", "TargetGroupArn": group["TargetGroupArn"]}
            await make("CreateLoadBalancer")
            good |= {
                "LoadBalancerArn": (await make("DescribeLoadBalancers", Names=["web"]))["LoadBalancers"][0][
                    "LoadBalancerArn"
                ]
            }
            await make("CreateListener", DefaultActions=[action])
            good |= {"ListenerArn": (await make("DescribeListeners"))["Listeners"][0]["ListenerArn"]}
            await make("CreateRule", Actions=[action])
            good |= {"RuleArn": (await make("DescribeRules"))["Rules"][0]["RuleArn"]}
            good |= dict.fromkeys(("TargetGroupArn", "ResourceArns"), group["TargetGroupArn"])
            good |= {"DefaultActions": [action], "Actions": [action], "Port": 8081}
            good["Priority"] = 2 + app.api.rng.randrange(40_000)
            good["Id"] = (await Client(app, "ecs")("ListContainerInstances", cluster=CLUSTER))[
                "containerInstanceArns"
            ][0].rpartition("/")[2]
            if called in ATTRIBUTES:
                good["Attributes"] = [{"Key": ATTRIBUTES[called], "Value": "false"}]
        case "events":
            await make("PutRule")
            if called.endswith("EventBus"):
                await app.api.journal.offer(Offer((DeleteRange(*prefix_range(b"events/bus/")),)))
            elif "Connection" in called or "ApiDestination" in called:
                good |= {
                    "AuthParameters": "",
                    "BasicAuthParameters": "",
                    "InvocationEndpoint": "https://hook.invalid",
                }
                await make("CreateConnection")
                good["ConnectionArn"] = (await make("DescribeConnection"))["ConnectionArn"]
                await make("CreateApiDestination")
        case "logs":
            await make("CreateLogGroup")
            await make("PutLogGroupDeletionProtection", deletionProtectionEnabled=False)
            await make("PutResourcePolicy")
            if called == "DeleteMetricFilter":
                await make("PutMetricFilter")
            good["logStreamName"] = fresh
            if called == "CreateLogStream":
                await make("CreateLogGroup", logGroupName=f"{fresh}-new")
            elif called != "PutLogEvents":  # no agent here has a log store, for which 5xx is right
                await make("CreateLogStream")
        case "iam":
            good |= dict.fromkeys(("RoleName", "PolicyName"), fresh)
            await make("CreateRole")
            good["PolicyArn"] = (await make("CreatePolicy"))["Policy"]["Arn"]
            if called not in ("DeleteRole", "DeletePolicy"):
                for operation in ("PutRolePolicy", "AttachRolePolicy", "CreatePolicyVersion"):
                    await make(operation)
            if called == "UpdateAssumeRolePolicy":
                good["PolicyDocument"] = good["AssumeRolePolicyDocument"]
            if called == "PutRolePermissionsBoundary":
                good["PermissionsBoundary"] = good["PolicyArn"]
            good["PolicySourceArn"] = f"arn:aws:iam::123456789012:role/{good.get('RoleName', 'web')}"
            good["ActionNames"] = "sqs:SendMessage"
        case "scheduler":
            await make("CreateScheduleGroup")
            await make("CreateSchedule")
        case "secretsmanager":
            await make("RestoreSecret")
            await make("CreateSecret")
            if called == "UpdateSecretVersionStage":
                good["MoveToVersionId"] = (await make("GetSecretValue"))["VersionId"]
        case "servicediscovery":
            kind = "PrivateDns" if "PrivateDns" in called else "Http"
            good["OperationId"] = (await make(f"Create{kind}Namespace", Name=fresh))["OperationId"]
            good["NamespaceId"] = good["Id"] = (await make("GetOperation"))["Operation"]["Targets"][
                "NAMESPACE"
            ]
            good["NamespaceName"] = fresh
            if "Namespace" not in called:
                made = (await make("CreateService", HealthCheckCustomConfig={}))["Service"]
                good |= {"ServiceId": made["Id"], "Id": made["Id"], "ResourceARN": made["Arn"]}
            if "Instance" in called:
                await make("RegisterInstance")
        case "sqs":
            await make("SetQueueAttributes", Attributes={"Policy": ""})  # a malformed one denies everything
            if "ChangeMessageVisibility" in called or "DeleteMessage" in called:
                await make("SendMessage")
                good["ReceiptHandle"] = (await make("ReceiveMessage"))["Messages"][0]["ReceiptHandle"]
        case "ssm":
            await make("PutParameter")
    if called.startswith("Create"):
        good |= dict.fromkeys(NAMES, f"{fresh}-new")
    return good


async def faults_of(
    app: App, service: Any, operations: Any, task: str, places_max: int = 0
) -> dict[str, str]:
    """Return, by place, a value that gave a 500. ``places_max``: of each operation, with one value each."""
    model, faults = model_of(service.name, service.version), {}
    signed = f"AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/{model.signing_name}/aws4_request"
    refused = {}

    async def respond(request: Request) -> Any:
        return await app.respond(replace(request, headers={**request.headers, "authorization": signed}))

    for name in operations:
        shape, rng = model.operation_model(name).input_shape, random.Random(name)
        good = await furnish(app, service.name, name, task)
        if (reply := await respond(sent(model, name, sample(shape, good) if shape else {}))).status >= 300:
            refused[name] = reply.body
        if not name.startswith(("Describe", "Get", "List")):
            good = await furnish(app, service.name, name, task)
        found = places(shape, sample(shape, good), good, KEYS.get(service.name, ())) if shape else ()
        if places_max:
            found = list(found)
            found = rng.sample(found, min(places_max, len(found)))
        for number, (path, usual, params) in enumerate(found):
            values = texts(usual) if isinstance(usual, str) else NUMBERS
            for count, value in enumerate(rng.sample(values, 1 if places_max else min(VALUES, len(values)))):
                if name.startswith("Create"):  # else all but the first would end at "it exists"
                    names = params.keys() & NAMES - {path[0]}
                    params.update(dict.fromkeys(names, f"web-{number}-{count}"))
                reply = await respond(filled(sent(model, name, params), value, isinstance(usual, str)))
                if reply.status >= 500:
                    faults[f"{name} {'.'.join(path)}"] = (
                        f"{value[:30]!a}…{value[-9:]!a}: {reply.body[:150]!r}"
                    )
    assert refused.keys() == REFUSED.get(service.name, set()) & {*operations}, str(refused)
    return faults


@pytest.mark.slow
@pytest.mark.parametrize("service", SERVICES, ids=lambda service: service.name)
@pytest.mark.parametrize("places_max", in_ci(1, [4, 0]), ids=["some places", "all places"])
async def test_no_value_in_any_operation_gives_a_500(
    service, places_max, tmp_path, monkeypatch, autojump_clock
):
    async with served(tmp_path, monkeypatch) as (app, task):
        await app.api.journal.offer(accepting(*Protection))  # so that their values reach the handlers
        last = ("Delete", "Deregister", "Create")
        operations = sorted(service.handlers, key=lambda name: (*map(name.startswith, last[::-1]), name))
        faults = await faults_of(app, service, operations, task, places_max)
    assert not faults, json.dumps(faults, indent=1)


async def test_a_planted_fault_is_found(tmp_path, monkeypatch, autojump_clock):
    monkeypatch.setattr("synod.api.ecs.definitions.cpu_units", int)
    monkeypatch.setitem(globals(), "DEPTH_MAX", 1)
    (ecs,) = (service for service in SERVICES if service.name == "ecs")
    async with served(tmp_path, monkeypatch) as (app, task):
        assert "RegisterTaskDefinition cpu" in await faults_of(app, ecs, ["RegisterTaskDefinition"], task)


@pytest.mark.parametrize(
    ("target", "body", "said"),
    [
        (
            "ListServiceDeployments",
            f'{{"service":"s","createdAt":{{"before":{"9" * 400}}}}}',
            "expected a time",
        ),
        (
            "RegisterContainerInstance",
            f'{{"totalResources":[{{"doubleValue":{"9" * 400}}}]}}',
            "expected a number",
        ),
    ],
    ids=["time", "double"],
)
async def test_a_number_that_no_float_holds(target, body, said, tmp_path, monkeypatch, autojump_clock):
    async with served(tmp_path, monkeypatch) as (app, _):
        headers = {"x-amz-target": f"AmazonEC2ContainerServiceV20141113.{target}"}
        reply = await app.respond(Request("POST", "/", "", headers, body.encode()))
    assert reply.status == 400 and said in reply.body.decode()


# -- routes -----------------------------------------------------------------------------

PARAMETERS = """
    after at cluster columns container deploymentToken entityVersion epoch follow have id ids lines service
    since span status terminal type until version wait
""".split()  # noqa: SIM905


def variations(
    method: str, path: str, query: str, body: bytes, rng: random.Random, values: int
) -> Iterator[Request]:
    """Yield a route's request with one hostile part: a parameter, a header, the path's end, the body."""

    def some() -> list[str]:
        return rng.sample([*TEXTS, *NUMBERS], min(values, len(TEXTS)))

    good = Request(method, path, query, {}, body)
    for name in PARAMETERS:
        others = [pair for pair in query.split("&") if not pair.startswith(f"{name}=")]
        marked = replace(good, query_string="&".join([*others, f"{name}={MARK}"]))
        yield from (filled(marked, value, True) for value in some())
    for value in some():
        raw = value.encode(errors="surrogatepass")
        yield filled(replace(good, path=f"{path.rpartition('/')[0]}/{MARK}"), value, True)
        yield replace(good, headers={"last-event-id": raw.decode("latin-1")})
        yield replace(good, body=raw)
        for name in json.loads(body or b"{}"):
            yield replace(good, body=json.dumps({**json.loads(body), name: value}).encode())


@pytest.mark.slow
@pytest.mark.parametrize("values", in_ci(1, [1, VALUES]))
async def test_no_value_in_any_route_gives_a_500(values, tmp_path, monkeypatch, autojump_clock):
    rng, faults = random.Random(1), {}
    async with served(tmp_path, monkeypatch) as (plain, task), trio.open_nursery() as nursery:
        api = plain.api
        async with share(api.journal) as feed:
            hub = Hub(api.journal, EcsArns(api.settings.region, api.settings.account), api.log)
            nursery.start_soon(hub.run)
            app = replace(plain, routes=routes(api, feed, Stream(hub), nursery))
            about = f"cluster={CLUSTER}&id={task}&ids={task}&terminal=x"
            asked = [
                (app.respond, method, route.path, "after=0" if route.path.endswith("/events") else about, b"")
                for route in app.routes
                for method in ("GET", "POST")
            ]
            for respond, *good in (*asked, *of_blox(app, hub, task)):
                for request in variations(*good, rng, values):
                    reply = await respond(request)
                    if reply.status == 405:
                        break
                    if reply.stream is not None:
                        async with aclosing(reply.stream):
                            with trio.move_on_after(0.01):
                                async for _ in reply.stream:
                                    pass
                    if reply.status == 500:
                        faults[good[1], request.query_string[-60:][:40]] = request.body[:80]
            nursery.cancel_scope.cancel()
    assert not faults, faults
