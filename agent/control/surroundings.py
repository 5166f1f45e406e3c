"""What an agent knows beyond its own tasks: the cluster's names, and the other machines' registrations.

One tail brings both, and only what the agent was told to serve: a node has a limit of tails, and there may be
thousands of agents. While the journal is away, what was heard last stays.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio
from structlog.typing import FilteringBoundLogger

from agent.repeat import repeat
from cluster import keys
from cluster.feed import follow
from cluster.keys import Kind
from cluster.records import ContainerInstance
from cluster.state import ClusterState
from cluster.state.names import NameTable
from journal.client import Journal
from journal.commits import Commit
from journal.errors import JournalError

RETRY_S = 5.0


class Surroundings:
    def __init__(
        self, cluster: str, *, names: bool, machines: bool, on_names: Callable[[], None] | None
    ) -> None:
        self.machines_changed = trio.Event()
        """Set once ``machines`` would return something else than it did last."""
        self._on_names = on_names
        """Is called when the names have changed."""
        self._cluster = cluster
        self._registrations = keys.within(cluster, Kind.INSTANCE)
        self._prefixes = [keys.NAMES] * names + [self._registrations] * machines
        self._state: ClusterState | None = None

    def names(self) -> NameTable | None:
        """Return the cluster's names; None until the journal was heard."""
        return self._state.names if self._state else None

    def machines(self) -> dict[str, ContainerInstance]:
        self.machines_changed = trio.Event()
        return {view.id: view.record for view in self._state.instances(self._cluster)} if self._state else {}

    async def run(self, journal: Journal, log: FilteringBoundLogger) -> None:
        """Follow the journal until cancelled."""
        if self._prefixes:
            warn = partial(log.warning, "surroundings.not_followed")
            await repeat(partial(self._follow, journal), RETRY_S, JournalError, warn)

    async def _follow(self, journal: Journal) -> None:
        async with follow(journal, self._prefixes) as feed:
            self._state, feed.listener = feed.state, self._hear
            self._hear(None)
            while True:
                await feed.step()

    def _hear(self, commit: Commit | None) -> None:
        if commit is None or any(change.key.startswith(self._registrations) for change in commit.changes):
            self.machines_changed.set()
        has_names = commit is None or any(change.key.startswith(keys.NAMES) for change in commit.changes)
        if has_names and self._on_names:
            self._on_names()
