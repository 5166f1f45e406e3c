"""Read barriers: reads that wait until this node is current enough to serve them. PURE.

A linearizable read waits twice: for the core to confirm a read index (``paxos.reads``), then for that slot
to be folded here. Reads that arrive during a round share the next one, because a round must start after its
reads arrived and costs every node two messages. A lone read starts a round immediately. A read of "at least
revision R" waits only for the fold. The number of reads is bounded by ``reads_inflight_max``, and each fails
at its deadline unless a long local fold is in progress.
"""

from collections import deque
from collections.abc import Callable

from journal.errors import JournalError, Overloaded, RevisionInFuture, Unavailable
from journal.types import Revision, Slot
from journal.util.lazy import dataclass

ReadReply = Callable[[Revision | JournalError], None]

RETRY_AFTER_MS = 50

ROUNDS_INFLIGHT_MAX = 1
"""Limit on concurrent read-index rounds. The core retransmits a round's lost messages."""


@dataclass(slots=True, eq=False)
class _Waiting:
    reply: ReadReply
    deadline: float
    at_least: Revision
    may_skip: Callable[[Slot], bool] | None
    slot: Slot | None = None
    """The read index: the slot that must be folded first. None until a leader has confirmed it."""


class ReadBarriers:
    """The waiting reads of one node. Every ``reply`` is called exactly once."""

    def __init__(self, reads_inflight_max: int, timeout_s: float, answers_max: int) -> None:
        """``answers_max`` limits the replies per call of ``answer``."""
        self._reads_max = reads_inflight_max
        self._answers_max = answers_max
        self._timeout_s = timeout_s
        self._new: list[_Waiting] = []
        self._asked: dict[int, list[_Waiting]] = {}
        self._confirmed: list[_Waiting] = []
        self.ready: deque[_Waiting] = deque()
        """Reads that can be served, but were left over because ``answer`` sends at most ``answers_max``."""
        self._rounds = 0
        self.waiting = 0

    def add(
        self,
        reply: ReadReply,
        now: float,
        *,
        at_least: Revision,
        linearizable: bool,
        may_skip: Callable[[Slot], bool] | None = None,
    ) -> None:
        """Queue a read. Raises ``Overloaded``. ``may_skip(slot)`` returns whether the read may be served
        before ``slot`` is folded, because the entries up to it cannot change the result."""
        if self.waiting >= self._reads_max:
            raise Overloaded("reads_inflight_max", self._reads_max, RETRY_AFTER_MS)
        self.waiting += 1
        read = _Waiting(reply, now + self._timeout_s, at_least, may_skip)
        if linearizable:
            self._new.append(read)
        else:
            read.slot = Slot(0)
            self._confirmed.append(read)

    @property
    def is_due(self) -> bool:
        """True if reads are waiting for a read-index round, and one may start now."""
        return bool(self._new) and len(self._asked) < ROUNDS_INFLIGHT_MAX

    def next_round(self) -> int | None:
        """Start a read-index round for the new reads and return its number, or None if none is due."""
        if not self.is_due:
            return None
        self._rounds += 1
        self._asked[self._rounds], self._new = self._new, []
        return self._rounds

    def confirmed(self, number: int, slot: Slot | None) -> None:
        """Record a round's read index. If ``slot`` is None, no leader confirmed it, and the reads retry."""
        reads = self._asked.pop(number, [])
        for read in reads:
            read.slot = slot
        (self._new if slot is None else self._confirmed).extend(reads)

    def answer(self, applied: Slot, revision: Revision) -> None:
        """Release up to ``answers_max`` reads whose read index and minimum revision have been applied."""
        if self._confirmed:
            later: list[_Waiting] = []
            for read in self._confirmed:
                assert read.slot is not None
                is_folded = read.slot <= applied or (read.may_skip is not None and read.may_skip(read.slot))
                (self.ready if is_folded and read.at_least <= revision else later).append(read)
            self._confirmed = later
        if self.ready:
            for _ in range(min(len(self.ready), self._answers_max)):
                self.waiting -= 1
                self.ready.popleft().reply(revision)

    def prolong(self, now: float, revision: Revision) -> None:
        """Extend the deadline of the reads that are waiting only for the local fold to reach their index."""
        for read in self._confirmed:
            if read.at_least <= revision:
                read.deadline = now + self._timeout_s

    def expire(self, now: float, revision: Revision) -> None:
        """Fail up to ``answers_max`` reads that are past their deadline."""
        late = [read for read in self._all() if read.deadline <= now][: self._answers_max]
        self._finish(late, lambda read: self._why_late(read, revision))

    def fail(self, error: JournalError) -> None:
        ready, self.ready = self.ready, deque()
        self._finish([*ready, *self._all()], lambda _read: error)

    def _why_late(self, read: _Waiting, revision: Revision) -> JournalError:
        within = f"within {self._timeout_s:g} s"
        if read.slot is None:
            return Unavailable(f"no leader confirmed the read {within}: is a majority of the nodes up?")
        if read.at_least > revision:
            return RevisionInFuture(read.at_least, revision)
        return Unavailable(f"this node did not catch up to slot {read.slot} {within}")

    def _all(self) -> list[_Waiting]:
        return [*self._new, *(read for reads in self._asked.values() for read in reads), *self._confirmed]

    def _finish(self, reads: list[_Waiting], result: Callable[[_Waiting], Revision | JournalError]) -> None:
        """Remove ``reads`` before replying to them, because a reply may add new reads."""
        if not reads:
            return
        finished_ids = set(map(id, reads))
        self._new = [read for read in self._new if id(read) not in finished_ids]
        self._confirmed = [read for read in self._confirmed if id(read) not in finished_ids]
        for number, round_reads in list(self._asked.items()):
            self._asked[number] = [read for read in round_reads if id(read) not in finished_ids]
            if not self._asked[number]:
                del self._asked[number]
        self.waiting -= len(reads)
        for read in reads:
            read.reply(result(read))
