"""A balancer hears of a deployment that has gone on without it."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from balancer.haproxy import Running
from balancer.loop import Balancing
from balancer.seen import Probed
from balancer.slots import Slot
from balancer.tunnels import Tunnels
from cluster.state import ClusterState

OLD, NEW = ("web", ("127.0.0.1", 5001)), ("web", ("127.0.0.1", 5002))


@pytest.mark.parametrize(
    ("probed", "refused", "is_closed"),
    [({}, {}, False), ({NEW: Probed(failure="L4CON")}, {}, True), ({}, {OLD: "a security group"}, True)],
)
def test_one_that_is_ready_also_keeps_its_last_targets_until_it_has_tried_the_new(probed, refused, is_closed):
    assert closes(probed, refused, is_warm=True) == is_closed


def test_one_that_has_just_started_keeps_no_target_that_it_must_refuse():
    assert closes({}, {OLD: "no tunnel"}, is_warm=False) and not closes({}, {}, is_warm=False)


def closes(probed, refused, *, is_warm):
    balancer = object.__new__(Balancing)
    balancer._is_warm = is_warm
    balancer.running = Running(structure="s", slots={"web": [Slot("s1", OLD[1], True, status="UP")]})
    balancer._holds = SimpleNamespace(wanted={NEW}, admitted={NEW}, held={OLD, NEW})
    balancer._wanted = SimpleNamespace(groups={"web": Mock()}, refused=refused, gateways={})
    balancer._tunnels = Tunnels(ClusterState(), set, None)
    balancer._probes = Mock(found=probed)
    balancer._haproxy = AsyncMock(look=AsyncMock(return_value=balancer.running))
    trio.run(balancer._arrange)
    _group, changes = balancer._haproxy.change.call_args.args
    return bool(changes)
