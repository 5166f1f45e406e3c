"""Which instances are lost: away for longer than the grace period, or deregistered. PURE.

The journal says that an agent is away, not since when: each copy of the scheduler counts from
when it first saw it. So a copy that starts anew waits the whole period again, which errs on the
side of leaving tasks alone.

Where nobody is connected, it is rather the way to the instances that is gone than all of them: nobody's
time runs until one is back.
"""

from __future__ import annotations

from collections.abc import Iterable

from cluster.records import InstanceStatus
from cluster.state import ClusterState

GRACE_S_DEFAULT = 60.0


class Losses:
    """Remembers since when each instance is away. ``now``: monotonic seconds."""

    def __init__(self, grace_s: float = GRACE_S_DEFAULT) -> None:
        self.grace_s = grace_s
        self._away: dict[tuple[str, str], float] = {}

    def look(self, state: ClusterState, clusters: Iterable[str], now: float) -> None:
        """Take note of who is away in ``state``."""
        away: dict[tuple[str, str], float] = {}
        for cluster in clusters:
            views = state.instances(cluster)
            if any(view.connected for view in views):
                absent = [(cluster, view.id) for view in views if not view.connected]
                away.update({where: self._away.get(where, now) for where in absent})
        self._away = away

    def wake_at(self, now: float) -> float:
        """Return when the next instance is lost (inf: none is away)."""
        due = [since + self.grace_s for since in self._away.values()]
        return min((at for at in due if at > now), default=float("inf"))

    def lost(self, state: ClusterState, cluster: str, instance: str, now: float) -> bool:
        """Say whether the tasks of an instance are to be replaced."""
        view = state.instance(cluster, instance)
        if view is None or view.status is InstanceStatus.INACTIVE:
            return True
        since = self._away.get((cluster, instance))
        return not view.connected and since is not None and now >= since + self.grace_s
