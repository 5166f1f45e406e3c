"""Runs ``transactors`` on a recorded client that they share, under trio, under asyncio or in threads."""

import asyncio
import random
import threading
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

import trio

from journal import aio, client, sync
from journal.client.facade import finish
from synod.history.calls import record_calls
from synod.history.drivers import AsyncioDriver, Driver, ThreadDriver, TrioDriver
from synod.history.record import Recorder
from synod.history.transactors import REPLICATED, Transactor


@dataclass(frozen=True, slots=True)
class SharedClient:
    """The settings of one client. Its methods run it until ``is_stopped``."""

    name: str
    recorder: Recorder
    rng: random.Random
    workers: int
    pause_s: float
    is_stopped: Callable[[], bool]

    async def use(self, journal: client.Journal) -> None:
        """Run on a trio client that has made no call yet."""
        self._record(journal)
        async with journal.replica(*REPLICATED) as replica:
            await self._work(TrioDriver(journal), replica)

    async def under_trio(self, endpoints: Sequence[str], cluster: str | None) -> None:
        async with client.connect(endpoints, cluster=cluster) as journal:
            await self.use(journal)

    async def under_asyncio(self, endpoints: Sequence[str], cluster: str | None) -> None:
        async def main() -> None:
            async with aio.connect(endpoints, cluster=cluster) as journal:
                self._record(journal._portal.thread.journal)
                async with journal.replica(*REPLICATED) as replica:
                    await self._work(AsyncioDriver(journal), replica)

        await trio.to_thread.run_sync(lambda: asyncio.run(main()), abandon_on_cancel=True)

    async def in_threads(self, endpoints: Sequence[str], cluster: str | None) -> None:
        def main() -> None:
            with sync.connect(endpoints, cluster=cluster) as journal:
                self._record(journal._portal.thread.journal)
                with journal.replica(*REPLICATED) as replica:
                    finish(self._work(ThreadDriver(journal), replica))

        await trio.to_thread.run_sync(main, abandon_on_cancel=True)

    def _record(self, journal: client.Journal) -> None:
        record_calls(journal, self.recorder, self.name, trio.lowlevel.checkpoint)  # it never compacts

    async def _work(self, driver: Driver, replica: object) -> None:
        has_ended = threading.Event()  # if one worker fails, a thread pool waits for the others

        async def work(worker: Transactor) -> None:
            try:
                await worker.run(self.pause_s, lambda: self.is_stopped() or has_ended.is_set())
            finally:
                has_ended.set()

        workers = [
            Transactor(driver, replica, random.Random(self.rng.random()), f"{self.name}.{number}")
            for number in range(self.workers)
        ]
        await driver.gather(*(partial(work, worker) for worker in workers))


RUNNERS: dict[str, Callable[[SharedClient, Sequence[str], str | None], Awaitable[None]]] = {
    "transact-trio": SharedClient.under_trio,
    "transact-asyncio": SharedClient.under_asyncio,
    "transact-threads": SharedClient.in_threads,
}
"""The workloads' names, as ``load`` takes them."""
