"""The operation of ``synod service rm``."""

from __future__ import annotations

from api.commands.expose import close_routes
from api.commands.services import is_inactive, listed, permitted_service, progress_lines
from api.commands.session import Json, Rejected, Session
from api.commands.waiting import wait_showing
from cluster.state import ClusterState, ServiceView


async def delete_services(
    session: Session, *, cluster: str, names: tuple[str, ...], force: bool = False, wait: bool = False
) -> Json:
    """Call ECS's DeleteService for each, and remove its routes. None is deleted unless all can be."""
    views = [
        await permitted_service(session, cluster, name, "DeleteService") for name in dict.fromkeys(names)
    ]
    for view in views:
        if view.service.is_replica and (count := view.service.desired_count) and not force:
            hint = f"Run `synod service scale {view.name} 0` first, or stop its tasks with --force."
            raise Rejected(f"service {view.name} has a desired count of {count}", hint)
    for view in views:
        await close_routes(session, view)  # first, so that an interrupted command can be run again
        await session.call("ecs", "DeleteService", {"cluster": cluster, "service": view.name, "force": force})
    await session.warn_no_scheduler()

    def remaining(state: ClusterState) -> list[ServiceView]:
        return [now for view in views if (now := state.service(cluster, view.name))]

    state = await wait_showing(
        session,
        lambda state: not wait or all(map(is_inactive, remaining(state))),
        lambda state: progress_lines(state, cluster, names),
    )
    return listed(state, cluster, remaining(state))
