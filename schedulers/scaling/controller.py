"""Scaling as a controller. Its keys are (cluster, service).

The shell reads each service's metrics every few seconds, and ``reconcile`` decides from what it has left. A
decision is one offer that is conditional on all that it was made from, so any number of copies may run.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import trio

from cluster import keys, offers
from cluster.autoscaling import alarms
from cluster.autoscaling.scaling import Scaled, delete_scaling, expecting, policy_in, put_scaling, scaled
from cluster.controller import Context, Key, Result
from cluster.controller.runtime import Shelled, Surroundings
from cluster.keys import Kind, Parsed
from cluster.measure.history import INTERVAL_S
from cluster.offers.common import put_if
from cluster.offers.services import add_event
from cluster.records import ServiceEvent
from cluster.state import ClusterState
from journal.offers import Offer
from schedulers.scaling import causes
from schedulers.scaling.decide import Decision, Memory, decide
from schedulers.scaling.facts import Observed, facts_of
from schedulers.scaling.samples import LATE_S
from schedulers.scaling.timetable import next_at
from schedulers.scaling.tracking import GAP_S
from schedulers.schedule.zones import zone_of
from schedulers.service.events import shortened

if TYPE_CHECKING:
    from cluster.measure.reader import Reader
    from schedulers.scaling.observe import Observer

READS_AT_ONCE = 32
TEAM_READS_AT_ONCE = 8
"""Of those, so that one team's slow metrics do not hold up the services of others."""
READ_AGAIN_S = 1.0
"""The shortest time between two reads for a service, however many messages arrive."""
_OWN = (Kind.SCALING, Kind.SCALING_STATUS)


class Turns:
    """Limits the services that are read at once."""

    def __init__(self) -> None:
        self._all = trio.CapacityLimiter(READS_AT_ONCE)
        self._teams: WeakValueDictionary[str, trio.CapacityLimiter] = WeakValueDictionary()

    @asynccontextmanager
    async def of(self, team: str) -> AsyncIterator[None]:
        own = self._teams.setdefault(
            team, trio.CapacityLimiter(TEAM_READS_AT_ONCE if team else READS_AT_ONCE)
        )
        async with own, self._all:
            yield


class ScalingController(Shelled):
    name = "scaling"
    kinds = (*_OWN, Kind.SERVICE, Kind.ALARM_STATE)

    def __init__(self, reader: Reader | None = None) -> None:
        """``reader``: in place of the one that asks agents, balancers and the journal."""
        self._reader = reader
        self._memories: dict[Key, Memory] = {}
        self._observed: dict[Key, Observed] = {}
        self._watched: dict[Key, trio.Event] = {}
        """The services that have policies. Setting its event has one read at once."""
        self._consumers: dict[str, set[Key]] = {}
        """By queue."""
        self._news = trio.Event()

    def keys(self, context: Context) -> Iterable[Key]:
        state = context.state
        stored = (
            (it, name) for it in state.cluster_names() for kind in _OWN for name in state.records(kind, it)
        )
        return sorted({*stored, *self._memories})

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        if changed.kind is Kind.ALARM_STATE:
            view = alarms.by_digest(context.state, changed.name)
            self._read_now(policy[:2] for policy in map(policy_in, view.acting if view else ()) if policy)
            return []
        key = changed.cluster, changed.service
        if changed.kind is Kind.SCALING:
            self._read_now([key])
        is_scaled = changed.service in context.state.records(Kind.SCALING, changed.cluster)
        return [key] if changed.kind in _OWN or is_scaled else []

    def reconcile(self, context: Context, key: Key) -> Result:
        state, now = context.state, context.now
        of = scaled(state, *key)
        if of is None or not of.scaling.policies:
            self._watched.pop(key, None)
            self._observed.pop(key, None)
        elif key not in self._watched:
            self._watched[key] = trio.Event()
            self._news.set()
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
        if not self._watched:
            await self._news.wait()
        from schedulers.scaling.observe import (
            open_observer,
        )  # not loaded while nothing scales

        def on_message(queue: str) -> None:
            self._read_now(self._consumers.pop(queue, ()))

        running: set[Key] = set()
        turns = Turns()

        async def watch(key: Key) -> None:
            await self._watch(key, observer, surroundings, turns)
            self._observed.pop(key, None)
            running.remove(key)

        async with (
            open_observer(surroundings, on_message, self._reader) as observer,
            trio.open_nursery() as nursery,
        ):
            while True:
                self._news = trio.Event()
                for key in self._watched.keys() - running:
                    running.add(key)
                    nursery.start_soon(watch, key)
                await self._news.wait()

    async def _watch(self, key: Key, observer: Observer, around: Surroundings, turns: Turns) -> None:
        has_failed = False
        queues: set[str] = set()
        while key in self._watched:
            urgent = self._watched[key] = trio.Event()
            if of := scaled(around.feed.state, *key):
                self._unsubscribe(key, queues)
                queues = {it.tracking.queue for it in of.scaling.policies if it.tracking} - {""}
                for queue in queues:
                    self._consumers.setdefault(queue, set()).add(key)
                try:
                    async with turns.of(of.view.service.team):
                        self._observed[key] = await observer.observe(of, self._observed.get(key, Observed()))
                    has_failed = False
                except Exception as error:  # its data goes stale; other services must not suffer
                    if not has_failed:
                        around.log.error("scaling.unreadable", key="/".join(key), exc_info=error)
                    has_failed = True
                around.wake(key)
            due_s = INTERVAL_S - (around.wall() - LATE_S) % INTERVAL_S
            with trio.move_on_after(due_s + 0.01):  # rounding must not end the wait just before it is due
                await trio.sleep(READ_AGAIN_S)
                await urgent.wait()
        self._unsubscribe(key, queues)

    def _unsubscribe(self, key: Key, queues: set[str]) -> None:
        for queue in queues & self._consumers.keys():
            self._consumers[queue].discard(key)
            if not self._consumers[queue]:
                del self._consumers[queue]

    def _read_now(self, concerned: Iterable[Key]) -> None:
        for key in concerned:
            if key in self._watched:
                self._watched[key].set()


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
