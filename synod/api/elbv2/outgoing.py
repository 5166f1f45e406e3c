"""Releases the services that an apply kept until their routes have moved: see ``synod.apply.routes``."""

from collections.abc import Iterable
from dataclasses import replace

from cluster import keys, offers
from cluster.controller import ALL, Context, Controller, Key, Result
from cluster.deployments.projects import is_active, projects_of
from cluster.keys import Parsed
from cluster.kinds import Kind
from cluster.network.https import hosts_of, lagging_balancers
from cluster.network.targets import balanced_services, group_of_arn, used_groups
from cluster.offers.common import delete_if
from cluster.state import ClusterState, ServiceView
from journal.offers import Offer, prefix_range
from synod.api.elbv2.moves import PROJECT_TAG, groups_of


def has_moved(state: ClusterState, host: str, group: str) -> bool:
    """Say whether no balancer sends a host's requests to a group any more."""
    for listener in (at.record for at in state.listeners.values()):
        of_projects = (rule for rule in listener.rules if any(tag.key == PROJECT_TAG for tag in rule.tags))
        rules = [rule for rule in of_projects if host in hosts_of(rule)]
        if rules and lagging_balancers(state, listener.port):
            return False
        if any(group in groups_of(rule) for rule in rules):
            return False
    return True


class OutgoingServices(Controller):
    """Its keys are the services with ``outgoing``. It deletes one that has left its project."""

    name = "outgoing-services"
    kinds = (Kind.LISTENER, Kind.SERVICE, Kind.BALANCER_PROCESS)

    def keys(self, context: Context) -> Iterable[Key]:
        views = (
            view for cluster in context.state.cluster_names() for view in context.state.services(cluster)
        )
        return [(view.cluster, view.name) for view in views if view.service.outgoing and is_active(view)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        return [(changed.cluster, changed.service)] if changed.kind is Kind.SERVICE else [ALL]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, view = context.state, context.state.service(*key)
        if view is None or view.desired is None or not (is_active(view) and view.service.outgoing):
            return Result()
        if not all(has_moved(state, host, group) for host, group in view.service.outgoing.items()):
            return Result()
        project, freed = (
            projects_of(state, view.cluster).get(view.service.project),
            replace(view.service, outgoing={}),
        )
        if project and all(member.service != view.name for member in project.record.members):
            has_tasks, kept = bool(state.service_index(*key)), set()
            change = offers.delete_service(
                view.cluster, freed, view.desired.revision, has_tasks=has_tasks, at=state.revision
            )
        else:
            kept = {group_of_arn(entry.target_group_arn) for entry in freed.load_balancers}
            change = offers.change_service(view.cluster, view.service, freed, view.desired.revision)
        same_routes = Offer((), ranges=(prefix_range(Kind.LISTENER.key()),), at=state.revision)
        return Result([offers.together(change, same_routes, *_without_groups(state, view, kept))])


def _without_groups(state: ClusterState, view: ServiceView, kept: set[str]) -> Iterable[Offer]:
    """Yield what deletes the groups that a service's routes have left, unless something else has them."""
    served = balanced_services(state)
    for group in sorted(set(view.service.outgoing.values()) - kept - used_groups(state)):
        is_own = [(it.cluster, it.name) for it in served.get(group, ())] == [(view.cluster, view.name)]
        if is_own and (at := state.target_groups.get(group)) and not state.registered_targets(group):
            yield delete_if(keys.target_group(group), at.revision, f"delete target group {group}")
