"""Three zones behind a router that drops foreign source addresses, as a cloud's network does.

The router also has a stateful firewall. Machine 2 has closed ports, and machine 3 an MTU of 1400. All check
reverse paths strictly.
"""

import json
import socket
import stat
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import dns.query
import psutil
import pytest
import trio
from dns.message import make_query

from agent.decide.network import name_of, tunnel_of
from agent.net.namespaces import within
from agent.net.tunnel import KEY
from agent.process.names import nameservers
from cluster import keys, offers
from cluster.feed import share
from cluster.kinds import Kind
from cluster.records import Action, Balancer, Listener, Service, TargetGroup, TargetType
from cluster.records.balancing import ForwardTo, RegisteredTarget
from journal.client import connect
from tests.agent.enclosed.conftest import run
from tests.agent.enclosed.groups import HTTP, OUT, Peer, Stage
from tests.agent.enclosed.machines import CLUSTER, DEADLINE_S, NODE, SERVES, SYNOD, Machines, ask, defined
from tests.names.world import SHOP, WEB
from tests.support.waiting import eventually

ADDRESSES = {1: "10.77.1.1", 2: "10.77.2.2", 3: "10.77.3.3", 4: "10.77.1.4"}
"""The fourth shares the first one's link, for tests that need that."""
ZONES = (1, 2, 3)
LARGE_BYTES = 100_000


class Zones(Machines):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        for zone in ZONES:
            run("ip", "link", "add", "name", f"zone{zone}", "up", "type", "bridge")
            run("ip", "addr", "add", f"10.77.{zone}.254/24", "dev", f"zone{zone}")
            foreign = ("-i", f"zone{zone}", "!", "-o", f"zone{zone}", "!", "-s", f"10.77.{zone}.0/24")
            run("iptables", "-A", "FORWARD", *foreign, "-j", "DROP")
        run("iptables", "-A", "FORWARD", "-m", "conntrack", "--ctstate", "INVALID", "-j", "DROP")

    def shell(self, number: int, script: str) -> str:
        return run(*self.inside(number), "sh", "-ec", script)

    def add(self, number: int) -> None:
        name, zone = f"sytnm{number}", ADDRESSES[number].split(".")[2]
        run("ip", "netns", "add", name)
        run(
            "ip",
            "link",
            "add",
            name,
            "master",
            f"zone{zone}",
            "up",
            "type",
            "veth",
            "peer",
            "eth0",
            "netns",
            name,
        )
        self.shell(
            number,
            f"ip link set lo up; ip link set eth0 up; ip addr add {ADDRESSES[number]}/24 dev eth0;"
            f" ip route add default via 10.77.{zone}.254; echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter",
        )

    def start_worker(self, number: int, *options: str) -> None:
        own = ("--dns", "8600", *options)
        self.start_agent(number, f"10.5.{number}.0/24", *own, name=f"worker-{number}")

    def tunnelled(self, number: int) -> set[int]:
        """Return the machines whose tasks this one reaches by WireGuard."""
        routes = Path(f"/proc/{self.processes[f'worker-{number}'].pid}/net/route").read_text().splitlines()
        return {int(route.split()[1][2:4], 16) for route in routes if route.split()[0].endswith("w")}

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes[name].wait()

    def power_off(self) -> None:
        """End all that the test has started. In an enclosure, orphans are this process's children too."""
        for name in self.processes:
            self.kill(name)
        while children := psutil.Process().children(recursive=True):
            for child in children:
                with suppress(psutil.NoSuchProcess):
                    child.kill()
            psutil.wait_procs(children, DEADLINE_S)


@pytest.fixture(scope="module")
def zones(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Zones]:
    zones = Zones(tmp_path_factory.mktemp("zones"))
    zones.start("node", *SYNOD, *zones.commands["node 1"][0], "--election-timeout-ms", "300")
    try:
        for number in ZONES:
            zones.add(number)
        zones.shell(
            2,
            "iptables -P INPUT DROP; iptables -P FORWARD DROP; iptables -A INPUT -i lo -j ACCEPT;"
            " iptables -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
        )
        zones.shell(3, "ip link set eth0 mtu 1400")
        run("ip", "link", "set", "sytnm3", "mtu", "1400")
        token = json.loads(run(*SYNOD, "token", "create", "balancer", "--json", *zones.as_operator))["token"]
        own = ("--dir", str(zones.folder / "balancer-1"), "--join-token", token)
        zones.start("balancer-1", *SYNOD, "balancer", "--endpoints", NODE, *own, inside=1)
        identity = ("--identity", str(zones.folder / "scheduler"))
        zones.start("scheduler", *SYNOD, *zones.commands["scheduler"][0], *identity)
        for number in ZONES:
            zones.start_worker(number)
        yield zones
    finally:
        zones.power_off()


async def test_a_cluster_spans_zones(zones: Zones) -> None:
    async with connect([NODE], identity=zones.operator) as journal, share(journal) as feed:
        with Stage(journal, feed, None) as stage:
            await stage.group("client", OUT)
            await stage.group("lb", {"group_id": "client"}, OUT)
            await stage.group("web", {"group_id": "client", **HTTP}, {"group_id": "lb", **HTTP})
            await stage.place("client", 3, "client")
            for number in ZONES:
                await stage.place(f"free{number}", number)
            web = await service_on_machine_2(stage)
            client = await stage.running("client")
            free = {number: await stage.running(f"free{number}") for number in ZONES}

            await tasks_see_each_others_addresses(zones, free)
            await names_and_groups_work(client, web, free)
            await a_balancer_works(stage, client, web, free)
            await large_packets_pass(free)
            await it_outlives_the_agent(stage, zones, client, web)
            await a_key_ends_with_its_machine(stage, zones)


async def service_on_machine_2(stage: Stage) -> Peer:
    await stage.put(keys.namespace(SHOP.id), SHOP)
    await stage.put(keys.registry(WEB.id), WEB)
    await stage.put(keys.task_definition("web:1"), defined("web", SERVES))
    service = Service.from_map(
        {
            "serviceName": "web",
            "taskDefinition": "web:1",
            "desiredCount": 1,
            "deployments": [{"id": "1", "taskDefinition": "web:1", "membership": {"groups": ["web"]}}],
            "placementConstraints": [{"type": "memberOf", "expression": "attribute:machine == 2"}],
            "serviceRegistries": [{"registryArn": WEB.id, "port": 8080}],
        }
    )
    await stage.journal.offer(offers.create_service(CLUSTER, service, at=await stage.journal.revision()))
    [task] = await stage.until(lambda state: state.service_tasks(CLUSTER, "web"))
    return await stage.running(task.id)


async def tasks_see_each_others_addresses(zones: Zones, free: dict[int, Peer]) -> None:
    await eventually(lambda: all(len(zones.tunnelled(number)) == 2 for number in ZONES))
    for source, target in ((1, 2), (2, 3), (3, 1)):
        said = await ask(f"http://{free[target].address}:8080/cgi-bin/who", pid=free[source].pid)
        assert free[source].address in said


async def names_and_groups_work(client: Peer, web: Peer, free: dict[int, Peer]) -> None:
    [server] = nameservers(await trio.Path(f"/proc/{client.pid}/root/etc/resolv.conf").read_text())
    query = partial(dns.query.udp, make_query("web.shop.test", "A"), server, DEADLINE_S)
    with trio.fail_after(DEADLINE_S):
        while not (answer := (await within(client.namespace, query)).answer):  # noqa: ASYNC110
            await trio.sleep(0.05)
    assert answer[0][0].address == web.address
    await client.comes_to_reach(web)
    assert not await free[3].reaches(web)


async def a_balancer_works(stage: Stage, client: Peer, web: Peer, free: dict[int, Peer]) -> None:
    """It knows its client by the task's own address, and its target knows it by the machine's."""
    checks = {"health_check_interval_seconds": 1, "matcher": "200-499"}
    await stage.put(Kind.BALANCER.key("b"), Balancer(name="b", id="0" * 16, security_groups=("lb",)))
    await stage.put(
        keys.target_group("g"), TargetGroup(name="g", id="0", target_type=TargetType.IP, **checks)
    )
    await stage.put(Kind.REGISTERED_TARGET.key("g", "0"), RegisteredTarget(id=web.address, port=8080))
    actions = (Action(forward=(ForwardTo(group="g"),)),)
    await stage.put(keys.listener("l"), Listener(id="l", balancer="b", port=81, default_actions=actions))
    await client.comes_to_get(ADDRESSES[1], 81)
    assert await free[3].get(ADDRESSES[1], 81) != 200

    # A machine's other ports see the machine of a task, and the router sees both directions.
    with await stage.peer("/run/netns/sytnm1", "").socket(within_s=DEADLINE_S) as listener:
        listener.listen()
        with await free[3].socket(within_s=DEADLINE_S) as caller:
            caller.connect((ADDRESSES[1], listener.getsockname()[1]))
            accepted, (source, _) = listener.accept()
            accepted.close()
    assert source == ADDRESSES[3]


async def large_packets_pass(free: dict[int, Peer]) -> None:
    """Without ICMP, and without fragments: the router drops both."""
    rules = (
        "add table ip strict; add chain ip strict first { type filter hook prerouting priority -500; };"
        " add rule ip strict first ip frag-off & 0x3fff != 0 drop;"
        " add rule ip strict first udp length > 1380 ip daddr 10.77.3.3 drop;"
        " add chain ip strict last { type filter hook postrouting priority 0; };"
        " add rule ip strict last icmp type destination-unreachable drop"
    )
    run("nft", rules)
    for source, target in ((free[1], free[3]), (free[3], free[2])):
        with (
            await target.socket(within_s=DEADLINE_S) as listener,
            await source.socket(within_s=DEADLINE_S) as sender,
        ):
            listener.listen()
            sender.connect((target.address, listener.getsockname()[1]))
            with listener.accept()[0] as receiver, receiver.makefile("rb") as received:
                receiver.settimeout(DEADLINE_S)
                sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, LARGE_BYTES)
                sender.sendall(bytes(LARGE_BYTES))
                assert len(received.read(LARGE_BYTES)) == LARGE_BYTES


async def it_outlives_the_agent(stage: Stage, zones: Zones, client: Peer, web: Peer) -> None:
    zones.kill("worker-2")
    assert await client.reaches(web, within_s=DEADLINE_S)
    await client.comes_to_get(ADDRESSES[1], 81)

    # While the device is gone nothing leaves in the clear, and the next agent makes it again.
    [instance] = stage.feed.state.instances_with(CLUSTER, "machine", "2")
    zones.shell(2, f"ip link del {tunnel_of(name_of(instance.id))}")
    assert "unreachable 10.5.3.0/24" in zones.shell(2, "ip route")
    zones.start_worker(2)
    await client.comes_to_reach(web)
    await client.comes_to_get(ADDRESSES[1], 81)
    [again] = stage.feed.state.instances_with(CLUSTER, "machine", "2")
    assert again.record.tunnel == instance.record.tunnel


async def a_key_ends_with_its_machine(stage: Stage, zones: Zones) -> None:
    [instance] = stage.feed.state.instances_with(CLUSTER, "machine", "3")
    key, device = zones.folder / "worker-3" / KEY, tunnel_of(name_of(instance.id))
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    assert instance.record.tunnel.public_key in zones.shell(1, "wg")
    await trio.run_process([*SYNOD, "instance", "remove", instance.id, "--force", *zones.as_operator])
    await eventually(lambda: zones.processes["worker-3"].poll() is not None)
    assert not key.exists() and device not in zones.shell(3, "ip link")
    assert not zones.shell(3, "ip route show table all proto 83; ip rule show priority 8300")
    await eventually(lambda: ADDRESSES[3] not in zones.shell(1, "wg; ip route show table all"))
    assert zones.tunnelled(1) == {2}
    await eventually(
        lambda: all(device not in (it.info["cmdline"] or ()) for it in psutil.process_iter(["cmdline"]))
    )
