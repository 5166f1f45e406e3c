"""Runs one test with the trio, asyncio and blocking clients. ``done``, ``entered``, ``following`` and
``each`` stand for ``await``, ``with``, ``next`` and iteration, whichever the client needs."""

import asyncio
import inspect
import time
from contextlib import asynccontextmanager
from functools import partial, wraps

import pytest
import trio

from journal import aio, client, sync
from journal.client.facade import finish


async def done(result):
    return await result if inspect.isawaitable(result) else result


@asynccontextmanager
async def entered(manager):
    if hasattr(manager, "__aenter__"):
        async with manager as value:
            yield value
    else:
        with manager as value:
            yield value


async def following(iterator):
    return await anext(iterator) if hasattr(iterator, "__anext__") else next(iterator)


async def each(iterator):
    return [item async for item in iterator] if hasattr(iterator, "__anext__") else list(iterator)


class Way:
    def __init__(self, module, run, sleep):
        self.module, self.run, self._sleep = module, run, sleep

    def connect(self, endpoints, **settings):
        return entered(self.module.connect(endpoints, **settings))

    def function(self, coroutine_function):
        """Adapt a coroutine function to this client's ``transact``."""
        if self.module is sync:
            return lambda transaction: finish(coroutine_function(transaction))
        return coroutine_function

    async def until(self, condition):
        deadline = time.monotonic() + 30
        while not condition():
            assert time.monotonic() < deadline
            await done(self._sleep(0.001))


WAYS = {
    "trio": Way(client, trio.run, trio.sleep),
    "aio": Way(aio, lambda main: asyncio.run(main()), asyncio.sleep),
    "sync": Way(sync, lambda main: finish(main()), time.sleep),
}


def in_ways(*names):
    """Run a test once with each named client ("trio", "aio", "sync"), which it gets as its first argument."""

    def decorate(test):
        @pytest.mark.parametrize("way", [pytest.param(WAYS[name], id=name) for name in names])
        @wraps(test)
        def run(way, **fixtures):
            way.run(partial(test, way, **fixtures))

        return run

    return decorate


every_way = in_ways(*WAYS)
