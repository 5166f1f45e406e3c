"""What cannot work is refused at once, and the refusal says what to do instead."""

import pytest

from cluster import keys
from cluster.kinds import Kind
from cluster.records import BalancerProcess, ContainerInstance
from cluster.records.instances import Tunnel
from tests.support.api.tenants import Refused, shared_cluster

NO_TUNNEL = "No balancer can reach the tasks of cluster web"


async def test_ecs_names_what_replaces_a_feature_that_it_lacks(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        service = {"serviceName": "s", "taskDefinition": "data-f", "desiredCount": 0}
        for action, params, instead in (
            ("ExecuteCommand", {"task": "t", "command": "sh", "interactive": True}, "synod exec"),
            ("CreateService", service | {"deploymentController": {"type": "CODE_DEPLOY"}}, "BLUE_GREEN"),
            ("CreateService", service | {"volumeConfigurations": [{"name": "v"}]}, "io.synod.pinned"),
        ):
            with pytest.raises(Refused, match=instead):
                await it.aws("admin", action, **params)


async def put(it, key, record):
    await it.here.journal.put(key, record.pack())
    await it.app.api.live.latest()


async def join(it, cluster, number, *, is_edge, is_required=True):
    host, address = f"m{number}", f"10.0.0.{number}"
    tunnel = Tunnel(public_key="k", is_required=is_required)
    worker = ContainerInstance(registered_resources=(), host=host, address=address, tunnel=tunnel)
    await put(it, keys.instance(cluster, host), worker)
    if is_edge:
        await put(
            it,
            Kind.BALANCER_PROCESS.key(host),
            BalancerProcess(host=host, source=address, listeners_revision=1 << 40),
        )


async def test_no_route_is_made_that_no_balancer_has_a_tunnel_for(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as it:
        await it.define("f", container={"portMappings": [{"containerPort": 80}]})
        for cluster in ("default", "web"):
            await it.aws("admin", "CreateCluster", clusterName=cluster)
            for name in "st":
                service = {"serviceName": name, "taskDefinition": "f", "desiredCount": 0}
                await it.aws("admin", "CreateService", cluster=cluster, **service)

        async def expose(cluster, name, port):
            await it.command("admin", "ExposeService", cluster=cluster, name=name, port=port)

        await join(it, "default", 1, is_edge=True)
        await join(it, "web", 2, is_edge=False)
        with pytest.raises(Refused, match=NO_TUNNEL):
            await expose("web", "s", 8001)
        assert not it.state.target_groups
        await expose("default", "s", 8002)

        [entry] = it.state.service("default", "s").service.load_balancers
        with pytest.raises(Refused, match=NO_TUNNEL):
            await it.aws("admin", "UpdateService", cluster="web", service="s", loadBalancers=[entry.to_map()])
        targets = {"TargetGroupArn": entry.target_group_arn, "Targets": [{"Id": "m2"}]}
        with pytest.raises(Refused, match=NO_TUNNEL):
            await it.aws("admin", "elbv2:RegisterTargets", **targets)

        await join(it, "web", 2, is_edge=True)
        await expose("web", "s", 8001)
        await it.here.journal.delete(Kind.BALANCER_PROCESS.key("m2"))
        for cluster, number in (("default", 1), ("web", 2)):
            await join(it, cluster, number, is_edge=False, is_required=False)
        await expose("web", "t", 8003)
