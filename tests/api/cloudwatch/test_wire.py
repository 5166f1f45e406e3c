"""CloudWatch's three protocols, compressed bodies, and who may use which metrics."""

import gzip
import random
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import boto3
import cbor2
import pytest
from botocore.awsrequest import AWSRequest
from botocore.config import Config

from journal.http import Request
from synod.api import cloudwatch
from synod.api.aws import requests
from synod.api.aws.errors import ApiError
from synod.api.aws.model import load
from synod.api.aws.protocols import CBOR, cbor
from synod.api.aws.shapes import answer
from tests.agent.world import CLUSTER
from tests.api.world import KEYS
from tests.support.api.callers import guarded, model_of, signed_by
from tests.support.api.tenants import Refused, shared_cluster
from tests.support.api.wire import received, sent

PROTOCOLS = ("json", "query", "smithy-rpc-v2-cbor")
THEIRS, OURS = model_of("cloudwatch", "2010-08-01"), load("cloudwatch", "2010-08-01")
PUT = {"Namespace": "web", "MetricData": [{"MetricName": "m", "Value": 1, "Timestamp": 1.5}]}


def test_boto3_in_each_protocol_with_two_processes(served, monkeypatch) -> None:
    def client(endpoint: str, protocol: str):
        config = Config(retries={"total_max_attempts": 1})
        monkeypatch.setattr("botocore.model.PRIORITY_ORDERED_SUPPORTED_PROTOCOLS", [protocol])
        made = boto3.client(
            "cloudwatch", "us-east-1", endpoint_url=f"http://{endpoint}", config=config, **KEYS
        )
        made.meta.events.register("before-send", lambda request, **_: headers.append(request.headers))
        return closing(made)

    now, headers = datetime.now(UTC), []
    for protocol, kind in zip(PROTOCOLS, (b"json", b"form", b"cbor"), strict=True):
        with client(served.endpoints[0], protocol) as one, client(served.endpoints[1], protocol) as two:
            data = [{"MetricName": protocol, "Value": value, "Timestamp": now} for value in range(400)]
            one.put_metric_data(Namespace="wire", MetricData=data)
            assert headers[-1]["Content-Encoding"] == b"gzip" and kind in headers[-1]["Content-Type"]
            times = {"StartTime": now, "EndTime": now + timedelta(minutes=1), "Period": 60}
            found = two.get_metric_statistics(
                Namespace="wire", MetricName=protocol, Statistics=["Sum"], **times
            )
            assert [point["Sum"] for point in found["Datapoints"]] == [79_800]
            with pytest.raises(two.exceptions.InvalidParameterValueException) as raised:
                two.put_metric_data(Namespace="AWS/ECS", MetricData=data[:1])
            assert raised.value.response["Error"]["Code"] == "InvalidParameterValue"


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_the_signature_is_of_the_compressed_body_and_refusals_can_be_read(protocol: str) -> None:
    app, plain = guarded([cloudwatch.SERVICE]), sent(THEIRS, "PutMetricData", PUT, protocol)
    packed = gzip.compress(plain.body)

    async def code(caller: str, body: bytes, in_its_place: bytes = b"") -> str:
        headers = {**plain.headers, "content-encoding": "gzip", "content-length": str(len(body))}
        signed = signed_by(
            caller, "monitoring", AWSRequest("POST", f"http://api.example{plain.path}", headers, body)
        )
        reply = await app.respond(replace(signed, body=in_its_place or body))
        return received(THEIRS, OURS.operations["PutMetricData"], reply, protocol)["Error"]["Code"]

    assert await code("team", packed) == "Reached"
    assert await code("other", packed) == "AccessDenied"
    assert await code("unsigned", packed) == "MissingAuthenticationToken"
    assert await code("admin", packed, gzip.compress(plain.body, mtime=1)) == "SignatureDoesNotMatch"
    for body in (packed[:-1], packed + packed, plain.body):
        assert await code("team", body) == "MalformedQueryString"
    assert (
        await code("team", gzip.compress(b" " * (app.api.settings.body_bytes_max + 1)))
        == "RequestEntityTooLarge"
    )


def test_cbor_has_the_types_that_the_go_sdk_insists_on() -> None:
    operation = OURS.operations["GetMetricStatistics"]
    reply = CBOR.answer(
        OURS, operation, answer(operation.output, {"Datapoints": [{"Timestamp": 5, "Sum": 2}]}), ""
    )
    assert (reply.content_type, reply.headers["smithy-protocol"]) == ("application/cbor", "rpc-v2-cbor")
    (point,) = cbor2.loads(reply.body)["Datapoints"]
    assert point["Timestamp"] == datetime.fromtimestamp(5, UTC) and isinstance(point["Sum"], float)
    reply = CBOR.failure(OURS, ApiError("InvalidParameterValue", "why"), "")
    assert cbor2.loads(reply.body)["__type"] == "com.amazonaws.cloudwatch#InvalidParameterValueException"
    assert reply.headers["x-amzn-query-error"] == "InvalidParameterValue;Sender"


def test_cbor_requests_that_name_nothing() -> None:
    def problem(path: str, named: str = "rpc-v2-cbor") -> str:
        return str(requests.read(Request("POST", path, "", {"smithy-protocol": named}), [OURS], None).problem)

    good = "/service/GraniteServiceVersion20100801/operation/ListMetrics"
    assert problem(good) == problem(good.replace("/Granite", "/com.amazonaws.cloudwatch.Granite")) == "None"
    assert "expected rpc-v2-cbor, got 'rpc-v3'" in problem(good, "rpc-v3")
    assert "names no operation" in problem("/")
    assert "Other:ListMetrics is not supported here" in problem("/service/Other/operation/ListMetrics")
    assert "has no operation 'ListMetricsX'" in problem(f"{good}X")


def test_any_cbor_body_is_plain_values_or_refused() -> None:
    assert cbor.load(b"\xbfaa\xc1\x05ab\x9f\xf7\xf9\x3c\x00\xff\xff") == {"a": 5, "b": [None, 1.0]}
    for body, said in {
        b"\xa0\x00": "not one CBOR map",
        b"\x80": "not one CBOR map",
        b"\xa1\x01\x01": "keys are not all strings",
        b"\xa2aa\x01aa\x02": "(?i)duplicate",
        b"\xa1aa\xd8\x23aa": "a tag other than 1",
        b"\xa1aa\xd8\x1c\x81\xd8\x1d\x00": "a tag other than 1",
        b"\xa1aa\xc1aa": "a time is not a number",
        b"\xa1aa\xf0": "a simple value",
        b"\xa1aa" + b"\x81" * 5_000 + b"\0": "depth",
    }.items():
        with pytest.raises(ApiError, match=said):
            cbor.load(body)
    rng, good = random.Random(32), sent(THEIRS, "PutMetricData", PUT, PROTOCOLS[2]).body
    for _ in range(5_000):
        place = rng.randrange(len(good))
        with suppress(ApiError):
            value = cbor.load(
                good[:place] + rng.randbytes(rng.randrange(3)) + good[place + rng.randrange(3) :]
            )
            assert isinstance(value, dict)


async def test_a_team_reaches_only_its_own_metrics(tmp_path, autojump_clock) -> None:
    async def allowed(action: str, **params) -> set[str]:
        callers = set()
        for caller in ("data", "zebra", "owner"):
            try:
                await it.aws(caller, f"cloudwatch:{action}", **params)
                callers.add(caller)
            except Refused as error:
                assert "is not authorized" in str(error)
        return callers

    async def readers(namespace: str, **dimensions: str) -> set[str]:
        metric = {"Namespace": namespace, "MetricName": "m"}
        metric["Dimensions"] = [{"Name": name, "Value": value} for name, value in dimensions.items()]
        query = {"Id": "m", "MetricStat": {"Metric": metric, "Period": 60, "Stat": "Sum"}}
        times = {"StartTime": 0, "EndTime": 60}
        callers = await allowed("GetMetricStatistics", Period=60, Statistics=["Sum"], **metric, **times)
        assert callers == await allowed("GetMetricData", MetricDataQueries=[query], **times)
        return callers

    async with shared_cluster(tmp_path, schedulers=0) as it:
        for namespace, teams in {"data": {"data"}, "zebra/x": {"zebra"}, "database": set()}.items():
            data = [{"MetricName": "m", "Value": 1}]
            assert await allowed("PutMetricData", Namespace=namespace, MetricData=data) == teams
            assert await readers(namespace) == teams
        await it.aws("data", "CreateService", serviceName="data-web", taskDefinition="data-f", desiredCount=0)
        assert await readers("AWS/ECS", ClusterName=CLUSTER, ServiceName="data-web") == {"data", "owner"}
        assert await readers("AWS/ECS", ClusterName=CLUSTER) == {"owner"}
        assert await readers("AWS/ECS", ClusterName="elsewhere", ServiceName="data-web") == set()
        assert await readers("AWS/ECS/ManagedScaling", ClusterName=CLUSTER, ServiceName="data-web") == {
            "owner"
        }
        assert await readers("AWS/SQS", QueueName="zebra-jobs") == {"zebra"}
        assert await readers("AWS/ApplicationELB", LoadBalancer="app/data/1") == {"data"}
        both = {"LoadBalancer": "app/data/1", "TargetGroup": "targetgroup/zebra-web/1"}
        assert await readers("AWS/ApplicationELB", **both) == {"zebra"}

        await it.aws("zebra", "sqs:CreateQueue", QueueName="zebra-jobs")
        listed = (await it.aws("data", "cloudwatch:ListMetrics"))["Metrics"]
        assert {metric["Namespace"] for metric in listed} - {"AWS/ECS"} == {"data", "ECS/ContainerInsights"}
