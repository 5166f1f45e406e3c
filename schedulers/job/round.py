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
from schedulers.job.frameworks import FrameworkDraft
from schedulers.job.holds import HELD_FOR_S, Holds
from schedulers.job.ledger import Held, Ledger, NextRound
from schedulers.job.offering import Offering
from schedulers.job.pending import PendingRequest, Source, source_of
from schedulers.job.rescinding import Rescinding
from schedulers.job.room import may_block_team
from schedulers.job.turns import SubQueue, SubQueueKey, TurnOrder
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

SearchKey = tuple[SubQueueKey, str]
"""With the kind of search."""


@dataclass(frozen=True, slots=True)
class FailedSearch:
    """A search for room that found none."""

    revision: int
    again_at: float
    wait_s: float
    valid_until: float
    """When the request has waited long enough to gain another right."""


@dataclass(slots=True, kw_only=True)
class Round:
    """``run`` it once. Its results are the last four fields."""

    state: ClusterState
    backlog: Backlog
    now: float
    rng: random.Random
    total: Callable[[], Amounts]
    is_lost: Callable[[str], bool]
    failed_searches: dict[SearchKey, FailedSearch]
    """Kept from round to round."""
    passed_over: Set[str] = frozenset()
    tasks_max: int = TASKS_MAX
    resource_offers_max: int = offering.OFFERS_MAX

    parts: dict[str, Offer | Exception] = field(default_factory=dict)
    wake_at: float = inf
    served: list[PendingRequest] = field(default_factory=list)
    """Those that were given tasks, in the order of their last turns."""
    has_only_offered: bool = True
    """No turn has cost a look at every instance."""

    _drafts: dict[str, Source] = field(default_factory=dict)
    _errors: dict[str, Exception] = field(default_factory=dict)
    _given: Counter[PendingRequest] = field(default_factory=Counter)
    _with_volumes: set[str] = field(default_factory=set)
    _lenders: dict[str, PendingRequest] = field(default_factory=dict)
    """By team, the request whose quota may be borrowed."""
    _searches: int = 0
    _has_vacated: bool = False
    """A job's offer gives held room back. Others can have it once that is accepted: in the next round."""
    _ledger: Ledger = field(init=False)
    _holds: Holds = field(init=False)
    _offering: Offering = field(init=False)
    _rescinding: Rescinding = field(init=False)

    def run(self) -> Round:
        is_complete, offered = self._refresh(), None
        if is_complete and (self.backlog.queue_count or self.state.room_held(self.backlog.cluster)):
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
            requests = self.backlog.requests_of(claimant)
            for group in [list(held)] if requests and requests[0].gang else [[each] for each in held]:
                if not self._holds.has_space(len(group)):
                    self.wake_at = self.now
                    return
                fitting = (
                    it for it in requests if all(it.can_use(each.instance, each.hold) for each in group)
                )
                request = next((each for each in fitting if self._given[each] < each.count), None)
                is_expired = self.now >= group[0].hold.held_until
                if not all(map(self._is_valid, group)):
                    self._holds.drop(group)
                elif self._is_out(source_of(claimant)) and not is_expired:  # its requests are not known
                    self.wake_at = min(self.wake_at, group[0].hold.held_until)
                elif request is None:
                    self._holds.drop(group)
                elif is_expired:
                    with self._guarding(request.source):
                        self._holds.renew(group, request, self._draft(request.source))
                else:
                    with self._guarding(request.source):
                        self._convert(request, group)

    def _is_valid(self, held: Held) -> bool:
        view = self.state.instance(self.backlog.cluster, held.instance)
        is_usable = view is not None and view.connected and view.status == "ACTIVE"
        return is_usable and held.hold.taken_at <= self.now + HELD_FOR_S  # a clock may have been ahead

    def _convert(self, request: PendingRequest, group: list[Held]) -> None:
        ledger, tasks = self._ledger, Counter[str]()
        for each in group:
            tasks[each.instance] += each.hold.tasks
        views = [ledger.state.instance(ledger.cluster, instance) for instance in tasks]
        is_free = not any(view.capacity.record.is_overdrawn for view in views if view and view.capacity)
        self._holds.set_aside(group)
        plan = ledger.plan_on(request, tasks) if tasks.total() == request.unit else None
        if plan is None and group[0].hold.preempts:
            plan = ledger.plan(request, request.unit, self.rng)
        draft = self._draft(request.source) if plan and not request.is_service else None
        if plan and isinstance(draft, FrameworkDraft):
            self._release(group, self._offering, plan)
            self._offering.convert(draft, plan.placements[0], group[0].hold)
            self._holds.placed_on.update(plan.placements)
        elif plan and draft and self._has_space(request, draft):
            self._release(group, draft, plan)
            self._start(request, draft, plan)
        elif plan is None and is_free and not self._awaits_quota(request):  # something else is in the way
            self._holds.release(group)
        else:
            self._holds.set_aside(group, -1)
            self._given[request] += request.unit * group[0].hold.preempts
            self.wake_at = min(self.wake_at, group[0].hold.held_until)

    def _release(self, held: list[Held], draft: Source, plan: Plan) -> None:
        """Release holds that are set aside, in the offer that places their tasks."""
        self._holds.release(held, draft)
        placed = Counter(plan.placements)
        if vacated := [each for each in held if placed[each.instance] < each.hold.tasks]:
            self._holds.set_aside(vacated, -1)
            self._has_vacated, self.wake_at = True, self.now

    def _awaits_quota(self, request: PendingRequest) -> bool:
        is_returning = any(task.task.team == request.team for task in self._ledger.leaving.values())
        return (
            is_returning and allowance(self._ledger.state, self._ledger.cluster, request.need) < request.unit
        )

    # -- turns ----------------------------------------------------------------------------

    def _give_turns(self) -> None:
        queues = self.backlog.queues()
        waiting = {queue.key for queue in queues}
        for key in [key for key in self.failed_searches if key[0] not in waiting]:
            del self.failed_searches[key]
        turns = TurnOrder(queues, self._ledger.standing, self.backlog.served)
        for queue in turns:
            request = queue.head
            has_all = self._given[request] >= request.count and not request.is_framework
            if self._is_out(request.source) or has_all:
                if queue.advance():
                    turns.back(queue)
                continue
            goes_on = True
            with self._guarding(request.source):
                try:
                    goes_on = (self._offer_room if request.is_framework else self._take_turn)(queue, turns)
                except NextRound:
                    goes_on = False
            if request.source in self._errors:
                turns.back(queue)
            if not goes_on:  # whoever came next would take room that is not theirs
                self.wake_at = self.now
                return

    def _take_turn(self, queue: SubQueue, turns: TurnOrder) -> bool:
        """Return whether the round can go on."""
        request, holds, ledger = queue.head, self._holds, self._ledger
        self.has_only_offered = False
        if self.tasks_max <= 0:
            return False
        if request.team in self._lenders and not self._is_allowed(request):
            return self._borrow(queue, turns)
        own = holds.waiting_holds(request.claimant)
        holds.set_aside(own)
        is_allowed = allowance(ledger.state, ledger.cluster, request.need) >= request.unit
        try:
            plan = ledger.plan(request, request.unit, self.rng) if is_allowed else None
            if plan is None and self._fits_but_for_offers(request):
                if not self._rescind_for(request):
                    holds.set_aside(own, -1)
                    return True  # the offers in its way will soon be answered, or stale
                plan = ledger.plan(request, request.unit, self.rng)
        except (QueryInvalid, StrategyInvalid):  # ``why`` tells
            holds.set_aside(own, -1)
            if queue.advance():
                turns.back(queue)
            return True
        if plan is None:
            is_allowed = self._is_allowed(request)
            holds.set_aside(own, -1)
            return self._make_room(queue, turns, is_allowed)
        draft = self._draft(request.source)
        if not self._has_space(request, draft):
            holds.set_aside(own, -1)
            return False
        wanted = min(request.count - self._given[request], draft.capacity(request))
        if wanted > 1 and not request.gang and (request.is_service or turns.is_unopposed(queue)):
            count = wanted if request.is_service else min(wanted, self.tasks_max)
            plan = ledger.plan(request, count, self.rng) or plan
        if request.is_service:  # its holds stay until its tasks are placed
            holds.set_aside(own, -1)
        else:
            self._release(own, draft, plan)
        self._start(request, draft, plan)
        self._end_turn(queue, turns)
        return not self._has_vacated

    def _fits_but_for_offers(self, request: PendingRequest) -> bool:
        return self._ledger.has_offers and bool(self._ledger.bare.plan(request, request.unit, self.rng))

    def _rescind_for(self, request: PendingRequest) -> bool:
        return RESCINDS not in self.passed_over and self._rescinding.for_tasks(request)

    def _offer_room(self, queue: SubQueue, turns: TurnOrder) -> bool:
        """Give a framework its turn. Return whether the round can go on."""
        request, draft, offering = queue.head, self._draft(queue.head.source), self._offering
        assert isinstance(draft, FrameworkDraft)
        if OFFERS in self.passed_over:
            return True
        is_unopposed = turns.is_unopposed(queue)
        if offering.take_turn(draft, is_unopposed=is_unopposed) or self._take_over(
            request, draft, is_unopposed
        ):
            self._holds.placed_on.update(offering.instances)
            turns.serve(queue)
            turns.back(queue)
            return True
        if offering.is_full():
            self.wake_at = self.now
            return not offering.has_turns(draft, fits=True)
        self.wake_at = min(self.wake_at, draft.appetite.unfiltered_at)
        if not request.wants_room or self._given[request] or draft.has_room(offering.planned_for(draft)):
            return True
        bare = self._ledger.bare
        if bare.plan(request, 1, self.rng):  # it has filtered the room, or another framework is offered it
            return True
        self.has_only_offered = False
        return self._make_room(queue, turns, allowance(bare.state, bare.cluster, request.need) > 0)

    def _take_over(self, request: PendingRequest, draft: FrameworkDraft, is_unopposed: bool) -> bool:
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

        if instance := self._rescinding.for_framework(request, is_useful):
            offering.give(draft, instance, is_unopposed=is_unopposed)
        return bool(instance)

    def _end_turn(self, queue: SubQueue, turns: TurnOrder) -> None:
        """A team must not be ranked by a request that has got all its tasks."""
        turns.serve(queue)
        if self._given[queue.head] < queue.head.count or queue.advance():
            turns.back(queue)

    def _has_space(self, request: PendingRequest, draft: Source) -> bool:
        """Two plans in one offer could give a pinned volume two homes, or two writers."""
        is_second = bool(request.need.volumes) and request.source in self._with_volumes
        return not is_second and draft.capacity(request) >= request.unit

    def _start(self, request: PendingRequest, draft: Source, plan: Plan, lender: str = "") -> None:
        draft.start(request, plan, lender)
        for instance, tasks in Counter(plan.placements).items():
            self._ledger.take(instance, request.team, request.need.claim, tasks, request.need.group)
        self._given[request] += len(plan.placements)
        if plan.pools:
            self._ledger.started.setdefault(request, Counter()).update(plan.pools)
        if not request.is_service:
            self.tasks_max -= len(plan.placements)
            if self.backlog.is_turn(request.owner, lender):
                self.served.append(request)
            self._holds.placed_on.update(plan.placements)
            if request.need.volumes:
                self._with_volumes.add(request.source)

    def _make_room(self, queue: SubQueue, turns: TurnOrder, is_allowed: bool) -> bool:
        request, holds = queue.head, self._holds
        if request.unit > 1 and request.need.volumes:  # the searches would spread it over instances
            return True
        if is_allowed and self._ledger.awaits_machines(request):
            return True
        self.wake_at = min(self.wake_at, holds.next_right_at(request))
        if holds.may_preempt(request) and self._search(queue, holds.preempt):
            self._given[request] += request.unit
            self._end_turn(queue, turns)
            return holds.has_space()
        if is_allowed and holds.may_wait(request) and self._search(queue, holds.wait):
            return holds.has_space()
        if (
            not is_allowed
            and holds.is_overdue(request)
            and may_block_team(self.state, self.backlog.cluster, request)
        ):
            if not holds.is_patient(request) and self._search(queue, holds.recall):
                self._given[request] += request.unit
                self._end_turn(queue, turns)
                return holds.has_space()
            self._keep_quota(request, turns)
        return True

    def _keep_quota(self, request: PendingRequest, turns: TurnOrder) -> None:
        """Leave the team's later work only what a request does not need, or the quota would never suffice.

        While nothing but quota keeps it from starting, the rest is lent.
        """
        ledger = self._ledger
        if not self._holds.waiting_holds(request.claimant):  # they are charged already
            if ledger.bare.plan_beyond_quota(request, self.rng):
                self._lenders[request.team] = request
            ledger.charge(request.team, request.need.claim, request.unit, is_used=False)
        is_lent = request.team in self._lenders
        turns.keep(request.team, lambda it: self._is_allowed(it) or (is_lent and it.may_borrow))

    def _is_allowed(self, request: PendingRequest) -> bool:
        """Say whether its team's quota has room for one more turn, leaving resource offers aside."""
        return allowance(self._ledger.bare.state, self._ledger.cluster, request.need) >= request.unit

    def _borrow(self, queue: SubQueue, turns: TurnOrder) -> bool:
        """Start a task on quota that its team's lender waits for. Return whether the round can go on."""
        request, lender, plan = queue.head, self._lenders[queue.head.team], None
        if request.may_borrow and request.claimant != lender.claimant:
            with self._ledger.refunded(lender), suppress(QueryInvalid, StrategyInvalid):
                if allowance(self._ledger.state, self._ledger.cluster, request.need):
                    plan = self._ledger.plan(request, 1, self.rng)
                if plan is None and self._fits_but_for_offers(request) and self._rescind_for(request):
                    plan = self._ledger.plan(request, 1, self.rng)
        if plan is None:
            return True
        if not self._has_space(request, draft := self._draft(request.source)):
            return False
        self._start(request, draft, plan, lender.claimant)
        self._end_turn(queue, turns)
        return True

    def _search(self, queue: SubQueue, search: Callable[[PendingRequest, Source], bool]) -> bool:
        """Each kind of search backs off by itself: room to hold may be free only in this very round."""
        key, request = (queue.key, search.__name__), queue.head
        if HOLDS in self.passed_over or not self._may_search(key):
            return False
        is_found = search(request, self._draft(request.source))
        before = self.failed_searches.pop(key, None)
        if not is_found:
            wait_s = min(2 * before.wait_s, SEARCH_AGAIN_S[1]) if before else SEARCH_AGAIN_S[0]
            until = self._holds.next_right_at(request)
            self.failed_searches[key] = FailedSearch(self.state.revision, self.now + wait_s, wait_s, until)
        return is_found

    def _may_search(self, key: SearchKey) -> bool:
        before = self.failed_searches.get(key)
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
