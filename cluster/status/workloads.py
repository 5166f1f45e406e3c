"""Judges what takes the whole state: services and schedules, and how long their problems may last. PURE."""

from collections import Counter
from collections.abc import Collection, Iterator
from functools import partial
from itertools import islice
from math import inf

from cluster.network import https
from cluster.records import Deployment, LastStatus, RolloutState, ServiceStatus
from cluster.records.jobs import JobState
from cluster.records.schedules import RunState
from cluster.records.services import UNABLE
from cluster.state import ClusterState, ScheduleView, ServiceView
from cluster.state.stages import is_on_trial
from cluster.status.health import Health, State, service_health, tasks_health, was_unhealthy, why_unplaced
from cluster.status.lifecycle import progress_of, wanted_count
from cluster.status.machines import of_machine
from cluster.status.problems import BROKEN_S, Problem, ProblemType
from cluster.status.processes import of_balancers
from cluster.storage import backups
from cluster.storage.volumes import Whereabouts, volumes_of_service

IMPAIRED = (State.UNHEALTHY, State.DEGRADED, State.FAILING, State.FAILED, State.EXITED)
STARTING_S = 600.0
"""Tasks that are on their way, as in a release or after a backup, may take so long."""
STARVED_S = 3_600.0
SLOW_CRASH_S, CRASHES_WITHIN_S, CRASH_FREE_S = 60.0, 3_600.0, 1_800.0


def of_state(state: ClusterState, now: float) -> Iterator[Problem]:
    """Yield a verdict on each service, machine, schedule, balancer and certificate."""
    for cluster in state.clusters:
        for service in state.services(cluster):
            if service.service.status is ServiceStatus.ACTIVE:
                yield _of_service(state, service, now)
        for view in state.instances(cluster):
            yield from of_machine(cluster, view.id, view.record, view.alive.record if view.alive else None)
        for schedule in state.schedules(cluster).values():
            yield _of_schedule(state, schedule, now)
    troubles = {name: at.record.troubles for name, at in state.balancer_processes.items()}
    yield from of_balancers(troubles, has_listeners=bool(state.listeners))
    for host in sorted(https.wanted_hosts(state)):
        certificate = https.certificate_of(state, host)
        text = https.trouble(certificate.record, now) if certificate else None
        yield ProblemType.CERTIFICATE.of(host, text=text, patience_s=0)


def _of_service(state: ClusterState, view: ServiceView, now: float) -> Problem:
    service, name = view.service, f"{view.cluster}/{view.name}"
    problem = partial(ProblemType.SERVICE.of, view.cluster, view.name)
    health, wanted = service_health(state, view, service.desired_count), wanted_count(view)
    newest = progress_of(view).id
    is_tried_apart = len(service.deployments) > 1 and is_on_trial(view, newest)
    healthy_of = _healthy_by_deployment(state, view)
    if is_tried_apart:  # its tasks do not stand in for those that have the requests
        del healthy_of[newest]
    healthy = healthy_of.total()
    if healthy_of[newest] < wanted and (failure := _failure_of_older(view)):
        health = Health(State.FAILING, failure)
    if (
        not service.desired_count and health.state is State.DEGRADED
    ):  # a daemon's count leaves lost machines out
        return problem(text=None)
    if not service.desired_count or (healthy >= wanted and health.state not in (State.FAILING, State.EXITED)):
        text = f"service {name} keeps crashing: see `synod ps --all` and `synod logs`"
        return problem(text=text if _crashes_slowly(state, view, now) else "", patience_s=0)
    count = f"has {healthy} of {service.desired_count} healthy tasks"
    verdict = "keeps failing" if health.state is State.FAILING else count
    text = f"service {name} {verdict} ({health.reason or health.state})"
    is_releasing = progress_of(view).rollout_state is RolloutState.IN_PROGRESS
    live = [task for task in state.service_tasks(view.cluster, view.name) if not task.stopped]
    ages_s, grace_s = (
        [now - task.task.created_at for task in live],
        service.health_check_grace_period_seconds or 0,
    )
    if health.state is State.UNHEALTHY and (healthy or (is_releasing and max(ages_s, default=0) < grace_s)):
        return problem(text=text, patience_s=BROKEN_S + grace_s)
    is_coming = is_releasing and not is_tried_apart and (live or len(service.deployments) == 1)
    is_down = not (healthy or is_coming or (live and _is_being_backed_up(state, view, now)))
    if health.state in IMPAIRED or is_down or _is_stuck(state, view, now):
        return problem(text=text, patience_s=BROKEN_S, is_outage=not healthy)
    is_advancing = is_releasing and healthy and min(ages_s, default=inf) < STARTING_S
    return problem(text=None if is_advancing else text, patience_s=STARTING_S, is_outage=not healthy)


def _healthy_by_deployment(state: ClusterState, view: ServiceView) -> Counter[str]:
    cohorts, counts = state.cohorts(view.cluster, view.service.group), Counter[str]()
    healths = tasks_health(state, [first for first, _ in cohorts])
    for health, (first, size) in zip(healths, cohorts, strict=True):
        counts[first.task.started_by] += size * (health.state is State.RUNNING)
    return counts


def _failure_of_older(view: ServiceView) -> str:
    """Return why the deployments before the primary keep failing, if they all do."""
    older = [view.rollout.deployment(deployment.id) for deployment in view.service.deployments[1:]]
    failing = [known for known in older if known and known.failed_tasks > view.service.desired_count]
    if not older or len(failing) < len(older):
        return ""
    return f"{failing[0].failed_tasks} tasks of the previous release failed: {failing[0].last_failure}"


def _crashes_slowly(state: ClusterState, view: ServiceView, now: float) -> bool:
    """Whether its tasks keep crashing after they have become healthy, which the rollout does not count."""
    deployments = view.service.deployments if view.service.desired_count else ()
    if progress_of(view).rollout_state is RolloutState.COMPLETED:
        deployments = deployments[:1]
    return any(_has_crashed_often(state, view, deployment, now) for deployment in deployments)


def _has_crashed_often(state: ClusterState, view: ServiceView, deployment: Deployment, now: float) -> bool:
    must_run = view.service.restart is None
    ends = [
        status.stopped_at
        for task in state.tasks(view.cluster, started_by=deployment.id, last=LastStatus.STOPPED)
        if (status := task.status)
        and (was_unhealthy(task) or ((status.exit_code or must_run) and task.stopping_at is None))
        and not task.is_lost_with_machine
        if status.started_at and status.stopped_at and status.stopped_at - status.started_at >= SLOW_CRASH_S
    ]
    definition = state.definition(deployment.task_definition)
    if definition and any(each.restart_policy for each in definition.record.container_definitions):
        tasks = state.service_tasks(view.cluster, view.name)
        if any(_is_often(task.status.restarted_at or (), 1, now) for task in tasks if task.status):
            return True
    return _is_often(ends, view.service.desired_count, now)


def _is_often(ends: Collection[float], tasks: int, now: float) -> bool:
    last = max(ends, default=0.0)
    return now - last < CRASH_FREE_S and sum(last - end < CRASHES_WITHIN_S for end in ends) > 2 * tasks


def _is_stuck(state: ClusterState, view: ServiceView, now: float) -> bool:
    """Whether its missing tasks wait for more than the end of those that are stopping."""
    if stopping := [task for task in state.service_tasks(view.cluster, view.name) if task.is_to_stop]:
        return not all(task.is_watched_by(state.instance(view.cluster, task.instance)) for task in stopping)
    lacks_tasks = len(state.service_index(view.cluster, view.name)) < wanted_count(view)
    if lacks_tasks and any(
        UNABLE in event.message and now - event.created_at < STARTING_S for event in view.rollout.events
    ):
        return True
    return bool(
        (lacks_tasks and why_unplaced(view))
        or Whereabouts(state, view.cluster, volumes_of_service(state, view)).blocked()
    )


def _is_being_backed_up(state: ClusterState, view: ServiceView, now: float) -> bool:
    volumes = {volume.name for volume in volumes_of_service(state, view)}
    runs = backups.runs(state, view.cluster) if volumes else ()
    return any(
        each.run.plan.volume in volumes and now <= (each.run.ended_at or now) + STARTING_S for each in runs
    )


def _starved_job(state: ClusterState, view: ScheduleView, now: float) -> str:
    """Return the oldest waiting job, if a run had no place until the next was due, or for an hour."""
    active = view.progress.record.active if view.progress else ()
    newest = list(islice(reversed(view.runs), 2))  # the newer may have replaced the older
    jobs = {
        key: state.job(view.cluster, view.runs[key].record.job)
        for key in (*active, *newest)
        if key in view.runs
    }
    unstarted = {key: job for key, job in jobs.items() if job and job.status.started_at is None}
    job = next((job for job in unstarted.values() if job.state is JobState.WAITING), None)
    is_overtaken = list(unstarted) != newest[:1]
    return job.id if job and (is_overtaken or now > job.job.submitted_at + STARVED_S) else ""


def _of_schedule(state: ClusterState, view: ScheduleView, now: float) -> Problem:
    name, problem = f"{view.cluster}/{view.name}", partial(ProblemType.SCHEDULE.of, view.cluster, view.name)
    if view.schedule.enabled and (job := _starved_job(state, view, now)):
        text = f"a run of schedule {name} does not start: see `synod job show {job}`, or cancel that job"
        return problem(text=text, patience_s=BROKEN_S)
    runs = (view.runs[key].record for key in reversed(view.runs))
    ended = (run for run in runs if run.state in (RunState.SUCCEEDED, RunState.FAILED) and not run.cancelled)
    last = next(ended, None)
    if last is None or last.state is RunState.SUCCEEDED or not view.schedule.enabled:
        return problem(text="")
    text = f"the last run of schedule {name} failed{last.reason and f': {last.reason}'}"
    return problem(text=text, patience_s=0)
