"""What to offer so that ``names/`` says what the state does. PURE."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from cluster import keys, offers
from cluster.aliases import seen_by_clusters
from cluster.keys import Kind
from cluster.names import endpoints_of, registries_of
from cluster.records.names import Aliases
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put

OFFER_TASKS_MAX = 50

_OF_TASK = (Kind.TASK, Kind.STATUS, Kind.SERVICE_TASK, Kind.SEEN_TARGETS, Kind.TASK_ENDPOINT)
_OF_ALIASES = (Kind.SERVICE, Kind.CLUSTER, Kind.NAMESPACE, Kind.ALIASES)


class Stale:
    """What may be published otherwise than it should be."""

    def __init__(self, *, everything: bool = False) -> None:
        self._all_tasks = self._aliases = everything
        self._tasks: set[tuple[str, str]] = set()

    def __bool__(self) -> bool:
        return self._all_tasks or self._aliases or bool(self._tasks)

    def add(self, other: Stale) -> None:
        self._all_tasks |= other._all_tasks
        self._aliases |= other._aliases
        self._tasks |= other._tasks

    def note(self, state: ClusterState, changed: Iterable[bytes]) -> None:
        """Take in the keys of a commit that ``state`` has folded."""
        is_used = state.names.registries or state.names.published
        for key in changed:
            if not is_used and key.count(b"/") > 3:
                continue  # a task's: most keys are, and a cluster without names need not take them apart
            parsed = keys.parse(key)
            if parsed is None:
                continue
            kind, cluster = parsed.kind, parsed.cluster
            self._aliases |= kind in _OF_ALIASES
            if not is_used:
                continue
            self._all_tasks |= kind is Kind.REGISTRY
            if kind in _OF_TASK:
                self._tasks.add((cluster, parsed.task))
            elif kind is Kind.SERVICE:
                self._tasks.update((cluster, task) for task in state.service_index(cluster, parsed.service))
            elif kind in (Kind.INSTANCE, Kind.ALIVE):
                self._tasks.update(
                    (cluster, task.id) for task in state.tasks(cluster, instance=parsed.instance)
                )

    def offers(self, state: ClusterState) -> Iterator[Offer]:
        """Yield what brings it up to date. Each offer is of one cluster: a scheduler may be bound to some."""
        by_cluster: dict[str, list[Offer]] = {}
        for cluster, task in sorted(_named_tasks(state) if self._all_tasks else self._tasks):
            if offer := _of_task(state, cluster, task):
                by_cluster.setdefault(cluster, []).append(offer)
        for found in by_cluster.values():
            for start in range(0, len(found), OFFER_TASKS_MAX):
                part = found[start : start + OFFER_TASKS_MAX]
                yield offers.together(*part, label=f"names of {len(part)} tasks")
        if self._aliases:
            yield from _of_aliases(state)


def _named_tasks(state: ClusterState) -> set[tuple[str, str]]:
    return state.names.published.keys() | {
        (cluster, task)
        for cluster in state.cluster_names()
        for view in state.services(cluster)
        if registries_of(view.service)
        for task in state.service_index(cluster, view.name)
    }


def _of_task(state: ClusterState, cluster: str, task: str) -> Offer | None:
    """What is put stands on the task's records: a copy that lags cannot bring back a task that drains."""
    view = state.task(cluster, task)
    wanted = endpoints_of(state, view)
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


def _of_aliases(state: ClusterState) -> Iterator[Offer]:
    wanted = seen_by_clusters(state)
    for cluster in sorted(wanted.keys() | state.names.aliases.keys()):
        at, numbers, key = state.names.aliases.get(cluster), wanted.get(cluster), keys.aliases(cluster)
        if numbers != (at.record.numbers if at else None):
            change = Put(key, Aliases(numbers=numbers).pack()) if numbers else Delete(key)
            yield Offer((change,), reads=(key,), at=state.revision, label="names of aliases")
