"""Reads the events after any revision: loads the state at that revision, and tails the journal from it."""

from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

import trio

from cluster import keys
from cluster.records.events import PUBLISHED
from cluster.state import ClusterState
from journal.client import Journal, Tail, TailMessage
from journal.commits import Commit
from journal.errors import RevisionCompacted
from journal.offers import prefix_range
from journal.types import Revision
from synod.api.ecs.arns import EcsArns
from synod.api.stream import derive
from synod.api.stream.event import Event

PAGE_KEYS = 500
"""Decoded at once, while other requests wait."""
STEP_WORK_MAX = 100
"""Commits and events of one step, after which the process's other tasks have their turn."""

Fold = Callable[[ClusterState, Commit, EcsArns], list[Event]]
"""Applies a commit to the state, and returns its events."""


class Reading:
    """For one task at a time. It reads no further than it is asked to."""

    def __init__(
        self, state: ClusterState, tail: Tail[TailMessage], arns: EcsArns, fold: Fold = derive.fold
    ) -> None:
        self._fold = fold
        self._state = state
        self._tail = tail
        self._arns = arns
        self._unread: deque[Commit] = deque()

    @property
    def revision(self) -> int:
        """All events up to this revision were returned."""
        return self._state.revision

    async def step(self) -> list[tuple[Commit, list[Event]]]:
        """Wait until the journal moves on; return the next commits that matter, if any, with their events.

        Nothing is lost if it is cancelled. Raises what a tail raises.
        """
        await trio.lowlevel.checkpoint()
        if not self._unread:
            self._unread.extend((await anext(self._tail)).commits)
        found, work = [], 0
        while self._unread and work < STEP_WORK_MAX:
            commit = self._unread.popleft()
            events = self._fold(self._state, commit, self._arns)
            found.append((commit, events))
            work += 1 + len(events)
        if not self._unread:
            self._state.advance(self._tail.revision)
        return found


@asynccontextmanager
async def read_after(
    journal: Journal, revision: int, arns: EcsArns, also: Sequence[bytes] = (), fold: Fold = derive.fold
) -> AsyncIterator[Reading]:
    """Open a reading. ``also``: further prefixes whose commits it returns. Raises ``JournalError``."""
    state = await state_at(journal, revision)
    async with journal.tail(revision, (*keys.PREFIXES, PUBLISHED, *also)) as tail:  # and so PUBLISHED_TO
        yield Reading(state, tail, arns, fold)


async def state_at(journal: Journal, revision: int) -> ClusterState:
    """Load the cluster's state as it was at a revision. Raises ``JournalError``."""
    state = ClusterState()
    loading = state.loading()
    for prefix in keys.PREFIXES if revision else ():
        async for page in journal.scan_pages(*prefix_range(prefix), at=revision):
            items = [(key, record.value or b"", record.mod) for key, record in page.items]
            for start in range(0, len(items), PAGE_KEYS):
                loading.put(items[start : start + PAGE_KEYS])
                await trio.lowlevel.checkpoint()
    loading.finish(Revision(revision))
    return state


async def earliest(journal: Journal, revision: int = 0) -> int:
    """Return ``revision``; if that is compacted, the first one after which events can still be read."""
    try:
        await journal.get(PUBLISHED, at=revision)
    except RevisionCompacted as error:
        return error.compacted
    return revision


async def revision_before(journal: Journal, time_ms: int) -> int:
    """Return the last revision before a time, as far as the history goes back, by bisection."""
    low, high = await earliest(journal), int(await journal.revision())
    while low < high:
        middle = (low + high) // 2
        async with journal.tail(middle) as tail:
            following = await anext(tail.commits())
        low, high = (middle + 1, high) if following.time_ms < time_ms else (low, middle)
    return low
