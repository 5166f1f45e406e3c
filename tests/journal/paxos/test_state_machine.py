"""Randomized cluster tests: Hypothesis injects faults and shrinks failures; then the cluster must recover.

The network loses, duplicates, reorders and delays messages, and crashes lose unsynced writes.
``harness.Checker`` asserts throughout: one value per slot, chosen in order and never changed; promises that
never decrease; one value per ballot; no stale reads. ``Storm`` runs do the same from plain seeds, without
shrinking but much faster.
"""

import os

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from journal.entries import pack_membership
from journal.paxos.config import Role
from journal.paxos.membership import Membership
from journal.paxos.messages import Accept, Accepted
from journal.types import NodeId
from tests.harness.sets import long
from tests.journal.paxos.harness import Cluster, Host, members
from tests.journal.paxos.storm import Storm

pytestmark = pytest.mark.slow


ANY = st.integers(0, 10_000)


class ClusterMachine(RuleBasedStateMachine):
    """A Hypothesis state machine whose rules are faults and requests on a cluster of Paxos cores. Each rule
    takes its random numbers modulo the number of choices, so that every draw is valid."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster = Cluster(3, start=False)
        self.numbers = 0

    @initialize(
        nodes=st.sampled_from((3, 3, 3, 5, 2, 1)),
        learners=st.sampled_from((0, 0, 1)),
        seed=ANY,
        window=st.integers(1, 5),
    )
    def start(self, nodes: int, learners: int, seed: int, window: int) -> None:
        self.cluster = Cluster(
            nodes,
            learners=learners,
            seed=seed,
            sync_at_once=False,
            apply_probability=0.5,
            window_slots_max=window,
            message_bytes_max=8,
            learn_slots_max=4,
        )

    def pick(self, choice: int, *, up: bool = True) -> Host | None:
        hosts = [host for _node, host in sorted(self.cluster.hosts.items()) if host.up is up]
        return hosts[choice % len(hosts)] if hosts else None

    def number(self) -> int:
        self.numbers += 1
        return self.numbers

    # -- the network -------------------------------------------------------------------

    @precondition(lambda self: self.cluster.network)
    @rule(choice=ANY)
    def deliver_any(self, choice: int) -> None:
        network = self.cluster.network
        self.cluster.deliver(network.pop(choice % len(network)))

    @precondition(lambda self: self.cluster.network)
    @rule(count=st.integers(1, 30))
    def deliver_in_order(self, count: int) -> None:
        for _ in range(count):
            if self.cluster.network:
                self.cluster.deliver(self.cluster.network.pop(0))

    @rule(one=ANY, other=ANY)
    def talk(self, one: int, other: int) -> None:
        nodes = sorted(self.cluster.hosts)
        self.cluster.talk(nodes[one % len(nodes)], nodes[other % len(nodes)])

    @precondition(lambda self: self.cluster.network)
    @rule(choice=ANY)
    def lose(self, choice: int) -> None:
        network = self.cluster.network
        network.pop(choice % len(network))

    @precondition(lambda self: self.cluster.sent)
    @rule(choice=ANY)
    def redeliver_old(self, choice: int) -> None:
        sent = self.cluster.sent
        self.cluster.deliver(sent[choice % len(sent)])

    # -- nodes ---------------------------------------------------------------------------

    @rule(choice=ANY)
    def time_out(self, choice: int) -> None:
        host = self.pick(choice)
        if host is not None:
            self.cluster.time_out(host.node)

    @rule(choice=ANY, heard_by=ANY)
    def win(self, choice: int, heard_by: int) -> None:
        """Run an election between two nodes, which is how most interesting histories start."""
        host = self.pick(choice)
        if host is not None:
            nodes = sorted(self.cluster.hosts)
            self.cluster.campaign(host.node, nodes[heard_by % len(nodes)])

    @rule(seconds=st.sampled_from((0.01, 0.1, 0.25, 1.1)))
    def pass_time(self, seconds: float) -> None:
        self.cluster.now += seconds
        for host in self.cluster.hosts.values():
            host.tick()

    @rule(choice=ANY)
    def sync(self, choice: int) -> None:
        host = self.pick(choice)
        if host is not None:
            host.sync()

    @rule(choice=ANY, keep=ANY)
    def crash(self, choice: int, keep: int) -> None:
        host = self.pick(choice)
        if host is not None:
            host.crash(keep=keep % (len(host.unsynced) + 1))

    @rule(choice=ANY)
    def restart(self, choice: int) -> None:
        host = self.pick(choice, up=False)
        if host is not None:
            host.start()

    # -- requests from the shell ---------------------------------------------------------

    @rule(choice=ANY, count=st.integers(1, 3))
    def propose(self, choice: int, count: int) -> None:
        host = self.pick(choice)
        if host is not None:
            for _ in range(count):
                host.propose(b"v%d" % self.number())

    @rule(choice=ANY, other=ANY)
    def agree(self, choice: int, other: int) -> None:
        """Run phase 2 between two nodes, without announcing that the value is chosen."""
        host = self.pick(choice)
        if host is not None:
            nodes = sorted(self.cluster.hosts)
            host.propose(b"v%d" % self.number())
            self.cluster.talk(host.node, nodes[other % len(nodes)], kinds=(Accept, Accepted))

    @rule()
    def lose_all(self) -> None:
        self.cluster.network.clear()

    @rule(choice=ANY)
    def lose_all_to(self, choice: int) -> None:
        nodes = sorted(self.cluster.hosts)
        self.cluster.lose(to=nodes[choice % len(nodes)])

    @rule(choice=ANY)
    def read(self, choice: int) -> None:
        host = self.pick(choice)
        if host is not None:
            host.read(self.number())

    @rule(choice=ANY, to=ANY)
    def transfer(self, choice: int, to: int) -> None:
        host = self.pick(choice)
        if host is not None and host.core is not None:
            nodes = sorted(self.cluster.hosts)
            try:
                host.core.transfer(NodeId(nodes[to % len(nodes)]), self.cluster.now)
            except ValueError:
                return
            host.drain()

    @rule(choice=ANY, node=ANY)
    def change_membership(self, choice: int, node: int) -> None:
        host = self.pick(choice)
        if host is None or host.core is None or not host.core.can_propose or host.core.slots_in_flight:
            return
        if host.core.membership is not host.core._memberships.latest:
            return  # one change at a time
        nodes = sorted(self.cluster.hosts)
        voters = set(host.core.membership.voter_ids) ^ {NodeId(nodes[node % len(nodes)])}
        if voters:
            host.propose(pack_membership(Membership(members(*sorted(voters))).pack()))

    # -- invariants ------------------------------------------------------------------------

    @invariant()
    def one_leader_per_ballot(self) -> None:
        for node, host in self.cluster.hosts.items():
            if host.core is not None and host.core.role is Role.LEADER:
                assert host.core.ballot.node == node
                assert host.core.slots_in_flight <= self.cluster.config.window_slots_max

    def teardown(self) -> None:
        cluster = self.cluster
        if not any(host.up or host.disk.promised for host in cluster.hosts.values()):
            return
        cluster.heal()
        for host in cluster.hosts.values():
            if not host.up:
                host.start()
        slot = cluster.propose(b"fair weather", seconds=60.0)
        assert cluster.run(60.0, until=cluster.settled), "not all hosts learned everything"
        assert cluster.checker.values[slot] == b"fair weather"


@pytest.mark.parametrize("examples", [25, long(60)])
def test_cluster_stays_safe_under_random_faults_and_recovers(examples: int) -> None:
    run_state_machine_as_test(
        ClusterMachine, settings=settings(max_examples=examples, stateful_step_count=60)
    )


STORMS = int(os.environ.get("SYNOD_PAXOS_STORMS", "40"))
"""The number of seeds per configuration. Raise it for a longer search."""

STORM_CONFIGS = {
    "three": {},
    "five": {"nodes": 5},
    "one": {"nodes": 1},
    "two": {"nodes": 2},
    "learner": {"learners": 1, "window": 2},
    "memberships": {"nodes": 4, "memberships": True, "window": 3},
    "memberships of five": {"nodes": 5, "memberships": True, "window": 1},
}


@pytest.mark.parametrize("config", sorted(STORM_CONFIGS))
@pytest.mark.parametrize(
    "seeds", [range(STORMS // 10), long(range(STORMS // 10, STORMS))], ids=["first", "rest"]
)
def test_cluster_stays_safe_under_seeded_random_faults_and_recovers(seeds: range, config: str) -> None:
    for seed in seeds:
        try:
            Storm(seed, **STORM_CONFIGS[config]).run()  # type: ignore[arg-type]
        except AssertionError as error:
            raise AssertionError(f"Storm({seed}, **{STORM_CONFIGS[config]}).run() fails: {error}") from error
