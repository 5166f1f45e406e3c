"""Publishes the members of security groups and subnets: agents may not read each other's tasks. PURE."""

from collections.abc import Iterable, Iterator

from cluster import keys
from cluster.codec import Record
from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.network.aliases import Alias, aliases_of, connect_of
from cluster.network.memberships import balancer_member, balancer_user, task_member
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put

_OF_TASK = (Kind.TASK, Kind.STATUS, Kind.TASK_MEMBER)
_OF_PROCESS = (Kind.BALANCER_PROCESS, Kind.BALANCER_MEMBER, Kind.BALANCER_USER)
_HOLDS = (Kind.SEEN_TARGETS, Kind.SEEN_REGISTERED)
_OF_BALANCER = (Kind.BALANCER, Kind.LISTENER)
_OF_ALIASES = (Kind.SERVICE, Kind.CLUSTER, Kind.NAMESPACE)

_Aliases = dict[tuple[str, str], list[Alias]]
"""By cluster and service."""


class MemberController(Controller):
    """Its keys are (cluster, task) and (balancer process,)."""

    name = "members"
    kinds = (*_OF_TASK, *_OF_PROCESS, *_HOLDS, *_OF_BALANCER, *_OF_ALIASES, Kind.INSTANCE)

    def __init__(self) -> None:
        self._aliases: _Aliases | None = None
        """Kept once a member has needed them, since it takes all services to number them."""

    def keys(self, context: Context) -> Iterator[Key]:
        state = context.state
        self._aliases = None
        yield from _processes(state)
        for cluster in state.cluster_names():
            tasks = {view.id for view in state.tasks(cluster) if view.task.membership}
            yield from ((cluster, it) for it in sorted(tasks.union(state.records(Kind.TASK_MEMBER, cluster))))

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        state, cluster = context.state, changed.cluster
        if changed.kind in _OF_ALIASES:
            return self._with_new_aliases(state, changed)
        if changed.kind is Kind.TASK_MEMBER:
            if not state.records(Kind.TASK_MEMBER, cluster):
                return [(cluster, changed.task), *_processes(state)]
            unpublished = state.balancer_processes.keys() - state.records(Kind.BALANCER_MEMBER).keys()
            return [(cluster, changed.task), *((name,) for name in sorted(unpublished))]
        if changed.kind in _OF_TASK:
            view = state.task(cluster, changed.task)
            is_published = changed.task in state.records(Kind.TASK_MEMBER, cluster)
            return [(cluster, changed.task)] if is_published or (view and view.task.membership) else []
        if changed.kind is Kind.INSTANCE:
            views = state.live_tasks(cluster, changed.instance)
            return [(cluster, view.id) for view in views if view.task.membership]
        if changed.kind in _OF_BALANCER:
            return _processes(state)
        return [] if changed.kind in _HOLDS and state.holds.get(changed.name) else [(changed.name,)]

    def reconcile(self, context: Context, key: Key) -> Result:
        if len(key) == 1:
            return _of_process(context.state, *key)
        if self._aliases is None:
            self._aliases = _aliases(context.state)
        return _of_task(context.state, self._aliases, *key)

    def _with_new_aliases(self, state: ClusterState, changed: Parsed) -> list[Key]:
        if (old := self._aliases) is None:
            return []
        if changed.kind is Kind.SERVICE and (changed.cluster, changed.service) not in old:
            view = state.service(changed.cluster, changed.service)
            if not (view and view.desired and connect_of(view.service)):
                return []
        self._aliases = new = _aliases(state)
        services = sorted(it for it in {*old, *new} if old.get(it) != new.get(it))
        return [
            (it.cluster, it.id)
            for each in services
            for it in state.service_tasks(*each)
            if it.task.membership
        ]


def _aliases(state: ClusterState) -> _Aliases:
    aliases: _Aliases = {}
    for alias in aliases_of(state):
        aliases.setdefault((alias.cluster, alias.service), []).append(alias)
    return aliases


def _processes(state: ClusterState) -> list[Key]:
    published = (*state.records(Kind.BALANCER_MEMBER), *state.records(Kind.BALANCER_USER))
    return [(name,) for name in sorted({*state.balancer_processes, *published})]


def _of_task(state: ClusterState, aliases: _Aliases, cluster: str, task: str) -> Result:
    """It is conditional on the task's status: a copy that lags cannot bring back an address that is free."""
    if state.is_set_aside(cluster, task):
        return Result()
    at, view = state.records(Kind.TASK_MEMBER, cluster).get(task), state.task(cluster, task)
    before = at.record if at else None
    own = aliases.get((cluster, view.task.service), ()) if view else ()
    if (member := task_member(state, cluster, task, before, own)) == before:
        return Result()
    reads = [keys.status(cluster, view.instance, task), keys.instance(cluster, view.instance)] if view else []
    return Result([_publish(state, Kind.TASK_MEMBER.key(cluster, task), member, *reads)])


def _of_process(state: ClusterState, process: str) -> Result:
    """Publish a balancer's user, and then the balancer as a member."""
    kinds = Kind.BALANCER_USER, Kind.BALANCER_MEMBER
    old_user, old_member = (at.record if (at := state.records(kind).get(process)) else None for kind in kinds)
    member = balancer_member(state, process, old_member)
    user = balancer_user(state, process, old_user) if member else None
    reads = Kind.BALANCER_PROCESS.key(process), *map(Kind.BALANCER.key, state.balancers)
    changes = zip(kinds, (old_user, old_member), (user, member), strict=True)
    return Result(
        [_publish(state, kind.key(process), new, *reads) for kind, old, new in changes if new != old]
    )


def _publish(state: ClusterState, key: bytes, record: Record | None, *reads: bytes) -> Offer:
    change = Put(key, record.pack()) if record else Delete(key)
    return Offer((change,), reads=(key, *reads), at=state.revision, label="members of groups")
