"""Permissions for each Batch operation: its own action, and those of the equivalent ECS call.

A job is tasks. So submitting one needs RunTask with its role and secrets, seeing one needs DescribeTasks,
and ending one needs StopTask. A job that the caller may not see does not exist for it.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice

from cluster.kinds import Kind
from cluster.records.batch import JobDefinition, awsvpc
from synod.api.auth.policy.builtin import Json, Permissions, allow
from synod.api.auth.policy.charging import on_work
from synod.api.auth.policy.needs import Need, by_action
from synod.api.batch import arns, containers, find
from synod.api.batch.arns import BatchArns
from synod.api.batch.calls import Call, as_ecs
from synod.api.batch.definitions import log_group_for
from synod.api.batch.environments import cluster_for
from synod.api.core import calls
from synod.api.ecs import rights as ecs
from synod.api.ecs.security_groups import to_join

Needs = calls.Needs[BatchArns]


def may_see(call: Call, job: find.BatchJob) -> bool:
    return call.who.may(_on_tasks(call, "ecs:DescribeTasks", job))


def visible_job(call: Call, given: str) -> find.BatchJob | None:
    job = find.job(call.state, given)
    return job if job and may_see(call, job) else None


def _on_tasks(call: Call, action: str, job: find.BatchJob) -> Need:
    return on_work(call.arns, action, job.view.cluster, job.view.job.team, job.view.id)


def _need(call: Call, kind: str, name: str) -> Need:
    return Need(f"batch:{call.operation}", call.arns.of(kind, name))


def _on(kind: str, parameter: str) -> Needs:
    """Need the action on what a parameter names, if it is given."""
    return lambda call: [_need(call, kind, arns.name_of(kind, it)) for it in call.given(parameter).values()]


def _on_queue(parameter: str) -> Needs:
    return lambda call: (
        *_on(arns.QUEUE, parameter)(call),
        *_on(arns.POLICY, "schedulingPolicyArn")(call),
        *_to_attach(call),
    )


def _to_attach(call: Call) -> Iterator[Need]:
    """A queue keeps its environments from being deleted. Tenants of an operator's one may use it."""
    for given in call.get("computeEnvironmentOrder", []):
        name = arns.name_of(arns.ENVIRONMENT, given["computeEnvironment"])
        at = call.state.records(Kind.COMPUTE_ENVIRONMENT).get(name)
        if at and not (at.record.has_own_cluster and call.who.tenant_of(at.record.cluster)):
            yield _need(call, arns.ENVIRONMENT, name)


def _on_definition(call: Call, given: str) -> Need:
    at = find.definition(call.state, given)
    return _need(
        call,
        arns.DEFINITION,
        f"{at.record.name}:{at.record.revision}" if at else arns.name_of(arns.DEFINITION, given),
    )


def _on_job(call: Call, given: str, action: str) -> Iterator[Need]:
    yield _need(call, arns.JOB, arns.numbered(arns.JOB, given)[0])
    if job := visible_job(call, given):
        yield _on_tasks(call, action, job)


def _to_register(call: Call) -> Iterator[Need]:
    """Need the role, secrets and log group as RegisterTaskDefinition does: others may run the revision."""
    name = call.get("jobDefinitionName", "")
    yield _need(call, arns.DEFINITION, f"{name}:*")
    params = containers.as_ecs(name, call.get("containerProperties", {}), log_group_for(call, name))
    needs = _in_ecs(call, "RegisterTaskDefinition", params)
    yield from (need for need in needs if not need.action.startswith("ecs:"))


def _in_ecs(call: Call, operation: str, params: Json) -> Iterable[Need]:
    return ecs.RIGHTS[operation](as_ecs(call, operation, params))


def _to_use_resources(call: Call, cluster: str) -> Iterable[Need]:
    given = call.get("computeResources", {})
    network = awsvpc(given.get("subnets") or (), given.get("securityGroupIds") or ())
    return to_join(as_ecs(call, "RunTask", {"cluster": cluster, "networkConfiguration": network}))


def _to_create_environment(call: Call) -> Iterator[Need]:
    name = call.get("computeEnvironmentName")
    yield _need(call, arns.ENVIRONMENT, name)
    cluster = cluster_for(call, arns.check_new_name("computeEnvironmentName", name))
    yield from _in_ecs(call, "CreateCluster", {"clusterName": cluster})
    yield from _to_use_resources(call, cluster)


def _to_change_environment(call: Call) -> Iterator[Need]:
    """Its name is not enough: it may be older than the team of that name, and in the operator's cluster."""
    name = arns.name_of(arns.ENVIRONMENT, call.get("computeEnvironment"))
    yield _need(call, arns.ENVIRONMENT, name)
    if at := call.state.records(Kind.COMPUTE_ENVIRONMENT).get(name):
        deletes = call.operation == "DeleteComputeEnvironment" and at.record.has_own_cluster
        yield from _in_ecs(
            call, "DeleteCluster" if deletes else "UpdateCluster", {"cluster": at.record.cluster}
        )
        yield from _to_use_resources(call, at.record.cluster)


def _to_run(call: Call, cluster: str, definition: JobDefinition) -> Iterator[Need]:
    return ecs.to_run(
        call.state, call.arns, cluster, definition.task_definition, None, call.api.teams.names()
    )


def to_run_in(call: Call, cluster: str, definition: JobDefinition) -> Iterable[Need]:
    """Return the need to run a definition in a cluster, without those of its role and secrets."""
    return islice(_to_run(call, cluster, definition), 1)


def _to_submit(call: Call) -> Iterator[Need]:
    name = arns.name_of(arns.QUEUE, call.get("jobQueue"))
    yield _need(call, arns.QUEUE, name)
    yield _on_definition(call, call.get("jobDefinition"))
    queue, at = find.queues(call.state).get(name), find.definition(call.state, call.get("jobDefinition"))
    if queue and at:
        for cluster in sorted({it.cluster for it in queue.record.choices}):
            yield from _to_run(call, cluster, at.record)


def _on_tagged(call: Call) -> Iterable[Need]:
    kind, name = arns.tagged_by(call.get("resourceArn"))
    if kind == arns.JOB:
        return _on_job(call, name, f"ecs:{call.operation}")
    return [_on_definition(call, name) if kind == arns.DEFINITION else _need(call, kind, name)]


_LISTINGS = (
    *("DescribeComputeEnvironments", "DescribeJobDefinitions", "DescribeJobQueues", "DescribeJobs"),
    *("DescribeSchedulingPolicies", "ListJobs", "ListSchedulingPolicies"),
)
_ON_TAGS = ("ListTagsForResource", "TagResource", "UntagResource")
_ENDING = ("CancelJob", "TerminateJob")

RIGHTS: Mapping[str, Needs] = {
    **dict.fromkeys(_LISTINGS, by_action("batch")),
    **dict.fromkeys(_ON_TAGS, _on_tagged),
    **dict.fromkeys(_ENDING, lambda call: _on_job(call, call.get("jobId"), "ecs:StopTask")),
    "SubmitJob": _to_submit,
    "RegisterJobDefinition": _to_register,
    "DeregisterJobDefinition": lambda call: [_on_definition(call, call.get("jobDefinition"))],
    "CreateComputeEnvironment": _to_create_environment,
    "UpdateComputeEnvironment": _to_change_environment,
    "DeleteComputeEnvironment": _to_change_environment,
    "CreateJobQueue": _on_queue("jobQueueName"),
    "UpdateJobQueue": _on_queue("jobQueue"),
    "DeleteJobQueue": _on(arns.QUEUE, "jobQueue"),
    "CreateSchedulingPolicy": _on(arns.POLICY, "name"),
    "UpdateSchedulingPolicy": _on(arns.POLICY, "arn"),
    "DeleteSchedulingPolicy": _on(arns.POLICY, "arn"),
}


def _team(_cluster: str, _others: Sequence[str]) -> Iterator[Json]:
    """Which jobs, and whether in the default queue's cluster, is decided by the permissions on tasks."""
    yield allow([f"batch:{action}" for action in (*_ENDING, *_ON_TAGS)], f"arn:aws:batch:*:*:{arns.JOB}/*")
    yield allow(["batch:SubmitJob"], f"arn:aws:batch:*:*:{arns.QUEUE}/{find.DEFAULT_QUEUE}")


PERMISSIONS = Permissions(
    read=("batch:Describe*", "batch:List*"),
    shared=[f"batch:{action}" for action in _LISTINGS],
    named={"batch:*": [f"{kind}/" for kind in (arns.DEFINITION, arns.QUEUE, arns.ENVIRONMENT, arns.POLICY)]},
    team=_team,
)
