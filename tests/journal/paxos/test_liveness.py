"""Liveness: the cluster makes progress whenever a quorum can, despite bad links, loss, crashes and lag.

Time is virtual; ``Cluster.run`` delivers with random delays from a seed.
"""

import pytest

from journal.entries import pack_membership
from journal.paxos.config import Role
from journal.paxos.membership import Membership
from journal.paxos.messages import Accept, Learn, TakeOver
from journal.types import NodeId, Slot
from tests.harness.sets import in_ci, long
from tests.journal.paxos.harness import Cluster, members


def leaderships(cluster: Cluster) -> int:
    """Return the highest promised round, as a count of the elections so far."""
    return max(host.disk.promised.round for host in cluster.hosts.values())


def assert_stable_leader(cluster: Cluster, seconds: float) -> None:
    """Assert that values keep being chosen for ``seconds``, under the same leader and ballot."""
    leader, ballot = cluster.leader(), leaderships(cluster)
    assert leader is not None
    end = cluster.now + seconds
    while cluster.now < end:
        cluster.propose(b"at %.3f" % cluster.now, seconds=0.2)
        cluster.run(0.2)
    assert cluster.leader() == leader
    assert leaderships(cluster) == ballot


@pytest.mark.parametrize("seed", in_ci(2, range(5)))
def test_healthy_cluster_keeps_its_first_leader(seed: int) -> None:
    cluster = Cluster(5, seed=seed)
    start = cluster.now
    cluster.elect()
    assert cluster.now - start < 3.0
    assert_stable_leader(cluster, 5.0)


ONE_WAY = {
    "leader cannot send to one follower": [(1, 2)],
    "one follower cannot send to the leader": [(2, 1)],
    "leader and one follower are partitioned": [(1, 2), (2, 1)],
    "two followers are partitioned": [(2, 3), (3, 2)],
    "one follower receives nothing": [(1, 2), (3, 2)],
    "one follower cannot send": [(2, 1), (2, 3)],
    "one follower is isolated": [(1, 2), (3, 2), (2, 1), (2, 3)],
}


@pytest.mark.parametrize("seconds", [5.0, long(10.0)])
@pytest.mark.parametrize("partition", sorted(ONE_WAY))
def test_partial_partitions_cause_no_leader_churn(partition: str, seconds: float) -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    for one, other in ONE_WAY[partition]:
        cluster.cut_link(one, other, both=False)
    assert_stable_leader(cluster, seconds)
    cluster.heal()
    assert_stable_leader(cluster, 3.0)  # the reconnected node does not disrupt the leader either
    assert cluster.run(2.0, until=cluster.settled)


@pytest.mark.parametrize(
    "partition", ["leader and one follower are partitioned", "leader cannot send to one follower"]
)
def test_node_partitioned_from_the_leader_learns_from_other_followers(partition: str) -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    for one, other in ONE_WAY[partition]:
        cluster.cut_link(one, other, both=False)
    cluster.run(3.0)
    for number in range(50):
        cluster.propose(b"%d" % number)
    assert cluster.run(1.0, until=cluster.settled)


LOST_QUORUM = {
    "leader cannot send": [(1, 2), (1, 3), (1, 4), (1, 5)],
    "leader receives nothing": [(2, 1), (3, 1), (4, 1), (5, 1)],
    "leader receives from one follower only": [(2, 1), (3, 1), (4, 1)],
    # Only node 5 has a quorum: the other nodes can reach only node 5.
    "all links but those of node 5 are down": [(a, b) for a in (1, 2, 3, 4) for b in (1, 2, 3, 4) if a != b],
    # A chain: 1 - 2 - 3 - 4 - 5. Only 2, 3 and 4 have a quorum.
    "the links make a chain": [(a, b) for a in range(1, 6) for b in range(1, 6) if abs(a - b) > 1],
}


@pytest.mark.parametrize("seconds", [5.0, long(10.0)])
@pytest.mark.parametrize("partition", sorted(LOST_QUORUM))
def test_leader_without_a_quorum_is_replaced(partition: str, seconds: float) -> None:
    """Includes the partitions that leave other protocols leaderless ("Omni-Paxos", 2023, section 2)."""
    cluster = Cluster(5)
    cluster.elect(1)
    for one, other in LOST_QUORUM[partition]:
        cluster.cut_link(one, other, both=False)
    assert cluster.run(10.0, until=lambda: cluster.leader() not in (None, 1)), "nobody took over"
    cluster.run(3.0)
    assert_stable_leader(cluster, seconds)


@pytest.mark.parametrize("seed", range(4))
def test_cluster_commits_despite_loss_duplication_and_delay(seed: int) -> None:
    cluster = Cluster(3, seed=seed)
    cluster.loss, cluster.repeat, cluster.delay_s = 0.2, 0.2, (0.001, 0.08)
    for number in range(40):
        cluster.propose(b"%d" % number, seconds=20.0)
    cluster.loss = 0.0
    assert cluster.run(10.0, until=cluster.settled)


def test_three_nodes_tolerate_one_failure_but_not_two() -> None:
    cluster = Cluster(3)
    leader = cluster.elect()
    down = [node for node in (1, 2, 3) if node != leader]
    cluster.hosts[down[0]].crash()
    assert_stable_leader(cluster, 5.0)
    cluster.hosts[down[1]].crash()
    committed = cluster.checker.folded_max
    assert not cluster.run(5.0, until=lambda: cluster.checker.folded_max > committed)
    assert cluster.leaders() == []  # check-quorum made the leader step down
    cluster.hosts[down[1]].start()
    cluster.propose(b"again", seconds=5.0)


@pytest.mark.parametrize("seed", range(10))
def test_closed_connection_to_a_dead_leader_triggers_a_fast_election(seed: int) -> None:
    """Followers whose connection to the leader closes do not wait for the full election timeout."""
    cluster = Cluster(5, seed=seed)
    leader = cluster.elect()
    cluster.run(0.5)
    cluster.hosts[leader].crash()
    cluster.run(0.05)  # a connection closes only after its last message has arrived
    for node in {1, 2, 3, 4, 5} - {leader}:
        cluster[node].hung_up(NodeId(leader), cluster.now)
    start = cluster.now
    cluster.elect()
    assert cluster.now - start < 0.5 * cluster.config.election_timeout_s


def test_repeated_disconnects_do_not_depose_a_live_leader() -> None:
    """Followers keep reporting closed connections, to the leader and to each other, while heartbeats flow."""
    cluster = Cluster(3)
    cluster.elect(1)
    leader, ballot = cluster.leader(), leaderships(cluster)
    for step in range(300):
        cluster[2].hung_up(NodeId(1), cluster.now)
        cluster[3].hung_up(NodeId(2), cluster.now)
        cluster[1].hung_up(NodeId(3), cluster.now)
        cluster.propose(b"%d" % step, seconds=0.2)
        cluster.run(0.03)
    assert cluster.leader() == leader and leaderships(cluster) == ballot


def test_chosen_values_survive_a_full_crash_that_loses_the_applied_slot() -> None:
    """The applied slot is never persisted, so every value is proposed again, window by window."""
    cluster = Cluster(3, apply_probability=0.0, window_slots_max=8, message_bytes_max=100)
    cluster.elect()
    for number in range(300):
        cluster.propose(b"value %d" % number)
    before = dict(cluster.checker.values)
    for host in cluster.hosts.values():
        host.crash()
    for host in cluster.hosts.values():
        host.start()
        assert host.folded == 0
    cluster.elect()
    assert cluster.run(10.0, until=lambda: all(host.folded >= 300 for host in cluster.hosts.values()))
    assert {slot: cluster.checker.values[slot] for slot in before} == before


def test_restarted_node_catches_up_with_learn_requests_of_bounded_size() -> None:
    cluster = Cluster(3, window_slots_max=8, learn_slots_max=20)
    cluster.elect(1)
    cluster.hosts[3].crash()
    for number in range(500):
        cluster.propose(b"%d" % number)
    cluster.hosts[3].start()
    assert cluster.run(3.0, until=cluster.settled)
    requests = [envelope.message for envelope in cluster.sent if isinstance(envelope.message, Learn)]
    assert requests
    assert all(learn.last - learn.first < 20 for learn in requests)


@pytest.mark.usefixtures("unfenced")
def test_lagging_acceptor_ignores_slots_far_ahead() -> None:
    """A lagging acceptor would have to keep those values in memory, and report them all in a Promise."""
    cluster = Cluster(3, window_slots_max=4, accept_ahead_windows_max=2)
    cluster.elect(1)
    host = cluster.hosts[3]
    for _ in range(100):
        cluster.hosts[1].propose(b"value")
        cluster.talk(1, 2)
        # Node 3 gets every Accept but the first, and no response to its Learn requests.
        for envelope in cluster.lose(to=3):
            if isinstance(envelope.message, Accept) and envelope.message.slot != 1:
                cluster.deliver(envelope)
    assert cluster[1].chosen == 100
    assert cluster[3].chosen == 0
    assert len(cluster[3]._acceptor.log) == 7  # slots 2 to 8
    assert host.disk.records.keys() == set(range(2, 9))
    assert cluster.run(5.0, until=cluster.settled)


@pytest.mark.usefixtures("unfenced")
def test_accept_retransmissions_are_limited_by_a_byte_budget() -> None:
    cluster = Cluster(3, window_slots_max=32, message_bytes_max=1000)
    cluster.elect(1)
    cluster.isolate(1)
    for _ in range(32):
        cluster.hosts[1].propose(b"x" * 300)
    assert cluster[1].slots_in_flight == 32
    before = len(cluster.sent)
    cluster.now += 0.3
    cluster.hosts[1].tick()
    again = [envelope for envelope in cluster.sent[before:] if isinstance(envelope.message, Accept)]
    assert len([envelope for envelope in again if envelope.to == 2]) == 3
    cluster.heal()
    assert cluster.run(3.0, until=lambda: cluster[1].chosen == 32)


def test_leader_is_elected_when_nodes_tick_only_at_their_next_deadline() -> None:
    """``next_deadline`` covers every timer of the core."""
    cluster = Cluster(3)
    for _ in range(200):
        cluster.now = max(cluster.now, min(cluster[node].next_deadline() for node in (1, 2, 3)))
        for node in (1, 2, 3):
            if cluster[node].next_deadline() <= cluster.now:
                cluster.hosts[node].tick()
                assert cluster[node].next_deadline() > cluster.now, f"node {node} would spin"
        cluster.talk(1, 2, 3)
    assert len(cluster.leaders()) == 1
    assert cluster.leader() is not None


def test_cluster_keeps_committing_after_adding_a_voter_and_removing_the_leader() -> None:
    cluster = Cluster(3, learners=1, window_slots_max=4)
    cluster.elect(1)
    cluster.propose(b"before")
    for voters in ((1, 2, 3, 4), (2, 3, 4)):
        cluster.propose(pack_membership(Membership(members(*voters)).pack()))
        for number in range(6):
            cluster.propose(b"%d" % number)
        assert cluster.run(5.0, until=cluster.settled)
        assert cluster[2].membership.voter_ids == set(voters)
    assert cluster.run(5.0, until=lambda: cluster.leader() in (2, 3, 4))
    assert cluster[1].role is Role.FOLLOWER
    cluster.hosts[1].crash()
    assert_stable_leader(cluster, 5.0)
    cluster.hosts[4].crash()  # two of the three new voters remain
    cluster.elect()
    cluster.propose(b"after")


def test_removed_node_starts_no_election() -> None:
    cluster = Cluster(3, window_slots_max=2)
    leader = cluster.elect(1)
    cluster.propose(pack_membership(Membership(members(1, 2)).pack()))
    cluster.propose(b"two")
    assert cluster.run(5.0, until=cluster.settled)
    ballot = cluster[leader].ballot
    cluster.run(10.0)
    assert cluster[1].ballot == ballot
    assert cluster[3].role is Role.FOLLOWER
    cluster.propose(b"three")
    assert cluster.run(5.0, until=cluster.settled)  # it can still learn chosen values


def test_replayed_leadership_transfer_message_starts_no_election() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run(0.5)
    cluster.elect(2)
    take_overs = [envelope for envelope in cluster.sent if isinstance(envelope.message, TakeOver)]
    assert take_overs
    cluster.run(1.0)
    ballot = cluster[2].ballot
    for envelope in take_overs:
        cluster.deliver(envelope)
    cluster.run(5.0)
    assert cluster[2].ballot == ballot
    assert cluster.leader() == 2


def test_leadership_transfer_completes_quickly() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run(0.5)
    start = cluster.now
    cluster.elect(3)
    assert cluster.now - start < 0.2


def test_impossible_transfer_is_rejected_with_a_reason() -> None:
    cluster = Cluster(3, learners=1)
    cluster.elect(1)
    cluster.run(0.5)
    for to, reason in ((1, "is the leader already"), (4, "not a voter"), (9, "not a voter")):
        with pytest.raises(ValueError, match=reason):
            cluster[1].transfer(NodeId(to), cluster.now)
    with pytest.raises(ValueError, match="is not the leader"):
        cluster[2].transfer(NodeId(3), cluster.now)
    cluster.hosts[3].crash()
    cluster.run(1.5)
    with pytest.raises(ValueError, match="has not responded"):
        cluster[1].transfer(NodeId(3), cluster.now)
    assert cluster[1].can_propose
    cluster[1].transfer(NodeId(2), cluster.now)
    with pytest.raises(ValueError, match="under way"):
        cluster[1].transfer(NodeId(3), cluster.now)


def test_reads_on_any_node_are_answered_across_leader_changes() -> None:
    cluster = Cluster(3)
    cluster.elect()
    number = 0
    for _round in range(6):
        for node in (1, 2, 3):
            if cluster.hosts[node].up:
                number += 1
                cluster.hosts[node].read(number)
        cluster.propose(b"%d" % number, seconds=10.0)
        leader = cluster.leader()
        assert leader is not None
        cluster.hosts[leader].crash()
        cluster.elect()
        cluster.hosts[leader].start()
    cluster.run(2.0)
    asked = {key for key in cluster.checker.reads if cluster.hosts[key[0]].up}
    unanswered = asked - cluster.checker.answers.keys()
    # A crashed node forgets its pending reads. Every other read either succeeded or failed.
    assert len(unanswered) <= 6
    assert sum(1 for slot in cluster.checker.answers.values() if slot is not None) >= 6


def test_a_read_without_a_leader_fails_within_an_election_timeout() -> None:
    cluster = Cluster(3)
    cluster.isolate(1)
    cluster.hosts[1].read(7)
    assert cluster.run(1.1, until=lambda: (NodeId(1), 7) in cluster.checker.answers)
    assert cluster.checker.answers[NodeId(1), 7] is None


def test_same_seed_gives_the_same_run() -> None:
    def run(seed: int) -> tuple[list[object], dict[Slot, bytes]]:
        cluster = Cluster(5, seed=seed)
        cluster.loss = 0.1
        for number in range(10):
            cluster.propose(b"%d" % number, seconds=20.0)
        return list(cluster.sent), cluster.checker.values

    assert run(3) == run(3)
    assert run(3) != run(4)
