"""This process's metrics reader, and its sampler of SQS queue depths from its existing replica."""

from contextlib import AbstractAsyncContextManager

import trio

from cluster.measure.depths import SAMPLE_S
from cluster.measure.queues import QueueMetrics
from cluster.messages.backlog import Backlog
from synod.api.core.calls import Api
lazy from cluster.measure.reader import Reader, open_reader


class Sampler:
    def __init__(self, api: Api) -> None:
        self._api, self._queues = api, api.queues
        self.metrics = QueueMetrics(api.journal, self, api.wall)
        self.is_running = False
        """False in a command, which has no copy of the queues."""

    async def backlog(self, queue: str) -> Backlog | None:
        await self._queues.reached(await self._api.journal.revision())
        known = self._queues.by_name.get(queue)
        return self._queues.store(known[0].store).backlog if known else None

    async def run(self) -> None:
        """Sample every queue until cancelled."""
        queues, metrics = self._queues, self.metrics
        self.is_running = True
        await queues.reached(0)
        while True:
            now = self._api.wall()
            for name in metrics.depths.keys() - queues.by_name.keys():
                del metrics.depths[name]
            for name, (queue, _) in queues.by_name.items():
                metrics.note(name, queues.store(queue.store).backlog, now)
            await trio.sleep(SAMPLE_S)


def sampler_of(api: Api) -> Sampler:
    return api.local(Sampler)


def reader_of(api: Api) -> AbstractAsyncContextManager[Reader]:
    """Open a reader of all metrics. It is cheap enough for one call."""
    sampler = sampler_of(api)
    queues = sampler.metrics if sampler.is_running else None
    return open_reader(api.journal, lambda: api.live.state, api.access, api.wall, queues=queues)
