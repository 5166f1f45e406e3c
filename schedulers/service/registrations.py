"""Emits one event when a task joins a target group and one when it leaves, whatever stopped it. PURE."""

from collections import Counter
from collections.abc import Iterable, Set

from cluster.network.targets import entries_of, serves_for
from cluster.records import LastStatus
from cluster.state import TaskView
from schedulers.service import events
from schedulers.service.rollout import Progress

ID_CHARACTERS = 8
"""Of a task's id that the rollout keeps. Two tasks that share them make an event count one too few."""


def announce(progress: Progress, tasks: Iterable[TaskView], leaving: Set[str] = frozenset()) -> None:
    """Tell what has changed since the rollout's last word. ``leaving``: tasks that this step stops."""
    service, name = progress.service, progress.service.service_name
    if not progress.registered and not entries_of(service):
        return
    running = {view.id[:ID_CHARACTERS]: view for view in tasks if view.last_status is LastStatus.RUNNING}
    members: dict[str, set[str]] = {}
    for short, view in running.items():
        if not view.is_to_stop and view.id not in leaving:
            for entry in serves_for(service, view):
                if entry.target_group_arn:
                    members.setdefault(entry.target_group_arn, set()).add(short)
    left: set[str] = set()
    for arn in sorted({*members, *progress.registered}):
        before, now = set(progress.registered.get(arn, ())), members.get(arn, set())
        if now - before:
            progress.tell(events.registered(name, len(now - before), arn))
        if before - now:
            progress.tell(events.deregistered(name, len(before - now), arn))
        left |= before - now
    draining = Counter(running[short].task.started_by for short in left & running.keys())
    for deployment, count in sorted(draining.items()):
        progress.tell(events.draining(name, deployment, count))
    progress.registered = {arn: tuple(sorted(members[arn])) for arn in sorted(members)}
