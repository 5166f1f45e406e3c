"""The same service under each orchestrator, on an engine of its own, behind HAProxy."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import boto3
import httpx

from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.balancers import balancer_plan
from tests.dockerd import IMAGE, Dockerd

PORT, API_PORT = 8080, 8400
MACHINE = "192.0.2.1"
"""The address of the benchmark's own network namespace."""
MEMORY_MIB = 16

_HAPROXY = """\
global
    maxconn 4000
resolvers swarm
    nameserver engine tcp@127.0.0.11:53
    accepted_payload_size 65535
    timeout resolve 100ms
    timeout retry 100ms
    hold valid 100ms
    hold obsolete 0s
listen web
    bind :{port}
    mode http
    balance roundrobin
    timeout connect 2s
    timeout client 60s
    timeout server 60s
    retries 5
    option redispatch 1
    retry-on conn-failure
    server-template s {slots} tasks.web:80 resolvers swarm resolve-prefer ipv4 init-addr none
"""
"""Time-outs and retries are those that Synod's balancer configures."""


class Side(NamedTuple):
    address: tuple[str, int]
    deploy: Callable[[str, int], None]
    """Asks for so many tasks of a version, and does not wait for them."""
    processes: dict[str, int]
    """Its control plane beside the engine."""
    rest: Callable[[], None] = lambda: None
    """Ends what the benchmark itself has the control plane do."""


class Engine(httpx.Client):
    def __init__(self, dockerd: Dockerd) -> None:
        transport = httpx.HTTPTransport(uds=str(dockerd.socket))
        super().__init__(transport=transport, base_url="http://docker", timeout=120)
        self.socket = dockerd.socket

    def call(self, path: str, body: object = None) -> Any:
        """GET, or POST a ``body``. Raises ``RuntimeError``."""
        response = self.request("GET" if body is None else "POST", path, json=body or None)
        if response.is_error:
            raise RuntimeError(f"Docker: {path}: {response.text.strip()}")
        return response.json() if response.content else None


def _command(version: str) -> list[str]:
    return ["sh", "-c", f"echo {version} $HOSTNAME >/tmp/index.html; exec httpd -f -p 80 -h /tmp"]


@contextmanager
def swarm(engine: Engine, folder: Path, tasks: int) -> Iterator[Side]:
    """Swarm at its fastest: no pull, no restart delay, all tasks updated at once, and the new ones first."""
    engine.call("/swarm/init", {"ListenAddr": f"{MACHINE}:2377", "AdvertiseAddr": MACHINE})
    engine.call(
        "/networks/create", {"Name": "net", "Driver": "overlay", "Attachable": True, "Internal": True}
    )
    image = engine.call(f"/images/{IMAGE}/json")["Id"]

    def spec(version: str, count: int) -> dict[str, Any]:
        return {
            "Name": "web",
            "Mode": {"Replicated": {"Replicas": count}},
            "TaskTemplate": {
                "ContainerSpec": {"Image": image, "Command": _command(version), "Init": True},
                "Resources": {"Limits": {"MemoryBytes": MEMORY_MIB << 20}},
                "RestartPolicy": {"Condition": "any", "Delay": 0},
                "Networks": [{"Target": "net"}],
            },
            "UpdateConfig": {"Parallelism": 0, "Order": "start-first"},
            "EndpointSpec": {"Mode": "dnsrr"},
        }

    def deploy(version: str, count: int) -> None:
        index = engine.call("/services/web")["Version"]["Index"]
        engine.call(f"/services/web/update?version={index}", spec(version, count))

    engine.call("/services/create", spec("v1", 0))
    # The machine's HAProxy runs in the network of a container, where Swarm's DNS and the tasks are reached.
    engine.call(
        "/containers/create?name=proxy",
        {"Image": IMAGE, "Cmd": ["sleep", "1d"], "HostConfig": {"Dns": ["127.0.0.1"]}},
    )
    engine.call("/containers/proxy/start", {})
    engine.call("/networks/net/connect", {"Container": "proxy"})
    holder = engine.call("/containers/proxy/json")
    (folder / "haproxy.cfg").write_text(_HAPROXY.format(port=PORT, slots=2 * tasks))
    inside = ("nsenter", f"--net=/proc/{holder['State']['Pid']}/ns/net")
    with subprocess.Popen([*inside, "haproxy", "-q", "-f", str(folder / "haproxy.cfg")]) as proxy:
        try:
            yield Side(
                (holder["NetworkSettings"]["Networks"]["bridge"]["IPAddress"], PORT), deploy, {}, proxy.kill
            )
        finally:
            proxy.kill()


def _synod(cluster: LocalCluster, *words: str) -> None:
    command = [sys.executable, "-m", "synod", *words, "--dir", str(cluster.folder)]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=180)


@contextmanager
def synod(engine: Engine, folder: Path, tasks: int) -> Iterator[Side]:
    """Synod with its defaults, but for pulls: one process of each kind, speaking TLS as Swarm does."""
    # --logs gives the machine its address: requests to 127.0.0.1 would take a detour through docker-proxy.
    cluster = LocalCluster.create(
        folder / "synod",
        nodes=1,
        schedulers=1,
        api_port=API_PORT,
        agent_args=("--pull", "prefer-cached", "--cgroup-parent", folder.name, "--logs", f"{MACHINE}:8500"),
        tls="local",
    )
    keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any", "region_name": "us-east-1"}
    try:
        cluster.set_extra(*balancer_plan(cluster.folder))
        cluster.start()
        cluster.wait_ready(120)
        cluster.start_api()
        cluster.start_agent(1, memory=4 * tasks * MEMORY_MIB, docker_socket=str(engine.socket))
        cluster.wait_agents(120)
        wait_api(cluster, 120)
        _synod(cluster, "status", "--wait", "120")
        with closing(boto3.client("ecs", endpoint_url=f"http://127.0.0.1:{API_PORT}", **keys)) as ecs:
            for version in ("v1", "v2"):
                main = {
                    "name": "main",
                    "image": IMAGE,
                    "command": _command(version),
                    "memory": MEMORY_MIB,
                    "portMappings": [{"containerPort": 80}],
                    "linuxParameters": {"initProcessEnabled": True},
                }
                ecs.register_task_definition(family=version, containerDefinitions=[main])

            def deploy(version: str, count: int) -> None:
                ecs.update_service(service="web", taskDefinition=version, desiredCount=count)

            ecs.create_service(serviceName="web", taskDefinition="v1", desiredCount=0)
            _synod(cluster, "expose", "web", "--port", str(PORT), "--wait")
            yield Side(("127.0.0.1", PORT), deploy, cluster.running())
    finally:
        cluster.stop(tasks=False)


SIDES = {"Synod": synod, "Swarm": swarm}
