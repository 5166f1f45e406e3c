"""A task inside an executor: its ledger on disk, and its updates on their way into the journal."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import trio

from agent.control.machine import MACHINE_RETRY_S
from agent.decide.model import ContainerState, LocalTask
from agent.executors import ledger, limits, wire
from agent.executors.host import Host
from agent.executors.ledger import Ending, Ledger
from agent.executors.mail import Mail
from agent.executors.stored import StoredLedger
from cluster.records.frameworks import ExecutorEvent
from journal.client.reachability import delayed
from journal.errors import JournalError, OfferInvalid


class Changes:
    """Lets any number of coroutines wait for a condition on what one object knows."""

    def __init__(self) -> None:
        self._event = trio.Event()

    def notify(self) -> None:
        self._event.set()
        self._event = trio.Event()

    async def until(self, condition: Callable[[], object]) -> None:
        await trio.lowlevel.checkpoint()
        while not condition():
            await self._event.wait()


class InnerTask:
    def __init__(
        self,
        local: LocalTask,
        known: Ledger,
        host: Host,
        mail: Mail,
        changed: Callable[[InnerTask], None],
        send: Callable[[wire.Json], None],
    ) -> None:
        """``changed`` hears of each change of the ledger; ``send`` queues an event for the executor."""
        assert local.task.framework is not None
        self._stored = StoredLedger(host, local.id)
        self.local, self.ledger = local, self._stored.completed(known)
        self.framework = local.task.framework
        self.info: wire.Json = {}
        """Its ``TaskInfo``, until it is launched."""
        self.is_to_kill = False
        self.changes = Changes()
        self._host, self._mail = host, mail
        self._changed, self._send = changed, send
        self._is_recording = False

    @property
    def state(self) -> ContainerState:
        return ledger.state_of(self.ledger)

    def launch(self) -> wire.Json:
        """Return the event that launches it, once that is written down. Raises ``OSError``."""
        assert not self.ledger.is_launched
        self._write(replace(self.ledger, is_launched=True, kill_limit_s=limits.kill_limit_s(self.info)))
        info, self.info = self.info, {}
        return wire.event("LAUNCH", task=info)

    def accept(self, update: wire.Update) -> None:
        """Raises ``OSError``."""
        self._write(ledger.accepted(self.ledger, update, self._host.agent.machine_wall()))

    def end(self, ending: Ending) -> None:
        """End it, unless it has ended."""
        if self.ledger.end:
            return
        if self.is_to_kill:
            ending = replace(ending, state=wire.KILLED)
        agent, ours = self._host.agent, self.framework
        ids = {"task_id": ours.task_id, "executor_id": ours.executor_id, "agent_id": agent.instance}
        self.info = {}
        self._keep(ledger.ended(self.ledger, ending, self.local.id, ids, agent.machine_wall()))

    def record(self) -> None:
        """Begin to put pending updates into the journal, as far as they may go there now."""
        if not self._is_recording and self._may_record():
            self._is_recording = True
            self._host.nursery.start_soon(self._record, name=f"record {self.local.id}")

    def _may_record(self) -> bool:
        return ledger.may_record(self.ledger, self._mail.unacknowledged(self.local.id))

    async def _record(self) -> None:
        host, task = self._host, self.local.id
        while self._may_record():
            update = self.ledger.pending[0]
            event = ExecutorEvent(status=update.status)
            try:
                await self._mail.send(task, self.ledger.launch_revision, self.ledger.recorded + 1, event)
            except OfferInvalid as error:  # the journal's limits were lowered; the task must still end
                host.log.error("executor.update_dropped", task=task, state=update.state, reason=str(error))
            except JournalError as error:
                delayed(host.log, host.journal, "executor.update_delayed", error, task=task)
                await trio.sleep(MACHINE_RETRY_S)
                continue
            else:
                if not update.is_from_agent:
                    self._send(wire.acknowledged(self.framework.task_id, update.uuid))
            self._keep(ledger.recorded(self.ledger, host.agent.machine_wall()))
        self._is_recording = False

    def _write(self, new: Ledger) -> None:
        self._stored.write(new)
        self._set(new)

    def _keep(self, new: Ledger) -> None:
        """Go on even if the disk is full. The next agent then offers the same update under the same key."""
        with suppress(OSError):
            self._stored.write(new)
        self._set(new)

    def _set(self, new: Ledger) -> None:
        self.ledger = new
        self.changes.notify()
        self._changed(self)
        self.record()
