"""Chooses the deployment that a service rolls back to when a release fails. PURE.

Completion cannot be the only test. A deployment that is superseded before its tasks are healthy never
completes, and boto3's ``services_stable`` waiter returns as soon as they run.
"""

from collections.abc import Iterable
from enum import IntEnum

from cluster.records import Deployment, DeploymentRollout, RolloutState

FAILURES_MIN = 3
"""A deployment keeps failing once more tasks failed in a row than it has, and at least this many."""


class Trust(IntEnum):
    """What is known in a deployment's favor."""

    NONE = 0
    RAN = 1
    """Its tasks ran, and none is known to be healthy yet."""
    FAILING = 2
    """It had healthy tasks, and keeps failing now."""
    GOOD = 3


def trust_in(progress: DeploymentRollout | None, desired: int) -> Trust:
    if progress is None or progress.rollout_state is RolloutState.FAILED or progress.given_up:
        return Trust.NONE
    if progress.rollout_state is RolloutState.COMPLETED:
        return Trust.GOOD
    if progress.position is not None and not progress.position.is_cleaning_up:  # a canary is on trial
        return Trust.NONE
    keeps_failing = progress.failed_tasks >= max(FAILURES_MIN, desired + 1)
    if progress.was_healthy:
        return Trust.FAILING if keeps_failing else Trust.GOOD
    return Trust.RAN if progress.was_running and not keeps_failing else Trust.NONE


def best_fallback(
    candidates: Iterable[tuple[Deployment, DeploymentRollout | None]], desired: int, least: Trust = Trust.RAN
) -> Deployment | None:
    """Return the most trusted of ``candidates``, which come newest first, and of those the newest.

    Of those that only ran, the one with the fewest failures, then the oldest: it has lasted longest.
    """
    ranked = [
        ((trust, -progress.failed_tasks, age) if trust is Trust.RAN else (trust, 0, -age), deployment)
        for age, (deployment, progress) in enumerate(candidates)
        if progress is not None and (trust := trust_in(progress, desired)) >= least
    ]
    return max(ranked, key=lambda pair: pair[0])[1] if ranked else None


def worth_keeping(
    candidates: Iterable[tuple[Deployment, DeploymentRollout | None]], desired: int
) -> set[str]:
    """Return the ids of the deployments that stay in a service's record even without tasks: the best, and
    the newest that was completed or rolled back to, in case the best turns out bad."""
    pairs = list(candidates)
    completed = (
        one
        for one, known in pairs
        if known is not None
        and known.rollout_state is not RolloutState.FAILED
        and (known.rollout_state is RolloutState.COMPLETED or one.rolls_back)
    )
    return {one.id for one in (best_fallback(pairs, desired), next(completed, None)) if one is not None}
