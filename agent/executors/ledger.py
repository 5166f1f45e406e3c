"""Ledger: the agent's durable record of a task inside an executor, and the state derived from it. PURE.

An update is *accepted* into the ledger, then *recorded* in the journal, and only then acknowledged. The
task's state follows what is recorded, so a report never overtakes the update that caused it. An end that the
agent brings about is an update like the executor's own, and whichever is accepted first is the only one.
"""

import base64
import hashlib
from dataclasses import replace

from agent.decide.model import ContainerState, Phase
from agent.executors import wire
from agent.executors.wire import Update
from cluster.codec import Record
from journal.util.lazy import dataclass

UUIDS_MAX = 256
"""The newest of a task, by which duplicates are recognized."""
PENDING_MAX = 64
"""Updates of a task that are not recorded yet. Its end is accepted beyond that."""
UNACKNOWLEDGED_MAX = 32
"""Updates of a task in the journal. Further ones wait for the framework, unless the task has ended."""
REASON_CHARACTERS_MAX = 255


@dataclass(frozen=True, slots=True, kw_only=True)
class Pending(Record):
    uuid: str
    state: str
    status: str
    is_from_agent: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Ledger(Record):
    launch_revision: int = 0
    """Of its ``Launch``. Once that is deleted, the framework hears no more of the task."""
    is_launched: bool = False
    """LAUNCH may have been sent, and is never sent again."""
    kill_limit_s: float = 0.0
    uuids: tuple[str, ...] = ()
    pending: tuple[Pending, ...] = ()
    recorded: int = 0
    """How many updates came before those that are pending."""
    end: str = ""
    """The state of its terminal update."""
    reason: str = ""
    """The master's ``/state`` shows the state that it begins with, where it does."""
    started_at: float | None = None
    stopped_at: float | None = None

    @property
    def is_running(self) -> bool:
        """Say whether the executor has it, as far as the agent knows."""
        return self.is_launched and not self.end


def is_pending(ledger: Ledger, uuid: str) -> bool:
    return any(each.uuid == uuid for each in ledger.pending)


def is_duplicate(ledger: Ledger, update: Update) -> bool:
    return bool(ledger.end) or update.uuid in ledger.uuids


def is_full(ledger: Ledger, update: Update) -> bool:
    return len(ledger.pending) >= PENDING_MAX and update.state not in wire.ENDS


def accepted(ledger: Ledger, update: Update, wall: float) -> Ledger:
    """Return the ledger with an executor's update, which is not a duplicate."""
    assert not is_duplicate(ledger, update)
    reason = "" if update.state == wire.FINISHED else ": ".join(filter(None, (update.state, update.message)))
    return _with(ledger, Pending(uuid=update.uuid, state=update.state, status=update.status), reason, wall)


@dataclass(frozen=True, slots=True)
class Ending:
    """Why the agent ends a task: Mesos's state and reason, and the words for a person."""

    state: str
    code: str
    message: str


WITH_MACHINE = Ending(
    wire.LOST, "REASON_AGENT_RESTARTED", "ExecutorEndedError: the executor ended with its machine"
)


def ended(ledger: Ledger, ending: Ending, task: str, ids: dict[str, str], wall: float) -> Ledger:
    """Return the ledger of a task that the agent ends, unless it has ended. ``ids``: for its status."""
    if ledger.end:
        return ledger
    uuid = base64.b64encode(hashlib.sha256(task.encode()).digest()[: wire.UUID_BYTES]).decode()
    status = {
        **{name: {"value": value} for name, value in ids.items()},
        "state": ending.state,
        "source": "SOURCE_AGENT",
        "reason": ending.code,
        "message": ending.message,
        "timestamp": wall,
        "uuid": uuid,
    }
    update = Pending(uuid=uuid, state=ending.state, status=wire.encoded(status), is_from_agent=True)
    reason = f"{wire.LOST}: {ending.message}" if ending.state == wire.LOST else ending.message
    return _with(ledger, update, reason, wall)


def _with(ledger: Ledger, update: Pending, reason: str, wall: float) -> Ledger:
    ledger = replace(
        ledger, uuids=(*ledger.uuids, update.uuid)[-UUIDS_MAX:], pending=(*ledger.pending, update)
    )
    if update.state not in wire.ENDS:
        return ledger
    printable = "".join(each if each.isprintable() else " " for each in reason[:REASON_CHARACTERS_MAX])
    return replace(ledger, end=update.state, reason=printable.strip(), stopped_at=wall)


def may_record(ledger: Ledger, unacknowledged: int) -> bool:
    """Say whether the oldest pending update goes into the journal now. An end must free the task's claim."""
    return bool(ledger.pending) and (unacknowledged < UNACKNOWLEDGED_MAX or bool(ledger.end))


def recorded(ledger: Ledger, wall: float) -> Ledger:
    """Return the ledger once its oldest pending update is in the journal."""
    started_at = ledger.started_at
    if started_at is None and ledger.pending[0].state in (wire.RUNNING, wire.FINISHED):
        started_at = min(wall, ledger.stopped_at or wall)
    return replace(ledger, pending=ledger.pending[1:], recorded=ledger.recorded + 1, started_at=started_at)


def was_missed(ledger: Ledger, *, is_listed: bool) -> bool:
    """Say whether an executor that subscribes never got a task: it neither lists it, nor has spoken of it."""
    return ledger.is_running and not ledger.uuids and not is_listed


def state_of(ledger: Ledger) -> ContainerState:
    if ledger.end and not ledger.pending:
        return ContainerState(
            phase=Phase.STOPPED,
            exit_code=0 if ledger.end == wire.FINISHED else None,
            reason=ledger.reason or None,
            failed_to_start=not ledger.is_launched,
            started_at=ledger.started_at,
            stopped_at=ledger.stopped_at,
        )
    if ledger.started_at is None:
        return ContainerState(phase=Phase.STARTING)
    return ContainerState(phase=Phase.RUNNING, started_at=ledger.started_at)
