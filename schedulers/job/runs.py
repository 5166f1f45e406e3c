"""Queued runs: tasks of one definition that wait for capacity. PURE.

A run is submitted as a job of one step (``job_of_run``). A program may store a ``QueuedRun``
instead (``offers.enqueue``), which takes its turn among the jobs (``RunDraft``). Such a run leaves the queue
when its last task is placed, and its tasks are never retried. So does a RunTask that waits, for each of its
tasks (``QueuedRun.task``). No run is preempted.
"""

import hashlib
from dataclasses import replace

from cluster import keys, offers
from cluster.records import QueuedRun
from cluster.records.jobs import Job, Step
from cluster.state import At, ClusterState
from journal.offers import Offer
from schedulers.job.pending import (
    PendingRequest,
    Source,
    Unplaceable,
    definition_of,
    need_of_run,
    placed_by_pool,
    placing,
    task_of_run,
)
from schedulers.placement import Plan

RUN = "run/"
PLACING_OPERATIONS = 12
"""The most that placing one task takes."""
STEP = "run"
ID_DIGITS = 12
"""Of jobs that come in great numbers. Tasks are named after their job, and may be kept for longer than it."""
TRIGGERED_KEEP_S = 600.0
"""Of the runs of schedules and rules, which nobody waits for."""


def job_of_run(run: QueuedRun, name: str, *, keep_s: float = TRIGGERED_KEEP_S, gang: bool = False) -> Job:
    return Job(
        name=name,
        steps=(Step(name=STEP, run=run, gang=gang, preemptible=False),),
        team=run.team,
        owner=owner_of(run),
        priority=run.priority,
        keep_s=keep_s,
        is_run=True,
    )


def owner_of(run: QueuedRun) -> str:
    """Return whose turn a run takes: its owner, or who started it, or else its family."""
    return run.owner or run.started_by or run.task_definition.partition(":")[0]


def task_id(run: str, number: int) -> str:
    """Return the id of the ``number``-th task (from 0) of a stored run, the same whoever places it."""
    return hashlib.sha256(f"{run}/{number}".encode()).hexdigest()[:32]


class RunDraft(Source):
    def __init__(self, state: ClusterState, cluster: str, name: str, at: At[QueuedRun], now: float) -> None:
        super().__init__()
        self._cluster, self._name, self._at, self._now = cluster, name, at, now
        self._placed: list[str] = []
        self.condition = ((keys.queued(cluster, name), at.revision),)
        run = at.record
        self._is_over = not run.count or (run.not_after is not None and now >= run.not_after)
        if self._is_over:
            return
        if run.not_after is not None:
            self.wake(run.not_after)
        self.families.add(run.task_definition.partition(":")[0])
        try:
            self._definition = definition_of(state, run)
        except Unplaceable as error:
            self.problems[""] = str(error)
            return
        need = need_of_run(run, self._definition, run.team)
        request = PendingRequest(
            source=RUN + name,
            team=run.team,
            owner=owner_of(run),
            priority=run.priority,
            submitted_at=run.submitted_at,
            waiting_since=run.submitted_at,
            need=need,
            strategy=run.placement_strategy,
            placed=placed_by_pool(state, cluster, need, run.placed),
            count=run.count,
        )
        self.requests.append(request)

    def capacity(self, request: PendingRequest) -> int:
        overrides = self._at.record.overrides
        return self.room_for(PLACING_OPERATIONS, 1_000 + len(overrides.pack() if overrides else b""))

    def start(self, request: PendingRequest, plan: Plan, lender: str = "") -> None:
        run = self._at.record
        task = run.task or task_of_run(run, self._definition, self._cluster, run.team, self._now)
        first = len(run.placed) + len(self._placed)
        ids = [
            self._name if run.task else task_id(self._name, first + n) for n in range(len(plan.placements))
        ]
        self._placed += ids
        self.add(*placing(self._cluster, plan, [(each, task) for each in ids]))

    def offer(self) -> Offer | None:
        if not self._placed and (not self._is_over or self._at.record.task):
            return None
        run, where = self._at.record, (self._cluster, self._name)
        left = replace(
            run, count=run.count - len(self._placed), placed=(*run.placed, *self._placed), reason=""
        )
        if self._is_over:
            return offers.dequeue(*where, self._at.revision)
        rest = offers.dequeue(*where, self._at.revision)
        if left.count:
            rest = offers.change_queued(*where, left, self._at.revision)
        return offers.together(*self.parts, rest, label=f"queue: place {len(self._placed)} of {self._name}")
