"""Sequences the tasks of each relay on this machine (see ``schedulers.job.relays``). PURE.

While a relay is open, its tasks are written down and started one by one, and none is reported. It closes for
good after its last task, after ``RELAY_S``, or when a task fails or is to stop. ``reconcile`` then reports
those that have ended together, and hands back those that were never written down.

A commit costs the nodes and every replica as much as several tasks do. So a relay whose tasks have all
succeeded stays open for a moment while most others still run. Those that close together are reported and
refilled together, and so tend to finish together the next time, without a wait. A relay waits no longer than
it has spent between its tasks: if that was little, the machine keeps up, and an idle slot would be a loss.

Nothing of this is stored. An agent opens only relays that are placed while it follows the journal, so it
never starts a task that the agent before it may have handed back.
"""

from collections import deque
from collections.abc import Mapping, Set

from agent.decide.lifecycle import essential_end, states_of
from agent.decide.model import ContainerState, LocalTask, Phase
from cluster.records import DesiredStatus, Task
from cluster.records.tasks import RELAY_S
from cluster.state import At
from journal.types import Revision
from journal.util.lazy import dataclass

LINGER_S = RELAY_S / 10
"""How long a finished relay may wait for others."""


@dataclass(slots=True, eq=False)
class _Relay:
    tasks: tuple[str, ...]
    """The first holds the claim."""
    left: deque[str]
    """It is the turn of the first of these."""
    closes_at: float
    busy_until: float
    """When it opened, plus the time that its ended tasks ran."""

    def end_turn(self, ran_s: float, now: float) -> None:
        self.left.popleft()
        self.busy_until += ran_s
        if not self.left:
            self.closes_at = min(self.closes_at, now + min(LINGER_S, now - self.busy_until))


class Relays:
    def __init__(self) -> None:
        self._open: list[_Relay] = []
        self._finished: list[_Relay] = []
        """Open too, but no task of theirs is left."""
        self._heard: Revision | None = None
        self.in_turn: set[str] = set()
        self.resting: set[str] = set()
        """The other tasks of open relays: nothing is done about them."""

    @property
    def wake_at(self) -> float:
        return min((relay.closes_at for relay in (*self._open[:1], *self._finished)), default=float("inf"))

    def open_new(
        self,
        changed: Set[str],
        desired: Mapping[str, At[Task]],
        local: Mapping[str, LocalTask],
        revision: Revision,
        now: float,
    ) -> None:
        """``changed`` has all tasks whose records are newer than the ``revision`` of the last call."""
        heard, self._heard = self._heard, revision
        if heard is None or heard == revision:
            return
        followers: dict[str, list[tuple[int, str]]] = {}
        for task in changed:
            at = desired.get(task)
            link = at.record.job if at and at.revision > heard and task not in local else None
            holder = desired.get(link.claim_of) if link and link.claim_of not in local else None
            if at and link and holder and holder.revision == at.revision:
                followers.setdefault(link.claim_of, []).append((link.index, task))
        for first, others in sorted(followers.items()):
            tasks = (first, *(task for _, task in sorted(others)))
            self._open.append(_Relay(tasks, deque(tasks), now + RELAY_S, now))
            self.in_turn.add(first)
            self.resting.update(tasks[1:])

    def advance(
        self,
        changed: Set[str],
        desired: Mapping[str, At[Task]],
        local: Mapping[str, LocalTask],
        containers: Mapping[tuple[str, str], ContainerState],
        now: float,
    ) -> list[str]:
        """Give the next turns, and close what is over. Return the tasks whose part has changed."""
        moved: list[str] = []
        for relay in list(self._open):
            first, current = relay.tasks[0], relay.left[0]
            if now < relay.closes_at and first not in changed and current not in changed:
                continue
            has_succeeded = _verdict(local[current], containers) if current in local else None
            if has_succeeded:
                relay.end_turn(_ran_s(local[current], containers), now)
            goes_on = relay.left and now < relay.closes_at and has_succeeded is not False
            if not relay.left:
                moved.append(current)
                self._finish(relay, current)
            elif not (goes_on and _is_wanted(desired, first) and _is_wanted(desired, relay.left[0])):
                moved += self._close(relay, self._open)
            elif has_succeeded:
                moved += (turns := (current, relay.left[0]))
                self.in_turn.symmetric_difference_update(turns)
                self.resting.symmetric_difference_update(turns)
        if len(self._finished) >= len(self._open) or now >= self.wake_at:
            moved += self._close_each(self._finished)
        return moved

    def close_all(self) -> list[str]:
        return self._close_each(self._open) + self._close_each(self._finished)

    def _finish(self, relay: _Relay, last: str) -> None:
        self._open.remove(relay)
        self._finished.append(relay)
        self.in_turn.discard(last)
        self.resting.add(last)

    def _close_each(self, relays: list[_Relay]) -> list[str]:
        return [task for relay in list(relays) for task in self._close(relay, relays)]

    def _close(self, relay: _Relay, among: list[_Relay]) -> tuple[str, ...]:
        among.remove(relay)
        self.in_turn.difference_update(relay.tasks)
        self.resting.difference_update(relay.tasks)
        return relay.tasks


def _is_wanted(desired: Mapping[str, At[Task]], task: str) -> bool:
    return task in desired and desired[task].record.desired_status is DesiredStatus.RUNNING


def _ran_s(local: LocalTask, containers: Mapping[tuple[str, str], ContainerState]) -> float:
    states = states_of(local, containers).values()
    return max(it.stopped_at - it.started_at if it.started_at and it.stopped_at else 0.0 for it in states)


def _verdict(local: LocalTask, containers: Mapping[tuple[str, str], ContainerState]) -> bool | None:
    """Say whether a task has succeeded; None while it goes on."""
    if local.task.desired_status is DesiredStatus.STOPPED:
        return False
    states = states_of(local, containers)
    if essential_end(local.containers, states) is None:
        return None
    return all(it.phase is Phase.STOPPED and it.exit_code == 0 and not it.reason for it in states.values())
