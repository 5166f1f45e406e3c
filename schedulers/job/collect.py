"""Deletes an ended job, a part at a time: one offer deletes a limited number of keys. PURE."""

from dataclasses import replace
from itertools import accumulate, pairwise

from cluster import keys
from cluster.keys import Kind
from cluster.offers.common import label_of
from cluster.records.jobs import PLAIN_STEPS_MAX
from cluster.records.schedules import SOURCE
from cluster.state import ClusterState, JobView
from cluster.storage.bundles import team_id
from journal.offers import Adjust, Delete, DeleteRange, Mutation, Offer, Put, prefix_range
from journal.types import Revision

KEYS_AT_ONCE, RANGES_AT_ONCE = 8_000, 500


def collecting(state: ClusterState, view: JobView, why: str = "expired") -> Offer:
    """Return the next offer. The last one deletes the job itself."""
    assert view.observed is not None
    job, status_key = keys.job(view.cluster, view.id), keys.job_status(view.cluster, view.id)
    status, parts = view.observed.record, _parts(view)
    mutations: tuple[Mutation, ...]
    expect: tuple[tuple[bytes, Revision], ...] = (
        (job, view.desired.revision),
        (status_key, view.observed.revision),
    )
    if status.collected < len(parts):
        left = parts[status.collected :][:RANGES_AT_ONCE]
        fitting = sum(total <= KEYS_AT_ONCE for total in accumulate(size for _, size in left)) or 1
        counted = replace(status, collected=status.collected + fitting)
        mutations = (*(DeleteRange(*span) for span, _ in left[:fitting]), Put(status_key, counted.pack()))
    elif len(view.steps) > PLAIN_STEPS_MAX:  # fewer records make fewer parts, so none comes back
        names = sorted(view.steps)[:-PLAIN_STEPS_MAX][:KEYS_AT_ONCE]
        first, last = (Kind.STEP.key(view.cluster, view.id, name) for name in (names[0], names[-1]))
        counted = replace(status, collected=status.collected + 1)
        mutations = (DeleteRange(first, last + b"\0"), Put(status_key, counted.pack()))
    else:
        rest = prefix_range(Kind.ATTEMPT.key(view.cluster, view.id))
        mutations = (DeleteRange(*rest), DeleteRange(*prefix_range(job + b"/")), Delete(job))
        for month, usage in status.usage.items():
            key = Kind.USAGE.key(view.cluster, month, name := team_id(view.job.team))
            if name in state.records(
                Kind.USAGE, view.cluster, month
            ):  # jobs that end together do not conflict
                mutations += (Adjust(key, usage.to_map()),)
            elif key not in state.invalid:
                mutations, expect = (
                    (*mutations, Put(key, replace(usage, team=view.job.team).pack())),
                    (*expect, (key, Revision(0))),
                )
    return Offer(mutations, expect=expect, label=label_of(f"job {view.id}: {why}"))


def is_open_run(state: ClusterState, view: JobView) -> bool:
    """Say whether the schedule that started a job has yet to record how it ended."""
    source = view.job.source
    schedule = (
        state.schedule(view.cluster, source.removeprefix(SOURCE)) if source.startswith(SOURCE) else None
    )
    return schedule is not None and any(run.job == view.id for run in schedule.open_runs())


def _parts(view: JobView) -> list[tuple[tuple[bytes, bytes], int]]:
    """Return the ranges of its attempts' keys, each with its size; none if they can all go with the job."""
    highest = {step.name: view.progress(step.name).highest_attempt for step in view.job.steps}
    if sum(step.count * highest[step.name] for step in view.job.steps) <= KEYS_AT_ONCE:
        return []
    parts: list[tuple[tuple[bytes, bytes], int]] = []
    for step in filter(lambda step: highest[step.name], view.job.steps):
        where, width = (view.cluster, view.id, step.name), max(1, KEYS_AT_ONCE // highest[step.name])
        edges = [keys.attempts_of_task(*where, index) for index in range(0, step.count + width, width)]
        parts += ((span, min(width, step.count) * highest[step.name]) for span in pairwise(edges))
    return parts
