"""Agent maintenance: the redo log, processes' mounts, Docker leftovers, and the journal's successor."""

from functools import partial

import trio

from agent.control.presence import Foreign
from agent.control.succession import until_adopted
from agent.features import Feature
from agent.host.folder import container_folder
from agent.process.names import COVERED
from agent.process.passwd import GROUP, PASSWD
from agent.process.remounts import remount, versions_of
from agent.repeat import repeat
from agent.supervision.redo import CHECKPOINT_S

MOUNTS_POLL_S = 0.5


class Upkeep(Feature):
    async def run(self) -> None:
        context, folder, log = self.context, self.context.folder, self.context.log
        if docker := context.runtimes.docker:
            context.nursery.start_soon(docker.images.run, context.options.images, context.watched.clock)
            context.nursery.start_soon(docker.bridges.run, log)
        if context.runtimes.processes:
            context.nursery.start_soon(self._keep_mounts)
        refused = partial(log.error, "machine.refused", action="checkpoint")
        context.nursery.start_soon(repeat, self._checkpoint, CHECKPOINT_S, OSError, refused)
        endpoint = await until_adopted(
            context.journal, folder, context.access, lambda: context.agent.presence.is_connected, log
        )
        raise Foreign(f"the successor of {folder.identity.journal} is at {endpoint}", has_followed=True)

    async def _keep_mounts(self) -> None:
        """Give processes their own files back whenever the machine's are replaced, until cancelled."""
        agent, log, seen = self.context.agent, self.context.log, None
        while True:
            if (versions := versions_of((*COVERED, PASSWD, GROUP))) != seen:
                seen = versions
                for local in [local for local in agent.local.values() if local.is_process]:
                    for container in local.containers:
                        folder = container_folder(self.context.folder.path, local.id, container.name)
                        try:
                            if await trio.to_thread.run_sync(remount, folder):
                                log.info("task.remounted", task=local.id, container=container.name)
                        except OSError as error:
                            log.error("machine.refused", action="remount", task=local.id, reason=str(error))
            await trio.sleep(MOUNTS_POLL_S)

    async def _checkpoint(self) -> None:
        await trio.to_thread.run_sync(self.context.folder.checkpoint())
