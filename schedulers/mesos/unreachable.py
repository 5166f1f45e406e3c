"""Selects the framework tasks to abandon on unreachable instances. PURE.

Such a task may well run on. Its framework launches a replacement only after it has been told of the loss, so
the task cannot be given up together with that launch, as a job's is. It is given up once there is room
that the framework could get.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain

from cluster.batch.sharing import FRAMEWORK_PRIORITY, Contender, may_preempt, priority_of, standings
from cluster.fit.demands import demands_of
from cluster.fit.feasible import Judge, Need
from cluster.kinds import Kind
from cluster.offers.resource_offers import LIFETIME_S
from cluster.records import Claim, InstanceStatus, Task
from cluster.records.shares import charge_of
from cluster.state import ClusterState, InstanceView, TaskView
from cluster.state.planned import PlannedState
from schedulers.losses import UNREACHABLE_S_MAX

LOST = "Given up: its instance is lost"
LOOK_AGAIN_S = 2.0
"""While a task waits for room."""


def tasks_on(state: ClusterState, cluster: str, instance: str) -> list[TaskView]:
    view = state.instance(cluster, instance)
    is_there = view is not None and view.connected and view.status is not InstanceStatus.INACTIVE
    tasks = state.unseen_tasks(cluster, instance) if is_there else state.live_tasks(cluster, instance)
    return [view for view in tasks if view.task.framework and not state.is_set_aside(cluster, view.id)]


def to_give_up(
    state: ClusterState, cluster: str, lost_s: Mapping[str, float], now: float
) -> Iterator[TaskView]:
    """``lost_s``: by instance, how long ago its grace ended.

    A task keeps the room that it was given up for while its framework may be answering an offer of it.
    Then other frameworks may count on it, but its own only once that has launched anything: else one unused
    slot would pay for any number of its tasks.
    """
    tasks = [view for instance in lost_s for view in tasks_on(state, cluster, instance)]
    if all(view.task.abandoned for view in tasks):
        return
    room = _Room(state, cluster, now - min(lost_s[view.instance] for view in tasks))
    given_up = [view for view in tasks if view.task.abandoned and view.task.stopped_reason == LOST]
    launched_at = {
        name: max(view.task.created_at for view in state.tasks(cluster, group=name))
        for name in {view.task.group for view in given_up}
    }
    unused = []
    for group in _groups(given_up):
        given_up_at = group[0].task.stopping_at or 0.0
        if now < given_up_at + LIFETIME_S:
            room.take(group)
        elif launched_at[group[0].task.group] < given_up_at:
            unused.append(group)
    yield from (view for view in tasks if view.is_to_stop and not view.task.abandoned)
    ending = {view.id for view in tasks if view.is_to_stop}

    def those_due(groups: Iterable[list[TaskView]]) -> Iterator[TaskView]:
        for group in groups:
            is_over = _host(group[0]) in ending or lost_s[group[0].instance] >= UNREACHABLE_S_MAX
            if is_over or (_is_subscribed(state, group[0]) and room.take(group)):
                yield from group

    waiting = _groups([view for view in tasks if not view.is_to_stop])
    idle = {group[0].task.group for group in unused}
    yield from those_due(group for group in waiting if group[0].task.group not in idle)
    for group in unused:
        room.take(group)
    yield from those_due(group for group in waiting if group[0].task.group in idle)


def _is_subscribed(state: ClusterState, view: TaskView) -> bool:
    """A framework that is cut off too cannot launch a replacement."""
    assert view.task.framework is not None
    return view.task.framework.id in state.records(Kind.SUBSCRIPTION, view.cluster)


def _host(view: TaskView) -> str:
    """Return the task whose process runs this one: its executor, or itself."""
    assert view.task.framework is not None
    return view.task.framework.executor or view.id


def _groups(tasks: Sequence[TaskView]) -> list[list[TaskView]]:
    """Put each executor together with its tasks. It comes first, so an offer that has only some ends all."""
    groups: dict[str, list[TaskView]] = {}
    for view in sorted(tasks, key=lambda view: (_host(view) != view.id, view.id)):
        groups.setdefault(_host(view), []).append(view)
    return list(groups.values())


class _Room:
    """What is free or only offered, and what a framework could win from jobs."""

    def __init__(self, state: ClusterState, cluster: str, waiting_since: float) -> None:
        self._state, self._cluster = PlannedState(state, cluster), cluster
        self._waiting_since = waiting_since
        self._standings = standings(state, cluster)
        self._won: set[str] = set()
        self._too_large: list[Need] = []
        for instance, holds in state.room_held(cluster).items():
            for hold in (at.record for at in holds.values() if at.record.offered_to):
                self._state.take(instance, hold.each, -1)

    def take(self, group: Sequence[TaskView]) -> bool:
        """Set room aside for these tasks on one instance, if any has it. A framework chooses new ports."""
        claims = [view.task.claim for view in group]
        claim = Claim(
            cpu=sum(each.cpu for each in claims),
            memory=sum(each.memory for each in claims),
            resources=sum((Counter(each.resources) for each in claims), Counter[str]()),
        )
        host = group[0].task
        at, tenant = self._state.definition(host.task_definition), host.team if host.confined else ""
        demands = demands_of(at.record, tenant=tenant, overrides=host.overrides) if at else ()
        need = Need(claim=claim, demands=demands, team=host.team)
        if need in self._too_large:
            return False
        judge = Judge(self._state, need)
        candidates = chain(self._state.instances(self._cluster), self._win_from_jobs(need))
        instance = next(filter(judge.room, candidates), None)
        if instance is None:
            self._too_large.append(need)
        else:
            self._state.take(instance.id, claim)
        return instance is not None

    def _win_from_jobs(self, need: Need) -> Iterator[InstanceView]:
        """Count the room of one job's task after the other as free, and yield its instance."""
        state, cluster = self._state, self._cluster
        for machine in [view for view in state.instances(cluster) if view.connected]:
            instance, is_old = machine.id, machine.record.registered_at < self._waiting_since
            for view in state.live_tasks(cluster, instance):
                if view.id not in self._won and self._would_give_way(view.task, need, was_full=is_old):
                    self._won.add(view.id)
                    team, claim = view.task.team, view.task.claim
                    self._standings[team] = self._standings[team].plus(charge_of(claim), -1)
                    state.take(instance, claim, -1)
                    yield from filter(None, [state.instance(cluster, instance)])

    def _would_give_way(self, task: Task, need: Need, *, was_full: bool) -> bool:
        link = task.job
        view = self._state.job(self._cluster, link.job) if link else None
        if link is None or view is None or not {task.team, need.team} <= self._standings.keys():
            return False
        # Behind a queue of jobs, room is never seen free. If it changes hands, the framework gets its turn.
        if was_full and link.attempt == 1 and task.created_at >= self._waiting_since:
            return True
        if (step := view.job.step(link.step)) is None or not step.preemptible:
            return False
        charge = charge_of(need.claim)
        waiting = Contender(self._standings[need.team].plus(charge, -1), charge, FRAMEWORK_PRIORITY)
        running = Contender(self._standings[task.team], charge_of(task.claim), priority_of(view.job, step))
        return may_preempt(waiting, running, for_fairness=True)
