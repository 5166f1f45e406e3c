"""A step of a service as one offer. PURE.

It stands on the service's record, its rollout record and its index, all as they were at the
revision that the step was decided from: whoever else did anything for this service since, wins.
"""

from cluster import keys, offers
from cluster.offers.tasks import abandoning
from cluster.records import ServiceStatus, StopCode
from journal.offers import Offer, prefix_range
from journal.types import Revision
from schedulers.service.making import Stop
from schedulers.service.reconcile import Step


def offer_of(step: Step) -> Offer:
    """Return the offer of a step that is not empty, without its ``rescinds``."""
    assert not step.empty, f"service {step.before.name}: there is nothing to offer"
    cluster, name = step.cluster, step.before.name
    assert step.before.desired is not None
    parts = [*step.releases, *step.jobs]
    parts += [  # before the placements, which may need their quota
        abandoning(stop.view, StopCode.SERVICE_SCHEDULER_INITIATED, stop.reason, step.now)
        for stop in step.abandoned
    ]
    parts += [
        offers.place(
            cluster, start.instance, start.task_id, start.task, at=step.at, by=name, alone=start.alone
        )
        for start in step.starts
    ]
    parts += step.holds  # after the placements, which an overdrawn instance would refuse
    parts += step.volumes
    parts += [_stop(step, stop) for stop in step.stops]
    parts.append(
        Offer(step.preparations, ranges=(prefix_range(keys.service_tasks_of(cluster, name)),), at=step.at)
    )
    parts.append(
        offers.put_rollout(
            cluster,
            name,
            step.rollout,
            before=step.before.progress.record if step.before.progress else None,
            revision=step.before.progress.revision if step.before.progress else Revision(0),
            service_revision=step.before.desired.revision,
        )
    )
    if step.service != step.before.service:
        parts.append(
            offers.change_service(cluster, step.before.service, step.service, step.before.desired.revision)
        )
    return offers.together(*parts, label=_label(step))


def _stop(step: Step, stop: Stop) -> Offer:
    view = stop.view
    assert view.desired is not None
    return offers.stop(
        view.cluster,
        view.instance,
        view.id,
        view.task,
        view.desired.revision,
        code=StopCode.SERVICE_SCHEDULER_INITIATED,
        reason=stop.reason,
        now=step.now,
    )


def _label(step: Step) -> str:
    """Return what people read in the journal: ``service web: start 2, stop 1``."""
    did = [
        f"{what} {number}"
        for what, number in (
            ("start", len(step.starts)),
            ("stop", len(step.stops)),
            ("abandon", len(step.abandoned)),
        )
        if number
    ]
    if any(offer.expect for offer in step.volumes):
        did.append("pin volumes")
    if step.service.status is ServiceStatus.INACTIVE:
        did.append("close")
    return f"service {step.before.name}: {', '.join(did) or 'rollout'}"
