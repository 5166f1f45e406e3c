"""Peers are identified by the id of their data directory (*incarnation*). A node that comes back with another
one is *disowned*: it has lost its promises, and stops sending to all peers."""

import pytest
import trio
from trio.testing import MockClock

from journal.errors import Disowned, JournalError, Unavailable, WrongCluster
from journal.paxos.changes import AddLearner, Remove
from journal.status import LinkStatus, not_ready
from journal.storage.peers import load_disowned, load_peers
from journal.types import NodeId
from tests.support.journal.identities import admit

from .cluster import Cluster, barrier, endpoint_of, put, running, submit, submit_somewhere
from .test_members import change
from .test_node import call

ONE, TWO = b"11111111", b"22222222"


async def test_peers_data_directory_id_is_durable_before_its_messages_are_accepted(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        node = cluster.nodes[1]
        seen: list[dict[NodeId, bytes]] = []
        for _ in range(2):  # both wait for the one write
            node.admit_peer(NodeId(2), TWO, lambda _peer: seen.append(load_peers(cluster.storages[1])))
        assert seen == []
        with pytest.raises(Disowned):  # even while the first incarnation is still being written
            await admit(node, 2, ONE)
        await cluster.until(lambda: len(seen) == 2)
        assert seen == [{NodeId(2): TWO}] * 2
        await admit(node, 2, TWO)

        await cluster.kill(1)
        await cluster.start(1)
        await admit(cluster.nodes[1], 2, TWO)
        for _ in range(2):
            with pytest.raises(Disowned, match="synod member replace 2 NEW=HOST:PORT"):
                await admit(cluster.nodes[1], 2, ONE)


async def test_node_may_change_its_data_directory_only_before_it_becomes_a_member(
    autojump_clock: MockClock,
) -> None:
    """A node may lose its directory and retry before it becomes a member, but not afterwards."""
    async with running(3) as cluster:
        leader = await cluster.leader()
        await admit(leader, 4, ONE)
        await admit(leader, 4, TWO)
        await change(cluster, AddLearner(NodeId(4), endpoint_of(4)))
        await admit(leader, 4, TWO)
        with pytest.raises(Disowned):
            await admit(leader, 4, ONE)
        await change(cluster, Remove(NodeId(4)))
        await cluster.until(lambda: 4 not in leader.parts.core.endpoints)
        with pytest.raises(WrongCluster, match="node 4 was removed"):
            await admit(leader, 4, TWO)
        assert leader.status().health == "ok"


async def test_node_told_that_it_lost_its_data_directory_sends_nothing_even_after_a_restart(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        old = await cluster.leader()
        number = int(old.config.node)
        await submit(old, put("a"))
        other = next(node for node in cluster.nodes.values() if node is not old)
        old.peer_refused(other.config.node, Disowned("another folder: synod member replace"))
        await silent(cluster, number)
        with pytest.raises(Unavailable, match="no longer participates: another folder"):
            await submit(old, put("b"))
        with pytest.raises(Unavailable, match="no longer participates"):
            await barrier(old)
        with pytest.raises(WrongCluster, match="no longer participates"):
            await admit(old, int(other.config.node), ONE)
        await cluster.leader(other_than=number)
        await submit_somewhere(cluster, put("b"), client=b"c")

        await cluster.kill(number)
        assert load_disowned(cluster.storages[number]) == "another folder: synod member replace"
        await cluster.start(number)
        await silent(cluster, number)
        status = cluster.nodes[number].status()
        assert (status.role, status.leader) == ("follower", None)
        assert status.health == "no longer participates: another folder: synod member replace"
        cluster.nodes[number].stop()
        await cluster.ended[number].wait()


async def silent(cluster: Cluster, number: int) -> None:
    """Assert that the node sends nothing for longer than any timeout, while the others keep sending."""
    heard: set[int] = set()
    post = cluster.network.post

    def listen(envelopes: object) -> None:
        heard.update(int(envelope.sender) for envelope in envelopes)  # type: ignore[attr-defined]
        post(envelopes)  # type: ignore[arg-type]

    cluster.network.post = listen  # type: ignore[method-assign]
    await trio.sleep(5)
    cluster.network.post = post  # type: ignore[method-assign]
    assert heard == set(cluster.nodes) - {number}


async def test_node_refused_by_a_peer_of_another_cluster_reports_it_and_keeps_participating(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        leader = await cluster.leader()
        node = next(node for node in cluster.nodes.values() if node is not leader)
        node.peer_refused(NodeId(9), WrongCluster("node 9 is elsewhere"))
        await cluster.until(lambda: node.status().health == "ok")
        cluster.isolate(node)
        await trio.sleep(5)
        assert node.status().health == "no leader; refused by node 9: node 9 is elsewhere"
        assert [alarm.name for alarm in node.alarms()] == ["no_leader", "refused"]
        assert not_ready(node.alarms(), 0) == node.status().health
        node.peer_refused(NodeId(9), None)
        assert node.status().health == "no leader"


async def test_node_refused_by_a_leader_that_still_sends_to_it_raises_an_alarm(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens if the node's certificate is revoked, and the leader's version still sends to such
    peers."""
    async with running(3) as cluster:
        leader = await cluster.leader()
        node = next(node for node in cluster.nodes.values() if node is not leader)
        await cluster.until(lambda: node.status().health == "ok")
        link = LinkStatus(connected=False, heard_ago_s=0, round_trip_s=None, why="revoked", is_refused=True)
        monkeypatch.setattr(node._report, "_links", lambda: {leader.config.node: link})
        assert node.alarms() == (("refused", "the leader refuses it, so it has no vote: revoked", False),)


async def test_pending_peer_handshakes_fail_when_the_node_stops(autojump_clock: MockClock) -> None:
    async with running(1) as cluster:
        node = await cluster.leader()
        answers: list[NodeId | JournalError] = []
        node.admit_peer(NodeId(1), ONE, answers.append)
        node.parts.identities.fail(Unavailable("the node is stopping"))
        assert isinstance(answers[0], Unavailable)
        await call(node.change_members, AddLearner(NodeId(2), endpoint_of(2)))
