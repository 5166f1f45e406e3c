"""Retransmission backoff, limits on unacknowledged bytes, and timeouts on slow or lossy links."""

import pytest

from journal.paxos.config import FAR_BYTES_MAX, FAR_SLOTS_MAX
from journal.paxos.leader import IN_FLIGHT_BYTES_MAX
from journal.paxos.messages import (
    Accept,
    Accepted,
    Envelope,
    Heartbeat,
    HeartbeatReply,
    Learn,
    Learned,
    Prepare,
    Promise,
)
from tests.journal.paxos.harness import Cluster


def lose_always(cluster, kind, to):
    deliver = cluster.deliver
    cluster.deliver = lambda sent: (isinstance(sent.message, kind) and sent.to == to) or deliver(sent)


def count(cluster, kind):
    return sum(isinstance(envelope.message, kind) for envelope in cluster.sent)


def test_large_accept_is_retransmitted_with_backoff():
    cluster = Cluster(2)
    cluster.elect(1)
    lose_always(cluster, Accepted, to=1)
    cluster.sent.clear()
    cluster.hosts[1].propose(b"x" * 1_000_000)
    cluster.run(10)
    assert count(cluster, Accept) == 4  # at 0, 1.2, 3.6 and 8.4 s


def test_unanswered_catch_up_request_is_retried_with_backoff():
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.isolate(3)
    cluster.propose(b"missed")
    cluster.heal()
    lose_always(cluster, Learned, to=3)
    cluster.sent.clear()
    cluster.run(10)
    assert 10 <= count(cluster, Learn) <= 15


def test_leader_stops_proposing_at_the_limit_on_unchosen_bytes():
    cluster = Cluster(3)
    cluster.elect(1)
    while cluster.hosts[1].propose(b"x" * (IN_FLIGHT_BYTES_MAX // 4)):
        pass
    assert cluster[1].slots_in_flight == 4
    cluster.propose(b"later")


@pytest.mark.parametrize(("overtook", "learns"), [(False, 1), (True, 0)])
def test_follower_does_not_request_entries_still_queued_behind_the_heartbeat(overtook, learns):
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run(1)
    cluster.sent.clear()
    ahead = cluster[2].chosen + 5
    cluster.deliver(Envelope(1, 2, Heartbeat(cluster[1].ballot, ahead, 1, overtook=overtook)))
    assert (count(cluster, Learn), cluster[2].known_chosen) == (learns, ahead)


def test_election_does_not_time_out_while_a_long_promise_arrives_in_parts():
    cluster = Cluster(3, message_bytes_max=1)
    cluster.campaign(1, 2, 3)
    for number in range(20):
        cluster.hosts[1].propose(b"%d" % number)
    cluster.talk(1, 2, kinds=(Accept,))
    cluster.hosts[1].crash()
    cluster.lose()
    cluster[2].abstain(True)
    cluster.delay_s = (0.15, 0.15)
    assert cluster.elect(seconds=15) == 3
    assert cluster[3].ballot.round == 2 and count(cluster, Prepare) >= 20


@pytest.mark.parametrize("seed", range(10))
def test_a_candidate_that_receives_no_promise_lets_another_win(seed):
    cluster = Cluster(3, seed=seed)
    lose_always(cluster, Promise, to=1)
    cluster.campaign(1, 2, 3)
    assert cluster.elect(seconds=2.5) != 1


def test_long_promise_is_sent_one_page_for_each_prepare():
    cluster = Cluster(3, message_bytes_max=1)
    cluster.campaign(1, 2, 3)
    for value in (b"a", b"b", b"c"):
        cluster.hosts[1].propose(value)
    cluster.talk(1, 2, kinds=(Accept,))
    cluster.sent.clear()
    cluster.deliver(Envelope(3, 2, Prepare(cluster[1].ballot.next_for(3), 1)))
    assert count(cluster, Promise) == 1


def test_lagging_voters_do_not_depose_a_stalled_leader():
    cluster = Cluster(5, window_slots_max=2)
    cluster.elect(1)
    for node in (4, 5):
        cluster.isolate(node)
        lose_always(cluster, Learned, to=node)
    for _ in range(20):
        cluster.propose(b"missed")
    cluster.heal()
    cluster.hosts[3].crash()
    ballot = cluster[1].ballot
    cluster.hosts[1].propose(b"waits")
    cluster.run(10)
    assert cluster[1].stalled_s and cluster[1].ballot == ballot


def test_accepts_lost_together_are_all_resent_after_a_single_timeout():
    cluster = Cluster(2)
    cluster.elect(1)
    slots = [cluster.hosts[1].propose(b"x" * 1_000_000) for _ in range(6)]
    cluster.lose()
    assert cluster.run(2.5, until=lambda: cluster[1].chosen == slots[-1])


def test_pending_catch_up_request_is_resent_to_a_new_leader_immediately():
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run(1)
    ahead = cluster[3].chosen + 5
    cluster.deliver(Envelope(1, 3, Heartbeat(cluster[1].ballot, ahead, 1)))
    cluster.sent.clear()
    cluster.deliver(Envelope(2, 3, Heartbeat(cluster[1].ballot.next_for(2), ahead, 1)))
    assert [sent.to for sent in cluster.sent if isinstance(sent.message, Learn)] == [2]


@pytest.mark.parametrize(("size", "leaders"), [(1, []), (1_000_000, [1])])
def test_check_quorum_timeout_grows_with_the_bytes_in_flight(size, leaders):
    cluster = Cluster(3)
    cluster.elect(1)
    cluster[2].abstain(True)
    cluster[3].abstain(True)
    cluster.isolate(1)
    cluster.hosts[1].propose(b"x" * size)
    cluster.run(cluster[1].config.election_timeout_s + 0.5)
    assert cluster.leaders() == leaders


@pytest.mark.parametrize(
    ("size", "inherited", "held"), [(5, False, 0), (5, True, FAR_SLOTS_MAX), (FAR_BYTES_MAX // 32, True, 32)]
)
def test_lagging_follower_accepts_a_bounded_number_of_slots_far_ahead_only_for_a_new_leaders_recovery(
    size, inherited, held
):
    cluster = Cluster(3, window_slots_max=2)
    cluster.elect(1)
    slots, value = range(100, 103 + held), b"v" * size
    for slot in slots:
        cluster[2].step(Envelope(1, 2, Accept(cluster[1].ballot, slot, value, 0, inherited)), cluster.now)
    assert sum(cluster[2].held(slot) is not None for slot in slots) == held


def test_lagging_new_leader_waits_long_enough_for_a_large_catch_up_response():
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run(0.5)
    cluster.isolate(3)
    cluster.propose(b"missed")
    cluster.run(0.5)
    cluster.hosts[1].crash()
    cluster.heal()
    lose_always(cluster, Learned, to=3)
    cluster[2].abstain(True)
    assert cluster.run(5, until=lambda: cluster.leaders() == [3])
    ballot = cluster[3].ballot
    cluster.run(cluster[3].config.election_timeout_s + 0.8)
    assert (cluster.leaders(), cluster[3].ballot) == ([3], ballot)


@pytest.mark.parametrize(("size", "leader"), [(1, None), (100_000, 1)])
def test_follower_extends_its_election_timeout_after_a_large_entry_on_a_high_latency_link(size, leader):
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(b"x" * size)
    cluster[2].note_round_trips({1: 0.3, 3: 0.001})
    cluster.isolate(2)
    cluster.run(3 * cluster[2].config.election_timeout_s)
    assert cluster[2].leader == leader


def test_slow_leader_is_replaced_but_its_equally_slow_successor_is_not():
    def trickle():
        """Let a slot be chosen now and then, so that there is no stall. Return the leader's ballot."""
        number = cluster.elect()
        ballot = cluster[number].ballot
        for slot in [cluster.hosts[number].propose(b"slow") for _ in range(6)]:
            held_from[ballot] = slot
            cluster.run(1.5 * cluster[number].config.election_timeout_s)
        return ballot

    def is_held(message):
        return isinstance(message, Accept) and message.slot >= held_from.get(message.ballot, 10**9)

    cluster, held_from = Cluster(3), {}
    deliver = cluster.deliver
    cluster.deliver = lambda sent: is_held(sent.message) or deliver(sent)
    first, second = trickle(), trickle()
    assert first < second == cluster[second.node].ballot
    assert "slow commits" in cluster[first.node].step_down_reason


def test_check_quorum_allows_for_tcp_stalls_on_high_latency_links():
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run(0.5)
    cluster[2].abstain(True)
    cluster[3].abstain(True)
    cluster[1].note_round_trips({2: 0.3, 3: 0.3})
    cluster.isolate(1)
    cluster.run(2 * cluster[1].config.election_timeout_s)
    assert cluster.leaders() == [1]


def test_leader_that_lost_its_quorum_delays_its_next_election():
    cluster = Cluster(3)
    cluster.elect(1)
    cluster[2].abstain(True)
    cluster[3].abstain(True)
    lose_always(cluster, HeartbeatReply, to=1)
    cluster[1].note_round_trips({2: 0.3, 3: 0.3})
    assert cluster.run(10, until=lambda: not cluster.leaders())
    assert not cluster.run(4.9 * cluster[1].config.election_timeout_s, until=cluster.leaders)
    assert cluster.run(10, until=cluster.leaders)
