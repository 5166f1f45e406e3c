"""A Mesos framework's demand in a scheduling round: when it competes, and what to free capacity for. PURE."""

from collections.abc import Iterable

from cluster.batch.sharing import FRAMEWORK_PRIORITY
from cluster.containers.confinement import CONFINES
from cluster.fit.demands import Demand
from cluster.fit.feasible import Need
from cluster.keys import Kind
from cluster.records.frameworks import FRAMEWORK, Framework
from cluster.records.shares import Amounts
from cluster.state import ClusterState
from schedulers.job.appetite import OUTSTANDING_MAX, PACED_OFFERS, Appetite, covers
from schedulers.job.pending import PendingRequest, Source

UNACKNOWLEDGED_MAX = 1000
"""Ended tasks and executors that a framework has not acknowledged. With so many it gets no offers."""
PATIENCE_S = 3.0
"""A framework that has no more work usually shows that within this time, and then nobody is preempted."""
NEXT, IDLE = "next", "idle"
"""The step of its request: it wants more, or is only offered what is free."""

_CONFINING = (Demand(CONFINES, None),)


class FrameworkDraft(Source):
    """``eager`` and ``paced``: how many offers it may get now that fit its last task, and of any size."""

    def __init__(self, state: ClusterState, cluster: str, name: str, appetite: Appetite, now: float) -> None:
        super().__init__()
        at = state.records(Kind.FRAMEWORK, cluster)[name]
        self.id, self.appetite = name, appetite
        self.framework: Framework = at.record
        self.team = self.framework.team
        self.offers = state.resource_offers(cluster).get(name, {})
        self.filters = state.records(Kind.OFFER_FILTER, cluster, name)
        self.eager = self.paced = 0
        if name in state.framework_tasks(cluster):
            self.preemptible[""] = FRAMEWORK_PRIORITY
        subscription = state.records(Kind.SUBSCRIPTION, cluster).get(name)
        if subscription is None or subscription.record.suppressed or self.framework.removed_at is not None:
            return
        if unacknowledged(state, cluster, name) >= UNACKNOWLEDGED_MAX:
            return
        self.condition = (
            (Kind.FRAMEWORK.key(cluster, name), at.revision),
            (Kind.SUBSCRIPTION.key(cluster, name), subscription.revision),
        )
        if now >= appetite.paced_at:
            self.paced = max(0, min(PACED_OFFERS, OUTSTANDING_MAX - len(self.offers)))
        else:
            self.wake(appetite.paced_at)
        if appetite.is_eager:
            self.eager = max(0, appetite.window - len(self.offers))
        if self.eager or self.paced or appetite.wanting_since is not None:
            self.requests.append(self._request(now))

    def _request(self, now: float) -> PendingRequest:
        appetite, framework = self.appetite, self.framework
        since = now if appetite.wanting_since is None else appetite.wanting_since
        demands = _CONFINING if framework.confined else ()
        return PendingRequest(
            source=FRAMEWORK + self.id,
            step=IDLE if appetite.wanting_since is None else NEXT,
            team=framework.team,
            owner=FRAMEWORK + self.id,
            priority=FRAMEWORK_PRIORITY,
            submitted_at=framework.registered_at,
            waiting_since=since,
            need=Need(claim=appetite.next_task, demands=demands, team=framework.team),
            count=1,
            wants_room=appetite.wanting_since is not None,
            patience_s=max(PATIENCE_S, appetite.preempts_at - since),
        )

    def has_room(self, planned: Iterable[Amounts]) -> bool:
        """Say whether one of its offers, or of those that it is about to get, fits its last task."""
        rooms = (*planned, *(at.record.amounts for at in self.offers.values()))
        return any(covers(room, self.appetite.task) for room in rooms)

    def filtered_until(self, instance: str, room: Amounts, now: float) -> float | None:
        """Return until when it refuses this room; None if it does not."""
        at = self.filters.get(instance)
        is_refused = at and now < at.record.refused_until and covers(at.record.amounts, room)
        return at.record.refused_until if at and is_refused else None


def unacknowledged(state: ClusterState, cluster: str, framework: str) -> int:
    launched = (
        state.records(kind, cluster, framework) for kind in (Kind.LAUNCHED_TASK, Kind.LAUNCHED_EXECUTOR)
    )
    return sum(map(len, launched)) - len(state.framework_tasks(cluster).get(framework, ()))
