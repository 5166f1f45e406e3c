"""boto3 for the API of a local cluster."""

from __future__ import annotations

from typing import Any

from journal.security.credentials import OWN
from synod.local.plan import ClusterPlan


def client(cluster: ClusterPlan, service: str = "ecs") -> Any:
    """Return an unmodified client. Where the cluster requires TLS, it shows the operator's certificate."""
    import boto3
    from botocore.config import Config

    is_secure = cluster.scheme == "https"
    config = Config(
        connect_timeout=2,
        read_timeout=20,
        retries={"max_attempts": 2, "mode": "standard"},
        client_cert=str(cluster.identity() / OWN) if is_secure else None,
        proxies={},
    )
    return boto3.client(
        service,
        endpoint_url=f"{cluster.scheme}://{cluster.api_endpoint}",
        region_name="us-east-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
        verify=str(cluster.trusted) if is_secure else None,
        config=config,
    )
