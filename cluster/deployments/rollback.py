"""Finds a service's earlier releases for a rollback, in its record and in the journal's history."""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from cluster import keys
from cluster.deployments.fallback import Trust, best_fallback
from cluster.ops import ClusterError
from cluster.records import Deployment, DeploymentRollout, Rollout, Service, ServiceStatus
from cluster.state import ServiceView
from journal.client import Journal
from journal.errors import RevisionCompacted

CHANGES_MAX = 500
"""Changes of the service's record that are looked at."""


class NothingEarlier(ClusterError):
    """No earlier version is known; the text says why."""


async def previous_release(journal: Journal, view: ServiceView) -> Deployment:
    """Return the deployment to fall back on, of those with another definition, or other files or
    images, than the present one. Raises ``NothingEarlier``, and what ``Journal.get_many`` raises."""
    present = view.service.primary or Deployment(id="", task_definition=view.service.task_definition)

    def is_other(deployment: Deployment) -> bool:
        has_other_images = deployment.image_digests not in ({}, present.image_digests)
        is_same = deployment.release[:2] == present.release[:2] and not has_other_images
        return deployment.id != present.id and not is_same

    return await _best_earlier(journal, view, is_other)


async def release_of(journal: Journal, view: ServiceView, definition: str) -> Deployment:
    """The same, of the deployments of that task definition."""
    return await _best_earlier(journal, view, lambda one: one.task_definition == definition)


async def as_it_ran(journal: Journal, view: ServiceView, definition: str) -> Deployment:
    """The same. If there is none, one with the present files and no digests."""
    try:
        return await release_of(journal, view, definition)
    except NothingEarlier:
        files = view.service.primary.project_files if view.service.primary else None
        return Deployment(id="", task_definition=definition, project_files=files)


async def versions_of(journal: Journal, view: ServiceView) -> AsyncGenerator[tuple[Service, Rollout]]:
    """Yield a service's records from now backwards. Raises ``RevisionCompacted`` where history ends."""
    assert view.desired is not None
    where = (keys.service(view.cluster, view.name), keys.rollout(view.cluster, view.name))
    record, progress, changed_at = view.service, view.rollout, view.desired.revision
    for _ in range(CHANGES_MAX):
        yield record, progress
        if changed_at <= 1:
            return
        # As it was when it was last changed: by then a deployment had got as far as it ever did.
        service, rollout = (await journal.get_many(where, at=changed_at - 1)).records
        if service is None or service.value is None:
            return
        record, changed_at = Service.unpack(service.value), service.mod
        if record.status is ServiceStatus.INACTIVE:  # another service, which had this name before
            return
        progress = Rollout.unpack(rollout.value) if rollout is not None and rollout.value else Rollout()


async def _best_earlier(
    journal: Journal, view: ServiceView, fits: Callable[[Deployment], bool]
) -> Deployment:
    why = f"service {view.name} never ran another version with healthy tasks"
    # Each deployment is judged as it was last seen: it may have failed after it was healthy.
    seen: dict[str, tuple[Deployment, DeploymentRollout | None]] = {}
    try:
        async with aclosing(versions_of(journal, view)) as versions:
            async for record, progress in versions:
                for deployment in filter(fits, record.deployments):
                    seen.setdefault(deployment.id, (deployment, progress.deployment(deployment.id)))
                if good := best_fallback(seen.values(), view.service.desired_count, Trust.GOOD):
                    return good
    except RevisionCompacted:
        if retired := next(filter(fits, view.rollout.retired), None):
            return retired
        why = f"the history of service {view.name} is compacted"
    if best := best_fallback(seen.values(), view.service.desired_count):
        return best
    raise NothingEarlier(why)
