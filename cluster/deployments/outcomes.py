"""The outcome of each deployment of a service. PURE.

A service's record drops a deployment that is over, and a rollback rolls an old one out again. A client that
waits for a release must still learn how it ended. So the scheduler records the outcome of every deployment
that is no longer PRIMARY, and readers bring those up to date with the same function.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from cluster.records import Deployment, DeploymentRollout, RolloutState
from cluster.records.services import DeploymentOutcome, DeploymentStatus

OUTCOMES_MAX = 10
"""Recorded for one service: each of its steps writes them all."""

ProgressOf = Callable[[str], DeploymentRollout | None]


def outcomes(
    deployments: Sequence[Deployment], progress_of: ProgressOf, recorded: Sequence[DeploymentOutcome]
) -> list[DeploymentOutcome]:
    """Return the outcomes so far, the newest deployment first. ``deployments`` begin with the PRIMARY one."""
    if not deployments:
        return []
    known = {outcome.deployment.id for outcome in recorded}
    new = (_outcome(it, progress_of(it.id), deployments) for it in deployments if it.id not in known)
    current = (_after_rollback(it, deployments[0], progress_of) for it in (*new, *recorded))
    return sorted(current, key=lambda outcome: -outcome.deployment.created_at)


def to_record(
    deployments: Sequence[Deployment], progress_of: ProgressOf, recorded: Sequence[DeploymentOutcome]
) -> tuple[DeploymentOutcome, ...]:
    """Return ``Rollout.outcomes`` after a step. ``deployments`` include those that the step drops."""
    over = {it.id for it in deployments[1:]} | {outcome.deployment.id for outcome in recorded}
    every = outcomes(deployments, progress_of, recorded) if over else ()
    return tuple(outcome for outcome in every if outcome.deployment.id in over)[:OUTCOMES_MAX]


def _outcome(
    deployment: Deployment, progress: DeploymentRollout | None, deployments: Sequence[Deployment]
) -> DeploymentOutcome:
    progress, primary = progress or DeploymentRollout(id=deployment.id), deployments[0]
    outcome = DeploymentOutcome(
        deployment=deployment,
        reason=progress.rollout_state_reason,
        updated_at=max(deployment.created_at, progress.updated_at),
        ignores_alarms=progress.ignores_alarms,
        triggered_alarms=progress.triggered_alarms,
    )
    if progress.rollout_state is RolloutState.COMPLETED:
        return replace(outcome, status=DeploymentStatus.SUCCESSFUL)
    if progress.rollout_state is RolloutState.FAILED:
        back = next((it.id for it in deployments if it.rolls_back == deployment.id), "")
        status = DeploymentStatus.ROLLBACK_IN_PROGRESS if back else DeploymentStatus.STOPPED
        return replace(outcome, status=status, reason=_failure(progress), rolled_back_to=back)
    if deployment.id == primary.id:
        return outcome
    reason = f"Replaced by deployment {primary.id} before it was complete."
    return replace(outcome, status=DeploymentStatus.STOPPED, reason=reason, updated_at=primary.updated_at)


def _failure(progress: DeploymentRollout) -> str:
    reason = progress.rollout_state_reason
    if progress.triggered_alarms:
        return f"{reason} In ALARM: {', '.join(progress.triggered_alarms)}"
    if progress.failed_tasks and progress.last_failure:
        return f"{reason.removesuffix('.')}. The last task that failed: {progress.last_failure}"
    return reason


def _after_rollback(
    outcome: DeploymentOutcome, primary: Deployment, progress_of: ProgressOf
) -> DeploymentOutcome:
    if outcome.status is not DeploymentStatus.ROLLBACK_IN_PROGRESS:
        return outcome
    back = progress_of(outcome.rolled_back_to)
    if back and back.rollout_state is RolloutState.COMPLETED:
        return replace(outcome, status=DeploymentStatus.ROLLBACK_SUCCESSFUL, updated_at=back.updated_at)
    if back and back.rollout_state is RolloutState.FAILED:
        return replace(outcome, status=DeploymentStatus.ROLLBACK_FAILED, updated_at=back.updated_at)
    if primary.id != outcome.rolled_back_to:
        return replace(outcome, status=DeploymentStatus.STOPPED, updated_at=primary.updated_at)
    return outcome
