"""One cluster that requires identities: a node, an agent, a scheduler, the API, a balancer."""

import re
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from synod.local import LocalCluster
from synod.local.balancers import balancer_plan
from synod.local.commands import program_words
from synod.local.state import free_ports
from tests.api.world import ALONE
from tests.balancer.world import WITHIN_S, World, until
from tests.support.api.models import sessions_share_models as sessions_share_models
from tests.support.aws import client


@pytest.fixture(scope="module")
def sampling():
    """Options of both agents and balancers."""
    return ()


def plan_balancer(cluster, number, sampling):
    name, options = balancer_plan(cluster.folder, number)
    cluster.set_extra(name, [*options, *sampling])
    return name


@pytest.fixture(scope="module")
def world(tmp_path_factory, sampling):
    folder = tmp_path_factory.mktemp("balancers") / ("too-long-for-a-socket-" * 4)
    cluster = LocalCluster.create(
        folder,
        nodes=1,
        agents=1,
        schedulers=1,
        tls="require",
        node_args=ALONE,
        agent_args=("--task-subnet", "off", *sampling),
        scheduler_args=("--healthy-after", "0.1"),
    )
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        plan_balancer(cluster, 1, sampling)
        cluster.start()
        cluster.start_api(free_ports(1)[0])
        cluster.wait_ready(WITHIN_S)
        cluster.wait_agents(WITHIN_S)
        clients = [
            stack.enter_context(closing(client(cluster, name))) for name in ("ecs", "elbv2", "secretsmanager")
        ]
        world = World(cluster, *clients, stack)
        until(world.elb.describe_load_balancers)
        until(lambda: world.synod("lb", "list")["balancers"])
        yield world
    for log in folder.rglob("[a-z]*.log"):
        assert "Traceback" not in log.read_text() and "api.bug" not in log.read_text(), log.read_text()[
            -3000:
        ]


@pytest.fixture
def two_balancers(world, sampling, monkeypatch):
    """A second one serves at 127.0.0.2 during this test."""
    cluster = world.cluster
    name = plan_balancer(cluster, 2, sampling)
    cluster.start_extras()
    until(lambda: len(world.synod("lb", "list")["balancers"]) == 2)
    monkeypatch.setattr(world, "addresses", ("127.0.0.1", "127.0.0.2"))
    yield
    words = program_words(cluster._file.read(), name, cluster.folder)
    cluster.set_extra(name, None)
    subprocess.run(
        [sys.executable, "-m", "synod", *words, "--identity", cluster.identity(name), "--stop"], check=True
    )


@pytest.fixture(autouse=True)
def _listeners_and_servers_end_with_their_test(request, monkeypatch):
    """Each one that stayed would make all later rounds and reloads dearer."""
    if "world" not in request.fixturenames:
        yield
        return
    world = request.getfixturevalue("world")

    def numbered():
        found = world.elb.describe_load_balancers()["LoadBalancers"]
        return {it["LoadBalancerArn"] for it in found if re.fullmatch(r"b\d+", it["LoadBalancerName"])}

    before = numbered()
    with ExitStack() as stack:
        monkeypatch.setattr(world, "stack", stack)
        yield
        for arn in numbered() - before:
            world.elb.delete_load_balancer(LoadBalancerArn=arn)
