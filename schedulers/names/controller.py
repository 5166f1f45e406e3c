"""The controllers that keep ``names/`` in line with the state. PURE."""

from collections.abc import Iterable

from cluster import keys, offers
from cluster.controller import ALL, Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.network.aliases import seen_by_clusters
from cluster.network.names import endpoints_of, members_of, registries_of
from cluster.records.names import Aliases
from cluster.state import ClusterState
from cluster.syntax.networks import REACH, ROUTED
from journal.offers import Delete, Offer, Put

OFFER_TASKS_MAX = 50
GATHER_S = 0.2
"""After a write, changes gather this long: each commit goes out to every agent."""

_OF_TASK = (Kind.TASK, Kind.STATUS, Kind.SERVICE_TASK, Kind.SEEN_TARGETS, Kind.TASK_ENDPOINT)


class NameController(Controller):
    """Publishes the endpoints of tasks. Its keys are (cluster,), so that many tasks share a commit."""

    name = "names"
    kinds = (*_OF_TASK, Kind.SERVICE, Kind.ROLLOUT, Kind.INSTANCE, Kind.ALIVE, Kind.REGISTRY)

    def __init__(self) -> None:
        self._stale: dict[str, set[str]] = {}
        """By cluster, the tasks whose endpoints may be out of date."""

    def keys(self, context: Context) -> Iterable[Key]:
        for cluster, task in _named_tasks(context.state):
            self._stale.setdefault(cluster, set()).add(task)
        return [(cluster,) for cluster in self._stale]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        state, cluster = context.state, changed.cluster
        if not (state.names.registries or state.names.published or _is_routed(state, changed)):
            return []
        if changed.kind is Kind.REGISTRY:
            return [ALL]
        if changed.kind is Kind.ROLLOUT:
            view = state.service(cluster, changed.service)
            if not (view and view.service.primary and view.service.primary.staging):
                return []
        stale = self._stale.setdefault(cluster, set())
        if changed.kind in _OF_TASK:
            stale.add(changed.task)
        elif changed.kind in (Kind.SERVICE, Kind.ROLLOUT):
            stale.update(state.service_index(cluster, changed.service))
        else:
            stale.update(task.id for task in state.tasks(cluster, instance=changed.instance))
        return [(cluster,)]

    def reconcile(self, context: Context, key: Key) -> Result:
        (cluster,) = key
        changes: dict[str, Offer] = {}
        errors: dict[str, Exception] = {}
        for task in sorted(self._stale.pop(cluster, ())):
            try:
                if offer := _of_task(context.state, cluster, task):
                    changes[task] = offer
            except Exception as error:
                errors[task] = error
        if changes or errors:
            self._stale[cluster] = {*changes, *errors}
        due = list(changes.values())
        batches = [due[start : start + OFFER_TASKS_MAX] for start in range(0, len(due), OFFER_TASKS_MAX)]
        joined = [offers.together(*batch, label=f"names of {len(batch)} tasks") for batch in batches]
        return Result(joined, parts=errors, pause_s=GATHER_S if joined else 0.0)


class AliasController(Controller):
    """Publishes the Service Connect aliases that each cluster sees. One key; each cluster is a part."""

    name = "aliases"
    kinds = (Kind.SERVICE, Kind.CLUSTER, Kind.NAMESPACE, Kind.ALIASES)

    def keys(self, context: Context) -> Iterable[Key]:
        return [("clusters",)]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, parts = context.state, {}
        desired = seen_by_clusters(state)
        is_partial = state.has_invalid(Kind.SERVICE)  # which may own any alias, so none is withdrawn
        for cluster in sorted(desired.keys() | state.names.aliases.keys()):
            at, numbers, where = state.names.aliases.get(cluster), desired.get(cluster), keys.aliases(cluster)
            if at and is_partial:
                numbers = {**at.record.numbers, **(numbers or {})}
            if numbers != (at.record.numbers if at else None):
                change = Put(where, Aliases(numbers=numbers).pack()) if numbers else Delete(where)
                parts[cluster] = Offer((change,), reads=(where,), at=state.revision, label="names of aliases")
        return Result(parts=parts, pause_s=GATHER_S)


def _is_routed(state: ClusterState, changed: Parsed) -> bool:
    view = state.instance(changed.cluster, changed.instance) if changed.instance else None
    return view is not None and view.attributes.get(REACH) == ROUTED


def _named_tasks(state: ClusterState) -> set[tuple[str, str]]:
    routed = {
        (cluster, task.id)
        for cluster in state.cluster_names()
        for view in state.instances_with(cluster, REACH, ROUTED)
        for task in state.live_tasks(cluster, view.id)
    }
    return (
        state.names.published.keys()
        | routed
        | {
            (cluster, task)
            for cluster in state.cluster_names()
            for view in state.services(cluster)
            if registries_of(view.service)
            for task in state.service_index(cluster, view.name)
        }
    )


def _of_task(state: ClusterState, cluster: str, task: str) -> Offer | None:
    """What is put stands on the task's records: a copy that lags cannot bring back a task that drains."""
    if state.is_set_aside(cluster, task):
        return None
    view = state.task(cluster, task)
    wanted = endpoints_of(state, view) | members_of(state, view)
    present = {name: at.record for name, at in state.names.published.get((cluster, task), {}).items()}
    mutations: list[Put | Delete] = []
    reads: list[bytes] = []
    for registry in sorted(wanted.keys() | present.keys()):
        if wanted.get(registry) == present.get(registry):
            continue
        key = keys.task_endpoint(cluster, task, registry)
        reads.append(key)
        if view is None or registry not in wanted:
            mutations.append(Delete(key))
        else:
            mutations.append(Put(key, wanted[registry].pack()))
            reads += [keys.task(cluster, view.instance, task), keys.status(cluster, view.instance, task)]
    return Offer(tuple(mutations), reads=tuple(reads), at=state.revision) if mutations else None
