"""Enforces the memory limits of processes on an agent that cannot create control groups."""

import time
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from typing import Self

import trio

from agent.decide.memory import is_limited, over_limit
from agent.decide.model import Phase
from agent.features import Context, Feature
from agent.host.counters import Processes
from agent.host.folder import container_folder
from agent.process.files import attempt_folder
from agent.sandbox.limits import write_verdict
from agent.supervision.reasons import OUT_OF_MEMORY
from journal.util.files import exists

INTERVAL_S = 1.0
NOTE = "memory-limited"
"""Made by the first agent that enforced limits. Containers that are older had none, and are spared."""


class MemoryLimits(Feature):
    """Measures each limited process once a second, and kills it above its limit, as the kernel would."""

    def __init__(self, context: Context, since: float) -> None:
        super().__init__(context)
        self._since = since

    @classmethod
    async def open(cls, context: Context) -> Self | None:
        runtimes = context.runtimes
        is_needed = context.options.cgroup_parent and runtimes.processes and runtimes.cgroups is None
        if not is_needed:
            return None
        note, since = context.folder.path / NOTE, time.time()
        with suppress(OSError):  # a full disk must not keep the agent from starting
            if not exists(note):
                note.touch()
            since = note.stat().st_mtime
        return cls(context, since)

    async def run(self) -> None:
        while True:
            await trio.sleep(INTERVAL_S)
            with suppress(OSError):  # such as no free descriptor
                await self._enforce()

    async def _enforce(self) -> None:
        """Kill the containers that are over their own limit or their task's."""
        agent, leaders = self.context.agent, dict[tuple[str, str], int]()
        for (task, container), state in agent.machine.containers.items():
            is_new = state.phase is Phase.RUNNING and (state.started_at or 0) >= self._since
            if is_new and state.pid and task in agent.local and is_limited(agent.local[task]):
                leaders[task, container] = state.pid
        if not leaders:
            return
        for task, used in (await trio.to_thread.run_sync(_measure, leaders)).items():
            for container in over_limit(agent.local[task], used) if task in agent.local else ():
                latest = agent.machine.containers.get((task, container))
                if latest and latest.pid == leaders[task, container]:  # it was not restarted since
                    await self._kill(task, container)

    async def _kill(self, task: str, container: str) -> None:
        assert self.context.runtimes.processes is not None
        folder, _attempt = attempt_folder(container_folder(self.context.folder.path, task, container))
        write_verdict(str(folder), {"reason": OUT_OF_MEMORY})
        await self.context.runtimes.processes.signal(task, container, kill=True)


def _measure(leaders: Mapping[tuple[str, str], int]) -> dict[str, dict[str, int]]:
    """Return the bytes that each container uses, by task."""
    processes, used = Processes(), defaultdict[str, dict[str, int]](dict)
    for (task, container), leader in leaders.items():
        used[task][container] = processes.unreclaimable_bytes(leader)
    return used
