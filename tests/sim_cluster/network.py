"""Processes, and their way to the journal."""

import random
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import trio

from journal.client import ClientConfig, connect
from journal.connection_local import LocalConnector
from journal.errors import JournalError, Unavailable
from journal.model.heartbeats import LATEST_LEVEL, Heartbeat
from journal.program.clock import Clock
from journal.program.logs import get_logger
from tests.journal.node.cluster import ByEndpoint
from tests.sim_cluster.host import HOST

BACKOFF_MAX_S = 2
"""At the usual pace, retries would be most of what an outage costs."""
FRUGAL = ClientConfig(
    members_interval_s=30, tail_progress_interval_s=5, tail_idle_check_s=1, tail_silence_max_s=8
)
"""It wakes less often than the default, and notices an outage as soon."""


class Process:
    """One life of a program. ``main`` is called with it."""

    def __init__(self, host, main):
        self.host, self.site, self.link = host, host.site, host.link
        self.is_alive = True
        self.scope, self.ended = trio.CancelScope(), trio.Event()
        self.site.nursery.start_soon(self._run, main)

    async def _run(self, main):
        HOST.set(self.host)
        with self.scope:
            await main(self)
        self.is_alive = False
        self.ended.set()

    def kill(self):
        """Its clean-up still runs, but reaches neither the journal nor the engine."""
        self.is_alive = False
        self.scope.cancel()

    @asynccontextmanager
    async def clock(self, journal):
        clock = Clock(get_logger(at=self.host.name))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(clock.run, journal, Heartbeat("program", self.host.name, is_listed=False))
            with trio.move_on_after(1):
                await clock.compared.wait()
            yield clock
            nursery.cancel_scope.cancel()

    def connect(self, config=None):
        rng = random.Random(self.site.rng.getrandbits(64))
        config = replace(config or FRUGAL, backoff_max_s=BACKOFF_MAX_S)
        return connect(self.site.nodes.endpoints, connector=_Connector(self), rng=rng, config=config)


class _Reachable(ByEndpoint):
    def __init__(self, process):
        super().__init__(process.site.nodes)
        self._process = process

    def __getitem__(self, endpoint):
        if self._process.link.is_cut or self._process.host.is_frozen or not self._process.is_alive:
            raise KeyError(endpoint)
        return super().__getitem__(endpoint)


class _Connector(LocalConnector):
    def __init__(self, process):
        super().__init__(_Reachable(process), "test", process.site.vault)
        self._process = process

    async def connect(self, endpoint):
        connection, process = await super().connect(endpoint), self._process
        submit, status = connection.submit, connection.status

        async def status_with_time():
            """A real node's server adds the time, and the schedulers whose heartbeats reach it."""
            reply, site = await status(), process.site
            heard = (host.name for host in site.schedulers if host.is_in_touch)
            processes = tuple(Heartbeat("scheduler", name, level=LATEST_LEVEL) for name in heard)
            return replace(reply, time_ms=site.nodes.wall_ms(reply.node), processes=processes)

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

        connection.submit, connection.status = submit_late, status_with_time
        return connection
