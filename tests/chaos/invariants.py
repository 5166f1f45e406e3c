"""The invariants that ``tests.chaos.control`` checks for services and their requests."""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from cluster import keys
from cluster.state import ClusterState, TaskView
from journal.commits import Commit
from synod.history.client import commit_json
from synod.history.format import parse_commit
from tests.chaos.history.placements import Placements
from tests.chaos.machines.outages import Outage, is_casualty
from tests.chaos.outcomes import Outcome
from tests.chaos.zones import ZoneMoves

WEB, WORKER, DAEMON = "web", "worker", "watch"
WEB_TASKS = 6
SETTLED = "settled"
"""The name of a service that is never redeployed or scaled. After a machine fault, only zone rebalancing can
spread its tasks evenly again."""
REASONS = ("Scaling activity initiated by (deployment ", "Scaling activity initiated by (service ")


class Broken(Exception):
    """An invariant was violated; the message says which one and where."""


def unfinished_jobs(state: ClusterState) -> list[str]:
    views = filter(None, (state.job("default", name) for name in state.jobs("default")))
    return [view.id for view in views if not view.state.has_ended]


def moving_services(state: ClusterState) -> list[str]:
    """Return the services that have zone rebalancing enabled, or still have a surplus task from a move."""
    return [
        view.name
        for view in state.services("default")
        if view.service.availability_zone_rebalancing == "ENABLED"
        or (
            view.service.is_replica
            and len(state.service_index("default", view.name)) > view.service.desired_count
        )
    ]


def check_requests(outcomes: Sequence[Outcome]) -> None:
    """Raise ``Broken`` unless every request was answered in time by a task of its own service."""
    for sent in outcomes:
        if sent.is_misrouted:
            raise Broken(f"a request for {sent.route.service} was answered by {sent.answer}")
    if failures := Counter(f"{sent.route.service}: {sent.failure}" for sent in outcomes if sent.failure):
        raise Broken(f"{failures.total()} of {len(outcomes)} requests failed or hung: {dict(failures)}")


def check_history(commits: Sequence[Commit], outages: Sequence[Outage] = ()) -> int:
    """Check placements, zone moves, task counts and stop reasons at every revision. Raises ``Broken``.

    Return the number of tasks that were moved to another zone.
    """
    violations = Placements().fold(parse_commit(commit_json(commit)) for commit in commits).violations
    if violations:
        raise Broken(violations[0])
    moves, check_web_state = ZoneMoves("default"), check_web(outages)

    def check_state(state: ClusterState) -> None:
        if problems := moves.look(state):
            raise Broken(problems[0])
        check_web_state(state)

    for view in every_task(commits, at_each=check_state):
        if not view.stopped or view.task.job or view.task.framework:
            continue
        status = view.status
        reason = (status.stopped_reason if status else "") or ""
        if not reason:
            raise Broken(f"task {view.id} stopped without a reason")
        if not reason.startswith(REASONS) and view.id not in moves.moved and not is_casualty(view, outages):
            raise Broken(f"task {view.id} was stopped by a fault: {reason} ({view.task.group}, {status})")
    return len(moves.moved)


def check_web(outages: Sequence[Outage] = ()) -> Callable[[ClusterState], None]:
    """Return a function that checks the task count of the service ``web`` in each successive state.

    The service may have at most twice its desired count. Once all its tasks have run, it may fall below
    only by losing tasks to the machine faults in ``outages``.
    """
    was_full, before = False, set[str]()

    def check_state(state: ClusterState) -> None:
        nonlocal was_full, before
        tasks = state.service_tasks("default", WEB)
        running = {view.id for view in _up(state, WEB)}
        ended, before = [state.task("default", task) for task in before - running], running
        up = len(running)
        was_full = was_full or up >= WEB_TASKS
        if len(tasks) > 2 * WEB_TASKS:
            raise Broken(
                f"revision {state.revision}: {len(tasks)} tasks of {WEB}, the maximum is {2 * WEB_TASKS}"
            )
        if was_full and up < WEB_TASKS and not all(view and is_casualty(view, outages) for view in ended):
            raise Broken(
                f"revision {state.revision}: {up} healthy tasks of {WEB}, the minimum is {WEB_TASKS}"
            )

    return check_state


def are_services_at_full_count(state: ClusterState, without: str = "") -> bool:
    """Return whether every replica service has its desired running tasks, ignoring instance ``without``."""
    return all(
        sum(task.instance != without and not task.is_to_stop for task in _up(state, view.name))
        >= view.service.desired_count
        for view in state.services("default")
        if view.service.is_replica
    )


def _up(state: ClusterState, service: str) -> list[TaskView]:
    tasks = state.service_tasks("default", service)
    return [view for view in tasks if view.last_status == "RUNNING" and view.task.desired_status == "RUNNING"]


def every_task(
    commits: Sequence[Commit], at_each: Callable[[ClusterState], None] = lambda _state: None
) -> list[TaskView]:
    """Return the last state of each task, including tasks whose records were deleted."""
    state, tasks = ClusterState(), {}
    for commit in commits:
        state.apply(commit)
        at_each(state)
        for key in filter(None, (keys.parse(change.key) for change in commit.changes)):
            if key.kind in (keys.Kind.TASK, keys.Kind.STATUS) and (view := state.task(key.cluster, key.task)):
                tasks[view.id] = view
    return list(tasks.values())


def folded(
    commits: Sequence[Commit], at_each: Callable[[ClusterState], None] = lambda _state: None
) -> ClusterState:
    state = ClusterState()
    for commit in commits:
        state.apply(commit)
        at_each(state)
    return state


def steady(service: dict[str, Any]) -> bool:
    return (
        len(service["deployments"]) == 1
        and service["runningCount"] == service["desiredCount"]
        and service["pendingCount"] == 0
        and service["deployments"][0]["rolloutState"] == "COMPLETED"
    )


def shown(service: dict[str, Any]) -> str:
    event = service["events"][0]["message"] if service["events"] else "no events"
    deployments = [
        (d["status"], d["desiredCount"], d["pendingCount"], d["runningCount"], d["rolloutState"])
        for d in service["deployments"]
    ]
    return f"{service['serviceName']}, desired count {service['desiredCount']}: {deployments}; {event}"
