"""`synod up --balancer` in front of tasks with addresses of their own, and of a machine that falls silent."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from balancer.haproxy import Haproxy
from cluster.records.balancing import IDLE_ATTRIBUTE
from synod.local import LocalCluster
from tests.agent.enclosed.conftest import OUTSIDE, run
from tests.balancer.world import World, ask, ask_on, connection_to, forward, until
from tests.chaos.invariants import steady
from tests.chaos.traffic import Load, Route
from tests.dockerd import IMAGE, dockerd
from tests.support.aws import client

SYNOD = (sys.executable, "-m", "synod")
OWN_NETWORK = {"networkConfiguration": {"awsvpcConfiguration": {"subnets": ["any"]}}}
SERVES = """
import http.server, sys, time
class Answer(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        if self.path == "/slow":
            time.sleep(0.3)  # until the request is acknowledged
            print(flush=True)
            time.sleep(600)
        self.wfile.write(f"HTTP/1.1 200 OK\\r\\nContent-Length: {len(said)}\\r\\n\\r\\n{said}".encode())
    do_POST = do_GET
said = sys.argv[1]
http.server.socket.getfqdn = str
http.server.ThreadingHTTPServer(("", 80), Answer).serve_forever()
"""


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    sizes = ("--nodes", "1", "--agents", "1", "--schedulers", "1", "--healthy-after", "0.1")
    run(*SYNOD, "up", "--balancer", "--detach", "--dir", str(folder), "--timeout", "120", *sizes)
    cluster, haproxy = LocalCluster.load(folder), Haproxy(folder / "balancer-1")
    with ExitStack() as stack:
        stack.callback(run, *SYNOD, "down", "--dir", str(folder))
        ecs, elb = (stack.enter_context(closing(client(cluster, name))) for name in ("ecs", "elbv2"))
        until(haproxy.runs)
        yield World(cluster, ecs, elb, None, stack)
    assert not haproxy.runs()


def define(world, family, *command):
    main = {"name": "main", "image": IMAGE, "memory": 64, "portMappings": [{"containerPort": 80}]}
    main |= {"command": list(command), "linuxParameters": {"initProcessEnabled": True}}
    world.ecs.register_task_definition(family=family, networkMode="awsvpc", containerDefinitions=[main])
    return {"taskDefinition": family, **OWN_NETWORK}


def addresses(world, **which):
    arns = world.ecs.list_tasks(**which)["taskArns"]
    tasks = world.ecs.describe_tasks(tasks=arns)["tasks"] if arns else []
    containers = [task["containers"][0] for task in tasks if task["lastStatus"] == "RUNNING"]
    return {container["networkInterfaces"][0]["privateIpv4Address"] for container in containers}


@pytest.mark.long
def test_tasks_with_addresses_of_their_own_are_updated_and_no_request_fails(world):
    serves = (sys.executable, "-I", "-S", "-c", SERVES)
    earlier = {each["TargetGroupArn"] for each in world.elb.describe_target_groups()["TargetGroups"]}
    here = [{"type": "memberOf", "expression": "attribute:runtime == process"}]
    world.ecs.create_service(
        serviceName="web", desiredCount=2, placementConstraints=here, **define(world, "web", *serves, "web 1")
    )
    world.synod("expose", "web", "--port", 8080, "--wait")
    load = Load([Route("127.0.0.1", 8080, "web")], 50)
    try:
        world.ecs.update_service(service="web", **define(world, "web", *serves, "web 2"))
        until(lambda: steady(world.ecs.describe_services(services=["web"])["services"][0]))
        assert ask(8080) == "web 2"
    finally:
        outcomes = load.stop()
    assert outcomes and not [outcome for outcome in outcomes if outcome.failure]
    (group,) = {
        each["TargetGroupArn"] for each in world.elb.describe_target_groups()["TargetGroups"]
    } - earlier
    targets = world.elb.describe_target_health(TargetGroupArn=group)
    ids = {each["Target"]["Id"] for each in targets["TargetHealthDescriptions"]}
    assert len(ids) == 2 and ids == addresses(world, serviceName="web")


def test_no_request_waits_for_the_idle_timeout_at_a_machine_that_drops_packets(world, outside):
    inside = ("nsenter", "--net=/run/netns/sytnout", "--")
    serves = [*inside, sys.executable, "-c", SERVES, "far"]
    far = world.stack.enter_context(subprocess.Popen(serves, stdout=subprocess.PIPE))
    world.stack.callback(far.kill)
    often = {"HealthCheckIntervalSeconds": 5, "HealthCheckTimeoutSeconds": 2}
    groups = world.group(), world.group(Protocol="TCP", **often), world.group(world.server("near"))
    listener, http = world.listener(forward(groups[0]))
    _, tcp = world.listener(forward(groups[1]), "network", Protocol="TCP")
    world.elb.modify_load_balancer_attributes(
        LoadBalancerArn=world.elb.describe_listeners(ListenerArns=[listener])["Listeners"][0][
            "LoadBalancerArn"
        ],
        Attributes=[{"Key": IDLE_ATTRIBUTE, "Value": "24"}],
    )
    _, both = world.listener(forward(groups[2]))
    for group in groups:
        world.elb.register_targets(TargetGroupArn=group, Targets=[{"Id": OUTSIDE}])
        world.wait("target_in_service", TargetGroupArn=group)
    with ThreadPoolExecutor(8) as pool, connection_to(http) as kept, connection_to(tcp) as stream:
        waiting = pool.submit(ask, http, "/slow")
        far.stdout.readline()
        assert ask_on(kept) == ask_on(kept) == ask_on(stream) == "far"
        run(*inside, "iptables", "-A", "INPUT", "-j", "DROP")
        sending, streaming = pool.submit(ask_on, kept), pool.submit(ask_on, stream)
        assert set(pool.map(ask, [both] * 4)) == {"near"}
        for request in (waiting, sending):  # the idle timeout would answer 504
            assert isinstance(request.exception(), ConnectionError) or request.result() in (502, 503)
        assert isinstance(streaming.exception(), ConnectionError)


def test_an_address_that_docker_gave_stays_taken_while_a_balancer_holds_it(world):
    run("ip", "link", "add", "engine", "up", "type", "bridge")
    run("ip", "addr", "add", "172.30.0.1/24", "dev", "engine")
    there = {"placementConstraints": [{"type": "memberOf", "expression": "attribute:engine == docker"}]}
    with dockerd([], "engine") as engine, ExitStack() as stack:

        def running():
            return len(
                json.loads(run("curl", "-s", "--unix-socket", str(engine.socket), "http://d/containers/json"))
            )

        own = ("--dir", str(world.cluster.folder / "docker"), "--attributes", "engine=docker")
        docker = ("--runtime", "docker", "--docker-socket", str(engine.socket), "--pull", "prefer-cached")
        joins = ("--endpoints", ",".join(world.cluster.endpoints), "--join-token")
        token = world.synod("token", "create", "agent")["token"]
        off = ("--task-subnet", "off", "--introspection", "off")
        stack.callback(
            stack.enter_context(subprocess.Popen([*SYNOD, "agent", *own, *docker, *off, *joins, token])).kill
        )
        serves = ["busybox", "httpd", "-f", "-p", "80"]
        group = world.group(Matcher={"HttpCode": "404"})
        _, port = world.listener(forward(group))
        behind = [{"targetGroupArn": group, "containerName": "main", "containerPort": 80}]
        shop = define(world, "shop", *serves)
        world.ecs.create_service(serviceName="shop", desiredCount=1, loadBalancers=behind, **shop, **there)
        until(lambda: ask(port, method="GET") == 404)
        held, (task,) = addresses(world, family="shop"), world.ecs.list_tasks(family="shop")["taskArns"]

        world.cluster.kill("balancer-1")
        world.ecs.update_service(service="shop", desiredCount=0)
        name = world.ecs.describe_tasks(tasks=[task])["tasks"][0]["containers"][0]["runtimeId"]
        run("curl", "-sfXPOST", "--unix-socket", str(engine.socket), f"http://d/containers/{name}/kill")
        until(lambda: world.ecs.describe_tasks(tasks=[task])["tasks"][0]["lastStatus"] == "STOPPED")
        world.ecs.run_task(**define(world, "other", *serves), **there)
        assert until(lambda: addresses(world, family="other")) != held
        assert running() == 3, "the other task, its pause, and the one that keeps the address"
        world.cluster.start_extras()
        until(lambda: running() == 2)
