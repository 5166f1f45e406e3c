"""Gets archives from this machine, the shared file system, or the agent that saved them."""

import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from weakref import WeakValueDictionary

import trio

from agent.client.reach import AgentAway
from agent.directories.archives import Invalid, Use, unpack
from agent.directories.client import Take, download
from agent.directories.model import Source, batches
from agent.directories.store import Store
from agent.host.room import check_room
from agent.host.trees import remove
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.records import ContainerInstance, InstanceStatus
from journal.client import Journal
from journal.program.process import leaves
from journal.security.access import Access
from journal.util.lazy import dataclass

Lost = dict[Source, str]
"""Archives that are gone, and why."""

THREADS = 4
BATCHES_AT_ONCE = 8
RETRY_S = 0.5
OUTAGE_GAP_S = 60.0
"""Failures further apart are two outages. One attempt to reach an agent takes less."""
CACHED_S = 300.0
"""How long an unpacked output waits for another task that needs it."""
MOUNT = ""
"""Stands for the shared file system among instances."""


@dataclass(eq=False)
class Fetcher:
    """Of one agent. ``scratch`` is an empty directory.

    Methods raise ``JournalError``, ``OSError`` and ``NoRoom``.
    """

    journal: Journal
    cluster: str
    instance: str
    access: Access | None
    store: Store
    shared: Store | None
    scratch: Path
    wait_s: float
    """For an unreachable agent or mount."""
    bytes_max: int
    """Of outputs that are kept unpacked."""

    def __post_init__(self) -> None:
        self._names = itertools.count()
        self._threads = trio.CapacityLimiter(THREADS)
        self._turns: WeakValueDictionary[tuple[Source, ...], trio.Lock] = WeakValueDictionary()
        self._outages: dict[str, tuple[float, float]] = {}
        """By instance: when it failed first, and last."""
        self._trees: dict[Source, Path] = {}
        self._used_at: dict[Source, float] = {}
        self._users: Counter[Source] = Counter()

    def tree(self, source: Source) -> Path:
        """Return where an output was unpacked."""
        return self._trees[source]

    @contextmanager
    def using(self, sources: Sequence[Source]) -> Iterator[None]:
        """Keep the trees of these outputs meanwhile."""
        self._users.update(sources)
        try:
            yield
        finally:
            self._users -= Counter(sources)
            self._used_at.update(dict.fromkeys(sources, trio.current_time()))

    async def outputs(self, sources: Sequence[Source], reader: str) -> Lost:
        """Unpack the outputs that have no tree yet. Tasks that need the same ones take turns."""
        if any(each not in self._trees for each in sources):
            await self.trim(sum(each.size for each in sources if each not in self._trees))
        lost: Lost = {}
        at_once = trio.CapacityLimiter(BATCHES_AT_ONCE)

        async def fetch(batch: tuple[Source, ...]) -> None:
            async with at_once, self._turns.setdefault(batch, trio.Lock()):
                if missing := [each for each in batch if each not in self._trees]:
                    lost.update(await self._obtain(missing, reader, self._add_tree))

        try:
            async with trio.open_nursery() as nursery:
                for batch in batches(sources):
                    nursery.start_soon(fetch, batch)
        except ExceptionGroup as group:
            raise leaves(group)[0] from None
        return lost

    async def checkpoint(self, source: Source, reader: str, target: Path) -> Lost:
        def restore(_source: Source, file: Path) -> None:
            unpack(file, target, Use.CHECKPOINT, trio.from_thread.check_cancelled)

        return await self._obtain([source], reader, restore)

    async def trim(self, needed: int = 0) -> None:
        """Delete unused trees that are old, or in the way of ``needed`` bytes."""
        now, trees = trio.current_time(), dict(self._trees)
        excess = sum(each.size for each in trees) + needed - self.bytes_max
        doomed = []
        for source in sorted(
            trees.keys() - self._users.keys(), key=lambda each: self._used_at.get(each, 0.0)
        ):
            if excess <= 0 and now - self._used_at.get(source, 0.0) < CACHED_S:
                break
            excess -= source.size
            doomed.append(self._trees.pop(source))
        self._used_at = {source: at for source, at in self._used_at.items() if source in self._trees}
        if doomed:
            with trio.CancelScope(shield=True):  # nothing refers to them any more
                await self.in_thread(lambda: list(map(remove, doomed)))

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, limiter=self._threads)

    def _add_tree(self, source: Source, file: Path) -> None:
        tree = self.scratch / str(next(self._names))
        unpack(file, tree, Use.INPUT, trio.from_thread.check_cancelled)
        if self._trees.setdefault(source, tree) != tree:  # it was in another task's batch too
            remove(tree)

    async def _obtain(
        self, batch: Sequence[Source], reader: str, use: Callable[[Source, Path], None]
    ) -> Lost:
        """Call ``use`` in a thread with the file of each archive; return those that are lost."""
        pending, lost, instance = dict.fromkeys(batch), Lost(), batch[0].instance

        def take(source: Source, file: Path) -> None:
            check_room(self.scratch, source.size)
            try:
                use(source, file)
            except Invalid as error:
                lost[source] = f"its archive {error}"
            del pending[source]

        def take_stored() -> None:
            for source in list(pending):
                if file := self.store.find(source.archive, source.size):
                    take(source, file)

        await self.in_thread(take_stored)
        why = f"instance {instance} no longer has it"
        while pending:
            failures = {}
            if self.shared and (failure := await self._copy(self.shared, list(pending), take)):
                failures[MOUNT] = failure
            if pending and instance != self.instance:
                try:
                    why = await self.download(instance, list(pending), reader, take) or why
                    self._outages.pop(instance, None)
                except AgentAway as away:
                    failures[instance] = str(away)
            if all([self._has_waited_for(each) for each in failures]):  # noqa: C419  (each is noted)
                why = f"{'; '.join(failures.values())}, for {self.wait_s:g} s" if failures else why
                break
            await trio.sleep(RETRY_S if pending else 0)
        return lost | dict.fromkeys(pending, why)

    async def _copy(self, shared: Store, batch: list[Source], take: Callable[[Source, Path], None]) -> str:
        """Take what the shared file system has; return how that failed, if so.

        Only reading may hang and be abandoned, so it is kept apart from writing to a task's directories.
        """
        with self._receiving(take) as received:
            for source in batch:
                offset = 0
                while offset < source.size:
                    try:
                        piece = await shared.piece(source.archive, source.size, offset)
                    except OSError as error:
                        return (
                            f"the shared file system fails: {error.strerror}" if error.errno else str(error)
                        )
                    if not piece:
                        break
                    await received(source, offset, piece)
                    offset += len(piece)
        self._outages.pop(MOUNT, None)
        return ""

    async def download(
        self, instance: str, batch: list[Source], reader: str, take: Callable[[Source, Path], None]
    ) -> str:
        """Take what an instance has; return why it never will answer, if so. Raises ``AgentAway``."""
        record = await self._registration(instance)
        if record is None or record.status is InstanceStatus.INACTIVE:
            return f"instance {instance} was deregistered"
        with self._receiving(take) as received:
            await download(self.access, instance, record.logs, self.cluster, batch, received, reader)
        return ""

    @contextmanager
    def _receiving(self, take: Callable[[Source, Path], None]) -> Iterator[Take]:
        """Yield what collects the pieces of one archive after the other in a file, for ``take``."""
        path = self.scratch / f"{next(self._names)}.tar"

        def write(source: Source, offset: int, piece: bytes) -> None:
            with path.open("ab" if offset else "wb") as file:
                file.write(piece)
            if offset + len(piece) == source.size:
                take(source, path)

        async def received(source: Source, offset: int, piece: bytes) -> None:
            await self.in_thread(lambda: write(source, offset, piece))

        try:
            yield received
        finally:
            path.unlink(missing_ok=True)

    async def _registration(self, instance: str) -> ContainerInstance | None:
        record = await self.journal.get(keys.instance(self.cluster, instance))
        try:
            return ContainerInstance.unpack(record.value) if record else None
        except RecordInvalid:
            return None

    def _has_waited_for(self, instance: str) -> bool:
        """Note a failure. Later tasks do not wait again for an instance that is still unreachable."""
        now = trio.current_time()
        first, last = self._outages.get(instance, (now, now))
        first = now if now - last > OUTAGE_GAP_S else first
        self._outages[instance] = first, now
        return now - first >= self.wait_s
