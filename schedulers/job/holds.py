"""Takes and releases holds (capacity reservations), and preempts tasks. PURE.

All of a round's new holds and their victims are one offer, conditional on no other having been taken: so
two copies of the scheduler never both make room for the same task. Those of ``regroup`` are in their
job's offer instead.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import field
from functools import cached_property, partial
from itertools import chain, islice
from math import inf

from cluster import keys, offers
from cluster.batch.sharing import Contender, Standing, may_preempt
from cluster.fit.feasible import Judge
from cluster.offers.shares import exclusively
from cluster.offers.tasks import stopping
from cluster.query import QueryInvalid
from cluster.records.jobs import Outcome
from cluster.records.shares import Amounts, Hold, Quota, charge_of
from cluster.state import ClusterState, InstanceView
from journal.offers import Offer
from journal.util.lazy import dataclass
from schedulers.job.backlog import Backlog
from schedulers.job.ledger import Held, Ledger, NextRound, Tentative
from schedulers.job.loans import to_recall
from schedulers.job.outcomes import STOPS
from schedulers.job.peers import Peers, with_its_tasks
from schedulers.job.pending import PendingRequest, Source
from schedulers.job.room import Preemption, Room, awaiting, can_be_overtaken, claimed_names, has_some
from schedulers.job.services import ServiceDraft, vacated_in_release
from schedulers.preemption import VICTIM_BYTES_MAX, VICTIMS_MAX, Victim

HOLD_AFTER_S = 60.0
"""Smaller tasks may overtake one that finds no room for this long. Then room is held for it."""
FAIRNESS_AFTER_S = 5.0
"""A team below its fair share waits this long for a task to finish before it preempts one."""
HELD_FOR_S = 600.0
"""A first hold. A renewed one lasts as long as its claimant has waited: in the end it outlasts any task."""
INSTANCES_PER_WAITING_HOLD = 20
"""Room that is held without preempting stands idle. Per so many instances, one claimant may have a first
hold and one a renewed one."""


@dataclass(slots=True)
class _Exposed:
    """A summary of the tasks that could be preempted, to rule most searches out at once."""

    lowest_of_team: dict[str, int] = field(default_factory=dict)
    largest_share: dict[int, float] = field(default_factory=dict)
    """Of the teams that are over their guarantee, by the priority that counts between teams."""


class Holds(Source):
    def __init__(
        self, state: ClusterState, ledger: Ledger, backlog: Backlog, now: float, clear: Callable[[str], None]
    ) -> None:
        """``clear`` rescinds the resource offers of an instance."""
        super().__init__()
        self._clear = clear
        self._state, self._ledger, self._backlog, self._now = state, ledger, backlog, now
        self._cluster = backlog.cluster
        self.of: dict[str, list[Held]] = {}
        """The stored holds that this round has not released, by claimant; no resource offers."""
        self.placed_on: set[str] = set()
        """Instances on which this round's other offers place tasks, or release holds."""
        self.unusable: set[tuple[str, str]] = set()
        """By instance and name, the holds for successors that cannot start there as things are."""
        self._new: list[Held] = []
        self._with_some: dict[tuple[str, ...], list[str]] = {}
        """By names of resources, the instances that had some of each left when the round first asked."""
        self._victims: dict[str, Victim] = {}
        for instance, holds in sorted(state.room_held(self._cluster).items()):
            for name, at in sorted(holds.items()):
                if not at.record.offered_to:
                    self.of.setdefault(at.record.claimant, []).append(Held(instance, name, at.record))

    def offer(self) -> Offer | None:
        if not self.parts:
            return None
        alone = [exclusively(self._cluster, "holds", at=self._state.revision)] if self._new else []
        return offers.together(*self.parts, *alone)

    def has_space(self, holds: int = 0) -> bool:
        """Say whether its offer can take one more preemption, and release so many holds."""
        return bool(self.room_for(3 * holds + 3 * VICTIMS_MAX, VICTIM_BYTES_MAX))

    # -- releasing ------------------------------------------------------------------------

    def release(self, holds: list[Held], into: Source | None = None) -> None:
        """Add their release to an offer. The ledger is left to the caller."""
        for held in holds:
            (into or self).add(offers.release_hold(self._state, self._cluster, held.instance, held.name))
            self.of[held.hold.claimant].remove(held)
            if into is not None:
                self.placed_on.add(held.instance)

    def drop(self, holds: list[Held]) -> None:
        for held in holds:
            self._ledger.hold(held, -1)
        self.release(holds)

    @cached_property
    def vacated(self) -> set[str]:
        """The instances on which no hold may wait, because it would get the room of a service's release."""
        requests = self._backlog.of_services()
        return set().union(
            *(vacated_in_release(self._state, self._cluster, each, self._now) for each in requests)
        )

    def waiting_holds(self, claimant: str) -> list[Held]:
        """Return those that it gives up as soon as it finds or makes room for one more task or gang."""
        own = self.of.get(claimant, ())
        unusable = (held for held in own if (held.instance, held.name) in self.unusable)
        return [*(held for held in own if not held.hold.preempts), *islice(unusable, 1)]

    # -- taking ---------------------------------------------------------------------------

    def next_right_at(self, request: PendingRequest) -> float:
        """Return when a request that keeps waiting may next do more than it may now."""
        times = (request.waiting_since + it for it in (request.patience_s, FAIRNESS_AFTER_S, HOLD_AFTER_S))
        return min((at for at in times if at > self._now), default=inf)

    def is_overdue(self, request: PendingRequest) -> bool:
        return self._now >= request.waiting_since + HOLD_AFTER_S

    def is_patient(self, request: PendingRequest) -> bool:
        """Say whether no task may be stopped for a request yet."""
        return self._now < request.waiting_since + request.patience_s

    def may_preempt(self, request: PendingRequest) -> bool:
        """Say whether a search for victims, or for holds to take over, is worth making."""
        if self.is_patient(request):
            return False
        exposed = self._exposed
        if exposed.lowest_of_team.get(request.team, inf) < request.priority or any(self._outranked(request)):
            return True
        if not exposed.lowest_of_team.keys() - {request.team}:
            return False
        mine = self._standing(request, request.team)
        priority = mine.priority(request.priority)
        if exposed.largest_share and (mine.covers(request.charge) or min(exposed.largest_share) < priority):
            return True
        for_fairness = self._now >= request.waiting_since + FAIRNESS_AFTER_S
        largest_share = exposed.largest_share.get(priority, -1.0)
        return for_fairness and mine.plus(request.charge).weighted <= largest_share

    def preempt(self, request: PendingRequest, source: Source) -> bool:
        """Make room for a request's next task or gang, if that can be done."""
        yielding = self._yielding(request)
        room = self._victims_for(request, yielding)
        if room is not None:
            self._seize(request, source, room, yielding)
        return room is not None

    def _seize(
        self,
        request: PendingRequest,
        source: Source,
        room: Room,
        yielding: list[Held],
        *,
        keeps_quota: bool = False,
    ) -> None:
        self._check_untouched(room)
        given_up = {it.hold.claimant for it in yielding if it.instance in room.tasks} | {request.claimant}
        self.drop([each for each in yielding if each.hold.claimant in given_up])
        keeps_quota |= any(held.hold.is_for_successor for held in yielding)
        self._vacate(request, source, room, is_for_successor=keeps_quota)

    def free_quota(self, request: PendingRequest, source: Source) -> bool:
        """Give an unreachable task up if its quota is all that keeps its replacement from preempting."""
        with self._ledger.bare.state.swapping(
            request.team, request.need.claim, request.unit - request.finished
        ):
            room = self._victims_for(request, yielding := self._yielding(request))
        if room is None:
            return False
        if isinstance(source, ServiceDraft):  # in one offer, or another service could take the quota
            self._seize(request, source, room, yielding, keeps_quota=True)
            self.add(source.next_abandonment())
        elif request.gang:
            self.regroup(request, source, ())
        else:
            source.give_up(request)
        return True

    def regroup(self, request: PendingRequest, source: Source, free: Sequence[str]) -> None:
        """Give a gang up. It starts again only when its other tasks have stopped, so the same offer holds
        their room, and the ``free`` room that was found for its unreachable ones."""
        source.give_up(request)
        views = (self._state.instance(self._cluster, instance) for instance in request.survivors)
        staying = [view.id for view in views if view and view.connected and view.status == "ACTIVE"]
        room = Room(Counter([*free, *staying]))
        self._take(request, source, room, preempts=True, into=source)
        unchanged = tuple(keys.capacity(self._cluster, instance) for instance in sorted(set(free)))
        source.add(Offer((), reads=unchanged, at=self._state.revision))
        for instance in staying:
            self._clear(instance)

    def _standing(self, request: PendingRequest, team: str) -> Standing:
        """Return a team's standing without the hold that a request would exchange for a new one."""
        standing = self._ledger.bare.standing(team)
        for held in self.waiting_holds(request.claimant) if team == request.team else ():
            standing = standing.plus(charge_of(held.hold.each), -held.hold.tasks * held.hold.preempts)
        return standing

    def _yielding(self, request: PendingRequest) -> list[Held]:
        return [*self._outranked(request), *self.waiting_holds(request.claimant)]

    def _victims_for(self, request: PendingRequest, yielding: list[Held]) -> Room | None:
        coming: dict[str, list[Amounts]] = {}
        for each in yielding:
            coming.setdefault(each.instance, []).append(each.hold.amounts)
        for task in self._ledger.leaving.values():
            coming.setdefault(task.instance, []).append(task.task.claim.numbers())
        if request.team and request.team not in self._state.shares(self._cluster):
            return None
        for_fairness = self._now >= request.waiting_since + FAIRNESS_AFTER_S
        quota = self._quota_soon(request)
        has_own = self._exposed.lowest_of_team.get(request.team, inf) < request.priority
        if quota is not None and not quota.allows(request.charge) and not has_own:
            return None
        return Preemption(
            judge=Judge(self._ledger.bare.state, request.need),
            request=request,
            standing=partial(self._standing, request),
            victim=self._victim,
            candidates=self._candidates(request, for_fairness),
            coming=coming,
            quota=quota,
            for_fairness=for_fairness,
        ).search(self._instances())

    def recall(self, request: PendingRequest, source: Source) -> bool:
        """Stop the tasks that have borrowed a request's quota, if that lets it start in room that is free."""
        quota = self._quota_soon(request)
        loans = [
            victim
            for team, priority in sorted(self._backlog.preemptible)
            if team == request.team and priority <= request.priority
            for peers in self._backlog.peers(self._state, team, priority)
            for task in peers.loans.get(request.claimant, ())
            if (victim := self._victim(task, priority))
        ]
        victims = to_recall(loans, quota, request.charge) if quota else None
        plan = self._ledger.bare.plan_beyond_quota(request) if victims is not None else None
        if victims is None or plan is None:
            return False
        room = Room(Counter(plan.placements), victims)
        self._check_untouched(room)
        self._vacate(request, source, room)
        return True

    def _vacate(
        self, request: PendingRequest, source: Source, room: Room, *, is_for_successor: bool = False
    ) -> None:
        self._take(request, source, room, preempts=True, is_for_successor=is_for_successor)
        code, reason = STOPS[Outcome.PREEMPTED]
        for task in (task for victim in room.victims for task in victim.tasks):
            is_own = task.task.team == request.team  # other teams' jobs are not for it to know
            team = f"team {request.team}" if request.team else "the operator's work"
            whom = request.claimant if is_own else team
            if stop := stopping(task, code, f"{reason} to make room for {whom}", self._now):
                self.add(stop)
                self._ledger.leave(task)

    def may_wait(self, request: PendingRequest) -> bool:
        """Say whether a request could be given a hold without preempting."""
        own = {(held.instance, held.name) for held in self.of.get(request.claimant, ())}
        if not self.is_overdue(request) or own - self.unusable:
            return False
        if any(it.hold.claimant == request.claimant for it in self._new):
            return False
        has_turn = not self._are_all_taken(renewed=False) or any(self._outranked(request))
        return has_turn and self._can_be_overtaken(request)

    def _can_be_overtaken(self, request: PendingRequest) -> bool:
        """While nothing is free of what it lacks, a hold would gain it nothing."""
        state, names = self._ledger.bare.state, claimed_names(request.need.claim)
        if names not in self._with_some:
            self._with_some[names] = [it.id for it in state.instances(self._cluster) if has_some(it, names)]
        views = (state.instance(self._cluster, each) for each in self._with_some[names])
        try:
            return can_be_overtaken(Judge(state, request.need), filter(None, views))
        except QueryInvalid:  # ``why`` tells
            return False

    def wait(self, request: PendingRequest, source: Source) -> bool:
        """Hold room for a request until enough tasks have finished, if any instance can get that far."""
        yielding = list(self._outranked(request))
        taken = {it.instance for it in self._all() if it not in yielding}  # two would wait for each other
        if not request.is_service:
            taken |= self.vacated
        with Tentative(self._ledger, yielding):
            views = [view for view in self._instances() if view.id not in taken]
            room = awaiting(Judge(self._ledger.bare.state, request.need), request, views, self._now)
        if room is None:
            return False
        self._check_untouched(room)
        given_up = {it.hold.claimant for it in yielding if it.instance in room.tasks}
        if not given_up and self._are_all_taken(renewed=False):
            given_up = {min(yielding, key=lambda it: it.hold.renewed).hold.claimant}
        self.drop([it for it in yielding if it.hold.claimant in given_up])
        self._take(request, source, room, preempts=False)
        return True

    def renew(self, expired: list[Held], request: PendingRequest, source: Source) -> None:
        """Release holds; take the same room again if there is a turn, so that what is free stays so."""
        self.drop(expired)
        is_first = not any(it.hold.preempts or it.hold.renewed for it in expired)
        if is_first and expired[0].hold.is_for(request.need.claim) and not self._are_all_taken(renewed=True):
            room = Room({it.instance: it.hold.tasks for it in expired})
            self._take(request, source, room, preempts=False, renewed=True)

    def _check_untouched(self, room: Room) -> None:
        """The offer that takes holds goes before the placements, and would take their room."""
        if not self.placed_on.isdisjoint(room.tasks):
            raise NextRound
        for instance in room.tasks:
            self._clear(instance)

    def _all(self) -> Iterator[Held]:
        return chain(*self.of.values(), self._new)

    def _are_all_taken(self, *, renewed: bool) -> bool:
        """A renewed hold may be on an instance that never empties, so first holds have their own turns."""
        holds = (it.hold for it in self._all())
        claimants = {it.claimant for it in holds if not it.preempts and it.renewed == renewed}
        return len(claimants) >= max(
            1, self._state.instance_count(self._cluster) // INSTANCES_PER_WAITING_HOLD
        )

    def _take(
        self,
        request: PendingRequest,
        source: Source,
        room: Room,
        *,
        preempts: bool,
        renewed: bool = False,
        is_for_successor: bool = False,
        into: Source | None = None,
    ) -> None:
        lasts_s = max(HELD_FOR_S, self._now - request.waiting_since) if renewed else HELD_FOR_S
        claim = request.need.claim
        for instance, tasks in room.tasks.items():
            hold = Hold(
                claimant=request.claimant,
                team=request.team,
                priority=request.priority,
                tasks=tasks,
                cpu=claim.cpu,
                memory=claim.memory,
                resources=claim.resources,
                preempts=preempts,
                renewed=renewed,
                is_for_successor=is_for_successor,
                taken_at=self._now,
                held_until=self._now + lasts_s,
            )
            name = f"{self._ledger.rng.getrandbits(64):016x}"
            (into or self).add(offers.take_hold(self._cluster, instance, name, hold, at=self._state.revision))
            self._ledger.hold(held := Held(instance, name, hold))
            self._new.append(held)
        if into is None:
            self.add(Offer((), expect=source.condition))

    def _outranked(self, request: PendingRequest) -> Iterator[Held]:
        """Yield the holds that wait for tasks to finish, and must give way to a more important request."""
        for each in (each for held in self.of.values() for each in held if not each.hold.preempts):
            if each.hold.team == request.team:
                is_behind = each.hold.priority < request.priority
            else:
                mine = self._ledger.bare.standing(request.team)
                theirs = self._ledger.bare.standing(each.hold.team)
                their_rank = not theirs.covers(each.hold.amounts), -theirs.priority(each.hold.priority)
                is_behind = (not mine.covers(request.charge), -mine.priority(request.priority)) < their_rank
            if is_behind and each.hold.claimant != request.claimant:
                yield each

    def _instances(self) -> list[InstanceView]:
        """Return them all, from a random one on: a search takes the best of the first few."""
        views = self._ledger.bare.state.instances(self._cluster)
        first = self._ledger.rng.randrange(len(views) or 1)
        return views[first:] + views[:first]

    def _quota_soon(self, request: PendingRequest) -> Quota | None:
        at = self._ledger.bare.state.quota(self._cluster, request.team)
        if at is None:
            return None
        left = dict(at.record.extra)
        returning = [
            charge_of(it.task.claim) for it in self._ledger.leaving.values() if it.task.team == request.team
        ]
        for charge in (*returning, *(request.charge for _ in self.waiting_holds(request.claimant)[:1])):
            left.update({name: left.get(name, 0) + value for name, value in charge.items()})
        return Quota(extra=left)

    def _candidates(self, request: PendingRequest, for_fairness: bool) -> dict[str, list[Peers]]:
        """Return, by instance, the tasks that would have to give way if they were the only victim."""
        standing, found = partial(self._standing, request), dict[str, list[Peers]]()
        waiting = Contender(standing(request.team), request.charge, request.priority)
        for team, priority in sorted(self._backlog.preemptible):
            smallest = Contender(standing(team), {}, priority)
            if may_preempt(waiting, smallest, for_fairness=for_fairness):
                for peers in self._backlog.peers(self._state, team, priority):
                    if may_preempt(
                        waiting, smallest._replace(charge=peers.charge), for_fairness=for_fairness
                    ):
                        for instance in peers.tasks:
                            found.setdefault(instance, []).append(peers)
        return found

    def _victim(self, task_id: str, priority: int) -> Victim | None:
        if task_id in self._ledger.leaving:
            return None
        if task_id not in self._victims:
            task = self._state.task(self._cluster, task_id)
            if task is not None and task.task.framework:
                staying = [
                    it for it in with_its_tasks(self._state, task) if it.id not in self._ledger.leaving
                ]
                return self._victims.setdefault(task_id, Victim(staying, priority))
            link = task.task.job if task else None
            view = self._state.job(self._cluster, link.job) if link else None
            if task is None or link is None or view is None:
                return None
            tasks, step = [task], view.job.step(link.step)
            if step and step.gang:
                ids = (at.record.task for at in view.open.values() if at.record.step == step.name)
                found = filter(None, (self._state.task(self._cluster, each) for each in ids))
                tasks = [it for it in found if not it.stopped and it.id not in self._ledger.leaving]
            self._victims.update(dict.fromkeys((each.id for each in tasks), Victim(tasks, priority)))
        return self._victims[task_id]

    @cached_property
    def _exposed(self) -> _Exposed:
        exposed = _Exposed()
        for team, priority in self._backlog.preemptible:
            exposed.lowest_of_team[team] = min(priority, exposed.lowest_of_team.get(team, priority))
            standing = self._ledger.bare.standing(team)
            if not standing.is_within_guarantee:
                between = standing.priority(priority)
                exposed.largest_share[between] = max(
                    standing.weighted, exposed.largest_share.get(between, 0.0)
                )
        return exposed
