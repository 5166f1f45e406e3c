"""Member discovery: a client keeps working after all of its configured nodes are replaced."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
from trio.testing import MockClock

from journal.client import ClientConfig, Journal, connect
from journal.client.router import Router
from journal.connection_local import LocalConnector
from journal.errors import Unavailable
from journal.paxos.changes import AddLearner, Promote, Remove
from journal.types import NodeId, Slot
from tests.journal.node.cluster import ByEndpoint, Cluster, endpoint_of, running
from tests.support.journal.timers import timers as timers

WITHIN_S = 20.0


@asynccontextmanager
async def all_nodes_replaced() -> AsyncIterator[tuple[Cluster, Journal]]:
    """Start three nodes and a client, then add three new nodes, and remove and kill the original three."""
    async with running(3) as cluster:
        connector = LocalConnector(ByEndpoint(cluster))
        config = ClientConfig(timeout_s=WITHIN_S, members_interval_s=5.0)
        operator = ClientConfig(timeout_s=60)
        async with (
            connect([endpoint_of(node) for node in (1, 2, 3)], connector=connector, config=config) as journal,
            connect(cluster.endpoints, connector=LocalConnector(ByEndpoint(cluster)), config=operator) as op,
        ):
            await journal.put(b"before", b"1")
            for node in (4, 5, 6):
                await cluster.join(node)
                await op.change_members(AddLearner(NodeId(node), endpoint_of(node)))
                await cluster.until(lambda node=node: cluster.nodes[node].status().leader)  # type: ignore[misc]
                await op.change_members(Promote(NodeId(node)))
            for node in (1, 2, 3):
                await op.change_members(Remove(NodeId(node)), timeout_s=60)
            await trio.sleep(12)
            for node in (1, 2, 3):
                await cluster.kill(node)
            yield cluster, journal


@pytest.mark.slow
async def test_client_keeps_working_after_all_configured_nodes_are_replaced(
    autojump_clock: MockClock,
) -> None:
    async with all_nodes_replaced() as (cluster, journal):
        assert set(cluster.nodes) == {4, 5, 6}
        await journal.put(b"after", b"2")
        record = await journal.get(b"before")
        assert record is not None and record.value == b"1"
        async with journal.tail(after=0) as tail:
            async for message in tail:
                if any(change.key == b"after" for commit in message.commits for change in commit.changes):
                    break


@pytest.mark.long
async def test_planted_bug_without_member_discovery_reads_fail_once_all_nodes_are_replaced(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Router, "learn_members", lambda *_arguments: None)
    async with all_nodes_replaced() as (_cluster, journal):
        journal._router._confirmed = False  # also discard the leader learned from redirects
        journal._router._leader = endpoint_of(1)
        with pytest.raises(Unavailable):
            await journal.get(b"before")


async def test_stale_member_list_is_ignored() -> None:
    import random

    router = Router(["a:1", "b:2"], LocalConnector({}), ClientConfig(), random.Random(1))
    router.learn_members(Slot(10), ["b:2", "c:3"])
    assert router.endpoints == ("b:2", "c:3", "a:1"), "those that are no members come last"
    home = router.home
    router.learn_members(Slot(9), ["a:1"])
    assert router.endpoints == ("b:2", "c:3", "a:1") and router.home == home
    router.learn_members(Slot(11), ["c:3"])
    first, *given = router.endpoints
    assert first == "c:3" and sorted(given) == ["a:1", "b:2"]


async def _replace(cluster: Cluster, operator: Journal, old: int, new: int) -> None:
    await operator.change_members(AddLearner(NodeId(new), endpoint_of(new)))
    await cluster.join(new)
    await cluster.until(lambda: cluster.nodes[new].status().leader)
    await operator.change_members(Promote(NodeId(new)))
    await operator.change_members(Remove(NodeId(old)))


async def _tail(journal: Journal) -> None:
    async with journal.tail(after=0) as tail:
        async for _commit in tail.commits():
            pass


async def _replicate(journal: Journal) -> None:
    async with journal.replica(b""):
        await trio.sleep_forever()


async def _renew(journal: Journal) -> None:
    async with journal.lease(30.0):
        await trio.sleep_forever()


async def _idle(_journal: Journal) -> None:
    await trio.sleep_forever()


@pytest.mark.slow
@pytest.mark.parametrize("is_quiet", [False, True])
async def test_client_with_one_address_follows_the_members_whatever_it_does(
    autojump_clock: MockClock, is_quiet: bool
) -> None:
    config = ClientConfig(members_interval_s=2.0, is_quiet=is_quiet)
    async with running(3) as cluster, AsyncExitStack() as stack:

        async def client(*endpoints: str) -> Journal:
            connector = LocalConnector(ByEndpoint(cluster))
            return await stack.enter_async_context(connect(endpoints, connector=connector, config=config))

        operator = await client(*cluster.endpoints)
        clients = {act: await client(endpoint_of(1)) for act in (_tail, _replicate, _renew, _idle)}
        async with trio.open_nursery() as nursery:
            for act, journal in clients.items():
                nursery.start_soon(act, journal)
            for old in (1, 2, 3):
                await _replace(cluster, operator, old, old + 3)
                for _ in range(12):  # a tail without commits would read the revision
                    await operator.put(b"key", b"")
                    await trio.sleep(1)
                await cluster.kill(old)
            known = {act.__name__: set(journal.endpoints) for act, journal in clients.items()}
            nursery.cancel_scope.cancel()
        assert not [name for name, endpoints in known.items() if endpoint_of(5) not in endpoints], known


@pytest.mark.slow
async def test_client_follows_the_members_although_its_node_is_cut_off_and_still_answers(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        leader = await cluster.leader()
        stale = next(number for number, node in cluster.nodes.items() if node is not leader)
        connector, config = LocalConnector(ByEndpoint(cluster)), ClientConfig(members_interval_s=2.0)
        async with (
            connect([endpoint_of(stale)], connector=connector, config=config) as journal,
            connect([leader.config.endpoint], connector=LocalConnector(ByEndpoint(cluster))) as operator,
        ):
            await trio.sleep(3)
            cluster.isolate(cluster.nodes[stale])
            await cluster.join(4)
            cluster.isolate(cluster.nodes[stale])
            await operator.change_members(AddLearner(NodeId(4), endpoint_of(4)))
            await cluster.until(lambda: endpoint_of(4) in journal.endpoints)


@pytest.mark.slow
async def test_client_that_only_tails_leaves_a_node_that_stays_cut_off(autojump_clock: MockClock) -> None:
    async with running(3) as cluster:
        leader = await cluster.leader()
        stale = next(node for node in cluster.nodes.values() if node is not leader)
        async with (
            connect([stale.config.endpoint], connector=LocalConnector(ByEndpoint(cluster))) as journal,
            connect([leader.config.endpoint], connector=LocalConnector(ByEndpoint(cluster))) as writer,
            journal.tail(after=0) as tail,
        ):
            await trio.sleep(3)
            cluster.isolate(stale)
            revision = await writer.put(b"key", b"")
            with trio.fail_after(20):
                assert (await anext(tail.commits())).revision == revision
