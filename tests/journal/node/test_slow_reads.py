"""Where reads cost far more than estimated, a node's turns stay short, and it keeps its lead."""

from functools import partial

import pytest
import trio

from journal.limits import Limits
from journal.offers import Delete, DeleteRange, Offer, Put
from journal.space.work import PAUSE_AFTER_S
from journal.storage.memory import MemoryStorage
from tests.journal.node.cluster import Cluster, submit

KEYS = [b"k/%04d" % number for number in range(4_000)]
AT = 8
"""The revision at which all ``KEYS`` exist."""
SMALL_DELETES = [Offer((DeleteRange(key, key + b"\0"),)) for key in KEYS[:60]]
CALLS = {
    "large range": (0.1, [[Offer((DeleteRange(b"k/", b"k0"),))]]),
    "many ranges": (0.1, [[Offer(tuple(offer.mutations[0] for offer in SMALL_DELETES))]]),
    "old condition": (0.1, [[Offer((Delete(b"other"),), ranges=((b"k/", b"k0"),), at=AT)]]),
    "many offers": (0.015, [SMALL_DELETES]),
    "many calls": (0.03, [[Offer((Put(key + b"/new", b""),))] for key in KEYS[:60]]),
    "long queue": (0.015, [SMALL_DELETES, [Offer((Put(b"large", bytes(1_000_000)),))] * 2]),
}
"""The seconds that a read takes, and the batch of each call."""


class Disk(MemoryStorage):
    pass_time = None

    def get(self, key):
        if self.pass_time and key.endswith(b"/new"):
            self.pass_time()
        return super().get(key)

    def iterate(self, start, stop, *, reverse=False):
        if self.pass_time and start.startswith(b"kk/"):
            self.pass_time()
        return super().iterate(start, stop, reverse=reverse)


@pytest.fixture
async def cluster(autojump_clock, nursery, monkeypatch):
    monkeypatch.setattr("journal.space.live.REINDEX_ROWS_PER_DELETION", 0)
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 10_000)
    cluster = Cluster(nursery, 3, Limits())
    cluster.storages = {number: Disk() for number in cluster.storages}
    await cluster.start()
    leader = await cluster.leader()
    for first in range(0, len(KEYS), 500):
        await submit(leader, Offer(tuple(Put(key, b"") for key in KEYS[first : first + 500])))
    for number in range(4):
        await submit(leader, Offer((Put(b"%d" % number * 4_000, b""),)))
    await trio.sleep(2)
    return cluster


@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
@pytest.mark.parametrize(("read_s", "calls"), CALLS.values(), ids=CALLS)
async def test_turn_ends_soon_after_slow_reads(autojump_clock, cluster, read_s, calls, is_leader):
    leader = await cluster.leader()
    slow = next(node for node in cluster.nodes.values() if (node is leader) == is_leader)
    turns_s, verdicts, ballot, turn = [], [], leader.parts.core.ballot, slow.parts.driver._turn

    def timed_turn():
        began = trio.current_time()
        turn()
        turns_s.append(trio.current_time() - began)

    async def call(number):
        verdicts.extend(await submit(leader, *calls[number], client=b"client", first=1 + 100 * number))

    slow.parts.driver._turn = timed_turn
    cluster.storages[slow.config.node].pass_time = lambda: autojump_clock.jump(read_s)
    if not is_leader:
        cluster.isolate(slow)
    async with trio.open_nursery() as clients:
        for number in range(len(calls)):
            if is_leader:
                clients.start_soon(call, number)
            else:  # a slot of plain puts is not folded in steps, so the follower catches up on many
                await call(number)
    cluster.network.cut.clear()
    await cluster.converge()
    assert all(isinstance(verdict, int) for verdict in verdicts), verdicts
    assert leader.parts.core.ballot == ballot
    phases = 4 if is_leader else 1  # the fold, and the leader's two entries and its long check
    assert max(turns_s) <= phases * (PAUSE_AFTER_S + read_s)
    assert max(turns_s) > read_s / 2 or not is_leader


async def test_client_whose_reads_are_slow_pays_for_them(autojump_clock, cluster):
    leader = await cluster.leader()
    cluster.storages[leader.config.node].pass_time = lambda: autojump_clock.jump(0.015)
    cluster.nursery.start_soon(partial(submit, leader, *SMALL_DELETES, client=b"greedy"))
    await trio.sleep(0.01)
    before = leader.space.revision
    [revision] = await submit(leader, Offer((Put(b"small", b""),)), client=b"modest")
    assert revision - before < len(SMALL_DELETES) / 3
