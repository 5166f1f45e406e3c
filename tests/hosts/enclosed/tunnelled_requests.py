"""With ``--wireguard always``, no request crosses the network in the clear, whatever kind its target is.

Machine 1 is the edge whose link is captured. Machine 4 shares that link, and has Docker and a balancer.
Behind a router, machine 3 runs processes, and machine 2 is an edge without an agent.
"""

import json
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple

import pytest

from agent.decide.network import name_of, tunnel_of
from agent.supervision.isolation import join_network
from balancer.haproxy import Haproxy
from balancer.loop import EXEMPT
from cluster import keys, offers
from cluster.feed import share
from cluster.kinds import Kind
from cluster.records import Action, Balancer, Listener, PortMapping, Service, TargetGroup, TargetType
from cluster.records.balancing import ForwardTo
from cluster.records.container_options import OPTIONS_LABEL, port_key
from journal.client import connect
from tests.agent.enclosed.conftest import run
from tests.agent.enclosed.groups import Stage
from tests.agent.enclosed.machines import CLUSTER, DEADLINE_S, NODE, SYNOD, defined
from tests.agent.enclosed.zones import ADDRESSES, Zones
from tests.dockerd import dockerd
from tests.released.conftest import latest_source as latest_source
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(900)

MARKER = "session=marker"
ALL_PROTOCOLS = socket.htons(3)
SERVES = """
mkdir -p /tmp/$SYNOD_TASK/cgi-bin; cd /tmp/$SYNOD_TASK
cat >cgi-bin/who <<'END'
#!/bin/sh
case $HTTP_HOST in 10.5.?.1:*) printf 'Status: 400 Unknown host\\r\\n';; esac
printf 'Content-Type: text/plain\\r\\n\\r\\n%s %s %s' $REMOTE_ADDR $SYNOD_TASK "$HTTP_COOKIE"
END
chmod +x cgi-bin/who; {}exec busybox httpd -f -p {}
"""
"""Like many frameworks, it refuses a Host that it does not know: here, a gateway."""


class Site(NamedTuple):
    machine: int
    mode: str
    port: int
    host_port: int = 0
    listens_at: str = ""
    published_at: str = ""
    count: int = 1
    check_port: int = 0
    """A second port of the task, at which its health is checked."""


SITES = {
    "dynamic": Site(4, "bridge", 8080, count=2),
    "fixed": Site(4, "bridge", 8080, 9001),
    "one-address": Site(4, "bridge", 8080, 9002, published_at=ADDRESSES[4]),
    "host": Site(4, "host", 9003, 9003, listens_at=f"{ADDRESSES[4]}:9003"),
    "awsvpc": Site(4, "awsvpc", 8080),
    "process": Site(3, "bridge", 8080, listens_at="0.0.0.0:$SYNOD_PORT_8080"),
    "bound-process": Site(3, "host", 9004, 9004, listens_at=f"{ADDRESSES[3]}:9004"),
    "checked-process": Site(3, "host", 9005, 9005, check_port=9006),
    "checked": Site(4, "bridge", 8080, check_port=9007),
}
HTTP = {name: 1000 + number for number, name in enumerate(SITES)}
PORTS = [*HTTP.values(), *(port + 1000 for port in HTTP.values())]
"""Of the HTTP listeners, then of the TCP listeners."""


class Cluster(Zones):
    """Each program starts from the source of the latest release, until it is upgraded."""

    def __init__(self, folder: Path, released: Path) -> None:
        super().__init__(folder)
        self.released, self.started = released, {}

    def start(self, name: str, *command: str, inside: int = 0) -> subprocess.Popen[bytes]:
        if inside and name not in self.started:
            self.started[name] = (command[: command.index("--join-token")], inside)
            command = ("env", f"--chdir={self.released}", *command)
        return super().start(name, *command, inside=inside)

    def start_balancer(self, number: int, name: str, *, is_current: bool = False) -> None:
        token = json.loads(run(*SYNOD, "token", "create", "balancer", "--json", *self.as_operator))["token"]
        command = (*SYNOD, "balancer", "--endpoints", NODE, "--dir", str(self.folder / name))
        if is_current:
            self.started[name] = (command, number)
        self.start(name, *command, "--join-token", token, inside=number)

    def restart(self, name: str) -> None:
        """Start it from the current source."""
        self.processes[name].terminate()
        self.processes[name].wait()
        command, inside = self.started[name]
        self.start(name, *command, inside=inside)


@pytest.fixture
def cluster(tmp_path, latest_source) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, latest_source)
    cluster.start("node", *SYNOD, *cluster.commands["node 1"][0], "--election-timeout-ms", "300")
    with ExitStack() as stack:
        stack.callback(cluster.power_off)
        for number in ADDRESSES:
            cluster.add(number)
        cluster.shell(4, "ip link add engine up type bridge; ip addr add 172.30.0.1/24 dev engine")
        engine = stack.enter_context(
            dockerd(cluster.inside(4), "engine", ("--iptables=true", "--ip-masq=true"))
        )
        stack.callback(cluster.kill, "worker-4")
        identity = ("--identity", str(tmp_path / "scheduler"))
        cluster.start("scheduler", *SYNOD, *cluster.commands["scheduler"][0], *identity)
        docker = ("--runtime", "docker", "--docker-socket", str(engine.socket), "--pull", "prefer-cached")
        for number, options in ((1, ()), (3, ()), (4, docker)):
            cluster.start_worker(number, "--wireguard", "always", *options)
        for number in (1, 2, 4):
            cluster.start_balancer(number, f"balancer-{number}")
        yield cluster


def on_machine(number: int, function, *arguments):
    def call():
        with Path(f"/run/netns/sytnm{number}").open() as network:
            join_network(network.fileno())
        return function(*arguments)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(call).result()


def get(host: str, port: int, cookie: str = MARKER, timeout_s: float = DEADLINE_S) -> tuple[str, str]:
    """Return the body, "" if the request failed; and the cookie that was set."""
    connection = HTTPConnection(host, port, timeout=timeout_s)
    try:
        with suppress(OSError, HTTPException):
            connection.request("GET", "/cgi-bin/who", headers={"Cookie": cookie, "Host": "shop.example"})
            if (response := connection.getresponse()).status == 200:
                return response.read().decode(), response.getheader("Set-Cookie", "").partition(";")[0]
        return "", ""
    finally:
        connection.close()


def visit(edge: int, timeout_s: float = DEADLINE_S) -> list[str]:
    """Ask every listener, on the edge's loopback. Return the bodies."""
    return on_machine(edge, lambda: [get("127.0.0.1", port, timeout_s=timeout_s)[0] for port in PORTS])


@contextmanager
def visitors(*edges: int) -> Iterator[None]:
    """Keep visiting; no request may fail."""
    is_over = threading.Event()

    def keep_visiting() -> None:
        while not is_over.wait(0.05):
            for edge in edges:
                assert all(bodies := visit(edge)), (edge, dict(zip(PORTS, bodies, strict=True)))

    with ThreadPoolExecutor(1) as thread:
        visiting = thread.submit(keep_visiting)
        try:
            yield
        finally:
            is_over.set()
            visiting.result()


@contextmanager
def plaintext() -> Iterator[list[bytes]]:
    """Capture machine 1's link. Give the packets that show a visitor's cookie or a health check."""
    packets, is_over = list[bytes](), threading.Event()
    with (
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW, ALL_PROTOCOLS) as link,
        ThreadPoolExecutor(1) as thread,
    ):
        link.bind(("sytnm1", 0))
        link.settimeout(0.1)
        own = socket.inet_aton(ADDRESSES[1])

        def capture() -> None:
            while True:
                try:
                    packet = link.recv(65_536)
                except TimeoutError:
                    if is_over.is_set():
                        return
                else:  # a new port of a bridge also sees its neighbours' packets
                    if own in packet[26:34] and (MARKER.encode() in packet or b"GET /cgi-bin" in packet):
                        packets.append(packet)

        capturing = thread.submit(capture)
        try:
            yield packets
        finally:
            is_over.set()
            capturing.result()


async def deploy(stage: Stage, name: str, site: Site) -> None:
    second = f"busybox httpd -f -p 0.0.0.0:{site.check_port} & " if site.check_port else ""
    definition = defined(name, SERVES.format(second, site.listens_at or f"0.0.0.0:{site.port}"), site.mode)
    [main] = definition.container_definitions
    ports = (site.port, site.host_port), (site.check_port, site.check_port)
    mappings = (PortMapping(container_port=inner, host_port=outer) for inner, outer in ports if inner)
    main = replace(main, port_mappings=tuple(mappings))
    if site.published_at:
        addresses = {port_key(site.host_port, site.port, "tcp"): (site.published_at,)}
        main = replace(main, docker_labels={OPTIONS_LABEL: json.dumps({"hostAddresses": addresses})})
    await stage.put(keys.task_definition(definition.name), replace(definition, container_definitions=(main,)))
    entries = []
    for protocol, port in (("HTTP", HTTP[name]), ("TCP", HTTP[name] + 1000)):
        group = TargetGroup(
            name=f"{name}-{protocol}",
            id=f"{port:016}",
            protocol=protocol,
            target_type=TargetType.IP,
            health_check_protocol=protocol,
            health_check_port=str(site.check_port or "traffic-port"),
            health_check_path="/cgi-bin/who",
            health_check_interval_seconds=2,
            healthy_threshold_count=2,
            attributes={"stickiness.enabled": "true"} if site.count > 1 else {},
        )
        actions = (Action(forward=(ForwardTo(group=group.name),)),)
        listener = Listener(id=str(port), balancer="b", port=port, protocol=protocol, default_actions=actions)
        await stage.put(keys.target_group(group.name), group)
        await stage.put(keys.listener(listener.id), listener)
        arn = f"arn:aws:elasticloadbalancing:local:0:targetgroup/{group.name}/{group.id}"
        entries.append({"targetGroupArn": arn, "containerName": "main", "containerPort": site.port})
    service = {
        "serviceName": name,
        "taskDefinition": definition.name,
        "desiredCount": site.count,
        "healthCheckGracePeriodSeconds": 3600,
        "loadBalancers": entries,
        "deployments": [{"id": name, "taskDefinition": definition.name, "loadBalancers": entries}],
        "placementConstraints": [{"type": "memberOf", "expression": f"attribute:machine == {site.machine}"}],
    }
    at = await stage.journal.revision()
    await stage.journal.offer(offers.create_service(CLUSTER, Service.from_map(service), at=at))


def troubles(stage: Stage, edge: int) -> str:
    processes = (at.record for at in stage.feed.state.balancer_processes.values())
    return "; ".join(why for it in processes if it.source == ADDRESSES[edge] for why in it.troubles)


def is_encrypted(cluster: Cluster, edge: int) -> bool:
    """Say whether a balancer's configuration sends to no machine's own address."""
    return " 10.77." not in (cluster.folder / f"balancer-{edge}" / "haproxy.cfg").read_text()


async def test_requests_take_the_tunnel(cluster: Cluster) -> None:
    async with connect([NODE], identity=cluster.operator) as journal, share(journal) as feed:
        with Stage(journal, feed, None) as stage:
            await stage.put(Kind.BALANCER.key("b"), Balancer(name="b", id="0" * 16))
            for name, site in SITES.items():
                await deploy(stage, name, site)
            await eventually(lambda: all(visit(1)) and all(visit(4)))
            with plaintext() as packets:
                on_machine(1, get, ADDRESSES[4], SITES["fixed"].host_port)
            assert packets, "the capture shows a request that goes past the balancer"

            with plaintext() as packets:
                await an_upgrade_fails_no_request(stage, cluster)
            assert not packets
            await targets_notice_no_difference(cluster)
            await outsiders_reach_no_dynamic_port(stage, cluster)
            await an_edge_without_an_agent_is_named(stage, cluster)
            with plaintext() as packets:
                await it_fails_closed(stage, cluster)
            assert not packets


async def an_upgrade_fails_no_request(stage: Stage, cluster: Cluster) -> None:
    """Balancer 1 is upgraded before its targets' agents, and balancer 4 after them."""
    with visitors(1, 4):
        for name in ("worker-1", "balancer-1", "worker-3", "worker-4", "balancer-4"):
            cluster.restart(name)
            event = "agent.connected" if name.startswith("worker") else "balancer.started"
            await eventually(lambda name=name, event=event: cluster.said(name).count(event) > 1)
        await eventually(lambda: all(is_encrypted(cluster, n) and not troubles(stage, n) for n in (1, 4)))


async def targets_notice_no_difference(cluster: Cluster) -> None:
    # A firewall that names the link, as `ufw allow in on eth0` does.
    cluster.shell(
        3,
        "iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -i eth0 -j ACCEPT; iptables -P INPUT DROP;"
        " iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT",
    )
    with plaintext() as packets:
        bodies = visit(1)
    assert not packets
    assert {(body.split()[0], body.split()[2]) for body in bodies} == {(ADDRESSES[1], MARKER)}
    for name in ("dynamic", "fixed", "one-address", "host"):
        assert on_machine(4, get, "127.0.0.1", HTTP[name])[0].startswith(ADDRESSES[4])

    # A sticky cookie of one balancer holds at the other, which is on the targets' machine.
    body, cookie = on_machine(1, get, "127.0.0.1", HTTP["dynamic"])
    tasks = {on_machine(4, get, "127.0.0.1", HTTP["dynamic"], cookie)[0].split()[1] for _ in range(4)}
    assert tasks == {body.split()[1]}

    # The tunnel opens the port of a health check, and none of the machine's others.
    assert on_machine(1, get, "10.5.3.1", SITES["checked-process"].check_port)[0]
    with on_machine(3, socket.create_server, ("", 9099)), on_machine(1, socket.socket) as client:
        client.settimeout(0.5)
        assert client.connect_ex(("10.5.3.1", 9099)) != 0


async def outsiders_reach_no_dynamic_port(stage: Stage, cluster: Cluster) -> None:
    def port_of(name: str) -> int:
        task = next(iter(stage.feed.state.service_tasks(CLUSTER, name)))
        return task.status.containers[0].network_bindings[0].host_port

    for name in ("dynamic", "process"):
        machine, port = SITES[name].machine, port_of(name)
        assert on_machine(1, get, ADDRESSES[machine], port)[0], "the cluster's machines still do"
        assert not get(ADDRESSES[machine], port, timeout_s=1)[0]
    assert get(ADDRESSES[4], port_of("fixed"))[0]
    run("ip", "addr", "add", "fd00::254/64", "dev", "zone1", "nodad")
    cluster.shell(4, "ip addr add fd00::4/64 dev eth0 nodad")
    assert get("fd00::4", port_of("fixed"))[0] and not get("fd00::4", port_of("dynamic"), timeout_s=1)[0]


async def an_edge_without_an_agent_is_named(stage: Stage, cluster: Cluster) -> None:
    """One with a directory of 1.0.0, which lacks a file, keeps serving. A new one does not start to."""
    (cluster.folder / "balancer-2" / EXEMPT).unlink()
    cluster.restart("balancer-2")
    await eventually(lambda: "unencrypted" in troubles(stage, 2))
    assert ADDRESSES[4] in troubles(stage, 2) and "role worker" in troubles(stage, 2)
    await eventually(lambda: on_machine(2, get, "127.0.0.1", HTTP["dynamic"])[0])
    cluster.kill("balancer-2")
    Haproxy(cluster.folder / "balancer-2").stop()
    cluster.start_balancer(2, "new-balancer", is_current=True)
    await eventually(lambda: "get no requests" in troubles(stage, 2))
    await eventually(lambda: "haproxy.started" in cluster.said("new-balancer"))
    assert not any(visit(2))
    cluster.kill("new-balancer")


async def it_fails_closed(stage: Stage, cluster: Cluster) -> None:
    [instance] = stage.feed.state.instances_with(CLUSTER, "machine", "1")
    with visitors(1):
        for name in ("worker-3", "worker-4"):
            cluster.restart(name)
        await eventually(
            lambda: all(cluster.said(f"worker-{n}").count("agent.connected") > 2 for n in (3, 4))
        )
    cluster.kill("worker-1")
    cluster.shell(1, "nft flush ruleset")
    assert all(visit(1))

    cluster.shell(1, f"ip link del {tunnel_of(name_of(instance.id))}")
    assert not any(visit(1, timeout_s=0.5))
    await eventually(lambda: "has no tunnel" in troubles(stage, 1))

    # The machine boots, and its balancer is up before its agent. The router knows the subnets by now.
    cluster.kill("balancer-1")
    Haproxy(cluster.folder / "balancer-1").stop()
    cluster.shell(1, "ip route flush table all proto 83; ip rule del priority 8300")
    run("iptables", "-F", "FORWARD")
    run("ip", "route", "add", "10.5.4.0/24", "via", ADDRESSES[4])
    starts = cluster.said("balancer-1").count("haproxy.started")
    cluster.restart("balancer-1")
    await eventually(lambda: cluster.said("balancer-1").count("haproxy.started") > starts)
    assert "has no tunnel" in cluster.said("balancer-1").rpartition("balancer.started")[2]
    assert not any(visit(1))
    cluster.restart("worker-1")
    await eventually(lambda: all(visit(1)) and not troubles(stage, 1))
