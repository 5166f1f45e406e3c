"""One cluster that requires identities: a node, an agent, a scheduler, the API, two balancers."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest

from synod.local import LocalCluster
from synod.local.aws import client
from synod.local.balancers import balancer_plan
from synod.local.state import free_ports
from tests.balancer.world import WITHIN_S, World, until

OFTEN = ("--sample-every", "1")


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    folder = tmp_path_factory.mktemp("balancers") / ("too-long-for-a-socket-" * 4)
    cluster = LocalCluster.create(
        folder,
        nodes=1,
        agents=1,
        schedulers=1,
        tls="require",
        agent_args=("--task-subnet", "off", *OFTEN),
        scheduler_args=("--healthy-after", "0.1"),
    )
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        for number in (1, 2):
            name, options = balancer_plan(folder, number)
            cluster.set_extra(name, [*options, *OFTEN])
        cluster.start()
        cluster.start_api(free_ports(1)[0])
        cluster.wait_ready(WITHIN_S)
        cluster.wait_agents(WITHIN_S)
        clients = [
            stack.enter_context(closing(client(cluster, name))) for name in ("ecs", "elbv2", "secretsmanager")
        ]
        world = World(cluster, *clients, stack)
        until(world.elb.describe_load_balancers)
        until(lambda: len(world.synod("lb", "list")["balancers"]) == 2)
        yield world
    for log in folder.rglob("[a-z]*.log"):
        assert "Traceback" not in log.read_text() and "api.bug" not in log.read_text(), log.read_text()[
            -3000:
        ]
