"""From tasks to DNS replies, which dnspython reads."""

import random
from dataclasses import replace
from ipaddress import IPv4Interface

import dns.flags
import dns.message
import dns.rcode
import pytest

from agent.dns.listening import LOOPBACK
from agent.dns.server import DnsServer
from cluster import keys
from cluster.network import aliases
from cluster.records import (
    HealthStatus,
    InstanceStatus,
    LastStatus,
    NetworkInterface,
    SeenTarget,
    SeenTargets,
    TargetState,
)
from cluster.records.names import Endpoint, Namespace, Registry
from tests.cluster.naive import Refused
from tests.harness.sets import long
from tests.names.world import SHOP, WEB, C, World

NAME, CONTAINER, STRANGER = "web.shop.test", "172.17.0.5", "198.51.100.1"


class Nobody:
    async def ask(self, *_arguments, **_options):
        return None


class Asked(World):
    async def raw(self, data, client="127.0.0.1", cluster=C, by_tcp=False):
        server = DnsServer(
            lambda: self.state.names, cluster, Nobody(), [LOOPBACK, IPv4Interface("172.17.0.1/16")]
        )
        return await server.reply(data, client, by_tcp=by_tcp)

    async def reply(self, name=NAME, kind="A", edns=None, **how):
        query = dns.message.make_query(name, kind, use_edns=edns)
        reply = dns.message.from_wire(await self.raw(query.to_wire(), **how))
        assert query.is_response(reply)
        return reply

    async def ask(self, *what, **how):
        reply = await self.reply(*what, **how)
        found = sorted(each.to_text() for records in reply.answer for each in records)
        return dns.rcode.to_text(reply.rcode()) if reply.rcode() else found


@pytest.fixture
def world():
    return Asked()


async def test_a_and_srv_of_tasks_with_host_ports_and_with_addresses(world):
    world.run("a", 1, 32_000)
    world.run("b", 1, 32_001)
    world.run("c", 2, network_interfaces=(NetworkInterface(private_ipv4_address="10.5.2.9"),))
    world.run("d", 2, last=LastStatus.PENDING)
    assert await world.ask("WEB.Shop.test") == ["10.0.0.1", "10.5.2.9"]
    assert await world.ask(NAME, "SRV") == [
        f"1 1 32000 a.{NAME}.",
        f"1 1 32001 b.{NAME}.",
        f"1 1 80 c.{NAME}.",
    ]
    assert f"c.{NAME}. 7 IN A 10.5.2.9" in map(str, (await world.reply(NAME, "SRV")).additional)
    assert await world.ask(f"c.{NAME}") == ["10.5.2.9"]


async def test_a_name_that_exists_is_never_denied(world):
    assert await world.ask() == await world.ask(NAME, "AAAA") == await world.ask("shop.test") == []
    assert await world.ask("db.shop.test") == await world.ask(f"x.{NAME}") == "NXDOMAIN"
    assert (await world.reply()).authority[0][0].minimum == SHOP.negative_ttl
    assert await world.ask(r"web.shop\.test") == "SERVFAIL"  # not ours: a dot inside a label
    world.put(keys.namespace(SHOP.id), replace(SHOP, in_dns=False))
    assert await world.ask() == "SERVFAIL"


async def test_a_name_exists_while_there_are_names_below_it(world):
    below = [replace(WEB, name=name) for name in ("_http._TCP", "_ftp._tcp")]
    for registry in below:
        world.put(keys.registry(registry.id), registry)
    for registry in below:
        assert await world.ask("_tcp.shop.test") == []
        assert await world.ask("tcp.shop.test") == "NXDOMAIN"
        world.put(keys.registry(registry.id), replace(registry, ttls={}) if registry is below[0] else None)
    assert await world.ask("_tcp.shop.test") == "NXDOMAIN"
    inner = Namespace(name="a.eu.shop.test")
    world.put(keys.namespace(inner.id), inner)
    assert await world.ask("eu.shop.test") == [] and (await world.reply("eu.shop.test")).authority


FAILING = SeenTargets(targets=(SeenTarget(group="g", state=TargetState.UNHEALTHY),))
LEAVES = {
    "drains": lambda world: world.stop("a"),
    "ends": lambda world: world.run("a", last=LastStatus.STOPPED),
    "unhealthy": lambda world: world.run("a", health=HealthStatus.UNHEALTHY),
    "unchecked": lambda world: world.run("a", health=HealthStatus.UNKNOWN),
    "fails the balancer": lambda world: world.put(keys.seen_targets(C, "i1", "a", "p"), FAILING),
    "only in its group": lambda world: world.put(keys.service_task(C, "web", "a"), None),
    "registry dropped": lambda world: world.service("web"),
    "machine removed": lambda world: world.machine(1, address="10.0.0.1", status=InstanceStatus.INACTIVE),
    "no address": lambda world: world.machine(1, address="nonsense"),
}


@pytest.mark.parametrize("how", LEAVES)
async def test_a_task_leaves_the_answers(world, how):
    world.run("a", health=HealthStatus.HEALTHY)
    assert await world.ask() == ["10.0.0.1"]
    LEAVES[how](world)
    assert await world.ask() == []
    assert not world.unpublished()


async def test_tasks_whose_agent_is_away_are_the_last_resort(world):
    world.run("a", 1)
    world.run("b", 2)
    world.put(keys.alive(C, "i1"), None)
    assert await world.ask() == ["10.0.0.2"]
    world.put(keys.alive(C, "i2"), None)
    assert await world.ask() == ["10.0.0.1", "10.0.0.2"]


def test_a_scheduler_that_lags_cannot_publish_a_task_that_drains(world):
    world.publishes = False
    world.run("a")
    [late] = world.unpublished()
    world.stop("a")
    with pytest.raises(Refused):
        world.offer(late)


async def test_containers_reach_a_cluster_on_loopback_by_their_gateway(world):
    world.machine(1, logs="127.0.0.1:9")
    world.run("a")
    assert (await world.ask(), await world.ask(client=CONTAINER)) == (["127.0.0.1"], ["172.17.0.1"])


async def test_an_answer_is_a_sample_that_fits(world):
    for number in range(20):
        world.run(f"{number:032}", port=32_000 + number)
    plain = await world.raw(dns.message.make_query(NAME, "SRV").to_wire())
    assert len(plain) <= 512 and len(dns.message.from_wire(plain).answer[0]) == 7
    assert dns.message.from_wire(plain).flags & dns.flags.TC, "the eighth is to be had by TCP"
    assert not (await world.reply(NAME, "SRV", 0)).flags & dns.flags.TC
    assert len(await world.ask(NAME, "SRV", 0)) == len(await world.ask(NAME, "SRV", by_tcp=True)) == 8
    assert len({each for _ in range(60) for each in await world.ask(NAME, "SRV")}) == 20
    world.put(keys.registry(WEB.id), replace(WEB, routing_policy="WEIGHTED"))
    assert len(await world.ask(NAME, "SRV")) == 1


async def test_the_longest_names_fit(world):
    space, label = Namespace(name=f"{'a' * 63}.{'b' * 63}"), "d" * 63
    registry = Registry(name="c" * 61, namespace=space.id, ttls={"A": 1})
    world.put(keys.namespace(space.id), space)
    world.put(keys.registry(registry.id), registry)
    world.put(keys.endpoints_of(registry.id) + label.encode(), Endpoint(id=label, address="10.1.1.1", port=1))
    [found] = await world.ask(f"{registry.name}.{space.name}", "SRV")
    assert await world.ask(found.split()[3]) == ["10.1.1.1"]


async def test_aliases_are_seen_in_the_clusters_of_their_namespace(world):
    world.connect("a", "prod", "db", "")
    world.connect("b", "test", "db", cluster="staging")
    world.connect("client", "prod", cluster="other")
    [own], [inside] = await world.ask("db"), await world.ask("db", client=CONTAINER)
    assert own.startswith("127.") and inside == "240" + own[3:]
    assert await world.ask("db", cluster="other") == [own] != await world.ask("db", cluster="staging")
    assert len(await world.ask("http.prod")) == 1 and await world.ask("db", "AAAA") == []
    assert await world.ask("http.prod", cluster="staging") == "SERVFAIL"
    assert await world.ask("db", client=STRANGER) == "REFUSED"
    world.service("a")
    assert await world.ask("db") == await world.ask("db", cluster="other") == "SERVFAIL"


def test_no_two_aliases_get_one_address(world, monkeypatch):
    monkeypatch.setattr(aliases, "ALIAS_NUMBERS", 8)
    world.connect("a", "prod", *"uvwxyz")
    assert sorted(each.number for each in aliases.aliases_of(world.state)) == [1, 2, 3, 4, 5, 6]


@pytest.mark.slow
@pytest.mark.parametrize("count", [1_500, long(4_000)])
async def test_any_bytes_get_a_proper_reply_or_none(count, world):
    world.run("a")
    rng, codes = random.Random(1), set()
    whole = dns.message.make_query(NAME, "SRV", use_edns=0, id=1).to_wire()
    for _ in range(count):
        data = bytearray(
            whole[: rng.choice((99, 99, rng.randrange(1, 45)))] + rng.randbytes(rng.choice((0, 300)))
        )
        for _ in range(rng.randrange(3)):
            data[rng.randrange(min(len(data), len(whole)))] = rng.choice((0, 63, 0xC0, rng.randrange(256)))
        if reply := await world.raw(bytes(data)):
            codes.add(dns.rcode.to_text(dns.message.from_wire(reply).rcode()))
            assert reply[:2] == data[:2] and await world.raw(reply) is None
    assert codes == {"NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "BADVERS"}
