"""Shortlists the few instances of a large cluster that the spread strategy has to consider. PURE.

Spread over instances, and perhaps over zones, finds all instances of a zone equal that have room and no task
of the group, and better than the zone's others. So a plan of n tasks is as good among n random ones of each
zone as among all. Any one attribute may stand for the zone.
"""

import random
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence

from cluster.state import ClusterState, InstanceView
from schedulers.placement.draw import Draw
from schedulers.placement.order import Level, LevelKind

INSTANCES_MIN = 200
_SPREADS = ([LevelKind.INSTANCE], [LevelKind.ATTRIBUTE, LevelKind.INSTANCE])


def has_shortlist(state: ClusterState, cluster: str, levels: Sequence[Level]) -> bool:
    is_spread = sorted(level.kind for level in levels) in _SPREADS
    return is_spread and len(state.instance_ids(cluster)) >= INSTANCES_MIN


def shortlist(
    state: ClusterState,
    cluster: str,
    levels: Sequence[Level],
    used: Collection[str],
    count: int,
    room: Callable[[InstanceView], int],
    rng: random.Random,
) -> Iterator[InstanceView]:
    """Yield the instances that are ``used`` by the group, and up to ``count`` others of each zone."""
    yield from filter(None, (state.instance(cluster, instance) for instance in sorted(used)))
    attribute = max(level.name for level in levels)
    excluded = {*used, *state.absent_ids(cluster)}
    unused = [instance for instance in state.instance_ids(cluster) if instance not in excluded]
    draw, undecided, drawn = Draw(unused, lambda _instance: 1, rng), set(unused), Counter[str | None]()
    while count and undecided and (instance := draw.take()):
        view = state.instance(cluster, instance) if instance in undecided else None
        undecided.discard(instance)
        if view is None or not room(view):
            continue
        yield view
        zone = view.attributes.get(attribute)
        drawn[zone] += 1
        if drawn[zone] == count and zone is None:
            undecided.intersection_update(state.instance_ids_with(cluster, attribute))
        elif drawn[zone] == count:
            undecided.difference_update(state.instance_ids_with(cluster, attribute, zone))
