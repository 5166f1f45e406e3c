"""The size of a snapshot that a leader announces, by which a full node decides whether to fetch it."""

from unittest.mock import Mock

from journal.limits import Limits
from journal.model.retention import Retention
from journal.snapshots.records import walk
from tests.journal.node.cluster import put, running, submit
from tests.support.journal.node_calls import call


async def test_size_counts_compacted_versions_until_they_are_deleted(autojump_clock: object) -> None:
    async with running(1, Limits(log_reach_bytes=1)) as cluster:
        node, storage = await cluster.leader(), cluster.storages[1]
        node.space.compact_step = Mock(return_value=[])  # a busy node takes a while
        for _ in range(20):
            await submit(node, put("key", "v" * 10_000))
        await call(node.compact, node.space.revision)
        await cluster.until(lambda: node.parts.writer.flushed == node.space.applied)

        def bytes_in(start: bytes, stop: bytes) -> int:
            return sum(len(value) for _key, value in storage.iterate(start, stop))

        disk = Mock(bytes_in=bytes_in, capacity_bytes=lambda: 2**40)
        announced = node.parts.disk_space.survey(storage, disk, Retention()).snapshot_bytes
        assert announced >= sum(len(value) for _key, value in walk(storage)) > 190_000
