"""The operations of ``synod service``. Changes are ECS's own; these add health, history and waiting."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from cluster.deployments import steering
from cluster.deployments.projects import why_rolled_back
from cluster.deployments.rollback import NothingEarlier, as_it_ran, previous_release
from cluster.excerpt import Excerpt
from cluster.ops import find_definition, find_service
from cluster.records import DeploymentRollout, RolloutState, ServiceStatus
from cluster.records.services import BY_USER
from cluster.state import ClusterState, Phase, ServiceView
from cluster.state.stages import awaits_person, present_step
from cluster.status.health import State, is_seen_running, running_count, service_health, tasks_health
from cluster.status.lifecycle import awaited, left_to_run, progress_of
from cluster.status.progress import awaited_check, keeps_failing, service_progress, tasks_progress
from cluster.update import change
from journal.offers import Offer
from schedulers.service.bounds import breaker_threshold
from schedulers.service.placing import desired_count
from synod.api.auth.policy.charging import shown_families
from synod.commands.session import Json, Rejected, Session
from synod.commands.waiting import wait_showing
lazy from cluster.autoscaling.scaling import scaled
lazy from cluster.deployments.service_warnings import missing_roles
lazy from schedulers.scaling.shown import shown
lazy from synod.api.ecs.amended import redeploy
lazy from synod.commands.advice import advise


async def list_services(session: Session, *, cluster: str, include_inactive: bool = False) -> Json:
    await session.permissions.require_own_work("ecs:ListServices", cluster)
    await session.narrow(cluster, Excerpt.add_live)
    state = (await session.shown()).state
    session.find_cluster(state, cluster)
    is_visible = session.permissions.visible("services", cluster)
    views = [it for it in state.services(cluster) if include_inactive or not is_inactive(it)]
    return listed(state, cluster, [view for view in views if is_visible(view.name)])


async def describe_service(session: Session, *, cluster: str, name: str) -> Json:
    await session.narrow(cluster, Excerpt.add_live)
    view = await permitted_service(session, cluster, name, "DescribeServices")
    state = (await session.shown()).state
    if scaled(state, cluster, name):
        await session.warn_no_scheduler()  # or its policies would look live
    return {
        **_described(state, view),
        "tasks": [task.id for task in state.service_tasks(cluster, name)],
        "events": [{"at": event.created_at, "message": event.message} for event in view.rollout.events],
        "warnings": []
        if is_inactive(view)
        else [*view.rollout.warnings, *missing_roles(state, cluster, name)],
        "scaling": scaling_shown(state, cluster, name),
        "refuses_exec": bool(view.service.refuses_exec),
    }


def scaling_shown(state: ClusterState, cluster: str, name: str) -> Json | None:
    """Return how a service scales, and its latest activities; None if it does not."""
    if (of := scaled(state, cluster, name)) is None:
        return None

    return shown(of)


async def update_service(
    session: Session,
    *,
    cluster: str,
    name: str,
    changes: Mapping[str, Any],
    wait: bool = False,
    quiet: bool = False,
) -> Json:
    """Call ECS's UpdateService with ``changes``. Returns as ``outcome``."""
    await permitted_service(session, cluster, name, "UpdateService")
    await session.call("ecs", "UpdateService", {**changes, "cluster": cluster, "service": name})
    return await outcome(session, cluster, name, wait, quiet, fail_fast="desiredCount" in changes)


async def roll_back_service(
    session: Session,
    *,
    cluster: str,
    name: str,
    to: str | None = None,
    wait: bool = False,
    quiet: bool = False,
) -> Json:
    """Deploy an earlier task definition with the image digests that it ran with. Returns as ``outcome``."""
    view, call = await permitted_service(session, cluster, name, "UpdateService"), await session.context()
    present = view.service.task_definition
    if to is None:
        try:
            release = await previous_release(session.journal, view)
        except NothingEarlier as error:
            family = present.partition(":")[0]
            known = ", ".join(at.record.name for at in call.state.revisions(family)[-5:])
            hint = f"Name the task definition with --to; the latest of {family}: {known or 'none'}."
            raise Rejected(str(error), hint) from None
        definition = release.task_definition
    else:
        with session.suggesting("ecs:ListTaskDefinitions"):
            definition = find_definition(
                call.state, to, shown_families(session.permissions.who, call.state)
            ).name
        release = await as_it_ran(session.journal, view, definition)
    if to is None or definition != present:
        await redeploy(call, view, release, session.permissions.require_all)
    if definition != present and not quiet:
        session.note(f"rolling {name} back from {present} to {definition}")
    if wait and steering.give_up(view, call.now()):  # the scheduler makes the old release PRIMARY again
        await wait_showing(
            session, lambda now: not _is_given_up(find_service(now, cluster, name)), lambda _now: []
        )
    return await outcome(session, cluster, name, wait, quiet)


def _is_given_up(view: ServiceView) -> bool:
    return progress_of(view).rollout_state_reason == BY_USER and len(view.service.deployments) > 1


async def promote_service(
    session: Session, *, cluster: str, name: str, wait: bool = False, quiet: bool = False
) -> Json:
    """Give a staged release all requests, without its further waits and pauses. Returns as ``outcome``."""
    await permitted_service(session, cluster, name, "UpdateService")

    def decide(state: ClusterState) -> tuple[Offer | None, None]:
        view = find_service(state, cluster, name)
        if present_step(view) is None:
            why = why_rolled_back(view) or "no canary is under way"
            raise Rejected(f"service {name} has nothing to promote: {why}")
        return steering.promote(view), None

    await change(session.journal, await session.feed(), decide)
    return await outcome(session, cluster, name, wait, quiet)


async def permitted_service(session: Session, cluster: str, name: str, action: str) -> ServiceView:
    """Return a service, once the caller is allowed an ECS action on it."""
    await session.permissions.require(f"ecs:{action}", f"service/{cluster}/{name}", cluster)
    state = (await session.shown()).state
    session.find_cluster(state, cluster)
    with session.suggesting("ecs:ListServices", cluster):
        return find_service(state, cluster, name)


def progress_lines(state: ClusterState, cluster: str, names: Iterable[str]) -> list[str]:
    """Return how far each of these services is, for ``wait_showing``."""

    def line(view: ServiceView) -> str:
        if view.service.status is ServiceStatus.ACTIVE:
            return service_progress(state, view, desired_count(state, view))
        return f"{view.name}: {tasks_progress(state, state.service_tasks(cluster, view.name)) or 'deleted'}"

    return [line(view) for name in names if (view := state.service(cluster, name))]


def is_inactive(view: ServiceView) -> bool:
    return view.service.status is ServiceStatus.INACTIVE


async def outcome(
    session: Session, cluster: str, name: str, wait: bool, quiet: bool, *, fail_fast: bool = False
) -> Json:
    """Return the ``service`` after a change; with ``wait``, once it is rolled out or has a ``failure``.

    It is rolled out when all its tasks have passed their health checks. A failure is what only somebody's
    change can mend. With ``fail_fast``, tasks that keep failing are one too; such a failure comes with
    ``advice.advise``'s fields.
    """
    await session.warn_no_scheduler()
    state = (await session.feed()).state
    view = find_service(state, cluster, name)
    if not wait:
        return {"service": _described(state, view), "failure": ""}
    primary = view.service.primary
    return await _settled(session, cluster, name, primary.id if primary else "", quiet, fail_fast)


async def wait_deployment(
    session: Session, *, cluster: str, name: str, deployment: str, quiet: bool, fail_fast: bool = False
) -> Json:
    """Go on waiting for a deployment. Returns as ``outcome``."""
    await permitted_service(session, cluster, name, "UpdateService")
    return await _settled(session, cluster, name, deployment, quiet, fail_fast)


async def _settled(
    session: Session, cluster: str, name: str, deployment: str, quiet: bool, fail_fast: bool
) -> Json:
    feed = await session.feed()
    seen = {event.id for event in find_service(feed.state, cluster, name).rollout.events}
    before = progress_of(find_service(feed.state, cluster, name))
    params = {"cluster": cluster, "name": name, "deployment": deployment, "quiet": quiet}
    await session.send({"resume": ("WaitDeployment", params | ({"fail_fast": True} if fail_fast else {}))})

    def failure(state: ClusterState, view: ServiceView) -> str:
        crashes = _crashes(state, view, before) if fail_fast else ""
        return _failure(view, deployment) or crashes or _held_for_good(state, view)

    def is_done(state: ClusterState, view: ServiceView) -> bool:
        if fail_fast and awaits_person(view):
            return True
        return _is_rolled_out(state, view, deployment) and not _is_being_checked(state, view)

    def is_settled(state: ClusterState) -> bool:
        now = state.service(cluster, name)
        for event in reversed(now.rollout.events if now else ()):
            if event.id not in seen and not quiet:
                session.note(f"synod: {event.message}")
            seen.add(event.id)
        return now is None or bool(failure(state, now)) or is_done(state, now)

    def lines(state: ClusterState) -> list[str]:
        now = state.service(cluster, name)
        is_reported = fail_fast and now is not None and failure(state, now)
        return [] if is_reported else progress_lines(state, cluster, [name])

    async def explain(state: ClusterState) -> list[str]:
        now = state.service(cluster, name)
        check = awaited_check(state, now) if now else ""
        return [check and f"{name}: {check}", await session.no_scheduler()]

    state = await wait_showing(session, is_settled, lines, explain)
    view = find_service(state, cluster, name)
    result: Json = {"service": _described(state, view), "failure": failure(state, view)}
    if fail_fast and result["failure"] and view.service.status is ServiceStatus.ACTIVE:
        result |= await advise(session, state, view)
    return result


def _crashes(state: ClusterState, view: ServiceView, before: DeploymentRollout) -> str:
    """Return why a deployment's tasks keep failing, unless a circuit breaker will judge that.

    A deployment that was complete ``before`` the wait is not judged by its earlier failures.
    """
    breaker = view.service.deployment_configuration.deployment_circuit_breaker
    now = progress_of(view)
    if now.rollout_state is RolloutState.COMPLETED:
        if now.failed_tasks <= before.failed_tasks:
            return ""
    elif breaker is not None and breaker.enable:
        return ""
    desired = desired_count(state, view)
    return keeps_failing(state, view, breaker_threshold(desired)) if desired else ""


def _held_for_good(state: ClusterState, view: ServiceView) -> str:
    """Return why a deployment will not start: a service that it starts after has failed, or is gone."""
    wait = awaited(state, view) if desired_count(state, view) else None
    return f"service {view.name} {wait.reason}" if wait and wait.is_hopeless else ""


def _failure(view: ServiceView, deployment: str) -> str:
    """Return why a deployment will never complete; empty if it still may."""
    progress, primary = view.rollout.deployment(deployment), view.service.primary
    if view.service.status is not ServiceStatus.ACTIVE:
        return f"service {view.name} was deleted"
    if progress is not None and progress.rollout_state is RolloutState.FAILED:
        return progress.rollout_state_reason or f"deployment {deployment} failed"
    if primary is not None and primary.rolls_back == deployment:
        return why_rolled_back(view) or BY_USER
    if primary is None or primary.id != deployment:
        return f"a newer deployment of service {view.name} replaced this one"
    return ""


def _is_rolled_out(state: ClusterState, view: ServiceView, deployment: str) -> bool:
    progress, tasks = view.rollout.deployment(deployment), state.service_tasks(view.cluster, view.name)
    return (
        progress is not None
        and progress.rollout_state is RolloutState.COMPLETED
        and len(tasks) == left_to_run(desired_count(state, view), progress)
        and all(is_seen_running(state, task) and task.task.started_by == deployment for task in tasks)
    )


def _is_being_checked(state: ClusterState, view: ServiceView) -> bool:
    """Tasks that are added to a complete deployment run before they are healthy."""
    tasks = state.service_tasks(view.cluster, view.name)
    can_pass = bool(state.balancer_processes) or not view.service.load_balancers
    return can_pass and any(
        health.state in (State.STARTING, State.UNHEALTHY) for health in tasks_health(state, tasks)
    )


def listed(state: ClusterState, cluster: str, views: list[ServiceView]) -> Json:
    rows = [_row(state, view) for view in views]
    return {"cluster": cluster, "revision": state.revision, "services": rows}


def _described(state: ClusterState, view: ServiceView) -> Json:
    return {"cluster": view.cluster, "revision": state.revision, **_row(state, view)}


def _row(state: ClusterState, view: ServiceView) -> Json:
    """Return a service with its deployments: the newest first, and older ones while they have tasks."""
    record, tasks = view.service, state.service_tasks(view.cluster, view.name)
    phases = Counter((task.task.started_by, task.phase) for task in tasks)
    seen = Counter(task.task.started_by for task in tasks if is_seen_running(state, task))
    deployments = []
    for deployment in record.deployments:
        progress = view.rollout.deployment(deployment.id)
        pending = phases[deployment.id, Phase.PENDING]
        if deployment == record.primary or phases[deployment.id, Phase.RUNNING] or pending:
            deployments.append(
                {
                    "deployment": deployment.id,
                    "definition": deployment.task_definition,
                    "state": str(progress.rollout_state if progress else RolloutState.IN_PROGRESS),
                    "reason": progress.rollout_state_reason if progress else "",
                    "running": seen[deployment.id],
                    "pending": pending,
                    "failed": progress.failed_tasks if progress else 0,
                    "created_at": deployment.created_at,
                }
            )
    health = service_health(state, view, desired_count(state, view))
    return {
        "service": view.name,
        "status": str(record.status),
        "strategy": str(record.scheduling_strategy),
        "definition": record.task_definition,
        "desired": desired_count(state, view),
        "running": running_count(state, view),
        "pending": sum(task.phase is Phase.PENDING for task in tasks),
        "deployments": deployments,
        "created_at": record.created_at,
        "health": str(health.state),
        "health_reason": health.reason,
        "health_since": health.since,
        **({"awaits": awaits} if (awaits := awaits_person(view)) else {}),
    }
