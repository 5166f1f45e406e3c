"""Corrupt records: the cluster recovers if it can and otherwise blocks, but never chooses a wrong value.

The exhaustive tests follow Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage"
(FAST 2018), section 5.1: three nodes, four entries, every combination of damaged ones.
"""

import itertools
import os
import random
from functools import cache

import pytest

from journal.entries import NOOP
from journal.limits import Limits
from journal.paxos.config import PaxosConfig, Recovered, Role
from journal.paxos.core import Paxos
from journal.paxos.effects import Effects
from journal.paxos.membership import Membership
from journal.paxos.messages import AcceptedValue, Envelope, Learned, LostValue, Prepare, Promise
from journal.storage.log import LogStore
from journal.storage.memory import MemoryStorage
from journal.types import Ballot, NodeId, Slot
from tests.harness.sets import long
from tests.journal.paxos.damage import DamageStorm, RecordDisk
from tests.journal.paxos.harness import Cluster, members

pytestmark = pytest.mark.usefixtures("unfenced")

NODES, SLOTS = (1, 2, 3), (1, 2, 3, 4)
MEMBERSHIP = Membership(members(*NODES))
ENTRIES = tuple(
    AcceptedValue(Slot(slot), Ballot(1, NodeId(1)), b"entry %d of the first leader" % slot) for slot in SLOTS
)
WHOLE, VALUE, IDENTIFIER, BOTH = range(4)


@cache
def recovered(damages: tuple[int, ...], accepted: tuple[AcceptedValue, ...] = ENTRIES) -> Recovered:
    """Return the state that a node recovers after each record of ``accepted`` is corrupted by ``damages``."""
    disk = RecordDisk(MEMBERSHIP)
    disk.persist(Effects(promised=Ballot(1, NodeId(1)), accepted=list(accepted)))
    for record, damage in zip(accepted, damages, strict=True):
        if damage in (VALUE, BOTH):
            disk.damage_value(record.slot)
        if damage in (IDENTIFIER, BOTH):
            disk.damage_identifier(record.slot)
    return disk.recovered(32)


def recover(found: dict[int, Recovered]) -> tuple[dict[int, list[bytes]], dict[int, Paxos]]:
    """Start a Paxos core on each node's recovered state, elect the lowest node, and deliver all messages.

    Return each node's chosen values, and the cores. This bypasses the harness, which is too slow for 4,096
    clusters.
    """
    cores = {
        node: Paxos(PaxosConfig(node=NodeId(node)), state, rng=random.Random(node), now=0.0)
        for node, state in found.items()
    }
    logs = {node: {record.slot: record for record in state.accepted} for node, state in found.items()}
    chosen: dict[int, list[bytes]] = {node: [] for node in found}
    candidate = min(found)
    network: list[Envelope] = []
    now = 0.0

    def drain(node: int) -> None:
        effects = cores[node].drain()
        for record in effects.accepted:
            logs[node][record.slot] = record
        chosen[node].extend(record.value for record in effects.chosen)
        network.extend(effects.send_now)
        network.extend(effects.send_durable)
        for to, first, last in effects.send_entries:
            entries = tuple(logs[node][Slot(slot)] for slot in range(first, last + 1))
            network.append(Envelope(NodeId(node), to, Learned(cores[node].chosen, entries)))

    def talk() -> None:
        while network:
            envelope = network.pop(0)
            if envelope.to in cores:
                cores[envelope.to].step(envelope, now)
                drain(envelope.to)

    now = cores[candidate]._election_timer.ends_at
    for _ in range(3):  # the first tick starts the election; later ones retry unanswered requests
        cores[candidate].tick(now)
        drain(candidate)
        talk()
        now += 0.25
    return chosen, cores


def check(damages: dict[int, tuple[int, ...]], *, is_lost: tuple[bool, ...]) -> None:
    """Assert that nodes with these ``damages`` choose every entry before the first one flagged in ``is_lost``
    (no intact copy), and that the leader blocks there."""
    chosen, cores = recover({node: recovered(damage) for node, damage in damages.items()})
    whole = is_lost.index(True) if True in is_lost else len(ENTRIES)
    expected = [entry.value for entry in ENTRIES[:whole]]
    for node in damages:
        assert chosen[node] == expected, f"node {node} of {damages}"
    assert cores[1].role is Role.LEADER
    assert cores[1].can_propose is (whole == len(ENTRIES)), damages
    assert cores[1].waits_for == (None if whole == len(ENTRIES) else Slot(whole + 1))


@pytest.mark.long
def test_leader_recovers_entries_with_an_intact_copy_and_blocks_at_one_without() -> None:
    """The test of Alagappan et al. (FAST 2018): of 4,096 cases, 2,401 keep an intact copy of every entry."""
    patterns = list(itertools.product((WHOLE, VALUE), repeat=4))
    cases = recoverable = 0
    for combination in itertools.product(patterns, repeat=3):
        is_lost = tuple(all(damage) for damage in zip(*combination, strict=True))
        check(dict(zip(NODES, combination, strict=True)), is_lost=is_lost)
        cases += 1
        recoverable += not any(is_lost)
    assert (cases, recoverable) == (4_096, 2_401)


@pytest.mark.slow
@pytest.mark.parametrize("stride", [23, long(1)], ids=["some", "all"])
def test_one_intact_copy_recovers_an_entry_even_if_ballot_records_are_corrupt(stride: int) -> None:
    """Each copy of two entries is intact, or has a corrupt value, identifier (the record of its ballot) or
    both: 4,096 cases. No node has promised a higher ballot, so one intact value is always enough."""
    patterns = list(itertools.product((WHOLE, VALUE, IDENTIFIER, BOTH), repeat=2))
    for combination in list(itertools.product(patterns, repeat=3))[::stride]:
        padded = [(*damage, WHOLE, WHOLE) for damage in combination]
        is_lost = tuple(
            all(damage in (VALUE, BOTH) for damage in found) for found in zip(*padded, strict=True)
        )
        check(dict(zip(NODES, padded, strict=True)), is_lost=is_lost)


# The states that two leaders can leave in a slot: the ballot round accepted on nodes 1, 2 and 3, or 0 for
# none. Each value is numbered after its round.
HISTORIES = [
    history
    for history in itertools.product((0, 1, 2), repeat=3)
    # The second leader would have proposed the first one's value if phase 1 had found it. It proposed its
    # own, so the first value is on at most one node.
    if sum(ballot == 1 for ballot in history) <= 1
]


@pytest.mark.slow
@pytest.mark.parametrize("promisers", [(1, 2, 3), (1, 2), long((1, 3)), long((2, 3))], ids=str)
def test_possibly_chosen_value_is_never_replaced_under_any_corruption_of_its_slot(
    promisers: tuple[int, ...],
) -> None:
    """A value that may have been chosen is either chosen again or blocks the slot. It is never replaced."""
    waits = 0
    for history in HISTORIES:
        # The value of ballot 2.2 is chosen if a quorum accepted it, even if some of that quorum is down.
        may_be_chosen = sum(ballot == 2 for ballot in history) >= 2
        for damages in itertools.product((WHOLE, VALUE, IDENTIFIER, BOTH), repeat=3):
            states = {}
            for node, ballot, damage in zip(NODES, history, damages, strict=True):
                if node in promisers:
                    states[node] = one_slot(ballot, damage)
            chosen, cores = recover(states)
            values = {value for entries in chosen.values() for value in entries}
            assert len(values) <= 1
            if may_be_chosen:
                assert values <= {b"value 2"}, (history, damages)
            else:
                assert values <= {b"value 1", b"value 2", NOOP}, (history, damages)
            leader = cores[min(states)]
            waits += leader.waits_for is not None
            if not any(damages) and any(history):
                assert leader.can_propose
    assert waits > 50, "the damages are too mild to mean anything"


@cache
def one_slot(ballot: int, damage: int) -> Recovered:
    disk = RecordDisk(MEMBERSHIP)
    disk.persist(Effects(promised=Ballot(2, NodeId(2))))
    if ballot:
        entry = AcceptedValue(Slot(1), Ballot(ballot, NodeId(ballot)), b"value %d" % ballot)
        disk.persist(Effects(accepted=[entry]))
        if damage in (VALUE, BOTH):
            disk.damage_value(1)
        if damage in (IDENTIFIER, BOTH):
            disk.damage_identifier(1)
    return disk.recovered(32)


# -- storms --------------------------------------------------------------------------------

STORMS = int(os.environ.get("SYNOD_DAMAGE_STORMS", "40"))

STORM_CONFIGS = {
    "three": {"victims": 1},
    "five": {"nodes": 5, "victims": 2},
    "learner": {"learners": 1, "victims": 1, "window": 2},
}


@pytest.mark.slow
@pytest.mark.parametrize("config", sorted(STORM_CONFIGS))
@pytest.mark.parametrize(
    "seeds", [range(STORMS // 10), long(range(STORMS // 10, STORMS))], ids=["first", "rest"]
)
def test_cluster_stays_safe_and_live_under_random_corruption_of_a_minority(seeds: range, config: str) -> None:
    """Despite thousands of flipped bits and lost or swapped records, the nodes agree and keep committing."""
    damages = 0
    for seed in seeds:
        storm = DamageStorm(seed, **STORM_CONFIGS[config])
        try:
            storm.run()
        except AssertionError as error:
            raise AssertionError(
                f"DamageStorm({seed}, **{STORM_CONFIGS[config]}).run() fails: {error}"
            ) from error
        damages += storm.damages
    assert damages > 20 * len(seeds), "these storms are too mild"


@pytest.mark.parametrize(
    "seeds", [range(STORMS // 10), long(range(STORMS // 10, STORMS))], ids=["first", "rest"]
)
def test_cluster_stays_safe_under_random_corruption_of_all_nodes(seeds: range) -> None:
    """With corruption on every node the cluster may block, but must never choose two values for a slot."""
    for seed in seeds:
        storm = DamageStorm(seed, victims=3)
        try:
            storm.inject_faults(300)
        except AssertionError as error:
            raise AssertionError(
                f"DamageStorm({seed}, victims=3).inject_faults(300) fails: {error}"
            ) from error


# -- scripted cases ------------------------------------------------------------------------


def chosen_by_1_and_2() -> Cluster:
    """Return a cluster in which leader 1 got a value chosen with node 2, and node 3 received nothing."""
    cluster = Cluster(3, disk_class=RecordDisk, apply_probability=0.0)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"precious")
    cluster.talk(1, 2)
    cluster.lose()
    return cluster


def disk(cluster: Cluster, node: int) -> RecordDisk:
    found = cluster.hosts[node].disk
    assert isinstance(found, RecordDisk)
    return found


def restart(cluster: Cluster, node: int) -> None:
    cluster.hosts[node].crash()
    cluster.hosts[node].start()


def test_corrupt_accepted_value_is_not_treated_as_an_empty_slot() -> None:
    cluster = chosen_by_1_and_2()
    disk(cluster, 2).damage_value(1)
    restart(cluster, 2)
    assert list(cluster[2].lost) == [1]
    cluster.campaign(3, 2)
    assert cluster[3].role is Role.LEADER
    assert cluster[3].waits_for == 1 and not cluster[3].can_propose
    # Node 1 reconnects, and its intact copy unblocks the slot.
    assert cluster.run(10.0, until=lambda: cluster.settled() and cluster.leader() is not None)
    assert cluster.checker.values == {1: b"precious"}
    assert not cluster[2].lost
    restart(cluster, 2)
    assert not cluster[2].lost, "what was learned repaired the record"


def test_corrupt_slot_is_reused_once_a_quorum_reports_it_empty() -> None:
    """Only node 1 accepted its own proposal. A quorum of empty slots proves that it was not chosen."""
    cluster = Cluster(3, disk_class=RecordDisk)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"never chosen")
    cluster.lose()
    disk(cluster, 1).damage_value(1)
    restart(cluster, 1)
    cluster.campaign(2, 1)
    assert cluster[2].waits_for == 1, "with node 3 unheard it may have been chosen"
    assert cluster.run(10.0, until=lambda: cluster.leader() is not None)
    cluster.propose(b"next")
    assert cluster.checker.values[Slot(1)] in (NOOP, b"next")


def test_retransmitted_accept_repairs_a_corrupt_record() -> None:
    cluster = Cluster(3, disk_class=RecordDisk)
    cluster.campaign(1, 2, 3)
    cluster.hosts[1].propose(b"value")
    accepts = [envelope for envelope in cluster.network if envelope.to == 2]
    cluster.talk(1, 2)
    disk(cluster, 2).applied = Slot(0)
    disk(cluster, 2).damage_value(1)
    restart(cluster, 2)
    assert list(cluster[2].lost) == [1]
    for envelope in accepts:  # at the same ballot as the corrupt record
        cluster.deliver(envelope)
    assert not cluster[2].lost
    restart(cluster, 2)
    assert not cluster[2].lost


def test_learner_with_the_chosen_value_unblocks_a_corrupt_slot() -> None:
    """Neither remaining voter has an intact copy, but a learner has folded the entry."""
    cluster = Cluster(3, learners=1, disk_class=RecordDisk, apply_probability=0.0)
    cluster.campaign(1, 2, 4)
    cluster.hosts[1].propose(b"precious")
    cluster.talk(1, 2, 4)
    cluster.now += 0.1
    cluster.hosts[1].tick()
    cluster.talk(1, 2, 4)
    assert cluster[4].chosen == 1
    cluster.lose()
    for node in (1, 2):
        disk(cluster, node).damage_value(1)
    cluster.hosts[1].crash()
    restart(cluster, 2)
    assert cluster.run(20.0, until=lambda: cluster.leader() is not None and cluster.settled())
    assert cluster.checker.values[Slot(1)] == b"precious"
    assert cluster.hosts[2].folded >= 1 and cluster.hosts[3].folded >= 1


def test_a_node_that_lost_both_copies_of_its_promise_stays_down() -> None:
    cluster = chosen_by_1_and_2()
    for key in disk(cluster, 2).keys((b"p", b"q")):
        disk(cluster, 2).flip(key, 50)
    restart(cluster, 2)
    assert not cluster.hosts[2].up
    assert cluster.run(20.0, until=lambda: cluster.leader() is not None and cluster.settled())
    assert cluster.checker.values[Slot(1)] == b"precious"


def test_promise_split_over_several_messages_reports_every_corrupt_slot() -> None:
    values = [AcceptedValue(Slot(slot), Ballot(1, NodeId(1)), b"x" * 10) for slot in range(1, 9)]
    disk = RecordDisk(MEMBERSHIP)
    disk.persist(Effects(promised=Ballot(1, NodeId(1)), accepted=values))
    for slot in (2, 3, 5, 8):
        disk.damage_value(slot)
    core = Paxos(
        PaxosConfig(node=NodeId(2), message_bytes_max=20), disk.recovered(32), rng=random.Random(1), now=0.0
    )
    sent = []
    while not sent or sent[-1].more:
        first = Slot(sent[-1].last + 1 if sent else 1)
        core.step(Envelope(NodeId(3), NodeId(2), Prepare(Ballot(2, NodeId(3)), first)), 0.0)
        sent += [envelope.message for envelope in core.drain().send_durable]
    pages = [message for message in sent if isinstance(message, Promise)]
    assert len(pages) == len(sent)
    assert [slot for page in pages for slot, _b, _v in page.accepted] == [1, 4, 6, 7]
    assert [lost for page in pages for lost in page.lost] == [
        LostValue(Slot(slot), Ballot(1, NodeId(1))) for slot in (2, 3, 5, 8)
    ]
    reach = 0
    for page in pages[:-1]:
        assert page.first == reach + 1
        assert page.last is not None
        reach = page.last
    assert pages[-1].last is None and pages[-1].first == 9


def test_recovery_from_an_empty_disk_finds_no_accepted_or_corrupt_values() -> None:
    found = LogStore(MemoryStorage(), Limits()).recover(Slot(0), MEMBERSHIP, 32)
    assert found.lost == () and found.accepted == ()
