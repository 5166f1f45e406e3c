"""Starts and stops the containers on the agent's machine, and tracks their states.

Everything here runs in the agent's nursery, in short tasks that ``under_way`` starts once at a time
for each thing, and wakes the agent's decision when it is done. A machine that refuses (disk full, no
Docker) is asked again; until it answers, a container counts as STARTING: something of it may run.
"""

import os
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.model import ContainerState, LocalTask, Phase, Signalled
from agent.host.folder import container_folder
from agent.runtime import Runtime, TellsStarts
from agent.supervision.state import TERMINATED
from agent.task_hooks import HookRunner
from journal.util.lazy import dataclass

SIGNAL_RETRY_S = 0.05
MACHINE_RETRY_S = 1.0
"""After the machine refused something (disk full, no more processes, Docker away)."""
ADOPTED_AT_ONCE_MAX = 16
"""Containers that are looked at at once after the agent's start."""
WATCHED = (Phase.STARTING, Phase.RUNNING)


UnderWay = Callable[[str, str, Callable[[], Awaitable[None]]], None]
"""Runs (kind, what, act) in the background, unless that is under way; wakes the decision after it."""


@dataclass(eq=False)
class Machine:
    """The containers of one agent."""

    runtime: Runtime
    hooks: HookRunner
    attend: Callable[[str, str, ContainerState], Awaitable[None]]
    """Runs the drain step and the idle probe of a container, until that ends."""
    under_way: UnderWay
    wake: Callable[[], None]
    look_at: Callable[[str], None]
    """Called when there is something new about a task that may have been settled."""
    log: FilteringBoundLogger
    folder: Path

    def __post_init__(self) -> None:
        self.containers: dict[tuple[str, str], ContainerState] = {}
        self.signalled: dict[tuple[str, str], Signalled] = {}
        self.refused: dict[str, str] = {}
        """By task: why the machine does not do what it needs, until it answers again."""
        self._started: set[tuple[str, str]] = set()
        """Containers whose start was heard, and that were not seen running since."""
        self._expected: dict[tuple[str, str], trio.Event] = {}
        """Containers from before the agent's start that were not inspected yet."""

    def runtime_of(self, task: str) -> Runtime:
        return self.hooks.runtime_for(task) or self.runtime

    def expect(self, tasks: Mapping[str, LocalTask]) -> None:
        """Take every container that was written down for one that may run, until it was looked at."""
        where = [(local.id, c.name) for local in tasks.values() for c in local.containers]
        self.containers.update(dict.fromkeys(where, ContainerState(phase=Phase.STARTING)))
        self._expected = {each: trio.Event() for each in where}

    @property
    def unseen(self) -> Collection[tuple[str, str]]:
        return self._expected.keys()

    async def adopted(self, where: tuple[str, str]) -> None:
        """Wait until the state of a container from before the agent's start is known."""
        if where in self._expected:
            await self._expected[where].wait()

    async def adopt(self) -> None:
        """Look at every container that is expected; wait for those that run."""
        where = list(self._expected)
        limit = trio.CapacityLimiter(ADOPTED_AT_ONCE_MAX)

        async def look(task: str, container: str) -> None:
            async with limit:
                self._know(task, container, await self._inspect(task, container))
            self._expected.pop((task, container)).set()

        async with trio.open_nursery() as nursery:
            for task, container in where:
                nursery.start_soon(look, task, container)
        if where:
            known = filter(None, map(self.containers.get, where))  # some may be forgotten by now
            running = sum(each.phase is Phase.RUNNING for each in known)
            self.log.info("containers.adopted", containers=len(where), running=running)
        self.wake()

    async def notice_starts(self) -> None:
        """Notice what runs again although it had stopped, for as long as the agent lives.

        Its task's claim may be another's by now: it counts as left, and is stopped with its task or after it.
        """
        if not isinstance(self.runtime, TellsStarts):
            return
        while True:
            where = await self.runtime.started()
            if where in self.containers:
                self._started.add(where)
                self._notice_start(where)

    def _notice_start(self, where: tuple[str, str]) -> None:
        """Look at a container that was started if it counts as stopped.

        One that does not is looked at when it does: a start may be heard before the end that it came after.
        """
        known = self.containers.get(where)
        if known is not None and known.phase is Phase.STOPPED and where in self._started:
            self.under_way("revived", "/".join(where), partial(self._revived, where, known))

    def start(self, local: LocalTask, container: str, attempt: int) -> None:
        """Begin to start a container."""
        # From here on something may be there, so nothing may say that there is not.
        self.containers[local.id, container] = ContainerState(phase=Phase.STARTING, attempt=attempt)
        what = f"{local.id}/{container}"
        self.under_way("start", what, lambda: self._start(local, container, attempt))

    def signal(self, task: str, container: str, *, kill: bool) -> None:
        """Begin to end a container."""
        what = f"{task}/{container}/{'kill' if kill else 'term'}"
        self.under_way("signal", what, lambda: self._signal(task, container, kill=kill))

    def forget(self, local: LocalTask) -> None:
        """Drop what is known of a task that is gone from this machine."""
        self.refused.pop(local.id, None)
        for container in local.containers:
            self.containers.pop((local.id, container.name), None)
            self._started.discard((local.id, container.name))
            self.signalled.pop((local.id, container.name), None)

    async def _inspect(self, task: str, container: str) -> ContainerState:
        """Ask the runtime what there is of a container, until it answers."""
        while True:
            try:
                state = await self.runtime_of(task).inspect(task, container)
            except OSError as error:
                await self._refusal("inspect", task, str(error))
            else:
                self.refused.pop(task, None)
                return state

    def _know(self, task: str, container: str, state: ContainerState) -> None:
        """Take in what there is of a container; wait for its end if it runs."""
        self.containers[task, container] = state
        self.look_at(task)
        if state.phase in WATCHED:
            self._started.discard((task, container))
            self.under_way("watch", f"{task}/{container}", lambda: self._watch(task, container))
        else:
            self.hooks.on_not_running(task, container)
            self._notice_start((task, container))

    async def _watch(self, task: str, container: str) -> None:
        known = self.containers[task, container]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.attend, task, container, known)
            self.hooks.while_running(nursery, task, container, known)
            while known.phase in WATCHED:
                state = await self.runtime_of(task).changed(task, container, known)
                self.containers[task, container] = state
                self.look_at(task)
                if state.phase is Phase.RUNNING and state.health is not known.health:
                    self.log.info(
                        "container.health", task=task, container=container, health=str(state.health)
                    )
                known = state
            nursery.cancel_scope.cancel()
        self._notice_start((task, container))
        self.log.info(
            "container.stopped",
            task=task,
            container=container,
            exit_code=known.exit_code,
            reason=known.reason,
        )

    async def _revived(self, where: tuple[str, str], first: ContainerState) -> None:
        """Wait for the end of what runs again; then it is as it was when it had stopped ``first``."""
        task, container = where
        while where in self._started:
            self._started.discard(where)
            state = await self._inspect(task, container)
            if self.containers.get(where) != first:
                return  # its restart policy had it started
            if state.phase is not Phase.RUNNING:
                continue
            self.log.warning(
                "container.revived", task=task, container=container, why="it was started outside of the agent"
            )
            self.signalled.pop(where, None)
            self.containers[where] = replace(first, phase=Phase.REVIVED)
            self.look_at(task)
            while state.phase is Phase.RUNNING:
                state = await self.runtime.changed(task, container, state)
            self.containers[where] = first
            self.look_at(task)

    async def _start(self, local: LocalTask, container: str, attempt: int) -> None:
        try:
            await self.runtime_of(local.id).start(local, container, attempt)
        except OSError as error:
            await self._refusal("start", local.id, local.given.hidden_in(str(error)))
        state = await self._inspect(local.id, container)
        if state.phase is Phase.CREATED or state.attempt < attempt:
            await trio.sleep(MACHINE_RETRY_S)  # before it is asked for again
            state = await self._inspect(local.id, container)
        self._know(local.id, container, state)
        self.log.info(
            "container.started" if state.phase in WATCHED else "container.not_running",
            task=local.id,
            container=container,
            attempt=state.attempt,
            runtime_id=state.runtime_id,
            reason=state.reason,
        )

    async def _signal(self, task: str, container: str, *, kill: bool) -> None:
        mark = container_folder(self.folder, task, container) / TERMINATED
        phase = self.containers.get((task, container), ContainerState()).phase
        if not kill and phase is not Phase.REVIVED and os.access(mark, os.F_OK):
            self.signalled.setdefault((task, container), Signalled(trio.current_time()))
            return
        try:
            if not await self.runtime_of(task).signal(task, container, kill=kill):
                await trio.sleep(SIGNAL_RETRY_S)
                return
        except OSError as error:
            await self._refusal("signal", task, str(error))
            return
        # A task inside an executor gets a message, which may not have been delivered yet.
        if not kill and phase is Phase.RUNNING and self.runtime_of(task) is self.runtime:
            with suppress(OSError):
                mark.parent.mkdir(exist_ok=True)
                mark.touch()
        now = trio.current_time()
        sent = self.signalled.get((task, container), Signalled(now))
        self.signalled[task, container] = replace(sent, killed_at=now) if kill else sent
        self.log.info(
            "container.signalled", task=task, container=container, signal="SIGKILL" if kill else "SIGTERM"
        )

    async def _refusal(self, what: str, task: str, why: str) -> None:
        """Say it once for a task, and wait a little."""
        if task not in self.refused:
            self.refused[task] = why
            self.log.error("machine.refused", action=what, task=task, reason=why)
            self.look_at(task)
            self.wake()
        await trio.sleep(MACHINE_RETRY_S)
