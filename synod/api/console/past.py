"""The cluster's state at any revision that the journal still has.

A process keeps at most one state beside the live one, however many people travel. It is forked from the live
one, moved by reading only the keys that were written in between, and dropped when nobody looks any more.
"""

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import takewhile

import trio

from cluster import keys
from cluster.feed import SharedFeed
from cluster.state import ClusterState
from journal.client import Journal
from journal.commits import Commit
from journal.errors import RevisionCompacted, RevisionInFuture
from journal.types import Revision
from synod.api.aws.errors import server
from synod.api.stream.reading import PAGE_KEYS, state_at

RECENT_KEYS_MAX = 20_000
"""Writes of the live state that are remembered, so that following it asks nothing of the journal."""
DISTANCE_MAX = 50_000
"""Revisions. From further away it is cheaper to load everything."""
FORK_WORTH = 2_000
"""Revisions of travel that a new fork must save."""
TRAVEL_TIMEOUT_S = 120.0
KEEP_S = 300.0


class Past:
    def __init__(self, journal: Journal, feed: SharedFeed) -> None:
        self.feed = feed
        self._journal = journal
        self._recent: deque[tuple[int, bytes]] = deque()
        self._recent_after = feed.revision
        """Every write after this revision is among the recent ones."""
        self._state: ClusterState | None = None
        self._turn = trio.Lock()
        self._used_at = 0.0
        feed.listen(self._hear)

    def _hear(self, commit: Commit | None) -> None:
        if commit is None:
            self._recent.clear()
            self._recent_after = self.feed.revision
            return
        self._recent.extend((commit.revision, change.key) for change in commit.changes)
        while len(self._recent) > RECENT_KEYS_MAX:
            self._recent_after = self._recent.popleft()[0]

    def written_lately(self, low: int, high: int) -> set[bytes] | None:
        """Return the keys written after ``low`` up to ``high``; None: they are not remembered."""
        if not self._recent_after <= low <= high <= self.feed.revision:
            return None
        later = takewhile(lambda write: write[0] > low, reversed(self._recent))
        return {key for revision, key in later if revision <= high}

    async def written(self, one: int, other: int) -> set[bytes] | None:
        """Return the keys written between two revisions; None: that is too far, or compacted."""
        low, high = sorted((one, other))
        found = set() if low == high else self.written_lately(low, high)
        if found is not None or high - low > DISTANCE_MAX or high > await self._journal.revision():
            return found
        found = set()
        with suppress(RevisionCompacted), trio.move_on_after(TRAVEL_TIMEOUT_S):
            async with self._journal.tail(low, keys.PREFIXES) as tail:
                async for message in tail:
                    found.update(
                        c.key for each in message.commits if each.revision <= high for c in each.changes
                    )
                    if message.last >= high:
                        return found
        return None

    @asynccontextmanager
    async def at(self, revision: int | None) -> AsyncIterator[ClusterState]:
        """Lend the state at a revision (None: the live one) to a block that does not wait.

        Raises ``JournalError`` or ``ApiError``.
        """
        if revision is None or revision == self.feed.revision:
            yield self.feed.state
            return
        if revision > self.feed.revision and revision > (newest := await self._journal.revision()):
            raise RevisionInFuture(Revision(revision), newest)
        async with self._turn:
            with trio.move_on_after(TRAVEL_TIMEOUT_S) as patience:
                state = self._state = await self._travel(Revision(revision))
            if patience.cancelled_caught:
                raise server(f"Revision {revision} could not be read within {TRAVEL_TIMEOUT_S:g} s.")
            self._used_at = trio.current_time()
            yield state

    async def run(self) -> None:
        """Free the memory of a state that nobody uses, until cancelled."""
        while True:
            await trio.sleep(KEEP_S)
            if trio.current_time() - self._used_at > KEEP_S:
                self._state = None

    async def _travel(self, to: Revision) -> ClusterState:
        state, self._state = self._state, None  # cancelled half-way, it would be of no revision
        if state is None or abs(state.revision - to) > abs(self.feed.revision - to) + FORK_WORTH:
            state = self.feed.state.fork()
        written = await self.written(state.revision, to)
        if written is None:
            return await state_at(self._journal, to)
        ordered = sorted(written)
        for start in range(0, len(ordered), PAGE_KEYS):
            some = ordered[start : start + PAGE_KEYS]
            found = zip(some, (await self._journal.get_many(some, at=to)).records, strict=True)
            state.jump([(key, r.value, r.mod) if r else (key, None, to) for key, r in found], to)
        state.jump((), to)
        return state
