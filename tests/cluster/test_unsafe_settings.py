"""Processes report their unsafe settings in heartbeats, and ``synod status`` names them."""

from cluster.status.nodes import of_settings
from journal.model.heartbeats import TTL_S, UNSAFE_TTL_S, Heartbeat, Heartbeats
from tests.support.node_status import said

OPEN = "it serves everybody: give it an identity"


def named(now, *nodes):
    return [problem.text for problem in of_settings([said(1, unsafe=node.unsafe(now)) for node in nodes])]


def test_setting_of_an_unlisted_process_is_named_between_its_rare_heartbeats():
    node = Heartbeats()
    node.receive(Heartbeat("agent", "a", is_listed=False, unsafe=(OPEN,)), 0)
    assert node.alive(0) == []
    assert named(UNSAFE_TTL_S, node) == [f"unsafe setting of agent a: {OPEN}"]
    assert named(UNSAFE_TTL_S + 1, node) == []


def test_setting_is_forgotten_when_it_is_changed_or_its_process_is_gone():
    node = Heartbeats()
    node.receive(Heartbeat("agent", "a", is_listed=False, unsafe=(OPEN,)), 0)
    node.receive(Heartbeat("api", "b", unsafe=(OPEN,)), 0)
    node.receive(Heartbeat("agent", "a", is_listed=False), 1)
    assert named(1, node) == [f"unsafe setting of api b: {OPEN}"]
    assert named(TTL_S + 1, node) == []


def test_setting_of_a_whole_fleet_takes_one_line():
    nodes = Heartbeats(), Heartbeats()
    for number in range(1000):
        for node in nodes:
            node.receive(Heartbeat("agent", f"a{number}", is_listed=False, unsafe=(OPEN,)), 0)
    assert named(0, *nodes) == [f"unsafe setting of agent a900, a901, a902 and more: {OPEN}"]
