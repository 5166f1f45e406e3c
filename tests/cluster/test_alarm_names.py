"""Alarms depend on the names that nodes and agents send. Only the text of release 1.1.0 is read."""

import pytest

from cluster.records import Alive, ContainerInstance
from cluster.status.machines import of_machine
from cluster.status.nodes import of_nodes
from journal.rpc.client.replies import status_of
from journal.rpc.pb import journal_pb2 as pb
from journal.status import Alarm, is_stalled

DISK, QUORUM = "journal/2/disk", "journal/quorum"


def follower(**fields):
    return status_of(pb.NodeStatus(node=2, leader=1, **fields))


def raised_beside(status):
    """Return the journal's problems if nodes 1 and 3 are healthy."""
    members = [pb.MemberStatus(node=node, voter=True) for node in (1, 2, 3)]
    peers = [pb.PeerStatus(node=node, connected=True, heard_ago_s=0) for node in (2, 3)]
    leader = status_of(pb.NodeStatus(node=1, leader=1, health="ok", members=members, peers=peers))
    problems = (problem for problem in of_nodes([leader, status], 0) if problem.text)
    return [problem.subject for problem in problems if problem.subject.startswith("journal/")]


@pytest.mark.parametrize("text", ["Platte voll", "slow disk; disk full; disk nearly full; cannot commit"])
@pytest.mark.parametrize(
    ("name", "is_about_peer", "raised"),
    [
        ("disk_full", False, [DISK]),
        ("disk_full", True, []),
        ("disk_nearly_full", False, [DISK]),
        ("disk_slow", False, [QUORUM]),
        ("stopping", False, []),
    ],
)
def test_rewording_a_nodes_message_changes_no_alarm(text, name, is_about_peer, raised):
    status = follower(health=text, alarms=[pb.NodeAlarm(name=name, text=text, is_about_peer=is_about_peer)])
    assert raised_beside(status) == raised
    assert not status.is_stalled


@pytest.mark.parametrize(
    ("health", "raised", "stalled"),
    [
        ("ok", [], False),
        ("disk full: fault tolerance is reduced", [DISK], False),
        ("disk of node 3 full: offers that add data are refused", [], False),
        ("catching up: 40 slots behind; disk nearly full: 1 MiB free, alarm below 512 MiB", [DISK], False),
        ("slow disk: a write has been under way for 2 s", [QUORUM], False),
        ("slow disk: a write has been under way for 3 s", [QUORUM], True),
        ("cannot commit: no majority has stored an entry for 4 s", [], True),
    ],
)
def test_a_node_of_1_1_0_is_judged_by_its_text(health, raised, stalled):
    status = follower(health=health)
    assert (raised_beside(status), status.is_stalled) == (raised, stalled)


def test_a_node_is_stalled_if_it_cannot_commit_or_a_write_hangs():
    assert is_stalled((Alarm("cannot_commit", "reworded"),), 0) and is_stalled((), 3)
    assert not is_stalled((Alarm("disk_slow", "cannot commit"),), 2.9)


@pytest.mark.parametrize(
    ("warning", "lacks_room", "is_raised"),
    [
        ("Platte voll", True, True),
        ("the disk of a neighbour is loud", False, False),
        ("the disk of /var has less than 1 GiB free", None, True),  # from 1.1.0
        ("its tasks cannot reach m2", None, False),
    ],
)
def test_rewording_an_agents_warning_changes_no_alarm(warning, lacks_room, is_raised):
    alive = Alive.unpack(Alive(incarnation="1", warning=warning, lacks_room=lacks_room).pack())
    problems = of_machine("c", "i", ContainerInstance(registered_resources=()), alive)
    subjects = [problem.subject for problem in problems if problem.text]
    assert subjects == ["machine/c/i/disk" if is_raised else "agent/c/i"]
