"""Selects the services that keep their current tasks while an apply moves an HTTPS label away from them.

The offer marks them (``Service.outgoing``), and ``synod.api.elbv2.outgoing`` lets them go once the routes
have moved. So a command that is killed leaves the old tasks serving.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from cluster.deployments.projects import is_active
from cluster.network.https import secured_routes, serving_balancers
from cluster.network.targets import entries_of, group_of_arn
from cluster.records import LoadBalancer, Rule, Tag, TaskDefinition
from cluster.state import ServiceView
from cluster.storage.handover import Handover
from synod.api.ecs.balancing import following
from synod.api.elbv2.moves import PROJECT_TAG, groups_of, is_moving, may_answer
from synod.apply.draft import Draft
from synod.compose.https import sites_in


class AvoidableGap(Exception):
    """An apply would leave a host unavailable, which two applies would not."""


def outgoing(draft: Draft, moves: Handover) -> dict[str, dict[str, str]]:
    """Return ``Service.outgoing`` by service, and note each gap that cannot be avoided.

    Raises ``AvoidableGap``, except in a rollback.
    """
    heirs, views = _heirs(draft), {view.name: view for view in draft.views if is_active(view)}
    result = {name: dict(view.service.outgoing) for name, view in views.items() if name not in heirs.values()}
    owners = {group: view for view in views.values() for group in _groups_of(view)}
    for host, rule in _routes(draft) if serving_balancers(draft.state) else ():
        for place, group in enumerate(groups_of(rule)):
            view, heir = owners.get(group), heirs.get(host)
            if view is None or heir in (None, view.name) or not _has_replicas(draft, heir):
                continue
            # One that a route is moving to may be given the requests at any moment.
            if not (is_moving(rule) and place) and not may_answer(draft.state, group):
                continue
            if why := _obstacle(draft, moves, view, heirs, heirs[host]):
                if not place and _stops_serving(draft, view, group):
                    gap = f"{host} is unavailable until {heir} is healthy, because {view.name} {why}"
                    _accept(draft, gap, is_avoidable=view.name not in draft.plan.givers)
            else:
                result[view.name][host] = group

    def needs(name: str) -> Iterable[str]:
        return (it.service for it in views[name].service.starts_after) if name in views else ()

    for name, hosts in list(result.items()):  # without its backends, it would serve errors
        for backend in (_reached(name, needs) & views.keys()) - draft.members.keys() if hosts else ():
            if not any(_obstacle(draft, moves, views[backend], heirs, it) for it in draft.members):
                result[backend] = hosts | result[backend]
    return {
        name: hosts
        for name, hosts in result.items()
        if hosts and name not in moves.given_up and name not in moves.awaited
    }


def _obstacle(draft: Draft, moves: Handover, view: ServiceView, heirs: Mapping[str, str], heir: str) -> str:
    """Return why a service's tasks cannot run on until another's are healthy; "" if they can."""

    def needs(name: str) -> Iterable[str]:
        return (it.service for it in draft.members[name].starts_after) if name in draft.members else ()

    if view.name in moves.given_up or view.name in moves.awaited:
        return "hands its data on, which must not have two writers"
    if view.name in heirs.values():
        return "has a label of its own"
    awaited, present = (
        _reached(heir, needs) & draft.wanted.keys(),
        draft.state.definition(view.service.task_definition),
    )
    if view.name in awaited:
        return "is updated first"
    for name in sorted(awaited):
        if present and (ports := _host_ports(present.record) & _host_ports(draft.wanted[name])):
            return f"publishes port {min(ports)} too"
    return ""


def _accept(draft: Draft, gap: str, *, is_avoidable: bool) -> None:
    if is_avoidable and not draft.wishes.releases:
        raise AvoidableGap(gap)
    if gap not in draft.plan.notes:
        draft.plan.notes.append(gap)


def _stops_serving(draft: Draft, view: ServiceView, group: str) -> bool:
    """Otherwise its update is an ordinary release, with the ``update_config`` that it has chosen."""
    wanted = draft.wanted.get(view.name)
    entries = (it for it in entries_of(view.service) if group_of_arn(it.target_group_arn) == group)
    return wanted is None or not any(_has_port(wanted, entry) for entry in entries)


def entries_left(draft: Draft, view: ServiceView) -> dict[str, Any]:
    """Return the parameter ``loadBalancers`` of a member that no longer has a port which its label led to."""
    wanted, heirs, present = draft.wanted[view.name], _heirs(draft), view.service.load_balancers
    routes = [(group, heirs.get(host)) for host, rule in _routes(draft) for group in groups_of(rule)]
    entries = []
    for entry, moved in zip(present, following(present, wanted), strict=True):
        takers = {heir for group, heir in routes if group == group_of_arn(entry.target_group_arn)}
        if not takers or _has_port(wanted, entry):
            entries.append(entry)
        elif view.name in takers:
            entries.append(moved)
    return {} if tuple(entries) == present else {"loadBalancers": [entry.to_map() for entry in entries]}


def _heirs(draft: Draft) -> dict[str, str]:
    """Return by host the service that is to have it."""
    return {site.host: name for name, member in draft.members.items() for site in sites_in(member.https)}


def _routes(draft: Draft) -> Iterator[tuple[str, Rule]]:
    tag = Tag(key=PROJECT_TAG, value=f"{draft.cluster}/{draft.spec.name}")
    return ((host, rule) for host, rule in secured_routes(draft.state) if tag in rule.tags)


def _groups_of(view: ServiceView) -> set[str]:
    return {group_of_arn(entry.target_group_arn) for entry in entries_of(view.service)}


def _has_replicas(draft: Draft, name: str | None) -> bool:
    return name is not None and draft.members[name].service.get("desiredCount") != 0


def _has_port(definition: TaskDefinition, entry: LoadBalancer) -> bool:
    containers = (it for it in definition.container_definitions if it.name == entry.container_name)
    return any(port.container_port == entry.container_port for it in containers for port in it.port_mappings)


def _host_ports(definition: TaskDefinition) -> set[int]:
    claim = definition.claim()
    return {*claim.ports, *claim.ports_udp}


def _reached(start: str, successors: Callable[[str], Iterable[str]]) -> set[str]:
    """Return a name and all that it leads to."""
    reached, unvisited = {start}, [start]
    while unvisited:
        new = set(successors(unvisited.pop())) - reached
        reached |= new
        unvisited += new
    return reached
