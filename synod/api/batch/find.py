"""Finds Batch's resources in the state. PURE."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from sortedcontainers import SortedDict

from cluster.codec import RecordInvalid
from cluster.keys import DEFAULT_CLUSTER
from cluster.kinds import Kind
from cluster.records import ClusterStatus
from cluster.records.batch import (
    BatchSubmission,
    ComputeEnvironment,
    JobDefinition,
    JobQueue,
    SchedulingPolicy,
    definition_id,
)
from cluster.records.jobs import Job, Step
from cluster.state import At, ClusterState, JobView
from journal.types import Revision
from synod.api.aws.errors import invalid, shortened
from synod.api.batch.arns import DEFINITION, ENVIRONMENT, JOB, POLICY, QUEUE, name_of, numbered

DEFAULT_QUEUE = "default"
DIALECT = "batch"
"""The key of a job's ``BatchSubmission`` in ``Job.dialect``."""


class BatchJob(NamedTuple):
    """A job that was submitted through Batch, or one child of such an array."""

    view: JobView
    submission: BatchSubmission
    child: int | None = None

    @property
    def id(self) -> str:
        return self.view.id if self.child is None else f"{self.view.id}:{self.child}"

    @property
    def step(self) -> Step:
        return self.view.job.steps[0]

    @property
    def is_parent(self) -> bool:
        return self.submission.is_array and self.child is None


def submission_of(job: Job) -> BatchSubmission | None:
    try:
        return BatchSubmission.from_map(job.dialect[DIALECT]) if DIALECT in job.dialect else None
    except RecordInvalid:
        return None


def job_in(state: ClusterState, cluster: str, job_id: str) -> BatchJob | None:
    view = state.job(cluster, job_id)
    submission = submission_of(view.job) if view else None
    return BatchJob(view, submission) if view and submission else None


def job(state: ClusterState, given: str) -> BatchJob | None:
    """Return the job of ``ID``, ``ID:INDEX`` or an ARN, in whichever cluster it is."""
    job_id, child = numbered(JOB, given)
    found = next(filter(None, (job_in(state, cluster, job_id) for cluster in state.cluster_names())), None)
    if found is None or child is None:
        return found
    return found._replace(child=child) if found.is_parent and child < found.step.count else None


def jobs_of_queue(state: ClusterState, name: str) -> Iterator[BatchJob]:
    """Yield a queue's jobs, also those in a cluster that it had earlier."""
    for cluster in state.cluster_names():
        for job_id, at in state.jobs(cluster).items():
            stored = at.record.dialect.get(DIALECT)
            is_in_queue = isinstance(stored, dict) and stored.get("queue") == name  # cheaper than decoding
            if is_in_queue and (found := job_in(state, cluster, job_id)):
                yield found


def revisions(state: ClusterState, name: str) -> list[At[JobDefinition]]:
    """Return the revisions of a job definition, in order."""
    table = state.records(Kind.JOB_DEFINITION)
    ids = table.irange(f"{name}-0", f"{name}-:") if isinstance(table, SortedDict) else table
    return [table[each] for each in ids if table[each].record.name == name]


def definition(state: ClusterState, given: str) -> At[JobDefinition] | None:
    """Return ``NAME:REVISION``, active or not; of a bare name, the latest active revision."""
    name, revision = numbered(DEFINITION, given)
    if revision is not None:
        return state.records(Kind.JOB_DEFINITION).get(definition_id(name, revision))
    return next((at for at in reversed(revisions(state, name)) if at.record.is_active), None)


def require_definition(state: ClusterState, given: str) -> At[JobDefinition]:
    if at := definition(state, given):
        return at
    raise invalid(f"Job definition {shortened(given)} does not exist, or has no active revision.")


def queues(state: ClusterState) -> Mapping[str, At[JobQueue]]:
    """Return all queues by name. The default one has no record until it is changed."""
    return {DEFAULT_QUEUE: At(JobQueue(), Revision(0)), **state.records(Kind.JOB_QUEUE)}


def require_queue(state: ClusterState, given: str) -> tuple[str, At[JobQueue]]:
    name = name_of(QUEUE, given)
    if name == DEFAULT_QUEUE and (why := state.invalid.get(Kind.JOB_QUEUE.key(name))):
        # It may have been disabled, so it does not count as absent.
        raise invalid(f"The record of job queue {name} is invalid ({why}). Repair or delete it.")
    if at := queues(state).get(name):
        return name, at
    raise invalid(f"Job queue {shortened(given)} does not exist.")


def require_policy(state: ClusterState, given: str) -> tuple[str, At[SchedulingPolicy]]:
    name = name_of(POLICY, given)
    if at := state.records(Kind.SCHEDULING_POLICY).get(name):
        return name, at
    raise invalid(f"Scheduling policy {shortened(given)} does not exist.")


def clusters(state: ClusterState) -> set[str]:
    """Return the active clusters, and the default one even before it exists."""
    active = (name for name, cluster in state.clusters.items() if cluster.status is ClusterStatus.ACTIVE)
    return {DEFAULT_CLUSTER, *active}


def environments(state: ClusterState) -> set[str]:
    """Return the compute environments: those that were created, and the clusters that are not their own."""
    created = state.records(Kind.COMPUTE_ENVIRONMENT)
    taken = {at.record.cluster for at in created.values() if at.record.has_own_cluster}
    return {*created, *(clusters(state) - taken)}


def require_environment(state: ClusterState, given: str) -> tuple[str, At[ComputeEnvironment]]:
    """Return one that was created."""
    name = name_of(ENVIRONMENT, given)
    if at := state.records(Kind.COMPUTE_ENVIRONMENT).get(name):
        return name, at
    if name in environments(state):
        raise invalid(f"Compute environment {name} is an ECS cluster: manage it through ECS.")
    raise invalid(f"Compute environment {shortened(given)} does not exist.")


def environment_of(state: ClusterState, queue: JobQueue) -> ComputeEnvironment | None:
    at = state.records(Kind.COMPUTE_ENVIRONMENT).get(queue.environment)
    return at.record if at else None


def environment_problem(state: ClusterState, record: ComputeEnvironment) -> str:
    """Return why it is INVALID; "" if it is not."""
    if record.share not in state.shares(record.cluster):
        return f"its share {record.share} was deleted; update the compute environment to restore it"
    return ""


def queue_problem(state: ClusterState, queue: JobQueue) -> str:
    """Return why it is INVALID; "" if it is not."""
    if queue.others:
        problems = [queue_problem(state, it) for it in queue.choices]
        return problems[0] if all(problems) else ""
    if environment := environment_of(state, queue):
        if environment.cluster != queue.cluster:
            return "an earlier release changed its cluster; set its computeEnvironmentOrder again"
        return environment_problem(state, environment)
    if queue.environment:
        return f"the record of its compute environment {queue.environment} is missing or invalid"
    return "" if queue.cluster in clusters(state) else f"its cluster {queue.cluster} was deleted"
