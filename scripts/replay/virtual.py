"""The job scheduler on virtual time, with the journal's own fold. The replay and the scheduler's tests add
the agents, and move the clock."""

import random
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from math import inf

from cluster import keys, offers
from cluster.controller import Context, Controller, Key
from cluster.records import Alive, ContainerInstance, ContainerStatus, LastStatus, StopCode, Task, TaskStatus
from cluster.state import ClusterState, TaskView
from journal.commits import Commit, commits
from journal.entries import pack_offers
from journal.limits import Limits
from journal.offers import Offer, Put, Verdict, pack_batch, pack_offer
from journal.space import Space
from journal.storage.memory import MemoryStorage
from journal.types import Revision, Slot
from schedulers.job.controller import JobController
from schedulers.job.quotas import QuotaController
from tests.support.controllers import concerned

GRACE_S = 60.0
_LIMITS = Limits()

Decided = list[tuple[Offer, Callable[[], object]]]
"""Offers, each with what to call if it is accepted."""


class VirtualCluster:
    """A journal without consensus, and its state."""

    def __init__(self, cluster: str, seed: int, now: float) -> None:
        self.cluster, self.now, self.rng = cluster, now, random.Random(seed)
        self.space, self.state = Space(MemoryStorage()), ClusterState()
        self.commits: list[Commit] = []
        self.rejected: list[tuple[str, object]] = []
        """Labels, with their verdicts."""

    def offer(self, offer: Offer) -> Verdict:
        """Return its verdict: a revision if it was accepted."""
        packed = pack_offer(1, offer)
        operations = sum(map(len, (offer.mutations, offer.reads, offer.ranges, offer.expect)))
        assert operations <= _LIMITS.offer_operations_max, offer.label
        assert len(packed) <= _LIMITS.offer_bytes_max, offer.label
        slot, entry = Slot(self.space.applied + 1), pack_offers(0, [pack_batch(b"", 0, 0, [packed])])
        folded = self.space.fold(slot, entry)
        for commit in commits(slot, entry, folded.outcome):
            self.apply(commit)
        if not isinstance(verdict := folded.verdicts[0][0], int):
            self.rejected.append((offer.label, verdict))
        return verdict

    def must(self, offer: Offer) -> Revision:
        verdict = self.offer(offer)
        assert isinstance(verdict, int), (offer.label, verdict)
        return Revision(verdict)

    def apply(self, commit: Commit) -> None:
        """Extend this to watch what happens."""
        self.state.apply(commit)
        self.commits.append(commit)

    def register(self, name: str, record: ContainerInstance) -> None:
        self.must(offers.register_instance(self.cluster, name, record))
        self.connect(name)

    def connect(self, name: str) -> None:
        self.must(Offer((Put(keys.alive(self.cluster, name), Alive(incarnation="a").pack()),)))

    def report(self, view: TaskView, status: TaskStatus, task: Task | None = None) -> None:
        """``task``: what the agent takes its record to be, if not what it is."""
        assert view.desired is not None
        where, seen = (self.cluster, view.instance, view.id), view.observed.revision if view.observed else 0
        told = task or view.task, view.desired.revision, status
        self.must(offers.report(*where, *told, before=view.status, before_revision=Revision(seen)))

    def exit_status(self, task: Task, exit_code: int | None) -> TaskStatus:
        """Return the status of a task that stops now; without an exit code, it has never started."""
        status = TaskStatus(
            last_status=LastStatus.STOPPED,
            containers=(ContainerStatus(name="main", last_status=LastStatus.STOPPED, exit_code=exit_code),),
            stop_code=task.stop_code or StopCode.ESSENTIAL_CONTAINER_EXITED,
            stopped_reason=task.stopped_reason or "Essential container in task exited",
            stopped_at=self.now,
        )
        return status if exit_code is None else replace(status, started_at=task.created_at)


class Copy:
    """One scheduler process. It hears of commits when it ``follow``s, so it can lag."""

    def __init__(self, world: VirtualCluster, *others: Controller) -> None:
        """``others``: controllers that it runs beside those of jobs."""
        self.world, self.state, self.heard = world, world.state.fork(), len(world.commits)
        self.controllers = [JobController(grace_s=GRACE_S), QuotaController(), *others]
        self._due = [set(each.keys(self.context())) for each in self.controllers]
        self._timers: list[dict[Key, float]] = [{} for _ in self.controllers]

    def context(self) -> Context:
        return Context(self.state, self.world.now, self.world.rng, self.world.now)

    def follow(self) -> None:
        for commit in self.world.commits[self.heard :]:
            self.state.apply(commit)
            for controller, due in zip(self.controllers, self._due, strict=True):
                due.update(concerned(controller, self.context(), [each.key for each in commit.changes]))
        self.heard = len(self.world.commits)

    def decide(self) -> Decided:
        """Return the offers of one round."""
        decided: Decided = []
        for controller, due, timers in zip(self.controllers, self._due, self._timers, strict=True):
            for key in sorted(due | {key for key, at in timers.items() if at <= self.world.now}):
                result = controller.reconcile(self.context(), key)
                timers[key] = inf if result.wake_at is None else result.wake_at
                for name, part in [*(("", each) for each in result.offers), *result.parts.items()]:
                    if isinstance(part, Exception):
                        raise part
                    decided.append((part, partial(result.on_accepted, name)))
                (due.add if result.offers or result.parts else due.discard)(key)
        return decided

    def submit(self, decided: Iterable[tuple[Offer, Callable[[], object]]]) -> None:
        for offer, accepted in decided:
            if isinstance(self.world.offer(offer), int):
                accepted()

    @property
    def wake_at(self) -> float:
        if any(self._due) or self.heard < len(self.world.commits):
            return self.world.now
        return min((at for timers in self._timers for at in timers.values()), default=inf)
