"""Revisions and their times. The journal has no index of times, so they are found by bisection.

Times are those of the leaders' clocks, in milliseconds. Where a clock was set back, a time has several
revisions, and one of them is found.
"""

from collections import OrderedDict

import trio

from journal.client import Journal
from journal.commits import Commit
from journal.errors import Unavailable
from synod.api.console.rows import Json

TIMES_KEPT = 50_000
READ_AHEAD = 256
"""Times that are noted with the one that was asked for: a bisection ends among them, and a replay goes on."""
MARKS_MAX = 96
READ_TIMEOUT_S = 10.0


async def commits_between(journal: Journal, first: int, last: int) -> list[Commit]:
    """Return the commits from one revision to another, and maybe further. Raises ``JournalError``."""
    found: list[Commit] = []
    with trio.move_on_after(READ_TIMEOUT_S):
        async with journal.tail(first - 1) as tail:
            async for message in tail:
                found += message.commits
                if message.last >= last:
                    return found
    raise Unavailable(f"revision {last} could not be read within {READ_TIMEOUT_S:g} s")


class Timeline:
    """Its methods raise ``JournalError``."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._times: OrderedDict[int, int] = OrderedDict()

    async def revisions(self) -> range:
        """Return the revisions that can be visited: those whose commits are not compacted."""
        status = await self._journal.status()
        return range(status.compacted + 1, max(status.revision, self._journal.seen) + 1)

    async def time_of(self, revision: int) -> int:
        if revision not in self._times:
            commits = await commits_between(self._journal, revision, revision)
            noted = commits[:READ_AHEAD] + commits[-revision % READ_AHEAD :: READ_AHEAD]  # marks are round
            self._times.update((commit.revision, commit.time_ms) for commit in noted)
        self._times.move_to_end(revision)
        while len(self._times) > TIMES_KEPT:
            self._times.popitem(last=False)
        return self._times[revision]

    async def revision_at(self, time_ms: int, within: range) -> int:
        """Return the last revision up to a time; the first one where all are later."""
        found = 0  # bit by bit, so that searches in a growing journal ask for the same revisions
        for bit in reversed(range(within.stop.bit_length())):
            tried = found | 1 << bit
            if tried <= within.start or (tried in within and await self.time_of(tried) <= time_ms):
                found = tried
        return found

    async def marks(self, since_ms: int) -> Json:
        """Return evenly spaced revisions with their times, from a time on."""
        within = await self.revisions()
        if not within:
            return {"marks": []}
        first, last = await self.revision_at(since_ms, within), within[-1]
        step = 1 << ((last - first) // MARKS_MAX).bit_length()
        chosen = sorted({first, *range(first - first % step + step, last, step), last})
        return {"marks": [(revision, await self.time_of(revision) / 1000) for revision in chosen]}
