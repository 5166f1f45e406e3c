"""ELBv2 with unmodified clients, where no balancer runs. The rest is in tests/balancer."""

import json

import pytest

from tests.api.world import Served, aws
from tests.support.api.batch import client_of

pytestmark = pytest.mark.slow


def test_a_load_balancer_is_provisioning_until_a_balancer_runs(served: Served) -> None:
    with client_of("elbv2", served.endpoints[0]) as elb:
        [made] = elb.create_load_balancer(Name="boto")["LoadBalancers"]
        elb.delete_load_balancer(LoadBalancerArn=made["LoadBalancerArn"])
    assert made["State"] == {"Code": "provisioning", "Reason": "No `synod balancer` is running."}


@pytest.mark.long
def test_aws_cli_creates_and_deletes_a_load_balancer(served: Served) -> None:
    [made] = json.loads(aws(served, "create-load-balancer", "--name", "cli", service="elbv2"))[
        "LoadBalancers"
    ]
    aws(served, "delete-load-balancer", "--load-balancer-arn", made["LoadBalancerArn"], service="elbv2")
    assert made["State"] == {"Code": "provisioning", "Reason": "No `synod balancer` is running."}
    aws(served, "wait", "load-balancers-deleted", "--names", "cli", service="elbv2")
