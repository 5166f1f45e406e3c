"""The chores of the agent itself: its redo log, the engine's leftovers, and its journal's successor."""

from __future__ import annotations

from functools import partial

import trio

from agent.control.presence import Foreign
from agent.control.succession import until_adopted
from agent.features import Feature
from agent.repeat import repeat
from agent.supervision.redo import CHECKPOINT_S


class Upkeep(Feature):
    async def run(self) -> None:
        context, folder, log = self.context, self.context.folder, self.context.log
        if docker := context.runtimes.docker:
            context.nursery.start_soon(docker.images.run, context.options.images, context.watched.clock)
            context.nursery.start_soon(docker.bridges.run, log)
        refused = partial(log.error, "machine.refused", action="checkpoint")
        context.nursery.start_soon(repeat, self._checkpoint, CHECKPOINT_S, OSError, refused)
        endpoint = await until_adopted(
            context.journal, folder, context.access, lambda: context.agent.presence.is_connected, log
        )
        raise Foreign(f"the successor of {folder.identity.journal} is at {endpoint}", has_followed=True)

    async def _checkpoint(self) -> None:
        await trio.to_thread.run_sync(self.context.folder.checkpoint())
