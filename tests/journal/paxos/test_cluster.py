"""Basic Paxos behaviour on a whole cluster: election, commit, transfer and failover."""

from journal.paxos.config import Role
from journal.types import NodeId, Slot
from tests.journal.paxos.harness import Cluster


def test_three_nodes_elect_one_leader_and_choose_values() -> None:
    cluster = Cluster(3)
    leader = cluster.elect()
    assert cluster.propose(b"first") == Slot(33)  # after the fence
    assert cluster.propose(b"second") == Slot(34)
    assert cluster.run(1.0, until=cluster.settled)
    assert cluster.checker.values == dict.fromkeys(range(1, 33), b"") | {33: b"first", 34: b"second"}
    assert cluster.leaders() == [leader]
    assert all(cluster[node].leader == leader for node in (1, 2, 3))


def test_single_node_cluster_commits_and_serves_reads() -> None:
    cluster = Cluster(1)
    assert cluster.run(0.1, until=lambda: cluster.leader() == 1)
    assert cluster.propose(b"alone") == Slot(33)
    cluster.hosts[1].read(1)
    assert cluster.checker.answers == {(NodeId(1), 1): Slot(33)}


def test_leader_transfers_leadership() -> None:
    cluster = Cluster(3)
    old = cluster.elect()
    cluster.propose(b"before")
    new = 1 + old % 3
    assert cluster.elect(new) == new
    assert cluster[old].role is Role.FOLLOWER
    cluster.propose(b"after")
    assert cluster.run(1.0, until=cluster.settled)


def test_failover_after_leader_crash_keeps_all_chosen_values() -> None:
    cluster = Cluster(3)
    first = cluster.elect()
    for number in range(100):
        cluster.propose(b"%d" % number)
    cluster.hosts[first].crash()
    second = cluster.elect()
    assert second != first
    cluster.propose(b"later")
    cluster.hosts[first].start()
    assert cluster.run(5.0, until=cluster.settled)
    assert [cluster.checker.values[Slot(slot)] for slot in range(33, 133)] == [b"%d" % n for n in range(100)]
