"""Reads of many keys share the event loop in time slices, in every API."""

import asyncio
from unittest.mock import AsyncMock

import pytest
import structlog

from journal.rpc import bridge
from journal.rpc.etcd.backend import Backend
from journal.rpc.etcd.kv import Kv
from journal.rpc.pb import etcd_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import shares
from journal.rpc.server.edge import Edge, EdgeLimits
from journal.rpc.server.service import Service
from journal.security.policy import NOBODY
from tests.journal.rpc.harness import guest, served

READS = {
    "get": lambda edge: Service(edge).get(pb.GetRequest(keys=[b"key"] * 100), NOBODY),
    "scan": lambda edge: Service(edge).scan(pb.ScanRequest(), NOBODY),
    "parts": lambda edge: Service(edge).scan_in_parts(pb.ScanRequest(), AsyncMock()),
    "etcd": lambda edge: Kv(Backend(edge)).serve(etcd_pb2.RangeRequest(key=b"a", range_end=b"z"), NOBODY),
}


@pytest.mark.parametrize("kind", READS)
@guest
async def test_many_concurrent_readers_do_not_block_the_loop(monkeypatch, kind):
    async def count_iterations():
        edge = Edge(here.node, EdgeLimits(), structlog.get_logger())
        readers = [asyncio.ensure_future(READS[kind](edge)) for _ in range(40)]
        finished_counts = set()
        while (finished := sum(reader.done() for reader in readers)) < len(readers):
            finished_counts.add(finished)
            await asyncio.sleep(0)
        await asyncio.gather(*readers)
        return len(finished_counts)

    monkeypatch.setattr(shares, "SCAN_SLICE_S", 0)
    async with served() as here:
        await here.put(b"key")
        assert await bridge.host().run(count_iterations) >= 20
