"""Applies a Marathon deployment's actions to services, and checks those services' readiness. PURE."""

import random
from collections.abc import Iterator, Mapping
from dataclasses import replace

from cluster import offers
from cluster.autoscaling.scaling import scaled
from cluster.kinds import Kind
from cluster.records import Deployment, RolloutState, Service, ServiceStatus, deployment_id
from cluster.records.marathon import App, AppAction, AppDeployment, AppVersion, Verb
from cluster.state import At, ClusterState, ServiceView
from journal.offers import Offer
from schedulers.service.rolling import keeps
from schedulers.service.view import goal_of, still_needed, tasks_of


def app_of(state: ClusterState, cluster: str, name: str) -> App | None:
    at = state.records(Kind.APP, cluster).get(name)
    return at.record if at else None


def service_of(state: ClusterState, cluster: str, name: str) -> ServiceView | None:
    """Return an app's service; None if there is no such app, or its service was deleted."""
    app, view = app_of(state, cluster, name), state.service(cluster, name)
    if app is None or view is None or view.service.status is not ServiceStatus.ACTIVE:
        return None
    return view if view.service.created_at == app.service_created_at else None


def versions_of(state: ClusterState, cluster: str, name: str) -> list[AppVersion]:
    """Return an app's versions, the newest first."""
    versions = (at.record for at in state.records(Kind.APP_VERSION, cluster, name).values())
    return sorted(versions, key=lambda each: -each.version)


def version_of(state: ClusterState, cluster: str, name: str, version: int) -> AppVersion | None:
    at = state.records(Kind.APP_VERSION, cluster, name).get(str(version))
    return at.record if at else None


def deployments_of(state: ClusterState, cluster: str) -> Mapping[str, At[AppDeployment]]:
    """Return the deployments that are under way, by id."""
    records = state.records(Kind.APP_DEPLOYMENT, cluster)
    return {name: at for name, at in records.items() if not at.record.has_succeeded}


def with_version(
    state: ClusterState, view: ServiceView, version: AppVersion, verb: Verb, now: float, rng: random.Random
) -> Service:
    """Return a service as a version wants it. What an app cannot describe stays, such as target groups."""
    before = view.service
    keeps_count = verb is Verb.RESTART and scaled(state, view.cluster, view.name) is not None
    service = replace(
        before,
        task_definition=version.task_definition,
        desired_count=before.desired_count if keeps_count else version.instances,
        placement_constraints=version.placement_constraints,
        placement_strategy=version.placement_strategy,
        deployment_configuration=replace(
            before.deployment_configuration,
            minimum_healthy_percent=version.minimum_healthy_percent,
            maximum_percent=version.maximum_percent,
        ),
        confined=before.confined or version.confined,
    )
    if before.primary and verb is not Verb.RESTART and service.task_definition == before.task_definition:
        return service
    latest = Deployment(
        id=deployment_id(rng.getrandbits(63)),
        task_definition=service.task_definition,
        capacity_provider_strategy=service.capacity_provider_strategy,
        created_at=now,
        updated_at=now,
        launch_type=service.launch_type,
        load_balancers=service.load_balancers,
        membership=before.primary.membership if before.primary else None,
        extra=before.primary.extra if before.primary else {},
    )
    return replace(service, deployments=(latest, *still_needed(state, view)))


def changing(view: ServiceView, service: Service) -> Offer:
    assert view.desired is not None
    return offers.change_service(view.cluster, view.service, service, view.desired.revision)


def applying(
    state: ClusterState, cluster: str, action: AppAction, now: float, rng: random.Random
) -> Offer | None:
    """Return the offer that applies an action; None if its service or its version is gone."""
    view = service_of(state, cluster, action.service)
    if view is None:
        return None
    if action.verb is Verb.STOP:
        return changing(view, replace(view.service, desired_count=0))
    version = version_of(state, cluster, action.service, action.version)
    return changing(view, with_version(state, view, version, action.verb, now, rng)) if version else None


def ready_at(state: ClusterState, view: ServiceView, now: float) -> float | None:
    """Return ``now`` if a service has exactly its desired tasks, all current and healthy. Otherwise return
    when time alone may change that, or None.

    The rollout's ``steady`` would not do: after a change of the count it is true until the next step.
    """
    service = view.service
    tasks = tasks_of(state, view.cluster, service, lambda _disconnected: True, now)
    goal = goal_of(service, service.desired_count)
    rollout = view.rollout.deployment(goal.primary)
    is_complete = rollout is not None and rollout.rollout_state is RolloutState.COMPLETED
    is_healthy = all(keeps(member, goal) and member.healthy for member in tasks.members)
    return now if is_complete and is_healthy and len(tasks.members) == goal.desired else tasks.changes_at


def deleting(state: ClusterState, cluster: str, name: str) -> Iterator[Offer]:
    """Yield the offer that deletes a removed app's service, if it still has one."""
    if (view := service_of(state, cluster, name)) and view.desired:
        has_tasks = bool(state.service_index(cluster, name))
        yield offers.delete_service(
            cluster, view.service, view.desired.revision, has_tasks=has_tasks, at=state.revision
        )
