"""``synod scheduler --provider``. It imports its shell only once there is a pool to serve."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import trio

from cluster.controller import Context, Key, Result
from cluster.controller.runtime import Shelled, Surroundings
from cluster.keys import Kind, Parsed
from schedulers.pools.provider_plan import Timing, served_pools


class ProviderController(Shelled):
    """Decides nothing: its shell makes the world match the records of the pools' controller."""

    name = "provider"
    kinds = (Kind.CLUSTER, Kind.INSTANCE, Kind.POOL, Kind.POOL_STATUS, Kind.MACHINE, Kind.PROVIDER)

    def __init__(self, commands: Mapping[str, Sequence[str]], timing: Timing | None = None) -> None:
        self.commands, self.timing = commands, timing or Timing()
        self._news = trio.Event()

    def keys(self, context: Context) -> Iterable[Key]:
        return [("all",)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        return self.keys(context)

    def reconcile(self, context: Context, key: Key) -> Result:
        self.notify()
        return Result()

    def notify(self) -> None:
        self._news.set()

    async def news(self) -> None:
        """Wait until something has changed since the previous call returned."""
        await self._news.wait()
        self._news = trio.Event()

    async def shell(self, surroundings: Surroundings) -> None:
        while not served_pools(surroundings.feed.state, self.commands):
            await self.news()
        from schedulers.pools.provider_shell import ProviderShell

        await ProviderShell(self.commands, self.timing, surroundings, self.notify).run(self.news)
