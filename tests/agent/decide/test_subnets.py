"""Which addresses, links, rules and routes there should be, on machines that are only described."""

from collections.abc import Callable
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from agent.control.loop import Agent
from agent.decide.network import (
    Found,
    Link,
    Network,
    clearing,
    joining,
    link_of,
    mending,
    name_of,
    number_of,
    pick,
    routing,
)
from agent.decide.subnets import overlap, parse_subnet, untold_subnet, ways
from agent.process.names import resolver
from cluster.records import ContainerDefinition, ContainerInstance, InstanceStatus, resources
from tests.agent.world import CLUSTER, memory_runtime, world

NAME = name_of("i-1")
SUBNET = IPv4Network("10.5.1.0/24")
OTHER, MACHINE = IPv4Network("10.5.2.0/24"), IPv4Address("192.0.2.2")
NETWORK = Network(name=NAME, subnet=SUBNET, is_open=True, others={OTHER: MACHINE})
BRIDGE = Link(is_up=True, addresses=frozenset({IPv4Interface("10.5.1.1/24")}))


def instance(subnet: str, address: str = "", **fields: Any) -> ContainerInstance:
    return ContainerInstance(
        registered_resources=resources(1, 1), task_subnet=subnet, address=address, host="there", **fields
    )


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("10.5.1.7/24", "has host bits set; example: 10.5.1.0/24"),
        ("10.5.1.0", "is not between /16 and /29"),
        ("0.0.0.0/0", "is not between /16 and /29"),
        ("127.0.0.0/24", "a reserved address range"),
        ("fd00::/64", "example: 10.5.1.0/24"),
        ("web", "example: 10.5.1.0/24"),
    ],
)
def test_what_is_no_subnet_for_tasks_is_refused(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        parse_subnet(text)


def test_a_subnet_belongs_to_one_machine_until_that_is_deregistered() -> None:
    there = {"i-1": instance("10.5.1.0/24"), "i-2": instance("10.5.2.0/24", "192.0.2.2"), "i-3": instance("")}
    assert overlap("10.5.0.0/16", there, "i-2") == (
        "task subnet 10.5.0.0/16 overlaps 10.5.1.0/24 of container instance i-1 (there)"
    )
    assert overlap("10.5.1.0/24", there, "i-1") is None
    assert ways(there, "i-1") == {OTHER: MACHINE}
    gone = {**there, "i-2": instance("10.5.2.0/24", "192.0.2.2", status=InstanceStatus.INACTIVE)}
    assert ways(gone, "i-1") == {} and overlap("10.5.2.0/24", gone, "i-1") is None
    assert ways({"i-4": instance("0.0.0.0/0", "192.0.2.2")}, "i-1") == {}, "anybody may write to the journal"


async def test_of_two_agents_that_want_the_same_addresses_at_once_one_gets_them(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    def telling(subnet: str) -> Callable[..., Agent]:
        def make(journal: Any, folder: Any, runtime: Any, told: ContainerInstance, **options: Any) -> Agent:
            return Agent(journal, folder, runtime, replace(told, task_subnet=subnet), **options)

        return make

    async with world(tmp_path) as here:
        subnets = {"a": "10.5.1.0/24", "b": "10.5.0.0/16", "c": "10.6.0.0/16"}
        agents = {
            name: await here.start_agent(memory_runtime(), name, make=telling(subnet))
            for name, subnet in subnets.items()
        }
        await here.until(lambda state: len(list(state.instances(CLUSTER))) == 2)
        ended: list[str] = []
        with trio.fail_after(60):
            while not ended:
                await trio.sleep(0.1)
                ended = [name for name, agent in agents.items() if agent.ended.is_set()]
        [loser] = ended
        assert loser in ("a", "b")
        assert "SubnetTaken: task subnet 10.5." in await agents[loser].failure()
        assert {view.id for view in here.feed.state.instances(CLUSTER)} == {
            f"i-{name}" for name in subnets if name != loser
        }


def test_an_agent_that_was_told_none_finds_a_subnet_that_is_free() -> None:
    first = untold_subnet("i-1", [])
    assert first is not None and untold_subnet("i-1", []) == first
    second = untold_subnet("i-1", [first])
    assert second is not None and not second.overlaps(first)
    assert untold_subnet("i-1", [IPv4Network("10.0.0.0/8")]) is None


def test_what_is_as_it_should_be_is_left_alone() -> None:
    """And what others have is never named in a command."""
    others = {
        "nat": ["-N foreign", "-A POSTROUTING -j foreign", f"-A foreign -i {NAME} -j DROP"],
        "filter": [f"-A FORWARD -o {NAME} -j DROP"],
    }
    rules = {table: [*lines] for table, lines in others.items()}
    for command in mending(NETWORK, Found(rules=others)):
        if command[0] == "iptables":
            _, _, _, table, change, chain, *words = command
            if change == "-N":
                rules[table].append(f"-N {chain}")
            else:  # inserted: at a number, or first
                words = words[1:] if words[0].isdecimal() else words
                rules[table].append(f"-A {chain} {' '.join(words)}")
    found = Found(links={NAME: BRIDGE}, rules=rules, routes={OTHER: MACHINE})
    assert [*mending(NETWORK, found)] == [] and [*routing(NETWORK, found)] == []
    for command in clearing(NAME, found):
        assert "foreign" not in command and "DROP" not in command, command
    tasks = Found(links={NAME: BRIDGE, link_of(NAME, 7): Link()}, rules=rules)
    assert [*clearing(NAME, tasks)] == [], "a task is left"


def test_routes_follow_the_machines_and_spare_this_one() -> None:
    gone = IPv4Network("10.5.3.0/24")
    lan = Link(is_up=True, addresses=frozenset({IPv4Interface("192.0.2.1/24")}))
    found = Found(links={"eth0": lan}, routes={gone: MACHINE, OTHER: IPv4Address("192.0.2.9")})
    done = [command[2:6] for command in routing(NETWORK, found)]
    assert done == [("del", "10.5.3.0/24", "proto", "83"), ("replace", "10.5.2.0/24", "via", "192.0.2.2")]
    for subnet, machine in (
        ("192.0.2.0/24", "192.0.2.2"),
        ("10.5.2.0/24", "192.0.2.1"),
        ("10.5.2.0/24", "10.5.2.1"),
    ):
        others = {IPv4Network(subnet): IPv4Address(machine)}
        network = Network(name=NAME, subnet=SUBNET, others=others)
        assert [*routing(network, Found(links={"eth0": lan}))] == [], (subnet, machine)


def test_a_task_keeps_its_address_and_others_get_the_next() -> None:
    network = Network(name=NAME, subnet=IPv4Network("10.5.1.0/29"))  # 2 to 6
    links = {link_of(NAME, 3): Link(owner="t1", master=NAME), link_of(NAME, 4): Link(owner="t2")}
    found = Found(links=links)
    assert pick(network, found, "t1", 3, 6) == 3, "its own"
    assert pick(network, found, "t3", 3, 6) == 2, "that is another's by now"
    assert pick(network, found, "t3", 0, 2) == 5, "the next after the last one"
    assert [number_of(network, each) for each in ("10.5.1.3", "10.5.2.3", "")] == [3, 0, 0]
    full = Found(links={link_of(NAME, number): Link(owner="t") for number in range(2, 7)})
    assert pick(network, full, "t3", 0, 2) is None
    assert [*joining(network, found, "t1", 3, "n", is_new=False)] == []
    first, *_ = joining(network, found, "t1", 3, "n", is_new=True)
    assert first == ("ip", "link", "del", link_of(NAME, 3))


def test_whom_a_task_asks_for_names() -> None:
    main = ContainerDefinition(name="main")
    stub, beyond = "nameserver 127.0.0.53\noptions edns0\nsearch lan\n", "nameserver 192.0.2.53\n"
    assert resolver(main, stub, beyond) == "nameserver 192.0.2.53\nsearch lan\noptions edns0\n"
    assert resolver(main, beyond, "") == beyond and resolver(main, stub, "") == stub
    own = ContainerDefinition(name="main", dns_servers=("192.0.2.7",), dns_search_domains=("a", "b"))
    assert resolver(own, beyond, "") == "nameserver 192.0.2.7\nsearch a b\n"


def test_no_subnet_takes_a_machines_address_and_a_bad_address_gets_no_route() -> None:
    instances = {
        "a": ContainerInstance(registered_resources=(), address="10.0.0.200"),
        "b": ContainerInstance(registered_resources=(), address="nonsense", task_subnet="10.5.2.0/24"),
    }
    assert "holds 10.0.0.200" in str(overlap("10.0.0.128/25", instances, "own"))
    assert overlap("10.5.1.0/24", instances, "own") is None and ways(instances, "own") == {}
