"""Networks across machines, from a task's records to a query's answer and the firewall's rules."""

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import dns.message
import dns.rcode
import trio
import trio.testing

from agent.decide.blocks import Block, admitted, free_blocks
from agent.decide.network import Found, Link, Network, admitted_in, bridge_of, mending, pick, used_addresses
from agent.decide.subnets import OF_AUTO, auto_subnet
from agent.dns.server import STARTING_S_MAX, DnsServer
from agent.dns.upstream import Upstream
from cluster import keys, offers
from cluster.records import (
    ContainerInstance,
    ContainerStatus,
    DesiredStatus,
    LastStatus,
    TaskStatus,
    attributes,
    resources,
    task_of,
)
from cluster.syntax.networks import REACH, ROUTED
from tests.names.test_networks import member
from tests.names.world import C, World

FRONT = Block(IPv4Network("10.5.1.64/26"), frozenset({"front"}))
OTHER = Block(IPv4Network("10.5.1.128/26"), frozenset({"other"}), has_resolvers=True)
NOBODY = Upstream([("127.0.0.1", 1)], own=[("127.0.0.1", 1)])
APP = member("front=App;back=api", "app")
TASK = task_of(APP, created_at=0.0)


class Routed(World):
    """Machine 2 routes, and machine 1 does not."""

    def __init__(self) -> None:
        super().__init__()
        self.put(keys.registry(next(iter(self.state.names.registries))), None)
        self.offer(offers.register_task_definition(APP))
        self.machine(2, attributes=attributes({REACH: ROUTED}))
        own = [IPv4Interface("10.5.1.1/24")]
        self.server = DnsServer(lambda: self.state.names, C, NOBODY, own, blocks=lambda: (FRONT, OTHER))

    def member(self, task: str, address: str = "", on: str = "i2", last: str = "RUNNING") -> None:
        self.put(keys.task(C, on, task), TASK)
        if address:
            main = ContainerStatus(name="main", last_status=LastStatus(last), address=address)
            self.put(keys.status(C, on, task), TaskStatus(last_status=LastStatus(last), containers=(main,)))

    async def ask(self, name: str, block: Block = FRONT, kind: str = "A") -> list[str] | str:
        query = dns.message.make_query(name, kind).to_wire()
        reply = dns.message.from_wire(
            await self.server.reply(query, str(block.subnet[2]), by_tcp=False) or b""
        )
        if reply.rcode():
            return dns.rcode.to_text(reply.rcode())
        return sorted(str(record) for records in reply.answer for record in records)


async def test_a_name_follows_the_members_of_the_askers_networks() -> None:
    world = Routed()
    world.member("a", "10.5.2.66")
    world.member("b", "10.5.2.67")
    world.member("local", "172.18.0.2", on="i1")
    assert await world.ask("aPP") == ["10.5.2.66", "10.5.2.67"]
    assert await world.ask("app", kind="AAAA") == []
    assert await world.ask("api") == "SERVFAIL"  # it was passed on, to nobody
    assert await world.ask("app", OTHER) == "REFUSED"
    assert admitted((FRONT, OTHER), world.state.names, C) == {
        (IPv4Network("10.5.2.64/26"), FRONT.subnet),
        (FRONT.subnet, FRONT.subnet),
        (OTHER.subnet, OTHER.subnet),
    }
    assert not world.state.names.members("another-cluster", "front")

    world.put(keys.task(C, "i2", "a"), replace(TASK, desired_status=DesiredStatus.STOPPED))
    assert await world.ask("app") == ["10.5.2.67"]
    world.member("b", "10.5.2.67", last="STOPPED")
    assert await world.ask("app") == ["10.5.2.66"]  # the last one, until it has stopped
    world.put(keys.alive(C, "i2"), None)
    assert await world.ask("app") == "SERVFAIL"


async def test_a_query_waits_a_moment_for_a_member_that_is_starting(autojump_clock) -> None:
    world = Routed()
    world.member("a")
    assert await world.ask("app") == "SERVFAIL"
    assert trio.current_time() == STARTING_S_MAX

    async def runs() -> None:
        await trio.sleep(STARTING_S_MAX / 2)
        world.member("a", "10.5.2.66")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(runs)
        assert await world.ask("app") == ["10.5.2.66"]


async def test_no_query_of_an_internal_network_is_passed_on() -> None:
    world, own = Routed(), [IPv4Interface("10.5.1.1/24")]
    blocks = (replace(FRONT, is_cut_off=True),)
    world.server = DnsServer(lambda: world.state.names, C, NOBODY, own, blocks=lambda: blocks)
    assert await world.ask("www.example") == "REFUSED"


async def test_a_container_in_a_network_of_the_engine_is_no_stranger() -> None:
    world, gateways = Routed(), list[IPv4Interface]()
    world.server = DnsServer(lambda: world.state.names, C, NOBODY, [], lambda: gateways)
    assert await world.ask("www.example") == "REFUSED"
    gateways.append(IPv4Interface("10.5.1.65/26"))
    assert await world.ask("www.example") == "SERVFAIL"


def test_a_scheduler_that_starts_publishes_what_it_missed() -> None:
    world = Routed()
    world.publishes = False
    world.member("a", "10.5.2.66")
    assert len(world.unpublished()) == 1


def test_blocks_and_tasks_of_the_bridge_never_share_an_address() -> None:
    network = Network(name="sytn0", subnet=IPv4Network("10.5.1.0/24"))
    bridge = Link(addresses=frozenset({IPv4Interface("10.5.1.65/26")}))
    found = Found(links={bridge_of("sytn0", FRONT.subnet): bridge, "sytn0-200": Link()})
    assert free_blocks(network.subnet, used_addresses(network, found)) == [OTHER.subnet]
    assert not free_blocks(network.subnet, [*used_addresses(network, found), IPv4Address("10.5.1.130")])
    assert pick(network, found, "task", 0, last=63) == 128


def test_tasks_of_the_bridge_begin_a_block_only_when_the_others_are_full() -> None:
    network, links = Network(name="sytn0", subnet=IPv4Network("10.5.1.0/24"), admitted=frozenset()), {}
    for count in range(1, 64):
        links[f"sytn0-{pick(network, Found(links=links), 'task', 0, last=37 * count % 253)}"] = Link()
        free = free_blocks(network.subnet, used_addresses(network, Found(links=links)))
        assert (len(links), len(free)) == (count, 3 if count <= 62 else 2)


def test_no_rule_is_about_a_link_that_others_may_have_named() -> None:
    network = Network(name="sytn0", subnet=IPv4Network("10.5.1.0/24"), admitted=frozenset())
    patterns = {word for command in mending(network, Found()) for word in command if word.endswith("+")}
    assert patterns and all("sytn" in each for each in patterns)  # br-sy+ would match br-system


def test_an_agent_reads_back_whom_an_earlier_one_admitted() -> None:
    pairs = frozenset({(OTHER.subnet, FRONT.subnet)})
    network = Network(name="sytn0", subnet=IPv4Network("10.5.1.0/24"), admitted=pairs)
    inserts = (it for it in mending(network, Found()) if it[3:6] == ("mangle", "-I", "sytn0-net"))
    rules = [" ".join(("-A", it[5], *it[7:])) for it in inserts]
    assert admitted_in("sytn0", Found(rules={"mangle": rules})) == pairs


def test_an_automatic_subnet_is_clear_of_subnets_machines_and_routes() -> None:
    first = auto_subnet({}, "own", [])
    assert first is not None and first.subnet_of(OF_AUTO.within)
    other = ContainerInstance(registered_resources=resources(1, 1))
    for instances, routes in (
        ({"other": replace(other, task_subnet=str(next(first.subnets())))}, []),
        ({"other": replace(other, address=str(first[9]))}, []),
        ({}, [first]),
    ):
        assert auto_subnet(instances, "own", routes) not in (None, first)
    assert auto_subnet({}, "own", [IPv4Network("10.0.0.0/8")]) is None
