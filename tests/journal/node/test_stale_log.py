"""A node may fold a learned value while its disk still holds another value that it accepted for that slot."""

import trio

from journal.limits import Limits
from tests.journal.node.cluster import put, running, submit
from tests.support.journal.forwarding import World


async def test_a_tail_never_shows_a_value_that_was_not_chosen(autojump_clock, monkeypatch):
    # As under a leader of 1.0.0: a fence would put a no-op into that slot, and no offer.
    monkeypatch.setattr("journal.paxos.leader.Leadership._fence_slots", 0)
    async with running(3, limits=Limits(tail_recent_bytes_max=1)) as cluster:
        deposed = await cluster.leader()
        await submit(deposed, put("first"))
        await trio.sleep(2)
        cluster.isolate(deposed)
        World(cluster, deposed).begin(put("never chosen"), node=deposed)
        await trio.sleep(5)
        await submit(await cluster.leader(), put("chosen"))
        with monkeypatch.context() as patch:
            patch.setattr(deposed.parts.writer, "begin_write", lambda: None)  # its disk is slow
            cluster.network.cut.clear()
            await cluster.until(lambda: deposed.space.revision == 2)
            commits = []
            while len(commits) < 2:
                commits += deposed.tails.read(len(commits), 1 << 20).commits
        assert [commit.changes[0].key for commit in commits] == [b"first", b"chosen"]
