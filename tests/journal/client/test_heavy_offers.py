"""An expensive offer on three real nodes causes no leader change, and other clients are still served."""

from collections.abc import Iterator
from pathlib import Path

import msgpack
import pytest
import trio

from journal.client import connect, run
from journal.offers import DeleteRange, Offer, Put, SetAdd, SetRemove
from synod.local import LocalCluster

pytestmark = pytest.mark.slow


KEYS = [b"x/%04d" % number for number in range(4_000)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(tmp_path / "cluster", nodes=3)
    cluster.start()
    try:
        cluster.wait_ready()
        yield cluster
    finally:
        cluster.stop()


def ballots(cluster: LocalCluster) -> set[str]:
    return {view.said.ballot if view.said else view.why for view in cluster.status(timeout_s=10)}


def test_offer_that_is_slow_to_apply_causes_no_leader_change(cluster: LocalCluster) -> None:
    async def main() -> None:
        async with connect(cluster.endpoints) as journal, connect(cluster.endpoints) as other:
            for first in range(0, len(KEYS), 500):
                await journal.offer(Offer(tuple(Put(key, b"v") for key in KEYS[first : first + 500])))
            await journal.put(b"set", msgpack.packb({"members": [0] * 60_000}))
            before = ballots(cluster)
            assert len(before) == 1, before

            async def write() -> None:
                while True:
                    await other.put(b"other", b"", timeout_s=60)
                    await trio.sleep(0.02)  # paces the load

            async with trio.open_nursery() as nursery:
                nursery.start_soon(write)
                ranges = [DeleteRange(b"x/%d" % (number % 4), b"x0") for number in range(400)]
                member = SetAdd(b"set", "members", (1,)), SetRemove(b"set", "members", (1,))
                await journal.offer(Offer((*ranges, *member * 300)), timeout_s=60)
                nursery.cancel_scope.cancel()
            assert await journal.get(KEYS[0]) is None
            assert ballots(cluster) == before, "the leader changed"

    run(main)
