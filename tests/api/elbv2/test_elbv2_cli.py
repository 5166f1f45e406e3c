"""ELBv2 with an unmodified aws-cli, where no balancer runs. The rest is in tests/balancer."""

from __future__ import annotations

import json

import pytest

from tests.api.world import Served, aws

pytestmark = pytest.mark.slow


def test_a_load_balancer_is_provisioning_until_a_balancer_runs(served: Served) -> None:
    [made] = json.loads(aws(served, "create-load-balancer", "--name", "cli", service="elbv2"))[
        "LoadBalancers"
    ]
    aws(served, "delete-load-balancer", "--load-balancer-arn", made["LoadBalancerArn"], service="elbv2")
    assert made["State"] == {"Code": "provisioning", "Reason": "No `synod balancer` is running."}
    aws(served, "wait", "load-balancers-deleted", "--names", "cli", service="elbv2")
