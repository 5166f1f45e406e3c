"""The agents' part in relays (``agent.decide.relays``), for the simulation's machines."""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

from cluster import offers
from cluster.records import LastStatus, TaskStatus
from cluster.records.tasks import RELAY_S
from cluster.state import TaskView
from scripts.replay.virtual import VirtualCluster


@dataclass(slots=True, eq=False)
class _Relay:
    holder: str
    running: str
    """Empty once its last task has exited."""
    closes_at: float
    waiting: deque[str] = field(default_factory=deque)
    ended: dict[str, TaskStatus] = field(default_factory=dict)
    """Not reported yet."""


class Relays:
    """``start`` has the simulation run a task, which checks its machine's room and its team's maximum."""

    def __init__(self, world: VirtualCluster, start: Callable[[TaskView], object]) -> None:
        self._world, self._start = world, start
        self._by_task: dict[str, _Relay] = {}
        self._relays: list[_Relay] = []
        self.did: Counter[str] = Counter()
        """Followers that were ``started``, ``handed back``, and ``given the claim``."""

    @property
    def wake_at(self) -> float:
        return min((it.closes_at for it in self._relays), default=inf)

    def has(self, task: str) -> bool:
        return task in self._by_task

    def add(self, follower: TaskView) -> None:
        holder = follower.task.claim_of
        if holder not in self._by_task:
            self._relays.append(relay := _Relay(holder, holder, self._world.now + RELAY_S))
            self._by_task[holder] = relay
        self._by_task[follower.id] = self._by_task[holder]
        self._by_task[holder].waiting.append(follower.id)

    def exited(self, task: str, status: TaskStatus) -> None:
        relay = self._by_task[task]
        relay.ended[task], relay.running = status, ""
        if relay.waiting and not self._is_over(relay):
            relay.running = relay.waiting.popleft()
            self._start(self._view(relay.running))
            self.did["started"] += 1

    def tend(self) -> None:
        """Close the relays that are over, and report what may be."""
        for relay in list(self._relays):
            if not relay.running or relay.closes_at == inf or self._is_over(relay):
                self._close(relay)

    def _is_over(self, relay: _Relay) -> bool:
        views = map(self._view, (relay.holder, *list(relay.waiting)[:1]))
        return self._world.now >= relay.closes_at or any(view.is_to_stop for view in views)

    def _close(self, relay: _Relay) -> None:
        world, relay.closes_at = self._world, inf
        while relay.waiting:
            view = self._view(task := relay.waiting.popleft())
            assert view.desired is not None
            del self._by_task[task]
            world.must(offers.hand_back(world.cluster, view.instance, task, view.desired.revision))
            self.did["handed back"] += 1
        running = self._view(relay.running) if relay.running else None
        is_lent = running is not None and bool(running.task.claim_of)
        if running is not None and is_lent and running.status is None:  # so the scheduler passes the claim on
            world.report(running, TaskStatus(last_status=LastStatus.RUNNING, started_at=world.now))
        for task in [it for it in reversed(relay.ended) if not (is_lent and it == relay.holder)]:
            del self._by_task[task]
            world.report(self._view(task), relay.ended.pop(task))
        if not is_lent:
            self.did["given the claim"] += relay.running not in ("", relay.holder)
            self._by_task.pop(relay.running, None)
            self._relays.remove(relay)

    def _view(self, task: str) -> TaskView:
        view = self._world.state.task(self._world.cluster, task)
        assert view is not None
        return view
