"""SubmitJob: a Batch job becomes a ``Job`` of one step, and the scheduler does the rest."""

from collections.abc import Collection
from dataclasses import replace
from typing import NamedTuple

from cluster.batch.jobs import new_job_id
from cluster.containers.runtimes import ignored_image
from cluster.fit.strategies import FARGATE
from cluster.kinds import NAME, Kind
from cluster.offers import together
from cluster.offers.jobs import submit_job as submitting
from cluster.records import DefinitionStatus, NetworkMode, QueuedRun, TaskDefinition, TaskOverride
from cluster.records.batch import (
    BatchSubmission,
    ComputeEnvironment,
    JobDefinition,
    JobDependency,
    JobQueue,
    JobSettings,
    RetryStrategy,
)
from cluster.records.jobs import Dependency, Job, Outcome, RetryRule, Step
from cluster.records.protections import Protection
from cluster.state import ClusterState
from journal.offers import Offer
from synod.api.auth.policy.charging import TEAM_TAG, Payer, check_backlog, denied, payer_of
from synod.api.aws import tags
from synod.api.aws.errors import invalid, shortened
from synod.api.aws.parameters import acts_on
from synod.api.batch import containers, find
from synod.api.batch.arns import JOB, check_new_name
from synod.api.batch.calls import Call
from synod.api.batch.checks import Json, record_of, refuse, unsupported
from synod.api.batch.choice import best_choice
from synod.api.batch.definitions import NO_CONSUMABLES, ONE_CONTAINER, SETTINGS
from synod.api.batch.environments import membership_in, providing
from synod.api.batch.rights import to_run_in, visible_job
from synod.api.ecs.log_groups import check_log_groups

STEP = "main"
ARRAY_SIZE_MIN, ARRAY_SIZE_MAX = 2, 10_000
DEPENDENCIES_MAX = 20
SEQUENTIAL, N_TO_N = "SEQUENTIAL", "N_TO_N"

_REFUSED = {
    "nodeOverrides eksPropertiesOverride ecsPropertiesOverride": ONE_CONTAINER,
    "consumableResourcePropertiesOverride": NO_CONSUMABLES,
}


class Wanted(NamedTuple):
    """A job that can be submitted."""

    cluster: str
    id: str
    job: Job
    alongside: Offer
    """To offer with it: its conditions, and the creation of its cluster if that was deleted."""


@acts_on(
    f"""jobName jobQueue jobDefinition shareIdentifier schedulingPriorityOverride arrayProperties.size
    dependsOn(jobId type) containerOverrides({containers.OVERRIDABLE}) {SETTINGS} tags""",
    refused=f"{' '.join(_REFUSED)} containerOverrides.instanceType",
)
async def submit_job(call: Call) -> Json:
    def decide(state: ClusterState) -> tuple[Offer, str]:
        wanted = wanted_job(call, state)
        check_backlog(state, wanted.cluster, wanted.job)
        offer = submitting(wanted.cluster, wanted.id, wanted.job)
        return together(offer, wanted.alongside), wanted.id

    job_id = await call.change(decide)
    return {"jobId": job_id, "jobName": call.get("jobName"), "jobArn": call.arns.of(JOB, job_id)}


def wanted_job(
    call: Call, state: ClusterState, payer: Payer | None = None, clusters: Collection[str] = ()
) -> Wanted:
    """Return the job of a SubmitJob, by default at its caller's expense. Raises ``ApiError``.

    ``clusters``: where ``payer`` may run it; the queue must have one of them.
    """
    name = check_new_name("jobName", call.get("jobName"))
    refuse(call.params, _REFUSED)
    queue_name, queue = find.require_queue(state, call.get("jobQueue"))
    definition = find.require_definition(state, call.get("jobDefinition"))
    choices = [it for it in queue.record.choices if payer is None or it.cluster in clusters]
    chosen = _choose(call, choices, definition.record)
    # The queue may have been given another cluster since the permissions were checked.
    call.who.require(to_run_in(call, chosen.cluster, definition.record), call.arns.account)
    _check_queue(call, queue_name, chosen)
    job_id = _new_id(call, name)
    unchanged = (
        (Kind.JOB_QUEUE.key(queue_name), queue.revision),
        (Kind.JOB_DEFINITION.key(definition.record.id), definition.revision),
    )
    job = _job(call, job_id, queue_name, chosen, definition.record, payer)
    alongside = Offer((), expect=unchanged)
    if chosen.environment:
        alongside = together(alongside, providing(state, chosen.cluster, call.now()))
    return Wanted(chosen.cluster, job_id, job, alongside)


def _choose(call: Call, choices: list[JobQueue], definition: JobDefinition) -> JobQueue:
    """A job stays in the cluster of those that it depends on."""
    if len(choices) == 1:
        return choices[0]
    named = [it.get("jobId") for it in call.limited("dependsOn", DEPENDENCIES_MAX, least=0)]
    clusters = {job.view.cluster for it in named if it and (job := visible_job(call, it))}
    task = _task_definition(call.state, definition)
    cpu = task.claim(_overrides(call, task, _settings(call, definition.settings))).cpu
    is_sequential = not all(named)
    count = 1 if is_sequential else _array_size(call) or 1
    return best_choice(call.state, [it for it in choices if it.cluster in clusters] or choices, cpu, count)


def _array_size(call: Call) -> int | None:
    size: int | None = call.get("arrayProperties", {}).get("size")
    if size is not None and not ARRAY_SIZE_MIN <= size <= ARRAY_SIZE_MAX:
        raise invalid(f"arrayProperties.size {size} is outside {ARRAY_SIZE_MIN} to {ARRAY_SIZE_MAX}.")
    return size


def _overrides(call: Call, task: TaskDefinition, settings: JobSettings) -> TaskOverride:
    container, given = task.container_definitions[0], call.get("containerOverrides", {})
    return TaskOverride(container_overrides=(containers.override(container, given, settings.parameters),))


def _check_queue(call: Call, name: str, queue: JobQueue) -> None:
    share = call.get("shareIdentifier")
    if not queue.enabled:
        raise invalid(f"Job queue {name} is DISABLED.")
    if problem := find.queue_problem(call.state, queue):
        raise invalid(f"Job queue {name} is INVALID: {problem}.")
    if not queue.scheduling_policy:
        why = f"job queue {name} has no scheduling policy, so it is first in, first out"
        refuse(call.params, {"shareIdentifier schedulingPriorityOverride": why})
    elif not share:
        raise invalid(f"shareIdentifier is required: job queue {name} has a scheduling policy.")
    elif not NAME.fullmatch(share.removesuffix("*")):
        raise invalid(
            "shareIdentifier: expected 1 to 255 letters, digits, hyphens and underscores, and perhaps *."
        )


def _new_id(call: Call, name: str) -> str:
    """Batch names a job without its cluster, so no cluster may have the id."""
    while True:
        job_id = new_job_id(name, call.api.rng)
        if not any(job_id in call.state.jobs(cluster) for cluster in call.state.cluster_names()):
            return job_id


def _job(
    call: Call, job_id: str, queue_name: str, queue: JobQueue, definition: JobDefinition, payer: Payer | None
) -> Job:
    size, cluster = _array_size(call), queue.cluster
    dependencies = call.limited("dependsOn", DEPENDENCIES_MAX, least=0)
    submission = BatchSubmission(
        queue=queue_name,
        definition=definition.name,
        revision=definition.revision,
        settings=_settings(call, definition.settings),
        is_array=size is not None,
        share_identifier=call.get("shareIdentifier", ""),
        depends_on=tuple(record_of(JobDependency, each) for each in dependencies),
        tags=tags.merge({}, call.get("tags", {})),
    )
    settings, share = submission.settings, submission.share_identifier.removesuffix("*")
    team = submission.tags.get(TEAM_TAG) or (share if share in call.state.shares(cluster) else "")
    payer = payer or payer_of(call.who, call.state, cluster, team)
    task = _task_definition(call.state, definition)
    check_log_groups(call.api.teams.names(), task, cluster, call.state.shares(cluster))
    propagated = {**definition.tags, **submission.tags} if settings.propagate_tags else {}
    run = QueuedRun(
        task_definition=task.name,
        count=size or 1,
        overrides=_overrides(call, task, settings),
        tags=tags.merge((), propagated),
        refuses_exec=definition.container_properties.get("enableExecuteCommand") is False or None,
    )
    if environment := find.environment_of(call.state, queue):
        payer, run = _payer_in(call, environment, payer), _run_in(call, environment, run, task)
    if warning := ignored_image(call.state, cluster, task, run.overrides):
        call.warnings["jobDefinition"] = warning
    retries = settings.retry_strategy or RetryStrategy()
    step = Step(
        name=STEP,
        run=payer.run(run, task),
        after=tuple(filter(None, (_dependency(call, cluster, it, size) for it in submission.depends_on))),
        sequential=any(not each.job_id for each in submission.depends_on),
        attempts=retries.attempts,
        retry_rules=retry_rules(retries),
        timeout_s=settings.timeout.attempt_duration_seconds if settings.timeout else None,
        max_wait_s=min((it.max_time_seconds for it in queue.time_limits or ()), default=None),
        waits_if_it_fits=True if queue.time_limits else None,
        variables=_variables(
            job_id, queue_name, queue.runs_in, size, FARGATE in definition.platform_capabilities
        ),
    )
    return Job(
        name=call.get("jobName"),
        steps=(step,),
        team=payer.team,
        owner=f"batch/{queue_name}/{share}" if share else f"batch/{queue_name}",
        priority=queue.priority,
        rank=(settings.scheduling_priority or 0) if share else 0,
        submitted_at=call.now(),
        dialect={find.DIALECT: submission.to_map()},
    )


def _payer_in(call: Call, environment: ComputeEnvironment, payer: Payer) -> Payer:
    """A task is charged once. So a team with a share of the cluster keeps its own quota."""
    if payer.confined and not environment.has_own_cluster:  # its jobs would join that team's security groups
        raise denied(f"Compute environment {environment.name} belongs to team {environment.cluster}.")
    if payer.team in ("", environment.share):
        return payer._replace(team=environment.share)
    if not environment.enabled:
        raise invalid(f"Compute environment {environment.name} is DISABLED.")
    if environment.resources:
        what = f"maxvCpus, for a job of team {payer.team},"
        call.unenforced(Protection.BATCH_CAPACITY, what, is_stored=not environment.is_strict)
    return payer


def _run_in(call: Call, environment: ComputeEnvironment, run: QueuedRun, task: TaskDefinition) -> QueuedRun:
    """Whatever the environment's type, it is the launch type FARGATE that gets a new cluster machines."""
    if environment.is_fargate and task.network_mode is not NetworkMode.AWSVPC:
        needed = "a job definition with platformCapabilities FARGATE"
        raise invalid(f"Compute environment {environment.name} needs {needed}.")
    membership = membership_in(call, call.state, environment, task)
    return replace(run, launch_type=FARGATE, network_configuration=environment.network, membership=membership)


def _settings(call: Call, defaults: JobSettings) -> JobSettings:
    """Parameters override the definition's one by one; everything else overrides it as a whole."""
    fields = defaults.to_map() | {
        name: value
        for name, value in call.given("retryStrategy", "timeout", "propagateTags").items()
        if value != {}
    }
    fields["parameters"] = {**defaults.parameters, **call.get("parameters", {})}
    fields["schedulingPriority"] = call.get("schedulingPriorityOverride", defaults.scheduling_priority)
    return record_of(JobSettings, fields)


def _task_definition(state: ClusterState, definition: JobDefinition) -> TaskDefinition:
    name = f"{definition.name}:{definition.revision}"
    if not definition.is_active:
        raise invalid(f"Job definition {name} is INACTIVE.")
    at = state.definition(definition.task_definition)
    if at is None or at.record.status is not DefinitionStatus.ACTIVE:
        why = f"its task definition {definition.task_definition} was deregistered"
        raise invalid(f"Job definition {name} cannot run: {why}. Register it again.")
    return at.record


def _dependency(call: Call, cluster: str, given: JobDependency, size: int | None) -> Dependency | None:
    """None: it is the array's own order, and names no job."""
    if not given.job_id:
        if given.type != SEQUENTIAL or size is None:
            raise invalid(f"dependsOn: jobId is required, except for the type {SEQUENTIAL} in an array job.")
        return None
    other = visible_job(call, given.job_id)
    if other is None:
        raise invalid(f"dependsOn: job {shortened(given.job_id)} does not exist.")
    if other.child is not None:
        raise unsupported(f"dependsOn {other.id}", f"depend on the whole array, or use {N_TO_N}")
    if other.view.cluster != cluster:
        raise unsupported(
            f"dependsOn {other.id}", f"it runs in cluster {other.view.cluster}, not in {cluster}"
        )
    if given.type == N_TO_N and not (other.is_parent and other.step.count == size):
        raise invalid(f"dependsOn {other.id}: {N_TO_N} needs two array jobs of the same size.")
    return Dependency(job=other.id, step=other.step.name, each=given.type == N_TO_N)


def retry_rules(strategy: RetryStrategy) -> tuple[RetryRule, ...]:
    """Batch never retries an attempt that timed out, whatever ``evaluateOnExit`` says."""
    rules = (
        RetryRule(
            retry=rule.action.upper() == "RETRY",
            exit_code=rule.on_exit_code,
            reason=rule.on_reason,
            stopped_reason=rule.on_status_reason,
        )
        for rule in strategy.evaluate_on_exit
    )
    return RetryRule(retry=False, outcome=Outcome.TIMED_OUT), *rules


def _variables(
    job_id: str, queue: str, environment: str, size: int | None, is_fargate: bool
) -> dict[str, str]:
    variables = {
        "AWS_EXECUTION_ENV": "AWS_ECS_FARGATE" if is_fargate else "AWS_ECS_EC2",
        "AWS_BATCH_JOB_ID": job_id if size is None else f"{job_id}:{{index}}",
        "AWS_BATCH_JOB_ATTEMPT": "{attempt}",
        "AWS_BATCH_JQ_NAME": queue,
        "AWS_BATCH_CE_NAME": environment,
    }
    if size is not None:
        variables |= {"AWS_BATCH_JOB_ARRAY_INDEX": "{index}", "AWS_BATCH_JOB_ARRAY_SIZE": str(size)}
    return variables
