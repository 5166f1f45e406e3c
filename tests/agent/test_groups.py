"""Who counts as a member of a security group, and for how long. ``enclosed/groups.py`` has the packets."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from agent.control.groups import QUARANTINE_S, Groups
from agent.decide.groups import Members, Site, compile_groups
from cluster import keys
from cluster.kinds import Kind
from cluster.memberships import balancer_member, task_member
from cluster.records import (
    Balancer,
    ContainerInstance,
    ContainerStatus,
    InstanceStatus,
    LastStatus,
    NetworkInterface,
    SeenTargets,
    Task,
    TaskStatus,
    resources,
)
from cluster.records.memberships import Member, Membership
from cluster.records.vpcs import DEFAULT_GROUP, DEFAULT_VPC, SecurityGroup, SecurityGroupRule, Subnet
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put
from journal.program.logs import get_logger
from tests.agent.world import world

SITE = Site(cluster="c", host="h", addresses=frozenset({"10.0.0.1"}), is_routed=True)
OF_DEFAULT = Membership(groups=(DEFAULT_GROUP.id,), subnets=("s",))
MEMBER = Member(membership=OF_DEFAULT, address="10.5.2.7", is_routed=True, machine="10.0.0.2")
KEY = Kind.TASK_MEMBER.key("c", "t")
TASK = Task(task_definition="f:1", cpu=1, memory=1, membership=OF_DEFAULT)


def state_of(records):
    state = ClusterState()
    state.load([(key, it if isinstance(it, bytes) else it.pack(), 1) for key, it in records.items()], 1)
    return state


def admits(records, group=DEFAULT_GROUP.id):
    state = state_of(records)
    return MEMBER.address in compile_groups(state, Members(state), SITE, [group]).script


def test_an_address_counts_only_where_it_is_that_members():
    assert admits({KEY: MEMBER})
    assert not admits({Kind.TASK_MEMBER.key("another", "t"): MEMBER})
    assert not admits({KEY: replace(MEMBER, is_routed=False, host="h")})
    assert admits({KEY: replace(MEMBER, is_routed=False, machine="10.0.0.1")})
    assert admits({KEY: replace(MEMBER, is_routed=False, machine="", host="h")})


def test_invalid_records_admit_nobody():
    assert not admits({KEY: MEMBER, Kind.SECURITY_GROUP.key(DEFAULT_GROUP.id): b"?"})
    assert not admits({KEY: replace(MEMBER, address=MEMBER.address + "/0")})


@pytest.mark.parametrize(
    ("cidr", "vpc", "expected"),
    [("10.9.0.0/16", DEFAULT_VPC, True), ("10.9.1.0/25", DEFAULT_VPC, False), ("10.9.0.0/16", "v", False)],
)
def test_a_range_stands_for_the_subnets_of_its_vpc_that_it_covers(cidr, vpc, expected):
    group = SecurityGroup(id="g", name="g", rules=(SecurityGroupRule(id="r", cidr_ipv4=cidr),))
    subnet = Subnet(id="s", vpc_id=vpc, zone="a", cidr_block="10.9.1.0/24")
    records = {KEY: MEMBER, Kind.SECURITY_GROUP.key("g"): group, Kind.SUBNET.key("s"): subnet}
    assert admits(records, "g") is expected


def test_a_task_is_a_member_while_the_address_is_its_own():
    def member(status=LastStatus.PENDING, instance=None):
        interface = NetworkInterface(private_ipv4_address=MEMBER.address)
        main = ContainerStatus(name="main", last_status=status, network_interfaces=(interface,))
        machine = ContainerInstance(
            registered_resources=resources(1, 1), address="10.0.0.2", task_subnet="10.5.2.0/24"
        )
        records = {
            keys.instance("c", "i"): replace(machine, **(instance or {})),
            keys.task("c", "i", "t"): TASK,
            keys.status("c", "i", "t"): TaskStatus(last_status=status, containers=(main,)),
        }
        return task_member(state_of(records), "c", "t", None)

    assert member() == MEMBER
    assert member(LastStatus.STOPPED) is member(instance={"status": InstanceStatus.INACTIVE}) is None
    assert not member(instance={"task_subnet": "10.5.3.0/24"}).is_routed


def test_a_dead_balancer_is_a_member_while_its_haproxy_may_send():
    before = Member(membership=Membership(groups=OF_DEFAULT.groups), machine="10.0.0.2")
    records = {Kind.BALANCER.key("b"): Balancer(name="b", id="0", security_groups=(DEFAULT_GROUP.id, "sg-1"))}
    assert balancer_member(state_of(records), "p", before) is None
    records[Kind.SEEN_TARGETS.key("c", "i", "t", "p")] = SeenTargets()
    assert balancer_member(state_of(records), "p", before) == before


async def test_an_address_is_not_reused_until_its_member_has_long_been_withdrawn(tmp_path, autojump_clock):
    tasks = {"t": SimpleNamespace(id="t", task=TASK)}
    groups = Groups(SITE, tmp_path, lambda: tasks, lambda _: True, None, get_logger())
    async with world(tmp_path) as here, trio.open_nursery() as nursery:
        nursery.start_soon(groups.run, here.journal)
        for change, seconds in ((Put(KEY, MEMBER.pack()), QUARANTINE_S + 5), (Delete(KEY), QUARANTINE_S - 1)):
            await here.journal.offer(Offer((change,)))
            await trio.sleep(seconds)
            tasks.clear()
            assert groups.reserved() == {MEMBER.address}
        await trio.sleep(10)
        assert not groups.reserved()
        nursery.cancel_scope.cancel()
