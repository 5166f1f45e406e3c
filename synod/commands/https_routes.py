"""The routes that a Compose project asks for by a label, as a part of ``synod apply``.

They are checked before the project changes, and made after it: an interrupted apply is completed by the next.
Their rules have the project's tag, so those of ``synod expose`` are left alone. No task is replaced for them.
"""

from collections.abc import Collection, Iterator
from dataclasses import replace

from cluster.deployments.projects import is_active, projects_of, service_name, services_of
from cluster.network.https import secured_routes, secured_rules, settings_of
from cluster.network.targets import balanced_services, group_of_arn, used_groups
from cluster.records import Tag, TaskDefinition
from cluster.state import ClusterState, ServiceView
from synod.api.aws.errors import ApiError
from synod.api.console.viewer import BALANCERS
from synod.api.ecs.amended import update_amended
from synod.api.elbv2.moves import PROJECT_TAG, destinations_of, is_moving
from synod.apply.history import labels_of
from synod.apply.steps import CREATE, REMOVE, UPDATE, Step
from synod.commands import expose
from synod.commands.expose import Exposure
from synod.commands.removal import exposed_groups
from synod.commands.services import permitted_service
from synod.commands.session import Failed, Misused, Rejected, Session, validating
from synod.compose.https import LABEL, sites_in
from synod.compose.project import Member, ProjectSpec

Place = tuple[str, int]
"""A host and its port."""


async def check(session: Session, cluster: str, spec: ProjectSpec, team: str) -> None:
    """Refuse routes that cannot be made."""
    if not (wishes := _wishes(cluster, spec)):
        return
    await session.permissions.require_all(BALANCERS)
    call, taken = await session.context(), {port for _, port in wishes}
    state = call.state
    taken.add(settings_of(state).http_port)
    for member in spec.members:
        for container in _definition(member).container_definitions:
            if published := taken & {
                mapping.host_port for mapping in container.port_mappings if mapping.protocol == "tcp"
            }:
                why = f"{member.name} publishes port {min(published)}, which the balancers need for {LABEL}"
                raise Misused(why, 'Give only the container\'s port, as in `ports: ["80"]`.')
    for member, wish in wishes.values():
        await expose.check_route(
            session, call, wish, cluster, _group(session, state, cluster, spec, member, wish, team)
        )
    if not state.balancer_processes:
        session.note(expose.NO_BALANCER)


def stalled_move(session: Session, state: ClusterState, view: ServiceView) -> tuple[str, str]:
    """Return why a route does not leave a service, and its destination; both empty if it may yet."""
    for (host, port), group in _routes_of(state, f"{view.cluster}/{view.service.project}"):
        for heir in balanced_services(state).get(group, ()) if host in view.service.outgoing else ():
            try:
                if group != view.service.outgoing[host] and not expose.is_in_grace(session, state, heir):
                    expose.is_served(state, port, group)
            except Failed as error:
                return f"{host} stays with {view.name}, and not {heir.name}: {error}", heir.name
    return "", ""


async def apply(session: Session, cluster: str, spec: ProjectSpec, *, dry_run: bool) -> list[Step]:
    """Make, move and remove a project's routes; return what that changes.

    Raises ``Rejected`` if a later apply has asked for other routes meanwhile: those must not be undone.
    """
    if dry_run:
        return await _apply(session, cluster, spec, dry_run=True)
    try:
        steps = await _apply(session, cluster, spec, dry_run=False)
    except ApiError:  # the later apply may have removed a service
        await _require_latest(session, cluster, spec)
        raise
    await _require_latest(session, cluster, spec)
    return steps


async def _require_latest(session: Session, cluster: str, spec: ProjectSpec) -> None:
    project, idle = projects_of((await session.feed()).state, cluster).get(spec.name), _idle(spec)
    members = (member for member in project.record.members if member.service not in idle) if project else ()
    labels = {service_name(spec.name, member.name): member.https for member in spec.members if member.https}
    if labels_of(members) != labels:
        raise Rejected(
            f"another command has changed project {spec.name} and its routes since this one changed it",
            "Apply the file that you want again.",
        )


def _idle(spec: ProjectSpec) -> set[str]:
    """Return the services of profiles that are not active."""
    inactive = {service_name(spec.name, name) for name in spec.inactive} | {*spec.inactive}
    return inactive - {service_name(spec.name, member.name) for member in spec.members}


async def _apply(session: Session, cluster: str, spec: ProjectSpec, *, dry_run: bool) -> list[Step]:
    call, wishes, steps = await session.context(), _wishes(cluster, spec), []
    before = dict(_routes_of(call.state, f"{cluster}/{spec.name}"))
    served = dict(_routes_of(call.state))
    for place, (member, wish) in wishes.items():
        name = service_name(spec.name, member.name)
        if dry_run:
            group = _group(session, call.state, cluster, spec, member, wish, "")
        else:
            await _require_latest(session, cluster, spec)
            view = await permitted_service(session, cluster, name, "UpdateService")
            group = await expose.expose(session, call, view, wish)
            if any(host == wish.host and is_moving(rule) for host, rule in secured_routes(call.state)):
                session.note(f"synod: {wish.host} moves to {name} once that is healthy: see `synod lb list`")
        if served.get(place) != group:
            steps.append(_step(place, UPDATE if place in before else CREATE))
    kept = {group for name in _idle(spec) for group in _groups_of(call.state, cluster, name)}
    for (host, port), group in before.items():
        if (host, port) not in wishes and group not in kept:
            steps.append(_step((host, port), REMOVE))
            if not dry_run:
                await _require_latest(session, cluster, spec)
                await expose.remove_route(session, call, Exposure(port, host), spec.name, {group})
    if not dry_run:
        await delete_left_groups(session, cluster, spec.name, before.values())
    return steps


async def delete_left_groups(
    session: Session, cluster: str, project: str, former: Collection[str] = ()
) -> None:
    """Delete the groups that a project's routes have left, also by a move that ended after its apply."""
    state = (await session.context()).state
    if former or any(_routes_of(state, f"{cluster}/{project}")):
        exposed = (
            group for view in services_of(state, cluster, project) for group in exposed_groups(state, view)
        )
        views = filter(is_active, services_of(state, cluster, project))
        outgoing = {group for view in views for group in view.service.outgoing.values()}  # not yet
        for group in sorted({*former, *exposed} - used_groups(state) - outgoing):
            await _leave(session, cluster, project, group)


def _step(place: Place, action: str) -> Step:
    return Step("route", "https://{}:{}".format(*place), action, "")


def _wishes(cluster: str, spec: ProjectSpec) -> dict[Place, tuple[Member, Exposure]]:
    wishes: dict[Place, tuple[Member, Exposure]] = {}
    owners: dict[str, str] = {}
    for member in spec.members:
        with validating(member.name):
            sites = sites_in(member.https)
        for host, port, container_port in sites:
            if host in owners:
                raise Misused(f"{LABEL}: {host} is named twice, by {owners[host]} and {member.name}")
            owners[host] = member.name
            wish = Exposure(port, host, container_port=container_port, https=True)
            wishes[host, port] = member, replace(wish, project=f"{cluster}/{spec.name}")
    return wishes


def _definition(member: Member) -> TaskDefinition:
    with validating(member.name):
        return TaskDefinition.from_map({**member.definition, "revision": 1})


def _group(
    session: Session,
    state: ClusterState,
    cluster: str,
    spec: ProjectSpec,
    member: Member,
    wish: Exposure,
    team: str,
) -> str:
    """Return the name of the target group that a member has, or will have."""
    ports = expose.tcp_ports(_definition(member))
    fitting = [pair for pair in ports if wish.container_port in (None, pair[1])]
    if len(fitting) != 1:
        hint = f'List it as in `ports: ["80"]`. Of several, choose one as in `{LABEL}: {wish.host}=80`.'
        raise Misused(f"{member.name}: {LABEL} needs one port of the container to send {wish.host} to", hint)
    teams = [view.service.team for view in services_of(state, cluster, spec.name) if is_active(view)]
    team = max(teams) if teams else session.permissions.payer(state, cluster, team).team
    return expose.group_name(cluster, service_name(spec.name, member.name), team, *fitting[0], wish)


def _routes_of(state: ClusterState, project: str = "") -> Iterator[tuple[Place, str]]:
    """Yield the routes that have a project's tag, or else all, with their groups."""
    for listener in (at.record for at in state.listeners.values()):
        for host, rule in secured_rules(listener):
            is_meant = not project or Tag(key=PROJECT_TAG, value=project) in rule.tags
            if is_meant and len(groups := destinations_of(rule)) == 1:
                yield (host, listener.port), groups[0]


def _groups_of(state: ClusterState, cluster: str, service: str) -> set[str]:
    view = state.service(cluster, service)
    return {group_of_arn(entry.target_group_arn) for entry in view.service.load_balancers} if view else set()


async def _leave(session: Session, cluster: str, project: str, group: str) -> None:
    """Delete a group that has lost its last route, and take its service out of it."""
    call = await session.context()
    for view in list(filter(is_active, services_of(call.state, cluster, project))):
        entries = view.service.load_balancers
        if len(kept := [one for one in entries if group_of_arn(one.target_group_arn) != group]) < len(
            entries
        ):
            params = {"loadBalancers": [entry.to_map() for entry in kept]}
            await update_amended(call, view, params, expose.in_place, session.permissions.require_all)
    await expose.delete_unused(session, call, group)
