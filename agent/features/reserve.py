"""Keeps all tasks together within the memory that the agent offers, so that the rest is the system's."""

from functools import partial
from typing import Self

import trio

from agent.features import Context, Feature
from agent.repeat import repeat

LOOK_S = 10.0


class Reserve(Feature):
    _limited_to = 0

    @classmethod
    async def open(cls, context: Context) -> Self | None:
        return cls(context) if context.options.reserve_for and context.runtimes.cgroups else None

    async def run(self) -> None:
        # Only the journal knows whether tasks hold more than the agent would offer. They keep that.
        await self.context.agent.presence.has_connected.wait()
        await repeat(self._limit, LOOK_S, OSError, partial(self.context.log.warning, "reserve.unenforced"))

    async def _limit(self) -> None:
        cgroups, (_, memory_mib) = self.context.runtimes.cgroups, self.context.agent.presence.room
        if cgroups is not None and memory_mib != self._limited_to:
            await trio.to_thread.run_sync(cgroups.limit_all, memory_mib)
            self._limited_to = memory_mib
            self.context.log.info("reserve.enforced", tasks_mib=memory_mib)
