"""Offers for services: their desired state, their tasks and their rollout progress. PURE."""

from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from cluster import keys
from cluster.offers.common import label_of, put_if, together
from cluster.offers.tasks import stopping
from cluster.records import Rollout, Service, ServiceStatus, StopCode, Task
from cluster.records.services import SCALED, ServiceEvent, service_events
from cluster.records.transitions import ROLLOUT, SERVICE, IllegalTransition, check
from journal.offers import Delete, Offer, Put, prefix_range
from journal.types import Revision
lazy from cluster.state import ServiceView, TaskView


class Placing(NamedTuple):
    """A task and the instance that it goes to."""

    instance: str
    task_id: str
    task: Task
    alone: bool = False


def create_service(
    cluster: str,
    service: Service,
    *,
    at: Revision,
    before: Service | None = None,
    revision: Revision = Revision(0),  # noqa: B008
) -> Offer:
    """Create a service in a cluster that was seen ACTIVE at revision ``at``; rejected if it exists.

    ``before`` and ``revision``: the INACTIVE record that it replaces; that one's rollout goes.
    """
    name = service.service_name
    if before is not None and before.status is not ServiceStatus.INACTIVE:
        raise IllegalTransition(f"service {name} is {before.status}: it cannot be created again")
    check(SERVICE, before.status if before else None, service.status, f"service {name}")
    key = keys.service(cluster, name)
    return Offer(
        mutations=(Put(key, service.pack()), Delete(keys.rollout(cluster, name))),
        reads=(keys.cluster(cluster), keys.task_definition(service.task_definition)),
        expect=((key, revision),),
        at=at,
        label=label_of(f"create-service {name}"),
    )


def change_service(cluster: str, old: Service, new: Service, revision: Revision) -> Offer:
    """Replace a service whose record is at ``revision``."""
    name = old.service_name
    check(SERVICE, old.status, new.status, f"service {name}")
    if old.status is ServiceStatus.INACTIVE or new.service_name != name:
        raise IllegalTransition(f"service {name} is {old.status}: only create_service replaces it")
    return put_if(keys.service(cluster, name), revision, new, f"service {name}: {new.status}")


def add_event(view: ServiceView, event: ServiceEvent) -> Offer:
    """Add an event to a service, if neither of its records has changed."""
    assert view.desired is not None
    return put_rollout(
        view.cluster,
        view.name,
        replace(view.rollout, events=service_events((event,), view.rollout.events)),
        before=view.rollout,
        revision=view.progress.revision if view.progress else Revision(0),
        service_revision=view.desired.revision,
    )


def scale_in(view: ServiceView, tasks: Iterable[TaskView], reason: str, now: float) -> Offer | None:
    """Stop tasks of a service and lower its count by as many, so that none is replaced and no other goes.

    Those that were asked to stop already do not count; None if that is all of them.
    """
    stops = [offer for task in tasks if (offer := stopping(task, StopCode.USER_INITIATED, reason, now))]
    if not stops or view.desired is None:
        return None
    fewer = replace(view.service, desired_count=max(0, view.service.desired_count - len(stops)))
    lowered = change_service(view.cluster, view.service, fewer, view.desired.revision)
    message = f"(service {view.name}) {SCALED} {view.service.desired_count} to {fewer.desired_count}"
    message += ": a user stopped chosen tasks."
    event = ServiceEvent(id=keys.uuid_of(f"{view.cluster} {message} {now}"), created_at=now, message=message)
    return together(
        *stops, lowered, add_event(view, event), label=f"service {view.name}: scale in by {len(stops)}"
    )


def close_service(cluster: str, old: Service, new: Service, revision: Revision, *, at: Revision) -> Offer:
    """Make a service INACTIVE that was seen without tasks at revision ``at``."""
    closed = change_service(cluster, old, new, revision)
    if new.status is not ServiceStatus.INACTIVE:
        raise IllegalTransition(f"service {old.service_name}: closing makes it INACTIVE")
    return together(closed, Offer(mutations=(), ranges=(_index(cluster, old.service_name),), at=at))


def delete_service(cluster: str, old: Service, revision: Revision, *, has_tasks: bool, at: Revision) -> Offer:
    """Make an ACTIVE service DRAINING; INACTIVE if it was seen without tasks at revision ``at``."""
    draining = replace(old, status=ServiceStatus.DRAINING, desired_count=0)
    if has_tasks:
        return change_service(cluster, old, draining, revision)
    closed = replace(draining, status=ServiceStatus.INACTIVE, deployments=())
    return close_service(cluster, old, closed, revision, at=at)


def forget_service(cluster: str, service: Service, revision: Revision, *, at: Revision) -> Offer:
    """Delete the records of an INACTIVE service that was seen without tasks at revision ``at``."""
    name = service.service_name
    if service.status is not ServiceStatus.INACTIVE:
        raise IllegalTransition(f"service {name} is {service.status}: its records cannot be erased")
    key = keys.service(cluster, name)
    return Offer(
        mutations=(Delete(key), Delete(keys.rollout(cluster, name))),
        expect=((key, revision),),
        ranges=(_index(cluster, name),),
        at=at,
        label=label_of(f"forget service {name}"),
    )


def put_rollout(
    cluster: str,
    service: str,
    rollout: Rollout,
    *,
    before: Rollout | None,
    revision: Revision,
    service_revision: Revision,
) -> Offer:
    """Write how far a service is; ``before`` at ``revision`` is what it replaces (None, 0: none).

    Stands on the service's record, so that nothing is said of a deployment that is not wanted any more.
    """
    for one in rollout.deployments:
        known = before.deployment(one.id) if before else None
        # A deployment first seen here may be decided at once: a service of no tasks is complete.
        old = known.rollout_state if known else one.rollout_state
        check(ROLLOUT, old, one.rollout_state, f"deployment {one.id}")
    desired = keys.service(cluster, service), service_revision
    return put_if(keys.rollout(cluster, service), revision, rollout, f"service {service}: rollout", desired)


def _index(cluster: str, service: str) -> tuple[bytes, bytes]:
    return prefix_range(keys.service_tasks_of(cluster, service))
