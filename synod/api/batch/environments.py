"""Compute environments. Each cluster counts as one; one that is created is a share of a cluster.

Its jobs are charged to that share, whose maximum is ``maxvCpus``, or nothing while it is disabled. So the
quota that limits a team limits them, and no scheduler knows of environments. The share outlives a
DeleteCluster, and the next job creates the cluster again.
"""

from contextlib import suppress
from dataclasses import replace
from typing import Any

from cluster import keys, offers
from cluster.kinds import Kind
from cluster.offers.common import delete_if, put_if
from cluster.offers.shares import set_share
from cluster.records import Cluster, ClusterStatus, InstanceStatus, TaskDefinition
from cluster.records.batch import ComputeEnvironment, ComputeResources, share_name
from cluster.records.memberships import Membership
from cluster.records.protections import Protection
from cluster.records.shares import Share
from cluster.state import ClusterState
from journal.offers import Delete, Offer, prefix_range
from synod.api.auth.policy.charging import on_work
from synod.api.aws import tags
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on, unless
from synod.api.batch import find
from synod.api.batch.arns import ENVIRONMENT, check_new_name
from synod.api.batch.calls import Call, among, as_ecs, check_room
from synod.api.batch.checks import Json, record_of, refuse, unsupported
from synod.api.batch.containers import UNITS_PER_VCPU
from synod.api.core.calls import commits
from synod.api.ecs import clusters
from synod.api.ecs.security_groups import (
    PARAMETER,
    check_references,
    membership_for,
    require_known,
    with_kept,
)

ENVIRONMENTS_MAX = 200
ENVIRONMENT_BYTES_MAX = 32_768

_GROUPS = "computeResources.securityGroupIds"
_HEALTHY = "ComputeEnvironment Healthy"
_REFUSED = {"eksConfiguration": "there is no EKS", "context": "it is reserved by AWS"}
_MACHINES = "computeResources(imageId ec2Configuration.imageIdOverride launchTemplate placementGroup)"


async def _present(call: Call) -> Json:
    if call.get("computeEnvironment") is None:
        return {}
    resources = find.require_environment(call.state, call.get("computeEnvironment"))[1].record.resources
    return {"computeResources": resources.to_map()} if resources else {}


_parameters = acts_on(
    """computeEnvironmentName computeEnvironment type state tags
    computeResources(type maxvCpus subnets securityGroupIds)""",
    stored="""serviceRole unmanagedvCpus updatePolicy.jobExecutionTimeoutMinutes
    computeResources(instanceRole spotIamFleetRole tags capacityTags minvCpus desiredvCpus allocationStrategy
        bidPercentage ec2KeyPair scalingPolicy updateToLatestImageVersion
        ec2Configuration(imageType batchImageStatus imageKubernetesVersion))""",
    ignored={"ecsSettings": "every cluster has metrics"},
    unenforced={
        _MACHINES: Protection.BATCH_MACHINES,
        "computeResources.instanceTypes": unless(Protection.BATCH_MACHINES, "optimal", "default_x86_64"),
    },
    present=_present,
    refused=f"""{" ".join(_REFUSED)} updatePolicy.terminateJobsOnUpdate
    computeResources.managedInstancesProvider""",
)


def cluster_for(call: Call, name: str) -> str:
    """Return the cluster of a new environment. A team's is the team's, so it gains no machines by it."""
    team = call.api.teams.owner(name)
    return team if team and "*" not in team else share_name(name)


def providing(state: ClusterState, cluster: str, now: float) -> Offer:
    """Return what creates an environment's cluster, or the condition that it is still there."""
    wanted = Cluster(cluster_name=cluster, created_at=now, for_batch=True)
    return clusters.creation(wanted, state) or Offer((), reads=(keys.cluster(cluster),), at=state.revision)


@_parameters
async def create_compute_environment(call: Call) -> Json:
    name = check_new_name("computeEnvironmentName", call.get("computeEnvironmentName"))
    if (call.get("type") == "MANAGED") != bool(call.get("computeResources")):
        raise invalid("computeResources is required for the type MANAGED, and not allowed for UNMANAGED.")
    cluster = cluster_for(call, name)
    new = ComputeEnvironment(
        name=name, cluster=cluster, tags=tags.merge({}, call.get("tags", {})), is_strict=True
    )

    def decide(state: ClusterState) -> Offer:
        check_room(call, Kind.COMPUTE_ENVIRONMENT, name, ENVIRONMENTS_MAX)
        if queue := _queue_using(state, name):
            raise invalid(f"Compute environment {name} already exists: job queue {queue} uses that cluster.")
        if new.share in state.shares(cluster):
            raise invalid(f"Cluster {cluster} already has a share {new.share}: choose another name.")
        record = _changed(call, state, new)
        put = put_if(Kind.COMPUTE_ENVIRONMENT.key(name), 0, record, f"{call.operation} {name}")
        return offers.together(put, providing(state, cluster, call.now()), _limiting(state, record))

    await call.commit(decide)
    return _named(call, name)


@_parameters
async def update_compute_environment(call: Call) -> Json:
    """The limit and the state apply to waiting jobs too, the network to new ones. Running jobs go on."""

    def decide(state: ClusterState) -> tuple[Offer, str]:
        name, at = find.require_environment(state, call.get("computeEnvironment"))
        if call.get("computeResources") and at.record.resources is None:
            raise invalid(f"Compute environment {name} is UNMANAGED: it has no computeResources.")
        record = _changed(call, state, at.record)
        if record.is_fargate != at.record.is_fargate:
            raise invalid("computeResources.type cannot change between Fargate and EC2.")
        put = put_if(Kind.COMPUTE_ENVIRONMENT.key(name), at.revision, record, f"{call.operation} {name}")
        return offers.together(put, _limiting(state, record), label=put.label), name

    return _named(call, await call.change(decide))


def _changed(call: Call, state: ClusterState, before: ComputeEnvironment) -> ComputeEnvironment:
    """Return an environment with the call's changes. Raises ``ApiError``."""
    refuse(call.params, _REFUSED)
    refuse(call.get("updatePolicy", {}), {"terminateJobsOnUpdate": "an update replaces no machine"})
    stored = {**before.stored, **call.given("serviceRole", "unmanagedvCpus", "updatePolicy")}
    record = replace(before, stored=stored)
    if call.get("state"):
        record = replace(record, enabled=call.get("state") == "ENABLED")
    if given := call.get("computeResources"):
        resources = _resources(before, given)
        record = replace(record, resources=resources)
        stored_groups = before.resources.security_group_ids if before.resources else ()
        if record.is_fargate:
            named = given.get("securityGroupIds") or (), given.get("subnets") or ()
            kept = resources.security_group_ids, resources.subnets
            check_references(call, state, "securityGroupIds", *with_kept(state, *named, *kept))
            require_known(state, "securityGroupIds", named[0], stored_groups)
        record = replace(record, membership=membership_in(call, state, record))
        if given.get("securityGroupIds") and not record.is_fargate:
            is_stored = {*given["securityGroupIds"]} <= {*stored_groups}
            call.unenforced(Protection.BATCH_SECURITY_GROUPS, _GROUPS, is_stored=is_stored)
    if len(record.pack()) > ENVIRONMENT_BYTES_MAX:
        raise invalid(f"A compute environment takes at most {ENVIRONMENT_BYTES_MAX} bytes.")
    return record


def _resources(before: ComputeEnvironment, given: Json) -> ComputeResources:
    if given.get("managedInstancesProvider"):
        raise unsupported("managedInstancesProvider", "use the type EC2 or FARGATE")
    # As on AWS, [] leaves Fargate's groups and subnets as they are.
    unset: tuple[object, ...] = (None, []) if before.is_fargate else (None,)
    changes = {name: value for name, value in given.items() if value not in unset}
    return record_of(ComputeResources, (before.resources.to_map() if before.resources else {}) | changes)


def membership_in(
    call: Call, state: ClusterState, record: ComputeEnvironment, task: TaskDefinition | None = None
) -> Membership | None:
    """Return the groups and the subnet of its jobs, and warn of unknown groups. Raises ``ApiError``."""
    membership = membership_for(as_ecs(call, "RunTask", {}), state, task, record.network, [record.membership])
    if warning := call.warnings.pop(PARAMETER, ""):
        call.warnings[_GROUPS] = warning
    return membership


def _limiting(state: ClusterState, record: ComputeEnvironment) -> Offer:
    """Return the offer that sets the CPU maximum of its share. What else an operator has set there stays."""
    at = state.shares(record.cluster).get(record.share)
    share = at.record if at else Share(priority_max=keys.PRIORITY_MAX)
    maximum = {name: most for name, most in share.maximum.items() if name != "cpu"}
    if not record.enabled:
        maximum["cpu"] = 0
    elif record.resources:
        maximum["cpu"] = record.resources.maxv_cpus * UNITS_PER_VCPU
    share = replace(share, maximum=maximum)
    if problem := share.problem():
        raise invalid(f"The share {record.share} of cluster {record.cluster}: {problem}.")
    offer = set_share(state, record.cluster, record.share, share)
    return offer._replace(reads=(keys.cluster(record.cluster),), at=state.revision)


@acts_on("computeEnvironment")
@commits
def delete_compute_environment(call: Call, state: ClusterState) -> Offer:
    name, at = find.require_environment(state, call.get("computeEnvironment"))
    if at.record.enabled:
        raise invalid(f"Compute environment {name} is ENABLED: disable it first.")
    if queue := _queue_using(state, name):
        raise invalid(f"Compute environment {name} is used by job queue {queue}.")
    offer = delete_if(Kind.COMPUTE_ENVIRONMENT.key(name), at.revision, f"{call.operation} {name}")
    cluster = at.record.cluster
    ranges = prefix_range(Kind.JOB_QUEUE.key()), prefix_range(keys.within(cluster, Kind.SHARE))
    offer = offer._replace(reads=(keys.cluster(cluster),), ranges=ranges, at=state.revision)
    return offers.together(offer, _releasing(call, state, at.record), label=offer.label)


def _releasing(call: Call, state: ClusterState, record: ComputeEnvironment) -> Offer:
    """Return what deletes its share, or the cluster if that exists only for it. Raises ``ApiError``."""
    cluster, share, at = record.cluster, record.share, state.cluster(record.cluster)
    if jobs := state.unfinished_jobs(cluster, share):
        raise invalid(f"Compute environment {record.name} has unfinished jobs, such as {jobs[0]}.")
    if at and at.record.status is ClusterStatus.ACTIVE:
        if record.has_own_cluster:
            try:
                return clusters.deletion(state, at, call.now())
            except ApiError as error:
                raise invalid(f"Cluster {cluster}: {error.message}") from None
        if _is_last_user(state, record) and clusters.may(as_ecs(call, "", {}), "DeleteCluster", cluster):
            ranges = (prefix_range(keys.within(cluster, it)) for it in (Kind.SCHEDULE, Kind.JOB_TEMPLATE))
            still_unused = Offer((), ranges=tuple(ranges), at=state.revision)
            with suppress(ApiError):  # the team has put other work or machines there
                return offers.together(clusters.deletion(state, at, call.now()), still_unused)
    return Offer((Delete(Kind.SHARE.key(cluster, share)), Delete(keys.quota(cluster, share))))


def _is_last_user(state: ClusterState, record: ComputeEnvironment) -> bool:
    """Whether Batch created its cluster, which has no other share, and no schedule, template or queue."""
    at, others = state.cluster(record.cluster), state.shares(record.cluster).keys() - {record.share}
    queued = (it.cluster for queue in find.queues(state).values() for it in queue.record.choices)
    stored = state.schedules(record.cluster) or state.templates(record.cluster)
    is_used = others or stored or record.cluster in queued
    return bool(at and at.record.for_batch) and not is_used


def _queue_using(state: ClusterState, name: str) -> str:
    queues = find.queues(state).items()
    return next((queue for queue, at in queues for it in at.record.choices if it.runs_in == name), "")


@acts_on("computeEnvironments maxResults nextToken")
async def describe_compute_environments(call: Call) -> Json:
    names, more = call.paginate(
        among(call, "computeEnvironments", ENVIRONMENT, find.environments(call.state))
    )
    return {"computeEnvironments": [_shown(call, name) for name in names], **more}


def _named(call: Call, name: str) -> dict[str, Any]:
    return {"computeEnvironmentName": name, "computeEnvironmentArn": call.arns.of(ENVIRONMENT, name)}


def _shown(call: Call, name: str) -> dict[str, Any]:
    at = call.state.records(Kind.COMPUTE_ENVIRONMENT).get(name)
    record = at.record if at else ComputeEnvironment(name=name, cluster=name)
    problem = find.environment_problem(call.state, record) if at else ""
    return {
        **_named(call, name),
        "ecsClusterArn": call.arns.ecs.cluster(record.cluster),
        "type": "MANAGED" if record.resources else "UNMANAGED",
        "containerOrchestrationType": "ECS",
        "state": "ENABLED" if record.enabled else "DISABLED",
        "status": "INVALID" if problem else "VALID",
        "statusReason": problem or _HEALTHY,
        "computeResources": _shown_resources(call, record),
        "tags": record.tags,
        **(record.stored if at else _size_of(call.state, name)),
    }


def _shown_resources(call: Call, record: ComputeEnvironment) -> dict[str, Any] | None:
    """Every team lists all environments, but is not shown the network of others'."""
    if record.resources is None:
        return None
    hidden: Json = {"subnets": [], "securityGroupIds": []}
    need = on_work(call.arns, "ecs:DescribeTasks", record.cluster, record.share)
    is_shown = not call.who.teams or call.who.may(need)
    return {**hidden, **record.resources.to_map(), **({} if is_shown else hidden)}


def _size_of(state: ClusterState, cluster: str) -> dict[str, Any]:
    """A cluster shows ``computeResources`` too, because Metaflow reads the type of every environment."""
    active = (it for it in state.instances(cluster) if it.registration and it.status is InstanceStatus.ACTIVE)
    vcpus = sum(view.record.capacity().cpu for view in active) // UNITS_PER_VCPU
    return {"unmanagedvCpus": vcpus, "computeResources": {"type": "EC2", "maxvCpus": vcpus}}
