"""Diagnosis for a service whose new tasks keep failing: their last log lines, and a suggested command."""

from collections import deque
from contextlib import aclosing, suppress

import trio

from agent.client.deletions import Deletions
from agent.client.follow import Selection, written
from agent.client.logs import LogsAway
from cluster.deployments.rollback import NothingEarlier, previous_release
from cluster.records import LastStatus, RolloutState
from cluster.records.preparations import NOT_PREPARED
from cluster.state import ClusterState, ServiceView, TaskView
from cluster.status.health import last_failed
from cluster.status.lifecycle import job_before, progress_of, rolled_back_from
from cluster.status.progress import Cause, cause_in, cause_of
from synod.api.console.viewer import Viewer
from synod.api.ecs.arns import EcsArns
from synod.commands.job_logs import LAST_LINES, LAST_LINES_TIMEOUT_S, LINE_CHARACTERS_MAX
from synod.commands.session import Json, Session

_LOGS = "See `synod logs --service {name}`"
_HINTS = {
    Cause.IMAGE: "Check the image's name and tag: `synod service update {name} --image IMAGE`.",
    Cause.LOGIN: "If the image is private: `synod secret login REGISTRY --username NAME`. Otherwise, check"
    " its name: `synod service update {name} --image IMAGE`.",
    Cause.START: "Change what it names with `synod service update {name}`.",
    Cause.BALANCER_CHECK: _LOGS + ". If it listens elsewhere: `synod service update {name} --port PORT`;"
    " if it needs longer: --health-start-period 2m. What is not HTTP needs -p in place of --expose.",
    Cause.OWN_CHECK: _LOGS + ". The check runs in the container: change it with `synod service update {name}"
    " --health-cmd COMMAND`, or give it time with --health-start-period 2m.",
    Cause.EXIT: _LOGS + "; fix it with `synod service update {name}`.",
}


async def command_log(session: Session, state: ClusterState, view: ServiceView) -> list[str] | None:
    """Return the last lines of the command before a release; None unless the release has failed for it."""
    is_given_up = progress_of(view).rollout_state is RolloutState.FAILED
    failed = view.service.primary if is_given_up else rolled_back_from(view)
    job = state.job(view.cluster, job_before(view.name, failed)) if failed and failed.before else None
    if failed is None or job is None or not job.state.has_ended:
        return None
    of_family = state.tasks(view.cluster, family=failed.before.partition(":")[0])
    attempts = (task for task in of_family if task.task.job and task.task.job.job == job.id)
    last = max(attempts, key=lambda task: task.task.created_at, default=None)
    return await _last_lines(session, state, last) if last else []


async def advise(session: Session, state: ClusterState, view: ServiceView) -> Json:
    """Return the ``hint`` for a service whose deployment has failed, and the ``log`` of a failed task."""
    if (log := await command_log(session, state, view)) is not None:
        is_back = view.service.primary and view.service.primary.rolls_back
        return {"hint": f"It is back at {view.service.task_definition}." if is_back else "", "log": log}
    primary = view.service.primary.id if view.service.primary else ""
    ended = state.tasks(view.cluster, started_by=primary, last=LastStatus.STOPPED)
    task = last_failed(state, view) or next(reversed(ended), None)  # exit code 0 ends a service's task too
    if view.service.primary and view.service.primary.rolls_back:
        return {
            "hint": f"It is back at {view.service.task_definition}. " + _LOGS.format(name=view.name) + ".",
            "log": [],
        }
    if (why := progress_of(view).last_failure).startswith(NOT_PREPARED):
        return {"hint": _HINTS[cause_in(why)].format(name=view.name), "log": []}
    if task is None:
        return {"hint": f"See `synod service show {view.name}`.", "log": []}
    cause = cause_of(task)
    hint = _HINTS[cause].format(name=view.name)
    with suppress(NothingEarlier):
        await previous_release(session.journal, view)
        hint += f" Or go back with `synod service rollback {view.name}`."
    # Of a task that was stopped for its checks, the last lines are only about that stop.
    return {"hint": hint, "log": await _last_lines(session, state, task) if cause is Cause.EXIT else []}


async def _last_lines(session: Session, state: ClusterState, task: TaskView) -> list[str]:
    """Return none if the caller may not read them, or their agent does not answer soon."""
    permissions = session.permissions
    arns = EcsArns(permissions.arns.region, permissions.arns.account)
    viewer = Viewer(permissions.who, arns, task.cluster)
    if not all(map(permissions.allows, viewer.to_read_task_logs(state, task, None))):
        return []
    lines: deque[str] = deque(maxlen=LAST_LINES)
    last = Selection(None, since_ms=0, lines=LAST_LINES, follow=False, is_one_task=True)
    async with session.log_reader() as reader:
        pieces = written(
            reader, lambda: state, lambda _: [task], trio.sleep_forever, last, Deletions(session.journal)
        )
        with trio.move_on_after(LAST_LINES_TIMEOUT_S), suppress(LogsAway):
            async with aclosing(pieces):
                async for piece in pieces:
                    if piece.data:
                        lines.append(piece.data.decode(errors="replace").rstrip()[:LINE_CHARACTERS_MAX])
    return list(lines)
