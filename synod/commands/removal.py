"""The operation of ``synod service rm``."""

import itertools
import shlex
from collections.abc import Iterator
from functools import partial

from cluster.network.targets import balanced_services, group_of_arn
from cluster.records import Listener, Rule
from cluster.state import ClusterState, ServiceView
from journal.offers import Mutation
from synod.api.aws.errors import DENIED, ApiError
from synod.api.elbv2.lookup import SERVICE, Call, change, default_rule
from synod.api.elbv2.moves import destinations_of
from synod.api.elbv2.planning import SHARED, without_rules
from synod.commands.expose import WITH_SERVICE_TAG, Exposure, delete_unused, group_name, group_resource
from synod.commands.services import is_inactive, listed, permitted_service, progress_lines
from synod.commands.session import Json, Rejected, Session
from synod.commands.waiting import wait_showing


async def delete_services(
    session: Session, *, cluster: str, names: tuple[str, ...], force: bool = False, wait: bool = False
) -> Json:
    """Call ECS's DeleteService for each, and remove the routes that were created with it.

    None is deleted unless all can be. What ``synod expose`` added stays: scripts create
    the service again in the same target group, or remove the route themselves.
    """
    views = [
        await permitted_service(session, cluster, name, "DeleteService") for name in dict.fromkeys(names)
    ]
    for view in views:
        if view.service.is_replica and (count := view.service.desired_count) and not force:
            hint = f"Run `synod service scale {view.name} 0` first, or stop its tasks with --force."
            raise Rejected(f"service {view.name} has a desired count of {count}", hint)
    for view in views:
        # First, so that an interrupted command can be run again.
        await close_routes(session, view, also_added=False)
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


async def close_routes(
    session: Session,
    view: ServiceView,
    *,
    also_added: bool = True,
    hosts_too: bool = False,
    is_quiet: bool = False,
) -> None:
    """Remove a service's own groups and their routes; ``also_added``: those of ``synod expose`` too.

    Routes for a host stay, unless ``hosts_too``: they are the claim that keeps other teams from a name that
    may still point here.
    """
    if not view.service.load_balancers:
        return
    await session.feed()
    call = await session.context()
    served = balanced_services(call.state)
    for group in exposed_groups(call.state, view):
        at = call.state.target_groups.get(group)
        if not at or any((it.cluster, it.name) != (view.cluster, view.name) for it in served.get(group, ())):
            continue
        try:
            if also_added or any(tag.key == WITH_SERVICE_TAG for tag in at.record.tags):
                await session.permissions.require(f"{SERVICE}:DeleteRule", group_resource(call, group))
                await change(call, partial(_without_routes, call, group, hosts_too))
                await delete_unused(session, call, group)
            for listener, rule in () if is_quiet else _routes_to(call.state, group):
                given = (
                    f"--{it.field.partition('-')[0]} {shlex.quote(it.values[0])}" for it in rule.conditions
                )
                command = " ".join((f"synod expose {view.name} --port {listener.port}", *given, "--remove"))
                session.note(f"synod: a route stays reserved; to give that up: {command}")
        except ApiError as error:
            if error.code != DENIED:
                raise
            session.note(f"synod: target group {group} of service {view.name} stays: {error.message}")


def exposed_groups(state: ClusterState, view: ServiceView) -> list[str]:
    """Return a service's groups that have the name that ``synod expose`` gives, and no other targets."""
    kinds = (Exposure(0), Exposure(0, tcp=True), Exposure(0, grpc=True))
    whose = view.cluster, view.name, view.service.team
    return [
        group
        for entry in view.service.load_balancers
        if (at := state.target_groups.get(group := group_of_arn(entry.target_group_arn)))
        and group in (group_name(*whose, entry.container_name or "", at.record.port, it) for it in kinds)
        and not state.registered_targets(group)
    ]


def _routes_to(state: ClusterState, group: str) -> Iterator[tuple[Listener, Rule]]:
    for listener in (at.record for at in state.listeners.values() if at.record.balancer in SHARED):
        yield from (
            (listener, it)
            for it in (*listener.rules, default_rule(listener))
            if destinations_of(it) == [group]
        )


def _without_routes(call: Call, group: str, hosts_too: bool) -> tuple[list[Mutation], None]:
    routes = _routes_to(call.state, group)
    doomed = (
        it for it in routes if hosts_too or all(each.field != "host-header" for each in it[1].conditions)
    )
    by_listener = itertools.groupby(doomed, key=lambda route: route[0])
    return [without_rules(listener, [rule for _, rule in same]) for listener, same in by_listener], None
