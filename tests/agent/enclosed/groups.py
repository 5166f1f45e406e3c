"""Security groups, with real connections between tasks: processes on two machines, Docker on a third."""

import ctypes
import os
import socket
import sys
import time
from contextlib import ExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import dns.query
import pytest
import trio
from dns.message import make_query

from agent.decide.nat import NAT_TTL_MAX, Untranslated
from agent.decide.network import name_of
from agent.docker.api import DockerApi
from agent.host.resolv_conf import nameservers
from agent.net.namespaces import within
from agent.net.network import TaskNetwork, address_of, clear
from balancer.clients import alias_file
from balancer.config import config_of
from balancer.haproxy import Haproxy
from balancer.slots import Slot
from balancer.wanted import AliasPort, Wanted
from cluster import keys, offers
from cluster.feed import share
from cluster.kinds import Kind
from cluster.network.aliases import addresses_of
from cluster.ops import stop_task
from cluster.records import (
    Action,
    Balancer,
    HealthCheck,
    HealthStatus,
    LinuxParameters,
    Listener,
    Service,
    TargetGroup,
    TargetState,
    TargetType,
    task_of,
)
from cluster.records.balancing import ForwardTo, RegisteredTarget
from cluster.records.definitions import Download, MesosSandbox
from cluster.records.memberships import Membership
from cluster.records.vpcs import DEFAULT_VPC, EVERYWHERE, SecurityGroup, SecurityGroupRule, Subnet
from journal.client import connect
from journal.offers import Delete, Offer, Put
from journal.program.logs import get_logger
from tests.agent.enclosed import machines as shared
from tests.agent.enclosed.conftest import MACHINE, OUTSIDE, run
from tests.agent.enclosed.machines import CLUSTER, DEADLINE_S, NODE, SERVES, ask, defined, inside_of

machines = shared.machines
SILENCE_S = 0.2
"""The kernel itself completes a handshake, so this does not depend on any process being scheduled."""
IP_RECVTTL = 12
LIBC, NOBODY = ctypes.CDLL(None), 65_534
CLOSED, DROPPED = "closed", "dropped"
HTTP = {"protocol": "tcp", "from_port": 8080, "to_port": 8080}
OUT = {"egress": True, "cidr_ipv4": EVERYWHERE}


@dataclass
class Peer:
    namespace: int
    address: str
    pid: int = 0
    uid: int = 0

    def _owned_socket(self, kind):
        """A socket belongs to the file system user of the thread that makes it."""
        before = LIBC.setfsuid(self.uid)
        try:
            return socket.socket(*kind)
        finally:
            LIBC.setfsuid(before)

    async def socket(self, *kind, within_s=SILENCE_S):
        made = await within(self.namespace, partial(self._owned_socket, kind))
        made.settimeout(within_s)
        return made

    async def run(self, *command):
        return await within(self.namespace, partial(run, *command))

    async def reaches(self, other, port=8080, within_s=SILENCE_S):
        with await self.socket(within_s=within_s) as client:
            return client.connect_ex((other.address, port)) == 0

    async def comes_to_reach(self, other, expected=True):
        with trio.fail_after(DEADLINE_S):
            while True:
                if await self.reaches(other) == expected:
                    return
                await trio.sleep(0.05)

    async def get(self, address, port):
        """Return the HTTP status, or CLOSED by a proxy, or DROPPED by a task's rules."""
        with await self.socket() as client, suppress(ConnectionError):
            try:
                client.connect((address, port))
            except TimeoutError:
                return DROPPED
            client.settimeout(DEADLINE_S)
            client.sendall(b"GET /cgi-bin/who HTTP/1.0\r\nHost: h\r\n\r\n")
            if response := await trio.to_thread.run_sync(client.recv, 12, socket.MSG_WAITALL):
                return int(response.split()[1])
        return CLOSED

    async def comes_to_get(self, address, port, expected=200):
        deadline = trio.current_time() + DEADLINE_S
        while (status := await self.get(address, port)) != expected:
            assert trio.current_time() < deadline, status
            await trio.sleep(0.05)


def arrives(receiver):
    with suppress(TimeoutError):
        return bool(receiver.recv(1))
    return False


class Stage(ExitStack):
    def __init__(self, journal, feed, engine):
        super().__init__()
        self.journal, self.feed, self.engine, self.environments = journal, feed, engine, {}

    async def put(self, key, record):
        await self.journal.offer(Offer((Put(key, record.pack()),)))

    async def group(self, name, *rules):
        rules = tuple(SecurityGroupRule(id="r", **rule) for rule in rules)
        await self.put(Kind.SECURITY_GROUP.key(name), SecurityGroup(id=name, name=name, rules=rules))

    async def until(self, find):
        with trio.fail_after(DEADLINE_S):
            while not (found := find(self.feed.state)):
                await self.feed.reached(self.feed.revision + 1)
        return found

    async def place(self, name, machine, *groups, subnets=(), sandbox=None, mode="awsvpc", **container):
        definition = defined(name, SERVES, mode)
        main = replace(definition.container_definitions[0], **container)
        definition = replace(definition, container_definitions=(main,), mesos_sandbox=sandbox)
        [instance] = await self.until(lambda state: state.instances_with(CLUSTER, "machine", str(machine)))
        await self.put(keys.task_definition(definition.name), definition)
        membership = Membership(groups=groups, subnets=subnets) if groups or subnets else None
        task = replace(task_of(definition, created_at=time.time()), membership=membership)
        await self.journal.offer(Offer(offers.place(CLUSTER, instance.id, name, task, at=1).mutations))

    async def container(self, name, is_ready):
        def find(state):
            status = (view := state.task(CLUSTER, name)) and view.status
            return status and (view.stopped or is_ready(status.containers[0])) and status.containers[0]

        return await self.until(find)

    async def running(self, name):
        container = await self.container(name, lambda it: it.network_interfaces)
        assert container.network_interfaces, container
        pid, environment = await inside_of(container, self.engine)
        self.environments[pid] = environment
        peer = self.peer(f"/proc/{pid}/ns/net", container.network_interfaces[0].private_ipv4_address, pid)
        await peer.comes_to_reach(peer)
        return peer

    def peer(self, path, *rest):
        return Peer(self.enter_context(Path(path).open("rb")).fileno(), *rest)


@pytest.mark.timeout(900)
async def test_names_groups_and_routes_across_three_machines(machines, nursery):
    await shared.containers_of_every_kind_find_a_service_by_its_names(machines, nursery)
    await groups_restrict_tasks(machines)
    await shared.every_machine_reaches_every_task(machines)  # which removes a machine


async def groups_restrict_tasks(machines):
    docker = ("--runtime", "docker", "--docker-socket", str(machines.docker), "--pull", "prefer-cached")
    machines.start_agent(4, "off", *docker, name="engine-addresses", inside=3)
    async with (
        connect([NODE], identity=machines.operator) as journal,
        share(journal) as feed,
        aclosing(DockerApi(machines.docker)) as engine,
    ):
        with Stage(journal, feed, engine) as it:
            await it.group("db", {"group_id": "web", **HTTP})
            await it.group("web", OUT)
            probe = HealthCheck(command=("TCP", "8080"), interval=1, retries=10, start_period=60)
            for machine in (1, 3, 4):
                await it.place(f"db{machine}", machine, "db", health_check=probe)
                await it.place(f"web{machine}", machine, "web")
                await it.place(f"other{machine}", machine)
            await only_members_connect(it)
            await the_agents_services_still_work(it)
            await there_is_no_way_around(it)
            await balancers_subnets_and_addresses_are_sources(it)
            async with aliased_service(it) as (backend, alias):
                await an_alias_admits_whom_its_tasks_admit(it, backend, alias)
                await neither_nat_nor_another_user_passes_for_a_balancer(it, backend, alias)
                await a_load_balancer_has_rules_of_its_own(it, backend, machines)
            await rules_outlive_the_agent_and_fail_closed(it, machines)
            await journal.offer(Offer((Delete(Kind.BALANCER.key("b")),)))
            for view in feed.state.tasks(CLUSTER):
                if not view.stopped:
                    await stop_task(journal, view, now=time.time())
            await it.until(
                lambda state: not (state.counts(CLUSTER).live or state.records(Kind.TASK_MEMBER, CLUSTER))
            )
            await it.until(lambda state: not state.records(Kind.BALANCER_MEMBER))


async def only_members_connect(it):
    for source, target in ((1, 1), (1, 3), (3, 1), (3, 3), (4, 4)):
        web, db, other = [
            await it.running(name) for name in (f"web{source}", f"db{target}", f"other{source}")
        ]
        await web.comes_to_reach(db)
        assert not await other.reaches(db)
        assert await web.reaches(other, within_s=DEADLINE_S)
        assert not await db.reaches(other), "db has no outbound rule"
    with await db.socket() as listener:
        listener.listen()
        assert not await web.reaches(db, listener.getsockname()[1])


async def the_agents_services_still_work(it):
    for name in ("db1", "db3", "db4"):
        db = await it.running(name)
        assert name in await ask(
            it.environments[db.pid]["ECS_CONTAINER_METADATA_URI_V4"] + "/task", pid=db.pid
        )
        checked = await it.container(name, lambda each: each.health_status is HealthStatus.HEALTHY)
        assert checked.health_status is HealthStatus.HEALTHY
        [server] = nameservers(await trio.Path(f"/proc/{db.pid}/root/etc/resolv.conf").read_text())
        if name != "db4":  # its agent serves no names
            await within(db.namespace, partial(dns.query.udp, make_query("a.test", "A"), server, DEADLINE_S))


async def there_is_no_way_around(it):
    db, web, other = [await it.running(name) for name in ("db1", "web1", "other1")]
    first, patient = (("sh", "-c", f"busybox nc -w {s} {other.address} 8080 -e true") for s in (1, 60))
    for machine in (1, 3):
        await it.place(f"first{machine}", machine, "db", command=first)
        await it.place(f"allowed{machine}", machine, "web", command=patient)
    await it.place("free", 1)
    await it.place("privileged", 3, "db", privileged=True)
    missing = MesosSandbox(downloads=(Download(uri="/missing"),))  # groups come before the fetcher, too
    await it.place("fetching", 3, "db", privileged=True, sandbox=missing)
    for machine in (1, 3):
        assert (await it.container(f"first{machine}", lambda _: False)).exit_code == 1
        assert (await it.container(f"allowed{machine}", lambda _: False)).exit_code == 0
        status = await trio.Path(f"/proc/{(await it.running(f'db{machine}')).pid}/status").read_text()
        assert not int(status.partition("CapBnd:")[2].split()[0], 16) & 0x3000, "NET_ADMIN and NET_RAW"
    for name in ("privileged", "fetching"):
        assert "cannot restrict a task with privileged" in (await it.container(name, lambda _: False)).reason

    await it.group("db", {"group_id": "web"}, {"cidr_ipv6": "::/0"}, {"group_id": "web", "egress": True})
    await it.group("web", OUT, {"group_id": "db"})
    await db.comes_to_reach(web)
    assert not await db.reaches(other)

    async def is_delivered(sender, source, receiver, target, family=socket.AF_INET, within_s=SILENCE_S):
        kind = family, socket.SOCK_DGRAM
        with (
            await sender.socket(*kind) as sending,
            await receiver.socket(*kind, within_s=within_s) as receiving,
        ):
            receiving.bind((target, 0))
            sending.bind((source, 0))
            sending.sendto(b"x", receiving.getsockname())
            return arrives(receiving)

    await other.run("ip", "addr", "add", f"{web.address}/32", "dev", "lo")
    assert not await is_delivered(other, web.address, db, db.address)
    await other.run("ip", "neigh", "flush", "all")  # so that it claims the address by ARP, too
    assert not await is_delivered(other, web.address, db, db.address)
    assert await is_delivered(web, web.address, db, db.address, within_s=DEADLINE_S)
    assert await web.reaches(db, within_s=DEADLINE_S)
    await other.run("ip", "addr", "del", f"{web.address}/32", "dev", "lo")
    for number, peer in enumerate((other, db, free := await it.running("free")), 1):
        await peer.run("ip", "addr", "add", f"fd00::{number}/64", "dev", "sytn0", "nodad")
    assert await is_delivered(other, "fd00::1", free, "fd00::3", socket.AF_INET6, DEADLINE_S)
    assert not await is_delivered(other, "fd00::1", db, "fd00::2", socket.AF_INET6)


async def balancers_subnets_and_addresses_are_sources(it):
    db, web, other = [await it.running(name) for name in ("db1", "web1", "other3")]
    near, bare, far = (it.peer(f"/run/netns/sytnm{number}", "") for number in (1, 2, 3))
    await it.put(Kind.SUBNET.key("s"), Subnet(id="s", vpc_id=DEFAULT_VPC, zone="a", cidr_block="10.9.1.0/24"))
    await it.place("launched", 2, subnets=("s",))
    await it.group("lb")
    await it.put(Kind.BALANCER.key("b"), Balancer(name="b", id="0" * 16, security_groups=("lb",)))
    assert not await near.reaches(db)
    listener, client = it.enter_context(await db.socket()), it.enter_context(await web.socket())
    listener.listen()
    client.settimeout(DEADLINE_S)
    listener.settimeout(DEADLINE_S)
    client.connect((db.address, listener.getsockname()[1]))
    accepted = it.enter_context(listener.accept()[0])
    accepted.settimeout(SILENCE_S)

    forms = [{"protocol": name} for name in ("icmp", "icmpv6", "0", "50")]
    forms += [{"protocol": name, "from_port": 3, "to_port": 255} for name in ("icmp", "udp")]
    sources = {"group_id": "lb"}, {"cidr_ipv4": "10.9.0.0/16"}, {"cidr_ipv4": f"{other.address}/32"}
    await it.group("db", *(source | form for source in sources for form in (HTTP, *forms)))
    for peer in (near, far, other, await it.running("launched")):
        await peer.comes_to_reach(db)
    assert not await bare.reaches(db), "that machine has no balancer"
    client.send(b"x")
    assert not arrives(accepted), "its rule was revoked"


@asynccontextmanager
async def aliased_service(it):
    await it.group("back", {"group_id": "web", **HTTP})
    await it.put(keys.task_definition("back:1"), defined("back", SERVES))
    alias = {"portName": "http", "clientAliases": [{"port": 80, "dnsName": "back"}]}
    service = Service.from_map(
        {
            "serviceName": "back",
            "taskDefinition": "back:1",
            "desiredCount": 1,
            "deployments": [{"id": "1", "taskDefinition": "back:1", "membership": {"groups": ["back"]}}],
            "placementConstraints": [{"type": "memberOf", "expression": "attribute:machine == 1"}],
        }
    )
    await it.journal.offer(offers.create_service(CLUSTER, service, at=await it.journal.revision()))
    [task] = await it.until(lambda state: state.service_tasks(CLUSTER, "back"))
    backend = await it.running(task.id)
    connect = {"serviceConnectConfiguration": {"enabled": True, "namespace": "n", "services": [alias]}}
    await it.put(keys.service(CLUSTER, "back"), replace(service, extra=connect))
    aliases = await it.until(
        lambda state: (at := state.names.aliases.get(CLUSTER)) and "back" in at.record.numbers and at
    )
    yield backend, addresses_of(aliases.record.numbers["back"])[1]
    await it.put(keys.service(CLUSTER, "back"), replace(service, desired_count=0))
    await it.until(lambda state: state.task(CLUSTER, task.id).stopped)


async def an_alias_admits_whom_its_tasks_admit(it, backend, alias):
    webs, others = [[await it.running(f"{name}{n}") for n in (1, 3)] for name in ("web", "other")]
    machine = it.peer("/run/netns/sytnm1", "")
    await it.group("web", {"egress": True, "group_id": "back", **HTTP, "from_port": 80, "to_port": 80})
    for web in webs:
        await web.comes_to_get(alias, 80, DROPPED)
    await it.group("web", {"egress": True, "group_id": "back", **HTTP})
    for web in webs:
        await web.comes_to_get(alias, 80)
    with await machine.socket() as private, await backend.socket() as unaliased:
        private.listen()
        unaliased.listen()
        assert await webs[0].get(alias, private.getsockname()[1]) == DROPPED
        assert not await machine.reaches(backend, unaliased.getsockname()[1])

    async def is_closed(client):
        assert await client.get(alias, 80) == CLOSED

    async with trio.open_nursery() as nursery:
        for each in (*others, machine):
            nursery.start_soon(is_closed, each)

    await it.group("back", {"cidr_ipv4": "10.77.0.1/32", **HTTP})
    await machine.comes_to_get(alias, 80)
    await it.group("back", {"group_id": "lb", **HTTP})
    async with trio.open_nursery() as nursery:
        for each in (machine, *webs, *others):
            nursery.start_soon(each.comes_to_get, alias, 80, CLOSED)


async def neither_nat_nor_another_user_passes_for_a_balancer(it, backend, alias):
    await it.place("bridged", 3, mode="bridge")
    pid, _ = await inside_of(await it.container("bridged", lambda each: each.network_bindings), it.engine)
    bridged, machine = it.peer(f"/proc/{pid}/ns/net", ""), it.peer("/run/netns/sytnm3", "")
    neighbour = replace(machine, uid=NOBODY)
    for name in ("other1", "other3"):
        for peer in (bridged, neighbour):
            await peer.comes_to_reach(await it.running(name))
    for target in (backend, await it.running("db1"), await it.running("db3")):
        await machine.comes_to_reach(target)
        assert not await bridged.reaches(target)
        assert not await neighbour.reaches(target)
    assert await bridged.get(alias, 80) == CLOSED
    for name, added in (("plain", ()), ("raw", ("NET_RAW",))):
        linux = LinuxParameters.from_map({"capabilities": {"add": list(added)}})
        has_net_raw = "exit $((0x$(busybox awk '/CapBnd/ {print $2}' /proc/self/status) >> 13 & 1))"
        await it.place(
            name, 3, mode="host", command=("sh", "-c", has_net_raw), port_mappings=(), linux_parameters=linux
        )
        assert (await it.container(name, lambda _: False)).exit_code == len(added)


async def a_load_balancer_has_rules_of_its_own(it, backend, machines):
    outside, edge = it.peer("/run/netns/sytnm2", ""), "10.77.0.1"
    to_backend = {"egress": True, "group_id": "back", **HTTP}

    async def listen(port, balancer, group):
        checks = {"health_check_interval_seconds": 1, "unhealthy_threshold_count": 1, "matcher": "200-499"}
        await it.put(
            keys.target_group(group), TargetGroup(name=group, id="0", target_type=TargetType.IP, **checks)
        )
        await it.put(Kind.REGISTERED_TARGET.key(group, "0"), RegisteredTarget(id=backend.address, port=8080))
        actions = (Action(forward=(ForwardTo(group=group),)),)
        await it.put(
            keys.listener(str(port)),
            Listener(id=str(port), balancer=balancer, port=port, default_actions=actions),
        )

    async def is_unhealthy(group, why):
        def find(state):
            seen = (
                each for holds in state.holds.values() for at in holds.values() for each in at.record.targets
            )
            return any(
                s.group == group and s.state is TargetState.UNHEALTHY and why in s.description for s in seen
            )

        await it.until(find)

    await it.group("web", {"egress": True, "group_id": "lb"})
    await it.group("lb", {"group_id": "web"}, to_backend)
    await it.put(Kind.BALANCER.key("stranger"), Balancer(name="stranger", id="1" * 16))
    await listen(81, "b", "shared")
    await listen(82, "stranger", "shared")
    await listen(83, "stranger", "own")
    await is_unhealthy("own", "do not admit load balancer stranger to port 8080")
    for machine in (1, 3):
        await (web := await it.running(f"web{machine}")).comes_to_get(edge, 81)
        assert await (await it.running(f"other{machine}")).get(edge, 81) == CLOSED
    for port, status in ((83, 503), (82, 503), (81, CLOSED)):
        await outside.comes_to_get(edge, port, status)

    by_address = {"cidr_ipv4": "10.77.0.2/32"}
    (process := machines.processes["balancer-1"]).kill()
    process.wait()
    await it.group("lb", by_address, to_backend)
    assert (await web.get(edge, 81), await outside.get(edge, 81)) == (200, CLOSED), "the last rules stay"
    machines.start("balancer-1", *process.args)
    await outside.comes_to_get(edge, 81)
    assert await web.get(edge, 81) == CLOSED
    await it.group("lb", by_address, to_backend | {"group_id": "db"})
    await outside.comes_to_get(edge, 81, 503)
    await is_unhealthy("shared", "no outbound rule")
    await it.group("back", {"cidr_ipv4": "10.5.1.1/32", **HTTP})
    await outside.comes_to_get(edge, 83)
    await it.group("web", OUT)


async def rules_outlive_the_agent_and_fail_closed(it, machines):
    docker = ("--runtime", "docker", "--docker-socket", str(machines.docker), "--pull", "prefer-cached")
    for machine, options in ((1, ()), (3, docker)):
        db, web, other = [await it.running(f"{name}{machine}") for name in ("db", "web", "other")]
        await it.group("db", {"group_id": "web"})
        await web.comes_to_reach(db)
        machines.processes[f"agent-{machine}"].kill()
        machines.processes[f"agent-{machine}"].wait()
        run(*machines.inside(machine), "nft", "flush", "ruleset")
        assert await web.reaches(db, within_s=DEADLINE_S) and not await other.reaches(db)
        key = Kind.SECURITY_GROUP.key("db")
        await it.journal.offer(Offer((Delete(key) if machine == 1 else Put(key, b"?"),)))
        machines.start_agent(machine, f"10.5.{machine}.0/24", *options)
        await web.comes_to_reach(db, expected=False)
        assert not await other.reaches(db)


async def test_tasks_of_two_agents_on_one_machine_see_each_others_addresses(tmp_path):
    with ExitStack() as stack:
        peers = []
        for name in ("one", "two"):
            (tmp_path / name / "task").mkdir(parents=True)
            network = TaskNetwork.open(tmp_path / name, name, "", frozenset, get_logger())
            namespace = await network.make("task", tmp_path / name / "task")
            stack.callback(os.close, namespace)
            peers.append(Peer(namespace, address_of(tmp_path / name / "task").private_ipv4_address))
        listener = stack.enter_context(await peers[1].socket())
        listener.bind(("", 8080))
        listener.listen()
        await peers[0].comes_to_reach(peers[1])
        assert stack.enter_context(listener.accept()[0]).getpeername()[0] == peers[0].address


async def test_nat_lowers_the_ttl_only_towards_members_wherever_their_address_is_from(tmp_path):
    run("ip", "netns", "add", "sytnout")
    run("ip", "link", "add", "out", "up", "type", "veth", "peer", "name", "out", "netns", "sytnout")
    run("ip", "addr", "add", f"{MACHINE}/24", "dev", "out")
    run("ip", "-n", "sytnout", "addr", "add", f"{OUTSIDE}/24", "dev", "out")
    run("ip", "-n", "sytnout", "link", "set", "out", "up")
    network = TaskNetwork.open(tmp_path, "ttl", "", frozenset, get_logger())
    (tmp_path / "task").mkdir()
    with Stage(None, None, None) as it:
        task = Peer(await network.make("task", tmp_path / "task"), "")
        it.callback(os.close, task.namespace)
        receiver = it.enter_context(
            await it.peer("/run/netns/sytnout", "").socket(
                socket.AF_INET, socket.SOCK_DGRAM, within_s=DEADLINE_S
            )
        )
        receiver.bind((OUTSIDE, 0))
        receiver.setsockopt(socket.IPPROTO_IP, IP_RECVTTL, 1)
        sender = it.enter_context(await task.socket(socket.AF_INET, socket.SOCK_DGRAM))
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 64)
        assert name_of("ttl") not in run("nft", "list tables"), "it has had no member"
        for members, expected in (((), 63), ((OUTSIDE,), NAT_TTL_MAX)):
            await network.keep_sources(Untranslated(frozenset(members)))
            sender.sendto(b"x", receiver.getsockname())
            [(_, _, ttl)] = receiver.recvmsg(1, 64)[1]
            assert int.from_bytes(ttl, sys.byteorder) == expected


async def test_the_ttl_rule_is_there_although_docker_gives_all_addresses(tmp_path):
    network, table = (
        TaskNetwork.open(tmp_path, "engine", "", frozenset, get_logger()),
        f"table ip {name_of('engine')}",
    )
    await network.keep_sources(Untranslated(frozenset({OUTSIDE})))
    assert OUTSIDE in run("nft", f"list {table}")
    run("nft", f"delete {table}")
    await network.repair()
    assert OUTSIDE in run("nft", f"list {table}")
    clear("engine")
    assert table not in run("nft", "list tables")


async def test_an_alias_holds_a_new_member_until_it_is_published(tmp_path, monkeypatch):
    monkeypatch.setattr("balancer.config.UNKNOWN_CLIENT_S", 3600)
    address, haproxy = ("127.0.0.1", 28090), Haproxy(tmp_path)
    alias = AliasPort("a", address[:1], address[1], "g")
    group = TargetGroup(name="g", id="0", protocol="TCP", health_check_enabled=False)
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        server.settimeout(DEADLINE_S)
        slots = {"g": [Slot("s1", server.getsockname(), is_open=True)]}
        stack.callback(haproxy.stop)
        await haproxy.admit({alias_file(alias): frozenset()})
        await haproxy.serve(config_of(Wanted((), {"g": group}, {}, (), aliases=(alias,)), slots, ""))
        member, stranger = (stack.enter_context(socket.create_connection(address, DEADLINE_S)) for _ in "ms")
        with suppress(ConnectionError):
            stranger.sendall(b"s")
            stranger.shutdown(socket.SHUT_WR)  # which ends the wait
            assert not stranger.recv(1)
        await haproxy.admit({alias_file(alias): frozenset(address[:1])})
        member.sendall(b"m")
        assert stack.enter_context(server.accept()[0]).recv(1) == b"m"
