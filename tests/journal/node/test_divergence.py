"""Nodes compare their chains. One that differs from a majority is out; without a majority none serves."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest
import trio

from journal.connection import LOCAL
from journal.connection_local import LocalConnection
from journal.entries import NOOP
from journal.errors import StorageFailed, Unavailable
from journal.node import Node
from journal.paxos.changes import AddLearner, Remove
from journal.paxos.messages import CHAINED_MESSAGES, Accept, Compare, Envelope, PreVote
from journal.repair.rebuild import mark, rebuild
from journal.storage.records import DISPUTES
from journal.types import NodeId, Revision
from tests.journal.node.cluster import Cluster, barrier, endpoint_of, put, running, submit
from tests.journal.node.test_snapshots import SMALL, compact, load
from tests.support.journal.node_calls import call


def alarm_of(node: Node) -> str:
    return next((alarm.name for alarm in node.alarms()), "")


async def roles(cluster: Cluster) -> list[Node]:
    """Return the leader and then the followers, once they have folded a put."""
    leader = await cluster.leader()
    await submit(leader, put("owner", "nobody"))
    await cluster.converge()
    return [leader, *(node for node in cluster.nodes.values() if node is not leader)]


async def diverge(cluster: Cluster, wrong_values: dict[Node, bytes]) -> None:
    """Commit ``owner = alice``, which the nodes of ``wrong_values`` fold with another value."""

    def corrupted(fold: Callable[..., Any], value: bytes) -> Callable[..., Any]:
        return lambda slot, entry, _batches=None: fold(slot, entry.replace(b"alice", value))

    for node, value in wrong_values.items():
        for name in ("fold", "fold_in_steps"):
            setattr(node.space, name, corrupted(getattr(node.space, name), value))
    await submit(await cluster.leader(), put("owner", "alice"))


def intercept(cluster: Cluster, passes: Callable[[Envelope], bool]) -> None:
    post = cluster.network.post
    cluster.network.post = lambda envelopes: post([*filter(passes, envelopes)])  # type: ignore[method-assign]


async def restart(cluster: Cluster, node: Node) -> Node:
    await cluster.kill(node.config.node)
    await cluster.start(node.config.node)
    return cluster.nodes[node.config.node]


async def assert_serves_nothing(node: Node) -> None:
    connection = LocalConnection("", lambda: node)
    with pytest.raises(Unavailable, match="differs from"):
        await connection.get([b"owner"], at=None, consistency=LOCAL)
    with pytest.raises(Unavailable, match="differs from"):
        async with connection.tail(Revision(0), []) as messages:
            await anext(messages)
    with pytest.raises(Unavailable, match="differs from"):
        node.read_snapshot(1, b"", print)
    with pytest.raises(Unavailable, match="differs from"):
        node.renew(1, print)
    with pytest.raises(Unavailable):
        await submit(node, put("other"))
    assert node.not_ready()


async def test_idle_follower_that_differs_is_out_and_the_leader_stays(autojump_clock: object) -> None:
    async with running(3) as cluster:
        leader, wrong, other = await roles(cluster)
        ballot = leader.ballot
        await diverge(cluster, {wrong: b"carol"})
        await cluster.until(lambda: alarm_of(wrong) == "diverged", within_s=0.5)
        await assert_serves_nothing(wrong)
        await trio.sleep(5)
        assert await submit(leader, put("other")) == [3] and await barrier(other) == 3
        assert (leader.ballot, leader.alarms(), other.alarms()) == (ballot, (), ())

        wrong = await restart(cluster, wrong)
        await assert_serves_nothing(wrong)
        assert alarm_of(wrong) == "diverged"
        await call(leader.change_members, Remove(wrong.config.node))
        await cluster.until(lambda: leader.space.reader.get(DISPUTES) is None)


async def test_node_is_outvoted_although_its_record_of_the_first_disputed_slot_agrees(
    autojump_clock: object,
) -> None:
    """It sent a wrong chain from its state record, and has folded the next slot since."""
    async with running(3) as cluster:
        leader, wrong, other = await roles(cluster)
        first, post = leader.space.applied, cluster.network.post
        intercept(cluster, lambda sent: sent.to != wrong.config.node or type(sent.message) is not Compare)
        await diverge(cluster, {wrong: b"carol"})
        await cluster.until(lambda: alarm_of(wrong) == "disputed")
        for node in (leader, other):
            node.parts.agreement.chains.note_difference(wrong.config.node, first, trio.current_time())
        cluster.network.post = post  # type: ignore[method-assign]
        await cluster.until(lambda: alarm_of(wrong) == "diverged")
        assert await submit(leader, put("other")) == [3] and not leader.alarms() + other.alarms()


async def test_leader_that_differs_is_replaced_before_an_election_timeout(autojump_clock: object) -> None:
    async with running(3) as cluster:
        wrong, *others = await roles(cluster)
        await diverge(cluster, {wrong: b"carol"})
        with trio.fail_after(wrong.config.paxos.election_timeout_s):
            leader = await cluster.leader(other_than=wrong.config.node)
        assert await submit(leader, put("other")) == [3]
        await assert_serves_nothing(wrong)
        assert [alarm_of(node) for node in (wrong, *others)] == ["diverged", "", ""]


async def test_follower_compares_before_it_answers_a_read_that_waited_for_its_fold(
    autojump_clock: object,
) -> None:
    async with running(3) as cluster:
        _leader, wrong, _other = await roles(cluster)
        intercept(cluster, lambda sent: sent.to != wrong.config.node or type(sent.message) is not Compare)
        cut = {(number, wrong.config.node) for number in cluster.nodes}
        cluster.network.cut |= cut
        await diverge(cluster, {wrong: b"carol"})
        wrong.parts.folding.work_max, work_max = 0, wrong.parts.folding.work_max
        wrong.wake = lambda: None  # type: ignore[method-assign]  # or it would try to fold without a pause
        cluster.network.cut -= cut
        results: list[object] = []
        wrong.read_barrier(results.append)
        await cluster.until(lambda: len(wrong.parts.folding) and wrong.parts.reads._confirmed)
        wrong.parts.folding.work_max = work_max
        assert isinstance(await cluster.until(lambda: results and results[0]), Unavailable)


async def test_two_that_differ_serve_nothing_until_the_third_returns(autojump_clock: object) -> None:
    async with running(3) as cluster:
        wrong, right, away = await roles(cluster)
        await cluster.kill(away.config.node)
        await diverge(cluster, {wrong: b"carol"})
        await trio.sleep(5)
        right = await restart(cluster, right)
        for node in (wrong, right):
            assert alarm_of(node) == "disputed" and node.status().role == "follower"
            await assert_serves_nothing(node)
        await cluster.start(away.config.node)
        await cluster.until(lambda: alarm_of(wrong) == "diverged" and not right.alarms())
        assert await submit(await cluster.leader(), put("other")) == [3]


async def test_majority_goes_on_if_it_has_not_folded_the_slot_in_dispute(autojump_clock: object) -> None:
    async with running(3) as cluster:
        wrong, *others = await roles(cluster)
        number, post = wrong.config.node, cluster.network.post

        def only_another_value(envelopes: Sequence[Envelope]) -> None:
            for sent in envelopes:
                if type(message := sent.message) is Accept:
                    value = message.value.replace(b"carol", b"alice")
                    post([sent._replace(message=replace(message, value=value))])
                elif sent.sender != number:
                    post([sent])

        cluster.network.post = only_another_value  # type: ignore[method-assign]
        intercept(cluster, lambda sent: type(sent.message) is not PreVote)
        await submit(wrong, put("owner", "carol"))
        await cluster.until(lambda: wrong.parts.writer.flushed == wrong.space.applied)
        await cluster.kill(number)
        cluster.network.post = post  # type: ignore[method-assign]
        intercept(cluster, lambda sent: type(sent.message) is not PreVote or sent.sender == number)
        await cluster.start(number)
        await cluster.until(lambda: all(node.parts.agreement.chains.disputes for node in others))
        await trio.sleep(5)  # a campaign that began before the dispute is over
        cluster.network.post = post  # type: ignore[method-assign]

        await cluster.until(lambda: alarm_of(cluster.nodes[number]) == "diverged")
        await trio.sleep(1)
        assert await submit(await cluster.leader(other_than=number), put("other")) == [3]
        assert not any(node.alarms() for node in others)


async def test_leader_in_doubt_gives_no_verdict_and_then_goes_on(autojump_clock: object) -> None:
    async with running(3) as cluster:
        leader, wrong, slow = await roles(cluster)
        is_slow = True
        intercept(
            cluster,
            lambda sent: (
                not is_slow or sent.sender != slow.config.node or not hasattr(sent.message, "folded")
            ),
        )
        await diverge(cluster, {wrong: b"carol"})
        verdicts: list[object] = []
        await cluster.until(lambda: alarm_of(leader) == "disputed")
        leader.command(NOOP, verdicts.append)
        applied, ballot = leader.space.applied, leader.ballot
        await assert_serves_nothing(leader)
        await trio.sleep(0.3)
        assert leader.parts.core.chosen == applied and not verdicts
        is_slow = False
        await cluster.until(lambda: verdicts)
        assert (verdicts, leader.ballot) == ([2], ballot)


async def test_three_different_chains_accuse_nobody(autojump_clock: object) -> None:
    async with running(3) as cluster:
        nodes = await roles(cluster)
        await diverge(cluster, {nodes[1]: b"carol", nodes[2]: b"david"})
        await trio.sleep(10)
        assert [alarm_of(node) for node in nodes] == ["disputed"] * 3


async def test_agreement_of_a_voter_that_is_gone_expires(autojump_clock: object) -> None:
    async with running(3) as cluster:
        leader, wrong, other = await roles(cluster)
        await diverge(cluster, {wrong: b"carol"})
        await cluster.until(lambda: wrong.disowned)
        await cluster.kill(other.config.node)
        await cluster.until(lambda: alarm_of(leader) == "disputed", within_s=5)


async def test_learner_that_differs_is_out_and_stops_no_voter(autojump_clock: object) -> None:
    async with running(1) as cluster:
        [leader] = await roles(cluster)
        await cluster.join(2)
        await call(leader.change_members, AddLearner(NodeId(2), endpoint_of(2)))
        await cluster.converge()
        await diverge(cluster, {cluster.nodes[2]: b"carol"})
        await cluster.until(lambda: alarm_of(cluster.nodes[2]) == "diverged" or leader.alarms())
        assert not leader.alarms()


async def test_dispute_ends_when_the_wrong_node_has_rebuilt_its_key_space(autojump_clock: object) -> None:
    async with running(2) as cluster:
        leader, wrong = await roles(cluster)
        await diverge(cluster, {wrong: b"carol"})
        await cluster.until(lambda: alarm_of(wrong) == alarm_of(leader) == "disputed")
        await cluster.kill(number := wrong.config.node)
        await mark(cluster.storages[number])
        await rebuild(cluster.storages[number], cluster.limits)
        await cluster.start(number)
        await cluster.until(lambda: not any(node.alarms() for node in cluster.nodes.values()))
        assert await submit(await cluster.leader(), put("other")) == [3]


async def test_peer_that_sends_no_chain_neither_accuses_nor_settles(autojump_clock: object) -> None:
    async with running(3) as cluster:
        first, second, old = await roles(cluster)

        def as_of_old_release(sent: Envelope) -> bool:
            if old.config.node not in (sent.sender, sent.to) or type(sent.message) not in CHAINED_MESSAGES:
                return True
            if type(sent.message) is not Compare:
                cluster.network.post_in(0.001, [sent._replace(message=replace(sent.message, folded=None))])
            return False

        intercept(cluster, as_of_old_release)
        await trio.sleep(5)
        assert not any(node.alarms() for node in cluster.nodes.values())
        await diverge(cluster, {first: b"carol"})
        assert await cluster.leader(other_than=first.config.node) is old
        assert await submit(old, put("other")) == [3]
        assert [alarm_of(first), alarm_of(second)] == ["disputed"] * 2


async def test_snapshot_of_a_disputed_node_does_not_make_its_majority(autojump_clock: object) -> None:
    async with running(3, SMALL) as cluster:
        leader, other, away = await roles(cluster)
        await cluster.kill(away.config.node)
        await compact(cluster, (await load(cluster, 150))[-1])
        await cluster.until(lambda: all(node.space.slots.first > 100 for node in (leader, other)))
        await diverge(cluster, {leader: b"carol"})
        await cluster.until(lambda: alarm_of(leader) == alarm_of(other) == "disputed")
        await cluster.start(away.config.node)
        await trio.sleep(20)
        assert not cluster.nodes[away.config.node].counters.snapshots_installed
        assert alarm_of(leader) == alarm_of(other) == "disputed"


async def test_read_that_fails_while_a_chain_is_compared_stops_only_that_node(autojump_clock):
    def unreadable(_slot):
        raise StorageFailed("a block is damaged")

    async with running(3) as cluster:
        leader, follower, _other = await roles(cluster)
        follower.space.slots.chain_at = unreadable
        await cluster.until(lambda: cluster.failures)
        assert list(cluster.failures) == [follower.config.node]
        await submit(leader, put("later"))
