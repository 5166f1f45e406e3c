"""Rolls a service back as ``synod service rollback`` does: to the image digests that ran, not to tags.

UpdateService has no parameter for digests, so this is a route of its own, with that call's permissions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from api.auth.policy.needs import Need
from api.aws.errors import invalid, translate
from api.console import wire
from api.console.rows import Json
from api.core.calls import Call
from api.core.routes import Visit
from api.ecs.balancing import following
from api.ecs.find import definition_of
from api.ecs.rights import RIGHTS, checking_logs
from api.ecs.services import update_service
from api.secretsmanager.lookup import exactly
from cluster.deployments.rollback import NothingEarlier, digests_of, previous_release
from cluster.state import ServiceView

UPDATE = "UpdateService"


async def respond(visit: Visit) -> Json:
    """GET says what the service ``id`` would go back to. POST goes there, or to the definition ``to``."""
    viewer, name = wire.viewer_of(visit), wire.name(visit, "id")
    is_change = visit.request.method == "POST"
    visit.require(viewer.on("services", name, f"ecs:{UPDATE}") if is_change else viewer.on("services", name))
    state = await visit.api.live.latest()
    view = state.service(viewer.cluster, name)
    if view is None:
        raise wire.not_found(f"service {name}")
    if is_change and (named := visit.request.query.get("to")):
        definition = definition_of(state, viewer.arns, named).name
        if definition == view.service.task_definition:
            return {"definition": definition, "isSame": True}
        digests = await digests_of(visit.api.journal, view, definition)
    else:
        with translate(NothingEarlier, invalid, "There is nothing to roll back to: {}."):
            back = await previous_release(visit.api.journal, view)
        definition, digests = back.task_definition, back.image_digests
    if is_change:
        call = wire.call_of(visit)

        async def require(needs: Iterable[Need]) -> None:
            visit.require(*[await exactly(call, need) for need in needs])

        await redeploy(call, view, definition, digests, require)
    return {"definition": definition, "isSame": definition == view.service.task_definition}


async def redeploy(
    call: Call[Any],
    view: ServiceView,
    definition: str,
    digests: Mapping[str, str],
    require: Callable[[Iterable[Need]], Awaitable[None]],
) -> None:
    """Deploy a task definition with these image digests, if ``require`` allows that UpdateService."""
    params: Json = {"cluster": view.cluster, "service": view.name, "taskDefinition": definition}
    entries, at = view.service.load_balancers, call.state.definition(definition)
    if at is not None and (moved := following(entries, at.record)) != entries:
        params["loadBalancers"] = [entry.to_map() for entry in moved]
    call = replace(call, operation=UPDATE, params={**params, "forceNewDeployment": True})
    await require(RIGHTS[UPDATE](call))
    await checking_logs(partial(update_service, image_digests=digests))(call)
