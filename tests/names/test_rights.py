"""A team cannot take the names of others, neither through Cloud Map nor through its own services."""

from types import SimpleNamespace

import pytest

from cluster import keys
from cluster.iam import documents
from cluster.records.names import Namespace, Registry
from synod.api import ecs, servicediscovery
from synod.api.core.calls import Call
from synod.server.services import BUILTIN
from tests.names.world import World


@pytest.mark.parametrize(
    ("name", "is_own"),
    [("web.internal", True), ("a.WEB.local", True), ("db.internal", False), ("web.com", False)],
)
def test_a_team_owns_the_namespaces_of_its_name(name, is_own):
    world, space = World(), Namespace(name=name)
    registry = Registry(name="web.internal", namespace=space.id)
    world.put(keys.namespace(space.id), space)
    world.put(keys.registry(registry.id), registry)
    connect = {"enabled": True, "namespace": name, "services": [{"portName": "http"}]}
    team = documents.read(BUILTIN.team("web"))
    for service, operation, params in (
        (servicediscovery, "CreatePrivateDnsNamespace", {"Name": name}),
        (servicediscovery, "CreateService", {"Name": "web.internal", "DnsConfig": {"NamespaceId": space.id}}),
        (servicediscovery, "RegisterInstance", {"ServiceId": registry.id}),
        (ecs, "CreateService", {"cluster": "web", "serviceRegistries": [{"registryArn": registry.id}]}),
        (ecs, "UpdateService", {"cluster": "web", "serviceConnectConfiguration": connect}),
        (ecs, "UpdateCluster", {"cluster": "web", "serviceConnectDefaults": {"namespace": name}}),
    ):
        arns = service.SERVICE.arns("eu-west-1", "000000000000")
        call = Call(api=SimpleNamespace(live=world), operation=operation, params=params, arns=arns, here="")
        verdicts = {documents.judge(team, need) for need in service.SERVICE.rights[operation](call)}
        assert (verdicts == {documents.Verdict.ALLOWED}) == is_own, operation
