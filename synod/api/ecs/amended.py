"""Runs CreateService and UpdateService, with their usual checks, plus changes that have no parameter."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from cluster.deployments import steering
from cluster.deployments.before import project_command
from cluster.deployments.revisions import resumed, with_primary
from cluster.records import Deployment, Service
from cluster.state import ServiceView
from cluster.status.lifecycle import precedes
from synod.api.auth.policy.needs import Need
from synod.api.core.calls import Call
from synod.api.ecs.balancing import following
from synod.api.ecs.rights import RIGHTS, checking_logs
from synod.api.ecs.services import Amend, create_service, update_service

CREATE, UPDATE = "CreateService", "UpdateService"
Require = Callable[[Iterable[Need]], Awaitable[None]]


async def create_amended(
    call: Call[Any], params: Mapping[str, Any], amend: Callable[[Service], Service], require: Require
) -> None:
    call = replace(call, operation=CREATE, params=params)
    await require(RIGHTS[CREATE](call))
    await checking_logs(partial(create_service, amend=amend))(call)


async def update_amended(
    call: Call[Any], view: ServiceView, params: Mapping[str, Any], amend: Amend | None, require: Require
) -> None:
    call = replace(call, operation=UPDATE, params={**params, "cluster": view.cluster, "service": view.name})
    await require(RIGHTS[UPDATE](call))
    await checking_logs(partial(update_service, amend=amend))(call)


async def redeploy(call: Call[Any], view: ServiceView, release: Deployment, require: Require) -> None:
    """Deploy what an earlier deployment ran: its digests, not its tags.

    If that still runs beside a staged release, it only gets its requests back. A definition that has never
    run is no way around the command before a release.
    """
    if any(it.id == release.id for it in view.service.deployments) and steering.give_up(view, call.now()):
        await require(
            RIGHTS[UPDATE](
                replace(call, operation=UPDATE, params={"cluster": view.cluster, "service": view.name})
            )
        )
        await call.commit(
            lambda state: steering.give_up(state.service(view.cluster, view.name) or view, call.now())
        )
        return

    def amend(_before: Service, new: Service) -> Service:
        owed = release.before if release.id else new.deployments[0].before
        return resumed(call.state, view, as_release(new, replace(release, before=owed)))

    migrated = (deployment for deployment in view.service.deployments if not deployment.before)
    is_new = not (release.id or any(precedes(release.task_definition, it.task_definition) for it in migrated))
    needs_command = is_new and project_command(call.state, view)
    await update_amended(
        call, view, to_redeploy(call, view, release), None if needs_command else amend, require
    )


def to_redeploy(call: Call[Any], view: ServiceView, release: Deployment) -> dict[str, Any]:
    """Return the parameters of UpdateService."""
    params: dict[str, Any] = {"taskDefinition": release.task_definition, "forceNewDeployment": True}
    entries, at = view.service.load_balancers, call.state.definition(release.task_definition)
    if at is not None and (moved := following(entries, at.record)) != entries:
        params["loadBalancers"] = [entry.to_map() for entry in moved]
    return params


def as_release(service: Service, release: Deployment) -> Service:
    present, files = service.deployments[0].project_files, release.project_files
    files = present if files and present and files.content == present.content else files and files.outdated()
    return with_primary(
        service, image_digests=release.image_digests, project_files=files, staging=None, before=release.before
    )


def with_digests(digests: Mapping[str, str], before: Service, new: Service) -> Service:
    """An ``Amend`` for a change that is not meant as an upgrade."""
    return with_primary(new, image_digests=digests) if is_deployed(before, new) else new


def is_deployed(before: Service, new: Service) -> bool:
    return new.primary is not None and (before.primary is None or before.primary.id != new.primary.id)
