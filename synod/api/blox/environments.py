"""Operations on a Blox environment, as changes to its record and its DAEMON service. PURE.

Both change in one offer. That an instance never has two of its tasks is the service scheduler's rule.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from cluster import offers
from cluster.records import (
    ConstraintType,
    Deployment,
    DeploymentConfiguration,
    DeploymentRollout,
    PlacementConstraint,
    RolloutState,
    SchedulingStrategy,
    Service,
    ServiceStatus,
)
from cluster.records.environments import Deployed, Environment, Release, Status
from cluster.state import ClusterState
from journal.offers import Offer
from journal.types import Revision
from schedulers.service.view import still_needed
from synod.api.aws.errors import invalid
from synod.api.blox.progress import deployments_of, instances_of, service_of

DEPLOYMENTS_KEPT = 20
FAILED_INSTANCES_KEPT = 50


class Change(NamedTuple):
    environment: Environment | None
    """None: it is deleted."""
    of_service: Offer | None = None


def check_token(state: ClusterState, environment: Environment, token: str) -> None:
    """Raise ``ApiError`` unless a deployment may begin with this token."""
    if token != environment.token:
        raise invalid(
            f"Token '{token}' is outdated and does not match the environment token '{environment.token}'"
        )
    for deployed in deployments_of(state, environment):
        if deployed.token == token:
            raise invalid(f"Deployment with token '{token}' already exists")
        if deployed.status.is_in_progress:
            raise invalid(f"There is already a deployment in progress: {deployed.id}")


def deploy(
    state: ClusterState,
    environment: Environment,
    deployment_id: str,
    now: float,
    digests: Mapping[str, str] | None = None,
) -> Change:
    """Begin to deploy the environment's release; a deployment in progress ends there. Raises ``ApiError``.

    ``digests``: of an earlier deployment, for a rollback.
    """
    new = Deployed(id=deployment_id, token=environment.token, release=environment.release)
    history = [
        replace(
            old,
            status=Status.STOPPED if old.status.is_in_progress else old.status,
            failed_instances=old.failed_instances[:FAILED_INSTANCES_KEPT],
        )
        for old in deployments_of(state, environment)[: DEPLOYMENTS_KEPT - 1]
    ]
    changed, cluster = replace(environment, deployments=(new, *history)), environment.cluster
    service = _deploying(state, environment, new, now, digests or {})
    view = state.service(cluster, environment.service_name)
    if view is None or view.desired is None:
        return Change(changed, offers.create_service(cluster, service, at=state.revision))
    before, revision = view.service, view.desired.revision
    if service_of(state, environment):
        return Change(changed, offers.change_service(cluster, before, service, revision))
    if before.status is not ServiceStatus.INACTIVE:
        raise invalid(f"Cluster {cluster} has another service {view.name}, which is {before.status}")
    return Change(
        changed, offers.create_service(cluster, service, at=state.revision, before=before, revision=revision)
    )


def _deploying(
    state: ClusterState, environment: Environment, new: Deployed, now: float, digests: Mapping[str, str]
) -> Service:
    """Return the environment's service with a new primary deployment."""
    definition, query, view = new.release.task_definition, new.release.query, service_of(state, environment)
    before = (
        view.service
        if view
        else Service(
            service_name=environment.service_name,
            task_definition=definition,
            scheduling_strategy=SchedulingStrategy.DAEMON,
            client_token=environment.id,
            created_at=now,
        )
    )
    primary = Deployment(
        id=new.id, task_definition=definition, created_at=now, updated_at=now, image_digests=digests
    )
    if before.primary:  # UpdateService may have given it security groups
        primary = replace(primary, membership=before.primary.membership, extra=before.primary.extra)
    constraint = PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=query)
    service = replace(
        before,
        task_definition=definition,
        team=environment.team,
        confined=environment.confined or before.confined,
        placement_constraints=(constraint,) if query else (),
        deployments=(primary, *(still_needed(state, view) if view else ())),
    )
    # Minimums are rounded up, and a daemon's task stops before the next starts: one must be free to go.
    count = max(1, len(instances_of(state, environment.cluster, service)))
    percent = min(new.release.minimum_healthy_percent, 100 * (count - 1) // count)
    return replace(service, deployment_configuration=DeploymentConfiguration(minimum_healthy_percent=percent))


def earlier_release(environment: Environment) -> Release:
    """Return what a rollback brings: the last other release that was completed, a healthy one if any was."""
    past = environment.deployments
    others = [it for it in past[1:] if it.status is Status.COMPLETED and it.release != past[0].release]
    if not others:
        raise invalid(f"Environment {environment.name} has no completed deployment to roll back to")
    return next((it for it in others if it.is_healthy), others[0]).release


def stop(state: ClusterState, environment: Environment, deployed: Deployed, now: float) -> Change:
    """Give a deployment up, as a circuit breaker would. Raises ``ApiError``."""
    if deployed.status is Status.STOPPED:
        return Change(environment)
    if deployed.status is Status.COMPLETED:
        raise invalid(f"Deployment {deployed.id} is already completed")
    view = service_of(state, environment)
    assert view is not None and view.desired is not None, "else it is not in progress"
    stopped = replace(
        view.rollout.deployment(deployed.id) or DeploymentRollout(id=deployed.id),
        rollout_state=RolloutState.FAILED,
        rollout_state_reason=f"Deployment {deployed.id} was stopped.",
        updated_at=now,
    )
    others = (one for one in view.rollout.deployments if one.id != deployed.id)
    offer = offers.put_rollout(
        view.cluster,
        view.name,
        replace(view.rollout, deployments=(stopped, *others)),
        before=view.rollout,
        revision=view.progress.revision if view.progress else Revision(0),
        service_revision=view.desired.revision,
    )
    return Change(environment, offer)


def delete(state: ClusterState, environment: Environment, *, force: bool) -> Change:
    """Without force the tasks run on. They stay in the index of the INACTIVE service, so that a later
    environment of this name replaces them instead of running beside them."""
    view = service_of(state, environment)
    if view is None or view.desired is None:
        return Change(None)
    ended = replace(view.service, status=ServiceStatus.DRAINING, desired_count=0)
    if not force:
        ended = replace(ended, status=ServiceStatus.INACTIVE, deployments=())
    return Change(None, offers.change_service(view.cluster, view.service, ended, view.desired.revision))
