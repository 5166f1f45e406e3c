"""One address for every service, as unmodified clients find it by ``AWS_ENDPOINT_URL``."""

import json
from collections.abc import Iterator
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.api.world import KEYS, Served, aws

ACCOUNT = "123456789012"


@pytest.fixture
def client(served: Served, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Return what opens a client of any service, by the environment alone."""
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{served.endpoints[0]}")
    opened = []

    def make(service: str) -> Any:
        config = Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"})
        opened.append(boto3.client(service, region_name="eu-west-1", config=config, **KEYS))
        return opened[-1]

    yield make
    for one in opened:
        one.close()


def test_who_calls(client: Any) -> None:
    said = client("sts").get_caller_identity()
    arn = f"arn:aws:iam::{ACCOUNT}:root"
    assert (said["Account"], said["Arn"], said["UserId"]) == (ACCOUNT, arn, ACCOUNT)
    assert len(said["ResponseMetadata"]["RequestId"]) == 36


@pytest.mark.long
def test_aws_cli_is_told_who_calls(served: Served) -> None:
    assert (
        json.loads(aws(served, "get-caller-identity", service="sts"))["Arn"] == f"arn:aws:iam::{ACCOUNT}:root"
    )


def test_services_share_the_address(client: Any) -> None:
    assert client("ecs").list_clusters()["clusterArns"][0].startswith(f"arn:aws:ecs:eu-west-1:{ACCOUNT}:")
    assert client("sts").get_caller_identity()["Account"] == ACCOUNT


@pytest.mark.parametrize(
    ("service", "operation", "params", "code"),
    [
        ("sts", "get_session_token", {}, "UnsupportedOperationException"),
        ("ecs", "describe_task_sets", {"cluster": "a", "service": "a"}, "UnsupportedFeatureException"),
        ("iam", "list_users", {}, "UnsupportedOperationException"),
        ("rds", "describe_db_instances", {}, "InvalidAction"),
        ("ec2", "describe_volumes", {}, "UnsupportedOperationException"),
        ("dynamodb", "list_tables", {}, "UnknownOperationException"),
        ("lambda", "list_functions", {}, "UnknownOperationException"),
        ("s3", "put_object", {"Bucket": "console", "Key": "k"}, "UnknownOperationException"),
        (
            "s3",
            "put_object",
            {"Bucket": "big", "Key": "k", "Body": bytes(8 << 20)},
            "UnknownOperationException",
        ),
        (
            "lambda",
            "update_function_code",
            {"FunctionName": "f", "ZipFile": bytes(8 << 20)},
            "UnknownOperationException",
        ),
        ("s3", "list_buckets", {}, "UnknownOperationException"),
    ],
)
def test_what_is_not_served_is_an_error_that_clients_read(
    client: Any, service: str, operation: str, params: dict[str, Any], code: str
) -> None:
    with pytest.raises(ClientError) as raised:
        getattr(client(service), operation)(**params)
    answer = raised.value.response
    assert answer["Error"]["Code"] == code
    assert "not supported here" in answer["Error"]["Message"]
    assert answer["ResponseMetadata"]["HTTPStatusCode"] == 400


def test_a_body_that_is_too_large_is_an_error_that_clients_read(client: Any) -> None:
    with pytest.raises(ClientError, match=r"\(RequestEntityTooLarge\).* larger than \d+ bytes"):
        client("sqs").send_message(QueueUrl="q", MessageBody="x" * (8 << 20))
