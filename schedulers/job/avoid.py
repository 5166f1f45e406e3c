"""Keeps one bad machine from failing a job. PURE.

A retry avoids the instances where its task has failed. And since a machine that fails every task at once is
always the one with room, a step avoids for a while an instance where several attempts in a row have failed.
Neither applies where that would leave the task no instance.
"""

from collections.abc import Iterable

from cluster.records.jobs import Attempt, Outcome, Step, Suspect
from schedulers.job.outcomes import FAILURES

AVOIDED_FOR_S = 600.0
"""After waiting this long, a retry takes any instance, except for ``shunned`` ones."""
SUSPECTED_AFTER = 5
"""Failures in a row; or one attempt that an instance could not start."""
SUSPECTED_FOR_S = 60.0
SUSPECTS_MAX = 8


def noted(suspects: tuple[Suspect, ...], attempt: Attempt, now: float) -> tuple[Suspect, ...]:
    """Return a step's suspects after an attempt has ended."""
    did_not_start = attempt.outcome in (Outcome.LOST, Outcome.FAILED) and attempt.started_at is None
    if not did_not_start and attempt.outcome not in (*FAILURES, Outcome.SUCCEEDED):
        return suspects
    others = [each for each in suspects if each.instance != attempt.instance]
    if attempt.outcome is not Outcome.SUCCEEDED:
        before = sum(each.failures for each in suspects if each.instance == attempt.instance)
        failures = min(SUSPECTED_AFTER, before + (SUSPECTED_AFTER if did_not_start else 1))
        others.append(Suspect(instance=attempt.instance, failures=failures, failed_at=now))
    return tuple(sorted(others, key=lambda each: (each.failures, each.failed_at))[-SUSPECTS_MAX:])


def shunned(suspects: Iterable[Suspect], step: Step, attempt: Attempt) -> tuple[str, ...]:
    """Return the instances that a retry avoids however long it waits.

    A task's last attempt does not go back to where it has failed, until another of its step succeeds there.
    """
    is_last = 0 < attempt.failures == step.attempts - 1
    return tuple(it.instance for it in suspects if is_last and it.instance in attempt.avoid)


def suspected(suspects: Iterable[Suspect], instances: int, now: float) -> dict[str, float]:
    """Return the instances that a step avoids now, and until when. If most fail, the step is at fault."""
    until = {it.instance: it.failed_at + SUSPECTED_FOR_S for it in suspects if it.failures >= SUSPECTED_AFTER}
    until = {instance: at for instance, at in until.items() if now < at}
    return until if 2 * len(until) <= instances else {}
