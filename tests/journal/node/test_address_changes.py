"""Address changes: of one member while the cluster runs, or of all while it is down."""

import pytest
from trio.testing import MockClock

from journal.errors import InvalidRequest, NotLeader
from journal.paxos.changes import AddLearner, Move
from journal.paxos.relocation import Relocation
from journal.types import NodeId, Slot

from .cluster import Cluster, endpoint_of, put, running, submit
from .test_members import change
from .test_node import call


def places(cluster: Cluster) -> set[tuple[str, ...]]:
    """Return the members' addresses as each node reports them."""
    return {tuple(member.endpoint for member in node.status().members) for node in cluster.nodes.values()}


async def test_a_member_moves_and_keeps_its_vote(autojump_clock: MockClock) -> None:
    async with running(3) as cluster:
        leader = await cluster.leader()
        number = next(node for node in cluster.nodes if node != leader.config.node)
        await submit(leader, put("a"))
        await change(cluster, Move(NodeId(number), "new:1"))
        there = {node: endpoint_of(node) for node in (1, 2, 3)} | {number: "new:1"}
        await cluster.until(lambda: places(cluster) == {tuple(there.values())})
        assert all(member.voter for member in leader.status().members)
        await cluster.kill(next(node for node in cluster.nodes if node not in (number, leader.config.node)))
        await submit(leader, put("b"))  # which needs its vote
        with pytest.raises(InvalidRequest, match=f"node {number} is at new:1 already"):
            leader.change_members(AddLearner(NodeId(9), "new:1"), lambda _result: None)


async def test_leader_transfers_leadership_before_moving_unless_it_is_the_only_voter(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        old = await cluster.leader()
        await submit(old, put("a"))
        with pytest.raises(NotLeader):
            await call(old.change_members, Move(old.config.node, "new:1"))
        await change(cluster, Move(old.config.node, "new:1"))
        assert (await cluster.leader()) is not old
    async with running(1) as cluster:
        await change(cluster, Move(NodeId(1), "new:1"))
        assert places(cluster) == {("new:1",)}


async def test_offline_relocation_of_all_members_is_recorded_in_the_journal(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        await submit(await cluster.leader(), put("a"))
        for node in (1, 2, 3):
            await cluster.kill(node)
        was = {NodeId(node): endpoint_of(node) for node in (1, 2, 3)}
        now = {node: f"new-{node}:1" for node in was}
        cluster.settings["relocation"] = Relocation(Slot(1), was, now)
        await cluster.start()
        await submit(await cluster.leader(), put("b"))
        await cluster.until(lambda: not any(node.parts.core.is_relocated for node in cluster.nodes.values()))
        assert {
            node.parts.core.newest_membership[1].endpoints()[NodeId(1)] for node in cluster.nodes.values()
        } == {"new-1:1"}
        await change(cluster, Move(NodeId(2), endpoint_of(2)))  # the old relocation must not undo this
        for node in (1, 2, 3):
            await cluster.kill(node)
        await cluster.start()
        await cluster.leader()
        assert places(cluster) == {("new-1:1", endpoint_of(2), "new-3:1")}
        del cluster.settings["relocation"]
        await cluster.kill(3)
        await cluster.start(3)
        await cluster.until(lambda: places(cluster) == {("new-1:1", endpoint_of(2), "new-3:1")})
