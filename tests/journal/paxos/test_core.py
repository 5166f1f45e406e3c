"""The Paxos core's handling of its settings, its recovered state, and invalid or stale messages."""

import random
from dataclasses import replace

import pytest

from journal.entries import KIND_MEMBERSHIP
from journal.errors import ProtocolViolation
from journal.paxos.config import PaxosConfig, Recovered, Role
from journal.paxos.core import Paxos
from journal.paxos.membership import Membership
from journal.paxos.messages import (
    Accept,
    Accepted,
    AcceptedValue,
    Envelope,
    Heartbeat,
    Learn,
    Learned,
    Message,
    Nack,
    Prepare,
    PreVoteReply,
    Promise,
    ReadIndex,
    ReadIndexReply,
    TakeOver,
)
from journal.types import Ballot, NodeId, Slot
from tests.journal.paxos.harness import Cluster, members

pytestmark = pytest.mark.usefixtures("unfenced")

BROKEN_MEMBERSHIP = bytes([KIND_MEMBERSHIP]) + b"nonsense"


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("node", 0),
        ("node", 2**32),
        ("window_slots_max", 0),
        ("message_bytes_max", 0),
        ("learn_slots_max", 0),
        ("accept_ahead_windows_max", 0),
        ("election_timeout_s", 0.0),
        ("heartbeat_interval_s", -1.0),
        ("heartbeat_interval_s", 0.6),
        ("retry_interval_s", 2.0),
        ("retry_interval_s", float("nan")),
    ],
)
def test_invalid_settings_are_rejected(field: str, value: float) -> None:
    config = replace(PaxosConfig(node=NodeId(1)), **{field: value})  # type: ignore[arg-type]
    with pytest.raises(ValueError, match=field):
        config.validate()


def core(recovered: Recovered) -> Paxos:
    return Paxos(PaxosConfig(node=NodeId(1)), recovered, rng=random.Random(1), now=0.0)


def test_core_starts_from_the_recovered_state() -> None:
    membership = Membership(members(1, 2, 3))
    held = tuple(AcceptedValue(Slot(slot), Ballot(4, NodeId(2)), b"v") for slot in (3, 5, 6))
    paxos = core(Recovered(Ballot(4, NodeId(2)), Slot(4), held, ((Slot(1), membership),)))
    assert paxos.chosen == 4
    assert paxos.ballot == Ballot(4, NodeId(2))
    assert sorted(paxos._acceptor.log) == [5, 6]
    assert paxos.role is Role.FOLLOWER
    assert not paxos.drain()


def test_recovery_raises_the_promise_to_the_highest_accepted_ballot() -> None:
    membership = Membership(members(1, 2, 3))
    held = (AcceptedValue(Slot(1), Ballot(7, NodeId(3)), b"v"),)
    paxos = core(Recovered(Ballot(4, NodeId(2)), Slot(0), held, ((Slot(1), membership),)))
    assert paxos.ballot == Ballot(7, NodeId(3))


HIGH = Ballot(99, NodeId(2))
UNPROMISED = AcceptedValue(Slot(1), HIGH, b"")


@pytest.mark.parametrize(
    ("rule", "violate"),
    [
        ("was lowered", lambda paxos: setattr(paxos._acceptor, "promised", Ballot.ZERO)),
        ("has shrunk", lambda paxos: setattr(paxos._learner, "chosen", -1)),
        ("exclude each other", lambda paxos: setattr(paxos, "_pre_vote", object())),
        ("is its promise", lambda paxos: setattr(paxos._acceptor, "promised", HIGH)),
        ("is followed", lambda paxos: setattr(paxos, "leader", 2)),
        ("only in phase 2", lambda paxos: setattr(paxos, "_lead", None)),
        ("has left", lambda paxos: paxos._acceptor.log.update({paxos.chosen: None})),
        ("implies", lambda paxos: paxos._acceptor.log.update({paxos.chosen + 1: UNPROMISED})),
    ],
)
def test_check_invariants_fails_on_each_kind_of_inconsistent_state(rule, violate) -> None:
    cluster = Cluster(1)
    assert cluster.run(1, until=lambda: cluster.leader() == 1)
    violate(cluster[1])
    with pytest.raises(AssertionError, match=rule):
        cluster[1].check_invariants()


def test_tick_checks_the_invariants() -> None:
    paxos = Cluster(3)[1]
    paxos.leader = NodeId(2)
    with pytest.raises(AssertionError, match="is followed"):
        paxos.tick(0.0)


def test_malformed_membership_cannot_be_proposed() -> None:
    cluster = Cluster(1)
    cluster.elect()
    with pytest.raises(ProtocolViolation, match="does not decode"):
        cluster[1].propose(BROKEN_MEMBERSHIP, cluster.now)
    assert cluster[1].slots_in_flight == 0


def led_by_1() -> Cluster:
    """Return three nodes, led by node 1 at ballot 1.1, with slot 1 chosen and slot 2 in flight."""
    cluster = Cluster(3)
    cluster.campaign(1, 2, 3)
    cluster.hosts[1].propose(b"one")
    cluster.talk(1, 2, 3)
    cluster.hosts[1].propose(b"two")
    cluster.talk(1, 2, kinds=(Accept,))
    cluster.lose()
    return cluster


B11, B12, B22 = Ballot(1, NodeId(1)), Ballot(1, NodeId(2)), Ballot(2, NodeId(2))


@pytest.mark.parametrize(
    ("sender", "to", "message", "why"),
    [
        (3, 2, Accept(B11, Slot(3), b"x", Slot(1)), "not its own"),
        (3, 2, Heartbeat(B11, Slot(1), 1), "not its own"),
        (3, 2, Prepare(B22, Slot(1)), "not its own"),
        (3, 2, TakeOver(B11, Slot(1)), "not its own"),
        (1, 2, Accept(B11, Slot(2), b"not two", Slot(1)), "two values"),
        (1, 2, Accept(B11, Slot(3), BROKEN_MEMBERSHIP, Slot(1)), "does not decode"),
        (1, 2, Learn(Slot(0), Slot(4)), "learn of slots"),
        (1, 2, Learn(Slot(5), Slot(4)), "learn of slots"),
        (1, 2, Learned(Slot(2), (AcceptedValue(Slot(2), B11, b"not two"),)), "differs from the one at"),
        (3, 2, Learned(Slot(2), (AcceptedValue(Slot(2), B22, BROKEN_MEMBERSHIP),)), "does not decode"),
        (2, 1, Nack(B11, B11), "lower promise"),
    ],
)
def test_protocol_violation_is_rejected_without_changing_state(
    sender: int, to: int, message: Message, why: str
) -> None:
    cluster = led_by_1()
    paxos = cluster[to]
    before = (paxos.ballot, paxos.chosen, dict(paxos._acceptor.log), paxos.role, paxos.leader)
    with pytest.raises(ProtocolViolation, match=why):
        paxos.step(Envelope(NodeId(sender), NodeId(to), message), cluster.now)
    assert (paxos.ballot, paxos.chosen, dict(paxos._acceptor.log), paxos.role, paxos.leader) == before
    assert not paxos.drain()


def test_a_message_for_another_node_is_refused() -> None:
    cluster = led_by_1()
    with pytest.raises(ProtocolViolation, match="for node 3"):
        cluster[2].step(Envelope(NodeId(1), NodeId(3), Heartbeat(B11, Slot(1), 0)), cluster.now)


@pytest.mark.parametrize(
    "accepted",
    [
        (AcceptedValue(Slot(2), Ballot(9, NodeId(3)), b"x"),),  # above the promised ballot
        (AcceptedValue(Slot(3), B11, b"x"), AcceptedValue(Slot(2), B11, b"y")),  # out of order
        (AcceptedValue(Slot(1), B11, b"x"),),  # inside the reported chosen prefix
    ],
)
def test_candidate_rejects_malformed_promise(accepted: tuple[AcceptedValue, ...]) -> None:
    cluster = led_by_1()
    cluster.campaign(3, 2, kinds=())
    cluster[3]._start_phase1()
    ballot = cluster[3].ballot
    promise = Promise(ballot, Slot(2), Slot(1), accepted)
    with pytest.raises(ProtocolViolation):
        cluster[3].step(Envelope(NodeId(2), NodeId(3), promise), cluster.now)
    assert cluster[3].role is Role.CANDIDATE


@pytest.mark.parametrize(
    ("sender", "to", "message"),
    [
        (2, 1, Accepted(Ballot(0, NodeId(1)), (Slot(2),))),  # of another ballot
        (2, 1, Accepted(B11, (Slot(1), Slot(99)))),  # of slots that are chosen, or were never proposed
        (2, 1, Promise(B11, Slot(1), Slot(0), ())),  # phase 1 is over
        (2, 1, Nack(Ballot(0, NodeId(1)), B11)),  # of an earlier leadership
        (2, 1, PreVoteReply(B22, True, B11, Slot(0))),  # unsolicited
        (2, 1, ReadIndexReply(5, Slot(1))),
        (1, 2, TakeOver(Ballot(0, NodeId(1)), Slot(1))),
        (3, 2, Learned(Slot(1), (AcceptedValue(Slot(1), B11, b"one"),))),  # known already
        (3, 2, Learned(Slot(9), (AcceptedValue(Slot(9), B11, b"nine"),))),  # with a hole before it
    ],
)
def test_stale_or_unsolicited_message_changes_nothing(sender: int, to: int, message: Message) -> None:
    cluster = led_by_1()
    paxos = cluster[to]
    before = (paxos.ballot, paxos.chosen, dict(paxos._acceptor.log), paxos.role, paxos.leader)
    paxos.step(Envelope(NodeId(sender), NodeId(to), message), cluster.now)
    assert (paxos.ballot, paxos.chosen, dict(paxos._acceptor.log), paxos.role, paxos.leader) == before
    assert not paxos.drain().must_persist


def test_follower_refuses_read_index_request() -> None:
    cluster = led_by_1()
    cluster.hosts[2].step(Envelope(NodeId(3), NodeId(2), ReadIndex(5)))
    assert [envelope.message for envelope in cluster.network] == [ReadIndexReply(5, None)]


def test_acceptor_acknowledges_a_batch_of_accepts_with_one_accepted_message() -> None:
    cluster = Cluster(3)
    cluster.campaign(1, 2, 3)
    for number in range(5):
        cluster[1].propose(b"%d" % number, cluster.now)
    effects = cluster[1].drain()
    ballot = cluster[1].ballot
    own = [envelope.message for envelope in effects.send_durable]
    assert own == [Accepted(ballot, tuple(Slot(slot) for slot in range(1, 6)))]
    for envelope in effects.send_now:
        if envelope.to == 2:
            cluster[2].step(envelope, cluster.now)
    answers = cluster[2].drain().send_durable
    assert [envelope.message for envelope in answers] == own


def test_leader_stops_proposing_when_its_window_of_unchosen_slots_is_full() -> None:
    cluster = Cluster(3, window_slots_max=4)
    cluster.campaign(1, 2, 3)
    slots = [cluster.hosts[1].propose(b"%d" % number) for number in range(6)]
    assert slots == [1, 2, 3, 4, None, None]
    assert not cluster[1].can_propose
    cluster.talk(1, 2)
    assert cluster[1].can_propose


def test_chosen_values_are_dropped_from_memory() -> None:
    cluster = Cluster(3)
    cluster.elect()
    for number in range(50):
        cluster.propose(b"%d" % number)
    cluster.run(1.0, until=cluster.settled)
    for node in (1, 2, 3):
        assert not cluster[node]._acceptor.log


def test_large_promise_is_split_into_bounded_messages_ending_with_an_empty_one() -> None:
    cluster = Cluster(3, window_slots_max=8, message_bytes_max=100)
    cluster.campaign(1, 2)
    sizes = (40, 40, 40, 500, 10, 10)
    for size in sizes:
        cluster.hosts[1].propose(b"x" * size)
    cluster.talk(1, 2, kinds=(Accept,))
    pages = cluster[2]._acceptor.promises(Slot(1), Slot(0), 100)
    assert [[len(record.value) for record in page.accepted] for page in pages] == [
        [40, 40],
        [40],
        [500],
        [10, 10],
        [],
    ]
    assert [page.first for page in pages] == [1, 3, 4, 5, 7]
