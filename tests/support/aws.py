"""boto3 for the API of a local cluster."""

from pathlib import Path
from typing import Any

lazy import boto3
lazy from botocore.config import Config

from journal.security.credentials import OWN, TRUSTED
from synod.local.plan import ClusterPlan


def client(cluster: ClusterPlan, service: str = "ecs") -> Any:
    """Return an unmodified client. Where the cluster requires TLS, it shows the operator's certificate."""
    identity = cluster.identity() if cluster.scheme == "https" else None
    return client_at(f"{cluster.scheme}://{cluster.api_endpoint}", service, identity)


def client_at(url: str, service: str = "ecs", identity: Path | None = None) -> Any:
    """The same for any address. ``identity``: the folder of the certificate to show."""

    config = Config(
        connect_timeout=2,
        read_timeout=20,
        retries={"max_attempts": 2, "mode": "standard"},
        client_cert=str(identity / OWN) if identity else None,
        proxies={},
    )
    return boto3.client(
        service,
        endpoint_url=url,
        region_name="us-east-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
        verify=str(identity / TRUSTED) if identity else None,
        config=config,
    )
