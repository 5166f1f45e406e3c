"""Runs the pre-release command, such as a migration, as a job that must succeed before a task starts. PURE.

Its id follows from the deployment's, so it is submitted once. It runs the very image that the tasks will.
"""

from cluster.offers.jobs import cancel_job, submit_job
from cluster.records import QueuedRun, ServiceStatus
from cluster.records.jobs import Cancellation, Job, JobState, Step
from cluster.status.lifecycle import job_before
from cluster.storage.image_volumes import keeping_project
from schedulers.service import events
from schedulers.service.making import Making
from schedulers.service.preparing import is_resolved
from schedulers.service.rollout import COMMAND_FAILED

STEP = "before"


def judge(making: Making) -> None:
    """Take note of how the primary's command has ended."""
    progress, primary = making.progress, making.progress.primary
    view = making.state.job(making.cluster, job_before(making.name, primary)) if primary.before else None
    if view is None or not view.state.has_ended or progress.stalled:
        return
    if view.state is JobState.SUCCEEDED:
        progress.change_primary(before="")
    else:
        progress.give_up(f"{COMMAND_FAILED}: `synod job logs {view.id}` shows its output.")


def withdraw(making: Making) -> None:
    """Cancel the commands that have not started, and whose release has been replaced or deleted."""
    state, service = making.state, making.service
    wanted = (
        job_before(making.name, making.progress.primary) if service.status is ServiceStatus.ACTIVE else ""
    )
    why = Cancellation(reason="Its release was given up", requested_at=making.now, stops_tasks=False)
    for job_id in state.unfinished_jobs_from(making.cluster, _source(making)):
        view = state.job(making.cluster, job_id)
        if job_id != wanted and view and view.state is JobState.WAITING and (offer := cancel_job(view, why)):
            making.jobs.append(offer)


def _source(making: Making) -> str:
    return f"service/{making.name}"


def run(making: Making) -> None:
    """Hold the primary back for its command; submit that when nothing else does."""
    service, primary, state = making.service, making.progress.primary, making.state
    if not primary.before or making.progress.stalled:
        return
    job_id, source = job_before(making.name, primary), _source(making)
    # That of a release which this one has replaced ends first: a migration must not be cut short.
    making.awaited_jobs = [*state.unfinished_jobs_from(making.cluster, source)]
    if not (making.is_held() or making.awaited_jobs) and is_resolved(making):
        network = primary.extra.get("networkConfiguration")
        at = state.definition(primary.task_definition)
        queued = QueuedRun(
            task_definition=primary.before,
            count=1,
            placement_constraints=tuple(it for it in service.placement_constraints if it.expression),
            capacity_provider_strategy=service.capacity_provider_strategy,
            launch_type=service.launch_type,
            network_configuration=network if isinstance(network, dict) else {},
            membership=primary.membership,
            image_digests=primary.image_digests,
            project_files=primary.project_files,
            borrows_from=keeping_project(state, making.cluster, service, at.record) if at else "",
            team=service.team,
            confined=service.confined,
        )
        steps = (Step(name=STEP, run=queued, preemptible=False),)
        job = Job(
            name=job_id.rpartition("-")[0],
            steps=steps,
            team=service.team,
            submitted_at=making.now,
            source=source,
        )
        making.jobs.append(submit_job(making.cluster, job_id, job))
        making.progress.tell(events.of_deployment(making.name, primary.id, f"runs job {job_id} first"))
    making.awaits = True
