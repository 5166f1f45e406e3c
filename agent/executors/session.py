"""The session with one executor: its tasks, its calls, and its event stream."""

from collections import deque
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import trio

from agent.control.machine import MACHINE_RETRY_S
from agent.decide.model import LocalTask
from agent.executors import ledger, wire
from agent.executors.host import Host
from agent.executors.ledger import Ending, Ledger
from agent.executors.mail import Mail
from agent.executors.tasks import Changes, InnerTask
from journal.http import recordio

EVENTS_MAX = 4096
"""That the executor has not read. Beyond that its updates are refused, and messages wait in the journal."""
PENDING_BYTES_MAX = 64 * 1024 * 1024
"""Of an executor's updates that are not in the journal yet."""
MESSAGES_MAX = 64
"""From an executor, in the agent and again in the journal. Further ones are dropped."""
MISSED = Ending(
    wire.LOST, "REASON_AGENT_RESTARTED", "ExecutorEndedError: the executor subscribed again without this task"
)


class Refused(Exception):
    def __init__(self, status: HTTPStatus, why: str) -> None:
        super().__init__(why)
        self.status = status


class Session:
    def __init__(self, task: str, host: Host, mail: Mail) -> None:
        self.tasks: dict[str, InnerTask] = {}
        """All that are on this machine."""
        self.live: dict[str, InnerTask] = {}
        """Those that have not ended, or whose end is not in the journal yet."""
        self.ready: dict[str, InnerTask] = {}
        """Those to launch."""
        self.stream: Stream | None = None
        self.away_since = trio.current_time()
        self.kills: dict[str, tuple[float, float]] = {}
        """By the framework's id of a task: when KILL was sent, and how long it may take."""
        self.messages: deque[str] = deque()
        """For the framework."""
        self.is_shut_down = False
        self.changes = Changes()
        self._task, self._host, self._mail = task, host, mail
        self._launched: dict[str, InnerTask] = {}
        """By the framework's id, which it may use again after a task's end: the latest."""
        self._events: deque[wire.Json] = deque()
        self._waiting: dict[str, int] = {}
        """The bytes of pending updates, by the tasks that have some."""

    def add(self, local: LocalTask, known: Ledger) -> InnerTask:
        """Take in a task. Of those with one id, the older must come first."""
        task = self.tasks[local.id] = InnerTask(local, known, self._host, self._mail, self._note, self.send)
        if known.is_launched:
            self._launched[task.framework.task_id] = task
        self._note(task)
        task.record()
        return task

    def remove(self, task: str) -> None:
        if (gone := self.tasks.pop(task, None)) and self._launched.get(gone.framework.task_id) is gone:
            del self._launched[gone.framework.task_id]

    def _note(self, task: InnerTask) -> None:
        self.live[task.local.id] = task
        self._waiting[task.local.id] = sum(len(each.status) for each in task.ledger.pending)
        if not task.ledger.pending:
            del self._waiting[task.local.id]
        if task.ledger.end:
            self.ready.pop(task.local.id, None)
            if self._launched.get(task.framework.task_id) is task:
                self.kills.pop(task.framework.task_id, None)
            if not task.ledger.pending:
                del self.live[task.local.id]
        self.changes.notify()

    @property
    def may_send(self) -> bool:
        """Say whether the executor listens, and has read all that was sent."""
        return self.stream is not None and not self._events

    def send(self, event: wire.Json) -> None:
        self._events.append(event)
        self.changes.notify()

    def launch(self, task: InnerTask) -> None:
        if not task.ledger.end:
            self.ready[task.local.id] = task
            self.changes.notify()

    def kill(self, task: InnerTask) -> None:
        task.is_to_kill = True
        if not task.ledger.is_launched:
            why = "The task was stopped before its executor got it"
            task.end(Ending(wire.KILLED, "REASON_TASK_KILLED_DURING_LAUNCH", why))
        elif task.ledger.is_running and self.stream is not None:  # else when it subscribes
            task_id = task.framework.task_id
            self.kills.setdefault(task_id, (trio.current_time(), task.ledger.kill_limit_s))
            self.send(wire.event("KILL", task_id={"value": task_id}))

    def shut_down(self) -> None:
        if not self.is_shut_down:
            self.is_shut_down = True
            self.send(wire.event("SHUTDOWN"))

    def subscribe(self, call: wire.Subscribe) -> Stream:
        """Replace the stream, and repeat what may have been lost with the last one. Raises ``Refused``."""
        unread = [each for each in self._events if each["type"] not in ("KILL", "SHUTDOWN")]
        self._events = deque(unread[-EVENTS_MAX:])
        for update in call.updates:
            task = self._launched.get(update.task_id)
            if task is None:  # it has ended long ago
                self.send(wire.acknowledged(update.task_id, update.uuid))
            elif ledger.is_duplicate(task.ledger, update) or not ledger.is_full(task.ledger, update):
                self._accept(task, update)
            # Else it stays unacknowledged. A refusal would last while the framework is away, past the
            # executor's time to subscribe.
        self.stream = Stream(self._next, self._closed)
        for task in list(self.live.values()):
            if ledger.was_missed(task.ledger, is_listed=task.framework.task_id in call.tasks):
                task.end(MISSED)
            elif task.is_to_kill:
                self.kill(task)
        if self.is_shut_down:
            self.send(wire.event("SHUTDOWN"))
        self.changes.notify()
        return self.stream

    def update(self, update: wire.Update) -> None:
        """Raises ``Refused``."""
        task = self._launched.get(update.task_id)
        if task is None:
            raise Refused(HTTPStatus.FORBIDDEN, f"this executor has no task {update.task_id[:100]!a}")
        if len(self._events) >= EVENTS_MAX:
            raise Refused(HTTPStatus.SERVICE_UNAVAILABLE, f"the executor has {EVENTS_MAX} unread events")
        self._accept(task, update)

    def _accept(self, task: InnerTask, update: wire.Update) -> None:
        if ledger.is_duplicate(task.ledger, update):
            if not ledger.is_pending(task.ledger, update.uuid):
                self.send(wire.acknowledged(update.task_id, update.uuid))
            return
        waiting = sum(self._waiting.values())
        if ledger.is_full(task.ledger, update) or waiting + len(update.status) > PENDING_BYTES_MAX:
            limit = f"{ledger.PENDING_MAX} of a task, {PENDING_BYTES_MAX} bytes of an executor"
            raise Refused(
                HTTPStatus.SERVICE_UNAVAILABLE, f"too many updates are waiting; the limit is {limit}"
            )
        try:
            task.accept(update)
        except OSError as error:
            raise Refused(HTTPStatus.SERVICE_UNAVAILABLE, f"the update cannot be stored: {error}") from error

    def message(self, data: str) -> None:
        if len(self.messages) < MESSAGES_MAX:
            self.messages.append(data)
            self.changes.notify()

    async def _next(self, stream: Stream) -> wire.Json | None:
        """Return a stream's next event; None once it is replaced. A task is launched only as it is sent."""
        while True:
            await self.changes.until(
                lambda: self.stream is not stream or self._events or (self.ready and not self.is_shut_down)
            )
            if self.stream is not stream:
                return None
            if self._events:
                self.changes.notify()
                return self._events.popleft()
            task = next(iter(self.ready.values()))
            try:
                event = task.launch()
            except OSError as error:
                self._host.log.error(
                    "machine.refused", action="launch", task=task.local.id, reason=str(error)
                )
                await trio.sleep(MACHINE_RETRY_S)
                continue
            del self.ready[task.local.id]
            self._launched[task.framework.task_id] = task
            return event

    def _closed(self, stream: Stream) -> None:
        if self.stream is stream:
            self.stream, self.away_since = None, trio.current_time()
            self._host.log.info("executor.disconnected", task=self._task)
            self.changes.notify()


class Stream:
    """The body of a response to SUBSCRIBE. Not a generator: one that never ran would not notice its close."""

    def __init__(
        self, next_event: Callable[[Stream], Awaitable[wire.Json | None]], closed: Callable[[Stream], None]
    ) -> None:
        self._next_event, self._closed = next_event, closed

    def __aiter__(self) -> Stream:
        return self

    async def __anext__(self) -> bytes:
        event = await self._next_event(self)
        if event is None:
            raise StopAsyncIteration
        return recordio.frame(event)

    async def aclose(self) -> None:
        self._closed(self)
        await trio.lowlevel.checkpoint()
