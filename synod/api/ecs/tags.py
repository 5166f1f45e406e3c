"""Tags of anything that has an ARN."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from cluster import offers
from cluster.fit.strategies import ANY_MACHINE
from cluster.kinds import Kind
from cluster.pools import provisioning
from cluster.records import InstanceStatus, ServiceStatus
from cluster.state import ClusterState
from journal.offers import Offer
from schedulers.service.secrets import FOLLOWS
from synod.api.auth.policy.charging import check_service_change
from synod.api.aws.errors import ApiError
from synod.api.aws.parameters import acts_on
from synod.api.aws.tags import is_reserved
from synod.api.ecs import present, providers
from synod.api.ecs.arns import Named
from synod.api.ecs.attributes import changing_settings, settings_of
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import cluster_not_found, invalid
from synod.api.ecs.find import INSTANCES, SERVICES, TASKS, Finder, tags_of
from synod.api.ecs.tasks import changing

_IN_CLUSTERS: Mapping[str, Finder[Any]] = {
    "container-instance": INSTANCES,
    "task": TASKS,
    "service": SERVICES,
}


@acts_on("resourceArn tags(key value) tagKeys", serves="TagResource UntagResource")
async def change_tags(call: Call) -> None:
    named = named_by(call)
    if reserved := sorted(filter(is_reserved, call.get("tagKeys", []))):
        raise invalid(f"tagKeys: {reserved[0]} begins with aws:, which is reserved.")

    def decide(state: ClusterState) -> Offer | None:
        record, offer_for = _find(state, named)
        tags = tags_of(call, record.tags)
        if named.kind == "service" and any(it.key == FOLLOWS and it not in record.tags for it in tags):
            check_service_change(call.who, named.cluster, record)  # the tag causes deployments
        return None if tags == record.tags else offer_for(replace(record, tags=tags))

    await call.commit(decide)


@acts_on("resourceArn")
async def list_tags_for_resource(call: Call) -> Mapping[str, Any]:
    record, _ = _find(call.state, named_by(call))
    return {"tags": present.tags(record.tags)}


def named_by(call: Call) -> Named:
    """Return the resource; of one whose short ARN names no cluster, the cluster too."""
    named = call.arns.read_any(call.get("resourceArn", ""))
    if not named.cluster and (finder := _IN_CLUSTERS.get(named.kind)):
        for cluster in call.state.clusters:
            if finder.view(call.state, cluster, named.id):
                return named._replace(cluster=cluster)
    return named


def _find(state: ClusterState, named: Named) -> tuple[Any, Callable[[Any], Offer | None]]:
    """Return the record that has a resource's tags, and how to replace it. Raises ``ApiError``."""
    kind, cluster, name = named
    match kind:
        case "cluster":
            if (at := state.cluster(name)) is None:
                raise cluster_not_found()
            return at.record, lambda new: offers.change_cluster(at.record, new, at.revision)
        case "container-instance":
            if (instance := state.instance(cluster, name)) and instance.status is not InstanceStatus.INACTIVE:
                return settings_of(instance), partial(changing_settings, instance)
        case "task":
            if task := state.task(cluster, name):
                return task.task, partial(changing, task)
            if task := provisioning.any_task(state, cluster, name):
                return task.task, partial(provisioning.changing, state, task)
        case "capacity-provider":
            if name in ANY_MACHINE or name in state.records(Kind.POOL):
                pool = providers.require(state, name)
                return pool.record, partial(providers.changing, pool)
        case "service":
            view = state.service(cluster, name)
            if view and (it := view.desired) and it.record.status is not ServiceStatus.INACTIVE:
                return it.record, lambda new: offers.change_service(cluster, it.record, new, it.revision)
        case "task-definition":
            if ":" not in name:
                raise invalid("The ARN of a task definition needs its revision.")
            if one := state.definition(name):
                return one.record, lambda new: offers.change_task_definition(one.record, new, one.revision)
        case _:
            raise invalid(f"Tags of a {kind} are not supported here.")
    raise ApiError("ResourceNotFoundException", f"The specified {kind} does not exist.")
