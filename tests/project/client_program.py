"""Use the three clients and the recipes as an application does: ``client_program.py ENDPOINT``."""

import asyncio
import importlib
import pkgutil
import sys

import trio

import journal.client
from journal import aio, recipes, sync
from journal.offers import Put

ENDPOINT = sys.argv[1]


async def use(client):
    async def increment(transaction):
        transaction.put(b"tally", (await transaction.get(b"tally") or b"") + b"|")

    await client.transact(increment)
    async with recipes.lock(client, b"lock") as held:
        await client.offer(held.fenced(Put(b"guarded", b"1")))
    await recipes.enqueue(client, b"queue", b"item")
    async with recipes.take(client, b"queue") as taken:
        assert taken.value == b"item"
    async with client.replica(b"guarded") as replica:
        assert [key for key, _record in replica.scan()] == [b"guarded"]


async def use_trio():
    async with journal.client.connect(ENDPOINT) as client:
        await use(client)


async def use_asyncio():
    async with aio.connect(ENDPOINT) as client:
        await use(client)


trio.run(use_trio)
asyncio.run(use_asyncio())
with sync.connect(ENDPOINT) as client:
    client.transact(lambda transaction: transaction.put(b"tally", transaction.get(b"tally") + b"|"))
    with recipes.semaphore(client, b"semaphore", 2), client.tail(0) as tail:
        assert next(tail.commits()).revision == 1
    assert list(client.snapshot())
    print(dict(client.scan(b"tally", b"tallz").items.pairs())[b"tally"].decode())

# Also what is imported only on demand, such as to renew a certificate.
for package in (journal.client, recipes):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(module.name)
for name in ("keys", "once", "rpc.client.identity"):
    importlib.import_module(f"journal.{name}")
