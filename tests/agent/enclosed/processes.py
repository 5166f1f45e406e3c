"""Processes with a network of their own: real namespaces, links, rules, packets and resolvers."""

import dataclasses
import json
import os
import signal
import socket
import subprocess
import sys
import uuid
from contextlib import ExitStack
from dataclasses import replace
from ipaddress import IPv4Interface
from pathlib import Path
from types import SimpleNamespace

import pytest
import structlog
import trio

import agent.net.network
from agent.decide.model import LocalTask, Phase
from agent.decide.nat import NAT_TTL_MAX, Untranslated
from agent.decide.network import INSIDE, has_tasks, mending, name_of
from agent.dns.listening import ROUTED, Listening, remove_routes
from agent.features.credentials import _listen_in
from agent.host.folder import log_files
from agent.net.network import CGROUPS, SubnetRefused, TaskNetwork, clear, look
from agent.process import ProcessRuntime
from agent.process.names import COVERED, NSCD, NSSWITCH, RESOLVER, resolver_files
from agent.process.remounts import remount, versions_of
from agent.process.runtime import run_beside
from agent.supervision.state import identify
from agent.task_hooks import STANDALONE, HookRunner
from cluster.records import ContainerDefinition, NetworkMode, PortMapping
from journal.program.logs import get_logger
from tests.agent.enclosed.conftest import DEADLINE_S, MACHINE, OUTSIDE, PORT, get, run
from tests.names.world import BEYOND, Beyond
from tests.support.agent.processes import local_task

SERVES = "mkdir w; echo $SYNOD_TASK $SYNOD_PORT_8080 >w/index.html; exec busybox httpd -f -p 8080 -h w"
ASKS = "for url in http://127.0.0.1:8080/ {}; do until busybox wget -qO- $url; do sleep 0.05; done; done; {}"
FOREIGN = (
    ("ip", "link", "add", "name", "sytnforeign", "type", "bridge"),
    ("ip", "route", "add", "10.99.0.0/24", "dev", "lo", "proto", "83", "metric", "7"),
    ("iptables", "-N", "foreign"),
    ("iptables", "-A", "FORWARD", "-j", "foreign"),
    ("iptables", "-t", "nat", "-A", "POSTROUTING", "-s", "10.99.0.0/24", "-j", "MASQUERADE"),
)
IP_RECVTTL = 12
SERVER = "127.53.0.9"
LOOKS_UP = """
import json, os, sys
from agent.supervision.isolation import protect
protect([], json.loads(sys.argv[1]))
os.execvp("sh", ["sh", "-c", "while read name; do getent hosts $name | grep -m1 . || echo none; done"])
"""


def task_of(name: str, **commands: str) -> LocalTask:
    """A task with a network of its own, and containers by their names."""
    local = local_task("true", task=name, port_mappings=(PortMapping(container_port=8080),))
    [first] = local.definition.container_definitions
    containers = tuple(
        dataclasses.replace(first, name=each, command=("sh", "-c", command))
        for each, command in commands.items()
    )
    definition = dataclasses.replace(
        local.definition, network_mode=NetworkMode.AWSVPC, container_definitions=containers
    )
    return dataclasses.replace(local, definition=definition)


def opened(folder: Path, told: str = "", instance: str = "i-1") -> TaskNetwork:
    network = TaskNetwork.open(folder, instance, told, frozenset, get_logger())
    assert isinstance(network, TaskNetwork), network
    return network


def traces() -> list[str]:
    """Return all that a network may leave on a machine."""
    return [
        *sorted(line.split(": ")[1].split("@")[0] for line in run("ip", "-o", "link").splitlines()),
        *run("ip", "route").splitlines(),
        *run("ip", "netns").splitlines(),
        *(table for table in run("nft", "list tables").splitlines() if "sytn" in table),
        *run("iptables", "-S").splitlines(),
        *run("iptables", "-t", "nat", "-S").splitlines(),
    ]


async def until_gone(instance: str) -> None:
    """Wait for the kernel, which removes the links of tasks with their last process."""
    with trio.fail_after(DEADLINE_S):
        while has_tasks(name_of(instance), look(name_of(instance))):  # noqa: ASYNC110
            await trio.sleep(0.02)


async def test_a_task_has_a_network_of_its_own_and_leaves_nothing(tmp_path: Path, outside: str) -> None:
    for command in FOREIGN:
        run(*command)
    before = traces()
    runtime = ProcessRuntime(tmp_path, network=opened(tmp_path))
    tasks = [task_of(name, main=SERVES, other=ASKS.format(outside, "sleep 600")) for name in ("t1", "t2")]
    addresses = set()
    try:
        with trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as nursery:  # both at once: one of them makes the network
                for local in tasks:
                    for name in ("main", "other"):
                        nursery.start_soon(runtime.start, local, name)
        for local in tasks:
            state = await runtime.inspect(local.id, "main")
            assert (state.phase, state.network_bindings) == (Phase.RUNNING, ())
            [interface] = state.network_interfaces
            assert (await runtime.inspect(local.id, "other")).network_interfaces == (interface,)
            addresses.add(interface.private_ipv4_address)
            url = f"http://{interface.private_ipv4_address}:8080/"
            assert await trio.to_thread.run_sync(get, url) == f"{local.id} 8080\n"
            said = ""
            with trio.fail_after(DEADLINE_S):  # localhost is the task's, and the world sees the machine
                while not said.endswith(f"{local.id} 8080\n{MACHINE}\n"):
                    said = "".join(path.read_text() for path in log_files(tmp_path, local.id, "other"))
                    await trio.sleep(0.02)
        assert len(addresses) == 2

        # The next agent knows the same, and what it starts is in the network that is there.
        again = ProcessRuntime(tmp_path, network=opened(tmp_path))
        assert await again.inspect("t1", "main") == await runtime.inspect("t1", "main")
        await again.signal("t1", "other", kill=True)
        state = await again.inspect("t1", "other")
        while state.phase is Phase.RUNNING:
            state = await again.changed("t1", "other", state)
        await again.start(tasks[0], "other", 1)
        assert (await again.inspect("t1", "other")).network_interfaces[0].private_ipv4_address in addresses
        asks = ["busybox", "wget", "-qO-", "http://127.0.0.1:8080/"]
        assert await run_beside(tmp_path / "tasks" / "t1" / "other" / "restart.1", asks, DEADLINE_S)
        clear("i-1")
        assert name_of("i-1") in traces(), "it is not removed while tasks are in it"
        with pytest.raises(SubnetRefused, match="running tasks have addresses"):
            opened(tmp_path, "10.5.1.0/24")
    finally:
        for local in tasks:
            for name in ("main", "other"):
                await runtime.signal(local.id, name, kill=True)
    await until_gone("i-1")
    clear("i-1")
    assert traces() == before


async def test_the_agent_listens_in_a_tasks_network_before_the_task_starts(tmp_path: Path) -> None:
    local = task_of("t1", main="busybox netstat -ltn | grep -q 127.0.0.1:9000")
    with ExitStack() as stack, trio.fail_after(DEADLINE_S):

        async def listen(_local: LocalTask, _container: str, network: Path) -> None:
            made = _listen_in(network, 9000)
            assert made is not None
            stack.enter_context(made)

        link = replace(STANDALONE, hooks=HookRunner([SimpleNamespace(on_network=listen)]))
        runtime = ProcessRuntime(tmp_path, network=opened(tmp_path), link=link)
        await runtime.start(local, "main")
        state = await runtime.inspect("t1", "main")
        while state.phase is Phase.RUNNING:
            state = await runtime.changed("t1", "main", state)
    await until_gone("i-1")
    clear("i-1")
    assert state.exit_code == 0


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # they are trio's, and idle
def test_a_kill_at_any_step_harms_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each life goes on where the one before it ended. What the machine keeps is made step by step; what ends
    with a life, a task's own, is begun anew each time, and comes one step further."""
    monkeypatch.setattr(agent.net.network, "PROBES", ())  # they change nothing, and take their time
    before = traces()
    lives, steps, status = 0, 1, 0
    while not lives or not os.WIFEXITED(status):
        lives += 1
        network = opened(tmp_path)
        if not [*mending(network._network, look(name_of("i-1")))]:
            steps += 1
        if (child := os.fork()) == 0:
            _die_after(steps, network, _folder(tmp_path))
        _, status = os.waitpid(child, 0)
    assert lives > 15
    namespace = trio.run(opened(tmp_path).make, "t1", _folder(tmp_path))
    inside = run("nsenter", f"--net=/proc/{os.getpid()}/fd/{namespace}", "--", "ip", "-o", "-4", "addr")
    os.close(namespace)
    assert len(inside.splitlines()) == 2, inside  # loopback, and its own
    trio.run(until_gone, "i-1")
    clear("i-1")
    assert traces() == before


def _die_after(steps: int, network: TaskNetwork, folder: Path) -> None:
    """Make a task's network, and be killed after so many commands that change something."""
    act, calls = agent.net.network.run, 0

    def mortal(*command: str, given: str = "") -> str:
        nonlocal calls
        said = act(*command, given=given)
        calls += not ("-S" in command or command[1] == "-j")
        if calls == steps:
            os.kill(os.getpid(), signal.SIGKILL)
        return said

    agent.net.network.run = mortal
    try:
        trio.run(network.make, "t1", folder)
    finally:
        os._exit(0)


def _folder(folder: Path) -> Path:
    (folder / "tasks" / "t1").mkdir(parents=True, exist_ok=True)
    return folder / "tasks" / "t1"


def test_a_subnet_that_holds_this_machine_is_refused(tmp_path: Path, outside: str) -> None:
    with pytest.raises(
        SubnetRefused, match=rf"192.0.2.0/24 holds this machine's own address {MACHINE} \(sytnlan\)"
    ):
        opened(tmp_path, "192.0.2.0/24")


async def test_the_mtu_follows_the_link(tmp_path: Path, outside: str) -> None:
    await trio.to_thread.run_sync(get, outside)
    network = opened(tmp_path, "10.5.9.0/24", "i-mtu")
    run("ip", "link", "set", "sytnlan", "mtu", "1400")
    namespace = await network.make("t", tmp_path)
    inside = ("nsenter", f"--net=/proc/{os.getpid()}/fd/{namespace}", "--")
    try:
        assert " mtu 1400 " in run("ip", "link", "show", name_of("i-mtu"))
        assert " mtu 1400 " in run(*inside, "ip", "link", "show", INSIDE)

        # A task that runs already keeps its MTU, as containers on Docker's bridge do. Its TCP follows.
        run("ip", "link", "set", "sytnlan", "mtu", "1300")
        await network.repair()
        assert " mtu 1300 " in run("ip", "link", "show", name_of("i-mtu"))
        asks = f"import socket; s = socket.create_connection({OUTSIDE, PORT}); print(s.getsockopt(6, 2))"
        assert 1200 < int(run(*inside, sys.executable, "-ISc", asks)) <= 1300 - 40
    finally:
        os.close(namespace)
        clear("i-mtu", DEADLINE_S)


def ttl_at(address, group=None):
    """Return the TTL of a packet from a process in a control group."""
    with socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.setsockopt(socket.IPPROTO_IP, IP_RECVTTL, 1)
        receiver.settimeout(DEADLINE_S)
        receiver.bind((address, 0))
        enter = f"echo 0 > {group}/cgroup.procs" if group else ":"
        run("bash", "-ec", f"{enter}; echo > /dev/udp/{address}/{receiver.getsockname()[1]}")
        [(_, _, ttl)] = receiver.recvmsg(1, socket.CMSG_SPACE(4))[1]
    return int.from_bytes(ttl, sys.byteorder)


@pytest.fixture
def own_cgroups():
    for kind in ("tmpfs", "cgroup2"):  # version 2 cannot be mounted on itself
        run("mount", "-t", kind, "none", str(CGROUPS))
    yield
    for _ in range(2):
        run("umount", str(CGROUPS))


async def test_a_task_with_the_balancers_user_does_not_pass_for_it(tmp_path, monkeypatch, own_cgroups):
    """It is told from the balancer by its control group."""
    tasks = CGROUPS / f"synod-test-{uuid.uuid4().hex}"
    monkeypatch.setattr("agent.net.network.SLICE", tasks.name)
    network = TaskNetwork.open(tmp_path, "i", "10.88.1.0/24", frozenset, get_logger())
    await network.keep_sources(Untranslated(balancer_uids=frozenset({0})))
    for _ in ("created", "created again"):
        with ExitStack() as stack:
            for group in (tasks, tasks / "container"):
                group.mkdir()
                stack.callback(group.rmdir)
            await network.repair()
            assert ttl_at(network.gateway, group) == NAT_TTL_MAX < ttl_at(network.gateway)
            assert ttl_at("127.0.0.1", group) > NAT_TTL_MAX
    clear("i")


@pytest.fixture
def etc(tmp_path):
    """An /etc of the test's own. A module that is not installed is UNAVAIL: here that is final."""
    run("mount", "-t", "tmpfs", "tmpfs", "/etc")
    NSSWITCH.write_text("hosts: files mdns4_minimal [UNAVAIL=return] resolve [UNAVAIL=return] dns\n")
    RESOLVER.symlink_to(tmp_path / "not-there-yet")
    yield
    run("umount", "-l", "/etc")


def replace_file(path: Path, text: str) -> None:
    staged = path.with_suffix(".new")
    staged.write_text(text)
    staged.replace(path)


async def test_a_process_asks_its_own_resolver_whatever_becomes_of_the_machines(etc, tmp_path, nursery):
    await nursery.start(Beyond().serve, SERVER, 53)
    files = resolver_files(ContainerDefinition(name="main", dns_servers=(SERVER,)), tmp_path)
    command = [sys.executable, "-c", LOOKS_UP, json.dumps(files)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:  # noqa: ASYNC220
        (tmp_path / "spec.json").write_text(json.dumps({"files": files}))
        (tmp_path / "process.json").write_text(json.dumps(identify(process.pid)))

        async def look_up() -> str:
            process.stdin.write(b"www.example\n")
            return (await trio.to_thread.run_sync(process.stdout.readline)).decode().split()[0]

        assert await look_up() == BEYOND
        (tmp_path / "not-there-yet").write_text("nameserver 127.0.0.53\n")
        assert await look_up() == BEYOND and not remount(tmp_path)
        for path, text in ((RESOLVER, "nameserver 127.0.0.1\n"), (NSSWITCH, NSSWITCH.read_text())):
            before = versions_of(COVERED)
            replace_file(path, text)
            assert await look_up() == "none" and versions_of(COVERED) != before
            assert remount(tmp_path) and await look_up() == BEYOND
            assert path.read_text() == text, "the machine keeps its own"


def test_nscd_is_passed_by(etc, tmp_path):
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    try:
        NSCD.parent.mkdir()
        NSCD.touch()
        assert str(NSCD) in resolver_files(ContainerDefinition(name="main", dns_servers=(SERVER,)), tmp_path)
        assert not resolver_files(ContainerDefinition(name="main"), tmp_path)
    finally:
        run("umount", "/run")


async def test_the_route_comes_back_and_a_port_that_was_taken_is_noticed():
    with Listening(structlog.get_logger()) as listening:
        with socket.socket(type=socket.SOCK_DGRAM) as rival:
            rival.bind(("0.0.0.0", 53))
            await listening.for_containers("i", IPv4Interface("172.17.0.1/16"), None, is_docker=True)
            assert "has port 53" in listening.failure and not await listening.has_become_free()
        assert await listening.has_become_free()
        run("ip", "route", "del", "local", str(ROUTED), "dev", "lo")
        run("ip", "route", "add", "default", "dev", "lo", "src", "127.0.0.1")
        await listening.repair()
        assert str(ROUTED) in run("ip", "route", "show", "table", "local")
        with socket.socket(type=socket.SOCK_DGRAM) as other_agent:
            other_agent.bind((str(ROUTED[7]), 53))
            remove_routes()
            assert str(ROUTED) in run("ip", "route", "show", "table", "local")
    remove_routes()
    assert "240." not in run("ip", "route", "show", "table", "local")
    run("ip", "route", "del", "default")
