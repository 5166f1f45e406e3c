"""Zone rebalancing within a step: starts and tracks the task moves that ``zones`` chooses. PURE."""

from dataclasses import replace

from cluster.records import TaskDefinition
from cluster.storage.volumes import volumes_of_service
from schedulers.service import events, placing, zones
from schedulers.service.making import Making, definition_of, new_task
from schedulers.service.rolling import Goal


def follow_moves(making: Making) -> None:
    progress = making.progress
    if not progress.moves:
        return
    followed = zones.follow(progress.moves, making.tasks.members, making.now)
    making.tasks, progress.moves = replace(making.tasks, members=followed.members), followed.moves
    making.wake(followed.give_up_at)
    if followed.has_failed:
        progress.unmoved_until = making.now + zones.PAUSE_S
        progress.tell(events.not_moved(making.name, zones.PAUSE_S))
    elif not followed.moves:
        progress.tell(events.rebalanced(making.name, zones.by_zone(followed.members)))


def begin_moves(making: Making, goal: Goal) -> None:
    """Start tasks in the zones that have too few. The service is steady."""
    state, cluster, members, progress = making.state, making.cluster, making.tasks.members, making.progress
    count = min(goal.maximum - len(members), making.batch)
    if count < 1 or making.tasks.lost or not zones.may_move(making.service):
        return
    definition = definition_of(making, progress.primary)
    if (
        not definition
        or not zones.is_uneven(state, cluster, members)
        or volumes_of_service(state, making.before)
    ):
        return
    if making.now < (progress.unmoved_until or 0.0) <= making.now + zones.PAUSE_S:
        making.wake(progress.unmoved_until)
        return
    making.wake(making.now + zones.LOOK_AGAIN_S)
    if not making.rebalances:
        return
    pools = sorted({member.pool for member in members})
    making.stays_uneven = not any(_move_within(making, definition, pool, count) for pool in pools)


def _move_within(making: Making, definition: TaskDefinition, pool: str, count: int) -> bool:
    """Move up to ``count`` tasks of one capacity provider, in which they stay. False: none is moved."""
    state, cluster, members, progress = making.state, making.cluster, making.tasks.members, making.progress
    zoned = zones.within_zones(making.service, pool)
    chosen = placing.choose(state, cluster, zoned, definition, count, making.rng, {}, making.now)
    targets = [zones.settled_zone(state.instance(cluster, it), making.now) for it in chosen.instances]
    movers = zones.movers(members, targets, pool)
    for instance, mover in zip(chosen.instances, movers, strict=False):
        making.starts.append(new_task(making, progress.primary, definition, instance, chosen.alone, pool))
        making.volumes = list(chosen.volumes)
        making.rescinds += [it for it in chosen.rescinds.get(instance, ()) if it not in making.rescinds]
        progress.moves[making.starts[-1].task_id] = mover.id
    if movers:
        tasks = dict.fromkeys(targets[: len(movers)], 0) | zones.by_zone(members)
        progress.tell(events.rebalancing(making.name, tasks))
    return bool(movers)
