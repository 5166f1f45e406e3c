"""Write a scheduler of your own: ``open_scheduler``. See ``docs/tutorials/write-a-scheduler.md``.

A scheduler looks at the cluster's state after every change and fills *slots*: places with names of
its own choosing, each of which holds one task at a time. A slot is a record in the journal, and
filling it is one offer with the placing, so any number of copies of a scheduler may run: of those
that see the same slot free, one fills it. A scheduler keeps nothing, and may be killed at any time.
"""

import random
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import accumulate
from typing import Self

import trio

from cluster import offers
from cluster.feed import ClusterFeed, follow
from cluster.fit.feasible import Judge, need_of
from cluster.keys import DEFAULT_CLUSTER
from cluster.ops import ClusterError, stop_task
from cluster.query import compiled, facts_of
from cluster.records import (
    DesiredStatus,
    InstanceStatus,
    PlacementConstraint,
    PlacementStrategy,
    Slot,
    StopCode,
    Task,
    TaskDefinition,
    task_of,
)
from cluster.state import At, ClusterState, TaskView
from journal.client import ClientConfig, Journal, OfferRejected, connect
from journal.errors import JournalError
from journal.offers import Offer, Rejected
from journal.types import Revision
from schedulers.placement import Request
from schedulers.placement.offered import place_over_offers, rescinds, with_rescinds
from schedulers.run_task import verdicts_of
from schedulers.service.bounds import SHORT_RUN_S, backoff_s
from schedulers.service.view import FAILURES

TASK_ID_BITS = 128
RETRY_S = 1.0
"""How soon ``changes`` yields again after an offer failed: in an idle cluster, no change may follow."""


class DefinitionMissing(ClusterError):
    """There is no ACTIVE task definition of that name."""


class Scheduler:
    """One copy of a scheduler. Make one with ``open_scheduler``. ``name`` owns the slots."""

    def __init__(
        self,
        name: str,
        journal: Journal,
        feed: ClusterFeed,
        *,
        cluster: str = DEFAULT_CLUSTER,
        rng: random.Random | None = None,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self.name = name
        self.cluster = cluster
        self.journal = journal
        self._feed = feed
        self._rng = rng or random.SystemRandom()
        self._wall = wall
        self._wake_at = float("inf")

    @property
    def group(self) -> str:
        """The group of its tasks: what spread counts, and ``distinctInstance`` looks at."""
        return f"scheduler:{self.name}"

    # -- looking ----------------------------------------------------------------------

    @property
    def state(self) -> ClusterState:
        """The state library, at ``state.revision``; it changes only while a method is awaited."""
        return self._feed.state

    def changes(self) -> Changes:
        """Iterate over the state: now, after each change or failed offer, and when a slot's wait is over."""
        return Changes(self)

    async def _changed(self) -> None:
        with trio.move_on_after(max(0.0, self._wake_at - self._wall())):
            await self._feed.step()
        self._wake_at = float("inf")  # only now, as the caller may cancel the wait

    def _wake_soon(self) -> None:
        self._wake_at = min(self._wake_at, self._wall() + RETRY_S)

    def definition(self, name: str) -> TaskDefinition:
        """Return ``family:revision``, or the newest of a family. Raises ``DefinitionMissing``."""
        found = self.state.definition(name)
        if found is None:
            raise DefinitionMissing(f"there is no ACTIVE task definition {name}")
        return found.record

    def instances(self, expression: str = "") -> list[str]:
        """Return the ACTIVE instances that an expression of the query language means.

        Those whose agent is away are among them: what runs there goes on. ``fill`` passes them over.
        """
        query = compiled(expression) if expression else None
        return [
            view.id
            for view in self.state.instances(self.cluster)
            if view.status is InstanceStatus.ACTIVE
            and (query is None or query.matches(facts_of(self.state, view)))
        ]

    def tasks(self) -> Mapping[str, TaskView]:
        """Return the task of each slot that has one which has not stopped, by slot."""
        slots = self.state.slots(self.cluster, self.name)
        views = {slot: self.state.task(self.cluster, at.record.task) for slot, at in slots.items()}
        return {slot: view for slot, view in views.items() if view is not None and not view.stopped}

    def is_free(self, slot: str) -> bool:
        """Say whether a slot may be filled: it has no task, and does not wait after tasks that failed."""
        at = self.state.slots(self.cluster, self.name).get(slot)
        view = self.state.task(self.cluster, at.record.task) if at else None
        if at is None or view is None:
            return True
        if not view.stopped:
            return False
        ready_at = (view.status.stopped_at or 0.0 if view.status else 0.0) + backoff_s(_failures(at, view), 1)
        if ready_at > self._wall():
            self._wake_at = min(self._wake_at, ready_at)
            return False
        return True

    # -- doing ------------------------------------------------------------------------

    async def fill(
        self,
        slot: str,
        definition: TaskDefinition,
        *,
        on: str = "",
        constraints: Sequence[PlacementConstraint] = (),
        strategy: Sequence[PlacementStrategy] = (),
    ) -> str:
        """Place a task in a slot that is free; return "" or why it was not placed.

        ``on`` names an instance; without it, constraints and strategy choose one. That somebody else was
        faster is a reason like any other: the next change shows what is left to do. Raises
        ``QueryInvalid`` or ``StrategyInvalid`` for what cannot be read.
        """
        if why := self._taken(slot):
            return why
        if not on:
            whys = await self.fill_many([slot], definition, constraints=constraints, strategy=strategy)
            return whys[slot]
        need = need_of(definition, group=self.group, constraints=constraints)
        view, judge = self.state.instance(self.cluster, on), Judge(self.state, need)
        refusal = judge.refusal(view) if view else None
        freeing = rescinds(self.state, self.cluster, on, need, self._wall()) if refusal else ()
        if view is None or (refusal is not None and not freeing):
            return f"instance {on} {refusal.reason if refusal else 'is not registered'}"
        volumes = judge.volume_conditions(self.cluster, on)
        filling = self._filling(slot, self._task(definition), on, judge.alone, volumes)
        [why] = await self._submit([with_rescinds(freeing, filling)])
        return why

    async def fill_many(
        self,
        slots: Iterable[str],
        definition: TaskDefinition,
        *,
        constraints: Sequence[PlacementConstraint] = (),
        strategy: Sequence[PlacementStrategy] = (),
    ) -> dict[str, str]:
        """Fill free slots from one plan, in one round trip; return what ``fill`` would, by slot.

        Each slot has an offer of its own, and fails alone. If there is room for some, the first get it.
        """
        if isinstance(slots, str):
            raise TypeError(f"expected several slots, got the string {slots!r}")
        whys = {slot: self._taken(slot) for slot in slots}
        names = [slot for slot, why in whys.items() if not why]
        need = need_of(definition, group=self.group, constraints=constraints)
        request = Request(cluster=self.cluster, need=need, count=len(names), strategy=tuple(strategy))
        plan = place_over_offers(self.state, request, self._rng, self._wall())
        task, freeing = self._task(definition), dict(plan.rescinds)
        batch = [
            with_rescinds(freeing.pop(on, ()), self._filling(slot, task, on, plan.alone, plan.volumes))
            for slot, on in zip(names, plan.placements, strict=False)
        ]
        unplaced = [plan.why] * plan.unplaced if plan.unplaced else []
        return whys | dict(zip(names, await self._submit(batch) + unplaced, strict=True))

    def _taken(self, slot: str) -> str:
        """Return why a slot cannot be filled: its task should run, and nothing would own it afterwards.

        The offer is conditional only on the present state, which may be later than the one that the caller
        saw: each ``fill`` advances it.
        """
        at = self.state.slots(self.cluster, self.name).get(slot)
        view = self.state.task(self.cluster, at.record.task) if at else None
        if view is None or view.stopped or view.task.desired_status is DesiredStatus.STOPPED:
            return ""
        return f"slot {slot} has task {view.id}"

    def _task(self, definition: TaskDefinition) -> Task:
        return task_of(definition, created_at=self._wall(), group=self.group, started_by=self.name)

    def _filling(self, slot: str, task: Task, instance: str, alone: bool, volumes: Sequence[Offer]) -> Offer:
        at = self.state.slots(self.cluster, self.name).get(slot)
        before = self.state.task(self.cluster, at.record.task) if at else None
        record = Slot(
            instance=instance,
            task=f"{self._rng.getrandbits(TASK_ID_BITS):032x}",
            failures=_failures(at, before) if at and before else 0,
        )
        offer = offers.fill_slot(
            self.cluster,
            self.name,
            slot,
            record,
            task,
            at.revision if at else Revision(0),
            at=self.state.revision,
            alone=alone,
        )
        return offers.together(*volumes, offer, label=offer.label) if volumes else offer

    async def _submit(self, steps: Sequence[Sequence[Offer]]) -> list[str]:
        """Return for each list "" if its last offer was accepted, or why not, once the state shows that."""
        batch = [offer for each in steps for offer in each]
        try:
            verdicts = await verdicts_of(self.journal, batch) if batch else []
        except JournalError as error:
            self._wake_soon()
            return [str(error)] * len(steps)
        if not all(isinstance(verdict, int) for verdict in verdicts):
            self._wake_soon()
        revisions = (it.revision if isinstance(it, Rejected) else it for it in verdicts)
        await self._feed.reached(max((it for it in revisions if isinstance(it, int)), default=0))
        return [
            "" if isinstance(it, int) else str(OfferRejected(it) if isinstance(it, Rejected) else it)
            for it in (verdicts[end - 1] for end in accumulate(map(len, steps)))
        ]

    async def stop(self, slot: str, reason: str) -> None:
        """Stop the task of a slot, if it has one."""
        view = self.tasks().get(slot)
        if view is None or view.task.desired_status is DesiredStatus.STOPPED:
            return
        code = StopCode.SERVICE_SCHEDULER_INITIATED
        try:
            revision = await stop_task(self.journal, view, now=self._wall(), reason=reason, code=code)
        except ClusterError, JournalError:
            self._wake_soon()
            return
        await self._feed.reached(revision or 0)


class Changes:
    """What ``Scheduler.changes`` iterates over. (No generator: one that is left in the middle would have to
    be closed by whoever loops over it.)"""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._began = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ClusterState:
        if self._began:
            await self._scheduler._changed()
        self._began = True
        return self._scheduler.state


@asynccontextmanager
async def open_scheduler(
    name: str, endpoints: Sequence[str] | str, *, cluster: str = DEFAULT_CLUSTER
) -> AsyncIterator[Scheduler]:
    """Connect to the journal at ``endpoints`` (``host:port``, or a list with commas), and follow it.

    Copies of one scheduler have the same ``name``.
    """
    config = ClientConfig(renews_identity=True)
    async with connect(endpoints, config=config) as journal, follow(journal, lazy=True) as feed:
        yield Scheduler(name, journal, feed, cluster=cluster)


def _failures(at: At[Slot], view: TaskView) -> int:
    """Return how many tasks of a slot failed in a row, the present one included if it has."""
    status = view.status
    if not view.stopped or status is None or status.stop_code not in FAILURES:
        return 0
    ran_s = (status.stopped_at or 0.0) - status.started_at if status.started_at is not None else 0.0
    return at.record.failures + 1 if ran_s < SHORT_RUN_S else 0
