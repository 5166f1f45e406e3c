"""Finds capacity for tasks that do not fit, by preempting other tasks or waiting for them to finish. PURE.

Only amounts count: a task that waits for a port or for a constraint gets no room made.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import field, replace
from itertools import islice

from cluster.batch.sharing import Contender, Standing, may_preempt
from cluster.fit.feasible import Judge, Need
from cluster.query import QueryInvalid
from cluster.records import Capacity, Claim
from cluster.records.shares import UNLIMITED, Amounts, Quota, charge_of
from cluster.state import ClusterState, InstanceView, TaskView
from journal.util.lazy import dataclass
from schedulers.job.peers import Peers
from schedulers.job.pending import PendingRequest
from schedulers.preemption import Victim, added, cost_of, fit_one_offer

CHOICES_MAX = 16
"""Instances that would do, of which the best is taken."""


@dataclass(slots=True)
class Room:
    """Where a request's next task or gang is to go, and who must stop for it."""

    tasks: dict[str, int] = field(default_factory=dict)
    """By instance."""
    victims: list[Victim] = field(default_factory=list)


def can_make_room(judge: Judge, view: InstanceView, taken: int = 0) -> bool:
    """Say whether an instance would take one more task once all but its services' tasks have finished."""
    if not _lacks_only_amounts(judge, view, taken):
        return False
    lasting = [task for task in judge.state.live_tasks(view.cluster, view.id) if task.task.service]
    room = added([view.record.capacity().numbers(), _scaled(_claimed(lasting), -1)])
    return not _lacking(room, _scaled(judge.need.claim.numbers(), taken + 1))


def has_other(state: ClusterState, cluster: str, need: Need, avoided: Iterable[str], tasks: int = 1) -> bool:
    """Say whether instances other than these could take so many tasks, now or when some have finished."""
    judge = Judge(state, replace(need, avoid=frozenset(avoided)))
    for instance in state.instance_ids(cluster):
        view, taken = state.instance(cluster, instance), 0
        while view is not None and taken < tasks and can_make_room(judge, view, taken):
            taken += 1
        if not (tasks := tasks - taken):
            return True
    return False


def may_block_team(state: ClusterState, cluster: str, request: PendingRequest) -> bool:
    """Say whether a request could start if its team ran nothing but its services. Only then may the team's
    other work be made to wait for it."""
    share, wanted = state.shares(cluster).get(request.team), Counter(request.charge)
    for view in state.services(cluster):
        if view.service.team == request.team:
            for task in state.service_tasks(cluster, view.name):
                wanted.update(charge_of(task.task.claim))
    if share is None or any(it > share.record.maximum.get(name, UNLIMITED) for name, it in wanted.items()):
        return False
    try:
        return has_other(state, cluster, request.need, request.need.avoid, request.unit)
    except QueryInvalid:
        return False


def awaiting(judge: Judge, request: PendingRequest, views: Sequence[InstanceView], now: float) -> Room | None:
    """Return where to hold room until tasks have finished by themselves.

    The instance is the one whose tasks are youngest, because what has run for long tends to run on.
    """
    room = Room()
    for _ in range(request.unit):
        choices = (
            (_wait_s(judge, view, room.tasks.get(view.id, 0) + 1, now), view.id, view)
            for view in views
            if can_make_room(judge, view, room.tasks.get(view.id, 0))
        )
        best = min(choices, default=None, key=lambda choice: choice[:2])
        if best is None:
            return None
        room.tasks[best[1]] = room.tasks.get(best[1], 0) + 1
    return room


def can_be_overtaken(judge: Judge, views: Iterable[InstanceView]) -> bool:
    """Say whether an instance that could take a task has some of all that it claims left for others."""
    names = claimed_names(judge.need.claim)
    return any(has_some(view, names) and _lacks_only_amounts(judge, view, 0) for view in views)


def claimed_names(claim: Claim) -> tuple[str, ...]:
    return tuple(name for name, value in claim.numbers().items() if value)


def has_some(view: InstanceView, names: Iterable[str]) -> bool:
    left = view.capacity.record.numbers() if view.capacity else {}
    return all(left.get(name, 0) > 0 for name in names)


def _wait_s(judge: Judge, view: InstanceView, tasks: int, now: float) -> float:
    """Return the age of the oldest task that has to finish."""
    assert view.capacity is not None
    left, wanted = view.capacity.record.numbers(), _scaled(judge.need.claim.numbers(), tasks)
    others = (it.task for it in judge.state.live_tasks(view.cluster, view.id) if not it.task.service)
    age_s = -1.0
    for task in sorted(others, key=lambda task: -task.created_at):
        if not _lacking(left, wanted):
            break
        left, age_s = added([left, task.claim.numbers()]), max(0.0, now - task.created_at)
    return float("inf") if _lacking(left, wanted) else age_s


@dataclass(frozen=True, slots=True, kw_only=True)
class Preemption:
    """The search for as few victims as make room for a request's next task, or its gang."""

    judge: Judge
    request: PendingRequest
    standing: Callable[[str], Standing]
    candidates: Mapping[str, Sequence[Peers]]
    """By instance."""
    victim: Callable[[str, int], Victim | None]
    """Of a task's id and priority: the same object for the tasks of one gang, None if it is leaving."""
    coming: Mapping[str, Sequence[Amounts]]
    """By instance, the room of tasks that are leaving, and of holds that the request may take over."""
    quota: Quota | None
    """Its team's, once the tasks that are leaving have stopped."""
    for_fairness: bool

    def search(self, views: Sequence[InstanceView]) -> Room | None:
        """None: no victims would make enough room, so nobody is stopped."""
        room = Room()
        lacks_quota = self.quota is not None and not self.quota.allows(self.request.charge)
        for_quota = self._own_peers() if lacks_quota and self.request.is_service else []
        if lacks_quota and self.request.unit == 1 and not for_quota:
            own = {
                at for at, there in self.candidates.items() for it in there if it.team == self.request.team
            }
            views = [view for view in views if view.id in own]  # only its own tasks give quota back
        for _ in range(self.request.unit):
            found = ((view.id, self._victims(view, room, for_quota)) for view in views)
            choices = islice(((it, victims) for it, victims in found if victims is not None), CHOICES_MAX)
            best = min(choices, default=None, key=lambda choice: cost_of(choice[1]))
            if best is None:
                return None
            room.tasks[best[0]] = room.tasks.get(best[0], 0) + 1
            room.victims += best[1]
        return room if fit_one_offer(room.victims) else None

    def _own_peers(self) -> list[Peers]:
        """Return the team's own candidates, if together they have the quota that is missing."""
        assert self.quota is not None
        everywhere = (peers for there in self.candidates.values() for peers in there)
        own = list({id(peers): peers for peers in everywhere if peers.team == self.request.team}.values())
        refunds = (_scaled(peers.charge, sum(map(len, peers.tasks.values()))) for peers in own)
        left = {name: self.quota.left(name) for name in self.request.charge}
        return [] if _lacking(added([left, *refunds]), self.request.charge) else own

    def _victims(self, view: InstanceView, room: Room, for_quota: list[Peers]) -> list[Victim] | None:
        """Return who must stop for one more task on an instance.

        ``for_quota`` may stop on other instances: a service's task may be unable to go where they run.
        """
        taken = room.tasks.get(view.id, 0)
        if view.capacity is None or not self._could_suffice(view.id, view.capacity.record, taken):
            return None
        if not _lacks_only_amounts(self.judge, view, taken):
            return None
        left = added([view.capacity.record.numbers(), *self.coming.get(view.id, ())])
        groups = [self._in_turn(peers, [view.id], room) for peers in self.candidates.get(view.id, ())]
        groups += (
            self._in_turn(peers, (at for at in peers.tasks if at != view.id), room) for peers in for_quota
        )
        candidates = {first: rest for rest in groups if (first := next(rest, None))}
        chosen: list[Victim] = []
        while lacking := self._still_lacking(view.id, left, room, chosen):
            useful = (
                ((-part / len(each.tasks), each.cost), each)
                for each in candidates
                if (part := self._part(each, view.id, lacking))
            )
            for _, each in sorted(useful, key=lambda pair: pair[0]):
                peers = candidates.pop(each)  # if it may not stop, they may not, nor after further victims
                if self._may_stop(each, [*room.victims, *chosen]):
                    chosen.append(each)
                    if (following := next(peers, None)) and following not in chosen:
                        candidates[following] = peers
                    break
            else:
                return None
        for each in list(chosen):  # a later one may have made an earlier one unnecessary
            if not self._still_lacking(view.id, left, room, rest := [it for it in chosen if it is not each]):
                chosen = rest
        return chosen

    def _in_turn(self, peers: Peers, instances: Iterable[str], room: Room) -> Iterator[Victim]:
        found = (
            self.victim(task, peers.priority) for instance in instances for task in peers.tasks[instance]
        )
        return (each for each in found if each and each not in room.victims)

    def _could_suffice(self, instance: str, left: Capacity, taken: int) -> bool:
        """Rule out, without a look at any task, an instance where all candidates together are too little."""
        claim, cpu, memory = self.request.need.claim, left.cpu, left.memory
        for amounts in self.coming.get(instance, ()):
            cpu, memory = cpu + amounts.get("cpu", 0), memory + amounts.get("memory", 0)
        for peers in self.candidates.get(instance, ()):
            tasks = len(peers.tasks[instance])
            cpu += tasks * peers.charge.get("cpu", 0)
            memory += tasks * peers.charge.get("memory", 0)
        return cpu >= claim.cpu * (taken + 1) and memory >= claim.memory * (taken + 1)

    def _still_lacking(
        self, instance: str, left: Amounts, room: Room, chosen: Sequence[Victim]
    ) -> dict[tuple[bool, str], int]:
        """Return what is missing, by whether it is missing from the quota, and name."""
        victims, claim = [*room.victims, *chosen], self.request.need.claim
        wanted = _scaled(claim.numbers(), room.tasks.get(instance, 0) + 1)
        short = _lacking(added([left, *(each.frees(instance) for each in victims)]), wanted)
        lacking = {(False, name): value for name, value in short.items()}
        if self.quota is not None:
            charge = _scaled(charge_of(claim), sum(room.tasks.values()) + 1)
            own = (each.charge for each in victims if each.team == self.request.team)
            short = _lacking(added([{name: self.quota.left(name) for name in charge}, *own]), charge)
            lacking.update(((True, name), value) for name, value in short.items())
        return lacking

    def _part(self, victim: Victim, instance: str, lacking: Mapping[tuple[bool, str], int]) -> float:
        """Return how much of what is lacking a victim gives."""
        gives = {
            False: victim.frees(instance),
            True: victim.charge if victim.team == self.request.team else {},
        }
        return sum(min(1.0, gives[of].get(name, 0) / value) for (of, name), value in lacking.items())

    def _may_stop(self, victim: Victim, before: Iterable[Victim]) -> bool:
        theirs = self.standing(victim.team).plus(
            added(it.charge for it in before if it.team == victim.team), -1
        )
        waiting = Contender(self.standing(self.request.team), self.request.charge, self.request.priority)
        running = Contender(theirs, victim.charge, victim.priority)
        return may_preempt(waiting, running, for_fairness=self.for_fairness)


def _lacks_only_amounts(judge: Judge, view: InstanceView, taken: int) -> bool:
    return all(refusal.short for refusal in judge.refusals(view, taken))


def _claimed(tasks: Iterable[TaskView]) -> Amounts:
    return added(task.task.claim.numbers() for task in tasks)


def _scaled(amounts: Amounts, times: int) -> Amounts:
    return {name: value * times for name, value in amounts.items()}


def _lacking(left: Amounts, wanted: Amounts) -> dict[str, int]:
    return {name: value - left.get(name, 0) for name, value in wanted.items() if value > left.get(name, 0)}
