"""One job scheduler round in one cluster: advances jobs, then allocates capacity in fair order. PURE."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import Enum, auto
from functools import cached_property
from math import inf

from cluster.controller import Context
from cluster.query import QueryInvalid
from cluster.records.shares import SERVICE, Amounts
from cluster.state import InstanceView, TaskView
from cluster.state.planned import less
from journal.offers import Offer
from schedulers.job import offering
from schedulers.job.appetite import covers
from schedulers.job.backlog import Backlog, FailedSearch
from schedulers.job.draft import is_regrouping
from schedulers.job.frameworks import FrameworkDraft
from schedulers.job.holds import HELD_FOR_S, Holds
from schedulers.job.ledger import Held, Ledger, NextRound, Tentative
from schedulers.job.offering import Offering
from schedulers.job.pending import PendingRequest, Source, source_of
from schedulers.job.rescinding import Rescinding
from schedulers.job.room import may_block_team
from schedulers.job.services import awaits_successors, vacated_in_release
from schedulers.job.turns import SubQueue, TurnOrder
from schedulers.losses import Absences
from schedulers.placement import Plan, StrategyInvalid

RESCINDS, HOLDS, OFFERS = "rescinds", "holds", "offers"
"""The names of the offers that rescind resource offers, take holds, and make resource offers. The others are
named after their source."""
TASKS_MAX = 256
"""Placed in one round."""
SEARCHES_MAX = 16
"""For room to make, in one round: each may look at every running task."""
SEARCH_AGAIN_S = (0.5, 30.0)
"""After a failed search: at first, and at most."""
OFFERS_MAX = 256
RELEASES_MAX = 48
"""Of holds, in the offer that places a gang. More would not fit, and go in the offer before it."""


class _HoldAction(Enum):
    """What a round does with a hold, or with all the holds of a gang."""

    KEEP_FOR_SUCCESSOR = auto()
    KEEP = auto()
    DROP = auto()
    RENEW = auto()
    CONVERT = auto()


class Round:
    """``run`` it once."""

    def __init__(self, context: Context, backlog: Backlog, absences: Absences) -> None:
        self._context, self._backlog, self._absences = context, backlog, absences
        self._now, self._tasks_left = context.now, context.batch(TASKS_MAX)
        self._drafts: dict[str, Source] = {}
        self._errors: dict[str, Exception] = {}
        self._searches = 0
        self._has_vacated = False
        """A job's offer gives held room back. Others can have it once that is accepted: in the next round."""
        self.wake_at = inf
        self.served: list[PendingRequest] = []
        """Those that were given tasks, in the order of their last turns."""
        self.has_only_offered = True
        """No turn has cost a look at every instance."""

    def run(self, total: Callable[[], Amounts]) -> dict[str, Offer | Exception]:
        """Return each part's offer, or its error, in the order in which to submit them."""
        backlog, resource_offers = self._backlog, None
        parts: dict[str, Offer | Exception | None] = {}
        # 1. Refresh the backlog. Room is given out only if it is up to date, so no request loses its place.
        if self._refresh() and (backlog.queue_count or self._context.state.room_held(backlog.cluster)):
            self._open_ledger(total)
            try:
                # 2. Enforce maxima. After this, no resource offer exceeds its team's quota.
                self._rescinding.keep_maxima()
                # 3. Settle holds. A claimant gets the room that was held for it before anyone has a turn.
                self._settle_holds()
                # 4. Give turns in fair order. Between turns, the ledger has no tentative change.
                self._give_turns()
            except NextRound:  # whoever came next would take room that is not theirs
                self._wake(self._now)
            self._wake(self._rescinding.wake_at)
            parts = {RESCINDS: self._rescinding.offer(), HOLDS: self._holds.offer()}
            resource_offers = self._offering.finish()
        # 5. Collect the offers. Rescinds and holds go first: they free room for the others, or are
        # conditional on what those change. A source that has raised offers nothing.
        for source, draft in self._drafts.items():
            with self._guarding(source):
                if source not in self._errors:
                    parts[source] = draft.offer()
        parts |= {**self._errors, OFFERS: resource_offers}
        results = {name: part for name, part in parts.items() if part is not None}
        # 6. Prepare the next round. No offer is assumed to be accepted: its source will be read again.
        self._wake(self._now if backlog.changed - self._context.held else backlog.wake_at)
        backlog.changed.update(results.keys() - {RESCINDS, HOLDS, OFFERS})
        return results

    def _open_ledger(self, total: Callable[[], Amounts]) -> None:
        """This reads every hold and stopping task, so a round in which nothing waits does without."""
        context, state, now = self._context, self._context.state, self._now
        self._ledger = Ledger(state, self._backlog.cluster, total, context.rng)
        for request in self._backlog.replacements():
            self._ledger.write_off(request)
        self._offering = Offering(state, self._ledger, now, context.batch(offering.OFFERS_MAX))
        self._rescinding = Rescinding(state, self._ledger, now)
        self._holds = Holds(state, self._ledger, self._backlog, now, self._rescinding.clear)

    def _wake(self, at: float) -> None:
        self.wake_at = min(self.wake_at, at)

    @contextmanager
    def _guarding(self, source: str) -> Iterator[None]:
        """One odd job must not stop the others."""
        try:
            yield
        except NextRound:
            raise
        except Exception as error:
            self._errors[source] = error

    # -- phase 1: the backlog -------------------------------------------------------------

    def _refresh(self) -> bool:
        """Look at the sources that have changed. False: no room is given out in this round."""
        backlog, busy, frees_others = self._backlog, 0, False
        for source in backlog.due(self._now):
            backlog.link(self._context.state, source)
        for source in backlog.due(self._now):
            draft = Source()
            if source not in self._context.held:
                with self._guarding(source):
                    draft = self._draft(source)
            backlog.remember(self._context.state, source, draft)
            if source in self._context.held:
                backlog.changed.add(source)
            frees_others |= bool(draft.parts) and backlog.is_awaited(source)
            if (busy := busy + bool(draft.parts)) >= OFFERS_MAX:
                self._wake(self._now)
                return False
        # The jobs that wait for it see its outcomes in the next round, and may have the first turn then.
        backlog.has_deferred = frees_others and not backlog.has_deferred
        if backlog.has_deferred:
            self._wake(self._now)
        return not backlog.has_deferred

    def _draft(self, source: str) -> Source:
        if source not in self._drafts:
            self._drafts[source] = self._backlog.draft(self._context.state, source, self._now, self._absences)
        return self._drafts[source]

    def _is_out(self, source: str) -> bool:
        return source in self._context.held or source in self._errors

    # -- phase 3: holds -------------------------------------------------------------------

    def _settle_holds(self) -> None:
        """Turn holds into tasks where their room has become free, and release those that serve no more."""
        for_successors = {(held.instance, held.name) for held in self._awaiting_successors()}
        reserved = {instance for instance, _ in for_successors}
        for claimant, holds in self._holds.of.items():
            requests = self._backlog.requests_of(claimant)
            for group in [list(holds)] if requests and requests[0].gang else [[held] for held in holds]:
                if not self._holds.has_space(len(group)):
                    self._wake(self._now)
                    return
                request = next((request for request in requests if self._can_use(request, group)), None)
                match self._decide_hold(group, request, for_successors, reserved):
                    case _HoldAction.KEEP_FOR_SUCCESSOR:
                        self._settle_for_successor(group[0], requests)
                    case _HoldAction.KEEP:
                        self._wake(group[0].hold.held_until)
                    case _HoldAction.DROP:
                        self._holds.drop(group)
                    case _HoldAction.RENEW if request is not None:
                        with self._guarding(request.source):
                            self._holds.renew(group, request, self._draft(request.source))
                    case _HoldAction.CONVERT if request is not None:
                        with self._guarding(request.source):
                            self._convert(request, group)

    def _decide_hold(
        self,
        group: list[Held],
        request: PendingRequest | None,
        for_successors: set[tuple[str, str]],
        reserved: set[str],
    ) -> _HoldAction:
        """Decide what becomes of one hold, or of a gang's. ``request`` is the claimant's that can use it.

        ``for_successors``: the holds, by instance and name, that await a service's successor tasks.
        ``reserved``: their instances.
        """
        first, claimant = group[0], group[0].hold.claimant
        # A hold that waits for tasks to finish keeps the capacity below 0, so no successor is placed.
        awaited = {held.instance for held in group if not held.hold.preempts}
        is_in_the_way = not awaited.isdisjoint(reserved)
        if awaited and not claimant.startswith(SERVICE):
            is_in_the_way |= not awaited.isdisjoint(self._holds.vacated)
        if (first.instance, first.name) in for_successors:
            return _HoldAction.KEEP_FOR_SUCCESSOR
        if is_in_the_way or not all(map(self._is_valid, group)):
            return _HoldAction.DROP
        is_expired = self._now >= first.hold.held_until
        if not is_expired and self._may_ask_later(claimant):
            return _HoldAction.KEEP
        if request is None:
            return _HoldAction.DROP
        return _HoldAction.RENEW if is_expired else _HoldAction.CONVERT

    def _settle_for_successor(self, held: Held, requests: Sequence[PendingRequest]) -> None:
        """Count a hold as a task that its service has got, unless others must be preempted for that."""
        ledger, service = self._ledger, held.hold.claimant.removeprefix(SERVICE)
        self._wake(self._successor_due_at(held))
        request = next((request for request in requests if ledger.lacking(request) > 0), None)
        # A task that is still stopping is not yet among those that the request asks for.
        if request is None or held.name in self._context.state.service_index(ledger.cluster, service):
            return
        with Tentative(ledger, [held]), suppress(QueryInvalid):
            is_coming = self._is_being_vacated(held.instance, request) or self._awaits_quota(request)
            if not (is_coming or ledger.bare.plan_on(request, {held.instance: 1})):
                self._holds.unusable.add((held.instance, held.name))
                return
        ledger.given[request] += 1

    def _is_being_vacated(self, instance: str, request: PendingRequest) -> bool:
        """Say whether tasks are stopping there whose end leaves enough for a request's task."""
        view = self._ledger.bare.state.instance(self._ledger.cluster, instance)
        claims = [task.task.claim for task in self._leaving_on[instance] if task.is_watched_by(view)]
        if not (claims and view and view.capacity):
            return False
        left = less(view.capacity.record, request.need.claim)
        for claim in claims:
            left = less(left, claim, -1)
        return not left.is_overdrawn

    @cached_property
    def _leaving_on(self) -> defaultdict[str, list[TaskView]]:
        """By instance, the tasks that were stopping before this round preempts any."""
        tasks = defaultdict(list)
        for task in self._ledger.leaving.values():
            tasks[task.instance].append(task)
        return tasks

    def _awaiting_successors(self) -> Iterator[Held]:
        state, cluster = self._context.state, self._backlog.cluster
        for claimant, holds in self._holds.of.items():
            own = [held for held in holds if held.hold.is_for_successor]
            if not own or not awaits_successors(state, cluster, claimant):
                continue
            for held in own:
                machine = state.instance(cluster, held.instance)
                is_active = machine is not None and machine.status == "ACTIVE"
                if is_active and self._now < self._successor_due_at(held):
                    yield held

    def _successor_due_at(self, held: Held) -> float:
        return self._context.patient_deadline(held.hold.taken_at, held.hold.held_until - held.hold.taken_at)

    def _may_ask_later(self, claimant: str) -> bool:
        """Say whether its requests are not known, or not made yet."""
        if self._is_out(source_of(claimant)):
            return True
        state, backlog = self._context.state, self._backlog
        return not backlog.requests_of(claimant) and is_regrouping(state, backlog.cluster, claimant)

    def _can_use(self, request: PendingRequest, group: list[Held]) -> bool:
        fits = all(request.can_use(held.instance, held.hold) for held in group)
        return fits and self._ledger.lacking(request) > 0

    def _is_valid(self, held: Held) -> bool:
        view = self._context.state.instance(self._backlog.cluster, held.instance)
        is_usable = view is not None and view.connected and view.status == "ACTIVE"
        return is_usable and held.hold.taken_at <= self._now + HELD_FOR_S  # a clock may have been ahead

    def _convert(self, request: PendingRequest, group: list[Held]) -> None:
        ledger, tasks = self._ledger, Counter[str]()
        for held in group:
            tasks[held.instance] += held.hold.tasks
        views = [ledger.state.instance(ledger.cluster, instance) for instance in tasks]
        is_free = not any(view.capacity.record.is_overdrawn for view in views if view and view.capacity)
        is_broken = group[0].hold.only_waits and tasks.total() < request.unit  # a release has taken a part
        with Tentative(ledger, group) as tentative:
            plan = ledger.plan_on(request, tasks) if tasks.total() == request.unit else None
            if plan is None and group[0].hold.preempts:
                plan = ledger.plan(request)
            draft = self._draft(request.source) if plan and not request.is_service else None
            if plan and isinstance(draft, FrameworkDraft):
                self._release(tentative, self._offering, plan)
                self._offering.convert(draft, plan.placements[0], group[0].hold)
                self._holds.placed_on.update(plan.placements)
            elif plan and draft and draft.can_start(request):
                self._release(tentative, draft, plan)
                self._start(request, draft, plan)
            elif is_broken or (plan is None and is_free and not self._awaits_quota(request)):
                self._holds.release(group)  # waiting would not help
                tentative.commit(group)
            else:
                ledger.given[request] += request.unit * group[0].hold.preempts
                self._wake(group[0].hold.held_until)

    def _release(self, tentative: Tentative, draft: Source, plan: Plan) -> None:
        """Release holds in the offer that places their tasks. Room that the plan leaves stays counted."""
        self._holds.release(tentative.freed, draft if len(tentative.freed) <= RELEASES_MAX else None)
        placed = Counter(plan.placements)
        tentative.commit([held for held in tentative.freed if placed[held.instance] >= held.hold.tasks])
        self._has_vacated |= bool(tentative.freed)

    def _awaits_quota(self, request: PendingRequest) -> bool:
        is_returning = any(task.task.team == request.team for task in self._ledger.leaving.values())
        return is_returning and not self._ledger.has_quota(request)

    # -- phase 4: turns. A sub-queue that is not put back has no further turn in this round --

    def _give_turns(self) -> None:
        if self._has_vacated:
            raise NextRound
        queues, failed = self._backlog.queues(), self._backlog.failed_searches
        for key in failed.keys() - {queue.key for queue in queues}:
            del failed[key]
        turns = TurnOrder(queues, self._ledger.standing, self._backlog.served)
        for queue in turns:
            request = queue.head
            has_all = self._ledger.lacking(request) <= 0 and not request.is_framework
            if self._is_out(request.source) or has_all:
                turns.skip(queue)
                continue
            with self._guarding(request.source):
                (self._offer_room if request.is_framework else self._take_turn)(queue, turns)
            if self._has_vacated:
                raise NextRound
            if request.source in self._errors:
                turns.back(queue)

    def _take_turn(self, queue: SubQueue, turns: TurnOrder) -> None:
        request, ledger = queue.head, self._ledger
        self.has_only_offered = False
        if self._tasks_left <= 0:
            raise NextRound
        if request.team in ledger.lenders and not ledger.bare.has_quota(request):
            return self._borrow(queue, turns)
        with Tentative(ledger, self._holds.waiting_holds(request.claimant)) as own_holds:
            try:
                plan = ledger.plan(request) if ledger.has_quota(request) else None
                if plan is None and self._fits_but_for_offers(request):
                    if not self._rescind_for(request):
                        return None  # the offers in its way will soon be answered, or stale
                    plan = ledger.plan(request)
            except QueryInvalid, StrategyInvalid:  # ``why`` tells
                return turns.skip(queue)
            if plan is not None:
                return self._place(queue, turns, plan, own_holds)
            has_quota = ledger.bare.has_quota(request)
        return self._make_room(queue, turns, has_quota)

    def _place(self, queue: SubQueue, turns: TurnOrder, plan: Plan, own_holds: Tentative) -> None:
        request, draft = queue.head, self._draft(queue.head.source)
        if not draft.can_start(request):
            raise NextRound
        wanted = min(self._ledger.lacking(request), draft.capacity(request))
        if wanted > 1 and not request.gang and (request.is_service or turns.is_unopposed(queue)):
            count = wanted if request.is_service else min(wanted, self._tasks_left)
            plan = self._ledger.plan(request, count) or plan
        if not request.is_service:  # a service's holds stay until its own scheduler places its tasks
            self._release(own_holds, draft, plan)
        self._start(request, draft, plan)
        self._end_turn(queue, turns)

    def _fits_but_for_offers(self, request: PendingRequest) -> bool:
        return self._ledger.has_offers and bool(self._ledger.bare.plan(request))

    def _rescind_for(self, request: PendingRequest) -> bool:
        return RESCINDS not in self._context.held and self._rescinding.for_tasks(request)

    def _offer_room(self, queue: SubQueue, turns: TurnOrder) -> None:
        """Give a framework its turn."""
        request, draft, offering = queue.head, self._draft(queue.head.source), self._offering
        assert isinstance(draft, FrameworkDraft)
        if OFFERS in self._context.held:
            return
        ledger, is_alone = self._ledger, turns.is_unopposed(queue)
        if offering.take_turn(draft, is_unopposed=is_alone) or self._take_over(request, draft, is_alone):
            self._holds.placed_on.update(offering.instances)
            turns.serve(queue)
            turns.back(queue)
        elif offering.is_full():
            self._wake(self._now)
            if offering.has_turns(draft, fits=True):
                raise NextRound
        else:
            self._wake(draft.appetite.unfiltered_at)
            if not request.wants_room or ledger.given[request] or draft.has_room(offering.planned_for(draft)):
                return
            if not ledger.bare.plan(request):  # else it has filtered the room, or another is offered it
                self.has_only_offered = False
                self._make_room(queue, turns, ledger.bare.has_quota(request))

    def _take_over(self, request: PendingRequest, draft: FrameworkDraft, is_unopposed: bool) -> bool:
        """Offer a framework that has no room what another one has been offered."""
        offering = self._offering
        if offering.is_full() or RESCINDS in self._context.held or not offering.has_turns(draft, fits=True):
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
        if self._ledger.lacking(queue.head) > 0 or queue.advance():
            turns.back(queue)

    def _start(self, request: PendingRequest, draft: Source, plan: Plan, lender: str = "") -> None:
        if request.replaces and request.gang:
            self._holds.regroup(request, draft, plan.placements)
            raise NextRound
        draft.start(request, plan, lender)
        self._ledger.take(request, plan)
        if not request.is_service:
            self._tasks_left -= len(plan.placements)
            if self._backlog.is_turn(request.owner, lender):
                self.served.append(request)
            self._holds.placed_on.update(plan.placements)
            draft.places_volumes |= bool(request.need.volumes)

    def _make_room(self, queue: SubQueue, turns: TurnOrder, has_quota: bool) -> None:
        """Preempt if possible. Otherwise hold room; or, if quota is short, recall loans or keep it back."""
        request, holds, state = queue.head, self._holds, self._context.state
        if request.unit > 1 and request.need.volumes:  # the searches would spread it over instances
            return
        if has_quota and self._ledger.awaits_machines(request):
            return
        self._wake(holds.next_right_at(request))
        if request.is_service and holds.is_patient(request):  # it is about to hold its failed tasks' room
            for instance in vacated_in_release(state, self._ledger.cluster, request, self._now):
                self._ledger.state.take(instance, request.need.claim)
        if request.replaces and not self._ledger.bare.has_spare_quota(request):
            # Its quota is the unreachable task's, so it keeps nobody else from the quota.
            may_try = has_quota and holds.may_preempt(request)
            if (
                may_try
                and self._draft(request.source).can_start(request)
                and self._search(queue, holds.free_quota)
            ):
                raise NextRound
            # A job's unreachable task is given up in the end, but a service's only for a replacement.
            if request.is_service and has_quota and holds.may_wait(request):
                self._search(queue, holds.wait)
        elif holds.may_preempt(request) and self._search(queue, holds.preempt):
            self._await_victims(queue, turns)
        elif has_quota:
            if holds.may_wait(request):
                self._search(queue, holds.wait)
        elif holds.is_overdue(request) and may_block_team(state, self._ledger.cluster, request):
            if not holds.is_patient(request) and self._search(queue, holds.recall):
                self._await_victims(queue, turns)
            else:
                self._keep_quota(request, turns)

    def _await_victims(self, queue: SubQueue, turns: TurnOrder) -> None:
        self._ledger.given[queue.head] += queue.head.unit
        self._end_turn(queue, turns)

    def _keep_quota(self, request: PendingRequest, turns: TurnOrder) -> None:
        """Leave the team's later work only what a request does not need, or the quota would never suffice.

        While nothing but quota keeps it from starting, the rest is lent.
        """
        ledger = self._ledger
        if not self._holds.waiting_holds(request.claimant):  # they are charged already
            if ledger.bare.plan_beyond_quota(request):
                ledger.lenders[request.team] = request
            ledger.charge(request.team, request.need.claim, request.unit, is_used=False)
        is_lent = request.team in ledger.lenders
        turns.keep(request.team, lambda later: ledger.bare.has_quota(later) or (is_lent and later.may_borrow))

    def _borrow(self, queue: SubQueue, turns: TurnOrder) -> None:
        """Start a task on quota that its team's lender waits for."""
        request, ledger, plan = queue.head, self._ledger, None
        lender = ledger.lenders[request.team]
        if request.may_borrow and request.claimant != lender.claimant:
            with ledger.refunded(lender), suppress(QueryInvalid, StrategyInvalid):
                plan = ledger.plan(request) if ledger.has_quota(request) else None
                if plan is None and self._fits_but_for_offers(request) and self._rescind_for(request):
                    plan = ledger.plan(request)
        if plan is not None:
            if not (draft := self._draft(request.source)).can_start(request):
                raise NextRound
            self._start(request, draft, plan, lender.claimant)
            self._end_turn(queue, turns)

    def _search(self, queue: SubQueue, search: Callable[[PendingRequest, Source], bool]) -> bool:
        """Each kind of search backs off by itself: room to hold may be free only in this very round."""
        request, kind, failed = queue.head, search.__name__, self._backlog.failed_searches[queue.key]
        if HOLDS in self._context.held or not self._may_search(failed.get(kind)):
            return False
        is_found = search(request, self._draft(request.source))
        before = failed.pop(kind, None)
        if not is_found:
            wait_s = min(2 * before.wait_s, SEARCH_AGAIN_S[1]) if before else SEARCH_AGAIN_S[0]
            until = self._holds.next_right_at(request)
            failed[kind] = FailedSearch(self._context.state.revision, self._now + wait_s, wait_s, until)
        elif not self._holds.has_space():
            raise NextRound
        return is_found

    def _may_search(self, before: FailedSearch | None) -> bool:
        if before is not None and self._now < before.valid_until:
            if before.revision == self._context.state.revision:
                return False
            if self._now < before.again_at:
                self._wake(before.again_at)
                return False
        self._searches += 1
        if self._searches > SEARCHES_MAX:
            self._wake(self._now)
        return self._searches <= SEARCHES_MAX
