"""Services that name what only AWS has are kept if an operator accepts that, until names are used here."""

import pytest

from cluster import keys
from cluster.kinds import Kind
from cluster.records import Service
from cluster.records.protections import Acceptance
from synod.api.aws.errors import ApiError
from synod.api.ecs.names import check_names
from tests.names.world import SHOP, WEB, C, World

AT_AWS = "arn:aws:servicediscovery:eu-west-1:123456789012"
PORT = {"portName": "http", "clientAliases": [{"port": 80}]}


def connect(namespace, **port):
    return {
        "serviceConnectConfiguration": {"enabled": True, "namespace": namespace, "services": [PORT | port]}
    }


@pytest.mark.parametrize(
    ("extra", "why"),
    [
        ({"serviceRegistries": [{"registryArn": f"{AT_AWS}:service/srv-1"}]}, "has no service"),
        (connect(f"{AT_AWS}:namespace/ns-1"), "namespace is missing or unknown"),
    ],
)
def test_it_is_refused_unless_accepted_and_no_names_are_used(extra, why):
    world, service = World(), Service(service_name="old", task_definition="web:1", extra=extra)
    with pytest.raises(ApiError, match=why):
        check_names(world.state, C, service)
    world.put(keys.registry(WEB.id), None)
    world.put(keys.namespace(SHOP.id), None)
    with pytest.raises(ApiError, match="accept unknown-cloud-map"):
        check_names(world.state, C, service)
    world.put(Kind.ACCEPTANCE.key("unknown-cloud-map"), Acceptance())
    check_names(world.state, C, service)
