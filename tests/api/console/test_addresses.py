"""Who is told where a service is reached."""

from dataclasses import replace

import trio

from cluster import keys
from cluster.records import NetworkBinding
from journal.offers import Offer, Put
from synod.api.console import addresses
from synod.api.console.viewer import Viewer
from synod.api.ecs.arns import EcsArns
from tests.agent.world import CLUSTER
from tests.support.api.console import user
from tests.support.api.tenants import shared_cluster


async def test_routes_and_published_ports_each_need_their_permission(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path) as it:
        await it.define("site", container={"portMappings": [{"containerPort": 81, "hostPort": 81}]})
        await it.aws("admin", "CreateService", serviceName="site", taskDefinition="site", desiredCount=1)
        await it.command("admin", "ExposeService", name="site", port=8080, host="shop.example", path="/a/*")
        await trio.sleep(60)
        [task] = it.state.service_tasks(CLUSTER, "site")  # the runtime in memory binds no port
        bound = replace(
            task.status.containers[0], network_bindings=(NetworkBinding(container_port=81, host_port=81),)
        )
        status = replace(task.status, containers=(bound,))
        await it.here.journal.offer(
            Offer((Put(keys.status(CLUSTER, task.instance, task.id), status.pack()),))
        )
        await it.app.api.live.latest()

        def shown(*actions):
            viewer = Viewer(user(("Allow", list(actions), "*")), EcsArns("r", "1"), CLUSTER)
            return addresses.of_service(it.state, viewer, it.state.service(CLUSTER, "site"))

        [route] = shown("ecs:*", "elasticloadbalancing:Describe*")
        assert (route["host"], route["port"], route["path"]) == ("shop.example", 8080, "/a/*")
        assert {each["port"] for each in shown("ecs:*")} == {81}
        assert shown("ecs:DescribeServices") == []
