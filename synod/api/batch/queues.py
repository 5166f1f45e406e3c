"""Job queues. A queue only supplies settings for its jobs, such as their cluster and priority."""

from dataclasses import replace
from typing import Any

from cluster.kinds import Kind
from cluster.offers.common import delete_if, put_if
from cluster.records.batch import JobQueue, QueueEnvironment, TimeLimit
from cluster.records.protections import Protection
from cluster.state import ClusterState
from journal.offers import Offer
from journal.types import Revision
from synod.api.aws import tags
from synod.api.aws.errors import invalid, shortened
from synod.api.aws.parameters import acts_on
from synod.api.batch import find
from synod.api.batch.arns import ENVIRONMENT, POLICY, QUEUE, check_new_name, name_of
from synod.api.batch.calls import Call, among, check_room
from synod.api.batch.checks import Json, record_of, refuse, unsupported
from synod.api.core.calls import commits

QUEUES_MAX = 1_000
QUEUE_ENVIRONMENTS_MAX = 3

TIME_LIMITS_MAX = 10

_CHANGEABLE = """state priority schedulingPolicyArn computeEnvironmentOrder(order computeEnvironment)
    jobStateTimeLimitActions(reason state maxTimeSeconds action)"""
_REFUSED = {
    "serviceEnvironmentOrder": "there are no service environments",
}


@acts_on(f"jobQueueName jobQueueType tags {_CHANGEABLE}", refused=" ".join(_REFUSED))
async def create_job_queue(call: Call) -> Json:
    name = check_new_name("jobQueueName", call.get("jobQueueName"))
    if call.get("jobQueueType", "ECS") != "ECS":
        raise unsupported(f"jobQueueType {call.get('jobQueueType')}", "expected ECS")
    call.limited("computeEnvironmentOrder", QUEUE_ENVIRONMENTS_MAX)

    def decide(state: ClusterState) -> Offer:
        if name == find.DEFAULT_QUEUE:
            raise invalid(f"The job queue {name} already exists.")
        check_room(call, Kind.JOB_QUEUE, name, QUEUES_MAX)
        return _put(call, state, name, JobQueue(tags=tags.merge({}, call.get("tags", {}))), 0)

    await call.commit(decide)
    return {"jobQueueName": name, "jobQueueArn": call.arns.of(QUEUE, name)}


@acts_on(f"jobQueue {_CHANGEABLE}", refused=" ".join(_REFUSED))
async def update_job_queue(call: Call) -> Json:
    """Change what new jobs are given. Those that were submitted keep their cluster and priority."""

    def decide(state: ClusterState) -> tuple[Offer, str]:
        name, at = find.require_queue(state, call.get("jobQueue"))
        if call.get("schedulingPolicyArn") and not at.record.scheduling_policy:
            raise invalid(f"Job queue {name} was created without a scheduling policy, and cannot get one.")
        return _put(call, state, name, at.record, at.revision), name

    name = await call.change(decide)
    return {"jobQueueName": name, "jobQueueArn": call.arns.of(QUEUE, name)}


def _put(call: Call, state: ClusterState, name: str, queue: JobQueue, revision: int) -> Offer:
    """Return the offer that writes a queue with the call's changes. Raises ``ApiError``."""
    refuse(call.params, _REFUSED)
    conditions = []
    queue = replace(queue, priority=call.get("priority", queue.priority))
    if call.get("state"):
        queue = replace(queue, enabled=call.get("state") == "ENABLED")
    if "jobStateTimeLimitActions" in call.params:
        limits = call.limited("jobStateTimeLimitActions", TIME_LIMITS_MAX, least=0)
        queue = replace(queue, time_limits=tuple(record_of(TimeLimit, each) for each in limits) or None)
    if call.get("schedulingPolicyArn"):
        policy, at = find.require_policy(state, call.get("schedulingPolicyArn"))
        queue = replace(queue, scheduling_policy=policy)
        conditions.append((Kind.SCHEDULING_POLICY.key(policy), at.revision))
    if call.get("computeEnvironmentOrder"):
        queue = queue.on(*_environments(call, state, queue))
        for used in (it.runs_in for it in queue.choices):
            created = state.records(Kind.COMPUTE_ENVIRONMENT).get(used)
            conditions.append(
                (Kind.COMPUTE_ENVIRONMENT.key(used), created.revision if created else Revision(0))
            )
    if problem := queue.problem():
        raise invalid(f"{problem}.")
    return put_if(Kind.JOB_QUEUE.key(name), revision, queue, f"{call.operation} {name}", *conditions)


def _environments(call: Call, state: ClusterState, stored: JobQueue) -> list[QueueEnvironment]:
    """Return those of the call, as it lists them. Raises ``ApiError``."""
    entries: dict[str, QueueEnvironment] = {}
    are_fargate = set()
    for given in call.limited("computeEnvironmentOrder", QUEUE_ENVIRONMENTS_MAX):
        name = name_of(ENVIRONMENT, given["computeEnvironment"])
        if name not in find.environments(state):
            raise invalid(
                f"Compute environment {shortened(name)} does not exist, and no cluster has that name."
            )
        if name in entries:
            raise invalid(f"computeEnvironmentOrder names {name} twice.")
        entries[name] = QueueEnvironment(cluster=name, order=given["order"])
        if created := state.records(Kind.COMPUTE_ENVIRONMENT).get(name):
            entries[name] = replace(entries[name], cluster=created.record.cluster, environment=name)
        are_fargate.add(created is not None and created.record.is_fargate)
    if len(are_fargate) > 1:
        raise invalid("computeEnvironmentOrder cannot mix Fargate environments with others.")
    if len(clusters := {it.cluster for it in entries.values()}) > 1:
        is_stored = clusters <= {it.cluster for it in stored.choices}
        call.unenforced(Protection.BATCH_CAPACITY, "computeEnvironmentOrder", is_stored=is_stored)
    return list(entries.values())


@acts_on("jobQueue")
@commits
def delete_job_queue(call: Call, state: ClusterState) -> Offer:
    """A submission is conditional on its queue's record, so a disabled queue gets no further job."""
    name, at = find.require_queue(state, call.get("jobQueue"))
    if name == find.DEFAULT_QUEUE:
        raise invalid("The default job queue cannot be deleted. It can be disabled.")
    if at.record.enabled:
        raise invalid(f"Job queue {name} is ENABLED: disable it first.")
    if job := next((it for it in find.jobs_of_queue(state, name) if not it.view.state.has_ended), None):
        raise invalid(f"Job queue {name} has unfinished jobs, such as {job.id}: terminate them first.")
    return delete_if(Kind.JOB_QUEUE.key(name), at.revision, f"{call.operation} {name}")


@acts_on("jobQueues maxResults nextToken")
async def describe_job_queues(call: Call) -> Json:
    queues = find.queues(call.state)
    names, more = call.paginate(among(call, "jobQueues", QUEUE, set(queues)))
    return {"jobQueues": [_queue(call, name, queues[name].record) for name in names], **more}


def _queue(call: Call, name: str, queue: JobQueue) -> dict[str, Any]:
    # Nothing restores a cluster that a queue names directly, and Terraform deletes only VALID queues.
    needs_nothing = not queue.enabled and not any(it.environment for it in queue.choices)
    problem = "" if needs_nothing else find.queue_problem(call.state, queue)
    return {
        "jobQueueName": name,
        "jobQueueArn": call.arns.of(QUEUE, name),
        "jobQueueType": "ECS",
        "state": "ENABLED" if queue.enabled else "DISABLED",
        "status": "INVALID" if problem else "VALID",
        "statusReason": problem or "JobQueue Healthy",
        "priority": queue.priority,
        "schedulingPolicyArn": call.arns.of(POLICY, queue.scheduling_policy)
        if queue.scheduling_policy
        else None,
        "computeEnvironmentOrder": [
            {"order": it.order, "computeEnvironment": call.arns.of(ENVIRONMENT, it.runs_in)}
            for it in queue.choices
        ],
        "jobStateTimeLimitActions": [each.to_map() for each in queue.time_limits or ()],
        "tags": queue.tags,
    }
