"""Rolls a service back as ``synod service rollback`` does: to the image digests that ran, not to tags.

UpdateService has no parameter for digests, so this is a route of its own, with that call's permissions.
"""

from collections.abc import Iterable

from cluster.deployments.rollback import NothingEarlier, as_it_ran, previous_release
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import invalid, translate
from synod.api.console import wire
from synod.api.console.rows import Json
from synod.api.core.routes import Visit
from synod.api.ecs.amended import UPDATE, redeploy
from synod.api.ecs.find import definition_of
from synod.api.secretsmanager.lookup import exactly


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
        back = await as_it_ran(visit.api.journal, view, definition)
    else:
        with translate(NothingEarlier, invalid, "There is nothing to roll back to: {}."):
            back = await previous_release(visit.api.journal, view)
        definition = back.task_definition
    if is_change:
        call = wire.call_of(visit)

        async def require(needs: Iterable[Need]) -> None:
            visit.require(*[await exactly(call, need) for need in needs])

        await redeploy(call, view, back, require)
    return {"definition": definition, "isSame": definition == view.service.task_definition}
