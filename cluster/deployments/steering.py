"""Offers that let a user resume, promote or abort a staged release. PURE.

Each is None unless the release is still under way. The service scheduler does the rest.
"""

from dataclasses import replace
from typing import Any

from cluster import offers
from cluster.records import DeploymentRollout, RolloutState
from cluster.records.services import BY_USER
from cluster.records.staging import Stage
from cluster.state import ServiceView
from cluster.state.stages import position_of, present_step
from journal.offers import Offer
from journal.types import Revision


def promote(view: ServiceView) -> Offer | None:
    return _moved(view, is_promoted=True)


def end_pause(view: ServiceView) -> Offer | None:
    return _moved(view, is_continued=True)


def give_up(view: ServiceView, now: float) -> Offer | None:
    if (known := _under_way(view)) is None:
        return None
    return _put(
        view, replace(known, rollout_state=RolloutState.FAILED, rollout_state_reason=BY_USER, updated_at=now)
    )


def _moved(view: ServiceView, **changes: Any) -> Offer | None:
    if (known := _under_way(view)) is None:
        return None
    return _put(view, replace(known, position=replace(position_of(known), **changes)))


def _under_way(view: ServiceView) -> DeploymentRollout | None:
    step, primary = present_step(view), view.service.primary
    if step is None or primary is None or step.stage is Stage.CLEAN_UP:
        return None
    return view.rollout.deployment(primary.id) or DeploymentRollout(id=primary.id, pins_images=True)


def _put(view: ServiceView, changed: DeploymentRollout) -> Offer:
    assert view.desired is not None
    others = (known for known in view.rollout.deployments if known.id != changed.id)
    return offers.put_rollout(
        view.cluster,
        view.name,
        replace(view.rollout, deployments=(changed, *others)),
        before=view.progress.record if view.progress else None,
        revision=view.progress.revision if view.progress else Revision(0),
        service_revision=view.desired.revision,
    )
