"""Scripted failure scenarios, one for each planted bug and named after it (``planted.py``).

A scenario must pass on the unmodified core and fail with its bug planted. Most failures are raised by the
harness's ``Checker``, which compares the state of all nodes.

"old" is the value of an earlier leader, and "new" that of its successor. The first leader is node 1 unless
noted; ``campaign(2, 3)`` elects node 2 with the vote of node 3.
"""

from collections.abc import Callable

from journal.entries import pack_membership
from journal.paxos.config import Role
from journal.paxos.membership import Membership
from journal.paxos.messages import (
    Accept,
    Accepted,
    AcceptedValue,
    Envelope,
    Heartbeat,
    Learn,
    Learned,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    ReadIndexReply,
)
from journal.storage.records import ACCEPTED, PROMISED, PROMISED_COPY, number_key
from journal.types import NodeId, Slot
from tests.journal.paxos.damage import RecordDisk
from tests.journal.paxos.harness import Cluster, members

SCENARIOS: dict[str, Callable[[], None]] = {}
ELECTION = (PreVote, PreVoteReply, Prepare, Promise)
PHASE_2 = (Accept, Accepted)


def scenario(story: Callable[[], None]) -> Callable[[], None]:
    SCENARIOS[story.__name__] = story
    return story


def nodes(cluster: Cluster) -> range:
    return range(1, len(cluster.hosts) + 1)


def chosen_by_1_and_2(cluster: Cluster, value: bytes = b"old") -> None:
    """Choose ``value`` under leader 1. Node 2 accepts it without learning that it is chosen; 3 misses it."""
    cluster.campaign(1, 2)
    cluster.lose()
    assert cluster.hosts[1].propose(value) is not None
    cluster.talk(1, 2, kinds=PHASE_2)
    cluster.lose()


# -- acceptor ----------------------------------------------------------------------------


@scenario
def accepts_below_its_promise() -> None:
    cluster = Cluster(3)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"old")
    late = cluster.lose(sender=1, to=3, kind=Accept)
    cluster.lose()
    cluster.campaign(2, 3)
    cluster.hosts[2].propose(b"new")
    cluster.talk(2, 3, kinds=PHASE_2)
    for envelope in late:
        cluster.deliver(envelope)
    cluster.talk(1, 3)
    assert cluster.checker.values == {1: b"new"}
    assert cluster[1].role is Role.FOLLOWER  # it received a Nack


@scenario
def promises_below_its_promise() -> None:
    cluster = Cluster(3)
    cluster.campaign(1, 3, kinds=(PreVote, PreVoteReply))
    late = cluster.lose(sender=1, to=3, kind=Prepare)
    assert late
    cluster.campaign(2, 3)
    cluster.hosts[2].propose(b"new")
    cluster.talk(2, 3, kinds=PHASE_2)
    for envelope in late:
        cluster.deliver(envelope)
    cluster.talk(1, 3)
    assert cluster[3].ballot.node == 2


@scenario
def forgets_its_promise_in_a_crash() -> None:
    cluster = Cluster(3)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"old")
    late = cluster.lose(sender=1, to=3, kind=Accept)
    cluster.campaign(2, 3, kinds=ELECTION)
    cluster.hosts[3].crash()
    cluster.hosts[3].start()
    for envelope in late:
        cluster.deliver(envelope)
    cluster.talk(1, 3, kinds=PHASE_2)
    cluster.hosts[2].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.checker.values == {1: b"new"}


@scenario
def forgets_what_it_accepted_in_a_crash() -> None:
    cluster = Cluster(3)
    chosen_by_1_and_2(cluster)
    cluster.hosts[2].crash()
    cluster.hosts[2].start()
    cluster.campaign(2, 3)
    cluster.hosts[2].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.checker.values == {1: b"old", 2: b"new"}


@scenario
def sends_votes_before_the_fsync() -> None:
    cluster = Cluster(3, sync_at_once=False)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"old")
    cluster.hosts[1].sync()
    cluster.talk(1, 2, sync=False)
    cluster.hosts[2].crash()
    cluster.hosts[2].start()
    cluster.lose()
    cluster.campaign(2, 3)
    cluster.hosts[2].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.checker.values == {1: b"new"}


@scenario
def counts_its_own_acceptance_before_it_is_durable() -> None:
    cluster = Cluster(3, sync_at_once=False)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"old")
    cluster.deliver_all(lambda e: e.to == 2)
    cluster.hosts[2].sync()
    cluster.deliver_all(lambda e: e.to == 1 and e.sender == 2)
    cluster.hosts[1].crash()
    cluster.hosts[1].start()
    cluster.lose()
    cluster.campaign(3, 1)
    cluster.hosts[3].propose(b"new")
    cluster.talk(1, 3)
    assert cluster.checker.values == {1: b"new"}


@scenario
def promise_leaves_out_what_it_accepted() -> None:
    cluster = Cluster(3)
    chosen_by_1_and_2(cluster)
    cluster.campaign(3, 2)
    cluster.hosts[3].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.checker.values == {1: b"old", 2: b"new"}


def stray_value_at_3(cluster: Cluster) -> None:
    """Node 3 alone accepts "stray" at ballot 1.3. Then node 1 gets "good" chosen at 2.1 with node 2, which
    does not learn that it is chosen."""
    cluster.campaign(3, 2)
    cluster.hosts[3].propose(b"stray")
    cluster.lose()
    cluster.campaign(1, 2)
    cluster.lose()
    cluster.hosts[1].propose(b"good")
    cluster.talk(1, 2, kinds=PHASE_2)
    cluster.lose()
    assert cluster.checker.values == {1: b"good"}


@scenario
def learning_lowers_the_ballot_of_what_it_accepted() -> None:
    cluster = Cluster(3, apply_probability=0.0)
    stray_value_at_3(cluster)
    learned = Learned(Slot(1), (AcceptedValue(Slot(1), cluster[1].ballot, b"good"),))
    cluster.deliver(Envelope(NodeId(1), NodeId(2), learned))
    assert cluster[2].chosen == 1
    cluster.hosts[2].crash()
    cluster.hosts[2].start()
    assert cluster[2].chosen == 0  # only its accepted value survived the crash
    cluster.campaign(3, 2)
    assert cluster.checker.values == {1: b"good"}
    assert cluster[3].chosen == 1


# -- candidate ---------------------------------------------------------------------------


@scenario
def prepares_before_its_own_promise_is_durable() -> None:
    """A candidate that crashes before its own promise is durable must not have used that ballot. Duplicated
    pre-vote replies make it start phase 1 with the same ballot after its restart."""
    cluster = Cluster(3, sync_at_once=False)
    cluster.campaign(1, kinds=())
    cluster.deliver_all(lambda e: isinstance(e.message, PreVote))
    duplicates = cluster.lose(to=1, kind=PreVoteReply)
    for envelope in duplicates:
        cluster.deliver(envelope)
    for _ in range(3):
        cluster.deliver_all(lambda e: e.to != 1)
        cluster.hosts[2].sync()
        cluster.hosts[3].sync()
        cluster.deliver_all(lambda e: e.to == 1)
    cluster.hosts[1].propose(b"old")  # succeeds only if its Prepare was sent too early
    cluster.lose()
    cluster.hosts[1].crash()
    cluster.hosts[1].start()
    cluster.time_out(1)
    for envelope in duplicates:
        cluster.deliver(envelope)
    cluster.talk(1, 2, 3)
    cluster.hosts[1].propose(b"new")
    cluster.talk(1, 2, 3)
    assert cluster.checker.values == {1: b"new"}


@scenario
def leads_without_a_quorum_of_promises() -> None:
    promise_leaves_out_what_it_accepted()


@scenario
def takes_a_promise_with_a_page_missing() -> None:
    cluster = Cluster(3, message_bytes_max=1)
    chosen_by_1_and_2(cluster, b"old 1")
    for value in (b"old 2", b"old 3"):
        cluster.hosts[1].propose(value)
    cluster.talk(1, 2, kinds=PHASE_2)
    cluster.lose()
    cluster.hosts[2].crash()
    cluster.hosts[2].disk.applied = Slot(0)
    cluster.hosts[2].start()
    cluster.campaign(3, 2, kinds=(PreVote, PreVoteReply, Prepare))
    cluster.lose(sender=2, to=3, kind=Promise)
    # All pages at once, so that one can be left out.
    pages = [
        Envelope(NodeId(2), NodeId(3), page) for page in cluster[2]._acceptor.promises(Slot(1), Slot(0), 1)
    ]
    assert len(pages) == 4  # three values, and the last page
    for page in pages[1:]:
        cluster.deliver(page)
    cluster.hosts[3].propose(b"too early")
    cluster.talk(2, 3)
    cluster.now += 0.3
    cluster.hosts[3].tick()
    cluster.talk(2, 3)
    cluster.hosts[3].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.checker.values == {1: b"old 1", 2: b"old 2", 3: b"old 3", 4: b"new"}


@scenario
def takes_any_reported_value_instead_of_the_highest_ballot() -> None:
    cluster = Cluster(3)
    stray_value_at_3(cluster)
    cluster.campaign(3, 2)
    assert cluster[3].chosen == 1
    assert cluster.checker.values == {1: b"good"}


@scenario
def ignores_that_a_promiser_knows_more_slots_chosen() -> None:
    cluster = Cluster(3)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"old")
    cluster.talk(1, 2)
    assert cluster[2].chosen == 1
    cluster.lose()
    cluster.campaign(3, 2, kinds=ELECTION)
    assert cluster[3].role is Role.LEADER
    cluster.hosts[3].propose(b"too early")
    cluster.talk(2, 3)
    assert cluster.hosts[3].propose(b"new") == 2
    cluster.talk(2, 3)
    assert cluster.checker.values == {1: b"old", 2: b"new"}


# -- leader ------------------------------------------------------------------------------


@scenario
def ignores_the_values_found_in_phase_1() -> None:
    promise_leaves_out_what_it_accepted()


@scenario
def counts_accepted_of_any_ballot() -> None:
    cluster = Cluster(3, sync_at_once=False)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"old")
    cluster.deliver_all(lambda e: e.to == 2)
    cluster.hosts[2].sync()
    late = cluster.lose(sender=2, to=1, kind=Accepted)
    assert late
    cluster.hosts[1].crash()  # and forgets "old"
    cluster.hosts[1].start()
    cluster.lose()
    cluster.campaign(1, 3)
    cluster.hosts[1].propose(b"new")
    cluster.hosts[1].sync()
    for envelope in late:
        cluster.deliver(envelope)
    cluster.lose()
    cluster.campaign(2, 3)
    assert cluster.checker.values == {1: b"old"}  # the only value that any quorum accepted


@scenario
def counts_accepted_of_nodes_without_a_vote() -> None:
    cluster = Cluster(3, learners=1)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"old")
    cluster.talk(1, 4)
    cluster.lose()
    cluster.campaign(2, 3)
    cluster.hosts[2].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.checker.values == {1: b"new"}


@scenario
def chooses_below_a_quorum() -> None:
    cluster = Cluster(3)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"old")
    cluster.lose()
    cluster.campaign(2, 3)
    cluster.hosts[2].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.checker.values == {1: b"new"}


@scenario
def applies_a_new_membership_immediately() -> None:
    """A new membership must not apply early: slot 1 makes 1, 4 and 5 the voters from slot 3 on, so slot 2
    still needs a quorum of 1, 2 and 3."""
    cluster = Cluster(3, learners=2, window_slots_max=2)
    second = pack_membership(Membership(members(1, 4, 5)).pack())
    chosen_by_1_and_2(cluster, second)
    cluster.now += 0.3
    cluster.hosts[1].tick()
    cluster.talk(1, 4)
    cluster.hosts[1].propose(b"old")
    cluster.talk(1, 4)
    cluster.lose()
    cluster.campaign(2, 3, kinds=ELECTION)
    cluster.talk(2, 3)
    cluster.hosts[2].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.checker.values == {1: second, 2: b"new"}


@scenario
def proposes_under_a_membership_that_has_not_promised() -> None:
    """Slot 1 makes 2, 4 and 5 the voters from slot 3 on. They elect node 4, which gets slot 3 chosen. Node 2
    misses this, is elected by the old voters, and needs a promise from 4 or 5 before proposing slot 3."""
    cluster = Cluster(3, learners=2, window_slots_max=2)
    second = pack_membership(Membership(members(2, 4, 5)).pack())
    cluster.campaign(1, 3)
    cluster.lose()
    for value in (second, b"two"):
        cluster.hosts[1].propose(value)
        cluster.talk(1, 3, kinds=PHASE_2)
    cluster.lose()
    cluster.now += 0.3
    cluster.hosts[4].tick()
    cluster.deliver(Envelope(NodeId(4), NodeId(1), Learn(Slot(1), Slot(9))))
    cluster.talk(1, 4)
    assert cluster[4].chosen == 2
    cluster.campaign(4, 5)
    cluster.hosts[4].propose(b"old")
    cluster.talk(4, 5, kinds=PHASE_2)
    assert cluster.checker.values[Slot(3)] == b"old"
    cluster.lose()

    for _ in range(2):  # twice, for a ballot above that of 4
        cluster.campaign(2, 3, kinds=ELECTION)
        cluster.lose()
    assert cluster[2].ballot > cluster[4].ballot
    for _ in range(3):
        cluster.now += 0.3
        cluster.hosts[2].tick()
        cluster.talk(2, 3)
    assert cluster[2].chosen == 2
    cluster.hosts[2].propose(b"new")
    for _ in range(3):
        cluster.now += 0.3
        cluster.hosts[2].tick()
        cluster.talk(2, 4)
    assert cluster[2].chosen == 3
    assert cluster.checker.values[Slot(3)] == b"old"


# -- learner -----------------------------------------------------------------------------


@scenario
def follower_chooses_without_a_ballot_match() -> None:
    cluster = Cluster(3)
    stray_value_at_3(cluster)
    cluster.now += 0.2
    cluster.hosts[1].tick()
    cluster.deliver_all(lambda e: e.to == 3 and isinstance(e.message, Heartbeat))
    assert cluster[3].chosen == 0
    cluster.talk(1, 3)  # node 3 sends a Learn
    assert cluster[3].chosen == 1
    assert cluster.checker.values == {1: b"good"}


@scenario
def shell_answers_learn_before_it_has_persisted() -> None:
    """Node 2 must not answer a Learn with a stale value from its disk. It has "old" (ballot 1.3) on disk and
    "new" (2.1) still unsynced, when it learns that slot 1 is chosen and receives a Learn for it."""
    cluster = Cluster(3, sync_at_once=False)
    cluster.campaign(3, 2)
    cluster.hosts[3].propose(b"old")
    cluster.deliver_all(lambda e: e.to == 2)
    cluster.hosts[2].sync()
    cluster.hosts[3].crash()  # and forgets "old"
    cluster.hosts[3].start()
    cluster.lose()
    cluster.campaign(1, 3)
    cluster.lose()
    cluster.hosts[1].propose(b"new")
    to_2 = cluster.lose(to=2, kind=Accept)
    cluster.talk(1, 3, kinds=PHASE_2)
    cluster.lose()
    for envelope in to_2:
        cluster.deliver(envelope)
    cluster.deliver(Envelope(NodeId(1), NodeId(2), Heartbeat(cluster[1].ballot, Slot(1), 0)))
    assert cluster[2].chosen == 1
    cluster.deliver(Envelope(NodeId(3), NodeId(2), Learn(Slot(1), Slot(1))))
    cluster.deliver_all(lambda e: e.to == 3)
    cluster.hosts[2].sync()
    cluster.deliver_all(lambda e: e.to == 3)
    assert cluster[3].chosen == 1
    assert cluster.checker.values == {1: b"new"}


# -- reads -------------------------------------------------------------------------------


def deposed_without_knowing(cluster: Cluster) -> None:
    """Node 1 still considers itself leader, although 2 has since been elected by 3 and committed a value."""
    cluster.campaign(1, 2)
    cluster.lose()
    for _ in range(3):
        cluster.hosts[1].read(len(cluster.checker.reads) + 1)
        cluster.talk(1, 2)
    cluster.lose()
    cluster.campaign(2, 3)
    cluster.hosts[2].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.checker.folded_max == 1
    assert cluster[1].role is Role.LEADER


@scenario
def answers_reads_without_a_probe() -> None:
    cluster = Cluster(3)
    deposed_without_knowing(cluster)
    cluster.hosts[1].read(100)
    assert (1, 100) not in cluster.checker.answers
    cluster.talk(1, 2, 3)
    assert cluster.checker.answers[NodeId(1), 100] is None  # and its shell will ask node 2


@scenario
def counts_replies_to_an_earlier_probe() -> None:
    answers_reads_without_a_probe()


@scenario
def acknowledges_probes_below_its_promise() -> None:
    cluster = Cluster(3)
    deposed_without_knowing(cluster)
    cluster.lose()
    cluster.hosts[1].read(100)
    cluster.talk(1, 3)
    assert cluster.checker.answers[NodeId(1), 100] is None


@scenario
def serves_reads_before_leader_recovery_ends() -> None:
    cluster = Cluster(3)
    chosen_by_1_and_2(cluster)
    cluster.campaign(2, 3, kinds=ELECTION)
    assert cluster[2].role is Role.LEADER
    cluster.hosts[2].read(1)
    cluster.deliver_all(lambda e: not isinstance(e.message, PHASE_2))
    assert not cluster.checker.answers
    cluster.talk(2, 3)
    assert cluster.checker.answers == {(NodeId(2), 1): Slot(1)}


@scenario
def numbers_reads_from_one_after_every_restart() -> None:
    cluster = Cluster(3)
    cluster.campaign(1, 2)
    cluster.talk(1, 2, 3)
    cluster.hosts[2].read(1)
    cluster.deliver_all(lambda e: not isinstance(e.message, ReadIndexReply))
    late = cluster.lose(kind=ReadIndexReply)
    assert late
    cluster.hosts[2].crash()
    cluster.hosts[2].start()
    cluster.hosts[1].propose(b"new")
    cluster.talk(1, 2, 3)
    cluster.now += 0.2
    cluster.hosts[1].tick()
    cluster.talk(1, 2, 3)
    cluster.hosts[2].read(2)
    for envelope in late:
        cluster.deliver(envelope)
    assert not cluster.checker.answers
    cluster.talk(1, 2, 3)
    assert cluster.checker.answers == {(NodeId(2), 2): Slot(1)}


# -- liveness ------------------------------------------------------------------------------


@scenario
def grants_pre_votes_while_a_leader_lives() -> None:
    """The link between leader 1 and node 3 is down. Node 3 must not depose the leader, and must keep up."""
    cluster = Cluster(3)
    leader = cluster.elect(1)
    ballot = cluster[leader].ballot
    cluster.cut_link(1, 3)
    for number in range(20):
        cluster.propose(b"%d" % number)
        cluster.run(0.3)
    assert cluster[1].role is Role.LEADER
    assert cluster[1].ballot == ballot
    assert cluster.run(1.0, until=cluster.settled)


@scenario
def learns_from_the_leader_only() -> None:
    grants_pre_votes_while_a_leader_lives()


@scenario
def skips_check_quorum() -> None:
    """The leader can send but not receive. It must step down so that another node can lead."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut_link(2, 1, both=False)
    cluster.cut_link(3, 1, both=False)
    assert cluster.run(5.0, until=lambda: cluster.leader() in (2, 3))
    cluster.propose(b"new")
    assert cluster.leader() in (2, 3)


@scenario
def sends_accepts_only_once() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    host = cluster.hosts[1]
    host.propose(b"lost at first")
    cluster.lose(kind=Accept)
    assert cluster.run(1.0, until=lambda: host.folded == 1)


@scenario
def sends_prepares_only_once() -> None:
    cluster = Cluster(3)
    cluster.campaign(1, 2, kinds=(PreVote, PreVoteReply))
    assert cluster.lose(kind=Prepare)
    ballot = cluster[1].ballot
    cluster.now += 0.3
    cluster.hosts[1].tick()
    cluster.talk(1, 2)
    assert cluster[1].role is Role.LEADER
    assert cluster[1].ballot == ballot


@scenario
def waits_forever_to_learn_from_a_dead_acceptor() -> None:
    """Node 1 gets slot 1 chosen, announces that to 2 and crashes. Node 3 is elected by 2 and must learn slot
    1. Then 2 restarts and no longer knows that the slot is chosen, so 3 must repeat phase 1."""
    cluster = Cluster(3, apply_probability=0.0)
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"old")
    cluster.talk(1, 2)
    assert cluster[2].chosen == 1
    cluster.lose()
    cluster.hosts[1].crash()
    cluster.campaign(3, 2, kinds=ELECTION)
    assert cluster[3].role is Role.LEADER
    cluster.hosts[2].crash()
    cluster.hosts[2].start()
    cluster.lose()
    assert cluster.propose(b"new", seconds=20.0) == 2
    assert cluster.checker.values[Slot(1)] == b"old"


@scenario
def leader_ignores_nacks() -> None:
    """Node 3 has promised its own abandoned ballot and 2 is down, so leader 1 needs 3. It must regain that
    vote promptly, with a higher ballot."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run(1.0)
    cluster.hosts[2].crash()
    cluster[3]._start_phase1()  # as after a TakeOver or a delayed pre-vote
    cluster.hosts[3].drain()
    cluster.lose(sender=3)
    cluster.hosts[3].crash()
    cluster.hosts[3].start()
    cluster.propose(b"new", seconds=0.8)
    assert cluster.leaders() == [1]


@scenario
def a_transfer_never_gives_up() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(b"before")
    cluster.run(0.5)
    cluster.cut_link(1, 2, both=False)  # the TakeOver cannot reach node 2
    cluster[1].transfer(NodeId(2), cluster.now)
    assert not cluster[1].can_propose
    assert cluster.hosts[1].propose(b"meanwhile") is None
    assert cluster.run(1.1, until=lambda: cluster[1].can_propose)
    cluster.propose(b"after")
    assert cluster.leaders() == [1]


@scenario
def hands_over_to_a_node_that_lacks_entries() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run(0.5)
    cluster.cut_link(1, 2, both=False)
    cluster.propose(b"unknown to 2")
    cluster.heal()
    cluster[1].transfer(NodeId(2), cluster.now)
    cluster.hosts[1].drain()
    assert cluster.run(1.0, until=lambda: cluster[2].role is not Role.FOLLOWER)
    assert cluster[2].chosen == 1  # it caught up before starting phase 1


# -- damaged records ---------------------------------------------------------------------


def with_records(nodes: int = 3) -> Cluster:
    """Return a cluster whose disks can be corrupted, and whose nodes relearn all slots after a restart."""
    return Cluster(nodes, disk_class=RecordDisk, apply_probability=0.0)


def disk_of(cluster: Cluster, node: int) -> RecordDisk:
    disk = cluster.hosts[node].disk
    assert isinstance(disk, RecordDisk)
    return disk


def restart(cluster: Cluster, node: int) -> None:
    cluster.hosts[node].crash()
    cluster.hosts[node].start()


def damaged_on_2(*slots: int, identifiers: bool = False) -> Cluster:
    """Return a cluster in which 1 and 2 chose slots 1 to 3, and ``slots`` were then corrupted on node 2."""
    cluster = with_records()
    cluster.campaign(1, 2)
    for value in (b"one", b"two", b"three"):
        cluster.hosts[1].propose(value)
    cluster.talk(1, 2, kinds=PHASE_2)
    cluster.lose()
    for slot in slots:
        disk_of(cluster, 2).damage_value(slot)
        if identifiers:
            disk_of(cluster, 2).damage_identifier(slot)
    restart(cluster, 2)
    return cluster


def assert_chosen_values_survive(cluster: Cluster) -> None:
    """Elect node 3, which has no values, with the promise of 2; then reconnect 1. No value may change."""
    cluster.campaign(3, 2)
    cluster.hosts[3].propose(b"new")
    cluster.talk(2, 3)
    assert cluster.run(20.0, until=lambda: cluster.leader() is not None and cluster.settled())
    assert [cluster.checker.values[Slot(slot)] for slot in (1, 2, 3)] == [b"one", b"two", b"three"]


@scenario
def treats_a_corrupt_record_as_an_empty_slot() -> None:
    assert_chosen_values_survive(damaged_on_2(2))


@scenario
def believes_a_record_with_a_bad_checksum() -> None:
    cluster = damaged_on_2()
    disk_of(cluster, 1).damage_value(2)
    cluster.hosts[2].crash()
    cluster.run(3.0)  # node 3 learns the chosen values from 1
    cluster.hosts[2].start()
    assert cluster.run(20.0, until=lambda: cluster.leader() is not None and cluster.settled())
    assert cluster.hosts[3].folded >= 3


@scenario
def drops_what_follows_a_damaged_record() -> None:
    assert_chosen_values_survive(damaged_on_2(2))


@scenario
def overlooks_a_missing_log_record() -> None:
    cluster = damaged_on_2()
    disk = disk_of(cluster, 2)
    assert disk.lose(number_key(ACCEPTED, 2))
    restart(cluster, 2)
    assert_chosen_values_survive(cluster)


@scenario
def ignores_lost_slots_in_a_promise() -> None:
    assert_chosen_values_survive(damaged_on_2(1, 2, 3))


def two_values() -> Cluster:
    """Node 3 alone accepts "old" at its own ballot. Later, 1 and 2 choose "new" in the same slot."""
    cluster = with_records()
    cluster.campaign(3, 2)
    cluster.hosts[3].propose(b"old")
    cluster.lose()
    cluster.campaign(1, 2)
    cluster.hosts[1].propose(b"new")
    cluster.talk(1, 2, kinds=PHASE_2)
    cluster.lose()
    assert cluster.checker.values == {1: b"new"}
    return cluster


def assert_new_value_survives(cluster: Cluster) -> None:
    cluster.campaign(3, 2)
    cluster.talk(2, 3)
    assert cluster.run(20.0, until=lambda: cluster.leader() is not None and cluster.settled())
    assert cluster.checker.values[Slot(1)] == b"new"


@scenario
def proposes_the_next_best_value_of_a_damaged_slot() -> None:
    cluster = two_values()
    disk_of(cluster, 2).damage_value(1)
    restart(cluster, 2)
    assert_new_value_survives(cluster)


@scenario
def settles_a_corrupt_slot_without_enough_promises() -> None:
    assert_chosen_values_survive(damaged_on_2(2))


@scenario
def bounds_an_unknown_ballot_by_zero() -> None:
    cluster = two_values()
    disk_of(cluster, 2).damage_value(1)
    disk_of(cluster, 2).damage_identifier(1)
    restart(cluster, 2)
    assert_new_value_survives(cluster)


@scenario
def reads_the_lower_copy_of_its_promise() -> None:
    cluster = with_records()
    cluster.campaign(1, 3)
    cluster.hosts[1].propose(b"old")
    late = cluster.lose(sender=1, to=3, kind=Accept)
    older = disk_of(cluster, 3).storage.get(PROMISED)
    cluster.campaign(2, 3, kinds=ELECTION)
    disk_of(cluster, 3).storage.write_now([(PROMISED, older)], sync=True)  # simulates a lost write
    restart(cluster, 3)
    for envelope in late:
        cluster.deliver(envelope)
    cluster.talk(1, 3, kinds=PHASE_2)
    assert cluster.hosts[1].folded == 0, "what node 1 proposed is refused"


@scenario
def votes_after_losing_its_promise() -> None:
    cluster = with_records()
    cluster.campaign(1, 3)
    cluster.hosts[1].propose(b"old")
    late = cluster.lose(sender=1, to=3, kind=Accept)
    cluster.campaign(2, 3, kinds=ELECTION)
    for key in (PROMISED, PROMISED_COPY):
        disk_of(cluster, 3).flip(key, 60)
    restart(cluster, 3)
    for envelope in late:
        cluster.deliver(envelope)
    cluster.talk(1, 3, kinds=PHASE_2)
    assert cluster.hosts[1].folded == 0
    assert not cluster.hosts[3].up


@scenario
def stops_requesting_promises_for_a_corrupt_slot() -> None:
    cluster = damaged_on_2(2)
    cluster.campaign(3, 2)
    assert not cluster[3].can_propose
    cluster.lose()
    ballot = cluster[3].ballot
    assert cluster.run(2.0, until=lambda: cluster[3].can_propose)
    assert cluster[3].ballot == ballot
