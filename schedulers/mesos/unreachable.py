"""Which of frameworks' tasks on unreachable instances to give up. PURE.

Such a task may well run on. Its framework launches a replacement only after it has been told of the loss, so
the task cannot be given up together with that launch, as a job's is. It is given up once there is room.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from cluster.containers.confinement import CONFINES
from cluster.fit.demands import Demand
from cluster.fit.feasible import Judge, Need
from cluster.offers.resource_offers import LIFETIME_S
from cluster.records import Claim
from cluster.state import ClusterState, TaskView
from cluster.state.planned import PlannedState
from schedulers.losses import UNREACHABLE_S_MAX

LOST = "Given up: its instance is lost"
LOOK_AGAIN_S = 2.0
"""While a task waits for room."""


def tasks_on(state: ClusterState, cluster: str, instance: str) -> list[TaskView]:
    tasks = state.live_tasks(cluster, instance)
    return [view for view in tasks if view.task.framework and not state.is_set_aside(cluster, view.id)]


def to_give_up(
    state: ClusterState, cluster: str, lost_s: Mapping[str, float], now: float
) -> Iterator[TaskView]:
    """``lost_s``: by instance, how long ago its grace ended.

    A task keeps the room that it was given up for while its framework may be answering an offer of it.
    """
    tasks = [view for instance in lost_s for view in tasks_on(state, cluster, instance)]
    if all(view.task.abandoned for view in tasks):
        return
    room = _Room(state, cluster)
    given_up = [view for view in tasks if view.task.abandoned and view.task.stopped_reason == LOST]
    for group in _groups([view for view in given_up if now < (view.task.stopping_at or 0.0) + LIFETIME_S]):
        room.take(group)
    yield from (view for view in tasks if view.is_to_stop and not view.task.abandoned)
    ending = {view.id for view in tasks if view.is_to_stop}
    for group in _groups([view for view in tasks if not view.is_to_stop]):
        if _host(group[0]) in ending or lost_s[group[0].instance] >= UNREACHABLE_S_MAX or room.take(group):
            yield from group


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
    """What is free, or only offered."""

    def __init__(self, state: ClusterState, cluster: str) -> None:
        self._state, self._cluster = PlannedState(state, cluster), cluster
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
        need = Need(claim=claim, demands=(Demand(CONFINES, None),) if group[0].task.confined else ())
        if need in self._too_large:
            return False
        instance = next(filter(Judge(self._state, need).room, self._state.instances(self._cluster)), None)
        if instance is None:
            self._too_large.append(need)
        else:
            self._state.take(instance.id, claim)
        return instance is not None
