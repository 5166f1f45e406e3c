"""Zone rebalancing: moves a service's tasks out of crowded zones, starting each replacement first. PURE.

A move is a new task, and the one whose place it takes. The rollout record keeps it, so that every copy of
the scheduler knows which task is the one too many. The old one then leaves as that of a draining instance
does: when the new one is healthy.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from cluster.fit.strategies import Item
from cluster.records import ConstraintType, PlacementConstraint, Service
from cluster.state import ClusterState, InstanceView
from schedulers.placement import ZONE_ATTRIBUTE, ZONE_SPREAD
from schedulers.service.rolling import Member, Phase

SETTLED_S = 30.0
"""How long an agent must have been connected before tasks are moved to it."""
LOOK_AGAIN_S = 30.0
"""How often a service that is uneven looks for room."""
MOVE_S_MAX = 900.0
"""A new task that is not healthy by then is given up, and so is its move."""
PAUSE_S = 600.0
"""After a move has failed: something may be wrong with that zone."""

_HAS_ZONE = PlacementConstraint(
    type=ConstraintType.MEMBER_OF, expression=f"attribute:{ZONE_ATTRIBUTE} exists"
)
_HOPELESS = (Phase.UNHEALTHY, Phase.AWAY, Phase.STOPPING)


def may_move(service: Service) -> bool:
    """Say whether a service asks for it, and spreads over zones first. Tasks that run to an end stay."""
    is_spread = service.placement_strategy[:1] in ((), ZONE_SPREAD)
    return service.availability_zone_rebalancing == "ENABLED" and is_spread and service.restart is None


def within_zones(service: Service, pool: str = "") -> Service:
    """Return it as the moved tasks of a pool are placed: an instance without a zone evens nothing out."""
    pools = (Item(capacity_provider=pool),) if pool else service.capacity_provider_strategy
    constraints = (*service.placement_constraints, _HAS_ZONE)
    return replace(service, placement_constraints=constraints, capacity_provider_strategy=pools)


def by_zone(members: Iterable[Member]) -> Counter[str]:
    return Counter(member.zone for member in members if member.zone and member.active)


def is_uneven(state: ClusterState, cluster: str, members: Sequence[Member]) -> bool:
    """Say whether a zone has two tasks more than another that has instances. It looks at no instance."""
    tasks = by_zone(members)
    used = sum(len(state.instance_ids_with(cluster, ZONE_ATTRIBUTE, zone)) for zone in tasks)
    has_empty_zone = used < len(state.instance_ids_with(cluster, ZONE_ATTRIBUTE))
    return max(tasks.values(), default=0) - (0 if has_empty_zone else min(tasks.values(), default=0)) > 1


def settled_zone(view: InstanceView | None, now: float) -> str:
    """Return the zone of an instance that tasks may be moved to; "" for any other."""
    if view is None or view.alive is None or abs(now - view.alive.record.connected_at) < SETTLED_S:
        return ""
    return view.attributes.get(ZONE_ATTRIBUTE, "")


def movers(members: Sequence[Member], zones: Iterable[str], pool: str = "") -> list[Member]:
    """Return who would go to each of these zones in turn, for as long as that makes the service more even."""
    tasks, instances = by_zone(members), Counter(member.instance for member in members)
    able = [member for member in members if member.zone and member.pool == pool and not _stays(member)]
    chosen: list[Member] = []
    for zone in zones:
        best = max(
            able, key=lambda m: (tasks[m.zone], instances[m.instance], m.created_at, m.id), default=None
        )
        if best is None or not zone or tasks[best.zone] - tasks[zone] < 2:
            break
        able.remove(best)
        chosen.append(best)
        tasks.update({best.zone: -1, zone: 1})
        instances[best.instance] -= 1
    return chosen


def _stays(member: Member) -> bool:
    return member.protected or member.idle is False


class Followed(NamedTuple):
    members: tuple[Member, ...]
    """Those that are being replaced are ``leaving``."""
    moves: dict[str, str]
    """Those that go on."""
    has_failed: bool
    give_up_at: float | None


def follow(moves: Mapping[str, str], members: Sequence[Member], now: float) -> Followed:
    """See what has become of moves, which name the old task by the new one."""
    by_id = {member.id: member for member in members}
    going: dict[str, str] = {}
    deadlines: list[float] = []
    has_failed = False
    for new_id, old_id in moves.items():
        new, old = by_id.get(new_id), by_id.get(old_id)
        if old is None or not old.active or _stays(old):
            continue
        if new is None or new.phase in _HOPELESS or not (new.healthy or now < new.created_at + MOVE_S_MAX):
            has_failed = True
            continue
        going[new_id] = old_id
        deadlines.append(new.created_at + MOVE_S_MAX)
        by_id[old_id] = replace(old, leaving=True)
    return Followed(tuple(by_id.values()), going, has_failed, min(deadlines, default=None))
