"""Processes, and their way to the journal."""

import random
from contextlib import suppress
from dataclasses import dataclass

import trio

from journal.client import connect
from journal.connection_local import LocalConnector
from journal.errors import JournalError, Unavailable
from tests.journal.node.cluster import ByEndpoint


@dataclass
class Link:
    is_cut: bool = False
    delay_s: float = 0.0
    """Offers arrive so late, also if their sender has given up or died."""


class Process:
    """One life of a program. ``main`` is called with it."""

    def __init__(self, site, link, main):
        self.site, self.link = site, link
        self.is_alive = True
        self.scope, self.ended = trio.CancelScope(), trio.Event()
        site.nursery.start_soon(self._run, main)

    async def _run(self, main):
        with self.scope:
            await main(self)
        self.is_alive = False
        self.ended.set()

    def kill(self):
        """Its clean-up still runs, but reaches neither the journal nor the engine."""
        self.is_alive = False
        self.scope.cancel()

    def connect(self, config=None):
        rng = random.Random(self.site.rng.getrandbits(64))
        return connect(self.site.nodes.endpoints, connector=_Connector(self), rng=rng, config=config)


class _Reachable(ByEndpoint):
    def __init__(self, process):
        super().__init__(process.site.nodes)
        self._process = process

    def __getitem__(self, endpoint):
        if self._process.link.is_cut or not self._process.is_alive:
            raise KeyError(endpoint)
        return super().__getitem__(endpoint)


class _Connector(LocalConnector):
    def __init__(self, process):
        super().__init__(_Reachable(process), "test", process.site.vault)
        self._process = process

    async def connect(self, endpoint):
        connection, process = await super().connect(endpoint), self._process
        submit = connection.submit

        async def deliver(data, delay_s):
            await trio.sleep(delay_s)
            late = await LocalConnector(ByEndpoint(process.site.nodes)).connect(endpoint)
            with suppress(JournalError):
                await late.submit(data)

        async def submit_late(data):
            if not process.link.delay_s or endpoint not in self._nodes:
                return await submit(data)
            process.site.nursery.start_soon(deliver, data, process.link.delay_s)
            await trio.sleep(process.link.delay_s)
            raise Unavailable("the connection broke")

        connection.submit = submit_late
        return connection
