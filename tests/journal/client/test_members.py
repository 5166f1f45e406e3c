"""Membership changes through the client: leader discovery, retries, and reporting of the outcome."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from journal.client import ClientConfig, Journal, connect
from journal.client.members import change_members, is_change_applied
from journal.connection import NotSent
from journal.connection_local import LocalConnection, LocalConnector
from journal.errors import ChangeRefused, InvalidRequest, Unavailable, Unfinished
from journal.paxos.changes import AddLearner, MemberChange, Move, Promote, Remove
from journal.status import NodeMember
from journal.types import NodeId
from synod.admin.members import NotCaughtUp, promote
from tests.journal.node.cluster import ByEndpoint, Cluster, endpoint_of, running
from tests.support.journal.timers import timers as timers


@asynccontextmanager
async def client(cluster: Cluster) -> AsyncIterator[Journal]:
    connector = LocalConnector(ByEndpoint(cluster))
    async with connect(cluster.endpoints, connector=connector, config=ClientConfig(timeout_s=30)) as journal:
        yield journal


async def test_add_and_promote_a_learner_then_remove_the_leader(autojump_clock: MockClock) -> None:
    async with running(3) as cluster, client(cluster) as journal:
        await cluster.join(4)
        added = await journal.change_members(AddLearner(NodeId(4), endpoint_of(4)))
        assert [member for member in added if not member.voter] == [(4, endpoint_of(4), False)]
        await cluster.until(lambda: cluster.nodes[4].status().leader)
        # No pause between the changes: each waits until the previous one has taken effect.
        await journal.change_members(Promote(NodeId(4)))
        leader = (await cluster.leader()).config.node
        after = await journal.change_members(Remove(leader))
        assert {member.node for member in after} == {1, 2, 3, 4} - {leader}
        assert all(member.voter for member in after)
        with trio.fail_after(30):
            while set(await journal.members()) != set(after):  # noqa: ASYNC110  # a window of slots later
                await trio.sleep(0.1)


async def test_unsafe_or_invalid_member_changes_are_refused_immediately(autojump_clock: MockClock) -> None:
    async with running(3) as cluster, client(cluster) as journal:
        leader = await cluster.leader()
        down, up = (node for node in (1, 2, 3) if node != leader.config.node)
        await trio.sleep(1)
        await cluster.kill(down)
        await trio.sleep(1.5)
        began = trio.current_time()
        with pytest.raises(ChangeRefused, match="the majority would be lost"):
            await journal.change_members(Remove(NodeId(up)))
        with pytest.raises(InvalidRequest, match="node 9 is not a member"):
            await journal.change_members(Remove(NodeId(9)))
        await journal.change_members(AddLearner(NodeId(4), endpoint_of(4)))
        with pytest.raises(ChangeRefused, match="learner 4 has not been heard from recently"):
            await journal.change_members(Promote(NodeId(4)))
        assert trio.current_time() - began < 5


async def test_promote_waits_for_the_learner_to_catch_up_within_its_timeout(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster, client(cluster) as journal:
        await journal.change_members(AddLearner(NodeId(4), endpoint_of(4)))
        progress: list[str] = []
        began = trio.current_time()
        with pytest.raises(ChangeRefused):
            await promote(journal, 4, endpoint_of(4), 0, progress.append)
        assert not progress and trio.current_time() - began < 5
        with pytest.raises(NotCaughtUp, match="within 3 s"):
            await promote(journal, 4, endpoint_of(4), 3, progress.append)
        assert "is it running?" in progress[-1]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(promote, journal, 4, endpoint_of(4), 60, progress.append)
            await trio.sleep(2)
            await cluster.join(4)
        leader = await cluster.leader()
        assert NodeId(4) in {member.node for member in leader.newest_members if member.voter}


def fail_once(monkeypatch: pytest.MonkeyPatch, error: Unavailable) -> None:
    async def fail(_connection: LocalConnection, _change: MemberChange) -> None:
        monkeypatch.undo()
        raise error

    monkeypatch.setattr(LocalConnection, "change_members", fail)


@pytest.mark.parametrize(
    ("first", "raised"),
    [
        (Unavailable("no response"), Unavailable),
        (Unfinished("its slot is still open", 10_000), Unavailable),
        (Unfinished("its slot has another entry by now", 1), ChangeRefused),
        (Unfinished("it was not proposed"), ChangeRefused),
    ],
)
async def test_retried_change_raises_change_refused_only_if_no_earlier_attempt_can_take_effect(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, first: Unavailable, raised: type
) -> None:
    async with running(3) as cluster, client(cluster) as journal:
        await journal.change_members(AddLearner(NodeId(4), endpoint_of(4)))
        fail_once(monkeypatch, first)
        with pytest.raises(Unavailable, match="learner 4 has not been heard from") as caught:
            await journal.change_members(Promote(NodeId(4)))
        assert caught.type is raised
        fail_once(monkeypatch, first)
        with pytest.raises(NotCaughtUp):
            await promote(journal, 4, endpoint_of(4), 3, lambda _progress: None)


async def test_deposed_leader_reports_the_slot_in_which_it_proposed_an_unfinished_change(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        leader = await cluster.leader()
        await trio.sleep(1)
        results: list[object] = []
        leader.change_members(AddLearner(NodeId(4), endpoint_of(4)), results.append)
        while not leader.slots_in_flight:  # noqa: ASYNC110  # virtual time
            await trio.sleep(0.0005)
        cluster.isolate(leader)
        await cluster.until(lambda: results)
        assert isinstance(results[0], Unfinished) and results[0].slot == leader.space.applied + 1


async def test_change_with_a_lost_response_is_confirmed_from_the_member_list(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost: list[MemberChange] = []
    made = LocalConnection.change_members

    async def lose_first(self: LocalConnection, change: MemberChange) -> tuple[NodeMember, ...]:
        after = await made(self, change)
        if not lost:
            lost.append(change)
            raise Unavailable("the answer is lost")
        return after

    monkeypatch.setattr(LocalConnection, "change_members", lose_first)
    async with running(3) as cluster, client(cluster) as journal:
        change = AddLearner(NodeId(4), endpoint_of(4))
        assert is_change_applied(change, await journal.change_members(change))
        assert lost == [change]
        with pytest.raises(InvalidRequest, match="already"):  # nothing was lost this time
            await journal.change_members(change)


async def test_member_calls_time_out_without_a_leader(autojump_clock: MockClock) -> None:
    async with running(3) as cluster, client(cluster) as journal:
        await cluster.leader()
        for number in (1, 2):
            await cluster.kill(number)
        await trio.sleep(5)
        with pytest.raises(Unavailable, match="no leader answered within 4 s"):
            await journal.members(timeout_s=4)
        with pytest.raises(Unavailable, match="not confirmed within 4 s"):
            await journal.change_members(Remove(NodeId(1)), timeout_s=4)


def test_member_list_shows_whether_a_change_was_applied() -> None:
    members = (NodeMember(NodeId(1), "a:1", True), NodeMember(NodeId(2), "b:1", False))
    assert is_change_applied(AddLearner(NodeId(2), "b:1"), members)
    assert not is_change_applied(AddLearner(NodeId(2), "c:1"), members)
    assert not is_change_applied(AddLearner(NodeId(3), "b:1"), members)
    assert is_change_applied(Promote(NodeId(1)), members)
    assert not is_change_applied(Promote(NodeId(2)), members)
    assert is_change_applied(Remove(NodeId(3)), members)
    assert is_change_applied(Move(NodeId(1), "a:1"), members)
    assert not is_change_applied(Move(NodeId(1), "c:1"), members)
    assert not is_change_applied(Remove(NodeId(2)), members)


@pytest.mark.parametrize("failure", [NotSent, Unavailable])
async def test_member_change_on_a_closed_client_is_reported_as_unsent_only_if_no_attempt_was_sent(
    failure: type[Unavailable],
) -> None:
    router = Mock(config=ClientConfig(), closed=True, at_leader=AsyncMock(side_effect=failure("closed")))
    with pytest.raises(Unavailable) as raised:
        await change_members(router, Remove(NodeId(1)), None)
    assert raised.type is failure
