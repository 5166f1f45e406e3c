"""The agent's copy of cluster-wide records: service discovery, and the other machines' registrations.

One tail brings both, and only what the agent was told to serve: a node has a limit of tails, and there may be
thousands of agents. While the journal is away, what was heard last stays.
"""

from collections.abc import Callable, Mapping
from functools import partial

import trio
from structlog.typing import FilteringBoundLogger

from agent.repeat import repeat
from cluster import keys
from cluster.feed import ClusterFeed, follow
from cluster.keys import Kind
from cluster.records import ContainerInstance, InstanceStatus
from cluster.state import ClusterState
from cluster.state.names import NameTable
from journal.client import Journal
from journal.commits import Commit
from journal.errors import JournalError
from journal.types import Revision

RETRY_S = 5.0
Listener = Callable[[Commit | None], None]


class Surroundings:
    def __init__(
        self, cluster: str, *, names: bool, machines: bool, on_names: Callable[[], None] | None
    ) -> None:
        self.machines_changed = trio.Event()
        """Set once ``machines`` would return something else than it did last."""
        self.was_heard = trio.Event()
        self._on_names: list[Listener] = [lambda _: on_names()] if on_names else []
        self._cluster = cluster
        self._registrations = keys.within(cluster, Kind.INSTANCE)
        self._prefixes = [keys.NAMES] * names + [self._registrations] * machines
        self._raw = [keys.NAMES] * names
        self._feed: ClusterFeed | None = None
        self._addresses: frozenset[str] | None = None

    @property
    def _state(self) -> ClusterState | None:
        return self._feed.state if self._feed else None

    def listen_to_names(self, listener: Listener) -> None:
        """Add a listener like ``ClusterFeed.listener``, for what changes names."""
        self._on_names.append(listener)

    def name_records(self) -> Mapping[bytes, tuple[bytes, Revision]]:
        """Return the names as the journal has them."""
        return self._feed.records if self._feed else {}

    def names(self) -> NameTable | None:
        """Return the cluster's names; None until the journal was heard."""
        return self._state.names if self._state else None

    def machines(self) -> dict[str, ContainerInstance]:
        self.machines_changed = trio.Event()
        return {view.id: view.record for view in self._state.instances(self._cluster)} if self._state else {}

    def addresses(self) -> frozenset[str] | None:
        """Return the machines' addresses and task subnets; None until the journal was heard."""
        if self._addresses is None and self._state:
            views = self._state.instances(self._cluster)
            records = (view.record for view in views if view.status is not InstanceStatus.INACTIVE)
            self._addresses = frozenset(
                address
                for record in records
                for address in (record.reached_at, record.task_subnet)
                if address
            )
        return self._addresses

    async def run(self, journal: Journal, log: FilteringBoundLogger) -> None:
        """Follow the journal until cancelled."""
        if self._prefixes:
            warn = partial(log.warning, "surroundings.not_followed")
            await repeat(partial(self._follow, journal), RETRY_S, JournalError, warn)

    async def _follow(self, journal: Journal) -> None:
        async with follow(journal, self._prefixes, also=self._raw) as feed:
            self._feed, feed.listener = feed, self._hear
            self.was_heard.set()
            self._hear(None)
            while True:
                await feed.step()

    def _hear(self, commit: Commit | None) -> None:
        if commit is None or any(change.key.startswith(self._registrations) for change in commit.changes):
            self.machines_changed.set()
            self._addresses = None
        has_names = commit is None or any(change.key.startswith(keys.NAMES) for change in commit.changes)
        for listener in self._on_names if has_names else ():
            listener(commit)
