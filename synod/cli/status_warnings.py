"""The warnings of ``synod status``: missing processes and agents, wrong clocks, and unsafe settings."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from cluster.status.processes import is_local, unsafe_settings, warnings
from journal.errors import JournalError
from journal.model.retention import SET_COMMAND
from journal.once import statuses
from journal.security.access import Access
from journal.status import Alarm, NodeStatus
from synod.admin.absent_agents import scan_at, troubles
from synod.cli.common import Target, with_journal
from synod.cli.failures import CommandFailed
from synod.local.view import NodeView

if TYPE_CHECKING:
    from journal.client import Journal


def retention_warnings(statuses: Iterable[NodeStatus]) -> Iterator[str]:
    """Yield a warning if the history grows without anybody having chosen so."""
    # At revision 0 it is too early to tell: a new cluster's first commit may set the retention.
    if any(status.revision and status.retention and not status.retention.is_chosen for status in statuses):
        yield f"alarm: all history is kept, and will fill the disks: {SET_COMMAND} limits it"


def process_warnings(known: Sequence[NodeStatus], timeout_s: float, access: Access | None) -> list[Alarm]:
    """Return the warnings. Running members that are not among ``known`` are asked too."""
    now = time.time()
    running = {peer.node for status in known for peer in status.peers if peer.connected}
    unasked = running - {status.node for status in known}
    endpoints = {member.endpoint for status in known for member in status.members if member.node in unasked}
    answers = statuses(sorted(endpoints), known[0].cluster, timeout_s, access) if endpoints else {}
    reported = [*known, *(each for each in answers.values() if not isinstance(each, str))]
    return [*warnings(reported, now), *unsafe_settings(reported)]


def agent_warnings(views: Sequence[NodeView], timeout_s: float, access: Access | None) -> list[Alarm]:
    """Return a warning for each agent and balancer that is not well, or why that is unknown."""
    ready = [
        (view.said.lag, view.endpoint, view.said.cluster) for view in views if view.said and view.said.leader
    ]
    if not ready:
        return []  # nothing current can be read, and the nodes' rows say so
    _lag, endpoint, cluster = min(ready)
    try:
        return troubles(scan_at(endpoint, cluster, timeout_s, access))
    except JournalError as error:
        return [Alarm("agents_unknown", f"could not check whether agents are connected: {error}")]


def is_confined(access: Access | None) -> bool:
    """Whether the command runs as a worker or an application, which may not read what warnings need."""
    return access is not None and access.credentials.identity.role in ("agent", "app")


def journal_alarms(views: Sequence[NodeView], target: Callable[[], Target]) -> list[str]:
    """Return the alarms about unconfined agents beside nodes and about backups, or why they are unknown.

    Nodes without TLS have no keys. With ``--tls local`` tasks run as their owner by design.
    """
    said = [view.said for view in views if view.said]
    has_keys = any(status.tls in ("require", "allow") for status in said)
    led = [status for status in said if status.leader]
    if not led:
        return []  # nothing can be read, and the nodes' rows say so
    if not has_keys and all(map(is_local, led)):
        return []
    from cluster.status.backups import backup_problems
    from synod.admin.exposure import exposures
    from synod.machine.roster import late_backups

    members = {int(member.node): member.endpoint for status in said for member in status.members}

    async def find(journal: Journal) -> list[str]:
        exposed = await exposures(journal, members) if has_keys else []
        problems = await backup_problems(journal, led[0], time.time())
        texts = [problem.text for problem in problems if problem.text]
        return [*map(str, exposed), *await late_backups(journal), *texts]

    try:
        # A node without power would use up the whole timeout.
        answering = tuple(view.endpoint for view in views if view.said)
        return with_journal(target()._replace(endpoints=answering), find)
    except (JournalError, CommandFailed) as error:
        return [f"could not check the backups, or whether tasks can read a node's keys: {error}"]
