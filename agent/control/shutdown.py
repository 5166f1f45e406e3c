"""SIGTERM handling: an agent exit stops no task, whereas a machine shutdown stops all of them."""

from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.loop import Agent
from agent.decide.machine_end import REPORT_S_MAX
from agent.host.boots import shutdown_at
from agent.supervision.boot_notes import note_sigterm
from cluster.containers.runtimes import DOCKER
from journal.util.lazy import dataclass

POLL_S = 0.1


@dataclass(eq=False)
class Exit:
    """Ends an agent by cancelling ``nursery``. ``folder`` is the agent's."""

    agent: Agent
    folder: Path
    nursery: trio.Nursery
    log: FilteringBoundLogger

    def is_announced(self) -> bool:
        """Say whether the machine has begun to shut down, even if this agent has had no signal yet."""
        return shutdown_at(self.folder, self.agent.boots.current) is not None

    def on_signal(self) -> None:
        if self.agent.boots.is_shutting_down:
            return
        began_at = shutdown_at(self.folder, self.agent.boots.current)
        if began_at is not None and not self.nursery.cancel_scope.cancel_called:
            self.nursery.start_soon(self._shut_down, began_at)
            return
        if DOCKER in self.agent.runtimes:  # containers have no supervisor that could note it
            note_sigterm(str(self.folder), DOCKER)
        self.nursery.cancel_scope.cancel()

    async def _shut_down(self, began_at: float) -> None:
        agent, machine = self.agent, self.agent.machine
        self.log.info("machine.shutting_down")
        agent.presence.set_trouble("the machine is shutting down", source="shutdown")
        shutdown = agent.shut_down(began_at)
        while True:
            await trio.sleep(POLL_S)
            # While Docker is away its containers cannot be stopped.
            tasks = (local for local in agent.local.values() if local.id not in machine.refused)
            if not shutdown.awaits(tasks, machine.containers, machine.signalled, trio.current_time()):
                break
        with trio.move_on_after(REPORT_S_MAX):
            while agent.presence.is_connected and self._unreported():  # noqa: ASYNC110
                await trio.sleep(POLL_S)
        self.log.info("machine.shut_down", unreported=len(self._unreported()))
        self.nursery.cancel_scope.cancel()

    def _unreported(self) -> list[str]:
        agent = self.agent
        return [
            task for task in agent.local if not (agent.has_stopped(task) or task in agent.machine.refused)
        ]
