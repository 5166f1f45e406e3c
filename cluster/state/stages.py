"""The steps of a blue/green, canary or linear release, and its current step. PURE."""

from collections.abc import Iterator
from itertools import takewhile
from typing import NamedTuple

from cluster.records import Deployment, DeploymentRollout, RolloutState
from cluster.records.staging import WHOLE, Pause, Position, Stage, Staging
from cluster.state.views import ServiceView

_ORDER = list(Stage)


class Step(NamedTuple):
    stage: Stage
    share: int = 0
    """Of the requests."""
    wait_s: float | None = 0.0
    """None: until it is promoted."""
    pause: Pause | None = None

    @property
    def has_tasks(self) -> bool:
        return _ORDER.index(self.stage) >= _ORDER.index(Stage.SCALE_UP)

    @property
    def is_tested(self) -> bool:
        """Whether the test listener sends to it."""
        return _ORDER.index(self.stage) >= _ORDER.index(Stage.TEST_TRAFFIC_SHIFT)


def steps_of(staging: Staging) -> list[Step]:
    def pauses(stage: Stage, share: int = 0) -> Iterator[Step]:
        return (Step(stage, share, it.timeout_s, it) for it in staging.pauses if it.stage is stage)

    steps = [*pauses(Stage.RECONCILE_SERVICE), *pauses(Stage.PRE_SCALE_UP), Step(Stage.SCALE_UP)]
    steps += [*pauses(Stage.POST_SCALE_UP), Step(Stage.TEST_TRAFFIC_SHIFT)]
    steps += [*pauses(Stage.TEST_TRAFFIC_SHIFT), *pauses(Stage.POST_TEST_TRAFFIC_SHIFT)]
    shift = Stage.PRODUCTION_TRAFFIC_SHIFT
    for before, share in zip((0, *staging.shares), (*staging.shares, WHOLE), strict=True):
        steps += [
            *pauses(Stage.PRE_PRODUCTION_TRAFFIC_SHIFT, before),
            Step(shift, share),
            *pauses(shift, share),
        ]
        steps += [Step(shift, share, staging.step_s)] * (share < WHOLE)
    steps += pauses(Stage.POST_PRODUCTION_TRAFFIC_SHIFT, WHOLE)
    return [*steps, Step(Stage.BAKE_TIME, WHOLE, staging.bake_s), Step(Stage.CLEAN_UP, WHOLE)]


def position_of(known: DeploymentRollout | None) -> Position:
    return (known and known.position) or Position()


def step_of(deployment: Deployment | None, known: DeploymentRollout | None) -> Step | None:
    """Return the step at which a deployment is; None unless it is staged, and in progress."""
    is_over = known is not None and known.rollout_state is not RolloutState.IN_PROGRESS
    if deployment is None or deployment.staging is None or is_over:
        return None
    steps = steps_of(deployment.staging)
    return steps[max(0, min(position_of(known).step, len(steps) - 1))]


def present_step(view: ServiceView) -> Step | None:
    primary = view.service.primary
    return step_of(primary, view.rollout.deployment(primary.id)) if primary else None


def shifted_to(view: ServiceView) -> tuple[Deployment, Step] | None:
    """Return the deployment whose tasks are in the alternate groups, and its step.

    That is the primary, unless it has replaced one that had all requests already. That one is finished first,
    or users would be back at the release before it.
    """
    staged = takewhile(lambda deployment: deployment.staging, view.service.deployments)
    for age, deployment in reversed([*enumerate(staged)]):
        step = step_of(deployment, view.rollout.deployment(deployment.id))
        if step and (not age or step.share == WHOLE):
            return deployment, step
    return None


def is_apart(deployment: Deployment, known: DeploymentRollout | None) -> bool:
    """Say whether a deployment's tasks get only the requests that are shifted to them."""
    is_complete = known is not None and known.rollout_state is RolloutState.COMPLETED
    return deployment.staging is not None and not (is_complete or position_of(known).is_cleaning_up)


def serving_apart(view: ServiceView) -> str:
    """Return the id of a staged primary that gets requests, or "". Old tasks do not make up for its own."""
    step, primary = present_step(view), view.service.primary
    if step and step.is_tested and primary and is_apart(primary, view.rollout.deployment(primary.id)):
        return primary.id
    return ""


def is_on_trial(view: ServiceView | None, deployment: str) -> bool:
    """Say whether names must not lead to a deployment yet: they cannot give it just a share of callers."""
    primary = view.service.primary if view else None
    if view is None or primary is None or primary.id != deployment:
        return False
    step = present_step(view)
    return is_apart(primary, view.rollout.deployment(deployment)) and (step is None or step.share < WHOLE)


def awaits_person(view: ServiceView) -> str:
    """Return what a staged release waits to be told; "" if nothing."""
    step, primary = present_step(view), view.service.primary
    if step is None or primary is None or not (step.pause or step.wait_s is None):
        return ""
    position = position_of(view.rollout.deployment(primary.id))
    if position.is_promoted or position.is_continued:
        return ""
    paused = f"paused at {step.stage}; " if step.pause else ""
    return f"{paused}{shared(step)}; `synod service promote {view.name}`, or `rollback`"


def baking(view: ServiceView) -> str:
    """Return why a staged release that has all requests is not complete; "" if it is at another step."""
    step, primary = present_step(view), view.service.primary
    if step is None or primary is None or step.stage is not Stage.BAKE_TIME or not step.wait_s:
        return ""
    if position_of(view.rollout.deployment(primary.id)).is_promoted:
        return ""
    return f"it bakes for {step.wait_s / 60:g} min, or until `synod service promote {view.name}`"


def shared(step: Step) -> str:
    return f"the new release gets {step.share / 10:g}% of the requests"
