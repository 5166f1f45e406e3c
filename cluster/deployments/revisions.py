"""A service revision: the settings that change only with a deployment, and that a rollback restores. PURE.

The service's record has those of the PRIMARY deployment. They are copied to it when another takes its place,
so it does not matter which API, or which release, made it.
"""

from dataclasses import replace
from typing import Any

from cluster.network.aliases import aliases_of, asked_for, connect_of, namespace_of
from cluster.network.names import registries_of
from cluster.network.targets import group_of_arn, has_group
from cluster.records import Deployment, Service, TaskDefinition
from cluster.records.preparations import NOT_PREPARED
from cluster.state import ClusterState, ServiceView
from cluster.status.lifecycle import progress_of, rolled_back_from

REGISTRIES = "serviceRegistries"
_CONNECT = "serviceConnectConfiguration"
_PLATFORM = "platformVersion"
_IN_EXTRA = ("networkConfiguration", _CONNECT, REGISTRIES)


def as_deployed(service: Service) -> Deployment:
    """Return the PRIMARY deployment with the service's present settings."""
    primary = service.deployments[0]
    settings = {name: service.extra.get(name) for name in _IN_EXTRA} | {_PLATFORM: service.platform_version}
    extra = {name: value for name, value in {**primary.extra, **settings}.items() if value}
    return replace(
        primary,
        launch_type=service.launch_type,
        capacity_provider_strategy=service.capacity_provider_strategy,
        load_balancers=service.load_balancers,
        extra={REGISTRIES: [], **extra},
    )


def with_primary(service: Service, **changes: Any) -> Service:
    return replace(
        service, deployments=(replace(service.deployments[0], **changes), *service.deployments[1:])
    )


def kept_digests(state: ClusterState, before: Service, definition: TaskDefinition) -> dict[str, str]:
    """Return the digests of the images that a new definition names as the service's deployments do.

    So a change of anything else is no upgrade, wherever a tag has moved meanwhile.
    """
    wanted, digests = {(it.name, it.image) for it in definition.container_definitions}, dict[str, str]()
    for deployment in reversed(before.deployments):
        at = state.definition(deployment.task_definition)
        if at is not None and at.record.runtime_platform == definition.runtime_platform:
            same = {it.name for it in at.record.container_definitions if (it.name, it.image) in wanted}
            digests |= {name: digest for name, digest in deployment.image_digests.items() if name in same}
    return digests


def digests_by_image(
    state: ClusterState, others: list[Service], definition: TaskDefinition
) -> dict[str, str]:
    """The same for a new service, from the containers of other services, whatever their names."""
    known: dict[str, str] = {}
    for primary in (service.primary for service in others if service.primary):
        at, digests = state.definition(primary.task_definition), primary.image_digests
        if at is not None and at.record.runtime_platform == definition.runtime_platform:
            pinned = (container for container in at.record.container_definitions if container.name in digests)
            known |= {container.image: digests[container.name] for container in pinned}
    containers = definition.container_definitions
    return {container.name: known[container.image] for container in containers if container.image in known}


def resumed(state: ClusterState, view: ServiceView, new: Service) -> Service:
    """Return a newly deployed service. If that only takes back a release which never got to stop a task, as
    after a mistyped tag or a failed migration, the deployment that still runs is PRIMARY again."""
    known, wanted = progress_of(view), as_deployed(new)
    is_unprepared = view.rollout.preparing or known.last_failure.startswith(NOT_PREPARED)
    awaits_others = (view.service.starts_after or view.service.outgoing) and not known.is_released
    last = rolled_back_from(view) or view.service.primary
    drops_command = last is not None and last.before and not wanted.before
    if not drops_command and (known.was_running or not (is_unprepared or awaits_others)):
        return new
    unstarted = last.id if last and drops_command else known.id
    running = {task.task.started_by for task in state.service_tasks(view.cluster, view.name)}

    def content(deployment: Deployment) -> tuple[object, ...]:
        at = state.definition(deployment.task_definition)
        accidental = ("revision", "registeredAt", "registeredBy", "status", "deregisteredAt")
        fields = {
            name: it for name, it in (at.record.to_map() if at else {}).items() if name not in accidental
        }
        settings = deployment.load_balancers, deployment.capacity_provider_strategy, deployment.extra
        return fields, deployment.release[1], *settings

    for back in new.deployments[1:]:
        has_digests = wanted.image_digests in ({}, back.image_digests)
        if running == {back.id} != {unstarted} and has_digests and content(back) == content(wanted):
            others = (it for it in new.deployments[1:] if it.id != back.id)
            restored = replace(
                back, task_definition=wanted.task_definition, rolls_back="", updated_at=wanted.updated_at
            )
            return replace(new, deployments=(restored, *others))
    return new


def rolled_back(service: Service, back: Deployment, now: float) -> Service:
    """Return a service with one of its older deployments PRIMARY again, and with that one's settings.

    Data of 0.2.0: the registries of ``back`` are not known, and the present ones stay.
    """
    failed = as_deployed(service)
    others = (it for it in service.deployments[1:] if it.id != back.id)
    settings = {REGISTRIES: failed.extra[REGISTRIES], **back.extra}
    extra = {name: value for name, value in service.extra.items() if name not in _IN_EXTRA}
    return replace(
        service,
        deployments=(replace(back, rolls_back=failed.id, updated_at=now), failed, *others),
        task_definition=back.task_definition,
        launch_type=back.launch_type,
        capacity_provider_strategy=back.capacity_provider_strategy,
        load_balancers=back.load_balancers,
        platform_version=str(settings.get(_PLATFORM) or ""),
        extra=extra | {name: settings[name] for name in _IN_EXTRA if settings.get(name)},
    )


def without_lost_names(
    state: ClusterState, cluster: str, failed: Service, restored: Service
) -> tuple[Service, list[str]]:
    """Return a rolled-back service without the names that it cannot have again, and why not.

    If none of its registries is left, those of the failed release stay: they are what replaced them.
    """
    extra, reasons = dict(restored.extra), []
    entries, present = registries_of(restored), registries_of(failed)
    gone = [it for it in entries if it.registry not in state.names.registries and it not in present]
    if gone and state.names.namespaces:  # without any, registries are only stored
        left = [given for given, it in zip(extra[REGISTRIES], entries, strict=True) if it not in gone]
        extra[REGISTRIES] = left or failed.extra.get(REGISTRIES, [])
        reasons += [f"registry {it.registry} no longer exists" for it in gone]
    if (connect := connect_of(restored)) and connect != connect_of(failed):
        name, namespace = restored.service_name, namespace_of(state, cluster, connect)
        others = [it for it in aliases_of(state) if (it.cluster, it.service) != (cluster, name)]
        ports = []
        for port in connect.services:
            free, aliases = [], asked_for(cluster, name, namespace, replace(connect, services=(port,)))
            for given, alias in zip(port.client_aliases, aliases, strict=True):
                if any(map(alias.collides_with, others)):
                    reasons.append(f"another service now has the alias {alias.name}:{alias.port}")
                else:
                    free.append(given)
            ports.append(replace(port, client_aliases=tuple(free)))
        if tuple(ports) != connect.services:
            extra[_CONNECT] = replace(connect, services=tuple(ports)).to_map()
    if not reasons:
        return restored, []
    return _into_primary(replace(restored, extra=extra)), reasons


def without_lost_groups(state: ClusterState, failed: Service, restored: Service) -> tuple[Service, list[str]]:
    """Return a rolled-back service without the target groups that were deleted, and the reasons.

    The failed release's groups for the same container and port take their place, whatever their target
    type: either type carries traffic.
    """
    entries, present = restored.load_balancers, failed.load_balancers
    changed = (it for it in entries if it.target_group_arn and it not in present)
    gone = [it for it in changed if not has_group(state, it.target_group_arn)]
    if not gone or not state.balancers:  # without any, target groups are only stored
        return restored, []
    ports = {(it.container_name, it.container_port) for it in gone}
    kept = [it for it in entries if it not in gone]
    kept += [it for it in present if it not in entries and (it.container_name, it.container_port) in ports]
    reasons = [f"target group {group_of_arn(it.target_group_arn)} no longer exists" for it in gone]
    return _into_primary(replace(restored, load_balancers=tuple(kept))), reasons


def _into_primary(service: Service) -> Service:
    return replace(service, deployments=(as_deployed(service), *service.deployments[1:]))
