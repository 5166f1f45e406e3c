"""A runtime whose containers exist only in memory."""

from collections.abc import Callable
from dataclasses import field, replace

import trio

from agent.decide.model import ContainerState, LocalTask, Phase
from cluster.records import HealthStatus
from journal.util.lazy import dataclass


@dataclass(slots=True)
class MemoryRuntime:
    """Containers that are entries of a dictionary, and survive the agent that made them.

    ``on_start`` may decide how a start goes. ``finish`` ends a container, as if by itself.
    """

    clock: Callable[[], float] = field(default=lambda: 0.0)
    states: dict[tuple[str, str], ContainerState] = field(default_factory=dict)
    starts: list[tuple[str, str]] = field(default_factory=list)
    signals: list[tuple[str, str, bool]] = field(default_factory=list)
    on_start: Callable[[LocalTask, str], ContainerState | None] | None = None
    ignores_term: set[tuple[str, str]] = field(default_factory=set)
    _changed: dict[tuple[str, str], trio.Event] = field(default_factory=dict)
    _started: list[tuple[str, str]] = field(default_factory=list)
    _any_started: trio.Event = field(default_factory=trio.Event)

    def look(self, task: str, container: str) -> ContainerState:
        return self.states.get((task, container), ContainerState())

    def start_now(self, local: LocalTask, container: str, attempt: int = 0) -> None:
        where = (local.id, container)
        if where in self.states and self.states[where].attempt >= attempt:
            return
        self.starts.append(where)
        state = self.on_start(local, container) if self.on_start else None
        self.states[where] = state or ContainerState(
            phase=Phase.RUNNING, attempt=attempt, runtime_id=str(len(self.starts)), started_at=self.clock()
        )

    def signal_now(self, task: str, container: str, *, kill: bool) -> bool:
        if (task, container) not in self.states:
            return False
        self.signals.append((task, container, kill))
        if kill or (task, container) not in self.ignores_term:
            self.finish(task, container, exit_code=137 if kill else 143)
        return True

    def finish(self, task: str, container: str, *, exit_code: int = 0) -> None:
        state = self.look(task, container)
        if state.phase is Phase.RUNNING:
            end = replace(state, phase=Phase.STOPPED, exit_code=exit_code, stopped_at=self.clock())
            self._set(task, container, end)

    def revive(self, task: str, container: str) -> None:
        """Start a container that has stopped, as an operator may."""
        state = self.look(task, container)
        assert state.phase is Phase.STOPPED
        again = replace(state, phase=Phase.RUNNING, started_at=self.clock(), stopped_at=None, exit_code=None)
        self._set(task, container, again)
        self._started.append((task, container))
        self._any_started.set()

    def set_health(self, task: str, container: str, health: HealthStatus) -> None:
        self._set(task, container, replace(self.look(task, container), health=health))

    def _set(self, task: str, container: str, state: ContainerState) -> None:
        self.states[task, container] = state
        if (task, container) in self._changed:
            self._changed.pop((task, container)).set()

    # -- as a Runtime ---------------------------------------------------------------------

    async def run(self) -> None:
        await trio.lowlevel.checkpoint()

    async def inspect(self, task: str, container: str) -> ContainerState:
        await trio.lowlevel.checkpoint()
        return self.look(task, container)

    async def start(self, local: LocalTask, container: str, attempt: int = 0) -> None:
        await trio.lowlevel.checkpoint()
        self.start_now(local, container, attempt)

    async def signal(self, task: str, container: str, *, kill: bool) -> bool:
        await trio.lowlevel.checkpoint()
        return self.signal_now(task, container, kill=kill)

    async def changed(self, task: str, container: str, known: ContainerState) -> ContainerState:
        await trio.lowlevel.checkpoint()
        while (state := self.look(task, container)) == known and state.phase is Phase.RUNNING:
            await self._changed.setdefault((task, container), trio.Event()).wait()
        return state

    async def started(self) -> tuple[str, str]:
        await trio.lowlevel.checkpoint()
        while not self._started:
            self._any_started = trio.Event()
            await self._any_started.wait()
        return self._started.pop(0)

    async def remove(self, local: LocalTask) -> None:
        await trio.lowlevel.checkpoint()
        for where in [where for where in self.states if where[0] == local.id]:
            del self.states[where]
