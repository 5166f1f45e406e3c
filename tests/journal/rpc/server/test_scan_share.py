"""Reads of many keys share the event loop in time slices, in every API, and hold little memory meanwhile."""

import asyncio
import gc
import weakref
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest
import structlog

from journal.rpc import bridge
from journal.rpc.call import Call, RequestHead
from journal.rpc.etcd.backend import Backend
from journal.rpc.etcd.kv import Kv
from journal.rpc.pb import etcd_pb2
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import service, shares
from journal.rpc.server.edge import Edge, EdgeLimits
from journal.rpc.server.service import Service
from journal.security.policy import NOBODY
from tests.journal.rpc.harness import guest, served
from tests.journal.rpc.server.test_reads import six_keys_in_three_parts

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


@pytest.mark.parametrize("kind", ["get", "etcd"])
@guest
async def test_callers_small_reads_queue_with_the_scans_once_they_have_been_slow(monkeypatch, kind):
    async def count_queued():
        edge = Edge(here.node, EdgeLimits(), structlog.get_logger())
        edge.read_in_share = Mock(wraps=edge.read_in_share)
        if kind == "get":
            read = partial(Service(edge).get, pb.GetRequest(keys=[b"key"]))
        else:
            read = partial(Kv(Backend(edge)).serve, etcd_pb2.TxnRequest())
        for _ in range(2):
            await read(NOBODY)
        return edge.read_in_share.call_count

    for name, seconds in (("SLOW_STEP_S", -1), ("SLOW_WINDOW_S", 600), ("SCAN_SLICE_S", -1)):
        monkeypatch.setattr(shares, name, seconds)
    async with served() as here:
        await here.put(b"key")
        assert await bridge.host().run(count_queued)


@guest
async def test_only_a_few_scans_hold_a_partial_page_and_the_others_return_shorter_ones(monkeypatch):
    async def pages():
        replies = await asyncio.gather(*(scans.scan(pb.ScanRequest(), NOBODY) for _ in range(4)))
        return [(len(reply.records), reply.next) for reply in replies]

    monkeypatch.setattr(service, "GROWING_SCANS_MAX", 2)
    monkeypatch.setattr(shares, "SCAN_SLICE_S", 600)
    async with served() as here:
        await six_keys_in_three_parts(here, monkeypatch)
        scans = Service(here.server.edge)
        for _ in range(2):
            assert await bridge.host().run(pages) == [(6, b""), (6, b""), (2, b"k2"), (2, b"k2")]


@guest
async def test_memory_of_a_cancelled_handler_is_freed_without_the_garbage_collector():
    async def handler(_call):
        response = {b"large"}
        held.append(weakref.ref(response))
        await asyncio.Event().wait()

    async def cancelled():
        call = Call(Mock(), 1, RequestHead(None, 0, ""))
        here.server._dispatcher._start_task(call, partial(handler, call))
        await asyncio.sleep(0)
        call.leave()
        for _ in range(5):
            await asyncio.sleep(0)

    held = []
    async with served() as here:
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            await bridge.host().run(cancelled)
            assert held[0]() is None
        finally:
            if was_enabled:
                gc.enable()
