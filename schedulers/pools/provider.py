"""``synod scheduler --provider``. It imports its shell only once there is a pool to serve."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import trio

from cluster.controller import Context, Key, Result
from cluster.controller.runtime import Shelled, Surroundings
from cluster.keys import Kind, Parsed
from schedulers.pools.provider_plan import served_pools

PROVIDER_CALLS_MAX = 8
"""Starts and stops of one pool's machines that a scheduler runs at once."""
START_ATTEMPTS_MAX = 3
"""Failed starts of one machine, after which it is given up."""


@dataclass(frozen=True, slots=True)
class Timing:
    """In seconds."""

    read_s: float = 30.0
    """The time limit of ``describe`` and ``list``."""
    change_s: float = 300.0
    """That of ``start`` and ``stop``."""
    list_every_s: float = 300.0
    retry_s: float = 1.0
    """The first pause after a failure. It doubles up to ``retry_s_max``."""
    retry_s_max: float = 60.0
    lease_s: float = 10.0
    """How long after a scheduler's death another one takes over."""


class ProviderController(Shelled):
    """Decides nothing: its shell makes the world match the records of the pools' controller."""

    name = "provider"
    kinds = (Kind.CLUSTER, Kind.INSTANCE, Kind.POOL, Kind.POOL_STATUS, Kind.MACHINE, Kind.PROVIDER)

    def __init__(self, commands: Mapping[str, Sequence[str]], timing: Timing = Timing()) -> None:
        self.commands, self.timing = commands, timing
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
