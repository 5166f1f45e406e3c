"""Offers for schedules and their due runs. PURE."""

from collections.abc import Sequence

from cluster import keys
from cluster.offers.common import label_of, put_if, together
from cluster.records import Schedule, ScheduledRun, ScheduleProgress
from cluster.state import ScheduleView
from journal.offers import Delete, Mutation, Offer, Put
from journal.types import Revision


def put_schedule(cluster: str, name: str, schedule: Schedule, revision: Revision) -> Offer:
    """Make a schedule (``revision`` 0), or change the one that is at ``revision``."""
    key = keys.schedule(cluster, name)
    what = "change" if revision else "create"
    return put_if(key, revision, schedule, f"{what} schedule {name}")


def delete_schedule(view: ScheduleView) -> Offer:
    """Delete a schedule and all that is kept of its runs. What was started goes on."""
    unchanged = _unchanged(view)
    mutations = [Delete(key) for key, _ in unchanged]
    mutations += [Delete(keys.scheduled_run(view.cluster, view.name, run)) for run in view.runs]
    return Offer(tuple(mutations), expect=unchanged, label=label_of(f"delete schedule {view.name}"))


def decide_runs(
    view: ScheduleView,
    progress: ScheduleProgress,
    runs: Sequence[tuple[str, ScheduledRun]],
    *more: Offer,
    forget: Sequence[str] = (),
    label: str,
) -> Offer:
    """Write down what becomes of runs, with all that it takes (``more``), once: the offer stands on the
    schedule, and on its progress, which every other one changes. ``forget``: old runs that go."""
    mutations: list[Mutation] = [Put(keys.schedule_progress(view.cluster, view.name), progress.pack())]
    mutations += [Put(keys.scheduled_run(view.cluster, view.name, name), run.pack()) for name, run in runs]
    mutations += [Delete(keys.scheduled_run(view.cluster, view.name, name)) for name in forget]
    return together(Offer(tuple(mutations), expect=_unchanged(view)), *more, label=label)


def _unchanged(view: ScheduleView) -> tuple[tuple[bytes, int], ...]:
    """Return the keys of a schedule and of its progress, with the revisions at which they were seen."""
    assert view.desired is not None
    return (
        (keys.schedule(view.cluster, view.name), view.desired.revision),
        (keys.schedule_progress(view.cluster, view.name), view.progress.revision if view.progress else 0),
    )
