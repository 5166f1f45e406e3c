"""Who counts as a member of a security group, and for how long. ``enclosed/groups.py`` has the packets."""

from dataclasses import replace
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from agent.control.groups import QUARANTINE_S, Groups
from agent.decide.groups import Compiler, Site
from balancer.clients import client_files
from balancer.groups import Machine, with_groups
from balancer.wanted import AliasPort, Wanted
from cluster import keys
from cluster.controller import Context
from cluster.fit.demands import escape_by_engine
from cluster.kinds import Kind
from cluster.network.group_rules import Members
from cluster.network.memberships import balancer_member, task_member
from cluster.network.targets import Target
from cluster.records import (
    Action,
    Balancer,
    BalancerProcess,
    ContainerInstance,
    ContainerStatus,
    InstanceStatus,
    LastStatus,
    Listener,
    NetworkInterface,
    SeenTarget,
    SeenTargets,
    TargetGroup,
    TargetState,
    Task,
    TaskStatus,
    resources,
)
from cluster.records.balancing import ForwardTo
from cluster.records.memberships import BalancerUser, Member, MemberAlias, Membership
from cluster.records.vpcs import DEFAULT_GROUP, DEFAULT_VPC, SecurityGroup, SecurityGroupRule, Subnet
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put
from journal.program.logs import get_logger
from schedulers.members import MemberController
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
    return MEMBER.address in Compiler(state, Members(state), SITE).table("own", (group,)).script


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


def groups_of(**groups):
    return {
        Kind.SECURITY_GROUP.key(name): SecurityGroup(
            id=name, name=name, rules=tuple(SecurityGroupRule(id="r", **it) for it in rules)
        )
        for name, rules in groups.items()
    }


def tasks_in(*groups):
    return {keys.task("c", "i", it): replace(TASK, membership=Membership(groups=(it,))) for it in groups}


def test_a_members_change_recompiles_only_the_tables_that_have_it():
    state = state_of(groups_of(a=[{"group_id": DEFAULT_GROUP.id}], b=[{"group_id": "a"}]))
    compiler = Compiler(state, members := Members(state), SITE)
    _, unrelated = (compiler.table("own", (it,)) for it in "ab")
    assert not compiler.forget({"b"})
    assert compiler.forget(members.update(state_of({KEY: MEMBER}), ("c", "t")))
    assert MEMBER.address in compiler.table("own", ("a",)).script
    assert compiler.table("own", ("b",)) is unrelated


@pytest.mark.parametrize(
    ("cidr", "balancer", "expected"),
    [
        ("10.5.2.0/24", "10.0.0.1", True),
        ("10.5.3.0/24", "10.0.0.1", False),
        ("10.5.2.0/24", "10.0.0.2", False),
    ],
)
def test_an_outbound_range_opens_its_tasks_aliases_if_a_balancer_is_here(cidr, balancer, expected):
    members = {
        KEY: replace(MEMBER, aliases=(MemberAlias(number=7, port=80, container_port=8080),)),
        Kind.BALANCER_MEMBER.key("p"): Member(membership=Membership(), machine=balancer, is_proxy=True),
    }
    state = state_of(members | groups_of(g=[{"egress": True, "cidr_ipv4": cidr}]))
    assert (
        "240.192.0.7 . 80" in Compiler(state, Members(state), SITE).table("own", ("g",)).script
    ) is expected


def test_only_a_balancer_that_enforces_rules_is_a_proxy_and_only_once_there_are_members():
    old, new = ({keys.balancer_process("p"): BalancerProcess(enforces_groups=it)} for it in (False, True))
    assert balancer_member(state_of(new), "p", None) is None
    assert balancer_member(state_of(old | {KEY: MEMBER}), "p", None) is None
    assert balancer_member(state_of(new | {KEY: MEMBER}), "p", None).is_proxy


def test_an_alias_admits_only_whom_every_deployment_admits():
    old = [{"cidr_ipv4": "10.0.0.0/8"}, {"group_id": DEFAULT_GROUP.id}]
    new = [{"cidr_ipv4": "10.1.0.0/16"}, {"cidr_ipv4": "192.0.2.0/24"}, {"group_id": DEFAULT_GROUP.id}]
    state = state_of(groups_of(old=old, new=new) | tasks_in("old", "new") | {KEY: MEMBER})
    targets = [Target("g", "", "10.5.1.2", 80, "c", "i", it) for it in ("old", "new")]
    wanted = Wanted((), {}, {"g": targets}, (), aliases=(AliasPort("a", (), 80, "g"),))
    assert with_groups(state, wanted, Machine("h", set, str)).aliases[0].clients == {"10.1.0.0/16"}


@pytest.mark.parametrize(("checked", "is_refused"), [("traffic-port", False), ("81", True)])
def test_a_task_must_admit_its_load_balancer_to_the_health_check_port_too(checked, is_refused):
    rule = {"group_id": DEFAULT_GROUP.id, "protocol": "tcp", "from_port": 80, "to_port": 80}
    wanted = Wanted(
        (Listener(id="l", balancer="b", default_actions=(Action(forward=(ForwardTo(group="g"),)),)),),
        {"g": TargetGroup(name="g", id="0", health_check_port=checked)},
        {"g": [Target("g", "", "10.5.1.2", 80, "c", "i", "t")]},
        (),
        {"b": Balancer(name="b", id="0", security_groups=(DEFAULT_GROUP.id,))},
    )
    state = state_of(groups_of(t=[rule]) | tasks_in("t"))
    assert bool(with_groups(state, wanted, Machine("h", set, str)).refused) is is_refused


@pytest.mark.parametrize(
    ("rule", "is_open"),
    [({}, True), ({"egress": True}, False), ({"protocol": "udp"}, False), ({"to_port": 8079}, False)],
)
def test_an_aliased_port_is_open_to_balancers_only_if_an_inbound_rule_has_it(rule, is_open):
    members = {
        KEY: replace(MEMBER, aliases=(MemberAlias(number=7, port=80, container_port=8080),)),
        Kind.BALANCER_MEMBER.key("p"): Member(membership=Membership(), machine="10.0.0.9", is_proxy=True),
    }
    usual = {"group_id": "g", "protocol": "tcp", "from_port": 80, "to_port": 8080}
    state = state_of(members | groups_of(g=[usual | rule]))
    assert ("10.0.0.9" in Compiler(state, Members(state), SITE).table("t", ("g",)).script) is is_open


def test_a_task_restricts_its_alias_exactly_while_its_slot_may_be_open():
    def clients(records, *targets):
        state = state_of(groups_of(old=[{"cidr_ipv4": "10.1.0.0/16"}]) | tasks_in("old") | records)
        wanted = Wanted((), {}, {"g": targets}, (), aliases=(AliasPort("a", (), 80, "g"),))
        return with_groups(state, wanted, Machine("h", set, str, "p")).aliases[0].clients

    free = Target("g", "", "10.5.1.3", 80, "c", "i", "free")
    hold = SeenTargets(
        targets=(SeenTarget(group="g", state=TargetState.HEALTHY, address="10.5.1.2", port=80),)
    )
    assert clients({keys.seen_targets("c", "i", "old", "p"): hold}, free) == {"10.1.0.0/16"}
    drained = Target("g", "", "10.5.1.2", 80, "c", "i", "old", leaving_since=1.0)
    assert clients({}, free, drained) == clients({}) == {"0.0.0.0/0"}


def test_a_ports_next_load_balancer_does_not_change_the_clients_of_the_last():
    old, new = (
        client_files(Wanted((Listener(id="l", balancer=it, port=80),), {}, {}, (), clients={80: frozenset()}))
        for it in "ab"
    )
    assert old.keys().isdisjoint(new)


@pytest.mark.parametrize(("near", "far"), ["cd", "dc"])
def test_a_registered_target_is_not_mistaken_for_another_clusters_task(near, far):
    instance = ContainerInstance(
        address="10.0.0.1", task_subnet="10.5.1.0/24", registered_resources=resources(1, 1)
    )
    records = {
        keys.instance(near, "i"): instance,
        Kind.TASK_MEMBER.key(near, "t"): MEMBER,
        keys.instance(far, "i"): replace(instance, address="10.0.0.3"),
        Kind.TASK_MEMBER.key(far, "t"): replace(MEMBER, membership=Membership(groups=("closed",))),
    }
    wanted = Wanted(
        (Listener(id="l", balancer="b", default_actions=(Action(forward=(ForwardTo(group="g"),)),)),),
        {"g": TargetGroup(name="g", id="0")},
        {"g": [Target("g", "", MEMBER.address, 80)]},
        (),
        {"b": Balancer(name="b", id="0", security_groups=(DEFAULT_GROUP.id,))},
    )
    assert not with_groups(state_of(records), wanted, Machine("h", lambda: SITE.addresses, str)).refused


@pytest.mark.parametrize(
    ("cluster", "address", "is_refused"),
    [
        ("far", "10.5.1.2", True),
        ("far", "10.6.15.2", True),
        ("far", "10.6.16.2", False),
        ("far", "10.7.0.2", False),
        ("far", "fd00::1", False),
        ("near", "10.6.15.2", False),
    ],
)
def test_a_task_gets_no_requests_while_its_address_leads_to_another_cluster(cluster, address, is_refused):
    instance = ContainerInstance(address="10.0.0.3", registered_resources=resources(1, 1))
    records = {
        keys.instance("near", "own"): replace(instance, address="10.0.0.1", task_subnet="10.5.1.0/24"),
        keys.instance("near", "i"): replace(instance, task_subnet="10.6.0.0/20"),
        keys.instance("near", "bare"): instance,
        keys.instance("near", "gone"): replace(
            instance, task_subnet="10.7.0.0/20", status=InstanceStatus.INACTIVE
        ),
        keys.instance("far", "i"): replace(instance, task_subnet="10.6.0.0/16"),
    }
    wanted = Wanted((), {}, {"g": [Target("g", "", address, 80, cluster, "i", "t")]}, ())
    judged = with_groups(state_of(records), wanted, Machine("h", lambda: {"10.0.0.1"}, str))
    assert list(judged.refused) == [("g", (address, 80))] * is_refused
    assert ("give instance i of cluster far" in str(judged.troubles)) is is_refused
    in_both = with_groups(state_of(records), wanted, Machine("h", lambda: {"10.0.0.3"}, str))
    assert bool(in_both.refused) is (is_refused or cluster == "near")


def test_tasks_go_on_admitting_a_load_balancer_whose_record_is_invalid():
    before = Member(membership=Membership(groups=(DEFAULT_GROUP.id,)), listeners=(80,))
    process = {keys.balancer_process("p"): BalancerProcess()}
    assert balancer_member(state_of(process | {keys.balancer("b"): b"?"}), "p", before) == before
    assert balancer_member(state_of(process), "p", before) is None


def test_an_agent_tells_its_nat_table_of_members_even_without_listeners():
    state = state_of({KEY: MEMBER})
    assert Compiler(state, Members(state), SITE).untranslated(["t"]).members == {MEMBER.address}


@pytest.mark.parametrize(("uids", "spared"), [((0, 998), {0, 998}), ((998, None), set()), ((), set())])
def test_only_the_users_of_the_machines_own_balancers_keep_their_ttl(uids, spared):
    records = {}
    for name, (machine, uid) in enumerate([("10.0.0.2", 7), *(("10.0.0.1", uid) for uid in uids)]):
        records[Kind.BALANCER_MEMBER.key(str(name))] = Member(membership=OF_DEFAULT, machine=machine)
        if uid is not None:
            records[Kind.BALANCER_USER.key(str(name))] = BalancerUser(uid=uid)
    state = state_of(records)
    assert Compiler(state, Members(state), SITE).untranslated([]).balancer_uids == spared


def test_a_balancers_user_is_published_for_as_long_as_it_is_a_member():
    def changes(records):
        context = Context(state_of(records), now=0, rng=Random(0))
        return [offer.mutations[0] for offer in MemberController().reconcile(context, ("p",)).offers]

    records = {keys.balancer("b"): Balancer(name="b", id="0", security_groups=(DEFAULT_GROUP.id,))}
    user, member = changes(records | {keys.balancer_process("p"): BalancerProcess(uid=998)})
    assert user == Put(Kind.BALANCER_USER.key("p"), BalancerUser(uid=998).pack())
    records |= {user.key: user.value, member.key: member.value}
    assert not changes(records | {Kind.SEEN_TARGETS.key("c", "i", "t", "p"): SeenTargets()})
    assert changes(records) == [Delete(user.key), Delete(member.key)]


async def test_an_agent_without_members_guards_the_balancer_beside_it(tmp_path, autojump_clock):
    network = SimpleNamespace(keep_sources=AsyncMock())
    groups = Groups(SITE, tmp_path, dict, bool, None, get_logger(), network)
    groups._locate = AsyncMock()
    async with world(tmp_path) as here:
        here.nursery.start_soon(groups.run, here.journal)
        for kind, record, spared in (
            (Kind.BALANCER_MEMBER, Member(membership=OF_DEFAULT, machine="10.0.0.2"), []),
            (Kind.BALANCER_MEMBER, Member(membership=OF_DEFAULT, machine="10.0.0.1"), [set()]),
            (Kind.BALANCER_USER, BalancerUser(uid=998), [set(), {998}]),
        ):
            await here.journal.put(kind.key("b"), record.pack())
            await trio.sleep(10)
            assert [call.args[0].balancer_uids for call in network.keep_sources.await_args_list] == spared


def test_an_engine_whose_default_runtime_has_its_own_network_stack_cannot_enforce():
    assert not escape_by_engine("runc")
    assert "default runtime" in escape_by_engine("runsc")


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
