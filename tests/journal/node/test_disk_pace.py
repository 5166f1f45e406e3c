"""While disks are behind, a party that writes much is slowed down, and nobody else."""

import msgpack
import pytest
import trio

from journal.errors import JournalError
from journal.intake.disk_pace import BYTES_PER_S
from journal.offers import Adjust, Offer, Put
from tests.journal.node.cluster import put, running, submit

LARGE = msgpack.packb({"rest": bytes(BYTES_PER_S // 2)})
WRITES = {
    "sent": lambda number: Put(b"large/%d" % number, LARGE),
    "computed": lambda _number: Adjust(b"map", {"n": 1}),
}
COUNT = 12


def set_behind(nodes, is_behind=True):
    for node in nodes:
        node.parts.disk_space._is_disk_behind = lambda: is_behind


async def prepared(cluster, behind):
    """Return the leader. ``behind``: the places of the nodes whose disks are; the leader's is 0."""
    leader = await cluster.leader()
    await submit(leader, Offer((Put(b"map", LARGE),)))
    nodes = [leader, *(node for node in cluster.nodes.values() if node is not leader)]
    set_behind(nodes[place] for place in behind)
    await trio.sleep(1)
    return leader


async def write_much(leader, revisions, kind="sent"):
    for number in range(COUNT):
        revisions += await submit(leader, Offer((WRITES[kind](number),)), client=b"bulk", first=1 + number)


@pytest.mark.parametrize(("behind", "kind"), [((0,), "sent"), ((1, 2), "sent"), ((0,), "computed")])
async def test_large_writes_wait_for_the_disks_and_small_ones_do_not(autojump_clock, behind, kind):
    async with running(3) as cluster:
        leader, revisions = await prepared(cluster, behind), []
        cluster.nursery.start_soon(write_much, leader, revisions, kind)
        for number in range(1, 20):
            with trio.fail_after(0.1):
                await submit(leader, put("small"), client=b"modest", first=number)
            await trio.sleep(0.1)
        assert 2 <= len(revisions) <= COUNT / 2
        set_behind(cluster.nodes.values(), is_behind=False)
        await cluster.until(lambda: len(revisions) == COUNT, 1)


async def test_one_followers_disk_slows_nobody_down(autojump_clock):
    async with running(3) as cluster:
        leader = await prepared(cluster, [1])
        with trio.fail_after(1):
            await write_much(leader, [])


async def test_waiting_writes_fail_when_the_leader_is_lost(autojump_clock):
    async with running(3) as cluster:
        leader = await prepared(cluster, [0])
        await submit(leader, Offer((Adjust(b"map", {"n": 1}),) * 40), client=b"bulk")
        cluster.isolate(leader)
        with pytest.raises(JournalError), trio.fail_after(10):
            await submit(leader, put("later"), client=b"bulk", first=2)
