"""Rolling updates: chooses the tasks of a service to start and to stop, within its bounds. PURE.

Knows nothing of records: a service is a list of members, each with a phase. Starting is asked
first (``starts``), then placement says how many of them have a place, then ``stops`` is told how
many have none for want of room.

What runs is given up only for what is better. So a release that never gets healthy, or something
that all tasks depend on and that fails for a while, takes away no more than the bounds say.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from enum import StrEnum

from cluster.fit.strategies import NONE, Strategy
from journal.util.lazy import dataclass

STOPS_MAX = 50
"""Tasks that one step stops for one reason at most: the rest follows in the next. The journal limits the
operations of an offer."""


class Phase(StrEnum):
    """What a service's task counts as."""

    PENDING = "PENDING"
    """It should run and does not yet."""
    UNPROVEN = "UNPROVEN"
    """It runs, and is not known to be healthy yet."""
    DOUBTED = "DOUBTED"
    """It would be healthy, if others of its deployment had not ended by themselves after as long a run."""
    HEALTHY = "HEALTHY"
    UNHEALTHY = "UNHEALTHY"
    """It runs, and its health check says that it is of no use."""
    AWAY = "AWAY"
    """Its instance is not connected: it may run or not. Counts as taking up room, not as healthy."""
    STOPPING = "STOPPING"
    """It was asked to stop, and still takes up room."""


DOUBTFUL = (Phase.UNHEALTHY, Phase.UNPROVEN, Phase.DOUBTED)
"""What runs and is not known to be healthy, the worst first."""
UNDER_WAY = (Phase.PENDING, Phase.UNPROVEN, Phase.DOUBTED, Phase.STOPPING)


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A task of a service that has not ended."""

    id: str
    instance: str
    phase: Phase
    deployment: str
    zone: str = ""
    pool: str = ""
    created_at: float = 0.0
    leaving: bool = False
    """Its instance is draining (or, of a daemon, should not have it), or it runs the wrong image."""
    protected: bool = False
    """It is not stopped while it is well: its own application asked for that."""
    ailing: bool = False
    """Its health check fails, which its grace period excuses still."""
    idle: bool | None = None
    """Whether its idle probe says that it has no work. None: it has no probe."""
    ill_in: str = ""
    """The ARN of a target group in which it is unhealthy."""

    @property
    def active(self) -> bool:
        return self.phase is not Phase.STOPPING

    @property
    def healthy(self) -> bool:
        return self.phase is Phase.HEALTHY

    @property
    def is_running(self) -> bool:
        return self.healthy or self.phase in DOUBTFUL


@dataclass(frozen=True, slots=True, kw_only=True)
class Goal:
    """What is wanted: so many tasks of deployment ``primary``, within the bounds."""

    primary: str
    desired: int
    minimum: int
    maximum: int
    fallback: str = ""
    """The deployment to fall back on, while the primary is not complete: what is lost meanwhile is made
    up for from this one, whatever becomes of the primary."""
    is_failing: bool = False
    """The primary was given up, is held back, or keeps failing and waits for its next attempt. It needs no
    room now, so the fallback makes up for all that is desired, not only for the minimum."""
    strategy: Strategy = NONE
    """Whose proportions a scale-in keeps."""


@dataclass(frozen=True, slots=True)
class Starts:
    """``count`` tasks may be started now; ``short`` more are wanted and must wait for room."""

    count: int
    short: int
    again: int = 0
    """Tasks of the fallback to start before."""


def keeps(member: Member, goal: Goal) -> bool:
    """Say whether a member is one of those that are to be: of the primary, and to stay."""
    return (
        member.deployment == goal.primary
        and not member.leaving
        and member.phase not in (Phase.STOPPING, Phase.UNHEALTHY)
    )


def is_tried(members: Iterable[Member], goal: Goal) -> bool:
    """Say whether a task of the primary is healthy: until then it may be a release that never is."""
    return any(member.healthy and member.deployment == goal.primary for member in members)


def least_of(members: Iterable[Member], goal: Goal) -> int:
    """Return how many tasks are to go on whatever is wanted.

    A minimum of 0 lets a release take all tasks at once, but not before one of its own is healthy:
    until then it takes one at a time.
    """
    return goal.minimum if goal.minimum or is_tried(members, goal) else max(0, goal.desired - 1)


def starts(members: Sequence[Member], goal: Goal) -> Starts:
    """Return how many tasks may be started."""
    kept = sum(keeps(member, goal) for member in members)
    missing = max(0, goal.desired - kept)
    room = max(0, goal.maximum - len(members))
    again = min(room, lacking(members, goal))
    count = min(missing, room - again)
    return Starts(count, missing - count, again)


def lacking(members: Sequence[Member], goal: Goal) -> int:
    """Return how many tasks the fallback has too few while the primary does not stand in for them."""
    if not goal.fallback:
        return 0
    there = sum(
        member.healthy
        if member.deployment == goal.primary
        else member.phase in (Phase.HEALTHY, Phase.DOUBTED, Phase.UNPROVEN, Phase.AWAY)
        or (member.phase is Phase.PENDING and member.deployment == goal.fallback)
        for member in members
        if not member.leaving
    )
    return max(0, (goal.desired if goal.is_failing else least_of(members, goal)) - there)


def stops(members: Sequence[Member], goal: Goal, short: int, *, starting: bool = False) -> list[Member]:
    """Return which members to stop, in order, ``STOPS_MAX`` at most.

    ``short``: tasks that are wanted and have no room. Those that are stopping already will make some.
    ``starting``: others are started at the same time.
    """
    active = [member for member in members if member.active]
    kept = [member for member in active if keeps(member, goal)]
    short = max(0, short - (len(members) - len(active)))
    needed = _stand_in(members, goal)
    leavers = [member for member in active if not keeps(member, goal) and member.id not in needed]
    chosen = _leave(members, leavers, goal, short, starting=starting)
    healthy = sum(member.healthy for member in active)
    budget = max(0, healthy - sum(member.healthy for member in chosen) - least_of(members, goal))
    excess = len(kept) - goal.desired
    # Who is away may well run and serve: it is given up only where the others are enough.
    away = (Phase.AWAY,) if healthy >= goal.minimum else ()
    idle = (Phase.PENDING, Phase.UNPROVEN, *away, Phase.DOUBTED)
    for phase in (*idle, Phase.HEALTHY):
        if excess <= 0:
            break
        able = [m for m in kept if m.phase is phase and not (m.protected and phase is not Phase.PENDING)]
        most = min(excess, budget if phase is Phase.HEALTHY else len(able), STOPS_MAX)
        if phase in UNDER_WAY:  # what has an agent does not give way to what may be dead
            most = min(most, excess - sum(m.phase is Phase.AWAY and m not in chosen for m in kept))
        fewer = _crowded_first(able, kept, most, goal.strategy, gone=chosen)
        chosen += fewer
        excess -= len(fewer)
    return chosen[:STOPS_MAX]


def _leave(
    members: Sequence[Member], leavers: Sequence[Member], goal: Goal, short: int, *, starting: bool
) -> list[Member]:
    """Choose of those that are not to stay who goes now: what serves nobody, what has been replaced, and
    what gives its room to ``short`` others.

    What runs and is not known to be healthy may serve all the same. It is given up before what is healthy.
    """
    healthy = sum(member.healthy for member in members)
    least = least_of(members, goal)
    chosen = [
        member
        for member in leavers
        if member.phase is Phase.PENDING or (member.phase is Phase.AWAY and healthy >= goal.desired)
    ]
    doubtful = sorted(
        (member for member in leavers if member.phase in DOUBTFUL),
        key=lambda m: (DOUBTFUL.index(m.phase), not m.ailing, -m.created_at, m.id),
    )
    able = [member for member in doubtful if member.phase is Phase.UNHEALTHY or not member.protected]
    spare = able[: max(0, healthy + len(doubtful) - goal.desired)]
    chosen += spare
    if short > len(chosen):
        able = able[len(spare) :]
        there = Counter(m.phase for m in doubtful) - Counter(m.phase for m in spare)
        room = _room(able, there, goal, short - len(chosen), healthy - least)
        if not (room or chosen or starting or any(member.phase in UNDER_WAY for member in members)):
            # One by one: what comes in its place shows whether that helps. Somebody else may take the room.
            may_go = len(members) >= goal.desired or healthy + len(doubtful) > least
            room = able[:1] if may_go else []
        chosen += room
    left = [member for member in leavers if member.healthy and not member.protected]
    wanted = min(len(left), healthy - least, max(healthy - goal.desired, short - len(chosen)))
    return chosen + _crowded_first(left, [m for m in members if m.active], max(0, min(wanted, STOPS_MAX)))


def _room(able: Sequence[Member], there: Counter[Phase], goal: Goal, short: int, spare: int) -> list[Member]:
    """Choose who of the older deployments gives its room to one of ``short`` others: the worst first, and
    only where enough are left that are no worse.

    ``there``: how many are doubtful, by phase; ``spare``: healthy ones above the minimum, or below it.
    """
    chosen: list[Member] = []
    for number, phase in enumerate(DOUBTFUL):
        older = [member for member in able if member.phase is phase and member.deployment != goal.primary]
        no_worse = spare + sum(there[other] for other in DOUBTFUL[number:])
        chosen += older[: max(0, min(short - len(chosen), no_worse))]
    return chosen


def _stand_in(members: Sequence[Member], goal: Goal, need: int | None = None) -> set[str]:
    """Return the tasks of the fallback that are on their way and needed: they are no leavers yet.

    ``need``: how many are; None: as many as the fallback would have too few without them.
    """
    coming = [
        member
        for member in members
        if member.deployment == goal.fallback
        and member.phase in (Phase.PENDING, Phase.UNPROVEN, Phase.DOUBTED)
        and not member.leaving
    ]
    coming.sort(key=lambda member: (member.phase is Phase.PENDING, member.created_at, member.id))
    if need is None:
        ids = {member.id for member in coming}
        need = lacking([member for member in members if member.id not in ids], goal)
    return {member.id for member in coming[:need]}


def _crowded_first(
    candidates: Iterable[Member],
    among: Sequence[Member],
    count: int,
    strategy: Strategy = NONE,
    gone: Iterable[Member] = (),
) -> list[Member]:
    """Choose ``count`` of the candidates: those that are ailing, leaving or idle, then from the pool that is
    most over its share (without those that are ``gone``), then from the most crowded zone, then from the most
    crowded instance, then the newest."""
    stopped = {member.id for member in gone}
    pools = Counter(member.pool for member in among if member.id not in stopped)
    left = list(candidates)
    zones = Counter(member.zone for member in among)
    instances = Counter(member.instance for member in among)
    chosen: list[Member] = []
    while left and len(chosen) < count:
        turns = {pool: strategy.last_turn(pool, pools) for pool in pools} if len(strategy.items) > 1 else {}
        best = max(
            left,
            key=lambda m: (
                m.ailing,
                m.leaving,
                bool(m.idle),
                turns.get(m.pool, 0.0),
                zones[m.zone],
                instances[m.instance],
                m.created_at,
                m.id,
            ),
        )
        left.remove(best)
        chosen.append(best)
        pools[best.pool] -= 1
        zones[best.zone] -= 1
        instances[best.instance] -= 1
    return chosen


# -- daemons: one task on each eligible instance. ``goal.desired`` is the number of these -----------------


def daemon_starts(
    members: Sequence[Member], goal: Goal, eligible: Sequence[str], *, tries: int = 1
) -> tuple[Sequence[str], Sequence[str]]:
    """Return where to start a task of the primary, and where one of the fallback.

    An instance never has two: an older deployment's task is stopped, and must be gone, before the new one
    starts there. With a fallback, the primary has ``tries`` instances until a task of it is healthy; one
    that was given up has none, and the fallback takes every free instance.
    """
    taken = {member.instance for member in members}
    free = [instance for instance in eligible if instance not in taken]
    if not goal.fallback or (tries and is_tried(members, goal)):
        return free, ()
    new = max(0, tries - sum(keeps(member, goal) for member in members))
    return free[:new], free[new:]


def daemon_stops(
    members: Sequence[Member], goal: Goal, *, held: bool = False, starting: bool = False
) -> list[Member]:
    """Return which of a daemon's tasks to stop. ``held``: none of the primary may be started now."""
    needed = _stand_in(members, goal, 0 if is_tried(members, goal) and not held else len(members))
    keepers: set[str] = set()
    leavers = []
    for member in sorted(members, key=lambda m: (m.created_at, m.id)):
        if not member.active:
            continue
        if keeps(member, goal) and member.instance not in keepers:
            keepers.add(member.instance)
        elif member.id not in needed:
            leavers.append(member)
    short = 0 if held else len(leavers)
    return _leave(members, leavers, goal, short, starting=starting)[:STOPS_MAX]
