"""A task's network while the firewall is flushed, closed, and joined by another table; a late address."""

import json
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

import pytest
import trio

from agent.decide.firewall import Block, blocks
from agent.decide.network import name_of
from agent.dns.listening import ROUTED
from agent.host.folder import read_identity
from agent.net.firewall import inspect
from agent.net.network import look
from cluster import offers
from cluster.feed import follow
from cluster.records import task_of
from cluster.state import ClusterState
from journal.client import connect
from tests.agent.enclosed.conftest import DEADLINE_S, MACHINE, run
from tests.agent.enclosed.processes import task_of as awsvpc_task
from tests.support.agent.prepared import prepared
from tests.support.waiting import until

NODE = "127.0.0.1:28001"
SYNOD = (sys.executable, "-m", "synod")
HURRIES = "from agent.features import firewall; firewall.INSPECT_S = 2"
DROPS = (
    "add table inet other; add chain inet other passing { type filter hook forward priority 0; policy drop; }"
)
LATE_NODE, PORT = "127.0.0.1:28002", 28702


class Task:
    """A task with a network of its own, under a real agent without --task-subnet."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        identity = read_identity(folder / "agent")
        assert identity is not None
        self.bridge = name_of(identity.instance)
        self.id = trio.run(self._place, identity.instance)
        [self.gateway] = look(self.bridge).links[self.bridge].addresses

    @staticmethod
    async def _place(instance: str) -> str:
        definition = awsvpc_task("t", main="sleep 600").definition
        with trio.fail_after(DEADLINE_S):
            async with connect([NODE]) as journal:
                at = await journal.offer(offers.register_task_definition(definition))
                await journal.offer(
                    offers.place("default", instance, "t", task_of(definition, created_at=1), at=at)
                )
                async with follow(journal) as feed:
                    await feed.until(lambda state: state.counts("default").running == 1)
        return "t"

    def does(self, script: str) -> bool:
        words = [*SYNOD, "exec", "--endpoints", NODE, self.id, "--", "timeout", "2", "sh", "-c", script]
        return (
            subprocess.run(words, capture_output=True, stdin=subprocess.DEVNULL, check=False).returncode == 0
        )

    def blocks(self) -> list[Block]:
        inspection = inspect(lambda link: link == self.bridge, "")
        return [block for _, block in inspection.blocks]

    def log(self) -> str:
        return (self.folder / "agent.log").read_text()


@pytest.fixture(scope="module")
def task(machine: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Task]:
    folder = tmp_path_factory.mktemp("firewall")
    commands = {
        "node": f"--node 1 --cluster c --create --listen {NODE} --members 1={NODE}",
        "agent": f"--endpoints {NODE} --introspection off --cgroup-parent= --dns 28053"
        " --dns-upstream 127.0.0.1:28054 --no-confine",
    }
    processes = []
    try:
        for name, options in commands.items():
            with (folder / f"{name}.log").open("wb") as log:
                words = [*SYNOD, name, "--dir", str(folder / name), *options.split()]
                if name == "agent":
                    words = prepared(HURRIES, *words[len(SYNOD) :])
                processes.append(subprocess.Popen(words, stdout=log, stderr=log))
        until(lambda: "agent.connected" in (folder / "agent.log").read_text())
        task = Task(folder)
        assert "network.repaired" not in task.log()
        yield task
        run(*SYNOD, "stop", "--endpoints", NODE, task.id)
        until(lambda: "container.stopped" in task.log())
    finally:
        for process in reversed(processes):
            process.terminate()
            process.wait(DEADLINE_S)


def test_rules_come_back_after_a_flush(task: Task, outside: str) -> None:
    until(lambda: task.does(f"busybox wget -qO- {outside}"))
    repairs = task.log().count("network.repaired")
    run("nft", "flush ruleset; add table ip filter")
    run("iptables", "-P", "FORWARD", "DROP")
    until(lambda: task.log().count("network.repaired") > repairs)
    until(lambda: task.does(f"busybox wget -qO- {outside}"))


def test_a_bridge_that_was_deleted_comes_back_with_its_tasks(task: Task, outside: str) -> None:
    repairs = task.log().count("network.repaired")
    run("ip", "link", "del", task.bridge)
    until(lambda: task.log().count("network.repaired") > repairs)
    until(lambda: task.does(f"busybox wget -qO- {outside}"))


def test_a_closed_machine_serves_tasks_metadata_and_names_and_nothing_else(task: Task) -> None:
    with socket.create_server((str(task.gateway.ip), 28099)):
        other_port = f"busybox nc {task.gateway.ip} 28099 -e true"
        until(lambda: task.does(other_port))
        run("iptables", "-A", "INPUT", "-i", "lo", "-j", "ACCEPT")
        run("iptables", "-P", "INPUT", "DROP")
        try:
            assert not task.does(other_port)
            until(lambda: task.does("busybox wget -qO- $ECS_CONTAINER_METADATA_URI_V4"))
            resolver = f"$(grep -o '{ROUTED[0].exploded.removesuffix('0.0')}.*' /etc/resolv.conf)"
            until(lambda: task.does(f"busybox nc {resolver} 53 -e true"))
            assert not task.blocks(), "our rules are in that table"
        finally:
            run("iptables", "-P", "INPUT", "ACCEPT")


def test_another_tables_drop_is_reported_with_a_remedy_that_works(task: Task, outside: str) -> None:
    run("nft", DROPS)
    assert not task.does(f"busybox wget -qO- {outside}")
    until(lambda: "inet other passing" in task.log())
    [block] = task.blocks()
    assert repr(block.remedy("sytn*")) in task.log()
    run("sh", "-ec", block.remedy("sytn*"))
    until(lambda: task.does(f"busybox wget -qO- {outside}"))
    assert not task.blocks()
    run("nft", "delete table inet other")


def blocked(hook: str, rules: str) -> set[Block]:
    others = """
        set machines { type ipv4_addr; flags interval; elements = { 10.5.0.0/16 }; }
        chain zones { ip saddr 10.5.0.0/16 accept; }
        chain closed { tcp dport 22 accept; reject; }
        chain empty { }"""
    table = f"table inet t {{ {others}\n chain c {{ type filter hook {hook} priority 0; {rules}\n }}; }}"
    script = 'nft "$1" && nft -j list ruleset'
    ruleset: Any = json.loads(run("unshare", "--net", "sh", "-c", script, "sh", table))
    return blocks(ruleset, "sytn12345", IPv4Network("10.5.1.0/24"), uplink="eth0")


@pytest.mark.parametrize(
    ("rules", "is_blocked", "stops_names"),
    [
        ("", False, False),
        ("tcp dport 25 drop", False, False),
        ("counter reject", True, True),  # as firewalld ends its chains
        ('iifname "eth0" accept; drop', True, True),
        ('iifname != "eth0" accept; drop', False, False),
        ('iifname "sytn*" accept; drop', False, False),
        ("jump zones; drop", False, False),
        ("ip saddr 10.9.0.0/16 accept; drop", True, True),
        ("ip saddr @machines accept; drop", False, False),
        ("ip saddr 10.0.0.0/8 tcp dport 22 accept; drop", True, True),
        ("ip saddr 10.5.1.7 accept; drop", True, False),
        ("udp dport { 53, 123 } accept; drop", True, False),
        ("policy drop; ct state established,related accept; icmp type echo-request accept", True, True),
        ('policy drop; iifname vmap { "sytn12345" : goto closed, "eth0" : accept }', True, True),
        ("goto empty; drop", False, False),
        ("meta mark 1 accept; drop", True, False),
        ("meta mark 1 return; drop", True, False),
    ],
)
def test_which_chains_keep_tasks_from_the_agent(rules: str, is_blocked: bool, stops_names: bool) -> None:
    found = blocked("input", rules)
    assert found == ({Block("inet", "t", "c", "input")} if is_blocked else set())
    assert any(block.stops_names for block in found) == stops_names


def test_forwarding_has_to_be_open_in_both_directions() -> None:
    assert blocked("forward", 'iifname "sytn*" accept; reject')  # as firewalld's zone "trusted" alone
    assert blocked("forward", 'oifname "sytn*" accept; reject')
    assert not blocked("forward", 'iifname "sytn*" accept; iifname "eth0" oifname "sytn*" accept; reject')


async def until_instance(condition: Callable[[str, str, str], bool]) -> None:
    """Wait for a connected instance whose address, port and trouble meet a condition."""

    def is_met(state: ClusterState) -> bool:
        return any(
            condition(instance.record.address, instance.record.logs, instance.alive.record.trouble)
            for instance in state.instances("default")
            if instance.alive
        )

    with trio.fail_after(3 * DEADLINE_S):
        async with connect([LATE_NODE]) as journal, follow(journal) as feed:
            await feed.until(is_met)


def test_an_agent_is_not_ready_until_it_has_its_address_and_then_registers_it(tmp_path: Path) -> None:
    commands = {
        "node": f"--node 1 --cluster c --create --listen {LATE_NODE} --members 1={LATE_NODE}",
        "agent": f"--endpoints {LATE_NODE},192.0.2.2:28001 --logs {MACHINE}:{PORT} --introspection off"
        " --cgroup-parent= --task-subnet 10.5.1.0/24 --tls off",
    }
    with ExitStack() as stack:
        for name, options in commands.items():
            process = subprocess.Popen([*SYNOD, name, "--dir", str(tmp_path / name), *options.split()])
            stack.callback(stack.enter_context(process).terminate)
        trio.run(until_instance, lambda address, port, trouble: not port and MACHINE in trouble)
        run("ip", "link", "add", "name", "late", "up", "type", "bridge")
        stack.callback(run, "ip", "link", "del", "late")
        run("ip", "addr", "add", f"{MACHINE}/24", "dev", "late")
        trio.run(until_instance, lambda *facts: facts == (MACHINE, f"{MACHINE}:{PORT}", ""))
        socket.create_connection((MACHINE, PORT)).close()
        process.terminate()
        assert process.wait(DEADLINE_S) == 0
