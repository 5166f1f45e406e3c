"""The order in which pending requests are served. PURE.

Teams go by ``cluster.batch.sharing``. Within a team the highest priority goes first; then owners take
turns, task by task; then the highest ``Job.rank``; then the oldest. Within a job, tasks that may still be
running on an unreachable machine go last: the others must run in any case.
"""

import heapq
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from cluster.batch.sharing import Standing
from schedulers.job.pending import PendingRequest


class SubQueueKey(NamedTuple):
    team: str
    owner: str
    priority: int
    shape: Hashable
    rank: int = 0


class SubQueue:
    """Requests that differ only in age. If the first finds no room, the others need not be asked."""

    __slots__ = ("_rest", "head", "key")

    def __init__(self, key: SubQueueKey, requests: Iterable[PendingRequest]) -> None:
        self.key, self._rest = key, iter(requests)
        self.head = next(self._rest)

    def advance(self) -> bool:
        """Go on to its next request; False if there is none."""
        following = next(self._rest, None)
        self.head = following or self.head
        return following is not None


class TurnOrder:
    """Yields sub-queues in order, while standings change. One has another turn only if put ``back``."""

    def __init__(
        self,
        queues: Iterable[SubQueue],
        standing: Callable[[str], Standing],
        served: Mapping[tuple[str, str], int],
    ) -> None:
        """``served``: by team and owner, a number that is higher the later they were given a task."""
        self._standing, self._served = standing, served
        self._turns: dict[tuple[str, str], int] = {}
        self._next_turn = max(served.values(), default=0) + 1
        self._count = 0
        self._of_team: dict[str, list[tuple[Any, ...]]] = {}
        self._teams: list[tuple[Any, ...]] = []
        for queue in queues:
            self.back(queue)

    def back(self, queue: SubQueue) -> None:
        self._count += 1
        key, head = queue.key, queue.head
        rank = -key.priority, self._turn_of(key), -key.rank, head.submitted_at, head.source, head.replaces
        heapq.heappush(self._of_team.setdefault(key.team, []), (*rank, self._count, queue))

    def skip(self, queue: SubQueue) -> None:
        if queue.advance():
            self.back(queue)

    def serve(self, queue: SubQueue) -> None:
        """Note that its owner has had a turn."""
        self._turns[queue.key[:2]] = self._next_turn
        self._next_turn += 1

    def keep(self, team: str, is_kept: Callable[[PendingRequest], bool]) -> None:
        """Take their turns from the team's other sub-queues."""
        self._of_team[team] = sorted(it for it in self._of_team[team] if is_kept(it[-1].head))

    def is_unopposed(self, queue: SubQueue) -> bool:
        """Say whether the sub-queue that was just yielded would have all further turns, too."""
        key, rest = queue.key, self._of_team[queue.key.team]
        return not self._teams and all(it[-1].key.owner == key.owner or -it[0] < key.priority for it in rest)

    def __iter__(self) -> Iterator[SubQueue]:
        for team in self._of_team:
            self._enter(team)
        while self._teams:
            team = heapq.heappop(self._teams)[-1]
            yield heapq.heappop(self._of_team[team])[-1]
            self._enter(team)

    def _turn_of(self, key: SubQueueKey) -> int:
        return self._turns.get(key[:2]) or self._served.get(key[:2], 0)

    def _enter(self, team: str) -> None:
        """Rank a team by its first sub-queue."""
        queues = self._of_team[team]
        while queues and queues[0][1] != self._turn_of(queues[0][-1].key):  # its owner has had a turn since
            self.back(heapq.heappop(queues)[-1])
        if queues:
            head, is_alone = queues[0][-1].head, len(self._of_team) == 1
            rank = (
                () if is_alone else self._standing(team).rank(head.charge, head.priority, head.submitted_at)
            )
            heapq.heappush(self._teams, (rank, team))
