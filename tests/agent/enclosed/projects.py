"""Two machines with a Docker engine each: the members of a network find and reach each other, and no others.

The engines keep their usual firewall rules, and forward nothing else.
"""

import json
import os
import shutil
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import psutil
import pytest
import trio

from agent.decide.subnets import OF_AUTO
from agent.docker.api import DockerApi
from agent.docker.bridges import NETWORK, Bridges, engine_id
from agent.net.network import NOTE
from agent.supervision.isolation import join_network
from cluster import offers
from cluster.feed import ClusterFeed, follow
from cluster.ops import stop_task
from cluster.records import ContainerStatus, PortMapping
from cluster.syntax.networks import INTERNAL_LABEL, NETWORKS_LABEL, REACH, ROUTED
from journal.client import Journal, connect
from tests.agent.enclosed.conftest import run
from tests.agent.enclosed.machines import CLUSTER, DEADLINE_S, LAN, NODE, SYNOD, Machines, defined, place
from tests.dockerd import Dockerd, dockerd
from tests.names.world import BEYOND, Beyond
from tests.support.waiting import until

SERVES = "echo $SYNOD_TASK >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"
FETCHES = "until timeout 1 wget -qO- {}:8080; do sleep 0.1; done"
LOOKS_UP = "nslookup -type=a {}. | sed -n '/^Name/,$s/^Address: //p' | sort"


class Engines(Machines):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.engines: dict[int, Dockerd] = {}
        self.sockets: dict[int, Path] = {}

    def start_worker(self, number: int) -> None:
        docker = ("--docker-socket", str(self.sockets[number]), "--pull", "prefer-cached")
        self.start_agent(number, "auto", "--runtime", "docker,process", *docker, "--dns-upstream", LAN)


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engines]:
    machines = Engines(tmp_path_factory.mktemp("projects"))
    machines.start("node", *SYNOD, *machines.commands["node 1"][0], "--election-timeout-ms", "300")
    with ExitStack() as stack:
        try:
            for number in (1, 2):
                machines.add(number)
                run("ip", "-n", f"sytnm{number}", "link", "add", "engine", "up", "type", "bridge")
                run("ip", "-n", f"sytnm{number}", "addr", "add", "172.30.0.1/24", "dev", "engine")
                run(*machines.inside(number), "iptables", "-P", "FORWARD", "DROP")
                usual = ("--iptables=true", "--ip-masq=true")
                engine = stack.enter_context(dockerd(machines.inside(number), "engine", usual))
                machines.engines[number], machines.sockets[number] = engine, engine.socket
                if number == 1:
                    machines.start_worker(number)
            own = ("--identity", str(machines.folder / "scheduler"))
            machines.start("scheduler", *SYNOD, *machines.commands["scheduler"][0], *own)
            # As if both had chosen the same subnet at once.
            until(lambda: "agent.connected" in machines.said("agent-1"))
            (machines.folder / "agent-2").mkdir()
            shutil.copy(machines.folder / "agent-1" / NOTE, machines.folder / "agent-2")
            machines.start_worker(2)
            yield machines
        finally:
            for process in reversed(machines.processes.values()):
                process.terminate()
                process.wait()


def udp_in(pid: int, address: str = "0.0.0.0") -> socket.socket:
    """Return a socket in a process's network. It may have any address, as NET_RAW allows a container."""

    def create() -> socket.socket:
        with Path(f"/proc/{pid}/ns/net").open("rb") as namespace:
            join_network(namespace.fileno())
        return socket.socket(type=socket.SOCK_DGRAM)

    with ThreadPoolExecutor(1) as thread:  # which stays in that network
        udp = thread.submit(create).result()
    udp.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
    udp.bind((address, 0))
    return udp


class Project:
    """Tasks by a name of the test's."""

    def __init__(self, machines: Engines, journal: Journal, feed: ClusterFeed) -> None:
        self.machines, self.journal, self.feed = machines, journal, feed
        self.tasks: dict[str, str] = {}
        self.pids: dict[str, int] = {}
        self._starting: dict[str, int] = {}

    async def place(self, name: str, machine: int, label: str, internal: str = "", **fields) -> None:
        definition, labels = (
            defined(name, SERVES, "bridge"),
            {NETWORKS_LABEL: label, INTERNAL_LABEL: internal},
        )
        main = replace(definition.container_definitions[0], docker_labels=labels, **fields)
        definition = replace(definition, container_definitions=(main,))
        await self.feed.reached(await self.journal.offer(offers.register_task_definition(definition)))
        self.tasks[name] = await place(self.journal, self.feed, definition, machine)
        self._starting[name] = machine

    async def run(self) -> None:
        """Wait until all that were placed run."""
        while self._starting:
            name, machine = self._starting.popitem()
            while not (container := self.container(name)) or container.last_status == "PENDING":
                await self.feed.step()
            assert container.runtime_id and not container.reason, container
            async with DockerApi(self.machines.sockets[machine]) as api:
                self.pids[name] = (await api.inspect(container.runtime_id) or {})["State"]["Pid"]

    async def adopt(self, service: str, but: str = "") -> str:
        """Wait for the task of a service, on another instance than ``but``; return its instance."""
        state = self.feed.state
        while not (views := [it for it in state.service_tasks(CLUSTER, service) if it.instance != but]):
            await self.feed.step()
        host = state.instance(CLUSTER, views[0].instance)
        assert host is not None
        self.tasks[service], self._starting[service] = views[0].id, int(host.attributes["machine"])
        await self.run()
        return host.id

    def container(self, name: str) -> ContainerStatus | None:
        view = self.feed.state.task(CLUSTER, self.tasks[name])
        return view.status.containers[0] if view and view.status else None

    def address(self, name: str) -> str:
        container = self.container(name)
        assert container and container.address
        return container.address

    async def says(self, name: str, script: str) -> list[str]:
        inside = ("nsenter", "--net", "--mount", "--target", str(self.pids[name]))
        command = (*inside, "/bin/sh", "-c", f"PATH=/bin; {script}")
        done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
        return done.stdout.decode().split()

    async def finds(self, name: str, other: str) -> list[str]:
        return await self.says(name, LOOKS_UP.format(other))

    async def reaches(self, name: str, other: str, patience_s: int = 20) -> bool:
        asks = f"timeout {patience_s} sh -c '{FETCHES.format(self.address(other))}'"
        return await self.says(name, asks) == [self.tasks[other]]

    async def cannot_reach(self, name: str, other: str) -> None:
        assert not await self.reaches(name, other, 1), (name, other)

    def add_default_route(self, name: str) -> None:
        """Newer engines give none in an internal network, but NET_RAW lets a container send to its bridge."""
        ip = ("nsenter", "--net", "--target", str(self.pids[name]), "ip")
        (route,) = json.loads(run(*ip, "-json", "route", "show", "scope", "link"))
        run(*ip, "route", "replace", "default", "via", str(IPv4Network(route["dst"])[1]))

    def heard(self, receiver: str, address: str, *senders: str) -> set[str]:
        """Return whose datagrams arrive, by the time that the last sender's has arrived ten times.

        ``a as b`` sends from the address of b.
        """
        with ExitStack() as stack:
            listening, sockets, heard = stack.enter_context(udp_in(self.pids[receiver])), {}, list[str]()
            listening.settimeout(0.05)
            for sender in senders:
                name, _, other = sender.partition(" as ")
                source = self.address(other) if other else "0.0.0.0"
                sockets[sender] = stack.enter_context(udp_in(self.pids[name], source))
            for _ in range(int(DEADLINE_S * 20)):
                for sender, udp in sockets.items():
                    udp.sendto(sender.encode(), (address, listening.getsockname()[1]))
                with suppress(TimeoutError):
                    while (word := listening.recv(99).decode()) != senders[-1]:
                        heard.append(word)
                    heard.append(word)
                if heard.count(senders[-1]) == 10:
                    break
            return set(heard)


@pytest.mark.timeout(600)
async def test_a_network_is_open_to_its_members_only(machines: Engines, nursery) -> None:
    await members_find_and_reach_each_other_across_machines(machines, nursery)
    await the_networks_of_one_engine_are_closed_too(machines)


async def members_find_and_reach_each_other_across_machines(machines: Engines, nursery) -> None:
    await nursery.start(Beyond().serve, LAN, 53)
    async with connect([NODE], identity=machines.operator) as journal, follow(journal) as feed:
        with trio.fail_after(4 * DEADLINE_S):
            await feed.until(lambda state: len(state.instances_with(CLUSTER, REACH, ROUTED)) == 2)
            subnets = {view.id: view.record.task_subnet for view in feed.state.instances(CLUSTER)}
            it = Project(machines, journal, feed)
            await it.place("proxy", 1, "front=proxy", port_mappings=(PortMapping(container_port=8080),))
            await it.place("app1", 1, "front=app;back=api")
            await it.place("app2", 2, "front=app,WWW;back=api")
            await it.place("stranger", 2, "other=app", dns_servers=(LAN,))
            await it.place("db", 2, "back=db")
            await it.place("vault", 2, "back=vault", internal="back")
            await it.place("plain", 2, "")
            await it.run()
            assert IPv4Address(it.address("db")) in OF_AUTO.within

            # At once, with the replicas of all machines, and only in the asker's networks.
            assert await it.finds("app1", "db") == [it.address("db")]
            while await it.finds("proxy", "app") != sorted(map(it.address, ("app1", "app2"))):  # noqa: ASYNC110
                await trio.sleep(0.1)  # a look-up does not wait for a second replica
            assert await it.finds("proxy", "www") == [it.address("app2")]
            assert await it.finds("stranger", "app") == [it.address("stranger")]
            for name, other in (("proxy", "db"), ("proxy", "api"), ("stranger", "proxy")):
                assert not await it.finds(name, other)
            for name in ("proxy", "stranger"):  # by the agent, and by the container's own resolver
                assert await it.finds(name, "www.example") == [BEYOND]
            for name, other in (("proxy", "app1"), ("proxy", "app2"), ("app1", "db"), ("db", "app1")):
                assert await it.reaches(name, other), (name, other)
            async with trio.open_nursery() as tries:
                for pair in (("proxy", "db"), ("stranger", "db"), ("stranger", "app1"), ("app1", "stranger")):
                    tries.start_soon(it.cannot_reach, *pair)

            # A member's address is of no use to others, on its machine or on another one.
            for receiver in ("db", "app1"):
                senders = ("stranger as app2", "plain as app2", "stranger as app1", "plain as app1", "plain")
                assert it.heard(receiver, it.address(receiver), *senders, "app2") == {"app2"}

            # An internal network leads to its members only.
            assert await it.finds("vault", "db") == [it.address("db")]
            assert not await it.finds("vault", "www.example")
            for name, other in (("vault", "db"), ("vault", "app1"), ("app1", "vault")):
                assert await it.reaches(name, other), (name, other)
            it.pids["outside"] = os.getpid()
            assert it.heard("outside", LAN, "vault", "db") == {"db"}

            # A published port is open to all, and a member is told of itself.
            (binding,) = (it.container("proxy") or ContainerStatus).network_bindings
            published = f"wget -qO- 10.77.0.1:{binding.host_port}"
            assert await it.says("stranger", published) == [it.tasks["proxy"]]
            uri = psutil.Process(it.pids["db"]).environ()["ECS_CONTAINER_METADATA_URI_V4"]
            told = await it.says("db", f"wget -qO- {uri}")
            assert json.loads("".join(told))["Networks"][0]["IPv4Addresses"] == [it.address("db")]

            # Connections and names need no agent; one that comes back has its subnet, and its names follow.
            machines.processes["agent-1"].kill()
            machines.processes["agent-1"].wait()
            assert await it.reaches("app1", "db")
            assert await it.finds("app1", "db") == [it.address("db")] and not await it.finds("proxy", "db")
            assert await it.finds("proxy", "www.example") == [BEYOND]
            machines.start_worker(1)
            old = feed.state.task(CLUSTER, it.tasks["db"])
            assert old is not None
            await stop_task(journal, old, now=0)
            await feed.until(lambda state: (CLUSTER, old.id) not in state.names.published)
            await it.place("db2", 1, "back=db")
            await it.run()
            assert await it.finds("app2", "db") == [it.address("db2")]
            while await it.finds("app1", "db") != [it.address("db2")]:  # noqa: ASYNC110
                await trio.sleep(0.1)  # its agent may not have heard the journal yet
            assert await it.reaches("app2", "db2") and await it.reaches("app2", "proxy")
            assert subnets == {view.id: view.record.task_subnet for view in feed.state.instances(CLUSTER)}
            assert machines.said("agent-2").count("agent.started") == 2
            assert "network.repaired" not in machines.said("agent-1") + machines.said("agent-2")

            # Nor do they need Docker.
            await trio.to_thread.run_sync(machines.engines[2].stop)
            try:
                assert await it.says("app2", "wget -qO- db:8080") == [it.tasks["db2"]]
            finally:
                await trio.to_thread.run_sync(machines.engines[2].start)


async def the_networks_of_one_engine_are_closed_too(machines: Engines) -> None:
    """Its agent has no subnet. It is the third one, on the first machine."""
    docker = ("--docker-socket", str(machines.sockets[1]), "--pull", "prefer-cached")
    machines.sockets[3] = machines.sockets[1]
    machines.start_agent(
        3, "", "--runtime", "process,docker", "--ignore-images", *docker, name="alone", inside=1
    )
    async with connect([NODE], identity=machines.operator) as journal, follow(journal) as feed:
        with trio.fail_after(2 * DEADLINE_S):
            it, process = Project(machines, journal, feed), defined("process", "exec sleep 600")
            await it.place("web", 3, "in=web;out=web", internal="in")
            await it.place("safe", 3, "in=safe", internal="in")
            await it.place("peer", 3, "out=peer")
            await feed.reached(await journal.offer(offers.register_task_definition(process)))
            it.tasks["process"] = await place(journal, feed, process, 3)
            await it.run()
            await feed.until(lambda _: bool((found := it.container("process")) and found.runtime_id))
            it.pids |= {"process": int(it.container("process").runtime_id), "outside": os.getpid()}
            it.add_default_route("safe")

            assert it.heard("peer", it.address("peer"), "process", "safe", "web") == {"web"}
            assert await it.finds("web", "safe") == [it.address("safe")]
            assert it.heard("safe", it.address("safe"), "process", "peer", "web") == {"web"}
            assert it.heard("outside", LAN, "safe", "web", "process") == {"web", "process"}

            # The network is that of this journal's history: another cluster's agent asks for another one.
            async with DockerApi(machines.sockets[3]) as api:
                alike = Bridges(api, CLUSTER, "", engine_id(await api.info()), lambda: journal.history)
                await alike.configured({"Labels": {NETWORKS_LABEL: "out"}, "HostConfig": {}}, "")
                assert len(await api.networks([f"{NETWORK}=out"])) == 1
            await stop_task(journal, feed.state.task(CLUSTER, it.tasks["process"]), now=0)
            await feed.until(lambda _: it.container("process").last_status == "STOPPED")
