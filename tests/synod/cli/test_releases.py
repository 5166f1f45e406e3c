"""Releases of a moving tag on a secured cluster, with a real Docker engine, a registry and boto3."""

import subprocess
from contextlib import closing

import pytest

from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.balancer.world import OFTEN, WITHIN_S
from tests.chaos.invariants import steady
from tests.registry import registry
from tests.support.aws import client
from tests.support.paced import until

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def docked(docker, tmp_path_factory):
    cluster = LocalCluster.create(
        tmp_path_factory.mktemp("releases"),
        nodes=1,
        agents=2,
        schedulers=1,
        tls="require",
        agent_args=("--runtime", "docker", "--docker-socket", str(docker.socket), "--task-subnet", "off"),
        scheduler_args=("--healthy-after", "3"),
    )
    try:
        cluster.start()
        cluster.start_api(free_ports(1)[0])
        cluster.wait_ready(WITHIN_S)
        cluster.wait_agents(WITHIN_S)
        wait_api(cluster, WITHIN_S)
        with closing(client(cluster, "ecs")) as ecs:
            yield cluster, ecs
    finally:
        cluster.stop()
        docker.remove_containers()


def define(ecs, family, image, *command):
    container = {"name": "main", "image": image, "memory": 16, "stopTimeout": 1, "command": command}
    container["linuxParameters"] = {"initProcessEnabled": True}
    ecs.register_task_definition(family=family, containerDefinitions=[container])
    return family


def settled(ecs, name):
    """Return the digest of each task, once the service is steady."""
    until(lambda: steady(ecs.describe_services(services=[name])["services"][0]))
    tasks = ecs.describe_tasks(tasks=ecs.list_tasks(serviceName=name)["taskArns"])["tasks"]
    return [task["containers"][0].get("imageDigest") for task in tasks]


def test_a_moved_tag_changes_a_service_only_with_a_new_deployment(docked, synod):
    cluster, ecs = docked
    with registry() as images:
        first = images.push("1")
        definition = define(ecs, "app", images.image("moving"), "sleep", "600")
        ecs.create_service(serviceName="app", taskDefinition=definition, desiredCount=1)
        assert settled(ecs, "app") == [first]
        second = images.push("2")
        ecs.update_service(service="app", desiredCount=2)
        assert settled(ecs, "app") == [first, first]
        ecs.update_service(service="app", forceNewDeployment=True)
        assert settled(ecs, "app") == [second, second]
        assert synod("compact", "--dir", str(cluster.folder)).code == 0, "as the retention will, in time"
        done = synod("service", "rollback", "app", "--dir", str(cluster.folder))
        assert done.code == 0, done.err
        assert settled(ecs, "app") == [first, first]
        ecs.delete_service(service="app", force=True)


@pytest.mark.long
@pytest.mark.parametrize("by_itself", [True, False])
def test_a_crashing_release_right_after_the_waiter_is_rolled_back(docked, docker, synod, by_itself):
    """The image was tagged here and cannot be pulled, so it has no digest."""
    (cluster, ecs), name = docked, f"web-{by_itself}"
    with registry() as images:
        images.push(name)
        docker.call(lambda api: api.pull(images.image("base").removesuffix(":1"), "1"))
        local = images.image("absent")
        subprocess.run(
            ["docker", "-H", f"unix://{docker.socket}", "tag", images.image("base"), local], check=True
        )
        ecs.create_service(
            serviceName=name,
            taskDefinition=define(ecs, name, local, "sleep", "600"),
            desiredCount=2,
            deploymentConfiguration={"deploymentCircuitBreaker": {"enable": True, "rollback": by_itself}},
        )
        ecs.get_waiter("services_stable").wait(services=[name], WaiterConfig=OFTEN)
        ecs.update_service(service=name, taskDefinition=define(ecs, name, local, "false"))
        if not by_itself:
            done = synod("service", "rollback", name, "--dir", str(cluster.folder))
            assert done.code == 0, done.err
        assert settled(ecs, name) == [None, None]
        assert ecs.describe_services(services=[name])["services"][0]["taskDefinition"].endswith(f"{name}:1")
        ecs.delete_service(service=name, force=True)
