"""Predicts the job tasks that the job scheduler would preempt for a service's replacement tasks. PURE.

A service preempts only when it lacks a task, so it must know the answer before it stops one. In doubt the
answer is no: a release that waits costs less than a task without a place.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property

from cluster.batch.sharing import Contender, Standing, may_preempt, priority_of, standing_of, total_of
from cluster.fit.feasible import Judge, Need, allowance
from cluster.keys import PRIORITY_MAX
from cluster.records import InstanceStatus, Service, TaskDefinition
from cluster.records.shares import Amounts, charge_of
from cluster.state import ClusterState, InstanceView, TaskView
from cluster.state.planned import PlannedState, less
from schedulers.preemption import PREEMPTIONS_MAX, Victim, fit_one_offer


class Victims:
    """For ``count`` tasks that follow those ``leaving``.

    Nobody is preempted for a daemon, or for the tasks of an older release.
    """

    def __init__(
        self,
        state: ClusterState,
        cluster: str,
        service: Service,
        definition: TaskDefinition,
        leaving: Iterable[TaskView],
        count: int,
    ) -> None:
        self._state, self._cluster, self._team = state, cluster, service.team
        self._claim = definition.claim(None)
        self._may_preempt = service.is_replica and definition.name == service.task_definition
        self._chosen: set[str] = set()
        self._changes: defaultdict[str, Counter[str]] = defaultdict(Counter)
        """The change in each team's usage, counting all successors but the last."""
        for view in leaving:
            if not view.stopped:
                self._changes[self._team].subtract(charge_of(view.task.claim))
        self._changes[self._team].update(_times(charge_of(self._claim), count - 1))

    def free_quota(self, planned: PlannedState, need: Need, count: int) -> None:
        """Refund the team's own preemptible tasks, wherever they run, if that allows ``count`` tasks."""
        instances = planned.instance_ids(self._cluster) if self._may_preempt else ()
        own = {
            victim.tasks[0].id: victim  # a gang is on several
            for instance in instances
            for victim in self._on(instance)
            if victim.team == self._team
        }
        refunded, chosen = planned.copy(), list[Victim]()
        for victim in own.values():
            if allowance(refunded, self._cluster, need) < count:
                chosen.append(victim)
                refunded.charge(self._team, victim.tasks[0].task.claim, -len(victim.tasks))
        for victim in chosen if fit_one_offer(chosen) else ():
            planned.charge(self._team, victim.tasks[0].task.claim, -len(victim.tasks))

    def make_room(self, judge: Judge, planned: PlannedState, instance: InstanceView) -> bool:
        """Remove victims from an instance until one more task fits. False: nothing has changed."""
        is_usable = instance.connected and instance.status is InstanceStatus.ACTIVE
        if not (self._may_preempt and is_usable and instance.capacity):
            return False
        if not (judge.looks_at_tasks or judge.belongs(instance) is None):
            return False
        left = less(instance.capacity.record, self._claim)
        chosen, changes = list[Victim](), defaultdict[str, Counter[str]](Counter)
        for victim in self._on(instance.id):
            team, claim = victim.team, victim.tasks[0].task.claim
            frees_room = any(free < 0 < claim.numbers().get(name, 0) for name, free in left.numbers().items())
            if not frees_room:
                continue
            waiting = Contender(self._standing(self._team), charge_of(self._claim), PRIORITY_MAX)
            running = Contender(self._standing(team).plus(changes[team], -1), victim.charge, victim.priority)
            if may_preempt(waiting, running, for_fairness=True):
                chosen.append(victim)
                changes[team].update(victim.charge)
                left = less(left, claim, -sum(view.instance == instance.id for view in victim.tasks))
        if not chosen or left.is_overdrawn or not fit_one_offer(chosen):
            return False
        for view in (view for victim in chosen for view in victim.tasks):
            self._chosen.add(view.id)
            self._changes[view.task.team].subtract(charge_of(view.task.claim))
            planned.take(view.instance, view.task.claim, -1)
        return True

    def _on(self, instance: str) -> Iterator[Victim]:
        """Yield the preemptible tasks, the largest first, each with all of its gang."""
        state, cluster, gangs = self._state, self._cluster, set()
        views = state.live_tasks(cluster, instance)
        for view in sorted(views, key=lambda view: (-view.task.cpu, -view.task.memory)):
            link = view.task.job
            job = state.job(cluster, link.job) if link and self._is_staying(view) else None
            step = job.job.step(link.step) if job and link else None
            if not (job and step and step.preemptible) or (job.id, step.name) in gangs:
                continue
            attempt = job.open.get(view.id)
            if attempt is None or attempt.record.preemptions >= PREEMPTIONS_MAX:
                continue
            tasks = [view]
            if step.gang:
                gangs.add((job.id, step.name))
                ids = (at.record.task for at in job.open.values() if at.record.step == step.name)
                members = filter(None, (state.task(cluster, task) for task in ids))
                tasks = list(filter(self._is_staying, members))
            yield Victim(tasks, priority_of(job.job, step))

    def _is_staying(self, view: TaskView) -> bool:
        is_leaving = view.stopped or view.is_to_stop or view.task.abandoned or view.id in self._chosen
        return not (is_leaving or view.task.claim_of)

    @cached_property
    def _total(self) -> Amounts:
        return total_of(self._state, self._cluster)

    def _standing(self, team: str) -> Standing:
        return standing_of(self._state, self._cluster, team, self._total).plus(self._changes[team])


def _times(charge: Amounts, count: int) -> Amounts:
    return {name: value * count for name, value in charge.items()}
