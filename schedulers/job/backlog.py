"""The pending work of one cluster, updated incrementally. PURE.

It is a cache: a new one that is told of every source comes to the same requests.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import field
from math import inf

from sortedcontainers import SortedKeyList, SortedList

from cluster import keys
from cluster.batch.sharing import priority_of
from cluster.keys import PRIORITY_MAX
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import SERVICE
from cluster.state import ClusterState, JobView, TaskView
from journal.util.lazy import dataclass
from schedulers.job.appetite import Appetites
from schedulers.job.collect import collecting, is_open_run
from schedulers.job.draft import JOB, JobDraft
from schedulers.job.frameworks import FrameworkDraft
from schedulers.job.peers import Peers, peers_of, peers_of_framework
from schedulers.job.pending import PendingRequest, Source, source_of
from schedulers.job.runs import RUN, RunDraft
from schedulers.job.services import ServiceDraft
from schedulers.job.turns import SubQueue, SubQueueKey
from schedulers.losses import Absences

RECORDED_AGAIN_S = 60.0
"""How often an expired job is looked at while its schedule has not recorded its end."""
ENDED_JOBS_MAX = 10_000
"""Of one team. Beyond that the oldest are deleted before their time."""
INHERITED_FROM_MAX = 200
"""Jobs that are looked at for the priority of one that they wait for."""
OWNERS_REMEMBERED_MAX = 10_000
"""The one that was served longest ago is forgotten: it goes first either way."""


@dataclass(frozen=True, slots=True)
class FailedSearch:
    """A search for room that found none."""

    revision: int
    again_at: float
    wait_s: float
    valid_until: float
    """When the request has waited long enough to gain another right."""


@dataclass(slots=True)
class _Entry:
    """What is remembered of a source."""

    requests: list[tuple[SubQueueKey, PendingRequest]] = field(default_factory=list)
    wake_at: float = inf
    team: str = ""
    preemptible: dict[str, int] = field(default_factory=dict)
    peers: list[Peers] | None = None
    """Worked out when a search first asks."""
    waits_for: frozenset[str] = frozenset()
    """Other jobs."""
    ended_at: float | None = None
    families: Iterable[str] = ()
    attempts: Iterable[str] = ()


class Backlog:
    def __init__(self, state: ClusterState, cluster: str, appetites: Appetites | None = None) -> None:
        """Without ``appetites`` it leaves frameworks out."""
        self.cluster, self._appetites = cluster, appetites
        self.changed: set[str] = {
            *(JOB + job for job in state.jobs(cluster)),
            *(RUN + run for run in state.queue(cluster)),
            *(SERVICE + view.name for view in state.services(cluster)),
            *(FRAMEWORK + it for it in (appetites.of if appetites else ())),
        }
        """Sources that must be looked at again."""
        self.served: dict[tuple[str, str], int] = {}
        """By team and owner, a number that is higher the later they were given a task."""
        self.preemptible: dict[tuple[str, int], set[str]] = {}
        """By team and priority, the jobs and frameworks that have tasks which could be preempted."""
        self.has_deferred = False
        """Whether the last round left its turns to this one."""
        self.failed_searches: defaultdict[SubQueueKey, dict[str, FailedSearch]] = defaultdict(dict)
        """By sub-queue and kind of search."""
        self._entries: dict[str, _Entry] = {}
        self._queues: dict[SubQueueKey, SortedKeyList] = {}
        self._timers = SortedList()
        self._ended: defaultdict[str, SortedList] = defaultdict(SortedList)
        """By team."""
        self._dependents: dict[str, set[str]] = {}
        self._paired: dict[str, set[str]] = {}
        self._told: dict[str, object] = {}
        self._of_family: dict[str, set[str]] = {}
        self._of_task: dict[str, str] = {}
        self._begun: set[str] = set()
        self._turn = 0

    # -- what it is told ------------------------------------------------------------------

    def touch(self, source: str) -> None:
        self.changed.add(source)

    def touch_begun(self) -> None:
        """Instances have changed."""
        self.changed.update(self._begun)

    def touch_service_of(self, task: TaskView) -> None:
        """Its status has changed, which matters only while one of the service's tasks is away."""
        if task.task.service and (task.is_unseen or SERVICE + task.task.service in self._begun):
            self.touch(SERVICE + task.task.service)

    def touch_all(self) -> None:
        self.changed.update(self._entries)

    def touch_family(self, family: str) -> bool:
        """A task definition has changed. Return whether that concerns anything."""
        self.changed.update(self._of_family.get(family, ()))
        return family in self._of_family

    def touch_task(self, task: str) -> None:
        """A task's record has gone, and no longer names its job."""
        if task in self._of_task:
            self.touch(self._of_task[task])

    def serve(self, team: str, owner: str) -> None:
        self._turn += 1
        self.served.pop((team, owner), None)
        self.served[team, owner] = self._turn
        if len(self.served) > OWNERS_REMEMBERED_MAX:
            del self.served[next(iter(self.served))]

    def is_turn(self, owner: str, lender: str) -> bool:
        """Say whether a task counts as its owner's turn. One that borrows from the same owner does not:
        others would then come before the lender, and get its quota for good."""
        return all(request.owner != owner for request in self.requests_of(lender))

    # -- what it knows --------------------------------------------------------------------

    @property
    def wake_at(self) -> float:
        return self._timers[0][0] if self._timers else inf

    @property
    def queue_count(self) -> int:
        return len(self._queues)

    def is_awaited(self, source: str) -> bool:
        """Say whether another job depends on it."""
        return source in self._dependents

    def queues(self) -> list[SubQueue]:
        return [SubQueue(key, requests) for key, requests in self._queues.items()]

    def replacements(self) -> list[PendingRequest]:
        """Return the requests of unreachable tasks."""
        return [request for queue in self._queues.values() if queue[0].replaces for request in queue]

    def of_services(self) -> list[PendingRequest]:
        queues = (queue for queue in self._queues.values() if queue[0].priority == PRIORITY_MAX)
        return [request for queue in queues for request in queue if request.is_service]

    def requests_of(self, claimant: str) -> list[PendingRequest]:
        entry = self._entries.get(source_of(claimant))
        return [request for _, request in entry.requests if request.claimant == claimant] if entry else []

    def peers(self, state: ClusterState, team: str, priority: int) -> Iterator[Peers]:
        """Yield the tasks of a team and priority that could be preempted."""
        for source in sorted(self.preemptible[team, priority]):
            entry = self._entries[source]
            if entry.peers is None and source.startswith(FRAMEWORK):
                entry.peers = peers_of_framework(
                    state, self.cluster, source.removeprefix(FRAMEWORK), team, priority
                )
            elif entry.peers is None:
                view = state.job(self.cluster, source.removeprefix(JOB))
                entry.peers = peers_of(state, view, entry.preemptible) if view else []
            yield from (each for each in entry.peers if each.priority == priority)

    def due(self, now: float) -> list[str]:
        """Return the sources to look at. They stay due until they are ``remember``ed."""
        self.changed.update(source for _, source in self._timers.irange(maximum=(now, "~")))
        return sorted(self.changed)

    # -- looking at a source ----------------------------------------------------------------

    def draft(self, state: ClusterState, source: str, now: float, absences: Absences) -> Source:
        name = source.partition("/")[2]
        if source.startswith(RUN) and (run := state.queue(self.cluster).get(name)):
            return RunDraft(state, self.cluster, name, run, now)
        if source.startswith(SERVICE) and (service := state.service(self.cluster, name)):
            before = self._entries.get(source, _Entry()).requests
            lacking_since = min(now, before[0][1].waiting_since) if before else now
            return ServiceDraft(state, service, now, lacking_since, absences=absences)
        if source.startswith(FRAMEWORK) and self._appetites and name in self._appetites.of:
            return FrameworkDraft(state, self.cluster, name, self._appetites.of[name], now)
        view = state.job(self.cluster, name) if source.startswith(JOB) else None
        if view is None or _has_invalid(state, view):
            return Source()
        if view.state.has_ended:
            return self._expiring(state, view, now)
        return JobDraft(state, view, now, absences, self._inherited(state, source))

    def _expiring(self, state: ClusterState, view: JobView, now: float) -> Source:
        source, ended_at, draft = JOB + view.id, view.status.ended_at or 0.0, Source()
        ended = self._ended[view.job.team]
        is_surplus = ended.bisect_right((ended_at, source)) <= len(ended) - ENDED_JOBS_MAX
        if now < ended_at + view.job.keep_s and not is_surplus and not view.status.collected:
            draft.wake(ended_at + view.job.keep_s)
        elif is_open_run(state, view):
            draft.wake(now + RECORDED_AGAIN_S)
        elif not self.is_awaited(source):
            draft.add(collecting(state, view))
        return draft

    def _inherited(self, state: ClusterState, source: str) -> int:
        """Return the highest priority among the jobs of its own team that wait for a job."""
        if source not in self._dependents:
            return 0
        jobs, found = state.jobs(self.cluster), self._related(source, lambda it: self._dependents.get(it, ()))
        team = jobs[source.removeprefix(JOB)].record.team
        waiting = (at.record for each in found if (at := jobs.get(each.removeprefix(JOB))))
        return max(
            (priority_of(it, step) for it in waiting if it.team == team for step in it.steps), default=0
        )

    def _related(self, source: str, next_to: Callable[[str], Iterable[str]]) -> Iterator[str]:
        seen, left = {source}, [source]
        while left:
            for other in next_to(left.pop()):
                if len(seen) > INHERITED_FROM_MAX:
                    return
                if other not in seen:
                    seen.add(other)
                    left.append(other)
                    yield other

    def link(self, state: ClusterState, source: str) -> None:
        """Note which jobs a job waits for. When that changes, their priority and expiry may."""
        view = state.job(self.cluster, source.removeprefix(JOB)) if source.startswith(JOB) else None
        self._tell_dependents(source, view)
        steps = view.job.steps if view and not view.state.has_ended else ()
        waits_for = frozenset(JOB + each.job for step in steps for each in step.after if each.job)
        entry = self._entries.get(source, _Entry())
        if waits_for == entry.waits_for:
            return
        for other in entry.waits_for ^ waits_for:
            _link(self._dependents, other, source, is_added=other in waits_for)
            is_paired = any(it.each and JOB + it.job == other for step in steps for it in step.after)
            _link(self._paired, other, source, is_added=is_paired)
        self.changed.update(entry.waits_for)
        self._entries[source], entry.waits_for = entry, waits_for
        self.changed.update(self._related(source, lambda it: self._entries.get(it, _Entry()).waits_for))

    def _tell_dependents(self, source: str, view: JobView | None) -> None:
        """A start, or a step that ends or is set back, concerns them; those that pair tasks, any change."""
        if source not in self._dependents:
            self._told.pop(source, None)
            return
        ends = view and (
            view.job.retries,
            view.state,
            view.observed and (view.observed.record.retries, view.observed.record.ended_at),
            [at.record.ended_at for at in view.steps.values()],
        )
        is_news = source not in self._told or self._told[source] != ends
        self.changed.update((self._dependents if is_news else self._paired).get(source, ()))
        self._told[source] = ends

    def remember(self, state: ClusterState, source: str, draft: Source) -> None:
        """Replace what is known of a source."""
        old = self._entries.pop(source, _Entry())
        self._count(source, old, -1)
        view = state.job(self.cluster, source.removeprefix(JOB)) if source.startswith(JOB) else None
        new = _Entry(
            requests=[
                (SubQueueKey(it.team, it.owner, it.priority, it.shape(state, self.cluster), it.rank), it)
                for it in draft.requests
            ],
            wake_at=draft.wake_at,
            team=view.job.team if view else draft.team,
            preemptible=draft.preemptible,
            waits_for=old.waits_for,
            ended_at=(view.status.ended_at or 0.0) if view and view.state.has_ended else None,
            families=draft.families,
            attempts=draft.attempts,
        )
        (self._begun.add if draft.has_begun else self._begun.discard)(source)
        self._count(source, new, 1)
        if view or new.requests or new.wake_at < inf or new.families or new.preemptible:
            self._entries[source] = new
        self.changed.discard(source)
        if new.ended_at is not None and old.ended_at is None:
            self._expire_surplus(source, new.team)

    def _expire_surplus(self, added: str, team: str) -> None:
        """One more ended job pushes one over the limit: itself, or the oldest that was within it."""
        if len(ended := self._ended[team]) > ENDED_JOBS_MAX:
            self.changed.update((added, ended[-ENDED_JOBS_MAX - 1][1]))

    def _count(self, source: str, entry: _Entry, by: int) -> None:
        change = SortedList.add if by > 0 else SortedList.remove
        for key, request in entry.requests:
            if by > 0:
                if key not in self._queues:
                    self._queues[key] = SortedKeyList(key=lambda it: (it.submitted_at, it.source))
                self._queues[key].add(request)
            else:
                self._queues[key].remove(request)
                if not self._queues[key]:
                    del self._queues[key]
        if entry.wake_at < inf:
            change(self._timers, (entry.wake_at, source))
        if entry.ended_at is not None:
            change(self._ended[entry.team], (entry.ended_at, source))
        for family in entry.families:
            _link(self._of_family, family, source, is_added=by > 0)
        if by > 0:
            self._of_task.update(dict.fromkeys(entry.attempts, source))
        else:
            for task in entry.attempts:
                self._of_task.pop(task, None)
        for priority in set(entry.preemptible.values()):
            _link(self.preemptible, (entry.team, priority), source, is_added=by > 0)


def _link[Key](table: dict[Key, set[str]], key: Key, source: str, *, is_added: bool) -> None:
    sources = table.setdefault(key, set())
    (sources.add if is_added else sources.discard)(source)
    if not sources:
        del table[key]


def _has_invalid(state: ClusterState, view: JobView) -> bool:
    """Then nobody knows which of its tasks have run: the job is left as it is."""
    prefix = keys.job(view.cluster, view.id) + b"/"
    return any(key.startswith(prefix) for key in state.invalid)
