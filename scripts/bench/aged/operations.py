"""The calls and recipes that are timed, one at a time. Each leaves the live keys as it found them."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc
import trio

from journal import recipes
from journal.client import Journal
from journal.offers import Delete, DeleteRange, Offer, prefix_range
from journal.rpc.pb import etcd_pb2 as pb
from scripts.bench import etcd
from scripts.bench.aged.past import COUNTER, GATE, LARGE_QUEUE, NAME, QUEUE, SMALL_QUEUE
from scripts.bench.bench import SCAN_KEYS

LINE, ITEMS = prefix_range(NAME + b"/line/"), prefix_range(NAME + b"/item/")
FIRST_IN_LINE = pb.RangeRequest(
    key=b"lock/", range_end=b"lock0", limit=1, sort_target="CREATE", sort_order="ASCEND"
)
"""How etcd's clients find the holder of a lock."""


@dataclass(frozen=True, slots=True)
class Clients:
    journal: Journal
    channel: grpc.Channel
    """For etcd's API."""
    revision: int
    """The journal's revision when the past had ended."""

    async def ask(self, method: str, request: Any) -> None:
        call: Any = self.channel.unary_unary(method)
        await trio.to_thread.run_sync(call, request.SerializeToString(), 60)


async def scan(clients: Clients) -> None:
    page = await clients.journal.scan(*prefix_range(b"scan/"))
    assert len(page.items) == SCAN_KEYS, len(page.items)


async def scan_empty(clients: Clients) -> None:
    await clients.journal.scan(*ITEMS, limit=1)


async def scan_beyond(clients: Clients) -> None:
    """LevelDB finds the end of a range by stepping to the next record, over any deletion markers."""
    await clients.journal.scan(b"\xff", b"")


async def replica(clients: Clients) -> None:
    async with clients.journal.replica(NAME + b"/"):
        pass


async def range_condition(clients: Clients) -> None:
    await clients.journal.offer(Offer((Delete(GATE),), ranges=(LINE,), at=await clients.journal.revision()))


async def old_range_condition(prefix: bytes, clients: Clients) -> None:
    await clients.journal.offer(Offer((Delete(GATE),), ranges=(prefix_range(prefix),), at=clients.revision))


async def delete_range(prefix: bytes, clients: Clients) -> None:
    await clients.journal.offer(Offer((DeleteRange(*prefix_range(prefix)),)))


async def status(clients: Clients) -> None:
    await clients.journal.statuses()


async def lease(clients: Clients) -> None:
    async with clients.journal.lease(10) as held:
        await clients.journal.put(GATE, b"", lease=held.id)


async def etcd_first_in_line(clients: Clients) -> None:
    await clients.ask(etcd.RANGE, FIRST_IN_LINE)


async def etcd_page(clients: Clients) -> None:
    await clients.ask(etcd.RANGE, pb.RangeRequest(key=b"scan/", range_end=b"scan0", limit=500))


async def etcd_range_condition(clients: Clients) -> None:
    is_empty = pb.Compare(
        key=b"lock/", range_end=b"lock0", target="CREATE", result="EQUAL", create_revision=0
    )
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"absent"))
    await clients.ask(etcd.TXN, pb.TxnRequest(compare=[is_empty], success=[delete]))


async def lock(clients: Clients) -> None:
    async with recipes.lock(clients.journal, NAME):
        pass


async def election(clients: Clients) -> None:
    async with recipes.election(clients.journal, NAME):
        await recipes.leader(clients.journal, NAME)


async def semaphore(clients: Clients) -> None:
    async with recipes.semaphore(clients.journal, NAME, 1):  # those of the past had another size
        pass


async def barrier(clients: Clients) -> None:
    await clients.journal.put(GATE, b"")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(recipes.barrier, clients.journal, GATE)
        await recipes.wait_for(clients.journal, GATE)
        await clients.journal.delete(GATE)


async def double_barrier(clients: Clients) -> None:
    async def party() -> None:
        async with recipes.double_barrier(clients.journal, NAME, 2):
            pass

    async with trio.open_nursery() as nursery:
        nursery.start_soon(party)
        nursery.start_soon(party)


async def queue(clients: Clients) -> None:
    await recipes.enqueue(clients.journal, NAME, b"work")
    async with recipes.take(clients.journal, NAME):
        pass


async def count(clients: Clients) -> None:
    await recipes.count(clients.journal, COUNTER)
    await clients.journal.delete(COUNTER)


Operation = Callable[[Clients], Awaitable[None]]

OPERATIONS: dict[str, Operation] = {
    f"scan of {SCAN_KEYS:,} keys": scan,
    "scan of an empty queue": scan_empty,
    "scan beyond the last key": scan_beyond,
    "a replica of the recipes' keys starts": replica,
    "a range condition, after a read": range_condition,
    f"an old range condition on {SCAN_KEYS:,} keys": partial(old_range_condition, b"scan/"),
    "an old range condition on one of many queues": partial(old_range_condition, QUEUE % LARGE_QUEUE),
    "an old range condition on a small queue": partial(old_range_condition, QUEUE % SMALL_QUEUE),
    "delete_range of an empty queue": partial(delete_range, NAME + b"/item/"),
    "delete_range of a small queue": partial(delete_range, QUEUE % SMALL_QUEUE),
    "the status of all nodes": status,
    "a lease with one key": lease,
    "etcd's API: the first key in a lock's line": etcd_first_in_line,
    "etcd's API: a page of 500 keys": etcd_page,
    "etcd's API: a Txn that compares a range": etcd_range_condition,
    "lock": lock,
    "election and leader": election,
    "semaphore": semaphore,
    "barrier and wait_for": barrier,
    "double_barrier of two": double_barrier,
    "enqueue and take": queue,
    "count": count,
}
