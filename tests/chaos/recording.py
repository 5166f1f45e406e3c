"""Collects a cluster's commits live, because a node that catches up from a snapshot lacks earlier ones."""

import trio

from cluster.feed import Feed
from journal.client import Journal
from journal.commits import Commit
from synod.local import LocalCluster
from tests.chaos.background import Background

POLL_INTERVAL_S = 0.1


class Recording(Background):
    """A background tail. After ``stop``, ``commits`` holds every commit made before that call."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.commits: list[Commit] = []
        self._revision = 0
        super().__init__(cluster)

    async def _work(self, journal: Journal, _feed: Feed) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow, journal)
            while not await self._sleep_or_stop(1.0):
                pass
            end = await journal.revision()
            while self._revision < end:  # noqa: ASYNC110  # once, at the end
                await trio.sleep(POLL_INTERVAL_S)
            nursery.cancel_scope.cancel()

    async def _follow(self, journal: Journal) -> None:
        async with journal.tail(0) as tail:
            async for message in tail:
                self.commits += message.commits
                self._revision = message.last
