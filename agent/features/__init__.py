"""Agent features: everything besides starting and stopping containers. ``agent.main.FEATURES`` lists them.

A feature is one object: its attributes, routes, background work, and hooks (``agent.task_hooks``). A large
one keeps its machinery in a package below this one, which can be tested without an agent.
"""

from collections.abc import Mapping
from typing import Self

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.loop import Agent
from agent.control.surroundings import Surroundings
from agent.docker.api import DockerApi
from agent.host.folder import AgentFolder
from agent.net.network import TaskNetwork
from agent.options import AgentOptions
from agent.runtimes import Opened
from agent.serve.listener import Route
from agent.serve.task_metadata import Stats
from agent.task_hooks import TaskHooks
from agent.volumes.store import Store
from cluster.records import ContainerInstance
from journal.client import Journal
from journal.program.monitoring import Monitoring
from journal.security.access import Access
from journal.security.audit import Audit
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """What features are built from. The ``agent`` knows its tasks, but runs only once all are open."""

    options: AgentOptions
    folder: AgentFolder
    journal: Journal
    access: Access | None
    agent: Agent
    registration: ContainerInstance
    """Without the features' attributes."""
    runtimes: Opened
    engine: DockerApi | None
    network: TaskNetwork | None
    surroundings: Surroundings
    volume_store: Store
    stats: Stats
    metadata_sockets: list[trio.SocketListener]
    port_sockets: list[trio.SocketListener]
    audit: Audit
    watched: Monitoring
    nursery: trio.Nursery
    log: FilteringBoundLogger
    hooks: list[TaskHooks]
    """Those that the agent calls. Each feature joins them when it is open."""

    def feature[F: TaskHooks](self, kind: type[F]) -> F:
        """Return a feature, or other hooks, that are open already."""
        for hook in self.hooks:
            if isinstance(hook, kind):
                return hook
        raise LookupError(f"the feature {kind.__name__} is not open: list it before those that use it")


@dataclass
class Feature(TaskHooks):
    """Override what applies. The agent calls each of these once, before it registers."""

    context: Context

    @classmethod
    async def open(cls, context: Context) -> Self | None:
        """Return the feature, ready for its hooks; None if it is off. ``AgentError`` ends the agent."""
        return cls(context)

    async def run(self) -> None:
        """Work in the background until cancelled."""

    def attributes(self) -> Mapping[str, str]:
        """Return attributes to register. The operator's ``--attributes`` overrides them."""
        return {}

    def routes(self) -> Mapping[str, Route]:
        """Return what it serves on the agent's port, by path."""
        return {}
