"""Selects the steps of a large job that a round examines, so its cost barely depends on job size. PURE."""

from collections import Counter

from cluster.records.jobs import PLAIN_STEPS_MAX, Step
from cluster.state import JobView

WAITING_MAX = 250
"""Of the steps that are ready, and as many of those that may become so in this round."""


def steps_to_decide(view: JobView) -> list[Step]:
    """Return the steps that may change now, and those that their fate depends on, in the job's order."""
    job, ordered = view.job, view.job.ordered_steps()
    if (
        len(ordered) <= PLAIN_STEPS_MAX
        or (view.observed.record.retries if view.observed else 0) != job.retries
    ):
        return ordered
    ended = {name for name, at in view.steps.items() if at.record.ended_at is not None}
    unended = [step for step in ordered if step.name not in ended]
    if not unended:  # the job's outcome depends on all
        return ordered
    begun = {at.record.step for at in view.open.values()}
    chosen, waiting = set[str](), Counter[tuple[bool, bool]]()
    for step in unended:
        if step.name in begun or step.name in job.cancelled:
            chosen.add(step.name)
            continue
        is_ready = True
        for each in step.after:
            if not each.job and each.step not in ended:
                if each.step not in chosen:
                    break
                is_ready = is_ready and each.each and each.step in view.steps
        else:
            kind = is_ready, any(each.job or each.each for each in step.after)  # those may not be ready yet
            if waiting[kind] < WAITING_MAX:
                waiting[kind] += 1
                chosen.add(step.name)
    if job.stop_after_failures:
        chosen.update(name for name, at in view.steps.items() if at.record.failed)
    # Backwards, so that each step adds those before it. An input of a running step may be computed again, and
    # whether a skipped step counts as a failure depends on why it was skipped.
    inputs: set[str] = set()
    for step in reversed(ordered):
        name = step.name
        if name in chosen and (name not in ended or name in inputs or view.progress(name).skipped):
            before = [each.step for each in step.after if not each.job]
            chosen.update(before)
            inputs.update(before if name in begun else ())
    return [step for step in ordered if step.name in chosen]
