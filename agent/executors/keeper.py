"""The runtime of executors, and of the tasks inside them."""

import errno
from functools import partial

import trio

from agent.control.machine import MACHINE_RETRY_S
from agent.decide.model import ContainerState, LocalTask, Phase
from agent.executors import wire
from agent.executors.executor import Executor
from agent.executors.host import Host
from agent.executors.ledger import WITH_MACHINE, Ending, Ledger
from agent.executors.mail import Mail
from agent.executors.tasks import InnerTask
from agent.repeat import repeat
from journal.errors import JournalError

NO_LAUNCH = Ending(
    wire.FAILED,
    "REASON_TASK_INVALID",
    "CannotCreateContainerError: the task's launch record is missing or invalid",
)


class ExecutorKeeper:
    """Of one agent. It takes back what an earlier one has written down."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._mail = Mail(host.journal, host.agent.cluster, host.agent.instance)
        self._executors: dict[str, Executor] = {}
        self._inner: dict[str, InnerTask] = {}
        self._is_following = False
        found = (
            (local, host.read(local.id, Ledger)) for local in host.agent.local.values() if local.executor
        )
        for local, known in sorted(found, key=lambda each: each[1].launch_revision if each[1] else 0):
            if known is not None:
                self._add(local, known)

    def _executor(self, task: str) -> Executor:
        if task not in self._executors:
            self._executors[task] = Executor(task, self._host, self._mail)
            self._host.nursery.start_soon(self._executors[task].run, name=f"executor {task}")
        return self._executors[task]

    def _add(self, local: LocalTask, known: Ledger) -> InnerTask:
        task = self._inner[local.id] = self._executor(local.executor).session.add(local, known)
        return task

    def _seen(self, task: str, state: ContainerState) -> ContainerState:
        if state.phase is Phase.RUNNING and not self._is_following:
            self._is_following = True
            follow = partial(self._mail.follow, self._hear)
            warn = partial(self._host.log.warning, "executor.mail_not_followed")
            self._host.nursery.start_soon(repeat, follow, MACHINE_RETRY_S, JournalError, warn)
        return self._executor(task).seen(state)

    def _hear(self, task: str) -> None:
        if task in self._inner:
            self._inner[task].record()
        elif task in self._executors:
            self._executors[task].session.changes.notify()

    def _is_inside(self, task: str) -> bool:
        return bool(self._host.agent.local[task].executor)

    # -- as a Runtime ---------------------------------------------------------------------

    async def run(self) -> None:
        await trio.lowlevel.checkpoint()

    async def inspect(self, task: str, container: str) -> ContainerState:
        if not self._is_inside(task):
            return self._seen(task, await self._host.runtime.inspect(task, container))
        await trio.lowlevel.checkpoint()
        return self._inner[task].state if task in self._inner else ContainerState()

    async def start(self, local: LocalTask, container: str, attempt: int = 0) -> None:
        if not local.executor:
            await self._executor(local.id).start(local, container, attempt)
        elif local.id not in self._inner:
            try:
                launch, revision = await self._mail.launch(local.id, local.revision) or (None, 0)
            except JournalError as error:
                raise OSError(errno.EAGAIN, f"its launch cannot be read: {error}") from error
            info = wire.decoded(launch.info) if launch else None
            task = self._add(local, Ledger(launch_revision=revision))
            if info is None:
                task.end(NO_LAUNCH)
            else:
                task.info = info
                await self._executor(local.executor).admit(task)

    async def signal(self, task: str, container: str, *, kill: bool) -> bool:
        if not self._is_inside(task):
            if not kill:
                await self._executor(task).shut_down()
            return await self._host.runtime.signal(task, container, kill=kill)
        if (inner := self._inner.get(task)) is None:
            await trio.lowlevel.checkpoint()
            return False
        if self._host.agent.boots.is_cut_off(self._host.agent.local[task]):
            inner.end(WITH_MACHINE)  # if its executor runs, it was started again and does not know the task
        elif not inner.is_to_kill:
            self._executor(inner.local.executor).session.kill(inner)
        # There is no process to kill. An executor that does not obey in time is stopped, with all its tasks.
        await inner.changes.until(lambda: not kill or inner.state.phase is Phase.STOPPED)
        return True

    async def changed(self, task: str, container: str, known: ContainerState) -> ContainerState:
        if (inner := self._inner.get(task)) is not None:
            await inner.changes.until(lambda: inner.state != known)
            return inner.state
        if known.phase is Phase.STARTING:
            return await self._executor(task).until_done()
        return self._seen(task, await self._host.runtime.changed(task, container, known))

    async def remove(self, local: LocalTask) -> None:
        name = local.executor or local.id
        if not local.executor:
            await self._host.runtime.remove(local)
        self._inner.pop(local.id, None)
        if (executor := self._executors.get(name)) is not None:
            executor.session.remove(local.id)
            is_here = name != local.id and name in self._host.agent.local
            if not is_here and not executor.session.tasks:
                del self._executors[name]
