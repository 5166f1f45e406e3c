"""Scaling as a controller. Its keys are (cluster, service).

The shell reads each service's metrics every few seconds, and ``reconcile`` decides from what it has left. A
decision is one offer that is conditional on all that it was made from, so any number of copies may run.
"""

from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from math import inf

from cluster import keys, offers
from cluster.alarms import alarms
from cluster.autoscaling.scaling import Scaled, delete_scaling, expecting, policy_in, put_scaling, scaled
from cluster.controller import Context, Key, Result
from cluster.controller.runner import Runner
from cluster.controller.runtime import Calling, Surroundings
from cluster.keys import Kind, Parsed
from cluster.measure.history import INTERVAL_S
from cluster.offers.common import put_if
from cluster.offers.services import add_event
from cluster.records import ServiceEvent
from cluster.state import ClusterState
from cluster.syntax.time_zones import zone_of
from journal.offers import Offer
from schedulers.scaling import causes
from schedulers.scaling.decide import Decision, Memory, decide
from schedulers.scaling.facts import Observed, facts_of
from schedulers.scaling.samples import LATE_S
from schedulers.scaling.timetable import next_at
from schedulers.scaling.tracking import GAP_S
from schedulers.service.events import shortened
lazy from cluster.measure.reader import Reader
lazy from schedulers.scaling.observe import Observer, open_observer

READS_AT_ONCE = 32
TEAM_READS_AT_ONCE = 8
"""Of those, so that one team's slow metrics do not hold up the services of others."""
READ_AGAIN_S = 1.0
"""The shortest time between two reads for a service, however many messages arrive."""
_OWN = (Kind.SCALING, Kind.SCALING_STATUS)


class ScalingController(Calling):
    name = "scaling"
    kinds = (*_OWN, Kind.SERVICE, Kind.ALARM_STATE)

    def __init__(self, reader: Reader | None = None) -> None:
        """``reader``: in place of the one that asks agents, balancers and the journal."""
        self._reader = reader
        self._memories: dict[Key, Memory] = {}
        self._observed: dict[Key, Observed] = {}
        self._consumers: dict[str, set[Key]] = {}
        """By queue."""
        self._queues: dict[Key, set[str]] = {}
        self.runner = Runner(
            calls_max=READS_AT_ONCE,
            team_calls_max=TEAM_READS_AT_ONCE,
            backoff_s=(INTERVAL_S, INTERVAL_S),
            gap_s=READ_AGAIN_S,
        )

    def keys(self, context: Context) -> Iterable[Key]:
        state = context.state
        stored = (
            (it, name) for it in state.cluster_names() for kind in _OWN for name in state.records(kind, it)
        )
        return sorted({*stored, *self._memories})

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        if changed.kind is Kind.ALARM_STATE:
            view = alarms.by_digest(context.state, changed.name)
            policies = map(policy_in, view.acting if view else ())
            self.runner.hurry(*(policy[:2] for policy in policies if policy))
            return []
        key = changed.cluster, changed.service
        if changed.kind is Kind.SCALING:
            self.runner.hurry(key)
        is_scaled = changed.service in context.state.records(Kind.SCALING, changed.cluster)
        return [key] if changed.kind in _OWN or is_scaled else []

    def reconcile(self, context: Context, key: Key) -> Result:
        state, now = context.state, context.now
        of = scaled(state, *key)
        if of is None or not of.scaling.policies:
            self._observed.pop(key, None)
        else:
            self.runner.add(key, of.view.service.team)
        if of is None:
            self._memories.pop(key, None)
            return Result([delete_scaling(state, *key)] if _is_left_behind(state, *key) else ())
        observed = self._observed.get(key, Observed())
        facts = facts_of(state, of, observed if abs(now - observed.at) <= GAP_S else Observed())
        decision, self._memories[key] = decide(facts, self._memories.get(key, Memory()), now, zone_of)
        if decision:
            return Result([offer_of(state, of, decision)])
        due = min(
            (next_at(each, of.status.scheduled_through, zone_of) for each in of.scaling.actions), default=inf
        )
        return Result(wake_at=None if due == inf else due)

    async def shell(self, surroundings: Surroundings) -> None:
        await self.runner.needed.wait()

        def on_message(queue: str) -> None:
            self.runner.hurry(*self._consumers.pop(queue, ()))

        def report(key: Key, error: Exception) -> None:
            surroundings.log.error("scaling.unreadable", key="/".join(key), exc_info=error)

        async with open_observer(surroundings, on_message, self._reader) as observer:
            await self.runner.run(partial(self._read, observer, surroundings), report)

    async def _read(self, observer: Observer, around: Surroundings, key: Key) -> float | None:
        self._unsubscribe(key)
        of = scaled(around.feed.state, *key)
        if of is None or not of.scaling.policies:
            return None
        self._queues[key] = {policy.tracking.queue for policy in of.scaling.policies if policy.tracking}
        for queue in self._queues[key] - {""}:
            self._consumers.setdefault(queue, set()).add(key)
        try:
            self._observed[key] = await observer.observe(of, self._observed.get(key, Observed()))
        finally:
            around.wake(key)  # after an error too: its data goes stale
        due_s = INTERVAL_S - (around.wall() - LATE_S) % INTERVAL_S
        return due_s + 0.01  # rounding must not end the wait just before it is due

    def _unsubscribe(self, key: Key) -> None:
        for queue in self._queues.pop(key, set()) & self._consumers.keys():
            self._consumers[queue].discard(key)
            if not self._consumers[queue]:
                del self._consumers[queue]


def offer_of(state: ClusterState, of: Scaled, decision: Decision) -> Offer:
    """Return the offer of a decision: the status, and the count, the bounds and the event if it has them."""
    view, activity = of.view, decision.activity
    assert view.desired is not None
    cluster, name, revision = view.cluster, view.name, view.desired.revision
    also = expecting(state, Kind.SCALING, cluster, name), (keys.service(cluster, name), revision)
    parts = [put_if(*expecting(state, Kind.SCALING_STATUS, cluster, name), decision.status, "", *also)]
    if decision.scaling != of.scaling:
        parts.append(put_scaling(state, view, decision.scaling))
    label = f"service {name}: scaling status"
    if decision.desired != view.service.desired_count:
        changed = replace(view.service, desired_count=decision.desired)
        parts.append(offers.change_service(cluster, view.service, changed, revision))
        label = f"service {name}: scale from {view.service.desired_count} to {decision.desired}"
    if activity:
        message = shortened(causes.event(name, activity))
        event = ServiceEvent(id=activity.id, created_at=activity.created_at, message=message)
        parts.append(add_event(view, event))
    return offers.together(*parts, label=label)


def _is_left_behind(state: ClusterState, cluster: str, name: str) -> bool:
    """Say whether a service that does not scale has records of that. An invalid one may be repaired."""
    if keys.service(cluster, name) in state.invalid or Kind.SCALING.key(cluster, name) in state.invalid:
        return False
    return any(name in state.records(kind, cluster) for kind in _OWN)
