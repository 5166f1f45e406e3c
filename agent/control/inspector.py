"""Inspects tasks on request: see ``agent.decide.inspections``."""

from collections.abc import Mapping
from functools import partial

import trio

from agent.control.machine import Machine
from agent.decide.inspections import Inspections
from agent.decide.model import ContainerState, LocalTask, Phase

AGAIN_S = 2.0


class Inspector:
    def __init__(self, machine: Machine, tasks: Mapping[str, LocalTask]) -> None:
        self.results = Inspections()
        self._machine, self._tasks = machine, tasks

    def begin(self, local: LocalTask, confirm_in_s: float | None) -> None:
        kind = "inspect" if confirm_in_s is None else "inspect later"
        self._machine.under_way(kind, local.id, partial(self._run, local, confirm_in_s))

    async def _run(self, local: LocalTask, confirm_in_s: float | None) -> None:
        await trio.sleep(confirm_in_s or 0)
        if local.id in self._tasks and await self._is_running(local) and confirm_in_s is not None:
            self.results.confirmed.add(local.id)
        else:
            await trio.sleep(AGAIN_S)
        if local.id in self._tasks:
            self._machine.look_at(local.id)
        else:
            self.results.forget(local.id)

    async def _is_running(self, local: LocalTask) -> bool:
        machine, began_at = self._machine, trio.current_time()
        host = self._tasks.get(local.executor, local)
        runtime = machine.runtime_of(host.id)
        try:
            phases = {c.name: (await runtime.inspect(host.id, c.name)).phase for c in host.containers}
        except OSError:
            self.results.fail(local.id, began_at, trio.current_time())
            return False
        not_running = {name for name, phase in phases.items() if phase is not Phase.RUNNING}
        known = (machine.containers.get((host.id, name), ContainerState()) for name in not_running)
        # Until the machine has learned of an end too, the task would be reported as running.
        if not any(state.phase is Phase.RUNNING for state in known):
            self.results.succeed(local.id)
        return not any(container.essential and container.name in not_running for container in host.containers)
