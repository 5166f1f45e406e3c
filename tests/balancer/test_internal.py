"""Whom a load balancer admits: a real HAProxy, and clients at the addresses of a namespace of its own."""

import json
import os
import sys
from pathlib import Path

import pytest
import trio

from balancer.aside import with_set_aside
from balancer.clients import client_files
from balancer.config import config_of
from balancer.groups import Machine, with_groups
from balancer.haproxy import Haproxy
from balancer.slots import Slot
from balancer.wanted import Wanted, wanted_of
from cluster import keys
from cluster.kinds import Kind
from cluster.records.balancing import DENY_IPV6_ATTRIBUTE
from cluster.records.vpcs import SecurityGroup, SecurityGroupRule
from tests.agent.world import world
from tests.api.virtual import Client, api_process
from tests.balancer.world import fixed, forward
from tests.support.api.unenforced import accept

PRIVATE = [
    "127.0.0.1",
    "10.1.2.3",
    "172.31.0.1",
    "192.168.0.1",
    "169.254.7.7",
    "::1",
    "fd00::1",
    "fe80::1%lo",
]
PUBLIC_V4, PUBLIC_V6 = (
    ["192.0.2.1", "172.32.0.1", "100.64.0.1"],
    ["2001:db8::1", "2002:a00:1::1", "64:ff9b::1"],
)
INTERNAL, OPEN, NO_IPV6, TCP = 81, 82, 83, 84


async def listen(elb, port, actions, attribute="", protocol="HTTP", **params):
    (balancer,) = (await elb("CreateLoadBalancer", Name=f"b{port}", **params))["LoadBalancers"]
    arn = {"LoadBalancerArn": balancer["LoadBalancerArn"]}
    if attribute:
        await elb("ModifyLoadBalancerAttributes", **arn, Attributes=[{"Key": attribute, "Value": "true"}])
    await elb("CreateListener", **arn, Protocol=protocol, Port=port, DefaultActions=actions)


async def whom_it_serves(folder, config, *ports):
    arguments = [",".join(map(str, ports)), *PRIVATE, *PUBLIC_V4, *PUBLIC_V6]
    done = await trio.run_process(
        ["unshare", "--net", sys.executable, "-m", "tests.balancer.sources", *arguments],
        stdin=json.dumps(config).encode(),
        capture_stdout=True,
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
    )
    bodies, handed_over = json.loads(done.stdout)
    return {
        int(port): [source for source, body in of.items() if body] for port, of in bodies.items()
    }, handed_over


@pytest.mark.system
async def test_a_balancer_serves_the_ranges_that_its_groups_admit(tmp_path, autojump_clock):
    ranges = {81: {"cidr_ipv4": "10.0.0.0/8"}, 82: {"cidr_ipv4": "0.0.0.0/0"}, 83: {"cidr_ipv6": "::/0"}}
    rules = (
        SecurityGroupRule(id="r", protocol="tcp", from_port=n, to_port=n, **it) for n, it in ranges.items()
    )
    async with world(tmp_path) as here, api_process(here) as app:
        await accept(here, "unknown-security-groups")
        await here.journal.put(
            Kind.SECURITY_GROUP.key("g"), SecurityGroup(id="g", name="edge", rules=tuple(rules)).pack()
        )
        elb = Client(app, "elbv2")
        for port in (*ranges, 84):
            await listen(elb, port, fixed("served"), SecurityGroups=["g", "sg-1"])
        await listen(elb, 85, fixed("served"), SecurityGroups=["sg-1"])
        with pytest.raises(Exception, match="SecurityGroups has the name or ARN of a group"):
            await listen(elb, 86, fixed("served"), SecurityGroups=["edge"])
        await listen(elb, 86, fixed("served"), SecurityGroups=["g"])
        await here.journal.put(keys.balancer("b86"), b"invalid")
        state = await here.now()
    wanted = with_groups(state, wanted_of(state), Machine("h", set, str))
    await Haproxy(tmp_path).admit(client_files(wanted))
    served, handed_over = await whom_it_serves(tmp_path, config_of(wanted, {}, "::"), *range(81, 87))
    everybody = PRIVATE + PUBLIC_V4 + PUBLIC_V6
    assert served == {
        81: ["127.0.0.1", "10.1.2.3", "::1"],
        82: [it for it in everybody if ":" not in it or it == "::1"],
        83: [it for it in everybody if ":" in it or it == "127.0.0.1"],
        84: [],
        85: everybody,
        86: [],
    }
    assert handed_over == "served"


@pytest.mark.system
async def test_an_internal_balancer_serves_private_addresses_only(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app:
        elb = Client(app, "elbv2")
        await listen(elb, INTERNAL, fixed("served"), Scheme="internal")
        await listen(elb, NO_IPV6, fixed("served"), DENY_IPV6_ATTRIBUTE)
        await listen(elb, OPEN, fixed("served"))
        created = await elb("CreateTargetGroup", Name="g", Protocol="TCP", Port=1, HealthCheckEnabled=False)
        to_open = forward(created["TargetGroups"][0]["TargetGroupArn"])
        await listen(elb, TCP, to_open, protocol="TCP", Type="network", Scheme="internal")
        wanted = wanted_of(await here.now())
    config = config_of(wanted, {"g": [Slot("s1", ("127.0.0.1", OPEN), is_open=True)]}, "::")
    served, handed_over = await whom_it_serves(tmp_path, config, INTERNAL, OPEN, NO_IPV6, TCP)
    assert served == {
        INTERNAL: PRIVATE,
        TCP: PRIVATE,
        OPEN: PRIVATE + PUBLIC_V4 + PUBLIC_V6,
        NO_IPV6: PRIVATE + PUBLIC_V4 + ["64:ff9b::1"],
    }
    assert handed_over == "served"


async def test_an_invalid_record_never_opens_a_balancer(tmp_path, autojump_clock):
    def is_closed(wanted):
        return "connection reject" in config_of(wanted, {}, "::").text

    async with world(tmp_path) as here, api_process(here) as app:
        await listen(Client(app, "elbv2"), OPEN, fixed("served"))
        before = wanted_of(await here.now())
        await here.journal.put(keys.balancer(f"b{OPEN}"), b"hello")
        state = await here.now()
    assert not is_closed(with_set_aside(state, wanted_of(state), before, "edge"))
    assert is_closed(with_set_aside(state, wanted_of(state), Wanted((), {}, {}, ()), "edge"))
