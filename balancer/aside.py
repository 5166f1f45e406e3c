"""Keeps traffic flowing when records that it depends on are invalid (``ClusterState.invalid``). PURE.

Such a record counts as absent, which would drain every target that depends on it. Instead, a target that this
balancer holds stays a target, subject to its health checks; the hold has its address, also after a restart.
A load balancer, listener, target group or alias stays as this process last served it.
"""

from collections.abc import Iterator

from balancer.wanted import Wanted
from cluster import keys
from cluster.network.targets import Target
from cluster.records import DesiredStatus, TargetState
from cluster.state import ClusterState


def with_set_aside(state: ClusterState, wanted: Wanted, before: Wanted, name: str) -> Wanted:
    """Return ``wanted``, and what only invalid records keep out of it. ``name``: of this balancer."""
    if not state.invalid:
        return wanted
    ports = {listener.port for listener in wanted.listeners}
    listeners = [
        each
        for each in before.listeners
        if keys.listener(each.id) in state.invalid and each.port not in ports
    ]
    used = {group for listener in (*wanted.listeners, *listeners) for group in listener.groups}
    kept = (used - wanted.groups.keys()) & before.groups.keys()
    kept = {
        group for group in kept if group in state.target_groups or keys.target_group(group) in state.invalid
    }
    held = [target for target, is_set_aside in _held(state, name) if is_set_aside or target.group in kept]
    orphaned = {target.group for target in held} - wanted.groups.keys()
    aliases = [alias for alias in before.aliases if alias.group in orphaned]
    kept.update(alias.group for alias in aliases)
    groups = {**wanted.groups, **{group: before.groups[group] for group in sorted(kept)}}
    targets = {group: list(wanted.targets.get(group, ())) for group in groups}
    for target in held:
        if target.group in targets:
            targets[target.group].append(target)
    return wanted._replace(
        listeners=tuple(sorted((*wanted.listeners, *listeners), key=lambda listener: listener.port)),
        groups=dict(sorted(groups.items())),
        targets=targets,
        balancers={**before.balancers, **wanted.balancers},
        aliases=(*wanted.aliases, *aliases),
    )


def _held(state: ClusterState, name: str) -> Iterator[tuple[Target, bool]]:
    """Yield each held target that is not known to leave, and whether a record of its task is set aside."""
    for key, hold in state.holds.get(name, {}).items():
        place = keys.parse(key)
        assert place is not None
        view = state.task(place.cluster, place.task)
        is_set_aside = state.is_set_aside(place.cluster, place.task)
        if view is not None and view.desired_status is DesiredStatus.RUNNING:
            definition = keys.TASK_DEFINITIONS + view.task.task_definition.replace(":", "/").encode()
            is_set_aside |= definition in state.invalid
        elif place.task and not is_set_aside:
            continue
        for seen in hold.record.targets:
            if seen.state is not TargetState.DRAINING:
                where = (place.cluster, place.instance, place.task)
                yield Target(seen.group, seen.id, seen.address, seen.port, *where), is_set_aside
