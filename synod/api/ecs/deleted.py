"""Decides which deleted task definitions, services, container instances and clusters can be erased. PURE.

Nothing is erased while something refers to it, so they go in this order: tasks, then their services,
instances and definitions, then the cluster. Every offer is conditional on the record that it erases.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from cluster import keys, offers
from cluster.kinds import Kind
from cluster.offers.common import put_if
from cluster.records import ClusterStatus, DefinitionStatus, InstanceStatus, ServiceStatus
from cluster.state import ClusterState
from journal.model.clocks import is_future
from journal.offers import Offer
from journal.types import Revision

JOB_DEFINITION_KEEP_S = 3_600.0
"""How long a definition that was registered for a job stays once nothing refers to it."""


class Unused(NamedTuple):
    """A deleted record that nothing refers to."""

    key: bytes
    revision: Revision
    erase: Callable[[], Offer]
    keep_s: float | None = None
    """In place of the usual grace period."""


class GracePeriod:
    """Tracks how long records have been unused, because they do not say when they were deleted.

    A restart forgets this, which only delays their removal.
    """

    def __init__(self, length_s: float) -> None:
        self._length_s = length_s
        self._since: dict[tuple[bytes, Revision], float] = {}

    def expired(self, records: Iterable[Unused], now: float) -> list[Unused]:
        """Given all unused records, return those that have stayed so for the period. ``now``: monotonic."""
        current = {(record.key, record.revision): record for record in records}
        self._since = {version: self._since.get(version, now) for version in current}
        return [
            record
            for version, record in current.items()
            if now - self._since[version] >= (self._length_s if record.keep_s is None else record.keep_s)
        ]


def unused(state: ClusterState, cluster: str) -> Iterator[Unused]:
    """Yield a cluster's INACTIVE services and instances that nothing refers to, and lastly itself."""
    yield from _services(state, cluster)
    yield from _instances(state, cluster)
    at = state.cluster(cluster)
    if at and at.record.status is ClusterStatus.INACTIVE and state.is_empty(cluster):
        erase = partial(offers.forget_cluster, at.record, at.revision, at=state.revision)
        yield Unused(keys.cluster(cluster), at.revision, erase)


def _services(state: ClusterState, cluster: str) -> Iterator[Unused]:
    for view in state.services(cluster):
        if view.desired is None or view.service.status is not ServiceStatus.INACTIVE:
            continue
        if state.service_index(cluster, view.name):
            continue
        if not state.list_tasks(cluster, service=view.name, limit=1).items:
            revision = view.desired.revision
            erase = partial(offers.forget_service, cluster, view.service, revision, at=state.revision)
            yield Unused(keys.service(cluster, view.name), revision, erase)


def _instances(state: ClusterState, cluster: str) -> Iterator[Unused]:
    homes = (at.record for at in state.volumes(cluster))
    with_volumes = {
        instance for home in homes for instance in (home.instance, home.moving_to, home.moved_from)
    }
    for view in state.instances(cluster):
        if view.registration is None or view.status is not InstanceStatus.INACTIVE or view.connected:
            continue
        if view.id not in with_volumes and not state.list_tasks(cluster, instance=view.id, limit=1).items:
            revision = view.registration.revision
            erase = partial(
                offers.forget_instance, cluster, view.id, view.record, revision, at=state.revision
            )
            yield Unused(keys.instance(cluster, view.id), revision, erase)


def definitions(state: ClusterState, before: float, now: float) -> Iterator[Offer]:
    """Yield offers that erase the revisions deleted before ``before`` that nothing refers to.

    Nothing new can refer to a deregistered revision, except the tasks of a service that already does. The
    highest revision of a family leaves a placeholder, so that its number is not used again. A deletion that
    a wrong clock dated in the future counts as past.
    """
    if state.has_invalid(Kind.TASK, Kind.SERVICE, Kind.QUEUE, Kind.SCHEDULE, Kind.JOB, Kind.JOB_TEMPLATE):
        return
    named: set[str] | None = None
    for at, is_highest in state.deleted_definitions():
        definition = at.record
        deleted_at = definition.delete_requested_at or 0.0
        if (is_highest and definition.is_erased) or (deleted_at >= before and not is_future(deleted_at, now)):
            continue
        if named is None:
            named = set(named_definitions(state))
        if definition.name in named or state.has_tasks_of(definition.name):
            continue
        if is_highest:
            yield offers.erase_task_definition(definition, at.revision, now)
        else:
            yield offers.forget_task_definition(definition, at.revision)


def job_definitions(state: ClusterState, now: float) -> Iterator[Offer]:
    """Yield offers that mark the definitions of jobs that nothing refers to, and delete those that stayed so.

    A submission that reuses a definition clears the mark, and is conditional on the record. So one of the two
    offers is rejected, or the job is in the state from which the next step is decided.
    """
    if state.has_invalid(Kind.TASK, Kind.SERVICE, Kind.QUEUE, Kind.SCHEDULE, Kind.JOB, Kind.JOB_TEMPLATE):
        return
    named: set[str] | None = None
    for at in (at for family in state.family_names() for at in state.revisions(family)):
        old, since = at.record, at.record.unused_since
        if not old.job_digest or old.status is DefinitionStatus.DELETE_IN_PROGRESS:
            continue
        if named is None:
            named = set(named_definitions(state))
        if old.name in named or state.has_tasks_of(old.name):
            new = old if since is None else replace(old, unused_since=None)
        elif since is None or is_future(since, now):
            new = replace(old, unused_since=now)
        elif since < now - JOB_DEFINITION_KEEP_S:
            deleted = DefinitionStatus.DELETE_IN_PROGRESS
            new = replace(old, status=deleted, deregistered_at=now, delete_requested_at=now)
        else:
            new = old
        if new is not old:
            yield put_if(keys.task_definition(old.name), at.revision, new, f"collect definition {old.name}")


def named_definitions(state: ClusterState) -> Iterator[str]:
    """Yield the task definitions of all services, apps, jobs, templates, queued runs and schedules."""
    for cluster in state.cluster_names():
        for at in (*state.jobs(cluster).values(), *state.templates(cluster).values()):
            yield from (step.run.task_definition for step in at.record.steps)
        for view in state.services(cluster):
            if view.service.status is not ServiceStatus.INACTIVE:
                yield view.service.task_definition
                yield from (deployment.task_definition for deployment in view.service.deployments)
        for app in state.records(Kind.APP, cluster):
            versions = state.records(Kind.APP_VERSION, cluster, app).values()
            yield from (at.record.task_definition for at in versions)
        yield from (at.record.task_definition for at in state.queue(cluster).values())
        for schedule in state.schedules(cluster).values():
            for name in (run.task_definition for run in schedule.schedule.tasks):
                found = state.definition(name)  # a bare family stands for its newest revision
                yield found.record.name if found else name
