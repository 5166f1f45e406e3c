"""One executor, from its start to its end: its listener, its limits, its messages and its deadlines."""

import errno
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from agent.control.machine import MACHINE_RETRY_S
from agent.decide.model import ContainerState, LocalTask, Phase
from agent.decide.volumes import Unfit
from agent.executors import limits, peers, wire
from agent.executors.api import server_of
from agent.executors.host import Host
from agent.executors.ledger import WITH_MACHINE, Ending
from agent.executors.mail import Mail
from agent.executors.session import MESSAGES_MAX, Session, Stream
from agent.executors.tasks import InnerTask
from agent.repeat import repeat
from agent.serve.task_metadata import listen_at
from cluster.codec import Record
from cluster.records import DesiredStatus
from cluster.records.disk import is_eviction
from cluster.records.frameworks import ExecutorEvent
from journal.errors import JournalError
from journal.util.lazy import dataclass

LOOK_S = 0.25
"""Nothing tells of an executor that is given up before its start."""
PID_S = 0.01
SHRINK_S, SHRINK_AGAIN_S = 1.0, 5.0
"""After a task's end, since the next one often follows; and while more memory is in use than is claimed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Note(Record):
    """What is written down of an executor, first before it starts."""

    info: str = "{}"
    framework_info: str = "{}"
    launch_revision: int = 0
    address: str = ""
    port: int = 0
    has_subscribed: bool = False
    failure_code: str = ""
    failure: str = ""
    """Why the agent has stopped it, or did not start it."""


class Executor:
    def __init__(self, task: str, host: Host, mail: Mail) -> None:
        self.task = task
        self.session = Session(task, host, mail)
        self.note = host.read(task, Note) or Note()
        self.state = ContainerState()
        """As its runtime last said."""
        self._host, self._mail = host, mail
        self._log = host.log.bind(task=task)
        self._changes = self.session.changes
        self._listener: trio.SocketListener | None = None
        self._size: limits.Size | None = None
        self._resizing = trio.Lock()
        self._is_orphan = self.note.has_subscribed
        """It was subscribed to an earlier agent, and not yet to this one."""
        self._ending: Ending | None = None
        """Once it has ended."""
        self._is_done = False

    @property
    def _local(self) -> LocalTask:
        return self._host.agent.local[self.task]

    @property
    def _where(self) -> tuple[str, str]:
        return self.task, self._local.containers[0].name

    @property
    def ids(self) -> tuple[str, str]:
        framework = self._local.task.framework
        assert framework is not None
        return framework.id, framework.executor_id

    @property
    def _grace_s(self) -> float:
        info = wire.decoded(self.note.info) or {}
        return wire.grace_s(info.get("shutdown_grace_period"), wire.GRACE_S_DEFAULT)

    @property
    def _checkpoints(self) -> bool:
        return wire.checkpoints(wire.decoded(self.note.framework_info) or {})

    def _write(self, note: Note) -> None:
        """Raises ``OSError``."""
        self._host.write(self.task, note)
        self.note = note

    def _try_to_write(self, note: Note) -> None:
        """For what only improves a later reason."""
        self.note = note
        with suppress(OSError):
            self._write(note)

    # -- as a task ------------------------------------------------------------------------

    async def start(self, local: LocalTask, container: str, attempt: int) -> None:
        """Listen, then start it. Raises ``OSError``."""
        try:
            await self._prepare(local)
        except Unfit as unfit:
            why = f"CannotCreateContainerError: {unfit}"
            self._write(replace(self.note, failure_code="REASON_CONTAINER_LAUNCH_FAILED", failure=why))
            return
        except JournalError as error:
            raise OSError(errno.EAGAIN, f"its launch cannot be read: {error}") from error
        endpoint = f"{self.note.address}:{self.note.port}"
        variables = wire.environment(*self.ids, endpoint, self._grace_s, checkpoint=self._checkpoints)
        given = replace(local.given, variables={**local.given.variables, **variables})
        self._size = self._wanted_size()
        await self._host.runtime.start(
            limits.sized(replace(local, given=given), self._size), container, attempt
        )

    async def _prepare(self, local: LocalTask) -> None:
        note = self.note
        if not note.port:
            launch, revision = await self._mail.launch(self.task, local.revision) or (None, 0)
            if launch is None or None in (wire.decoded(launch.info), wire.decoded(launch.framework_info)):
                raise Unfit("the executor's launch record is missing or invalid")
            note = Note(
                info=launch.info,
                framework_info=launch.framework_info,
                launch_revision=revision,
                address=await self._host.address_for(local),
            )
        self._listener = self._listener or await listen_at(note.address, note.port)
        self._write(replace(note, port=self._listener.socket.getsockname()[1]))

    def seen(self, state: ContainerState) -> ContainerState:
        """Take in its runtime's state; return the agent's, in which it stops only after its tasks."""
        if state.phase is Phase.CREATED and self.note.failure:
            state = ContainerState(phase=Phase.STOPPED, failed_to_start=True)
        if state.phase is Phase.CREATED and not state.attempt and self.note.has_subscribed:
            state = ContainerState(phase=Phase.STOPPED)  # it has run, though its container left no trace
        if state.phase is Phase.STOPPED and self.note.failure:
            state = replace(state, reason=self.note.failure)
        if self.state.phase is not Phase.STOPPED:
            self.state = state
            self._changes.notify()
        if state.phase is Phase.STOPPED and not self._is_done:
            return ContainerState(phase=Phase.STARTING)
        return state

    async def until_done(self) -> ContainerState:
        await self._changes.until(lambda: self._is_done)
        return self.state

    async def shut_down(self) -> None:
        """Send SHUTDOWN; return once it has ended, or its grace period has."""
        is_first, is_heard = not self.session.is_shut_down, self.session.stream is not None
        self.session.shut_down()
        with trio.move_on_after(self._grace_s if is_first and (is_heard or self._is_orphan) else 0):
            await self._changes.until(self._has_ended)

    def _has_ended(self) -> bool:
        return self.state.phase is Phase.STOPPED

    async def admit(self, task: InnerTask) -> None:
        """Make room for a task, and launch it."""
        if self._ending is not None:
            task.end(self._ending)
            return
        await self._resize()
        self.session.launch(task)

    # -- as a client ----------------------------------------------------------------------

    async def is_peer(self, peer: peers.Address, listener: peers.Address) -> bool:
        state = self.state
        while not (leader := await self._host.leader_of(state)) and not self._has_ended():
            await trio.sleep(PID_S)  # it may call before the runtime has told its pid
            state = await self._host.runtime.inspect(*self._where)
        check = partial(peers.is_executor, leader, self.task, peer, listener)
        return bool(leader) and await trio.to_thread.run_sync(check)

    async def subscribe(self, call: wire.Subscribe) -> tuple[wire.Json, Stream]:
        """Return the first event, and the stream of the others. Raises ``Refused``."""
        await self._resize()
        stream = self.session.subscribe(call)
        self._is_orphan = False
        self._try_to_write(replace(self.note, has_subscribed=True))
        self._log.info("executor.subscribed", tasks=len(self.session.live))
        framework, executor = ({"value": each} for each in self.ids)
        info = {**(wire.decoded(self.note.info) or {}), "executor_id": executor, "framework_id": framework}
        host = self._host
        event = wire.event(
            "SUBSCRIBED",
            executor_info=info,
            framework_info={**(wire.decoded(self.note.framework_info) or {}), "id": framework},
            agent_info={
                "id": {"value": host.agent.instance},
                "hostname": host.hostname,
                "port": self.note.port,
            },
            container_id={"value": self.task},
        )
        return event, stream

    def describe(self) -> wire.Json:
        """Return the agent's ``/state``, as far as it is about this executor."""
        framework, executor = self.ids
        tasks = [
            {"id": each.framework.task_id, "name": each.framework.task_name}
            for each in self.session.live.values()
        ]
        own = {"id": executor, "container": self.task, "tasks": tasks}
        return {
            "id": self._host.agent.instance,
            "hostname": self._host.hostname,
            "frameworks": [{"id": framework, "checkpoint": self._checkpoints, "executors": [own]}],
        }

    # -- in the background ----------------------------------------------------------------

    async def run(self) -> None:
        """Look after it until it has ended, and its tasks' ends are in the journal."""
        await self._until_started()
        if not self._has_ended():
            await self._while_running()
        if self._listener is not None:
            self._listener.socket.close()
        local = self._host.agent.local.get(self.task)
        self._ending = limits.ending_of(
            self.state,
            was_stopped=local is not None and local.task.desired_status is DesiredStatus.STOPPED,
            lost_its_agent=self._is_orphan and not self._checkpoints,
        )
        if local is not None and (local.is_lost or self._host.agent.boots.is_cut_off(local)):
            self._ending = WITH_MACHINE
        elif local is not None and is_eviction(local.task.stop_code, local.task.stopped_reason):
            why = local.task.stopped_reason or ""
            self._ending = Ending(wire.FAILED, "REASON_CONTAINER_LIMITATION_DISK", why)
        elif self.note.failure:
            self._ending = Ending(wire.FAILED, self.note.failure_code, self.note.failure)
        for task in list(self.session.live.values()):
            task.end(self._ending)
        with suppress(JournalError):
            await self._send_messages()
            while self._mail.has_messages(self.task):
                await self._mail.take_messages(self.task)
        await self._changes.until(lambda: not self.session.live)
        self._is_done = True
        self._changes.notify()

    async def _until_started(self) -> None:
        while self.state.phase is Phase.CREATED:
            with trio.move_on_after(LOOK_S):
                await self._changes.until(lambda: self.state.phase is not Phase.CREATED)
                return
            if self._host.agent.is_over(self.task):
                reported = self._host.agent.reported.get(self.task)
                why = reported.record.stopped_reason if reported else "it does not exist"
                reason = f"ExecutorEndedError: the executor is not running: {why}"
                self.state = ContainerState(phase=Phase.STOPPED, failed_to_start=True, reason=reason)

    async def _while_running(self) -> None:
        stop, self.session.away_since = trio.Event(), trio.current_time()
        refused = partial(self._log.error, "machine.refused", action="listen")
        delayed = partial(self._log.info, "executor.messages_delayed")
        async with trio.open_nursery() as serving, trio.open_nursery() as chores:
            chores.start_soon(repeat, partial(self._listen, serving, stop), MACHINE_RETRY_S, OSError, refused)
            for carry in (self._carry_out, self._carry_in):
                chores.start_soon(repeat, carry, MACHINE_RETRY_S, JournalError, delayed)
            chores.start_soon(self._shrink)
            chores.start_soon(self._enforce)
            await self._changes.until(self._has_ended)
            chores.cancel_scope.cancel()
            stop.set()  # its last call may still be under way

    async def _listen(self, serving: trio.Nursery, stop: trio.Event) -> None:
        """After a restart of the agent, another program may have the port for a while."""
        self._listener = self._listener or await listen_at(self.note.address or "127.0.0.1", self.note.port)
        serving.start_soon(
            server_of(self, self._host.agent.instance, self._log).serve, [self._listener], stop
        )
        await trio.sleep_forever()

    async def _carry_out(self) -> None:
        while True:
            await self._changes.until(lambda: self.session.messages)
            with trio.CancelScope(shield=True, deadline=trio.current_time() + limits.SUBSCRIBE_S):
                await self._send_messages()

    async def _send_messages(self) -> None:
        """Each is offered once, so none arrives twice."""
        while self.session.messages:
            event = ExecutorEvent(data=self.session.messages.popleft())
            if self._mail.unacknowledged(self.task) < MESSAGES_MAX:
                await self._mail.send(self.task, self.note.launch_revision, self._mail.next_number(), event)

    async def _carry_in(self) -> None:
        while True:
            await self._changes.until(lambda: self.session.may_send and self._mail.has_messages(self.task))
            for data in await self._mail.take_messages(self.task):
                self.session.send(wire.event("MESSAGE", data=data))

    def _deadline(self) -> limits.Deadline | None:
        away_since = self.session.away_since if self.session.stream is None else None
        return limits.next_deadline(away_since, self.note.has_subscribed, self.session.kills)

    async def _enforce(self) -> None:
        """Stop it once it has missed a deadline."""
        while not self.note.failure:
            deadline = self._deadline()
            with trio.move_on_at(deadline.at if deadline else float("inf")):
                await self._changes.until(lambda: self._deadline() != deadline)  # noqa: B023
            if deadline is not None and deadline == self._deadline() and deadline.at <= trio.current_time():
                why = deadline.ending
                self._log.warning("executor.timed_out", reason=why.message)
                self._try_to_write(replace(self.note, failure_code=why.code, failure=why.message))
        await self.shut_down()
        refused = partial(self._log.error, "machine.refused", action="signal")
        kill = partial(self._host.runtime.signal, *self._where, kill=True)
        await repeat(kill, MACHINE_RETRY_S, OSError, refused)

    def _wanted_size(self) -> limits.Size:
        live = (each.local.task for each in self.session.live.values() if not each.ledger.end)
        return limits.size_of(self._local.task, live)

    async def _shrink(self) -> None:
        while True:
            await self._changes.until(lambda: self._size != self._wanted_size())
            await trio.sleep(SHRINK_S)
            await self._resize(await self._host.used_mib(self.state))
            if self._size != self._wanted_size():
                await trio.sleep(SHRINK_AGAIN_S)

    async def _resize(self, used_mib: int | None = None) -> None:
        """Set its limits. Without ``used_mib``, its memory does not shrink."""
        async with self._resizing:
            if self.state.phase is not Phase.RUNNING:
                return
            if self._size is None:  # an earlier agent has set them
                used_mib = await self._host.used_mib(self.state)
            size = limits.next_size(self._wanted_size(), self._size, used_mib)
            if size != self._size:
                try:
                    await self._host.resize(limits.sized(self._local, size))
                except OSError as error:
                    self._log.warning("executor.not_resized", reason=str(error))
                else:
                    self._size = size
