"""The jobs' tasks that the job scheduler would preempt for a service's successors. PURE.

A service preempts only when it lacks a task, so it must know the answer before it stops one. In doubt the
answer is no: a release that waits costs less than a task without a place.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property

from cluster.batch.sharing import Contender, Standing, may_preempt, priority_of, standing_of, total_of
from cluster.fit.feasible import Judge
from cluster.keys import PRIORITY_MAX
from cluster.records import InstanceStatus, Service, TaskDefinition
from cluster.records.shares import Amounts, charge_of
from cluster.state import ClusterState, InstanceView, TaskView
from cluster.state.planned import PlannedState, less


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
        """Of what each team uses. The service's is as before its last task, when it has the least right."""
        for view in leaving:
            if not view.stopped:
                self._changes[self._team].subtract(charge_of(view.task.claim))
        self._changes[self._team].update(_times(charge_of(self._claim), count - 1))

    def free_quota(self, planned: PlannedState) -> None:
        """Refund all of the team's own. Each goes after the service."""
        for instance in planned.instance_ids(self._cluster) if self._may_preempt else ():
            for view, _, _ in self._on(instance):
                if view.task.team == self._team:
                    planned.charge(self._team, view.task.claim, -1)

    def make_room(self, judge: Judge, planned: PlannedState, instance: InstanceView) -> bool:
        """Take as many off an instance as leave the amounts for one more task. False: nothing has changed."""
        is_usable = instance.connected and instance.status is InstanceStatus.ACTIVE
        if not (self._may_preempt and is_usable and instance.capacity):
            return False
        left = less(instance.capacity.record, self._claim)
        if not left.is_overdrawn or not (judge.looks_at_tasks or judge.belongs(instance) is None):
            return False
        chosen, changes = [], defaultdict[str, Counter[str]](Counter)
        for view, charge, priority in self._on(instance.id):
            team = view.task.team
            waiting = Contender(self._standing(self._team), charge_of(self._claim), PRIORITY_MAX)
            running = Contender(self._standing(team).plus(changes[team], -1), charge, priority)
            if left.is_overdrawn and may_preempt(waiting, running, for_fairness=True):
                chosen.append(view)
                changes[team].update(charge)
                left = less(left, view.task.claim, -1)
        if left.is_overdrawn:
            return False
        for view in chosen:
            self._chosen.add(view.id)
            planned.take(instance.id, view.task.claim, -1)
        for team, charge in changes.items():
            self._changes[team].subtract(charge)
        return True

    def _on(self, instance: str) -> Iterator[tuple[TaskView, Amounts, int]]:
        """Yield the preemptible tasks, the largest first, each with what its team loses, and its priority."""
        views = self._state.live_tasks(self._cluster, instance)
        for view in sorted(views, key=lambda view: (-view.task.cpu, -view.task.memory)):
            task = view.task
            if task.job is None or task.abandoned or task.claim_of or view.is_to_stop:
                continue
            job = self._state.job(self._cluster, task.job.job)
            step = job.job.step(task.job.step) if job else None
            if job and step and step.preemptible and view.id not in self._chosen:
                lost = _times(charge_of(task.claim), step.count if step.gang else 1)
                yield view, lost, priority_of(job.job, step)

    @cached_property
    def _total(self) -> Amounts:
        return total_of(self._state, self._cluster)

    def _standing(self, team: str) -> Standing:
        return standing_of(self._state, self._cluster, team, self._total).plus(self._changes[team])


def _times(charge: Amounts, count: int) -> Amounts:
    return {name: value * count for name, value in charge.items()}
