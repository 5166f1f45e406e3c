"""Detects lost instances: those disconnected for longer than the grace period, or deregistered. PURE.

The journal says that an agent is away, not since when: each copy of the scheduler counts from
when it first saw it. So a copy that starts anew waits the whole period again, which errs on the
side of leaving tasks alone.

Where nobody is connected, it is rather the way to the instances that is gone than all of them: nobody's
time runs until one is back. Likewise while many are coming back, or most of a large cluster is away: an
outage or an overload is passing, the others will probably follow, and replacing their tasks would add to the
load. So the grace of those that are still in it begins again, once every agent has had its turn to retry
(``journal.fleet``). That goes on for a limited time. A lost zone is not waited for.

An instance whose agent is connected, but cannot see some tasks, is away for those tasks only. So ask about an
instance only for a task that it does not watch (``TaskView.is_watched_by``).
"""

from collections.abc import Callable, Collection, Iterable
from math import inf
from typing import NamedTuple

from cluster.records import InstanceStatus
from cluster.records.instances import GRACE_S_DEFAULT as GRACE_S_DEFAULT
from cluster.state import ClusterState, TaskView
from journal.fleet import TTL_S_DEFAULT, Fleet, longest_backoff_s

UNSEEN_S_MAX = 120.0
"""Unseen tasks get two graces more, or at most so long: containers often outlast an engine that hangs."""
UNSEEN_PUT_OFF_S_MAX = 360.0
"""However often an engine comes back without showing them, their grace begins after so long."""
UNREACHABLE_S_MAX = 3_600.0
"""A task that finds no replacement for this long after its grace is given up: it ties up quota."""
RETURNS_MIN, RETURNS_SHARE, RETURNS_WITHIN_S = 5, 0.05, 60.0
"""Many are coming back: this share of all has been away, and so many of those, and that share again, have
returned within so long. A backoff spreads their returns over minutes."""
NEW_S = 10.0
LARGE_MIN, CONNECTED_SHARE = 20, 0.4
"""Most are away: of at least so many instances, less than this share is connected."""
PUT_OFF_S, PUT_OFF_WINDOWS = 300.0, 3
"""The limit: so long, or so many of the agents' longest backoffs if that is longer."""


def recovery_s(state: ClusterState) -> float:
    """Return how long the agents may take to come back after they have overrun the nodes."""
    return PUT_OFF_WINDOWS * longest_backoff_s(_size(state))


def why_lost(task: TaskView) -> str:
    return f"Container instance {task.instance} {'cannot see it' if task.is_unseen else 'is gone'}"


def _size(state: ClusterState) -> int:
    return sum(map(state.instance_count, state.cluster_names()))


def _connected(state: ClusterState, cluster: str) -> int:
    return len(state.instance_ids(cluster)) - len(state.absent_ids(cluster))


class Absences(NamedTuple):
    """How long the instances of one cluster have been away, at one moment."""

    away_s: Callable[[str], float | None] = lambda _instance: None
    """See ``Losses.away_s``. The default is for readers that only explain or plan, and give nothing up."""
    grace_s: float = GRACE_S_DEFAULT
    """For work that sets none of its own."""
    least_s: float = 0.0
    """See ``Losses.least_s``."""

    def grace_for(self, own_s: float | None) -> float:
        """Return the grace of work that asks for ``own_s``, or for none."""
        return self.grace_s if own_s is None else max(own_s, self.least_s)


class _Unseen(NamedTuple):
    """The unseen tasks of one instance. They share a grace."""

    newest_report: int = 0
    has_trouble: bool = False
    grace_from: float = -inf
    grace_from_max: float = -inf


class Losses:
    """Remembers since when each instance is away. ``now``: ``Context.grace_clock``."""

    def __init__(self, grace_s: float = GRACE_S_DEFAULT) -> None:
        self.grace_s = grace_s
        self.least_s = 0.0
        """The shortest grace. Leases end one by one, so it takes a term to tell an overload from a loss."""
        self._away: dict[tuple[str, str], float] = {}
        """When the grace of each began, or will."""
        self._left_at: dict[tuple[str, str], float] = {}
        self._back_at: dict[tuple[str, str], float] = {}
        self._absent: dict[tuple[str, str], float] = {}
        """Since when, in all clusters."""
        self._unseen: dict[tuple[str, str], _Unseen] = {}
        self._looked_at = -inf

    def look(self, state: ClusterState, clusters: Iterable[str], now: float) -> None:
        """Take note of who is away in ``state``."""
        everywhere, away = state.cluster_names(), dict[tuple[str, str], float]()
        timed = [cluster for cluster in clusters if _connected(state, cluster)]
        self._note_changes(state, timed, now)
        self._unseen = {where: known for where, known in self._unseen.items() if state.unseen_tasks(*where)}
        size = _size(state)
        self.least_s = (
            min(self.grace_s, Fleet(size).scaled_ttl_s(TTL_S_DEFAULT)) if size >= LARGE_MIN else 0.0
        )
        retried_at, longest_s = now + longest_backoff_s(size), max(PUT_OFF_S, recovery_s(state))
        lost = [
            where
            for where, since in self._absent.items()
            if now >= (self._away.get(where, inf) if where[0] in timed else since + longest_s) + self.grace_s
        ]
        is_journal_upset = self._is_upset(state, everywhere, lost, now)  # its clusters overrun it together
        for cluster in timed:
            is_upset = is_journal_upset or self._is_upset(state, [cluster], lost, now)
            for name in state.absent_ids(cluster):
                where = cluster, name
                away[where] = self._away.get(where, now)
                if is_upset and now < away[where] + self.grace_s:
                    away[where] = min(retried_at, self._left_at.get(where, now) + longest_s)
        self._away, self._left_at = away, {where: self._left_at.get(where, now) for where in away}

    def _note_changes(self, state: ClusterState, clusters: Collection[str], now: float) -> None:
        """Only changes in ``clusters`` cause a look, so those in others may be old."""
        absent = [(cluster, name) for cluster in state.cluster_names() for name in state.absent_ids(cluster)]
        is_recent, self._looked_at = now < self._looked_at + RETURNS_WITHIN_S, now
        self._back_at = {where: at for where, at in self._back_at.items() if now < at + RETURNS_WITHIN_S}
        for where in self._absent.keys() - absent:
            if (is_recent or where[0] in clusters) and self._has_returned(state, where):
                self._back_at[where] = now
        self._absent = {where: self._absent.get(where, now) for where in absent}

    def _has_returned(self, state: ClusterState, where: tuple[str, str]) -> bool:
        """A new instance, too, is absent for a moment: it registers before it connects."""
        view = state.instance(*where)
        return bool(
            view and view.alive and not 0 < view.alive.record.connected_at - view.record.registered_at < NEW_S
        )

    def _is_upset(
        self, state: ClusterState, clusters: Collection[str], lost: Iterable[tuple[str, str]], now: float
    ) -> bool:
        """Say whether one of many has just come back, or most are away. Those that are lost do not count."""
        views = (state.instance(*where) for where in lost if where[0] in clusters)
        size = sum(map(state.instance_count, clusters))
        size -= sum(view is not None and view.status is not InstanceStatus.INACTIVE for view in views)
        returns = [at for (cluster, _), at in self._back_at.items() if cluster in clusters]
        connected = sum(_connected(state, cluster) for cluster in clusters)
        affected = size - connected + len(returns)
        are_returning = now in returns and len(returns) >= max(RETURNS_MIN, RETURNS_SHARE * affected)
        if are_returning and affected >= RETURNS_SHARE * size:
            return True
        return size >= LARGE_MIN and connected < CONNECTED_SHARE * size

    def wake_at(
        self, now: float, grace_s: float | None = None, among: Iterable[tuple[str, str]] | None = None
    ) -> float:
        """Return when the next instance is lost (inf: none is away). ``grace_s``: if not the scheduler's."""
        places = {*self._away, *self._unseen} if among is None else {*among}
        begins = [self._away[where] for where in places if where in self._away]
        begins += (self._unseen[where].grace_from for where in places if where in self._unseen)
        due = (since + self._grace(grace_s) for since in begins)
        return min((at for at in due if at > now), default=inf)

    def away_s(self, state: ClusterState, cluster: str, instance: str, now: float) -> float | None:
        """Return how long an instance has been away: inf if it is gone, None if its time does not run.

        It is negative while its grace is put off.
        """
        since = self._since(state, cluster, instance, now)
        return None if since is None else now - since

    def lost(
        self, state: ClusterState, cluster: str, instance: str, now: float, grace_s: float | None = None
    ) -> bool:
        """Say whether the tasks of an instance are to be replaced."""
        since = self._since(state, cluster, instance, now)
        return since is not None and now >= since + self._grace(grace_s)

    def _since(self, state: ClusterState, cluster: str, instance: str, now: float) -> float | None:
        view = state.instance(cluster, instance)
        if view is None or view.status is InstanceStatus.INACTIVE:
            return -inf
        where = cluster, instance
        if view.alive is None:
            return self._away.get(where)
        reports = [task.observed.revision for task in state.unseen_tasks(*where) if task.observed]
        if not reports:
            return None
        known, has_trouble = self._unseen.get(where, _Unseen()), bool(view.alive.record.trouble)
        # An engine that is back takes tasks before its old ones are reported: their grace begins again.
        if max(reports) > known.newest_report or (known.has_trouble and not has_trouble):
            is_over = now > known.grace_from + self.grace_s or min(reports) > known.newest_report
            latest = now + UNSEEN_PUT_OFF_S_MAX if is_over else known.grace_from_max
            grace_from = min(now + 2 * self.grace_s, now + UNSEEN_S_MAX, latest)
            known = _Unseen(max(reports), has_trouble, grace_from, latest)
        self._unseen[where] = known._replace(has_trouble=has_trouble)
        return known.grace_from

    def _grace(self, own_s: float | None) -> float:
        return Absences(grace_s=self.grace_s, least_s=self.least_s).grace_for(own_s)
