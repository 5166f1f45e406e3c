"""One round of the job scheduler in one cluster: jobs move on, then room is given out in turns. PURE."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator, Set
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from math import inf

from cluster.fit.feasible import allowance
from cluster.query import QueryInvalid
from cluster.records.shares import Amounts
from cluster.state import ClusterState, InstanceView
from journal.offers import Offer
from schedulers.job import offering
from schedulers.job.appetite import covers
from schedulers.job.backlog import Backlog
from schedulers.job.demand import Demand, Source, source_of
from schedulers.job.frameworks import FrameworkDraft
from schedulers.job.holds import HELD_FOR_S, Holds
from schedulers.job.ledger import Held, Ledger, NextRound
from schedulers.job.offering import Offering
from schedulers.job.rescinding import Rescinding
from schedulers.job.room import may_block_team
from schedulers.job.turns import Lane, LaneKey, Turns
from schedulers.placement import Plan, StrategyInvalid

RESCINDS, HOLDS, OFFERS = "rescinds", "holds", "offers"
"""The names of the offers that rescind resource offers, take holds, and make resource offers. The others are
named after their source."""
TASKS_MAX = 256
"""Placed in one round."""
SEARCHES_MAX = 16
"""For room to make, in one round: each may look at every running task."""
SEARCH_AGAIN_S = (0.5, 30.0)
"""After a search in vain: at first, and at most."""
OFFERS_MAX = 256

SearchKey = tuple[LaneKey, str]
"""With the kind of search."""


@dataclass(frozen=True, slots=True)
class InVain:
    """A search for room that found none."""

    revision: int
    again_at: float
    wait_s: float
    valid_until: float
    """When the demand has waited long enough to gain another right."""


@dataclass(slots=True, kw_only=True)
class Round:
    """``run`` it once. Its results are the last four fields."""

    state: ClusterState
    backlog: Backlog
    now: float
    rng: random.Random
    total: Callable[[], Amounts]
    is_lost: Callable[[str], bool]
    in_vain: dict[SearchKey, InVain]
    """Kept from round to round."""
    passed_over: Set[str] = frozenset()
    tasks_max: int = TASKS_MAX
    resource_offers_max: int = offering.OFFERS_MAX

    parts: dict[str, Offer | Exception] = field(default_factory=dict)
    wake_at: float = inf
    served: list[Demand] = field(default_factory=list)
    """Those that were given tasks, in the order of their last turns."""
    has_only_offered: bool = True
    """No turn has cost a look at every instance."""

    _drafts: dict[str, Source] = field(default_factory=dict)
    _errors: dict[str, Exception] = field(default_factory=dict)
    _given: Counter[Demand] = field(default_factory=Counter)
    _with_volumes: set[str] = field(default_factory=set)
    _lenders: dict[str, Demand] = field(default_factory=dict)
    """By team, the demand whose quota may be borrowed."""
    _searches: int = 0
    _has_vacated: bool = False
    """A job's offer gives held room back. Others can have it once that is accepted: in the next round."""
    _ledger: Ledger = field(init=False)
    _holds: Holds = field(init=False)
    _offering: Offering = field(init=False)
    _rescinding: Rescinding = field(init=False)

    def run(self) -> Round:
        is_complete, offered = self._refresh(), None
        if is_complete and (self.backlog.lane_count or self.state.room_held(self.backlog.cluster)):
            self._give_room()
            # These go first: they free room for the others, or are conditional on what those change.
            for name, first in ((RESCINDS, self._rescinding), (HOLDS, self._holds)):
                if offer := first.offer():
                    self.parts[name] = offer
            offered = self._offering.finish(self.rng)
        for source, draft in self._drafts.items():
            with self._guarding(source):
                if source not in self._errors and (offer := draft.offer()):
                    self.parts[source] = offer
        self.parts.update(self._errors)
        if offered:
            self.parts[OFFERS] = offered
        if self.backlog.changed - self.passed_over:
            self.wake_at = self.now
        self.backlog.changed.update(self.parts.keys() - {RESCINDS, HOLDS, OFFERS})
        self.wake_at = min(self.wake_at, self.backlog.wake_at)
        return self

    def _give_room(self) -> None:
        state, now = self.state, self.now
        self._ledger = Ledger(state, self.backlog.cluster, self.total)
        self._offering = Offering(state, self._ledger, now, self.resource_offers_max)
        self._rescinding = Rescinding(state, self._ledger, now, self.rng)
        self._holds = Holds(state, self._ledger, self.backlog, now, self.rng, self._rescinding.clear)
        try:
            self._rescinding.keep_maxima()
        except NextRound:
            self.wake_at = now
            return
        self._settle_holds()
        if not self._has_vacated:
            self._give_turns()
        self.wake_at = min(self.wake_at, self._rescinding.wake_at)

    @contextmanager
    def _guarding(self, source: str) -> Iterator[None]:
        """One odd job must not stop the others."""
        try:
            yield
        except Exception as error:
            self._errors[source] = error

    def _refresh(self) -> bool:
        """Look at the sources that have changed. False: no room is given out in this round."""
        backlog, busy, frees_others = self.backlog, 0, False
        for source in backlog.due(self.now):
            backlog.link(self.state, source)
        for source in backlog.due(self.now):
            draft = Source()
            if source not in self.passed_over:
                with self._guarding(source):
                    draft = self._draft(source)
            backlog.remember(self.state, source, draft)
            if source in self.passed_over:
                backlog.changed.add(source)
            frees_others |= bool(draft.parts) and backlog.is_awaited(source)
            if (busy := busy + bool(draft.parts)) >= OFFERS_MAX:
                self.wake_at = self.now
                return False
        # The jobs that wait for it see its outcomes in the next round, and may have the first turn then.
        backlog.has_deferred = frees_others and not backlog.has_deferred
        if backlog.has_deferred:
            self.wake_at = self.now
        return not backlog.has_deferred

    def _draft(self, source: str) -> Source:
        if source not in self._drafts:
            self._drafts[source] = self.backlog.draft(self.state, source, self.now, self.is_lost)
        return self._drafts[source]

    def _is_out(self, source: str) -> bool:
        return source in self.passed_over or source in self._errors

    # -- holds ----------------------------------------------------------------------------

    def _settle_holds(self) -> None:
        """Turn holds into tasks where their room has become free, and release those that serve no more."""
        for claimant, held in self._holds.of.items():
            demands = self.backlog.demands_of(claimant)
            for group in [list(held)] if demands and demands[0].gang else [[each] for each in held]:
                if not self._holds.has_space(len(group)):
                    self.wake_at = self.now
                    return
                fitting = (
                    it for it in demands if all(it.can_use(each.instance, each.hold) for each in group)
                )
                demand = next((each for each in fitting if self._given[each] < each.count), None)
                is_expired = self.now >= group[0].hold.held_until
                if not all(map(self._is_valid, group)):
                    self._holds.drop(group)
                elif self._is_out(source_of(claimant)) and not is_expired:  # its demands are not known
                    self.wake_at = min(self.wake_at, group[0].hold.held_until)
                elif demand is None:
                    self._holds.drop(group)
                elif is_expired:
                    with self._guarding(demand.source):
                        self._holds.renew(group, demand, self._draft(demand.source))
                else:
                    with self._guarding(demand.source):
                        self._convert(demand, group)

    def _is_valid(self, held: Held) -> bool:
        view = self.state.instance(self.backlog.cluster, held.instance)
        is_usable = view is not None and view.connected and view.status == "ACTIVE"
        return is_usable and held.hold.taken_at <= self.now + HELD_FOR_S  # a clock may have been ahead

    def _convert(self, demand: Demand, group: list[Held]) -> None:
        ledger, tasks = self._ledger, Counter[str]()
        for each in group:
            tasks[each.instance] += each.hold.tasks
        views = [ledger.state.instance(ledger.cluster, instance) for instance in tasks]
        is_free = not any(view.capacity.record.is_overdrawn for view in views if view and view.capacity)
        self._holds.set_aside(group)
        plan = ledger.plan_on(demand, tasks) if tasks.total() == demand.unit else None
        if plan is None and group[0].hold.preempts:
            plan = ledger.plan(demand, demand.unit, self.rng)
        draft = self._draft(demand.source) if plan and not demand.is_service else None
        if plan and isinstance(draft, FrameworkDraft):
            self._release(group, self._offering, plan)
            self._offering.convert(draft, plan.placements[0], group[0].hold)
            self._holds.placed_on.update(plan.placements)
        elif plan and draft and self._has_space(demand, draft):
            self._release(group, draft, plan)
            self._start(demand, draft, plan)
        elif plan is None and is_free and not self._awaits_quota(demand):  # something else is in the way
            self._holds.release(group)
        else:
            self._holds.set_aside(group, -1)
            self._given[demand] += demand.unit * group[0].hold.preempts
            self.wake_at = min(self.wake_at, group[0].hold.held_until)

    def _release(self, held: list[Held], draft: Source, plan: Plan) -> None:
        """Release holds that are set aside, in the offer that places their tasks."""
        self._holds.release(held, draft)
        placed = Counter(plan.placements)
        if vacated := [each for each in held if placed[each.instance] < each.hold.tasks]:
            self._holds.set_aside(vacated, -1)
            self._has_vacated, self.wake_at = True, self.now

    def _awaits_quota(self, demand: Demand) -> bool:
        is_returning = any(task.task.team == demand.team for task in self._ledger.leaving.values())
        return is_returning and allowance(self._ledger.state, self._ledger.cluster, demand.need) < demand.unit

    # -- turns ----------------------------------------------------------------------------

    def _give_turns(self) -> None:
        lanes = self.backlog.lanes()
        waiting = {lane.key for lane in lanes}
        for key in [key for key in self.in_vain if key[0] not in waiting]:
            del self.in_vain[key]
        turns = Turns(lanes, self._ledger.standing, self.backlog.served)
        for lane in turns:
            demand = lane.head
            has_all = self._given[demand] >= demand.count and not demand.is_framework
            if self._is_out(demand.source) or has_all:
                if lane.advance():
                    turns.back(lane)
                continue
            goes_on = True
            with self._guarding(demand.source):
                try:
                    goes_on = (self._offer_room if demand.is_framework else self._take_turn)(lane, turns)
                except NextRound:
                    goes_on = False
            if demand.source in self._errors:
                turns.back(lane)
            if not goes_on:  # whoever came next would take room that is not theirs
                self.wake_at = self.now
                return

    def _take_turn(self, lane: Lane, turns: Turns) -> bool:
        """Return whether the round can go on."""
        demand, holds, ledger = lane.head, self._holds, self._ledger
        self.has_only_offered = False
        if self.tasks_max <= 0:
            return False
        if demand.team in self._lenders and not self._is_allowed(demand):
            return self._borrow(lane, turns)
        own = holds.waiting_holds(demand.claimant)
        holds.set_aside(own)
        is_allowed = allowance(ledger.state, ledger.cluster, demand.need) >= demand.unit
        try:
            plan = ledger.plan(demand, demand.unit, self.rng) if is_allowed else None
            if plan is None and self._fits_but_for_offers(demand):
                if not self._rescind_for(demand):
                    holds.set_aside(own, -1)
                    return True  # the offers in its way will soon be answered, or stale
                plan = ledger.plan(demand, demand.unit, self.rng)
        except (QueryInvalid, StrategyInvalid):  # ``why`` tells
            holds.set_aside(own, -1)
            if lane.advance():
                turns.back(lane)
            return True
        if plan is None:
            is_allowed = self._is_allowed(demand)
            holds.set_aside(own, -1)
            return self._make_room(lane, turns, is_allowed)
        draft = self._draft(demand.source)
        if not self._has_space(demand, draft):
            holds.set_aside(own, -1)
            return False
        wanted = min(demand.count - self._given[demand], draft.capacity(demand))
        if wanted > 1 and not demand.gang and (demand.is_service or turns.is_unopposed(lane)):
            count = wanted if demand.is_service else min(wanted, self.tasks_max)
            plan = ledger.plan(demand, count, self.rng) or plan
        if demand.is_service:  # its holds stay until its tasks are placed
            holds.set_aside(own, -1)
        else:
            self._release(own, draft, plan)
        self._start(demand, draft, plan)
        self._end_turn(lane, turns)
        return not self._has_vacated

    def _fits_but_for_offers(self, demand: Demand) -> bool:
        return self._ledger.has_offers and bool(self._ledger.bare.plan(demand, demand.unit, self.rng))

    def _rescind_for(self, demand: Demand) -> bool:
        return RESCINDS not in self.passed_over and self._rescinding.for_tasks(demand)

    def _offer_room(self, lane: Lane, turns: Turns) -> bool:
        """Give a framework its turn. Return whether the round can go on."""
        demand, draft, offering = lane.head, self._draft(lane.head.source), self._offering
        assert isinstance(draft, FrameworkDraft)
        if OFFERS in self.passed_over:
            return True
        is_unopposed = turns.is_unopposed(lane)
        if offering.take_turn(draft, is_unopposed=is_unopposed) or self._take_over(
            demand, draft, is_unopposed
        ):
            self._holds.placed_on.update(offering.instances)
            turns.serve(lane)
            turns.back(lane)
            return True
        if offering.is_full():
            self.wake_at = self.now
            return not offering.has_turns(draft, fits=True)
        self.wake_at = min(self.wake_at, draft.appetite.unfiltered_at)
        if not demand.wants_room or self._given[demand] or draft.has_room(offering.planned_for(draft)):
            return True
        bare = self._ledger.bare
        if bare.plan(demand, 1, self.rng):  # it has filtered the room, or another framework is offered it
            return True
        self.has_only_offered = False
        return self._make_room(lane, turns, allowance(bare.state, bare.cluster, demand.need) > 0)

    def _take_over(self, demand: Demand, draft: FrameworkDraft, is_unopposed: bool) -> bool:
        """Offer a framework that has no room what another one has been offered."""
        offering = self._offering
        if offering.is_full() or RESCINDS in self.passed_over or not offering.has_turns(draft, fits=True):
            return False
        if draft.has_room(planned := offering.planned_for(draft)):
            return False

        def is_useful(view: InstanceView | None, is_stale: bool) -> bool:
            room = offering.would_take(draft, view)
            fits = covers(room, draft.appetite.task)
            return bool(room) and (
                fits or (is_stale and not planned and offering.has_turns(draft, fits=False))
            )

        if instance := self._rescinding.for_framework(demand, is_useful):
            offering.give(draft, instance, is_unopposed=is_unopposed)
        return bool(instance)

    def _end_turn(self, lane: Lane, turns: Turns) -> None:
        """A team must not be ranked by a demand that has got all its tasks."""
        turns.serve(lane)
        if self._given[lane.head] < lane.head.count or lane.advance():
            turns.back(lane)

    def _has_space(self, demand: Demand, draft: Source) -> bool:
        """Two plans in one offer could give a pinned volume two homes, or two writers."""
        is_second = bool(demand.need.volumes) and demand.source in self._with_volumes
        return not is_second and draft.capacity(demand) >= demand.unit

    def _start(self, demand: Demand, draft: Source, plan: Plan, lender: str = "") -> None:
        draft.start(demand, plan, lender)
        for instance, tasks in Counter(plan.placements).items():
            self._ledger.take(instance, demand.team, demand.need.claim, tasks, demand.need.group)
        self._given[demand] += len(plan.placements)
        if plan.pools:
            self._ledger.started.setdefault(demand, Counter()).update(plan.pools)
        if not demand.is_service:
            self.tasks_max -= len(plan.placements)
            if self.backlog.is_turn(demand.owner, lender):
                self.served.append(demand)
            self._holds.placed_on.update(plan.placements)
            if demand.need.volumes:
                self._with_volumes.add(demand.source)

    def _make_room(self, lane: Lane, turns: Turns, is_allowed: bool) -> bool:
        demand, holds = lane.head, self._holds
        if demand.unit > 1 and demand.need.volumes:  # the searches would spread it over instances
            return True
        if is_allowed and self._ledger.awaits_machines(demand):
            return True
        self.wake_at = min(self.wake_at, holds.next_right_at(demand))
        if holds.may_preempt(demand) and self._search(lane, holds.preempt):
            self._given[demand] += demand.unit
            self._end_turn(lane, turns)
            return holds.has_space()
        if is_allowed and holds.may_wait(demand) and self._search(lane, holds.wait):
            return holds.has_space()
        if (
            not is_allowed
            and holds.is_overdue(demand)
            and may_block_team(self.state, self.backlog.cluster, demand)
        ):
            if not holds.is_patient(demand) and self._search(lane, holds.recall):
                self._given[demand] += demand.unit
                self._end_turn(lane, turns)
                return holds.has_space()
            self._keep_quota(demand, turns)
        return True

    def _keep_quota(self, demand: Demand, turns: Turns) -> None:
        """Leave the team's later work only what a demand does not need, or the quota would never suffice.

        While nothing but quota keeps it from starting, the rest is lent.
        """
        ledger = self._ledger
        if not self._holds.waiting_holds(demand.claimant):  # they are charged already
            if ledger.bare.plan_beyond_quota(demand, self.rng):
                self._lenders[demand.team] = demand
            ledger.charge(demand.team, demand.need.claim, demand.unit, is_used=False)
        is_lent = demand.team in self._lenders
        turns.keep(demand.team, lambda it: self._is_allowed(it) or (is_lent and it.may_borrow))

    def _is_allowed(self, demand: Demand) -> bool:
        """Say whether its team's quota has room for one more turn, leaving resource offers aside."""
        return allowance(self._ledger.bare.state, self._ledger.cluster, demand.need) >= demand.unit

    def _borrow(self, lane: Lane, turns: Turns) -> bool:
        """Start a task on quota that its team's lender waits for. Return whether the round can go on."""
        demand, lender, plan = lane.head, self._lenders[lane.head.team], None
        if demand.may_borrow and demand.claimant != lender.claimant:
            with self._ledger.refunded(lender), suppress(QueryInvalid, StrategyInvalid):
                if allowance(self._ledger.state, self._ledger.cluster, demand.need):
                    plan = self._ledger.plan(demand, 1, self.rng)
                if plan is None and self._fits_but_for_offers(demand) and self._rescind_for(demand):
                    plan = self._ledger.plan(demand, 1, self.rng)
        if plan is None:
            return True
        if not self._has_space(demand, draft := self._draft(demand.source)):
            return False
        self._start(demand, draft, plan, lender.claimant)
        self._end_turn(lane, turns)
        return True

    def _search(self, lane: Lane, search: Callable[[Demand, Source], bool]) -> bool:
        """Each kind of search backs off by itself: room to hold may be free only in this very round."""
        key, demand = (lane.key, search.__name__), lane.head
        if HOLDS in self.passed_over or not self._may_search(key):
            return False
        is_found = search(demand, self._draft(demand.source))
        before = self.in_vain.pop(key, None)
        if not is_found:
            wait_s = min(2 * before.wait_s, SEARCH_AGAIN_S[1]) if before else SEARCH_AGAIN_S[0]
            until = self._holds.next_right_at(demand)
            self.in_vain[key] = InVain(self.state.revision, self.now + wait_s, wait_s, until)
        return is_found

    def _may_search(self, key: SearchKey) -> bool:
        before = self.in_vain.get(key)
        if before is not None and self.now < before.valid_until:
            if before.revision == self.state.revision:
                return False
            if self.now < before.again_at:
                self.wake_at = min(self.wake_at, before.again_at)
                return False
        self._searches += 1
        if self._searches > SEARCHES_MAX:
            self.wake_at = self.now
        return self._searches <= SEARCHES_MAX
