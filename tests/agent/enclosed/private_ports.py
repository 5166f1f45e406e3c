"""Who reaches a real agent's tasks: on a worker and on a lone machine, with and without nftables."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from agent.features.private_ports import KEPT_PUBLIC
from agent.host.folder import read_identity
from cluster import offers
from cluster.feed import follow
from cluster.ops import stop_task
from cluster.records import ContainerStatus, PortMapping, TaskDefinition, task_of
from journal.client import connect
from tests.agent.enclosed.conftest import DEADLINE_S, MACHINE, OUTSIDE, run
from tests.agent.enclosed.engine import BALANCER, BRIDGE, ELSEWHERE, Worker
from tests.agent.enclosed.firewall import NODE, SYNOD
from tests.agent.enclosed.machines import SERVES, defined
from tests.dockerd import Dockerd, dockerd
from tests.support.agent.prepared import prepared
from tests.support.waiting import until

FIXED, SUBNET = 28090, "10.5.1.0/24"
AS_WORKER = "--logs", f"{MACHINE}:28702", "--task-subnet", SUBNET
NO_NFT = "from agent.features import private_ports as it; it.why_no_firewall = lambda: 'it has no nft'"


def container(family: str, mode: str = "bridge", host_port: int = 0) -> TaskDefinition:
    definition = defined(family, SERVES, mode)
    [main] = definition.container_definitions
    mapping = PortMapping(container_port=8080, host_port=host_port)
    return replace(definition, container_definitions=(replace(main, port_mappings=(mapping,)),))


def process(family: str) -> TaskDefinition:
    [main] = (definition := container(family)).container_definitions
    command = "sh", "-c", "exec busybox httpd -f -h /usr/share -p $SYNOD_PORT_8080"
    return replace(definition, container_definitions=(replace(main, image="", command=command),))


def answers(address: str, source: str = "") -> bool:
    """Ask from this machine, or from another one with that ``source`` address."""
    asks = ("curl", "--noproxy", "*", "-sm1", f"http://{address}/")
    words = (*ELSEWHERE, *asks, "--interface", source) if source else asks
    return subprocess.run(words, capture_output=True, check=False).returncode == 0


class Agent(Worker):
    async def start_task(self, definition: TaskDefinition) -> ContainerStatus:
        task = definition.family
        with trio.fail_after(3 * DEADLINE_S):
            async with connect([NODE]) as journal, follow(journal) as feed:
                at = await journal.offer(offers.register_task_definition(definition))
                wanted = task_of(definition, created_at=1)
                await feed.reached(
                    await journal.offer(offers.place("default", self.instance, task, wanted, at=at))
                )
                await feed.until(lambda state: state.task("default", task).last_status != "PENDING")
                return feed.state.task("default", task).status.containers[0]

    def serve(self, definition: TaskDefinition) -> str:
        """Start a task; return its address once it answers on this machine."""
        status = trio.run(self.start_task, definition)
        assert status.last_status == "RUNNING", status
        if status.network_interfaces:
            address = f"{status.network_interfaces[0].private_ipv4_address}:8080"
        else:
            address = f"{MACHINE}:{status.network_bindings[0].host_port}"
        until(lambda: answers(address.replace(MACHINE, "127.0.0.1")))
        return address

    async def stop_tasks(self) -> None:
        with trio.fail_after(3 * DEADLINE_S):
            async with connect([NODE]) as journal, follow(journal) as feed:
                for task in list(feed.state.tasks("default")):
                    await stop_task(journal, task, now=2)
                await feed.until(
                    lambda state: all(task.last_status == "STOPPED" for task in state.tasks("default"))
                )


@pytest.fixture(scope="module")
def engine(machine: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dockerd]:
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")  # as an installed Docker does
    run("ip", "link", "add", BRIDGE, "up", "type", "bridge")
    run("ip", "addr", "add", "172.30.0.1/24", "dev", BRIDGE)
    folder = tmp_path_factory.mktemp("node")
    options = f"--node 1 --cluster c --create --listen {NODE} --members 1={NODE} --dir {folder}"
    with (
        subprocess.Popen([*SYNOD, "node", *options.split()], stderr=subprocess.DEVNULL) as node,
        ExitStack() as stack,
    ):
        stack.callback(node.terminate)
        yield stack.enter_context(dockerd([], BRIDGE, ("--iptables=true", "--ip-masq=true")))


@contextmanager
def running(engine: Dockerd, folder: Path, *options: str, statements: str = "") -> Iterator[Agent]:
    own = f"--endpoints {NODE} --dir {folder}/agent --introspection off --cgroup-parent= --tls off"
    own += f" --runtime docker,process --docker-socket {engine.socket} --pull prefer-cached"
    words = prepared(statements, "agent", *own.split(), *options)
    with (folder / "agent.log").open("wb") as log, subprocess.Popen(words, stdout=log, stderr=log) as started:
        try:
            until(lambda: "agent.connected" in (folder / "agent.log").read_text())
            agent = Agent(folder, engine, read_identity(folder / "agent").instance, started)
            yield agent
            trio.run(agent.stop_tasks)
        finally:
            started.terminate()


def test_a_worker_admits_only_the_cluster_to_what_nobody_named(engine, outside, tmp_path: Path) -> None:
    run(*ELSEWHERE, "ip", "addr", "add", f"{BALANCER}/24", "dev", "sytnout")
    run(*ELSEWHERE, "ip", "route", "add", SUBNET, "via", MACHINE)
    with running(engine, tmp_path, *AS_WORKER) as agent:
        private = [agent.serve(each) for each in (container("a"), process("b"), container("c", "awsvpc"))]
        assert not any(answers(address, OUTSIDE) for address in private)
        assert answers(agent.serve(container("named", host_port=FIXED)), OUTSIDE)
        trio.run(agent.hold, "a", BALANCER)
        until(lambda: all(answers(address, BALANCER) for address in private))
    assert "-private" not in run("nft", "list", "tables")


@pytest.mark.parametrize(
    "statements", [pytest.param("", marks=pytest.mark.long), NO_NFT], ids=["nft", "none"]
)
def test_a_machine_that_is_alone_admits_nobody(engine, outside, tmp_path: Path, statements: str) -> None:
    name = "without" if statements else "with"
    with running(engine, tmp_path, "--task-subnet", "off", statements=statements) as agent:
        for definition in (container(f"container-{name}"), process(f"process-{name}")):
            assert not answers(agent.serve(definition), OUTSIDE)
        assert answers(agent.serve(container(f"named-{name}", host_port=FIXED)), OUTSIDE)


@pytest.mark.long
def test_a_worker_without_nftables_refuses_dynamic_ports(engine, outside, tmp_path: Path) -> None:
    with running(engine, tmp_path, *AS_WORKER[:2], statements=NO_NFT) as agent:
        for definition in (container("refused"), process("refused-too")):
            reason = trio.run(agent.start_task, definition).reason
            assert "because it has no nft" in reason and "--dynamic-ports public" in reason


@pytest.mark.long
def test_a_directory_keeps_public_ports_and_status_names_them(engine, outside, tmp_path: Path) -> None:
    with running(engine, tmp_path, *AS_WORKER[:2], "--dynamic-ports", "public", "--no-confine"):
        pass
    with running(engine, tmp_path, *AS_WORKER[:2]) as agent:
        assert answers(agent.serve(container("kept")), OUTSIDE)

        def status() -> str:
            words = [*SYNOD, "status", "--endpoints", NODE]
            return subprocess.run(words, capture_output=True, text=True, check=False).stderr

        until(lambda: KEPT_PUBLIC in (said := status()) and "give it --confine" in said)
