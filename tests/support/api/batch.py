"""What the tests of AWS Batch share."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import boto3
from botocore.config import Config

from tests.api.world import KEYS


def resources(vcpus: str = "0.0625", memory: str = "64") -> list[dict[str, str]]:
    return [{"type": "VCPU", "value": vcpus}, {"type": "MEMORY", "value": memory}]


def definition(name: str, container: dict[str, Any] | None = None, **params: Any) -> dict[str, Any]:
    """Return the parameters of RegisterJobDefinition."""
    properties = {"image": "busybox", "command": ["true"], "resourceRequirements": resources()}
    return {
        "jobDefinitionName": name,
        "type": "container",
        "containerProperties": properties | (container or {}),
        **params,
    }


@contextmanager
def client_of(service: str, endpoint: str) -> Iterator[Any]:
    """Open an unmodified boto3 client."""
    config = Config(retries={"total_max_attempts": 1}, read_timeout=60)
    where = {"endpoint_url": f"http://{endpoint}", "region_name": "us-east-1"}
    with closing(boto3.client(service, config=config, **where, **KEYS)) as client:
        yield client
