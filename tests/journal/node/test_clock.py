"""The journal's time at a node, and what wrong wall clocks do to timestamps and to retention by age."""

import pytest
import trio

from journal.model.clocks import Bounds, majority_bounds
from tests.journal.node.cluster import put, running, submit
from tests.support.journal.timers import timers as timers

RETAIN_S, YEAR_S = 64.0, 365 * 86_400


def set_clocks(cluster, *skews_s):
    """Set the clocks of the first nodes wrong, and the others right. Virtual time begins near 1970."""
    cluster.skews_s = dict.fromkeys(cluster.storages, YEAR_S)
    cluster.skews_s |= {number: YEAR_S + skew_s for number, skew_s in enumerate(skews_s, 1)}


async def restart(cluster, *numbers):
    for number in numbers:
        await cluster.kill(number)
    await cluster.start(*numbers)


async def lead(cluster, number):
    while (leader := await cluster.leader()).config.node != number:
        leader.transfer_leadership(number, lambda _result: None)
        await trio.sleep(1)
    return leader


async def skew_of_a_commit_s(leader):
    [revision] = await submit(leader, put("k"))
    [commit] = leader.tails.read(revision - 1, 1000).commits
    return round(commit.time_ms / 1000 - trio.current_time() - YEAR_S)


@pytest.mark.parametrize(
    ("times", "voters", "bounds"),
    [
        ((5,), 1, (5, 5)),
        ((5,), 2, None),
        ((9, 5), 2, (5, 9)),
        ((9, 5), 3, (5, 9)),
        ((9, 1, 5), 3, (5, 5)),
        ((9, 1, 5, 6), 4, (5, 6)),
        ((9, 9, 5), 5, (5, 9)),
    ],
)
def test_bounds_include_the_time_of_any_majority(times, voters, bounds):
    assert majority_bounds(times, voters) == (bounds and Bounds(*bounds))


@pytest.mark.parametrize("skew_s", [YEAR_S, -YEAR_S])
async def test_leader_with_a_wrong_clock_dates_entries_right_and_only_it_has_a_problem(
    autojump_clock, skew_s
):
    async with running(3) as cluster:
        set_clocks(cluster, skew_s)
        await restart(cluster, 1, 2, 3)
        assert await skew_of_a_commit_s(await lead(cluster, 1)) == 0
        problems = [cluster.nodes[number].journal_clock.problem() for number in (1, 2, 3)]
        assert "365 days" in problems[0] and problems[1:] == ["", ""]
        set_clocks(cluster)
        assert not cluster.nodes[1].journal_clock.problem()


@pytest.mark.parametrize("skews_s", [(YEAR_S, 0), (-YEAR_S, 0), (0, YEAR_S), (0, -YEAR_S)])
async def test_of_two_nodes_the_clock_that_did_not_jump_dates_entries(autojump_clock, skews_s):
    async with running(2) as cluster:
        set_clocks(cluster)
        await trio.sleep(2)
        leader = await lead(cluster, 1)
        set_clocks(cluster, *skews_s)
        assert await skew_of_a_commit_s(leader) == 0
        await trio.sleep(2)
        assert await skew_of_a_commit_s(leader) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "skews_s"),
    [(1, [YEAR_S]), (2, [YEAR_S]), (2, [-YEAR_S]), (3, [YEAR_S]), (3, [-YEAR_S]), (3, [YEAR_S] * 3)],
)
async def test_start_with_a_wrong_clock_deletes_no_history_and_keeps_none_for_ever(
    autojump_clock, nodes, skews_s
):
    """If most clocks are wrong, they are corrected soon after the start."""
    async with running(nodes, retain_s=RETAIN_S) as cluster:
        set_clocks(cluster)
        await restart(cluster, *cluster.storages)
        await submit(await lead(cluster, 1), put("before"))
        set_clocks(cluster, *skews_s)
        await trio.sleep(2)
        await submit(await lead(cluster, 1), put("meanwhile"))
        await trio.sleep(1)
        await restart(cluster, *cluster.storages)
        if 2 * len(skews_s) > nodes:
            await trio.sleep(0.8)
        else:
            await submit(await lead(cluster, 1), put("after"))
            await trio.sleep(5)
        set_clocks(cluster)
        leader = await lead(cluster, 1)
        await trio.sleep(5)
        assert leader.space.compacted == 0
        await cluster.until(lambda: leader.space.compacted == leader.space.revision, within_s=RETAIN_S + 5)


async def test_jump_of_all_wall_clocks_deletes_no_history(autojump_clock):
    async with running(1, retain_s=RETAIN_S) as cluster:
        leader = await cluster.leader()
        await submit(leader, put("a"))
        await trio.sleep(3)
        set_clocks(cluster)
        await trio.sleep(3)
        assert leader.space.compacted == 0


async def test_leader_whose_peers_send_no_clocks_uses_its_own_but_deletes_nothing_by_age(autojump_clock):
    """Upgrade from 1.1.0."""
    async with running(3, retain_s=1.0) as cluster:
        set_clocks(cluster)
        cluster.links = dict
        await restart(cluster, 1, 2, 3)
        leader = await cluster.leader()
        assert await skew_of_a_commit_s(leader) == 0
        await trio.sleep(5)
        assert leader.space.compacted == 0 and not leader.journal_clock.problem()


@pytest.mark.parametrize("skew_s", [YEAR_S, -YEAR_S])
async def test_node_with_a_wrong_clock_dates_a_backup_right(autojump_clock, skew_s):
    """A restore refuses a backup that is from the future."""
    async with running(3) as cluster:
        set_clocks(cluster, skew_s)
        await restart(cluster, 1, 2, 3)
        await submit(await lead(cluster, 1), put("k"))
        parts = []
        cluster.nodes[1].read_snapshot(1, b"", parts.append)
        await cluster.until(lambda: parts)
        assert round(parts[0].header.time_ms / 1000 - trio.current_time() - YEAR_S) == 0


async def test_of_two_nodes_a_clock_that_creeps_ahead_does_not_win(autojump_clock):
    async with running(2) as cluster:
        set_clocks(cluster)
        await restart(cluster, 1, 2)
        for skew_s in range(0, 40, 2):
            set_clocks(cluster, skew_s)
            await trio.sleep(1.5)
        for node in cluster.nodes.values():
            assert "either may be wrong" in node.journal_clock.problem()
            assert round(node.journal_clock.bounds().earliest - trio.current_time() - YEAR_S) == 0
