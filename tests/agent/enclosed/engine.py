"""A container on Docker's bridge while the firewall is flushed and closed, and while Docker restarts."""

import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest
import trio

from agent.decide.engine_rules import dockers_rules
from agent.dns import handover
from agent.docker.api import DockerApi
from agent.docker.firewall import EngineRules
from agent.docker.spec import container_name
from agent.host.folder import read_identity
from agent.net.engine import read_rules
from cluster import keys, offers
from cluster.feed import follow
from cluster.records import SeenTargets, task_of
from journal.client import connect
from journal.offers import Offer, Put
from journal.program.logs import get_logger
from tests.agent.enclosed.conftest import DEADLINE_S, MACHINE, OUTSIDE, run
from tests.agent.enclosed.firewall import NODE, SYNOD
from tests.agent.enclosed.machines import SERVES, defined
from tests.dockerd import Dockerd, dockerd
from tests.support.urls import read_url
from tests.support.waiting import until

BRIDGE, BALANCER = "engine", "192.0.2.8"
ELSEWHERE = ("nsenter", "--net=/run/netns/sytnout", "--")
DEFINITION = defined("web", SERVES, "bridge")


@dataclass
class Web:
    """A task with a dynamic port, which says from which address it was asked."""

    port: int
    pid: int

    @property
    def url(self) -> str:
        return f"http://{MACHINE}:{self.port}/cgi-bin/who"

    def sees(self, source: str) -> bool:
        """Say whether a request from another machine arrives by DNAT. Docker's proxy hides the source."""
        asks = [*ELSEWHERE, "curl", "--noproxy", "*", "-sm1", "--interface", source, self.url]
        return source in subprocess.run(asks, capture_output=True, text=True, check=False).stdout

    def does(self, *command: str) -> bool:
        inside = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--", "/bin/busybox"]
        return (
            subprocess.run(["timeout", "1", *inside, *command], capture_output=True, check=False).returncode
            == 0
        )


@dataclass
class Worker:
    folder: Path
    engine: Dockerd
    instance: str
    agent: subprocess.Popen[bytes]

    async def place(self, task: str) -> Web:
        with trio.fail_after(3 * DEADLINE_S):
            async with (
                connect([NODE]) as journal,
                follow(journal) as feed,
                DockerApi(self.engine.socket) as api,
            ):
                if feed.state.definition("web:1") is None:
                    await journal.offer(offers.register_task_definition(DEFINITION))
                wanted, at = task_of(DEFINITION, created_at=1), await journal.revision()
                await feed.reached(
                    await journal.offer(offers.place("default", self.instance, task, wanted, at=at))
                )
                await feed.until(lambda state: state.task("default", task).last_status != "PENDING")
                status = feed.state.task("default", task).status
                assert status.last_status == "RUNNING", status
                container = await api.inspect(container_name(task, "main"))
                return Web(status.containers[0].network_bindings[0].host_port, container["State"]["Pid"])

    async def hold(self, task: str, source: str) -> None:
        async with connect([NODE]) as journal:
            key = keys.seen_targets("default", self.instance, task, "edge")
            await journal.offer(Offer((Put(key, SeenTargets(source=source).pack()),)))

    def log(self) -> str:
        return (self.folder / "agent.log").read_text()


@pytest.fixture(scope="module")
def worker(machine: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Worker]:
    folder = tmp_path_factory.mktemp("engine")
    run("ip", "link", "add", BRIDGE, "up", "type", "bridge")
    run("ip", "addr", "add", "172.30.0.1/24", "dev", BRIDGE)
    run("iptables", "-P", "FORWARD", "DROP")
    with ExitStack() as stack:
        engine = stack.enter_context(dockerd([], BRIDGE, ("--iptables=true", "--ip-masq=true")))
        stack.callback(handover.dismiss, folder / "agent")
        commands = {
            "node": f"--node 1 --cluster c --create --listen {NODE} --members 1={NODE}",
            "agent": f"--endpoints {NODE} --introspection off --cgroup-parent= --dns 28053"
            f" --dns-upstream 127.0.0.1:28054 --task-subnet 10.5.1.0/24 --runtime docker"
            f" --docker-socket {engine.socket} --pull prefer-cached --dynamic-ports public",
        }
        for name, options in commands.items():
            log = stack.enter_context((folder / f"{name}.log").open("wb"))
            words = [*SYNOD, name, "--dir", str(folder / name), *options.split()]
            process = stack.enter_context(subprocess.Popen(words, stdout=log, stderr=log))
            stack.callback(process.terminate)
        until(lambda: "agent.connected" in (folder / "agent.log").read_text())
        worker = Worker(folder, engine, read_identity(folder / "agent").instance, process)
        yield worker
        assert "network.blocked" not in worker.log()


@pytest.fixture(scope="module")
def web(worker: Worker) -> Web:
    return trio.run(worker.place, "first")


def test_a_container_stays_reachable(worker: Worker, web: Web, outside: str, tmp_path: Path) -> None:
    no_request_fails_while_docker_restarts(worker, web)
    dockers_rules_come_back_after_a_flush(worker, web, outside)
    a_closed_machine_serves_containers_and_balancers_but_no_outsider(worker, web)
    trio.run(rules_that_were_never_seen_need_a_restart_of_docker, worker, tmp_path)  # which ends the agent


def no_request_fails_while_docker_restarts(worker: Worker, web: Web) -> None:
    until(lambda: web.sees(OUTSIDE) and "-pub" in run("iptables", "-t", "nat", "-S"))
    is_back = threading.Event()

    def keep_asking() -> None:
        while not is_back.wait(0.02):
            read_url(web.url, timeout_s=DEADLINE_S)

    with ThreadPoolExecutor(1) as thread:
        asking = thread.submit(keep_asking)
        try:
            worker.engine.stop()
            for table in ("nat", "filter"):  # what Docker does first, and is slow to undo on a busy machine
                run("iptables", "-t", table, "-F", "DOCKER")
            until(lambda: web.sees(OUTSIDE))
        finally:
            worker.engine.start()
            is_back.set()
        asking.result()


def dockers_rules_come_back_after_a_flush(worker: Worker, web: Web, outside: str) -> None:
    before = dockers_rules(read_rules(), [BRIDGE])
    run("nft", "flush ruleset")
    run("iptables", "-P", "FORWARD", "DROP")
    until(lambda: web.sees(OUTSIDE) and web.does("wget", "-qO-", outside))
    after = dockers_rules(read_rules(), [BRIDGE])
    assert {table: set(lines) for table, lines in after.items()} == {
        t: set(lines) for t, lines in before.items()
    }
    worker.engine.call(lambda api: api.create_network({"Name": "later"}))
    worker.engine.call(lambda api: api.remove_network("later"))
    second = trio.run(worker.place, "second")
    until(lambda: second.sees(OUTSIDE))


def a_closed_machine_serves_containers_and_balancers_but_no_outsider(worker: Worker, web: Web) -> None:
    run(*ELSEWHERE, "ip", "addr", "add", f"{BALANCER}/24", "dev", "sytnout")
    trio.run(worker.hold, "first", BALANCER)
    run("iptables", "-A", "INPUT", "-i", "lo", "-j", "ACCEPT")
    run("iptables", "-A", "INPUT", "-m", "conntrack", "--ctstate", "ESTABLISHED", "-j", "ACCEPT")
    run("iptables", "-P", "INPUT", "DROP")
    try:
        until(lambda: f"-s {BALANCER}/32" in run("iptables", "-t", "nat", "-S"))
        until(lambda: web.sees(BALANCER))
        asks = (*ELSEWHERE, "curl", "--noproxy", "*", "-sm1", web.url)
        assert subprocess.run(asks, check=False).returncode != 0
        metadata = psutil.Process(web.pid).environ()["ECS_CONTAINER_METADATA_URI_V4"]
        until(lambda: web.does("wget", "-qO-", metadata))
        until(lambda: web.does("sh", "-c", "nc $(grep -o '240.*' /etc/resolv.conf) 53 -e true"))

        run("iptables", "-A", "INPUT", "-p", "tcp", "--dport", str(web.port), "-j", "ACCEPT")
        until(lambda: subprocess.run(asks, check=False).returncode == 0)
    finally:
        run("iptables", "-P", "INPUT", "ACCEPT")


async def rules_that_were_never_seen_need_a_restart_of_docker(worker: Worker, tmp_path: Path) -> None:
    worker.agent.terminate()
    assert await trio.to_thread.run_sync(worker.agent.wait) == 0
    run("nft", "flush ruleset")
    async with DockerApi(worker.engine.socket) as api:
        with pytest.raises(OSError, match="systemctl restart docker"):
            await EngineRules(api, tmp_path, "sytn12345", get_logger()).repair_dockers()
        await EngineRules(api, worker.folder / "agent", "sytn12345", get_logger()).repair_dockers()
    assert "-A FORWARD -j DOCKER-USER" in read_rules()["filter"], "the agent's directory has them"
