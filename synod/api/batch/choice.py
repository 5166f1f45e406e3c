"""Chooses among the compute environments of a queue. PURE."""

from collections.abc import Iterable
from math import ceil, inf

from cluster.records.batch import JobQueue, share_name
from cluster.state import ClusterState, JobView
from synod.api.batch.find import queue_problem

JOBS_WEIGHED_MAX = 256
"""Of one environment, for each submission. A longer backlog is estimated from a sample of this size."""


def best_choice(state: ClusterState, choices: Iterable[JobQueue], cpu: int, count: int) -> JobQueue:
    """Return which of a queue's choices gets a job of ``count`` tasks that each claim ``cpu``.

    It is the first with room for all of them, or else the one that would have the least work for its size.
    Load never decides the cluster: a later job could not depend on jobs in two of them.
    """

    def maximum(choice: JobQueue) -> float:
        share = state.shares(choice.cluster).get(share_name(choice.environment))
        return share.record.maximum.get("cpu", inf) if share else inf

    def obstacles(choice: JobQueue) -> tuple[bool, bool]:
        return bool(queue_problem(state, choice)), maximum(choice) < max(cpu, 1)

    def overload(choice: JobQueue) -> float:
        return max(1, (_backlog(state, choice) + cpu * count) / maximum(choice))

    ranked = sorted(choices, key=lambda it: (obstacles(it), it.order))
    usable = [it for it in ranked if it.cluster == ranked[0].cluster and not any(obstacles(it))]
    return min(usable, key=overload) if len(usable) > 1 else ranked[0]


def _backlog(state: ClusterState, choice: JobQueue) -> float:
    """Return the CPU units of an environment's running and waiting tasks."""
    jobs = state.unfinished_jobs(choice.cluster, share_name(choice.environment))
    if not jobs:
        return 0
    sample = [state.job(choice.cluster, it) for it in jobs[:: ceil(len(jobs) / JOBS_WEIGHED_MAX)]]
    return sum(_cpu_of(state, view) for view in sample if view) * len(jobs) / len(sample)


def _cpu_of(state: ClusterState, view: JobView) -> int:
    cpu = 0
    for step, tally in zip(view.job.steps, view.tallies().values(), strict=True):
        if task := state.definition(step.run.task_definition):
            count = 1 if step.sequential else (tally.waiting | tally.running).bit_count()
            cpu += count * task.record.claim(step.run.overrides).cpu
    return cpu
