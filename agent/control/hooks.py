"""Runs containers' drain steps and idle probes (``cluster.records.container_hooks``).

Both run as ``synod exec`` does, so they have the container's user, limits and confinement, and no more.
A drain step's start and end are noted in the container's directory: the next agent process runs one that was
interrupted again, for the time that it has left, and does not repeat one that has ended.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.idleness import Idleness
from agent.decide.model import ContainerState, LocalTask
from agent.host.folder import container_folder
from agent.sessions.command import CannotRun, Start, Wanted
from agent.sessions.frames import Kind
from agent.supervision.state import read_json, write_json
from cluster.records import StopCode
from cluster.records.container_hooks import DRAIN_ON_NOTICE_S_MAX, Hook, drain_step, idle_probe
from journal.util.lazy import dataclass

NOTE = "drain.json"
PROBE_S_MAX = 10.0
"""An idle probe that takes longer has failed."""
RETRY_S = 1.0
OUTPUT_PAUSE_S = 0.01
"""After each piece of output: a command that prints without end must not keep the agent busy."""

Where = tuple[str, str]


@dataclass(eq=False)
class Hooks:
    """Those of one agent. ``tasks``: what is written down there. ``wall``: the machine's clock."""

    folder: Path
    tasks: Mapping[str, LocalTask]
    start: Start
    look_at: Callable[[str], None]
    wall: Callable[[], float]
    log: FilteringBoundLogger

    def __post_init__(self) -> None:
        self.drained: set[Where] = set()
        """Running containers whose drain step is over, however it went."""
        self.idle: dict[Where, bool] = {}
        self._asked: dict[Where, trio.Event] = {}

    def drain(self, task: str, container: str) -> None:
        """Begin a running container's drain step. Idempotent."""
        self._asked.setdefault((task, container), trio.Event()).set()

    async def attend(self, task: str, container: str, _state: ContainerState) -> None:
        """Run the hooks of a container. Cancelled when it ends."""
        labels, where = self.tasks[task].container(container).docker_labels, (task, container)
        step, probe = drain_step(labels), idle_probe(labels)
        if step is None and probe is None:
            return
        try:
            async with trio.open_nursery() as nursery:
                if probe is not None:
                    nursery.start_soon(self._probe, where, probe)
                await self._asked.setdefault(where, trio.Event()).wait()
                nursery.cancel_scope.cancel()
            if step is not None:
                await self._drain(where, step)
            self.drained.add(where)
            self.look_at(task)
            await trio.sleep_forever()
        finally:
            self._asked.pop(where, None)
            self.idle.pop(where, None)
            self.drained.discard(where)

    async def _probe(self, where: Where, probe: Hook) -> None:
        known = Idleness()
        while True:
            await trio.sleep(probe.seconds)
            code = None
            with trio.move_on_after(PROBE_S_MAX), suppress(CannotRun):
                code = await self._run(where, probe)
            known = known.after(passed=code == 0)
            if known.is_idle is not None and known.is_idle is not self.idle.get(where):
                self.idle[where] = known.is_idle
                self.look_at(where[0])

    async def _drain(self, where: Where, step: Hook) -> None:
        if self.tasks[where[0]].task.stop_code is StopCode.TERMINATION_NOTICE:
            step = Hook(step.command, min(step.seconds, DRAIN_ON_NOTICE_S_MAX))
        log = self.log.bind(task=where[0], container=where[1])
        path, now = container_folder(self.folder, *where) / NOTE, self.wall()
        note = {"startedAt": now}
        with suppress(OSError):
            note = read_json(path) or note
        if "endedAt" in note:
            return
        self._note(path, note)
        left_s = step.seconds - max(now - note["startedAt"], 0.0)
        log.info("container.draining", seconds_left=round(max(left_s, 0.0)))
        code, why = None, f"it did not end within {step.seconds} s"
        with trio.move_on_at(trio.current_time() + left_s):
            await trio.lowlevel.checkpoint()
            while code is None:
                try:
                    code = await self._run(where, step)
                except CannotRun as error:  # Docker is away, for one
                    why = str(error)
                    await trio.sleep(RETRY_S)
        self._note(path, {**note, "endedAt": self.wall()})
        if code == 0:
            log.info("container.drained")
        else:
            log.warning("container.drain_failed", why=why if code is None else f"exit code {code}")

    def _note(self, path: Path, note: dict[str, float]) -> None:
        """A full disk must not keep a task from stopping: without the note, the step may run again."""
        with suppress(OSError):
            path.parent.mkdir(exist_ok=True)
            write_json(str(path), note)

    async def _run(self, where: Where, hook: Hook) -> int:
        """Return the exit code. The output may hold secrets, and is dropped. Raises ``CannotRun``."""

        async def discard(_kind: Kind, _data: bytes) -> None:
            await trio.sleep(OUTPUT_PAUSE_S)

        try:
            wanted = Wanted(task=where[0], container=where[1], command=hook.command)
            async with self.start(wanted) as command:
                await command.hear(b"")
                return await command.run(discard)
        except (OSError, ExceptionGroup) as error:  # whatever a task's command does, the agent goes on
            raise CannotRun(str(error)) from error
