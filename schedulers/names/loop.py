"""Offers what ``decide`` says. It runs beside the service scheduler, on that one's state."""

from __future__ import annotations

import trio
from structlog.typing import FilteringBoundLogger

from cluster.state import ClusterState
from journal.client import Journal, OfferRejected
from journal.client.reach import delayed
from journal.commits import Commit
from journal.errors import JournalError, PermissionDenied
from schedulers.names.decide import Stale

GATHER_S = 0.2
"""After a round, changes gather for so long: each commit goes out to every agent."""


class NamePublisher:
    """One copy of any number."""

    def __init__(self, journal: Journal, state: ClusterState, log: FilteringBoundLogger) -> None:
        self._journal = journal
        self._state = state
        self._log = log
        self._stale = Stale()
        self._news = trio.Event()

    def hear(self, commit: Commit | None) -> None:
        """Take in a commit that the state has folded; None: anything may have changed."""
        if commit is None:
            self._stale = Stale(everything=True)
        else:
            self._stale.note(self._state, (change.key for change in commit.changes))
        if self._stale:
            self._news.set()

    async def run(self) -> None:
        while True:
            await self._news.wait()
            stale, self._stale, self._news = self._stale, Stale(), trio.Event()
            if not await self._publish(stale):
                self._stale.add(stale)
                self._news.set()
            await trio.sleep(GATHER_S)

    async def _publish(self, stale: Stale) -> bool:
        """Return False where it has to be decided again."""
        is_done = True
        for offer in list(stale.offers(self._state)):
            try:
                await self._journal.offer(offer)
            except OfferRejected:
                is_done = False
            except PermissionDenied as denied:  # that cluster is another scheduler's
                self._log.warning("names.denied", reason=str(denied))
            except JournalError as error:
                delayed(self._log, self._journal, "names.delayed", error)
                is_done = False
        return is_done
