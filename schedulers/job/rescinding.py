"""Rescinds resource offers in favor of pending work. PURE.

An offer gives way at once to work that ranks ahead of its framework, and to any work once it is stale. The
framework is ranked as it was when it got the offer, without it: so it keeps what it was given in turn.
"""

from collections.abc import Callable, Iterator
from math import inf

from cluster.fit.feasible import Judge
from cluster.offers.frameworks import subscription_of
from cluster.offers.resource_offers import SAFE_FOR_S, SLOW_SAFE_FOR_S, is_stale, rescind
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import TASKS, Hold, charge_of
from cluster.state import ClusterState, InstanceView
from schedulers.job.appetite import SMALLEST
from schedulers.job.frameworks import unacknowledged
from schedulers.job.ledger import Held, Ledger, NextRound, Tentative
from schedulers.job.pending import PendingRequest, Source

RESCINDS_MAX = 150
"""In one round. Each takes up to six of the operations of one offer to the journal."""


class Rescinding(Source):
    def __init__(self, state: ClusterState, ledger: Ledger, now: float) -> None:
        super().__init__()
        self._state, self._ledger, self._cluster, self._now = state, ledger, ledger.cluster, now
        self._gone: set[tuple[str, str]] = set()
        self._yielding: dict[tuple[str, int, bool, bool], list[Held]] = {}
        """By what a request's rank depends on. Ranks change within a round, so they are asked again."""

    def keep_maxima(self) -> None:
        """Rescind offers that a team's maximum no longer covers: it was lowered, or others have used it."""
        for offers in self._state.resource_offers(self._cluster).values():
            team = next(iter(offers.values())).record.team
            for (instance, name), at in offers.items() if team else ():
                if not self._is_over_maximum(at.record):
                    break
                self._take_back([Held(instance, name, at.record)])

    def _is_over_maximum(self, hold: Hold) -> bool:
        at = self._ledger.state.quota(self._cluster, hold.team)
        if at is None or hold.team not in self._state.shares(self._cluster):
            return True
        return any(at.record.left(name) < 0 for name in (TASKS, *hold.amounts))

    def for_tasks(self, request: PendingRequest) -> bool:
        """Rescind offers if a request's next task or gang then fits."""
        ledger = self._ledger
        if not ledger.bare.has_quota(request):
            return False
        now, bare = Judge(ledger.state, request.need), Judge(ledger.bare.state, request.need)

        def room(judge: Judge, instance: str) -> int:
            view = judge.state.instance(self._cluster, instance)
            return judge.room(view) if view else 0

        yielding = self._yielding_to(request, by_rank=True)
        with Tentative(ledger) as tentative:
            for held in (held for held in yielding if held.hold.team == request.team):
                if not ledger.has_quota(request) and self._gives_way(held, request):
                    tentative.free(held)
            for_quota = list(tentative.freed)
            plan = ledger.plan(request) if for_quota and ledger.has_quota(request) else None
            for held in yielding if plan is None and ledger.has_quota(request) else ():
                is_useful = room(now, held.instance) < room(bare, held.instance)
                if is_useful and held not in for_quota and self._gives_way(held, request):
                    tentative.free(held)
                    if not request.gang and room(now, held.instance):
                        plan = ledger.plan_on(request, {held.instance: 1})
                        break
            for_room = tentative.freed[len(for_quota) :]
            if request.gang and for_room:
                plan = ledger.plan(request)
        needed = for_quota + [held for held in for_room if held.instance in plan.placements] if plan else []
        self._take_back(needed)
        return bool(needed)

    def for_framework(
        self, request: PendingRequest, is_useful: Callable[[InstanceView | None, bool], bool]
    ) -> str:
        """Rescind another framework's offer; return its instance, or "".

        ``is_useful``: of an instance as it would be, and whether the offer is stale.
        """
        yielding = self._yielding_to(request, by_rank=request.wants_room)
        for held in sorted(yielding, key=lambda it: -it.hold.cpu):
            if held.hold.claimant != request.source and self._gives_way(held, request):
                with Tentative(self._ledger, [held]):
                    view = self._ledger.state.instance(self._cluster, held.instance)
                    is_wanted = is_useful(view, self._is_stale(held.hold, request))
                if is_wanted:
                    self._take_back([held])
                    return held.instance
        return ""

    def clear(self, instance: str) -> None:
        """Rescind an instance's offers: room is about to be held there, so they could not be accepted."""
        holds = self._state.holds_on(self._cluster, instance).items()
        offers = [Held(instance, name, at.record) for name, at in holds if at.record.offered_to]
        self._take_back([it for it in offers if (instance, it.name) not in self._gone])

    def _offers(self) -> Iterator[Held]:
        for offers in self._state.resource_offers(self._cluster).values():
            yield from (Held(*where, at.record) for where, at in offers.items() if where not in self._gone)

    def _yielding_to(self, request: PendingRequest, *, by_rank: bool) -> list[Held]:
        """Return the offers that may give way, the oldest first; wake when the next one does."""
        key = (
            request.team,
            request.priority,
            self._ledger.standing(request.team).covers(request.charge),
            by_rank,
        )
        if key not in self._yielding:
            yielding = self._yielding[key] = []
            for held in sorted(self._offers(), key=lambda it: (it.hold.taken_at, it.instance, it.name)):
                if is_stale(held.hold, self._now) or (by_rank and self._is_outranked(held.hold, request)):
                    yielding.append(held)
                else:
                    self.wake(held.hold.taken_at + SAFE_FOR_S)
        return self._yielding[key]

    def _gives_way(self, held: Held, request: PendingRequest) -> bool:
        if (held.instance, held.name) in self._gone:
            return False
        if self._is_stale(held.hold, request) or self._is_outranked(held.hold, request):
            return True
        self.wake(held.hold.taken_at + self._safe_for_s(held.hold, request))
        return False

    def _is_stale(self, hold: Hold, request: PendingRequest) -> bool:
        return is_stale(hold, self._now, self._safe_for_s(hold, request))

    def _safe_for_s(self, hold: Hold, request: PendingRequest) -> float:
        if not request.source.startswith(FRAMEWORK):
            return SAFE_FOR_S
        whose = self._state, self._cluster, hold.offered_to
        at = subscription_of(*whose)
        is_behind = unacknowledged(*whose) > 0  # then the offer waits behind updates in its stream
        return SLOW_SAFE_FOR_S if is_behind or (at and at.record.is_slow) else SAFE_FOR_S

    def _is_outranked(self, hold: Hold, request: PendingRequest) -> bool:
        if hold.team == request.team:
            return request.priority > hold.priority
        theirs = self._ledger.standing(hold.team).plus(charge_of(hold.each), -1)
        mine = self._ledger.standing(request.team).rank(request.charge, request.priority, inf)
        return mine < theirs.rank(charge_of(SMALLEST), hold.priority, 0.0)

    def _take_back(self, offers: list[Held]) -> None:
        for held in offers:
            if len(self.parts) >= RESCINDS_MAX:
                raise NextRound
            self._ledger.hold(held, -1)
            self._gone.add((held.instance, held.name))
            self.add(rescind(self._state, self._cluster, held.instance, held.name, self._now))
