"""Each of AWS's protocols, both ways, against botocore's own serializers and parsers.

Random parameters of other services' operations are written as a client writes them, and read here; random
answers are written here, and read as the client reads them. Errors too.
"""

import random
from typing import Any

import pytest
from botocore.model import ServiceModel

from synod.api.aws import requests
from synod.api.aws.errors import ApiError
from synod.api.aws.model import Operation, load
from synod.api.aws.requests import Credential
from synod.api.aws.shapes import answer
from tests.harness.sets import in_ci
from tests.support.api.models import LOADER
from tests.support.api.wire import received, sent

SERVICES = in_ci(
    5,
    (
        *("ecs", "elbv2", "ec2", "batch", "route53"),  # one of each protocol
        *("logs", "events", "secretsmanager", "ssm", "servicediscovery", "dynamodb"),  # json
        *("sts", "autoscaling", "iam", "cloudformation", "sns", "rds"),  # query
        *("lambda", "efs", "apigateway", "iot"),  # rest-json
        "cloudfront",  # rest-xml
    ),
)
OPERATIONS_MAX = 40
TEXTS = ("a", "web-1", "a b", "größe 𝄞", "<&>\"'", " x\r\n\ty ", "a=b&c;d+e%20/f", "null")
PLAIN = ("a", "web-1", "a b", "x/y:z=%20&?")


@pytest.mark.slow
@pytest.mark.parametrize("name", SERVICES)
def test_parameters_and_answers_are_what_a_client_means(name: str) -> None:
    rng = random.Random(name)
    model, theirs = load(name), ServiceModel(LOADER.load_service_model(name, "service-2"), name)
    operations = sorted(model.operations.values(), key=lambda one: one.name)
    for operation in rng.sample(operations, min(OPERATIONS_MAX, len(operations))):
        if _streams(operation):
            continue
        params = _value(rng, operation.input, 0) if operation.input is not None else {}
        request = sent(theirs, operation.name, params)
        scope = Credential("a", "20260101", "us-east-1", model.signing_name)
        asked = requests.read(request, [load("sts"), load("ecs"), model], scope)
        assert asked.problem is None, (operation.name, asked.problem)
        assert asked.model is model and asked.operation is not None
        assert asked.operation.name == operation.name
        read = asked.protocol.parameters(operation, request, asked.form)
        if "rest-xml" in model.protocols:  # botocore writes carriage returns so that any reader drops them
            params = _without_returns(params)
        assert _whole(read) == _whole(params), operation.name
        if operation.output is None:
            continue
        said = _value(rng, operation.output, 0)
        reply = asked.protocol.answer(model, operation, answer(operation.output, said), "the-id")
        parsed = received(theirs, operation, reply)
        told = parsed.pop("ResponseMetadata")
        for member, shape in theirs.operation_model(operation.name).output_shape.members.items():
            if shape.serialization.get("location") == "statusCode" and member not in said:
                del parsed[member]  # every response has one
        assert told["HTTPStatusCode"] < 300
        if "query" in model.protocols or "ec2" in model.protocols:
            assert told["RequestId"] == "the-id"
        assert _whole(_ours(operation.output, parsed)) == _whole(said), operation.name


@pytest.mark.slow
@pytest.mark.parametrize("name", SERVICES)
def test_an_error_is_read_as_one(name: str) -> None:
    model, theirs = load(name), ServiceModel(LOADER.load_service_model(name, "service-2"), name)
    operation = min(model.operations.values(), key=lambda one: one.name)
    asked = requests.read(
        sent(theirs, operation.name, _value(random.Random(1), operation.input, 0)),
        [model],
        Credential("a", "20260101", "us-east-1", model.signing_name),
    )
    for known in (model, None):
        error = ApiError("SomethingWrong", 'It\'s <wrong> & "so".\n')
        parsed = received(theirs, operation, asked.protocol.failure(known, error, "the-id"))
        assert parsed["Error"]["Code"] == "SomethingWrong"
        assert parsed["Error"]["Message"] == 'It\'s <wrong> & "so".\n'


# -- the client's side ------------------------------------------------------------------


def _ours(shape: Any, value: Any) -> Any:
    if shape.metadata.get("document"):
        return value
    match shape.type_name:
        case "structure":
            return {key: _ours(shape.members[key], item) for key, item in value.items()}
        case "list":
            return [_ours(shape.member, item) for item in value]
        case "map":
            return {key: _ours(shape.value, item) for key, item in value.items()}
        case "timestamp":
            return value.timestamp()
        case "blob" if isinstance(value, str):
            return value.encode()
    return value


# -- values -----------------------------------------------------------------------------


def _streams(operation: Operation) -> bool:
    shapes = [shape for shape in (operation.input, operation.output) if shape is not None]
    return any(
        member.serialization.get("eventstream") for shape in shapes for member in shape.members.values()
    )


def _value(rng: random.Random, shape: Any, depth: int, place: str = "") -> Any:
    """Return a value that fits a shape. ``place``: where it is, if not in the body."""
    match shape.type_name:
        case "structure":
            if shape.metadata.get("document"):
                return {"any": ["thing", 1]}
            wanted = set(shape.required_members)
            names = [n for n in shape.members if n in wanted or rng.random() < (0.7, 0.5, 0.3, 0.1, 0)[depth]]
            names += [n for n, m in shape.members.items() if m.serialization.get("name") == "Content-Type"]
            if shape.is_tagged_union:
                names = [rng.choice(list(shape.members))]
            names = names or list(shape.members)[:1]  # a form cannot say that a structure is empty
            return {
                name: _value(
                    rng,
                    shape.members[name],
                    min(depth + 1, 4),
                    "payload"
                    if shape.serialization.get("payload") == name
                    else shape.members[name].serialization.get("location", ""),
                )
                for name in names
            }
        case "list":
            count = 1 if depth > 3 else rng.choice([1, 1, 2, 3])
            return [_value(rng, shape.member, min(depth + 1, 4), place) for _ in range(count)]
        case "map":
            keys = ["a"] if depth > 3 else rng.sample(["a", "b.c", "d-e"], rng.choice([1, 2]))
            if shape.key.enum and keys:
                keys = [rng.choice(shape.key.enum)]
            return {key: _value(rng, shape.value, min(depth + 1, 4), place) for key in keys}
        case "boolean":
            return rng.random() < 0.5
        case "integer" | "long":
            return 200 if place == "statusCode" else rng.choice([0, 1, -7, 2**31 - 1])
        case "float" | "double":
            return rng.choice([0.5, -2.25, 1e20])
        case "timestamp":
            return float(rng.randrange(2**31))
        case "blob":
            return b"abc" if place == "payload" else rng.choice([b"\x00\xff\x10", b"abc"])
    if shape.enum:
        return rng.choice(shape.enum)
    if shape.serialization.get("jsonvalue"):
        return '{"a": 1}'
    return rng.choice(PLAIN if place else TEXTS)


def _without_returns(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_returns(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_returns(item) for item in value]
    return value.replace("\r\n", "\n") if isinstance(value, str) else value


def _whole(value: Any) -> Any:
    """Return a value without what is empty, which some protocols cannot say."""
    if isinstance(value, dict):
        found = {key: _whole(item) for key, item in value.items()}
        return {key: item for key, item in found.items() if item not in ({}, [], b"", None)}
    if isinstance(value, list):
        return [_whole(item) for item in value]
    return value
