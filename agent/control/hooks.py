"""Runs containers' hooks: drain steps, idle probes, and Compose's ``post_start`` and ``pre_stop``.

All run as ``synod exec`` does, so they have the container's limits and confinement. Their progress is noted
in the container's directory: the next agent process runs one that was interrupted again, for the time that
it has left, and does not repeat one that has ended.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.idleness import Idleness
from agent.decide.model import ContainerState, LocalTask
from agent.decide.post_start import FAILED, Progress, progress_in
from agent.host.folder import container_folder
from agent.sessions.command import CannotRun, Start, Wanted
from agent.sessions.frames import Kind
from agent.supervision.state import read_json, write_json
from cluster.containers.stop_hooks import pre_stop_s
from cluster.records import StopCode
from cluster.records.container_hooks import DRAIN_ON_NOTICE_S_MAX, Hook, drain_step, idle_probe
from cluster.records.container_options import HookCommand
from journal.util.lazy import dataclass

DRAIN, PRE_STOP, POST_START = "drain", "pre_stop", "post_start"
"""The names of hooks in notes and in the log."""
PROBE_S_MAX = 10.0
"""An idle probe that takes longer has failed."""
RETRY_S = 1.0
START_TRIES_MAX = 10
"""A ``post_start`` command has failed if the engine refuses it this often."""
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
        """Running containers whose drain step and ``pre_stop`` are over, however they went."""
        self.post_start: dict[Where, Progress] = {}
        for local in self.tasks.values():
            for container in local.containers:
                where = local.id, container.name
                if container.options.post_start and (note := self._read(where, POST_START)):
                    self.post_start[where] = Progress(**note)
        self.idle: dict[Where, bool] = {}
        self._asked: dict[Where, trio.Event] = {}

    def drain(self, task: str, container: str) -> None:
        """Begin a running container's drain step and ``pre_stop``. Idempotent."""
        self._asked.setdefault((task, container), trio.Event()).set()

    async def attend(self, task: str, container: str, state: ContainerState) -> None:
        """Run the hooks of a container. Cancelled when it ends."""
        definition, where = self.tasks[task].container(container), (task, container)
        step, probe = drain_step(definition.docker_labels), idle_probe(definition.docker_labels)
        options = definition.options
        if not (step or probe or options.post_start or options.pre_stop):
            return
        try:
            async with trio.open_nursery() as nursery:
                if probe is not None:
                    nursery.start_soon(self._probe, where, probe)
                if options.post_start:
                    nursery.start_soon(self._post_start, where, options.post_start, state.attempt)
                await self._asked.setdefault(where, trio.Event()).wait()
                nursery.cancel_scope.cancel()
            if step is not None:
                await self._before_stop(where, DRAIN, [HookCommand(command=step.command)], step.seconds)
            if options.pre_stop:
                await self._before_stop(where, PRE_STOP, options.pre_stop, pre_stop_s(definition))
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
                code = await self._run(where, HookCommand(command=probe.command))
            known = known.after(passed=code == 0)
            if known.is_idle is not None and known.is_idle is not self.idle.get(where):
                self.idle[where] = known.is_idle
                self.look_at(where[0])

    async def _post_start(self, where: Where, hooks: Sequence[HookCommand], attempt: int) -> None:
        """Run the commands that have not succeeded yet, until one fails. There is no time limit."""
        for gone in [each for each in self.post_start if each[0] not in self.tasks]:
            del self.post_start[gone]
        progress = progress_in(self.post_start, where, attempt)
        while progress.succeeded < len(hooks) and not progress.failure:
            if why := await self._failure(where, hooks[progress.succeeded], START_TRIES_MAX):
                progress = replace(progress, failure=f"{FAILED}[{progress.succeeded}] failed: {why}")
                self.log.warning("container.post_start_failed", task=where[0], container=where[1], why=why)
            else:
                progress = replace(progress, succeeded=progress.succeeded + 1)
            self._note(where, POST_START, asdict(progress))
            self.post_start[where] = progress
        self.look_at(where[0])

    async def _before_stop(self, where: Where, name: str, hooks: Sequence[HookCommand], limit_s: int) -> None:
        """Run commands until one fails or the time is over. The stop goes on in any case."""
        if self.tasks[where[0]].task.stop_code is StopCode.TERMINATION_NOTICE:
            limit_s = min(limit_s, DRAIN_ON_NOTICE_S_MAX)
        log, now = self.log.bind(task=where[0], container=where[1], hook=name), self.wall()
        note = self._read(where, name) or {"startedAt": now}
        if "endedAt" in note:
            return
        self._note(where, name, note)
        left_s = limit_s - max(now - note["startedAt"], 0.0)
        log.info("container.draining", seconds_left=round(max(left_s, 0.0)))
        why = ""
        with trio.move_on_at(trio.current_time() + left_s) as limit:
            await trio.lowlevel.checkpoint()
            for index in range(note.get("succeeded", 0), len(hooks)):
                if why := await self._failure(where, hooks[index], tries=limit_s + 1):
                    break
                self._note(where, name, note := {**note, "succeeded": index + 1})
        self._note(where, name, {**note, "endedAt": self.wall()})
        if why or limit.cancelled_caught:
            log.warning("container.drain_failed", why=why or f"it did not end within {limit_s} s")
        else:
            log.info("container.drained")

    async def _failure(self, where: Where, hook: HookCommand, tries: int) -> str:
        """Run a command, and return why it failed; "" if it succeeded. ``tries``: while it cannot start."""
        why = ""
        for _ in range(tries):
            try:
                code = await self._run(where, hook)
            except CannotRun as error:  # Docker is away, for one
                why = str(error)
                await trio.sleep(RETRY_S)
            else:
                return f"exit code {code}" if code else ""
        return why

    def _read(self, where: Where, name: str) -> Any:
        with suppress(OSError):
            return read_json(container_folder(self.folder, *where) / f"{name}.json")
        return None

    def _note(self, where: Where, name: str, note: dict[str, Any]) -> None:
        """A full disk must not keep a task from stopping: without the note, a hook may run again."""
        path = container_folder(self.folder, *where) / f"{name}.json"
        with suppress(OSError):
            path.parent.mkdir(exist_ok=True)
            write_json(str(path), note)

    async def _run(self, where: Where, hook: HookCommand) -> int:
        """Return the exit code. The output may hold secrets, and is dropped. Raises ``CannotRun``."""

        async def discard(_kind: Kind, _data: bytes) -> None:
            await trio.sleep(OUTPUT_PAUSE_S)

        try:
            wanted = Wanted(task=where[0], container=where[1], command=hook.command, hook=hook)
            async with self.start(wanted) as command:
                await command.hear(b"")
                return await command.run(discard)
        except (OSError, ExceptionGroup) as error:  # whatever a task's command does, the agent goes on
            raise CannotRun(str(error)) from error
