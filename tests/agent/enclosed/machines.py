"""Three machines in one network, each with an agent and a subnet: all reach every task, also by name.

``groups.py`` runs these steps and its own on one cluster.
"""

import json
import os
import random
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from pathlib import Path

import dns.asyncquery
import dns.rcode
import psutil
import pytest
import trio
from dns.message import make_query

from agent.docker.api import DockerApi
from cluster import keys, offers
from cluster.feed import ClusterFeed, follow
from cluster.network.aliases import addresses_of
from cluster.ops import stop_task
from cluster.records import (
    Action,
    ContainerDefinition,
    ContainerStatus,
    LinuxParameters,
    Listener,
    NetworkMode,
    PortMapping,
    Service,
    TaskDefinition,
)
from cluster.records.names import Endpoint
from journal.client import Journal, connect
from journal.offers import Offer, Put
from schedulers.run_task import RunRequest, run_tasks
from synod.local.balancers import stop_proxies
from synod.local.commands import overridden
from tests.agent.enclosed.conftest import run
from tests.dockerd import IMAGE, dockerd
from tests.names.world import BEYOND, SHOP, WEB, Beyond
from tests.support.agent.prepared import prepared
from tests.support.waiting import eventually

CLUSTER = "default"
LAN = "10.77.0.254"
NODE = f"{LAN}:28001"
DEADLINE_S = 60.0
WHO = "#!/bin/sh\\necho\\necho $REMOTE_ADDR"
SERVES = (
    f"mkdir -p /tmp/$SYNOD_TASK/cgi-bin; cd /tmp/$SYNOD_TASK; printf '{WHO}' >cgi-bin/who;"
    " chmod +x cgi-bin/who; exec busybox httpd -f -p 8080"
)
FINDS = f"""
tries() {{ for _ in $(seq 200); do busybox $1 | grep -qF $2 && return; sleep 0.3; done; exit $3; }}
tries 'nslookup -type=a www.example' {BEYOND} 1
tries 'wget -qO- http://web.shop.test:8080/cgi-bin/who' 10. 2
tries 'wget -qO- http://shop/cgi-bin/who' 10. 3
"""
SYNOD = (sys.executable, "-m", "synod")
ENTERS = """
from agent.supervision.isolation import join_network
with open("/run/netns/sytnm{}") as network:
    join_network(network.fileno())
"""


class Machines:
    """Places on one bridge. What runs in one sees its links, routes and rules only."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        first = ("--cluster", "c", "--members", f"1={NODE}", "--dir", str(folder / "node"))
        told = json.loads(run(*SYNOD, "init", *first, "--agents", "5", "--json"))
        self.operator = Path(told["operator"])
        self.as_operator = ("--endpoints", NODE, "--identity", told["operator"])
        self.commands: dict[str, list[list[str]]] = {}
        for start in told["starts"]:
            what, words = start["what"], shlex.split(start["command"])[1:]
            own = ["--identity", str(folder / what)] if what in ("scheduler", "api") else []
            self.commands.setdefault(what, []).append(overridden(words, own))
        self.docker = Path()
        """The socket of the third one's Docker engine."""
        run("ip", "link", "add", "name", "sytnlan", "type", "bridge")
        run("ip", "addr", "add", "10.77.0.254/24", "dev", "sytnlan")
        run("ip", "link", "set", "sytnlan", "up")

    def add(self, number: int) -> None:
        name = f"sytnm{number}"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", "name", name, "type", "veth", "peer", "name", "sytnlan", "netns", name)
        run("ip", "link", "set", name, "master", "sytnlan", "up")
        run("ip", "-n", name, "addr", "add", f"10.77.0.{number}/24", "dev", "sytnlan")
        run("ip", "-n", name, "link", "set", "sytnlan", "up")
        run("ip", "-n", name, "link", "set", "lo", "up")

    @staticmethod
    def inside(number: int) -> list[str]:
        return ["nsenter", f"--net=/run/netns/sytnm{number}", "--"]

    def start(self, name: str, *command: str, inside: int = 0) -> subprocess.Popen[bytes]:
        with self.log(name).open("ab") as log:
            words = [*(self.inside(inside) if inside else []), *command]
            if inside and command[: len(SYNOD)] == SYNOD:
                words = prepared(ENTERS.format(inside), *command[len(SYNOD) :])
            process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.processes[name] = process
        return process

    def start_agent(
        self, number: int, subnet: str, *options: str, name: str = "", inside: int = 0
    ) -> subprocess.Popen[bytes]:
        name = name or f"agent-{number}"
        told = ("--endpoints", NODE, "--dir", str(self.folder / name), "--introspection", "off")
        own = (
            "--no-confine",
            *(("--task-subnet", subnet) if subnet else ()),
            "--attributes",
            f"machine={number}",
            "--cpu",
            "1024",
            "--memory",
            "1024",
        )
        if name not in self.processes:
            options += ("--join-token", self.commands["agent"].pop()[-1])
        if name.startswith("agent-"):
            options += ("--dns", f"10.77.0.{number}:8600")
        return self.start(name, *SYNOD, "agent", *told, *own, *options, inside=inside or number)

    def log(self, name: str) -> Path:
        return self.folder / f"{name}.log"

    def said(self, name: str) -> str:
        return self.log(name).read_text()

    @staticmethod
    def routes(number: int) -> list[str]:
        found = json.loads(run("ip", "-n", f"sytnm{number}", "-j", "route", "show", "proto", "83"))
        return [f"{each['dst']} via {each['gateway']}" for each in found]


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    """Processes on two machines, a Docker engine on the third. TLS is required, and roles are enforced."""
    machines = Machines(tmp_path_factory.mktemp("machines"))
    for number in (1, 2, 3):
        machines.add(number)
    resolvers = machines.folder / "resolv.conf"
    resolvers.write_text(f"nameserver {LAN}\n")
    run("mount", "--bind", str(resolvers), "/etc/resolv.conf")
    run("ip", "-n", "sytnm3", "link", "add", "engine", "up", "type", "bridge")
    run("ip", "-n", "sytnm3", "addr", "add", "172.30.0.1/24", "dev", "engine")
    run(
        *machines.inside(3),
        "iptables",
        "-t",
        "nat",
        "-A",
        "POSTROUTING",
        "-s",
        "172.30.0.0/24",
        *("!", "-o", "engine"),
        "-j",
        "MASQUERADE",
    )
    machines.start("node", *SYNOD, *machines.commands["node 1"][0], "--election-timeout-ms", "300")
    try:
        with dockerd(machines.inside(3), "engine") as engine:
            machines.docker = engine.socket
            run(*SYNOD, "status", "--wait", str(DEADLINE_S), *machines.as_operator)
            own = ("--identity", str(machines.folder / "scheduler"))
            machines.start("scheduler", *SYNOD, *machines.commands["scheduler"][0], *own)
            machines.start_agent(1, "10.5.1.0/24")
            machines.start_agent(2, "10.5.2.0/24")
            docker = ("--runtime", "docker", "--docker-socket", str(engine.socket), "--pull", "prefer-cached")
            machines.start_agent(3, "10.5.3.0/24", *docker)
            for number in (1, 3):
                token = json.loads(
                    run(*SYNOD, "token", "create", "balancer", "--json", *machines.as_operator)
                )
                told = ("--dir", str(machines.folder / f"balancer-{number}"), "--join-token", token["token"])
                machines.start(
                    f"balancer-{number}", *SYNOD, "balancer", "--endpoints", NODE, *told, inside=number
                )
            yield machines
    finally:
        for process in reversed(machines.processes.values()):
            process.terminate()
            process.wait()
        stop_proxies(machines.folder, machines.processes)


async def place(journal: Journal, feed: ClusterFeed, definition: TaskDefinition, machine: int) -> str:
    rng = random.Random(f"{definition.family} {machine}")  # it draws the task's id
    with trio.fail_after(DEADLINE_S):
        while True:
            request = RunRequest(definition=definition, attributes={"machine": str(machine)})
            placed = (await run_tasks(journal, feed, request, rng=rng, wall=time.time)).placed
            if placed:
                return placed[0].task
            await feed.step()


class Addresses:
    """Where tasks are, by the machine that each was placed on."""

    def __init__(self, feed: ClusterFeed, tasks: dict[int, str]) -> None:
        self.feed, self.tasks = feed, tasks

    def containers(self) -> dict[int, ContainerStatus]:
        views = {number: self.feed.state.task(CLUSTER, task) for number, task in self.tasks.items()}
        return {
            number: view.status.containers[0]
            for number, view in views.items()
            if view is not None and view.status is not None and view.status.containers[0].network_interfaces
        }

    def of(self, number: int) -> str:
        return self.containers()[number].network_interfaces[0].private_ipv4_address


async def inside_of(container: ContainerStatus, engine: DockerApi) -> tuple[int, dict[str, str]]:
    """Return a process of a container, and its environment."""
    pid = container.runtime_id or ""
    if not pid.isdecimal():
        pid = str((await engine.inspect(pid) or {})["State"]["Pid"])
    return int(pid), psutil.Process(int(pid)).environ()


async def ask(url: str, *, pid: int) -> str:
    """Ask from the network of a process, until there is an answer."""
    asks = ["nsenter", f"--net=/proc/{pid}/ns/net", "--", "curl", "--noproxy", "*", "-sSfm", "5", url]
    with trio.fail_after(DEADLINE_S):
        while True:
            done = await trio.run_process(asks, capture_stdout=True, capture_stderr=True, check=False)
            if done.returncode == 0:
                return done.stdout.decode()
            await trio.sleep(0.2)


async def name_database(journal: Journal, address: str) -> None:
    registry = replace(WEB, name="db")
    records = {
        keys.namespace(SHOP.id): SHOP,
        keys.registry(registry.id): registry,
        keys.Kind.ENDPOINT.key(registry.id, "e"): Endpoint(id="e", address=address),
    }
    await journal.offer(Offer(tuple(Put(key, record.pack()) for key, record in records.items())))


async def look_up_database(*, pid: int) -> str:
    command = [
        "nsenter",
        "-t",
        str(pid),
        "--net",
        "--mount",
        "busybox",
        "nslookup",
        "-type=a",
        "db.shop.test",
    ]
    return (await trio.run_process(command, capture_stdout=True, check=False)).stdout.decode()


async def resolves(address: str, *, pid: int) -> None:
    with trio.fail_after(DEADLINE_S):
        while address not in await look_up_database(pid=pid):  # noqa: ASYNC110
            await trio.sleep(0.2)


def defined(family: str, script: str, mode: str = "awsvpc") -> TaskDefinition:
    main = ContainerDefinition(
        name="main",
        image=IMAGE,
        command=("sh", "-c", script),
        cpu=1,  # the task's would be a limit
        linux_parameters=LinuxParameters(init_process_enabled=True),
        port_mappings=(PortMapping(container_port=8080, name="http"),) if script == SERVES else (),
    )
    return TaskDefinition(
        family=family,
        revision=1,
        memory=32,
        network_mode=NetworkMode(mode),
        container_definitions=(main,),
    )


async def containers_of_every_kind_find_a_service_by_its_names(machines: Machines, nursery) -> None:
    await nursery.start(Beyond().serve, LAN, 53)
    alias = {"portName": "http", "clientAliases": [{"port": 80, "dnsName": "shop"}]}
    service = Service.from_map(
        {
            "serviceName": "web",
            "taskDefinition": "web:1",
            "desiredCount": 1,
            "deployments": [{"id": "ecs-svc/1", "taskDefinition": "web:1"}],
            "placementConstraints": [{"type": "memberOf", "expression": "attribute:machine == 2"}],
            "serviceRegistries": [{"registryArn": WEB.id, "port": 8080}],
            "serviceConnectConfiguration": {"enabled": True, "namespace": "n", "services": [alias]},
        }
    )
    names = (Put(keys.namespace(SHOP.id), SHOP.pack()), Put(keys.registry(WEB.id), WEB.pack()))
    async with connect([NODE], identity=machines.operator) as journal, follow(journal) as feed:
        with trio.fail_after(3 * DEADLINE_S):
            await feed.until(lambda state: state.instance_count(CLUSTER) == 3)
            await journal.offer(
                offers.together(offers.register_task_definition(defined("web", SERVES)), Offer(names))
            )
            made = await journal.offer(offers.create_service(CLUSTER, service, at=await journal.revision()))
            await feed.until(lambda state: bool(state.names.endpoints(WEB.id)))
            clients: dict[tuple[str, int], str] = {}
            for mode in ("awsvpc", "bridge", "host"):
                client = defined(mode, FINDS, mode)
                await feed.reached(await journal.offer(offers.register_task_definition(client)))
                clients |= {(mode, number): await place(journal, feed, client, number) for number in (1, 3)}
            await feed.until(lambda state: state.counts(CLUSTER).live == 1)
            ended = {view.id: view.status for view in feed.state.tasks(CLUSTER) if view.status}
            assert {kind: ended[task].exit_code for kind, task in clients.items()} == dict.fromkeys(
                clients, 0
            )

            # A load balancer shares the alias's port, and who comes from outside gets only that.
            fixed = Action(type="fixed-response", config={"StatusCode": "200", "MessageBody": "outside"})
            listener = Listener(id="l", balancer="b", port=80, default_actions=(fixed,))
            await journal.offer(Offer((Put(keys.listener("l"), listener.pack()),)))
            assert await ask("http://10.77.0.1/cgi-bin/who", pid=os.getpid()) == "outside"
            for address in addresses_of(feed.state.names.aliases[CLUSTER].record.numbers["shop"]):
                assert "10.77.0.1" in await ask(
                    f"http://{address}/cgi-bin/who", pid=machines.processes["agent-1"].pid
                )

            holds = (at.record for held in feed.state.holds.values() for at in held.values())
            assert {hold.source for hold in holds} == {"10.77.0.1", "10.77.0.3"}

            # From another machine: the cluster's names, and no others.
            query = partial(dns.asyncquery.udp, where="10.77.0.1", port=8600)
            assert (await query(make_query("www.example", "A"))).rcode() == dns.rcode.REFUSED
            assert (await query(make_query("web.shop.test", "SRV"))).answer[0][0].port == 8080
            await journal.offer(
                offers.change_service(CLUSTER, service, replace(service, desired_count=0), made)
            )
            await feed.until(lambda state: not state.counts(CLUSTER).live and not state.names.published)
            while (await query(make_query("web.shop.test", "SRV"))).answer:  # noqa: ASYNC110
                await trio.sleep(0.1)
            await journal.delete(keys.listener("l"))


async def every_machine_reaches_every_task(machines: Machines) -> None:
    second, definition = machines.processes["agent-2"], defined("f", SERVES)
    async with (
        connect([NODE], identity=machines.operator) as journal,
        follow(journal) as feed,
        aclosing(DockerApi(machines.docker)) as engine,
    ):
        await feed.reached(await journal.offer(offers.register_task_definition(definition)))
        there = Addresses(feed, {each: await place(journal, feed, definition, each) for each in (1, 2, 3)})
        with trio.fail_after(DEADLINE_S):
            await feed.until(lambda _: len(there.containers()) == 3)
        await eventually(lambda: all(len(machines.routes(number)) == 2 for number in (1, 2, 3)))

        # Each is seen by the others as who it is, and finds what it is told of itself.
        for number, container in there.containers().items():
            assert there.of(number).startswith(f"10.5.{number}.")
            pid, environment = await inside_of(container, engine)
            for other in {1, 2, 3} - {number}:
                said = await ask(f"http://{there.of(other)}:8080/cgi-bin/who", pid=pid)
                assert there.of(number) in said
            told = json.loads(await ask(environment["ECS_CONTAINER_METADATA_URI_V4"], pid=pid))
            assert told["Networks"] == [{"NetworkMode": "awsvpc", "IPv4Addresses": [there.of(number)]}]

        # Nobody gets addresses that another machine has.
        refused = machines.start_agent(2, "10.5.1.128/25", name="refused")
        await eventually(lambda: refused.poll() is not None)
        assert "task subnet 10.5.1.128/25 overlaps 10.5.1.0/24 of container instance" in machines.said(
            "refused"
        )

        # An agent that is killed takes no route and no name with it. An instance that is removed does.
        client, _ = await inside_of(there.containers()[2], engine)
        await name_database(journal, "192.0.2.1")
        await resolves("192.0.2.1", pid=client)
        second.kill()
        second.wait()
        pid, _ = await inside_of(there.containers()[1], engine)
        address, task = there.of(2), feed.state.task(CLUSTER, there.tasks[2])
        assert task is not None
        assert await ask(f"http://{address}:8080/cgi-bin/who", pid=pid)
        assert "192.0.2.1" in await look_up_database(pid=client)
        await name_database(journal, "192.0.2.2")
        second = machines.start_agent(2, "10.5.2.0/24")
        await resolves("192.0.2.2", pid=client)
        await stop_task(journal, task, now=time.time())
        with trio.fail_after(DEADLINE_S):
            await feed.until(lambda state: 2 not in there.containers())
        run(*SYNOD, "instance", "remove", task.instance, *machines.as_operator)
        await eventually(lambda: second.poll() is not None)
        assert not (machines.folder / "agent-2" / "dns.sock").exists()
        assert machines.routes(2) == [] and len(run("ip", "-n", "sytnm2", "-o", "link").splitlines()) == 2
        await eventually(lambda: machines.routes(1) == ["10.5.3.0/24 via 10.77.0.3"])
        for number in (1, 3):
            view = feed.state.task(CLUSTER, there.tasks[number])
            assert view is not None
            await stop_task(journal, view, now=time.time())
        with trio.fail_after(DEADLINE_S):
            await feed.until(lambda state: not there.containers())

        # The balancer needs the routes while an agent without tasks restarts.
        machines.processes["agent-1"].terminate()
        await eventually(lambda: machines.processes["agent-1"].poll() is not None)
        assert machines.routes(1) == ["10.5.3.0/24 via 10.77.0.3"]
