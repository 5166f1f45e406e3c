"""The agent's copy of its instance's records in the journal, kept up to date by a tail."""

from collections.abc import Callable, Sequence

from structlog.typing import FilteringBoundLogger

from agent.control.presence import Presence, StaleState, TakenOver
from agent.decide.traffic import Traffic
from agent.host.folder import AgentFolder, FolderError
from cluster import keys
from cluster.codec import Record, RecordInvalid
from cluster.keys import Kind
from cluster.records import Alive, ContainerInstance, InstanceStatus, SeenTargets, Task, TaskStatus
from cluster.records.pools import MACHINE_ATTRIBUTE
from cluster.state import At
from journal.client import Journal, SnapshotPage
from journal.errors import RevisionInFuture, WrongCluster
from journal.types import Revision
from journal.util.lazy import dataclass


@dataclass(eq=False)
class InstanceReplica:
    """What the journal says of one instance's tasks."""

    journal: Journal
    folder: AgentFolder
    presence: Presence
    traffic: Traffic
    changed: Callable[[str], None]
    """Called with the task of each changed record."""
    reloaded: Callable[[], None]
    """Called when a snapshot replaces all records."""
    log: FilteringBoundLogger

    def __post_init__(self) -> None:
        self.desired: dict[str, At[Task]] | None = None
        """None until the first snapshot has arrived."""
        self.unreadable: set[str] = set()
        self.reported: dict[str, At[TaskStatus]] = {}
        self.unreadable_reports: dict[str, Revision] = {}
        self.gone: set[str] = set()
        """Tasks that a consistent read did not find, and that have not appeared since."""
        self.revision = Revision(0)
        self._unremembered: Revision | None = None
        self._cluster, self._instance = self.folder.identity.cluster, self.folder.identity.instance
        self._statuses = keys.statuses_of(self._cluster, self._instance)

    async def follow(self) -> None:
        """Tail everything of this instance. Raises ``StaleState`` or ``TakenOver``."""
        own = (keys.instance(self._cluster, self._instance), keys.alive(self._cluster, self._instance))
        tasks = [
            of(self._cluster, self._instance) for of in (keys.tasks_of, keys.statuses_of, keys.targets_on)
        ]
        items: list[tuple[bytes, bytes | None, Revision]] = []
        try:
            async with self.journal.tail(None, tasks, keys=own, snapshot=True) as tail:
                async for message in tail:
                    if isinstance(message, SnapshotPage):
                        items = [] if message.first else items
                        items.extend((key, record.value, record.mod) for key, record in message.items)
                        if message.last:
                            await self._remember(message.revision)
                            self._load(items, message.revision)
                        continue
                    changes = [
                        (change.key, change.value, commit.revision)
                        for commit in message.commits
                        for change in commit.changes
                    ]
                    if not all(self._is_own_report(key, modified) for key, _, modified in changes):
                        await self._remember(message.last)
                    self._hear(changes, message.last)
        except RevisionInFuture as error:
            raise StaleState(f"the journal lost what this agent has seen: {error}") from error
        except WrongCluster as error:
            raise self.presence.foreign(error) from error

    def _is_own_report(self, key: bytes, revision: Revision) -> bool:
        """Say whether a change only repeats what the response to a report has said."""
        known = self.reported.get(key[len(self._statuses) :].decode("ascii", "replace"))
        return key.startswith(self._statuses) and known is not None and known.revision == revision

    async def _remember(self, revision: Revision) -> None:
        """Write durably down, before it is acted on, how new the state is.

        On a full disk the state is heard all the same, for its stops: no older state can undo one.
        """
        self._write_seen(revision)

    def _write_seen(self, revision: Revision) -> None:
        try:
            self.folder.update(seen=max(self.folder.identity.seen, revision))
        except FolderError as error:
            if self._unremembered is None:
                self.log.error("machine.refused", action="remember", reason=str(error))
            self._unremembered = revision
        else:
            self._unremembered = None

    def is_remembered(self) -> bool:
        """Say whether the state's revision is on the disk, after another try. Until then no task is new."""
        if self._unremembered is not None:
            self._write_seen(self._unremembered)
        return self._unremembered is None

    def _load(self, items: Sequence[tuple[bytes, bytes | None, Revision]], revision: Revision) -> None:
        seen = max(self.folder.identity.seen, self.revision)
        if revision < seen:
            raise StaleState(
                f"the journal is at revision {revision}, and this agent has acted on revision {seen}: it was"
                " restored from an older copy, or is another journal; its tasks keep running"
            )
        self.desired, self.unreadable = {}, set()
        self.reported, self.unreadable_reports = {}, {}
        self.traffic.clear()
        self.reloaded()
        self._hear(items, revision)
        self.log.info("journal.heard", revision=revision, tasks=len(self.desired))

    def _hear(self, changes: Sequence[tuple[bytes, bytes | None, Revision]], revision: Revision) -> None:
        """Take in what was committed up to ``revision``."""
        for key, value, modified in changes:
            parsed = keys.parse(key)
            if parsed is None or parsed.instance != self._instance:
                continue
            self.changed(parsed.task)
            if parsed.kind is Kind.TASK:
                self.hear_task(parsed.task, value, modified)
            elif parsed.kind is Kind.STATUS:
                self.hear_status(parsed.task, value, modified)
            elif parsed.kind is Kind.SEEN_TARGETS:
                hold = self.decode(SeenTargets, value, f"hold on task {parsed.task}") if value else None
                self.traffic.hear_hold(parsed.task, parsed.name, hold)
            else:
                self._hear_instance(parsed.kind, value, modified)
        self.revision = max(self.revision, revision)

    def hear_task(self, task: str, value: bytes | None, revision: Revision) -> None:
        """Apply a write of a task's record; None: its deletion."""
        assert self.desired is not None
        self.unreadable.discard(task)
        self.desired.pop(task, None)
        if value is None:
            return
        self.gone.discard(task)
        record = self.decode(Task, value, f"task {task}")
        if record is None:
            self.unreadable.add(task)
        else:
            self.desired[task] = At(record, revision)

    def hear_status(self, task: str, value: bytes | None, revision: Revision) -> None:
        """Apply a write of a task's status; None: its deletion."""
        known = self.reported.get(task)
        if known is not None and known.revision > revision:
            return  # our own report was answered before the tail brought its predecessor
        if known is not None and known.revision == revision and value is not None:
            self.traffic.hear_status(task, known.record)  # that report itself: no need to decode it
            return
        record = self.decode(TaskStatus, value, f"status of task {task}") if value is not None else None
        self.unreadable_reports.pop(task, None)
        if value is not None and record is None:
            self.unreadable_reports[task] = revision
        else:
            self.traffic.hear_status(task, record)
        if record is None:
            self.reported.pop(task, None)
        else:
            self.reported[task] = At(record, revision)

    def _hear_instance(self, kind: Kind, value: bytes | None, revision: Revision) -> None:
        if kind is Kind.INSTANCE and value is not None:
            own = self.decode(ContainerInstance, value, "registration")
            self.presence.status = own.status if own else None
            if own and own.attribute(MACHINE_ATTRIBUTE):
                self.presence.is_leaving = own.status is not InstanceStatus.ACTIVE
        if kind is Kind.ALIVE and value is not None:
            alive = self.decode(Alive, value, "liveness")
            if alive is not None and self.presence.is_rival(alive, revision):
                raise TakenOver(
                    f"another agent registered as container instance {self._instance}:"
                    " was its directory copied?"
                )

    def decode[R: Record](self, kind: type[R], value: bytes, what: str) -> R | None:
        """Return a record; None, with a warning in the log, if it is invalid."""
        try:
            return kind.unpack(value)
        except RecordInvalid as error:
            self.log.warning("record.invalid", what=what, reason=str(error))
            return None
